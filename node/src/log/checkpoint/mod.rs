//! Checkpoints of all shards, reported to the cluster once per tick.
//!
//! Readers report what they have captured, and writers what is durable at their sinks.
//! Each tick, a node proposes all its reports as one log entry, so the number of fsyncs
//! does not depend on the number of shards.
//!
//! A reader with no changes to report still reports every half minute that it has read its
//! source to the end. So every node can distinguish shards that are up to date from those that
//! are stalled ([`Motion`]).

mod gauges;
mod headroom;
mod motion;
pub(crate) mod pending;
pub(crate) mod ticker;
mod ticks;
mod troubles;
mod windows;

pub use gauges::tell;
pub use headroom::{HEADROOM_MIN, headroom};
pub use motion::Motion;
pub use ticker::{Checkpointer, Reporter};
pub use troubles::troubles;
