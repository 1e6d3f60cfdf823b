//! Removing the changes of deleted keys from a target (adr/0028).

use std::collections::HashMap;
use std::sync::Arc;

/// The operation of what stays in a history in place of a change.
#[cfg(any(feature = "delta", feature = "jsonl"))]
pub(super) const ERASED: &str = "erased";

/// What to remove of one collection. The target has all of it, and shows it.
#[derive(Clone)]
pub struct Erasing {
    /// Its name.
    pub collection: String,
    /// The index of each shard, by its name.
    pub shards: HashMap<String, u32>,
    /// May be called on any thread.
    pub is_erased: Arc<IsErased>,
    /// The shard and sequence of each such change that readers of the target see.
    pub found: Vec<(u32, u64)>,
}

/// Takes an encoded key, and the index of the shard and the sequence that its row names, if any.
pub type IsErased = dyn Fn(&[u8], Option<(u32, u64)>) -> bool + Send + Sync;

/// Why a target still has something of the keys.
#[derive(Clone, Debug)]
pub struct Remains {
    /// Contains nothing from a row.
    pub why: String,
    /// No try before this time will change that, in milliseconds since 1970; 0 if unknown.
    pub until_ms: i64,
}

impl std::fmt::Debug for Erasing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Erasing").field("collection", &self.collection).finish_non_exhaustive()
    }
}
