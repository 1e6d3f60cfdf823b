//! A node of the change-export cluster: the crate behind `tidegated`.
#![doc = include_str!("../ARCHITECTURE.md")]

pub mod access;
pub mod api;
pub mod capture;
pub mod clock;
pub mod cluster;
pub mod config;
pub mod copies;
pub mod delivery;
#[cfg(feature = "embedded")]
pub mod dev;
#[cfg(feature = "embedded")]
pub mod documents;
mod gauges;
mod keys;
pub mod log;
pub mod node;
mod old_paths;
mod restore;
pub mod roles;
mod secret;
pub mod server;
#[cfg(test)]
mod simulation;
pub mod supervisor;
pub mod task;
pub mod telemetry;
#[cfg(test)]
#[path = "../connectors/src/test_settings.rs"]
mod test_settings;
mod verify;
pub mod watchdog;
mod windows;

pub use old_paths::*;
