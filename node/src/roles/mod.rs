//! The work that the cluster assigns to a node: a reader for each shard, a writer for each shard
//! and sink, and a copy of each shard's log that another node reads.

mod context; // what every task needs from its node
pub(crate) mod erased; // the erasures that name a key
pub(crate) mod errands; // what other tasks ask of a reader
pub(crate) mod exports; // parsed export files and their open sources
pub(crate) mod locks; // one task at a time on a shard's log
pub(crate) mod reach; // sources and sinks that a node cannot reach
pub(crate) mod role; // what this node should run
pub(crate) mod schemas; // schemas in the replicated state

pub use self::context::Context;
pub use self::exports::Exports;
pub use self::locks::ShardLocks;
pub use self::reach::run as run_reach;
