//! One version of a table: the result of its actions so far.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use super::actions::{Action, Add, Metadata, Protocol, Remove, Txn, Vector};

/// Whether a state keeps its removed files. Only checkpoints and the vacuum need them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::sinks::delta) enum Tombstones {
    Kept,
    Skipped,
}

#[derive(Debug)]
pub(in crate::sinks::delta) struct State {
    /// `None` before the first entry.
    pub(in crate::sinks::delta) version: Option<u64>,
    pub(in crate::sinks::delta) protocol: Option<Protocol>,
    pub(in crate::sinks::delta) metadata: Option<Metadata>,
    /// By path.
    pub(in crate::sinks::delta) files: BTreeMap<String, Arc<Add>>,
    pub(super) txns: BTreeMap<String, Txn>,
    pub(super) keeps: Tombstones,
    tombstones: BTreeMap<(String, Option<Vector>), Remove>,
}

impl State {
    pub(super) fn new(keeps: Tombstones) -> Self {
        let (files, txns, tombstones) = Default::default();
        Self { version: None, protocol: None, metadata: None, files, txns, keeps, tombstones }
    }

    pub(super) fn next_version(&self) -> u64 {
        self.version.map_or(0, |version| version + 1)
    }

    /// Applies the actions of an entry or a checkpoint, which may come in any order.
    pub(super) fn apply(&mut self, version: u64, actions: Vec<Action>) {
        self.version = Some(version);
        for Action { protocol, meta_data, txn, add, remove } in actions {
            self.protocol = protocol.or(self.protocol.take());
            self.metadata = meta_data.or(self.metadata.take());
            self.txns.extend(txn.map(|txn| (txn.app_id.clone(), txn)));
            if let Some(add) = add {
                self.tombstones.remove(&(add.path.clone(), add.deletion_vector.clone()));
                self.files.insert(add.path.clone(), Arc::new(add));
            }
            if let Some(remove) = remove {
                self.remove(remove);
            }
        }
    }

    fn remove(&mut self, remove: Remove) {
        let live = self.files.get(&remove.path);
        if live.is_some_and(|file| file.deletion_vector == remove.deletion_vector) {
            self.files.remove(&remove.path);
        }
        if self.keeps == Tombstones::Kept {
            self.tombstones.insert((remove.path.clone(), remove.deletion_vector.clone()), remove);
        }
    }

    /// The version of this `txn` id; 0 if there is none.
    pub(in crate::sinks::delta) fn txn(&self, app_id: &str) -> u64 {
        self.txns.get(app_id).map_or(0, |txn| txn.version.cast_unsigned())
    }

    pub(in crate::sinks::delta) fn app_ids(&self) -> impl Iterator<Item = &str> {
        self.txns.keys().map(String::as_str)
    }

    /// Tombstones that name every data file and file of vectors which was in use until this time or
    /// later, and is not now. Each file has its last one only: a commit makes a tombstone for every data
    /// file that it touches, so there would be millions within days.
    pub(in crate::sinks::delta) fn removed_since(&self, ms: i64) -> Vec<&Remove> {
        let live = self.files.values().flat_map(|it| stored(&it.path, it.deletion_vector.as_ref()));
        let mut named: HashSet<_> = live.collect();
        let time = |remove: &Remove| remove.deletion_timestamp.unwrap_or(0);
        let mut recent: Vec<_> = self.tombstones.values().filter(|it| time(it) >= ms).collect();
        recent.sort_by_key(|it| Reverse(time(it)));
        recent.retain(|it| {
            let before = named.len();
            named.extend(stored(&it.path, it.deletion_vector.as_ref()));
            named.len() > before
        });
        recent
    }

    /// Actions that make this state from nothing, without tombstones.
    pub(super) fn actions(&self, data_change: bool) -> Vec<Action> {
        let head = self.protocol.clone().map(Action::from).into_iter();
        let head = head.chain(self.metadata.clone().map(Action::from));
        let txns =
            self.txns.values().map(|it| Action { txn: Some(it.clone()), ..Action::default() });
        let files = self.files.values().map(|file| {
            let mut file = Add::clone(file);
            file.data_change = data_change;
            file.into()
        });
        head.chain(txns).chain(files).collect()
    }

    /// What another program has turned on that we cannot keep up.
    pub(super) fn unsupported(&self) -> Option<String> {
        let metadata = self.metadata.as_ref()?;
        let partitions = (!metadata.partition_columns.is_empty()).then_some("partitions");
        let invariants =
            metadata.schema_string.contains("\"delta.invariants\":").then_some("invariants");
        self.protocol.as_ref()?.unsupported().or(partitions.or(invariants).map(str::to_owned))
    }
}

/// What identifies the files that an action refers to.
fn stored<'a>(path: &'a str, vector: Option<&'a Vector>) -> impl Iterator<Item = &'a str> {
    [path].into_iter().chain(vector.map(|vector| vector.path_or_inline_dv.as_str()))
}
