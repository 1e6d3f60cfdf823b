//! Serves an export's changes to subscribers, on any node.
//!
//! One task per shard fetches batches from this node's spool or another's, filters them, and hands
//! them to the call's response stream as long as there is credit. A batch that no filter changes is
//! sent as it is stored.

mod filter;
mod json;
mod lane;
mod sealed;
mod service;
mod start;
mod token;

pub use service::FeedService;
