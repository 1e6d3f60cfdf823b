//! One table, as the writers on a node share it.

use std::collections::HashMap;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, PoisonError, Weak};

use tokio::sync::{Mutex, MutexGuard};

use super::columns::Columns;
use super::config::{DeltaConfig, Shape};
use super::contended;
use super::log::{Action, Log, Metadata, Protocol, TRIES_MAX, Tombstones};
use super::names::Paths;
use crate::error::Result;
use crate::schema::Column;
use crate::sinks::store::Store;

/// The tables that are in use, by the path of their log.
#[derive(Debug, Default)]
pub(super) struct Tables(std::sync::Mutex<HashMap<String, Weak<Table>>>);

#[derive(Debug)]
pub(super) struct Table {
    pub(super) paths: Paths,
    log: Mutex<Log>,
    cleaned_ms: AtomicI64,
}

impl Tables {
    pub(super) fn get(&self, store: &Store, paths: Paths) -> Arc<Table> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let slot = all.entry(paths.log.clone()).or_default();
        slot.upgrade().unwrap_or_else(|| {
            let log = Mutex::new(Log::new(store.clone(), paths.clone(), Tombstones::Skipped));
            let table = Arc::new(Table { paths, log, cleaned_ms: AtomicI64::new(0) });
            *slot = Arc::downgrade(&table);
            table
        })
    }
}

impl Table {
    /// The log, for one writer at a time. Read at least once, but perhaps out of date.
    pub(super) async fn log(&self) -> Result<MutexGuard<'_, Log>> {
        let mut log = self.log.lock().await;
        if !log.state().is_ok_and(|state| state.version.is_some()) {
            log.refresh().await?;
        }
        Ok(log)
    }

    /// Creates the table, or adds those of `wanted` that it lacks. Returns its id and all its columns.
    /// Their types are agreed on here, before any file has them.
    pub(super) async fn prepare(
        &self,
        config: &DeltaConfig,
        wanted: &[Column],
    ) -> Result<(String, Columns)> {
        let mut log = self.log().await?;
        for _ in 0..TRIES_MAX {
            let present = log.state()?.metadata.as_ref();
            let mut metadata = present.cloned().unwrap_or_else(Metadata::new);
            let columns = Columns::extend(&mut metadata, config.shape, wanted, &self.paths)?;
            set_properties(&mut metadata, config, present.is_none());
            if present == Some(&metadata) {
                return Ok((metadata.id, columns));
            }
            let protocol = present.is_none().then(|| Protocol::new(config.uses_vectors()).into());
            let actions = protocol.into_iter().chain([Action::from(metadata)]).collect();
            log.commit("ADD COLUMNS", actions).await?;
        }
        Err(contended(&self.paths.folder))
    }

    /// Whether no writer on this node was told to clean it since `since_ms`. Tells this one to.
    pub(super) fn take_cleaning(&self, since_ms: i64, now_ms: i64) -> bool {
        let next = |last| (last < since_ms).then_some(now_ms);
        self.cleaned_ms.fetch_update(Ordering::Relaxed, Ordering::Relaxed, next).is_ok()
    }
}

/// Other programs that clean the table keep as much as we do.
fn set_properties(metadata: &mut Metadata, config: &DeltaConfig, is_new: bool) {
    let mut set = |name: &str, value: &str| {
        metadata.configuration.insert(format!("delta.{name}"), Some(value.to_owned()));
    };
    let retention = format!("interval {} hours", config.retention_hours);
    set("deletedFileRetentionDuration", &retention);
    set("logRetentionDuration", &retention);
    if is_new && config.shape == Shape::Changes {
        set("appendOnly", "true");
    } else if is_new && config.uses_vectors() {
        set("enableDeletionVectors", "true");
    }
}
