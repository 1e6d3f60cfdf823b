//! The settings of an export file for changes that a sink refuses.

use serde::Deserialize;

/// The upper bounds of the limits.
const COUNT_MAX: u64 = 100_000;
const BYTES_MAX: u64 = 256 << 20;

/// The `[dead-letters]` table. Beyond one of its limits, a sink stops for that shard.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct DeadLettersConfig {
    /// For each shard and sink, with the changes that wait behind them.
    pub(crate) count: u64,
    pub(crate) bytes: u64,
}

impl Default for DeadLettersConfig {
    fn default() -> Self {
        Self { count: 10_000, bytes: 64 << 20 }
    }
}

impl DeadLettersConfig {
    pub(super) fn check(self) -> Result<(), String> {
        match self.count > COUNT_MAX || self.bytes > BYTES_MAX {
            true => Err(format!(
                "[dead-letters] count is at most {COUNT_MAX}, and bytes at most {BYTES_MAX}"
            )),
            false => Ok(()),
        }
    }
}

/// `on-refused` of a `[[sink]]` table: true to park, false to stop; `None` if it does not say.
pub(super) fn parks(sink: &toml::Table) -> Result<Option<bool>, String> {
    match sink.get("on-refused").map(toml::Value::as_str) {
        None => Ok(None),
        Some(Some("park")) => Ok(Some(true)),
        Some(Some("stop")) => Ok(Some(false)),
        Some(_) => Err("[[sink]] on-refused is \"park\" or \"stop\"".to_owned()),
    }
}
