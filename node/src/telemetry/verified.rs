//! The gauges of verifications.

use metrics::gauge;

use super::{DIFFERENCES, VERIFIED};

/// Until when all shards of a sink are verified, in milliseconds since 1970, and what its last comparison
/// has left.
#[expect(clippy::cast_precision_loss, reason = "a gauge is a float")]
pub(crate) fn verified(export: &str, sink: &str, through_ms: i64, unrepaired: u64) {
    let labels = [("export", export.to_owned()), ("sink", sink.to_owned())];
    gauge!(VERIFIED, &labels).set(through_ms as f64 / 1000.0);
    gauge!(DIFFERENCES, &labels).set(unrepaired as f64);
}
