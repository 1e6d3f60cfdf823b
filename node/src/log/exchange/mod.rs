//! Fetching spooled batches, from this node or another.
//!
//! A [`Fetch`] returns a shard's stable batches in order, from the nearest copy in
//! sync: in process if this node has one, otherwise over gRPC, with the same bytes
//! either way. It switches when the cluster's decisions make another copy the nearest,
//! even while it waits. A [`CopyFetch`] fills this node's copy: it fetches from the
//! owner, and includes batches that are not stable yet. The receiver's credit bounds
//! the bytes in flight.

pub(crate) mod copy;
pub(crate) mod fetch;
mod frames;
pub(crate) mod local;
pub(crate) mod nearest;
mod pack;
mod pages;
mod remote;
mod service;

pub use copy::CopyFetch;
pub use fetch::{Exchange, Fetch, Fetched};
pub use service::ExchangeService;
