//! Verification: compares an export's sinks with its source while both move, and repairs them (adr/0025).
//!
//! ```text
//!   source ── scan ── spill ──┐
//!   spool ── logged ─ spill ──┼── judge, key by key ── second look ── repair ── third look
//!   sink ─── look ─── spill ──┘
//! ```
//!
//! One node runs a verification, in a folder of its own, where it also leaves the keys that differ. Others
//! assist it with chunks of the source and with looks.

mod assist; // does parts for another node
mod assistant; // has another node do parts
mod compare; // all looks, and the repairs between them
mod doing; // how far it is
mod entry; // what is known of a key from one place
mod judge; // decides whether a key differs
mod logged; // reads the changes that were captured meanwhile
mod look; // compares one sink, once
mod messages; // between the nodes that share it
mod notes; // what a look reads
mod pages; // digests of the source's rows
pub(crate) mod readers; // asks the readers of shards
mod refill; // what a history lacks of a rewind
mod repair; // writes what differs
pub(crate) mod report; // the keys that were found, on disk
mod run; // one verification, from start to end
mod scan; // reads the source
pub(crate) mod schedule; // when and where verifications run
pub(crate) mod sinks; // opens a sink to read it back
mod spill; // entries on disk, sorted
mod spread; // which node does which part

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tidegate_connectors::error::Result;
use tidegate_connectors::kit::{OwnedTask, blocking};
use tidegate_raft_store::State;

use self::doing::Doing;
use crate::roles::Context;

/// What errors call this node's own work.
const SYSTEM: &str = "the verification";
/// The longest time until a verification is seen to be due.
const INTERVAL: Duration = Duration::from_secs(1);

/// The verifications of this node. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Verifier {
    pub(crate) context: Context,
    root: PathBuf,
    /// By the id of their export.
    doing: Arc<Mutex<BTreeMap<u64, Arc<Doing>>>>,
}

/// A task for one verification. It starts again if the export's file or its shards change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Duty {
    export_id: u64,
    number: u64,
    version: u64,
    shards: u32,
}

impl Verifier {
    /// `data` is the node's folder.
    pub(crate) fn new(context: Context, data: &Path) -> Self {
        Self { context, root: data.join("verify"), doing: Arc::default() }
    }

    /// Runs for as long as the node lives.
    pub(crate) async fn run(self) {
        let (control, mut running) = (&self.context.control, BTreeMap::new());
        let (mut topology, mut kept) = (control.topology(), None);
        let mut schedule = schedule::Schedule::default();
        control.caught_up().await;
        loop {
            let (wanted, folders) = control.read(|state| self.duties(state));
            running.retain(|duty, _| wanted.contains(duty));
            if kept.as_ref() != Some(&folders) {
                self.clean(kept.insert(folders).clone()).await;
            }
            for duty in wanted {
                let start =
                    || OwnedTask::spawn_on(&self.context.work, run::run(self.clone(), duty));
                running.entry(duty).or_insert_with(start);
            }
            if control.leads() {
                schedule.step(control).await;
            }
            drop(tokio::time::timeout(INTERVAL, topology.changed()).await);
        }
    }

    /// What the verification of this export does here, and how many rows that has read.
    pub(crate) fn progress(&self, export_id: u64) -> (String, u64) {
        self.doing(export_id).all()
    }

    /// Removes the keys that the last verification of this export has left here. False while one runs here.
    pub(crate) async fn forget_keys(&self, export_id: u64) -> Result<bool> {
        let control = &self.context.control;
        let last = control.read(|state| state.export(export_id)?.verification.clone());
        let Some(last) = last.filter(|it| it.node == control.node().0) else { return Ok(true) };
        let folder = self.folder(export_id, last.number);
        Ok(last.ended_ms != 0
            && blocking(SYSTEM, move || run::remove(&folder)).await.map(|()| true)?)
    }

    pub(crate) fn folder(&self, export_id: u64, number: u64) -> PathBuf {
        self.root.join(format!("{export_id}-{number}"))
    }

    fn doing(&self, export_id: u64) -> Arc<Doing> {
        let mut all = self.doing.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(all.entry(export_id).or_default())
    }

    /// Also returns the folders that are still needed: each with whether its verification runs.
    fn duties(&self, state: &State) -> (Vec<Duty>, Vec<(PathBuf, bool)>) {
        let (node, mut duties, mut folders) = (self.context.control.node().0, vec![], vec![]);
        for export in state.exports() {
            let Some(last) = export.verification.as_ref().filter(|it| it.node == node) else {
                continue;
            };
            let (export_id, number, is_running) = (export.id, last.number, last.ended_ms == 0);
            let duty = Duty { export_id, number, version: export.version, shards: export.shards };
            duties.extend(is_running.then_some(duty));
            folders.push((self.folder(export_id, number), is_running));
        }
        (duties, folders)
    }

    async fn clean(&self, kept: Vec<(PathBuf, bool)>) {
        let root = self.root.clone();
        if let Err(error) = blocking(SYSTEM, move || remove_others(&root, &kept)).await {
            tracing::warn!(error = %error, "the files of an earlier verification stay");
        }
    }
}

/// Of a folder whose verification has ended, only the report stays.
fn remove_others(root: &Path, kept: &[(PathBuf, bool)]) -> Result<()> {
    for path in std::fs::read_dir(root).into_iter().flatten().flatten().map(|it| it.path()) {
        match kept.iter().find(|(folder, _)| *folder == path) {
            Some((_, true)) => {}
            Some((_, false)) => run::remove(&path.join(run::WORK))?,
            None => run::remove(&path)?,
        }
    }
    Ok(())
}
