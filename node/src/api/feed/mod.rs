//! Serves an export's changes to subscribers, on any node.
//!
//! One task per shard fetches batches from this node's spool or another's, filters them, and hands
//! them to the call's response stream as long as there is credit. A batch that no filter changes is
//! sent as it is stored. A `member` of a durable subscription runs such tasks for its `share` of the
//! shards.

mod condition;
mod filter;
mod join;
mod json;
mod lane;
mod member;
mod sealed;
mod service;
mod share;
mod start;
mod subscriber;
mod token;

pub(super) use join::beginning;
pub(super) use json::json_of;
pub use service::FeedService;
