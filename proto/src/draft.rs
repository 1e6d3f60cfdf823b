//! A change before it is in a batch.

use crate::v1::Operation;

/// A change to push into a [`BatchBuilder`](crate::BatchBuilder), which copies all of it.
#[derive(Clone, Copy, Debug)]
pub struct Draft<'a> {
    /// What happened.
    pub operation: Operation,
    /// The collection's name.
    pub collection: &'a str,
    /// The encoded key.
    pub key: &'a [u8],
    /// Variant metadata and value after the change; `None` on delete.
    pub document: Option<(&'a [u8], &'a [u8])>,
    /// Metadata and value before the change, if the source reports them.
    pub before: Option<(&'a [u8], &'a [u8])>,
    /// When the source committed it: milliseconds since 1970; 0 if unknown.
    pub committed_ms: i64,
}

impl<'a> Draft<'a> {
    /// A change without documents, at no known time.
    #[must_use]
    pub fn bare(operation: Operation, collection: &'a str, key: &'a [u8]) -> Self {
        Self { operation, collection, key, document: None, before: None, committed_ms: 0 }
    }
}
