//! The services that people and programs call.

pub mod admin; // status and control, for operators
pub(crate) mod backups; // backups of checkpoints
pub(crate) mod catalog; // schemas and tables
pub mod feed; // an export's changes, for subscribers
pub(crate) mod keys; // tracing and erasing keys
pub(crate) mod letters; // dead letters
pub(crate) mod rewinds; // delivering changes again
pub(crate) mod subscriptions; // durable subscriptions, for operators
pub(crate) mod transforms; // trying transforms on rows
pub(crate) mod verifications; // comparing sinks with their source
pub(crate) mod windows; // windows
