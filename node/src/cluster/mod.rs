//! The replicated state, and which nodes are up.
//!
//! [`Control`] is the node's only interface to consensus: it proposes commands
//! (through the leader), reads the replicated state, and has this node's
//! [`Lease`]. Nothing outside this module uses openraft.

mod announce;
mod batcher;
pub(crate) mod contacts;
pub(crate) mod control;
pub(crate) mod elections;
mod encryption;
pub(crate) mod folder;
mod identity;
mod join;
mod leader;
pub(crate) mod lease;
pub(crate) mod liveness;
mod log_failure;
mod machine_crash;
pub(crate) mod members;
mod network;
pub(crate) mod outcome;
mod peers;
pub mod placement;
mod probe;
mod quorum;
mod roster;
mod service;
#[cfg(test)]
pub(crate) mod test_state;
mod wait;

pub use control::Control;
pub use identity::Identity;
pub use leader::Leadership;
pub use lease::Lease;
pub use machine_crash::Boot;
pub(crate) use outcome::done_or_there;
pub use peers::Peers;
pub(crate) use peers::{FRAME_BYTES, WINDOW_BYTES, explain};
pub use service::RaftService;
pub(crate) use service::status;
