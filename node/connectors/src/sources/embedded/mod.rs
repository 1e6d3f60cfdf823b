//! The document store that comes with Tidegate: the source of the demo and of tests, suitable for a
//! few million documents on one machine.
//!
//! [`Store`] keeps documents and the log of their changes in one RocksDB database;
//! [`DocumentsService`] serves it over gRPC. Every change has a revision. Revisions are dense over
//! the whole store, start at 1, and become visible in order. The hash of a document's key assigns
//! it permanently to one of [`SLOTS`] slots, so that several readers can divide the store among
//! them.
//!
//! [`Embedded`] is the source that reads the store, always over gRPC: a shard is a range of slots,
//! and a position is a revision of the store.

mod changes;
mod chunk;
mod client;
mod commit;
mod config;
mod error;
mod keys;
mod rows;
mod scan;
mod service;
mod store;
mod stream;
mod writer;

pub use client::Embedded;
pub use config::EmbeddedConfig;
pub use error::StoreError;
pub use keys::{Revision, SLOTS, Slots};
pub use scan::ScanQuery;
pub use service::DocumentsService;
pub use store::{Store, StoreOptions, Write};

#[cfg(test)]
mod tests;
