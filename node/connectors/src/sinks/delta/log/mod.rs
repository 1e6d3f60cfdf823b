//! The transaction log of one table.
//!
//! A commit creates the next entry, which must not exist yet; whoever loses that race reads the
//! winner's entry, and decides again.
//!
//! A new table's log is *staged*: it is in a folder that no engine looks at. To publish the table, a
//! writer commits a seal there, and whoever finds the seal writes that state as version 0 of the real
//! log. The staged one is then deleted. So nothing that was read from it or written to it counts,
//! unless there is still no real log afterwards.

mod actions;
mod checkpoint;
mod folder;
mod pending;
mod state;

use serde::Serialize;

pub(super) use self::actions::{Action, Add, Metadata, Protocol, Vector};
use self::folder::Folder;
pub(super) use self::state::{State, Tombstones};
use super::names::Paths;
use super::{contended, owner};
use crate::error::{Error, ErrorKind, Result};
use crate::sinks::store::{CreateOutcome, Store};

/// How often a commit is tried. Each race has a winner, so this is reached only with very many writers.
pub(super) const TRIES_MAX: u32 = 200;
/// The fewest commits from one checkpoint to the next.
const CHECKPOINT_INTERVAL: u64 = 20;
/// A checkpoint with more actions for each commit since is not replaced yet. Readers take about as long
/// for this many as for one entry, and all checkpoints together grow only as the log does.
const ACTIONS_PER_COMMIT: u64 = 1000;
/// The `txn` id of the seal.
const SEAL: &str = "tidegate/published";

/// A log as far as it was read. Dropping a call leaves it at most out of date.
#[derive(Debug)]
pub(super) struct Log {
    store: Store,
    paths: Paths,
    state: State,
    is_staged: bool,
    is_checkpoint_due: bool,
}

pub(super) async fn is_published(store: &Store, paths: &Paths) -> Result<bool> {
    Ok(!Folder { store, path: &paths.log }.is_empty().await?)
}

/// The files that one entry adds.
pub(super) async fn added_by(store: &Store, paths: &Paths, version: u64) -> Result<Vec<Add>> {
    let actions = Folder { store, path: &paths.log }.read(version).await?;
    Ok(actions.into_iter().flatten().filter_map(|action| action.add).collect())
}

pub(super) fn json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("all keys are text")
}

impl Log {
    /// Knows nothing before [`Log::refresh`].
    pub(super) fn new(store: Store, paths: Paths, keeps: Tombstones) -> Self {
        Self { store, paths, state: State::new(keeps), is_staged: true, is_checkpoint_due: false }
    }

    /// `Config` if another program has changed the table so that we must not write to it.
    pub(super) fn state(&self) -> Result<&State> {
        let Some(what) = self.state.unsupported() else { return Ok(&self.state) };
        let (table, remedy) = (&self.paths.folder, owner::REMEDY);
        let why = format!(
            "the table {table} has {what}, which this sink does not support. Undo that. {remedy}"
        );
        Err(Error::new(ErrorKind::Config, why))
    }

    pub(super) fn is_staged(&self) -> bool {
        self.is_staged
    }

    /// Reads what others have committed.
    pub(super) async fn refresh(&mut self) -> Result<()> {
        if self.state.version.is_none() || !self.is_intact().await? {
            return self.reload().await;
        }
        self.catch_up().await?;
        self.leave_staging().await.map(drop)
    }

    /// Commits `actions` on top of the present state. False if that was out of date; it is not any
    /// more then, and may even include these actions.
    pub(super) async fn commit(&mut self, operation: &str, actions: Vec<Action>) -> Result<bool> {
        if self.is_sealed() || !self.is_intact().await? {
            return self.reload().await.map(|()| false);
        }
        let version = self.state.next_version();
        let created = self.folder().create(version, operation, &actions).await?;
        match created {
            CreateOutcome::Created => {
                self.state.apply(version, actions);
                self.is_checkpoint_due |=
                    version > 0 && version.is_multiple_of(CHECKPOINT_INTERVAL);
            }
            CreateOutcome::Existed => self.catch_up().await?,
        }
        Ok(!self.leave_staging().await? && created == CreateOutcome::Created)
    }

