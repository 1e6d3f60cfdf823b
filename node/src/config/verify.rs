//! The table `[verify]` of an export file.

use serde::Deserialize;

use crate::config::window::Period;

/// How sinks are compared with the source.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct VerifyConfig {
    /// From the start of one verification of everything to that of the next. Default: only when an
    /// operator asks.
    pub(crate) every: Option<Period>,
    /// Whether those repair what they find. Default false.
    pub(crate) repair: bool,
    /// Read from the source, of all shards together. Default 20,000; 0 for no limit.
    pub(crate) rows_per_second: u32,
}

impl Default for VerifyConfig {
    fn default() -> Self {
        Self { every: None, repair: false, rows_per_second: 20_000 }
    }
}
