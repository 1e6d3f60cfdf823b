//! A client for a folder or a bucket, which classifies its errors.

mod address;
mod buckets;
mod check;
mod credentials;
mod manifests;
#[cfg(test)]
pub(super) mod test_server;

use std::error::Error as StdError;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use futures::{StreamExt as _, TryStreamExt as _};
use object_store::client::{HttpError, HttpErrorKind};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ListResult, ObjectMeta, ObjectStore, ObjectStoreExt as _, PutMode, PutOptions};

#[cfg(test)]
pub(super) use self::address::Service;
pub(super) use self::address::{Address, Location};
pub(super) use self::manifests::Manifests;
use crate::error::{Error, ErrorKind, Result};
use crate::kit::{explain_io, tls};

/// Number of requests that race to create one file.
const RACING_REQUESTS: usize = 4;

/// Paths are relative to the sink's `path`.
#[derive(Clone, Debug)]
pub(super) struct Store {
    objects: Arc<dyn ObjectStore>,
    root: Path,
    remote: bool,
    /// What errors call it.
    name: &'static str,
}

/// The outcome of creating a file that must not exist yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CreateOutcome {
    /// The file was created and is durable.
    Created,
    /// The file existed already and is unchanged.
    Existed,
}

impl Store {
    /// Opens the store. Creates the folder on a local disk; does not contact a bucket yet.
    pub(super) fn open(address: &Address<'_>) -> Result<Self> {
        let name = address.name;
        match address.location()? {
            Location::Folder(folder) => Self::folder(&folder, name),
            Location::Bucket { service, bucket, prefix } => {
                let root = Path::parse(&prefix).map_err(|error| {
                    Error::new(ErrorKind::Config, format!("parse the prefix in `path` of {name}"))
                        .because(error)
                })?;
                let objects = buckets::connect(address, &service, &bucket)?;
                Ok(Self { objects, root, remote: true, name })
            }
        }
    }

    /// Opens a folder on a local disk, and creates it. `name` is what errors call it.
    pub(super) fn folder(folder: &std::path::Path, name: &'static str) -> Result<Self> {
        std::fs::create_dir_all(folder).map_err(|error| {
            let (kind, advice) = explain_io(error.kind());
            let what = format!("create the folder {} of {name}{advice}", folder.display());
            Error::new(kind, what).because(error)
        })?;
        let local = LocalFileSystem::new_with_prefix(folder)
            .map_err(|error| explain(&format!("open the folder of {name}"), error))?;
        // Files and folders are synced before a write returns.
        let objects = Arc::new(local.with_fsync(true));
        Ok(Self { objects, root: Path::default(), remote: false, name })
    }

    /// Writes a file, replacing any existing one. It is durable when the call returns.
    pub(super) async fn put(&self, path: &str, bytes: Bytes) -> Result<()> {
        let done = self.objects.put(&self.full(path)?, bytes.into()).await;
        done.map(drop).map_err(|error| self.explain("write a file to", error))
    }

    /// Creates a file unless it exists. It is durable when the call returns. Errors are `Unknown`
    /// unless the request certainly did not leave this machine.
    pub(super) async fn create(&self, path: &str, bytes: Bytes) -> Result<CreateOutcome> {
        let options = PutOptions { mode: PutMode::Create, ..PutOptions::default() };
        match self.objects.put_opts(&self.full(path)?, bytes.into(), options).await {
            Ok(_) => Ok(CreateOutcome::Created),
            Err(object_store::Error::AlreadyExists { .. }) => Ok(CreateOutcome::Existed),
            Err(error) => {
                let sent = self.remote && cause_of(&error) == Cause::Other;
                let error = self.explain("create a file in", error);
                let is_unknown = sent && error.kind() == ErrorKind::Unavailable;
                Err(if is_unknown { self.unknown(error) } else { error })
            }
        }
    }

