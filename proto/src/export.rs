//! What follows from the stored row of an export alone.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::v1::Export;

/// Makes samples independent of the hashes by which sources divide their keys.
const SAMPLE_SEED: u64 = 0x5a4d;

impl Export {
    /// What distinguishes it, in its sinks, from other exports of the same name.
    #[must_use]
    pub fn uid(&self, cluster_id: &str) -> String {
        match self.origin.as_str() {
            "" => format!("{cluster_id}/{}", self.id),
            origin => origin.to_owned(),
        }
    }

    /// The percentage of all keys that a sink gets.
    #[must_use]
    pub fn percent(&self, sink: &str) -> u32 {
        self.shadows.get(sink).map_or(100, |shadow| shadow.percent)
    }
}

/// Whether a sample of so many percent has this encoded key. A larger one has all keys of a smaller one.
/// Sinks depend on the result, so it must never change.
#[must_use]
pub fn is_sampled(key: &[u8], percent: u32) -> bool {
    percent >= 100 || xxh3_64_with_seed(key, SAMPLE_SEED) % 100 < u64::from(percent)
}
