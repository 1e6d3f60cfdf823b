//! A store under a load whose every change is known.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use serde_json::{Value, json};
use tidegate_tests::cluster::Cluster;
use tidegate_tests::documents::Documents;
use tokio::time::{Instant, interval};

use crate::every_sink::{COLLECTION, EXPORT, History};
use crate::verify::assert_equal;
use crate::windows::beside;

/// Keys below this are never written by the load.
pub(crate) const RESTING: u64 = 100;
const TICKS_A_SECOND: u32 = 20;
const BATCH_MAX: u64 = 1000;

pub(crate) struct Shop {
    pub(crate) store: Documents,
    /// How many writes and deletes it has taken after its first rows.
    pub(crate) written: AtomicU64,
    rows: u64,
    /// Each key's number with its version, or none for a delete.
    changes: Mutex<Vec<(u64, Option<u64>)>>,
}

#[expect(clippy::disallowed_methods, reason = "the Makefile sets them")]
pub(crate) fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().filter(|it| !it.is_empty()).map_or(default, |it| it.parse().unwrap())
}

pub(crate) fn row(number: u64, version: u64) -> (String, String) {
    let document = json!({
        "total": format!("{number}.25").parse::<Value>().unwrap(),
        "version": version,
        "customer": { "name": format!("Zoë \"{number}\""), "tags": [number % 7, null] },
    });
    (format!("k{number}"), document.to_string())
}

impl Shop {
    pub(crate) async fn start(rows: u64) -> Self {
        let store = Documents::start().await;
        for first in (0..rows).step_by(1000) {
            store
                .write(COLLECTION, (first..rows.min(first + 1000)).map(|it| row(it, 0)))
                .await
                .unwrap();
        }
        Self { store, written: AtomicU64::new(0), rows, changes: Mutex::default() }
    }

    /// `settings` has its sinks.
    pub(crate) fn spec(&self, settings: &str) -> String {
        let source =
            format!("kind = 'embedded'\nendpoint = '{}'\nshards = 2", self.store.endpoint());
        format!("name = '{EXPORT}'\n[source]\n{source}\n{settings}")
    }

    /// Returns once the sinks have all rows.
    pub(crate) fn export(&self, cluster: &Cluster, settings: &str) {
        cluster.apply(&self.spec(settings));
        let found = assert_equal(cluster, EXPORT);
        assert!(found["sinks"].as_array().unwrap().iter().all(|it| it["sink_rows"] == self.rows));
    }

    /// Gives these rows a version that is higher than all before.
    pub(crate) async fn write(&self, numbers: impl IntoIterator<Item = u64>) {
        let numbers = Vec::from_iter(numbers);
        let version = self.written.fetch_add(numbers.len() as u64, Ordering::Relaxed) + 1;
        self.store.write(COLLECTION, numbers.iter().map(|it| row(*it, version))).await.unwrap();
        self.changes.lock().unwrap().extend(numbers.into_iter().map(|it| (it, Some(version))));
    }

    /// Runs `main` beside so many updates, inserts and deletes a second, of which a tenth go to a few hot keys.
    pub(crate) fn under_load(&self, rate: u64, main: impl Future<Output = ()>) {
        let stop = AtomicBool::new(false);
        beside(async || self.load(rate, &stop).await, main, &stop);
    }

    /// What a history must have, if it got the first rows by a snapshot.
    pub(crate) fn history(&self) -> History {
        let (mut history, changes) = (History::new(), self.changes.lock().unwrap());
        for (number, version) in
            (0..self.rows).map(|it| (it, Some(0))).chain(changes.iter().copied())
        {
            let (key, document) = row(number, version.unwrap_or(0));
            if version.is_some() {
                history.entry(key).or_default().push(document.parse().unwrap());
            } else if let Some(all) =
                history.get_mut(&key).filter(|it| it.last() != Some(&Value::Null))
            {
                all.push(Value::Null);
            }
        }
        history
    }

    async fn load(&self, rate: u64, stop: &AtomicBool) {
        let (mut random, mut ticks) =
            (StdRng::seed_from_u64(28), interval(Duration::from_secs(1) / TICKS_A_SECOND));
        let (began, mut sent) = (Instant::now(), 0);
        while !stop.load(Ordering::Relaxed) {
            ticks.tick().await;
            // Larger batches make up for slow answers.
            let due = rate * u64::try_from(began.elapsed().as_millis()).unwrap() / 1000;
            let numbers = (0..due.saturating_sub(sent).min(BATCH_MAX)).map(|at| match at % 10 {
                0 => random.random_range(RESTING..RESTING + 50),
                _ => random.random_range(RESTING..self.rows + self.rows / 10),
            });
            let numbers = Vec::from_iter(numbers.collect::<BTreeSet<_>>());
            sent += numbers.len() as u64;
            let (deletes, puts): (Vec<_>, Vec<_>) =
                numbers.into_iter().partition(|_| random.random_ratio(1, 10));
            if !puts.is_empty() {
                self.write(puts).await;
            }
            self.store.delete(COLLECTION, deletes.iter().map(|it| row(*it, 0).0)).await.unwrap();
            self.written.fetch_add(deletes.len() as u64, Ordering::Relaxed);
            self.changes.lock().unwrap().extend(deletes.into_iter().map(|it| (it, None)));
        }
    }
}

/// Names the first key that differs, and not all.
pub(crate) fn assert_history(sink: &str, found: &History, expected: &History) {
    for key in expected.keys().chain(found.keys()) {
        assert_eq!(found.get(key), expected.get(key), "key {key} in sink {sink}");
    }
}