    /// Like [`create`](Self::create), but sends several requests at once to a remote store, of
    /// which one may succeed; `Config` if more do. Two requests in a row would not show the
    /// problem: some stores check whether a file exists, and write it a moment later.
    pub(super) async fn create_racing(&self, path: &str, bytes: Bytes) -> Result<CreateOutcome> {
        if !self.remote {
            return self.create(path, bytes).await;
        }
        let race = (0..RACING_REQUESTS).map(|_| self.create(path, bytes.clone()));
        let mut outcomes = join_all(race).await;
        let won = |outcome: &Result<CreateOutcome>| matches!(outcome, Ok(CreateOutcome::Created));
        let winners = outcomes.iter().filter(|outcome| won(outcome)).count();
        if winners > 1 {
            let what = format!(
                "{winners} of {RACING_REQUESTS} requests with `If-None-Match: *` created the \
                 same file, so this store cannot keep two owners apart; use one whose \
                 conditional writes are atomic"
            );
            return Err(Error::new(ErrorKind::Config, what));
        }
        // Prefer the request that succeeded, then one that found the file.
        let best = outcomes.iter().position(won);
        let best = best.or_else(|| outcomes.iter().position(Result::is_ok)).unwrap_or(0);
        outcomes.swap_remove(best)
    }

    /// Reads a whole file; `None` if it does not exist.
    pub(super) async fn get(&self, path: &str) -> Result<Option<Bytes>> {
        let full = self.full(path)?;
        let read = async { self.objects.get(&full).await?.bytes().await };
        match read.await {
            Ok(bytes) => Ok(Some(bytes)),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.explain("read a file of", error)),
        }
    }

    /// Reads parts of a file; `None` if it does not exist.
    #[cfg(feature = "delta")]
    pub(super) async fn get_ranges(
        &self,
        path: &str,
        ranges: &[std::ops::Range<u64>],
    ) -> Result<Option<Vec<Bytes>>> {
        match self.objects.get_ranges(&self.full(path)?, ranges).await {
            Ok(parts) => Ok(Some(parts)),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.explain("read a file of", error)),
        }
    }

    /// Sends one request to a bucket. A folder is written to, as a disk that hangs may still be read.
    async fn probe(&self) -> Result<()> {
        const FILE: &str = ".tidegate-probe";
        if self.remote {
            return self.exists(FILE).await.map(drop);
        }
        self.put(FILE, Bytes::new()).await?;
        self.delete(FILE).await
    }

    /// Whether the file exists.
    pub(super) async fn exists(&self, path: &str) -> Result<bool> {
        match self.objects.head(&self.full(path)?).await {
            Ok(_) => Ok(true),
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            Err(error) => Err(self.explain("check for a file in", error)),
        }
    }

    /// At most `limit` files in `folder` whose names follow `offset`; unordered on a local disk.
    pub(super) async fn names_after(
        &self,
        folder: &str,
        offset: &str,
        limit: usize,
    ) -> Result<Vec<ObjectMeta>> {
        let (folder, offset) = (self.full(folder)?, self.full(offset)?);
        let listed = self.objects.list_with_offset(Some(&folder), &offset);
        // Some stores ignore the offset, as Azurite does.
        let later = listed.try_filter(|file| std::future::ready(file.location > offset));
        let found = later.take(limit).try_collect().await;
        found.map_err(|error| self.explain("list files of", error))
    }

    /// The names of the folders in `folder`.
    pub(super) async fn folders(&self, folder: &str) -> Result<Vec<String>> {
        let listed = self.objects.list_with_delimiter(Some(&self.full(folder)?)).await;
        let ListResult { common_prefixes, .. } =
            listed.map_err(|error| self.explain("list folders of", error))?;
        Ok(common_prefixes.iter().filter_map(Path::filename).map(str::to_owned).collect())
    }

    /// Deletes a file. A missing file is not an error.
    pub(super) async fn delete(&self, path: &str) -> Result<()> {
        match self.objects.delete(&self.full(path)?).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.explain("delete a file of", error)),
        }
    }

    fn explain(&self, doing: &str, error: object_store::Error) -> Error {
        explain(&format!("{doing} {}", self.name), error)
    }

    fn unknown(&self, error: Error) -> Error {
        let what = format!("it is unknown whether the file was created in {}", self.name);
        Error::new(ErrorKind::Unknown, what).because(error)
    }

    fn full(&self, path: &str) -> Result<Path> {
        let path = Path::parse(path).map_err(|error| {
            Error::new(ErrorKind::Config, format!("build a path in {}", self.name)).because(error)
        })?;
        Ok(self.root.parts().chain(path.parts()).collect())
    }
}

