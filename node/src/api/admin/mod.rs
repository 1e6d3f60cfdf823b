//! The `Admin` service: what operators can see and do. Any node answers.

mod access;
mod archive;
mod audit;
mod balance;
mod changes;
mod doctor;
mod exports;
mod gaps;
mod moves;
pub(super) mod names;
mod outlook;
mod overview;
pub(super) mod plan;
mod position;
pub(super) mod propose;
mod redact;
mod regions;
mod service;
mod snapshots;
mod split;
mod steps;
mod trail;

pub use service::AdminService;
pub(crate) use trail::run_audit;
