//! Delivers one shard's changes to one sink, and decides what happens after a failure.

pub(crate) mod failed_sink; // a failed sink that needs an operator
mod gate; // how far a writer may commit if there are windows
mod ledger; // a sink's dead letters in the cluster's state
pub(crate) mod rejoin; // a sink that has less than was recorded, or lacks changes
pub(crate) mod retry; // when and where a failed batch is tried again
mod set_aside; // a sink that holds back too much
pub(crate) mod sink_watch; // a sink that does not answer, or refuses this owner
pub(crate) mod start; // where a writer begins
mod surroundings; // what a sink learns about the other shards
pub(crate) mod writer; // the loop that every delivered change passes through

pub use self::set_aside::run as run_set_aside;
pub(crate) use surroundings::ancestors;
