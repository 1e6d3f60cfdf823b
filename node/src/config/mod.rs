//! Settings files and flags as plain data, validated on load. Each field documents its default.

pub(crate) mod address;
mod export;
mod identity;
mod issuer;
mod letters; // what a sink refuses
mod level;
mod limits;
mod memory;
pub(crate) mod node;
mod shadow;
mod verify;
mod window;

pub use crate::old_paths::of_config::*;
pub(crate) use export::check_name;
pub use export::{ExportSpec, OnGap, RetentionConfig, SnapshotConfig, SnapshotMode};
pub use identity::invitation;
pub use issuer::IssuerConfig;
pub(crate) use letters::DeadLettersConfig;
pub use level::level;
pub use limits::Limits;
pub use node::{ClusterConfig, NodeConfig, NodeFlags};
pub(crate) use verify::VerifyConfig;
pub(crate) use window::WindowConfig;
pub(crate) use window::milliseconds;
