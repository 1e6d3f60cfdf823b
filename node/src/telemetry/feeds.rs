//! The gauges of the feeds that this node serves.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use metrics::gauge;

use super::{FEED_LAG, FEEDS};

/// The feeds being served, by number: the export, and how many changes the feed lacks.
static SERVED: Mutex<BTreeMap<u64, (String, u64)>> = Mutex::new(BTreeMap::new());

/// Counts a feed as served until the returned value is dropped.
#[must_use]
pub fn feed_open() -> FeedGauge {
    static NUMBER: AtomicU64 = AtomicU64::new(0);
    let number = NUMBER.fetch_add(1, Ordering::Relaxed);
    served(|feeds| drop(feeds.insert(number, (String::new(), 0))));
    FeedGauge(number)
}

/// Counts one feed until dropped.
#[derive(Debug)]
pub struct FeedGauge(u64);

impl FeedGauge {
    /// The feed serves `export` and lacks this many changes.
    pub fn lacks(&self, export: &str, changes: u64) {
        served(|feeds| drop(feeds.insert(self.0, (export.to_owned(), changes))));
    }
}

impl Drop for FeedGauge {
    fn drop(&mut self) {
        served(|feeds| drop(feeds.remove(&self.0)));
    }
}

/// Changes the list of feeds and updates their gauges.
#[expect(clippy::cast_precision_loss, reason = "a gauge is a float")]
pub(super) fn served(change: impl FnOnce(&mut BTreeMap<u64, (String, u64)>)) {
    let mut feeds = SERVED.lock().unwrap_or_else(PoisonError::into_inner);
    change(&mut feeds);
    gauge!(FEEDS).set(feeds.len() as f64);
    let mut slowest = BTreeMap::<&str, u64>::new();
    for (export, lacks) in feeds.values().filter(|(export, _)| !export.is_empty()) {
        let most = slowest.entry(export.as_str()).or_default();
        *most = (*most).max(*lacks);
    }
    for (export, lacks) in slowest {
        gauge!(FEED_LAG, "export" => export.to_owned()).set(lacks as f64);
    }
}
