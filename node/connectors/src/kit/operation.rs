//! Names of operations, the same in every output.

use tidegate_proto::v1::Operation;

use crate::error::{Error, ErrorKind, Result};

/// The name of an operation in everything that Tidegate writes.
///
/// # Errors
///
/// `Corrupt` for a change without an operation.
pub fn operation_name(operation: Operation) -> Result<&'static str> {
    match operation {
        Operation::Insert => Ok("insert"),
        Operation::Update => Ok("update"),
        Operation::Delete => Ok("delete"),
        Operation::Snapshot => Ok("snapshot"),
        Operation::Upsert => Ok("upsert"),
        Operation::Gap => Ok("gap"),
        Operation::Untransformed => Ok("untransformed"),
        Operation::Letter => Ok("letter"),
        Operation::Unspecified => Err(Error::new(ErrorKind::Corrupt, "a change has no operation")),
    }
}
