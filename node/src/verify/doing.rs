//! How far a verification is, for those who wait for it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

#[derive(Debug, Default)]
pub(super) struct Doing {
    steps: Mutex<Steps>,
    /// Of this node's step.
    rows: AtomicU64,
}

#[derive(Debug, Default)]
struct Steps {
    here: String,
    /// By the name of each node that assists, with its rows.
    others: BTreeMap<String, (String, u64)>,
}

impl Doing {
    /// `what` is empty while only other nodes work.
    pub(super) fn begin(&self, what: impl Into<String>) {
        self.steps().here = what.into();
        self.rows.store(0, Ordering::Relaxed);
    }

    pub(super) fn count(&self, rows: u64) {
        self.rows.fetch_add(rows, Ordering::Relaxed);
    }

    /// What another node does for it; empty for nothing to tell.
    pub(super) fn relay(&self, node: &str, what: String, rows: u64) {
        let others = &mut self.steps().others;
        match what.is_empty() {
            true => others.remove(node),
            false => others.insert(node.to_owned(), (what, rows)),
        };
    }

    /// The steps of all nodes, and the rows that those have read.
    pub(super) fn all(&self) -> (String, u64) {
        let Steps { here, others } = &*self.steps();
        let theirs = others.iter().map(|(node, (what, _))| format!("node {node} {what}"));
        let steps =
            Vec::from_iter((!here.is_empty()).then(|| here.clone()).into_iter().chain(theirs));
        let rows = others.values().map(|(_, rows)| rows).sum::<u64>();
        (steps.join("; "), rows + self.rows.load(Ordering::Relaxed))
    }

    fn steps(&self) -> MutexGuard<'_, Steps> {
        self.steps.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
