//! The two logs of a table with windows.
//!
//! Writers commit to a *pending* log, which no engine looks at. It is an ordinary Delta log of the same
//! files, so they replace rows and merge files as always. When all have reached the end of a window,
//! the difference becomes one commit of the real log.

use super::actions::{Action, Add};
use super::folder::Folder;
use super::state::{State, Tombstones};
use super::{Log, TRIES_MAX, is_published};
use crate::error::Result;
use crate::sinks::delta::names::{self, Paths};
use crate::sinks::delta::{contended, damaged};
use crate::sinks::store::Store;

/// The `txn` id whose version is the last window with a commit. No writer commits to a log that has it.
const WINDOW: &str = "tidegate/window";

impl State {
    /// Whether only windows are committed to this log.
    pub(in crate::sinks::delta) fn has_windows(&self) -> bool {
        self.txns.contains_key(WINDOW)
    }
}

impl Log {
    /// Creates the pending log unless it exists, with what the table has. Writers that do not know of
    /// windows yet are shut out first.
    pub(in crate::sinks::delta) async fn fork(store: &Store, paths: &Paths) -> Result<()> {
        let pending = paths.pending();
        if is_published(store, &pending).await? {
            return Ok(());
        }
        let mut log = Self::new(store.clone(), paths.clone(), Tombstones::Skipped);
        log.refresh().await?;
        for _ in 0..TRIES_MAX {
            if log.state()?.has_windows() {
                log.state.txns.remove(WINDOW);
                let folder = Folder { store, path: &pending.log };
                return folder.create(0, "CLONE", &log.state.actions(true)).await.map(drop);
            }
            log.commit("START WINDOWS", vec![Action::txn(WINDOW.to_owned(), 0)]).await?;
        }
        Err(contended(&paths.folder))
    }

    /// Makes this real log's state that of `pending`, and returns its version then. Commits nothing
    /// if it is that already, or has this window or a later one.
    pub(in crate::sinks::delta) async fn mirror(
        &mut self,
        pending: &State,
        window: u64,
    ) -> Result<u64> {
        self.refresh().await?;
        let name = || Action::txn(WINDOW.to_owned(), window);
        if self.is_staged {
            let mut first = pending.actions(true);
            first.retain(|action| action.txn.is_none());
            first.push(name());
            let real = Folder { store: &self.store, path: &self.paths.log };
            real.create(0, &format!("WINDOW {window}"), &first).await?;
            self.reload().await?;
            Self::clean(&self.store, &self.paths, i64::MIN).await?;
        }
        for _ in 0..TRIES_MAX {
            let state = self.state()?;
            let (merges, mut changes) = difference(state, pending);
            if state.txn(WINDOW) >= window || (merges.is_empty() && changes.is_empty()) {
                return state.version.ok_or_else(|| damaged(&self.paths.log, "it has no entry"));
            }
            if merges.is_empty() {
                changes.push(name());
                self.commit(&format!("WINDOW {window}"), changes).await?;
            } else {
                self.commit("OPTIMIZE", merges).await?;
            }
        }
        Err(contended(&self.paths.folder))
    }
}

/// The actions that lead from `real` to `pending`: those that change no row, and the others. In a table
/// that is only appended to, writers merge no files but published ones, and followers of the table
/// must not get those rows again.
fn difference(real: &State, pending: &State) -> (Vec<Action>, Vec<Action>) {
    let properties = pending.metadata.as_ref().map(|it| &it.configuration);
    let only_appends = properties.is_some_and(|it| it.contains_key("delta.appendOnly"));
    let lacks = |state: &State, file: &Add| {
        state.files.get(&file.path).is_none_or(|it| it.deletion_vector != file.deletion_vector)
    };
    let mut removed: Vec<&Add> =
        real.files.values().map(|it| &**it).filter(|it| lacks(pending, it)).collect();
    let added = pending.files.values().map(|it| &**it).filter(|it| lacks(real, it));
    let (mut merged, mut added): (Vec<_>, Vec<_>) =
        added.partition(|it| names::parse_file(&it.path).is_none_or(|(_, sequence)| sequence == 0));
    let rows = |files: &[&Add]| files.iter().map(|it| it.rows()).sum::<Option<u64>>();
    let mut merges = Vec::new();
    // The numbers differ if another program has changed the table; that is undone with the window.
    if only_appends && rows(&removed).is_some_and(|it| rows(&merged) == Some(it)) {
        merges = actions(&std::mem::take(&mut removed), &std::mem::take(&mut merged), false);
    }
    added.extend(merged);
    let metadata = pending.metadata.clone().filter(|it| real.metadata.as_ref() != Some(it));
    (
        merges,
        metadata.map(Action::from).into_iter().chain(actions(&removed, &added, true)).collect(),
    )
}

fn actions(removed: &[&Add], added: &[&Add], data_change: bool) -> Vec<Action> {
    let added = added.iter().map(|file| {
        let mut file = Add::clone(file);
        file.data_change = data_change;
        Action::from(file)
    });
    removed.iter().map(|file| file.removed(data_change).into()).chain(added).collect()
}