    /// Makes the table visible, with all that was committed. A repeat has no effect.
    pub(super) async fn publish(&mut self) -> Result<()> {
        for _ in 0..TRIES_MAX {
            if !self.is_staged || self.state.version.is_none() {
                return Ok(());
            }
            self.commit("SEAL", vec![Action::txn(SEAL.to_owned(), 1)]).await?;
        }
        Err(contended(&self.paths.folder))
    }

    /// Whether one of this value's commits since the last call asks for a checkpoint.
    pub(super) async fn take_checkpoint_due(&mut self) -> Result<bool> {
        if !std::mem::take(&mut self.is_checkpoint_due) {
            return Ok(false);
        }
        let since = |version| self.state.next_version().saturating_sub(version);
        Ok(self
            .folder()
            .hint()
            .await?
            .is_none_or(|last| last.size <= since(last.version) * ACTIONS_PER_COMMIT))
    }

    /// The state must keep its tombstones.
    pub(super) async fn write_checkpoint(self, expiry_ms: i64) -> Result<()> {
        self.state()?;
        let path = if self.is_staged { &self.paths.staged_log } else { &self.paths.log };
        Folder { store: &self.store, path }.write_checkpoint(self.state, expiry_ms).await
    }

    /// Deletes the staged log of a published table, and the entries that expired at this time.
    pub(super) async fn clean(store: &Store, paths: &Paths, expiry_ms: i64) -> Result<()> {
        if !is_published(store, paths).await? {
            return Ok(());
        }
        Folder { store, path: &paths.staged_log }.delete_all().await?;
        Folder { store, path: &paths.log }.clean(expiry_ms).await
    }

    fn folder(&self) -> Folder<'_> {
        let path = if self.is_staged { &self.paths.staged_log } else { &self.paths.log };
        Folder { store: &self.store, path }
    }

    async fn catch_up(&mut self) -> Result<()> {
        let path = if self.is_staged { &self.paths.staged_log } else { &self.paths.log };
        Folder { store: &self.store, path }.catch_up(&mut self.state).await
    }

    /// Whether the last entry that was read still exists. If not, the next number may be free only
    /// because its entry was deleted too.
    async fn is_intact(&self) -> Result<bool> {
        match self.state.version {
            Some(version) => self.folder().has(version).await,
            None => Ok(true),
        }
    }

    fn is_sealed(&self) -> bool {
        self.is_staged && self.state.txn(SEAL) > 0
    }

    /// Goes over to the real log if the staged one is at its end; returns whether it was.
    async fn leave_staging(&mut self) -> Result<bool> {
        if !self.is_staged {
            return Ok(false);
        }
        // Until that is known, what was just read or written must not be taken for the table.
        let (is_sealed, unknown) = (self.is_sealed(), State::new(self.state.keeps));
        let state = std::mem::replace(&mut self.state, unknown);
        if is_sealed || is_published(&self.store, &self.paths).await? {
            return self.reload().await.map(|()| true);
        }
        self.state = state;
        Ok(false)
    }

    async fn reload(&mut self) -> Result<()> {
        let (real, keeps) =
            (Folder { store: &self.store, path: &self.paths.log }, self.state.keeps);
        let mut state = real.load(keeps).await?;
        if state.version.is_none() {
            if let Some(staged) = self.load_staged().await? {
                (self.state, self.is_staged) = (staged, true);
                return Ok(());
            }
            state = real.load(keeps).await?;
        }
        if state.version.is_none() {
            return Err(super::damaged(&self.paths.log, "it has files, but no entry"));
        }
        (self.state, self.is_staged) = (state, false);
        Ok(())
    }

    /// `None` if the table is published by now. Publishes it if its log is sealed.
    async fn load_staged(&self) -> Result<Option<State>> {
        let (store, Paths { log, staged_log, .. }) = (&self.store, &self.paths);
        let staged = Folder { store, path: staged_log }.load(self.state.keeps).await;
        if is_published(store, &self.paths).await? {
            return Ok(None);
        }
        let mut staged = staged?;
        if staged.txns.remove(SEAL).is_none() {
            return Ok(Some(staged));
        }
        let first = staged.actions(true);
        Folder { store, path: log }.create(0, "CREATE TABLE AS SELECT", &first).await.map(|_| None)
    }
}
