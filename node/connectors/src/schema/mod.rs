//! What collections look like, and the columns that follow from that (adr/0019).
//!
//! A `survey` examines documents. The `learner` has it examine only shapes that are new, and records
//! what it finds with a [`Registry`]. The export's `contract` turns a schema into `column`s, and
//! finds its `breaks`. A `projection` takes the `value`s of columns out of documents.

mod breaks;
mod column;
mod contract;
mod learner;
pub(crate) mod projection;
pub(crate) mod survey;
pub(crate) mod time;
pub(crate) mod value;

pub use self::breaks::Break;
pub use self::column::{Column, ColumnType};
pub use self::contract::Contract;
pub use self::learner::{Collection, Registry, Schemas};

#[cfg(test)]
pub(crate) mod tests;
