//! Durable logs of captured batches, one per shard.
//!
//! The owner appends, and other nodes keep copies; one fsync covers all shards that
//! appended since the last ([`Spool::keep_synced`]). A batch is *stable*, and visible
//! to writers and feeds, once every copy in sync has it; until then a new owner may
//! use its sequences again. Retention drops batches from the front when
//! nobody needs them and they are old or too many.

mod copies;
mod database;
mod epochs;
mod keys;
mod log;
pub(crate) mod retention;
pub(crate) mod room;
mod size;
mod store;
mod sync;
#[cfg(test)]
mod tests;

pub use copies::Copy;
pub use epochs::EpochStarts;
pub(crate) use log::Head;
pub use log::{AHEAD_MAX, DeleteScan, Gathered, Gone, Keeps, Kept, MarkWatch, ShardLog, Tail};
#[cfg(test)]
pub(crate) use log::{LogState, Piece, Refusal};
pub(crate) use retention::not_held;
pub use retention::{Keep, deletes_wanted, not_needed, run as run_retention};
pub use store::{Spool, SpoolOptions};
pub use tidegate_raft_store::Stop;
