//! Reading a shard: its stream and its rows, merged into one log.
//!
//! ```text
//!   source stream ─┐
//!                  ├─ merge ─ log
//!   chunk tasks ───┘
//! ```

mod cuts; // the marks of cuts
mod documents; // a source's access to what was captured
mod errands; // what a verification or a rewind asks of a reader
pub(crate) mod gaps; // history that a source no longer has
mod letters; // dead letters, appended again
pub(crate) mod merge; // snapshot rows and changes in one order
mod pace; // limits on rows and changes per second
pub(crate) mod reader; // the loop that every captured change passes through
pub(crate) mod restart; // where a new reader continues
mod rewind; // retained changes, appended again
mod snapshot; // rows, read in chunks while the stream continues
mod stamps; // stamps that never go back
mod transforms; // the export's transforms, before the spool

pub(crate) use self::pace::Pace;
pub(crate) use self::snapshot::rounds::covers;
