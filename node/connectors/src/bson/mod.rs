//! MongoDB's documents, on their way to Variant and back.
//!
//! ```text
//!   BSON --variant--> Variant + layout --layout--> the same BSON --json--> extended JSON
//! ```
//!
//! `deploy/sources.md` has the mapping of types. The driver's own BSON is not used here: it refuses text
//! that is not UTF-8, which MongoDB stores, and sinks would depend on it.

#![allow(clippy::wildcard_enum_match_arm, reason = "most places tell few of the 21 types apart")]
#![cfg_attr(
    not(all(feature = "mongodb", feature = "kafka")),
    allow(dead_code, unused_imports, reason = "each connector needs a part")
)]

mod decimal;
mod json;
pub(crate) mod key;
mod layout;
mod read;
mod rebuild;
mod variant;

use tidegate_proto::document::{Dictionary, Part};

pub(crate) use json::{Dialect, write_json};
pub(crate) use layout::{is_raw, restore};
pub(crate) use read::{Bson, Document, Element, Malformed, document_of};
pub(crate) use rebuild::convert_like;
pub(crate) use variant::Converter;

/// The shard of an export of a whole deployment, whose collections are named `database.collection`.
/// That of one database has its name, which cannot contain a dot.
pub(crate) const DEPLOYMENT: &str = "all.databases";

/// The database of a collection of `shard`, and its name there.
pub(crate) fn namespace<'a>(shard: &'a str, collection: &'a str) -> (&'a str, &'a str) {
    collection.split_once('.').filter(|_| shard == DEPLOYMENT).unwrap_or((shard, collection))
}

/// For fuzzing: converts `bytes` of any origin.
///
/// # Panics
///
/// If they are a document, and do not come back from Variant as the same.
pub fn read_bson(bytes: &[u8]) {
    let json = |bytes| {
        let mut out = Vec::new();
        write_json(Bson::Document(Document::new(bytes).ok()?), Dialect::Canonical, &mut out)
            .ok()?;
        Some(out)
    };
    let mut converter = Converter::default();
    let converted = Document::new(bytes).is_ok_and(|it| converter.convert(it).is_ok());
    let Some(expected) = json(bytes).filter(|_| converted) else { return };
    let (dictionary, value) = converter.variant();
    let names = Dictionary::parse(dictionary).expect("it was just made");
    let restored = restore(Part::new(names, value), converter.layout());
    let restored = restored.expect("the layout fits");
    assert!(json(&restored) == Some(expected), "a document has changed");
}

#[cfg(test)]
pub(crate) mod tests;
