//! An oracle for a table. Its items are written again and again, each time with the next version,
//! and sometimes deleted. Wherever they are observed, an item's versions are consecutive.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use serde_json::Value;
use tidegate_proto::v1::{ChangeBatch, Operation};
use tidegate_proto::{Frame, Key};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::Outcome;
use crate::feed::{Judge, document_of};
use crate::world::Store;

/// How many different items there are.
const ITEMS: usize = 200;
/// The share of writes to an existing item that delete it.
const DELETES: f64 = 0.2;
/// Between two writes.
const PAUSE: Duration = Duration::from_millis(20);

/// The version of each existing item, by its key as JSON.
pub type Versions = BTreeMap<String, u64>;

/// Follows the changes of a table.
#[derive(Clone, Debug, Default)]
pub struct Items {
    items: BTreeMap<String, Item>,
    /// The keys whose earlier changes may be repeated.
    may_repeat: BTreeSet<String>,
    /// Sequences at which the feed restarted after a recorded loss.
    restarts: Vec<u64>,
    /// How many changes have been taken.
    pub changes: u64,
}

#[derive(Clone, Copy, Debug)]
struct Item {
    version: u64,
    exists: bool,
}

impl Items {
    /// Takes the next change of an item: its new document, or `None` if it was deleted.
    ///
    /// # Errors
    ///
    /// If a change is missing, duplicated or out of order.
    pub fn take(&mut self, key: &str, document: Option<&Value>) -> Outcome<()> {
        let before = self.items.get(key).map_or(0, |it| it.version);
        let may_repeat = self.may_repeat.contains(key);
        let Some(document) = document else {
            // If this may be a repeated deletion, only the next write shows which one it was.
            let version = if may_repeat { before } else { before + 1 };
            self.put(key, Item { version, exists: false });
            return Ok(());
        };
        let version = document["version"].as_u64().ok_or("a document is not an item")?;
        let most = if may_repeat { before + 2 } else { before + 1 };
        if version > most || !may_repeat && version < most {
            return Err(format!("version {version} came after version {before}").into());
        }
        self.may_repeat.remove(key);
        self.put(key, Item { version, exists: true });
        Ok(())
    }

    fn put(&mut self, key: &str, item: Item) {
        self.items.insert(key.to_owned(), item);
        self.changes += 1;
    }

    /// All copies were lost: the next changes may be repeated ones.
    pub fn rewind(&mut self) {
        self.may_repeat = self.items.keys().cloned().collect();
    }

    /// Whether the feed restarted with this sequence, after a recorded loss.
    #[must_use]
    pub fn restarts_at(&self, sequence: u64) -> bool {
        self.restarts.contains(&sequence)
    }

    /// The existing items.
    #[must_use]
    pub fn versions(&self) -> Versions {
        let existing = self.items.iter().filter(|(_, item)| item.exists);
        existing.map(|(key, item)| (key.clone(), item.version)).collect()
    }
}

impl Judge for Items {
    fn take(&mut self, shard: &str, frame: &Frame, batch: &ChangeBatch) -> Outcome<()> {
        if batch.rewound.is_some() {
            self.restarts.push(frame.first().0);
            self.rewind();
        }
        let changes = (frame.first().0..).zip(&batch.changes);
        for (sequence, change) in changes.filter(|(_, it)| it.operation() != Operation::Gap) {
            let mut key = Vec::new();
            Key::from_bytes(change.key.clone()).write_json(&mut key)?;
            let key: Value = serde_json::from_slice(&key)?;
            let exists = change.operation() != Operation::Delete;
            let document = exists.then(|| document_of(batch, change)).transpose()?;
            self.take(&key.to_string(), document.as_ref())
                .map_err(|why| format!("{shard}: sequence {sequence}: {why}"))?;
        }
        Ok(())
    }
}

/// Writes items until it is stopped. Nothing else writes to its table.
#[derive(Debug)]
pub struct Scribe {
    task: JoinHandle<Outcome<Versions>>,
    stop: watch::Sender<bool>,
}

impl Scribe {
    /// Starts to write.
    #[must_use]
    pub fn start(store: &Store, seed: u64) -> Self {
        let (stop, stopped) = watch::channel(false);
        let task = tokio::spawn(work(store.clone(), StdRng::seed_from_u64(seed), stopped));
        Self { task, stop }
    }

    /// # Errors
    ///
    /// If it has given up.
    pub fn check(&self) -> Outcome<()> {
        let ended = self.task.is_finished() && !*self.stop.borrow();
        if ended { Err("the table's server does not answer".into()) } else { Ok(()) }
    }

    /// Writes nothing more. A write that is under way is completed.
    pub fn pause(&self) {
        self.stop.send_replace(true);
    }

    /// Like [`Scribe::pause`], but returns what is in the table.
    ///
    /// # Errors
    ///
    /// If it had given up; says why.
    pub async fn stop(self) -> Outcome<Versions> {
        self.pause();
        self.task.await?
    }
}

async fn work(
    store: Store,
    mut random: StdRng,
    stopped: watch::Receiver<bool>,
) -> Outcome<Versions> {
    let mut items = Items::default();
    while !*stopped.borrow() {
        let name = format!("item-{:03}", random.random_range(0..ITEMS));
        let key = Value::from(name.clone()).to_string();
        let known = items.items.get(&key).copied();
        let item = known.unwrap_or(Item { version: 0, exists: false });
        let exists = !(item.exists && random.random_bool(DELETES));
        let version = item.version + 1;
        store.write(&name, exists.then_some(version)).await?;
        items.put(&key, Item { version, exists });
        tokio::time::sleep(PAUSE).await;
    }
    Ok(items.versions())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn at(version: u64) -> Value {
        json!({"version": version})
    }

    #[test]
    fn versions_are_consecutive_and_a_deletion_counts_as_one() {
        let mut items = Items::default();
        items.take("a", Some(&at(1))).unwrap();
        items.take("a", None).unwrap();
        assert_eq!(items.versions(), Versions::new());
        let lost = items.clone().take("a", Some(&at(4))).unwrap_err().to_string();
        assert!(lost.contains("version 4 came after version 2"), "{lost}");
        assert!(items.clone().take("a", Some(&at(2))).is_err(), "that was the deletion");
        items.take("a", Some(&at(3))).unwrap();
        assert_eq!(items.versions(), Versions::from([("a".to_owned(), 3)]));
    }

    #[test]
    fn changes_are_repeated_only_after_a_rewind() {
        let mut items = Items::default();
        for version in 1..=3 {
            items.take("a", Some(&at(version))).unwrap();
        }
        assert!(items.clone().take("a", Some(&at(2))).is_err(), "twice without a rewind");
        items.rewind();
        items.take("a", Some(&at(2))).unwrap();
        assert!(items.clone().take("a", Some(&at(4))).is_err(), "version 3 is missing");
        items.take("a", Some(&at(3))).unwrap();
        items.rewind();
        assert!(items.take("a", Some(&at(6))).is_err(), "a rewind does not excuse a loss");
    }
}
