//! Stopping a stream at a cut, for sources that order their changes.

use tidegate_proto::v1::Interval;

/// Where a stream is to stop: before the first transaction that was committed at this time or later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stop {
    /// By the source's clock, in milliseconds since 1970.
    pub at_ms: i64,
    /// When the newest change that the shard has captured was committed.
    pub newest_ms: i64,
}

/// How far a stream is with its [`Stop`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stopping {
    /// It cannot stop, as its source has no order for that. The reader cuts by its own clock.
    Unordered,
    /// There is no stop, or changes before it may still come.
    Pending,
    /// It has returned all changes before the stop, and returns no more until it gets another.
    ///
    /// Clocks only suggest where to stop. A cut counts if the intervals of all shards have a place in
    /// common, so a shard that may have stopped within a transaction reports an empty one.
    Stopped(Interval),
}
