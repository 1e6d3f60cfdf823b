//! Reads and writes the files in the folder of a log.

use std::collections::BTreeMap;

use futures::{StreamExt as _, TryStreamExt as _};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::actions::Action;
use super::checkpoint;
use super::state::{State, Tombstones};
use crate::error::{Error, ErrorKind, Result};
use crate::kit::{clock, compute};
use crate::sinks::delta::{REQUESTS_MAX, SYSTEM, damaged, names};
use crate::sinks::store::{CreateOutcome, Store};

/// Names the newest checkpoint; only a hint.
const LAST_CHECKPOINT: &str = "_last_checkpoint";

#[derive(Clone, Copy, Debug)]
pub(super) struct Folder<'a> {
    pub(super) store: &'a Store,
    pub(super) path: &'a str,
}

/// The content of [`LAST_CHECKPOINT`].
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Hint {
    pub(super) version: u64,
    /// Its number of actions.
    pub(super) size: u64,
}

/// A file whose name begins with a version.
#[derive(Debug)]
struct Listed {
    version: u64,
    /// What follows that and a dot.
    suffix: String,
    modified_ms: i64,
}

impl Folder<'_> {
    /// The newest state.
    pub(super) async fn load(self, keeps: Tombstones) -> Result<State> {
        let hint = self.hint().await?.map(|hint| hint.version);
        let mut listed = self.list(hint.unwrap_or(0)).await?;
        if hint.is_some() && checkpoints(&listed).is_empty() {
            listed = self.list(0).await?;
        }
        let mut state = State::new(keeps);
        if let Some((version, parts)) = checkpoints(&listed).pop_last() {
            for part in parts {
                let path = self.path_of(part);
                let file = self.store.get(&path).await?.ok_or_else(|| vanished(&path))?;
                let decode =
                    move || checkpoint::decode(file, keeps).map_err(|it| damaged(&path, it));
                state.apply(version, compute(SYSTEM, decode).await?);
            }
        }
        // By their numbers: a list may lack entries that were written meanwhile.
        let end = listed.last().map_or(0, |last| last.version + 1);
        let entries = futures::stream::iter(state.next_version()..end).map(|version| async move {
            let missing = || damaged(&names::entry(self.path, version), "it is missing");
            Ok::<_, Error>((version, self.read(version).await?.ok_or_else(missing)?))
        });
        let mut entries = entries.buffered(REQUESTS_MAX);
        while let Some((version, actions)) = entries.try_next().await? {
            state.apply(version, actions);
        }
        Ok(state)
    }

    /// `None` if there is none, or it does not decode.
    pub(super) async fn hint(self) -> Result<Option<Hint>> {
        let bytes = self.store.get(&format!("{}/{LAST_CHECKPOINT}", self.path)).await?;
        Ok(bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()))
    }

    /// Applies the entries that follow `state`.
    pub(super) async fn catch_up(self, state: &mut State) -> Result<()> {
        while let Some(actions) = self.read(state.next_version()).await? {
            state.apply(state.next_version(), actions);
        }
        Ok(())
    }

    pub(super) async fn has(self, version: u64) -> Result<bool> {
        self.store.exists(&names::entry(self.path, version)).await
    }

    pub(super) async fn is_empty(self) -> Result<bool> {
        Ok(self.store.names_after(self.path, self.path, 1).await?.is_empty())
    }

    /// `operation` is what the table's history shows.
    pub(super) async fn create(
        self,
        version: u64,
        operation: &str,
        actions: &[Action],
    ) -> Result<CreateOutcome> {
        let info = json!({
            "timestamp": clock::now_ms(),
            "operation": operation,
            "operationParameters": {},
            "engineInfo": concat!("tidegate/", env!("CARGO_PKG_VERSION")),
        });
        let lines = [super::json(&json!({ "commitInfo": info }))].into_iter();
        let lines = lines.chain(actions.iter().map(super::json));
        let text: Vec<u8> = lines.flat_map(|line| line.into_iter().chain([b'\n'])).collect();
        self.store.create(&names::entry(self.path, version), text.into()).await
    }

    /// `state` must keep its tombstones.
    pub(super) async fn write_checkpoint(self, state: State, expiry_ms: i64) -> Result<()> {
        let Some(version) = state.version else { return Ok(()) };
        let encode = move || {
            let failed =
                |error| Error::new(ErrorKind::Corrupt, "encode a checkpoint").because(error);
            checkpoint::encode(&state, expiry_ms).map_err(failed)
        };
        let (file, size) = compute(SYSTEM, encode).await?;
        let path = format!("{}/{version:020}.checkpoint.parquet", self.path);
        if self.store.create(&path, file).await? == CreateOutcome::Existed {
            return Ok(());
        }
        let hint = super::json(&Hint { version, size: size as u64 });
        self.store.put(&format!("{}/{LAST_CHECKPOINT}", self.path), hint.into()).await
    }

    /// Deletes what no version needs that was the newest at or after `expiry_ms`. The oldest files go
    /// first: a writer takes an entry that exists as proof that none after it was deleted.
    pub(super) async fn clean(self, expiry_ms: i64) -> Result<()> {
        let listed = self.list(0).await?;
        let entries = listed.iter().filter(|file| file.suffix == "json");
        let expired = entries.take_while(|file| file.modified_ms < expiry_ms).last();
        let Some(oldest) = expired.map(|file| file.version) else { return Ok(()) };
        let base = checkpoints(&listed).into_keys().rfind(|version| *version <= oldest);
        for file in listed.iter().take_while(|file| Some(file.version) < base) {
            self.store.delete(&self.path_of(file)).await?;
        }
        Ok(())
    }

    pub(super) async fn delete_all(self) -> Result<()> {
        let paths: Vec<_> = self.list(0).await?.iter().map(|file| self.path_of(file)).collect();
        let paths = paths.into_iter().chain([format!("{}/{LAST_CHECKPOINT}", self.path)]);
        let deletes =
            futures::stream::iter(paths).map(|path| async move { self.store.delete(&path).await });
        deletes.buffer_unordered(REQUESTS_MAX).try_collect().await
    }

    pub(super) async fn read(self, version: u64) -> Result<Option<Vec<Action>>> {
        let path = names::entry(self.path, version);
        let Some(text) = self.store.get(&path).await? else { return Ok(None) };
        let actions = serde_json::Deserializer::from_slice(&text).into_iter().collect();
        Result::map(actions, Some).map_err(|error: serde_json::Error| damaged(&path, error))
    }

    /// Those of this version and later, in order.
    async fn list(self, from: u64) -> Result<Vec<Listed>> {
        let offset = format!("{}/{from:020}", self.path);
        let files = self.store.names_after(self.path, &offset, usize::MAX).await?;
        let mut listed = Vec::from_iter(files.iter().filter_map(|file| {
            let (version, suffix) = names::numbered(file.location.filename()?)?;
            let modified_ms = file.last_modified.timestamp_millis();
            Some(Listed { version, suffix: suffix.to_owned(), modified_ms })
        }));
        listed.sort_by(|a, b| (a.version, &a.suffix).cmp(&(b.version, &b.suffix)));
        Ok(listed)
    }

    fn path_of(self, file: &Listed) -> String {
        format!("{}/{:020}.{}", self.path, file.version, file.suffix)
    }
}

/// By version, the files of a classic checkpoint that has all its parts.
fn checkpoints(listed: &[Listed]) -> BTreeMap<u64, Vec<&Listed>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for file in listed {
        let parts = match file.suffix.split('.').collect::<Vec<_>>()[..] {
            ["checkpoint", "parquet"] => Some(1),
            ["checkpoint", _, parts, "parquet"] => parts.parse::<usize>().ok(),
            _ => None,
        };
        if let Some(parts) = parts {
            all.entry((file.version, parts)).or_default().push(file);
        }
    }
    let whole = all.into_iter().filter(|((_, parts), files)| files.len() == *parts);
    whole.map(|((version, _), files)| (version, files)).collect()
}

fn vanished(path: &str) -> Error {
    Error::new(ErrorKind::Unavailable, format!("{path} was deleted before it could be read"))
}
