//! Sources, sinks, and the delivery path from a shard's log to a sink.
//!
//! A source yields rows and changes ([`sources::Source`]), a sink commits them in units
//! ([`sinks::Sink`]), and [`delivery`] connects the two: it checks their order, drops repeats,
//! batches changes and runs stages. Each connector is a folder and a cargo feature;
//! `node/CONNECTORS.md` explains how to write one. Nothing in this crate knows about clusters.

mod bson; // MongoDB's documents
pub mod delivery; // from a shard's log to a sink
pub mod error; // errors, by what to do about them
pub mod expression; // conditions and values in CEL
#[cfg(test)]
#[path = "../../../tests/src/faketime.rs"]
#[allow(dead_code, unreachable_pub, reason = "a file of the tests' crate too")]
mod faketime;
pub mod kit; // what connectors share
pub mod memory; // the memory budget
#[cfg(test)]
#[path = "../../../tests/src/ports.rs"]
#[allow(dead_code, unreachable_pub, reason = "a file of the tests' crate too")]
mod ports;
pub mod schema; // what collections look like
pub mod sinks; // where changes go
pub mod sources; // where changes come from
#[cfg(test)]
mod test_settings; // settings of test runs
pub mod transform; // what an export leaves out, hides and reshapes

#[doc(hidden)]
pub use bson::read_bson;