/// The root cause of an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    Io(io::ErrorKind),
    NotSent,
    Other,
}

fn cause_of(error: &object_store::Error) -> Cause {
    let mut next: Option<&(dyn StdError + 'static)> = Some(error);
    while let Some(error) = next {
        if let Some(http) = error.downcast_ref::<HttpError>() {
            let unsent = matches!(http.kind(), HttpErrorKind::Connect | HttpErrorKind::Request);
            return if unsent { Cause::NotSent } else { Cause::Other };
        }
        if let Some(io) = error.downcast_ref::<io::Error>() {
            return Cause::Io(io.kind());
        }
        next = error.source();
    }
    Cause::Other
}

/// Advice for a store that lacks a feature.
const LACKS: &str = ": the store lacks what this sink needs, such as conditional writes \
                     (`If-None-Match: *`); use another";

/// Maps all errors of the object store.
fn explain(doing: &str, error: object_store::Error) -> Error {
    use object_store::Error as Store;
    let code = code_of(&error);
    #[expect(clippy::wildcard_enum_match_arm, reason = "the library may add kinds of its own")]
    let (kind, advice) = match &error {
        Store::NotFound { .. } => {
            (ErrorKind::Config, ": the bucket or folder is missing; create it")
        }
        Store::PermissionDenied { .. } => {
            (ErrorKind::Config, ": not permitted; allow this node to list, read, write and delete")
        }
        Store::Unauthenticated { .. } => {
            const KEYS: &str = ": the credentials are not valid; set the sink's keys, or give this \
                                node valid ones of its own (environment, profile or role)";
            (ErrorKind::Config, KEYS)
        }
        Store::NotImplemented { .. } | Store::NotSupported { .. } => (ErrorKind::Config, LACKS),
        Store::Generic { .. } if is_unimplemented(&error) => (ErrorKind::Config, LACKS),
        Store::InvalidPath { .. } | Store::UnknownConfigurationKey { .. } => {
            (ErrorKind::Config, ": check the sink's table")
        }
        // Listing has no specific error for this.
        Store::Generic { .. }
            if matches!(code.as_deref(), Some("NoSuchBucket" | "ContainerNotFound")) =>
        {
            (ErrorKind::Config, ": the bucket is missing; create it")
        }
        _ => match cause_of(&error) {
            Cause::Io(kind) => explain_io(kind),
            Cause::NotSent | Cause::Other => (ErrorKind::Unavailable, ""),
        },
    };
    let explained = Error::new(kind, format!("{doing}{advice}"));
    match (code, cause_of(&error)) {
        // The library's text quotes the complete response, and each layer repeats the one below.
        (Some(code), _) => explained.because(format!("the store answered {code}")),
        (None, Cause::NotSent) => match tls::cause(&error) {
            Some(cause) => explained.because(cause.clone()),
            None => explained.because("the store cannot be reached"),
        },
        (None, _) => explained.because(error),
    }
}

/// Whether the response was 501. The library retries, and only its text contains the status.
fn is_unimplemented(error: &object_store::Error) -> bool {
    error.to_string().contains("status code: 501")
}

/// The code in the store's response, for example `NoSuchBucket`. Only the library's text contains it.
fn code_of(error: &object_store::Error) -> Option<String> {
    let text = error.to_string();
    let (_, tail) = text.split_once("<Code>")?;
    let (code, _) = tail.split_once("</Code>")?;
    let plain =
        !code.is_empty() && code.len() < 64 && code.bytes().all(|b| b.is_ascii_alphanumeric());
    plain.then(|| code.to_owned())
}
