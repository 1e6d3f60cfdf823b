//! The state that the cluster agrees on, and how a node stores it.
//!
//! A command passes through these stages:
//!
//! 1. [`Proposal`] and [`Answer`] carry it through Raft (`types`).
//! 2. [`LogStore`] stores the log and the vote (`log`), and syncs them before they are
//!    acknowledged.
//! 3. [`StateMachine`] applies what is committed (`machine`): it updates [`State`] (`state`), which
//!    has all the rules, and writes the rows that changed.
//! 4. [`StateHandle`] lets the rest of the node read and wait (`handle`).
//! 5. Snapshots spare a new member the old log (`snapshot`).
//!
//! All of them use one database (`db`), the list of its keys (`keys`) and the format of its values
//! (`codec`). Nothing here reads a clock.

mod codec; // values on disk
mod db; // one RocksDB
mod error; // errors of the store
mod handle; // access to the state
mod keys; // every key on disk
mod log; // log, vote, committed
mod machine; // applies committed entries
mod snapshot; // the state in a file
mod state; // the state and its rules
mod store; // opens everything
mod types; // openraft's configuration

pub use db::Stop;
pub use error::{StoreError, StoreErrorKind};
pub use handle::StateHandle;
pub use log::LogStore;
pub use machine::{SnapshotBuilder, StateMachine};
pub use state::{LEVEL, Standing, State, gathers};
pub use store::RaftStore;
pub use tidegate_proto::absorb;
pub use types::{Answer, COMMAND_VERSION, Peer, Proposal, TypeConfig};
