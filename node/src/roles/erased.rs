//! Finds the erasures that name a key.

use std::collections::HashMap;

use bytes::Bytes;
use tidegate_connectors::sinks::key_hash;
use tidegate_proto::v1::Erasure;

/// Some erasures of one export.
#[derive(Debug, Default)]
pub(crate) struct ErasedKeys {
    pub(crate) erasures: Vec<Erasure>,
    /// The index of one erasure for each secret; nearly always, all have the same.
    secrets: Vec<usize>,
    /// The indexes of those with each keyed hash.
    keys: HashMap<Bytes, Vec<usize>>,
}

impl ErasedKeys {
    pub(crate) fn new<'a>(erasures: impl Iterator<Item = &'a Erasure>) -> Self {
        let mut all = Self { erasures: erasures.cloned().collect(), ..Self::default() };
        for (index, erasure) in all.erasures.iter().enumerate() {
            if all.secrets.iter().all(|it| all.erasures[*it].secret != erasure.secret) {
                all.secrets.push(index);
            }
            erasure
                .keys
                .iter()
                .for_each(|key| all.keys.entry(key.clone()).or_default().push(index));
        }
        all
    }

    /// Takes what [`key_hash`] returns.
    pub(crate) fn naming(&self, key_hash: &[u8]) -> Vec<&Erasure> {
        let found =
            self.secrets.iter().filter_map(|it| self.keys.get(&self.erasures[*it].hash(key_hash)));
        found.flatten().map(|index| &self.erasures[*index]).collect()
    }

    /// Those that concern the change with this shard and sequence; without one, all that name the key.
    pub(crate) fn of(
        &self,
        collection: &str,
        key: &[u8],
        change: Option<(u32, u64)>,
    ) -> Vec<&Erasure> {
        if self.erasures.is_empty() {
            return Vec::new();
        }
        let mut found = self.naming(&key_hash(collection, key));
        found.retain(|it| change.is_none_or(|(shard, sequence)| it.precedes(shard, sequence)));
        found
    }
}
