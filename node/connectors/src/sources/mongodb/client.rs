//! Connects to a deployment, and sends it commands.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt as _;
use mongodb::bson::{RawDocumentBuf, rawdoc};
use mongodb::options::{
    ClientOptions, RunCursorCommandOptions, SelectionCriteria, Tls, TlsOptions,
};
use mongodb::raw_batch_cursor::RawBatchCursor;
use rustix::fs::{MemfdFlags, memfd_create};
use tidegate_transport::read_secret;
use tokio::sync::Mutex;

use super::config::{MongodbConfig, SECTION, refuse};
use super::errors::Failure;
use super::reply::Reply;
use super::url;
use crate::bson::{Bson, Document, Malformed};
use crate::error::{Error, ErrorKind, Result};
use crate::kit::{clock, resolve, tls};

/// Defaults of `serverSelectionTimeoutMS`, `connectTimeoutMS` and `heartbeatFrequencyMS`. A server that
/// is silent for the sum of the last two is given up.
const SELECTION_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const HEARTBEAT: Duration = Duration::from_secs(2);

/// Keeps one client for as long as it works and the references in the settings give the same.
pub(super) struct Connector {
    config: MongodbConfig,
    /// With its connection string.
    current: Mutex<Option<(String, Client)>>,
}

/// Cheap to clone.
#[derive(Clone)]
pub(super) struct Client {
    driver: mongodb::Client,
    /// The `readPreference` of `url`.
    preference: Option<SelectionCriteria>,
    timeout: Duration,
    /// A connection has failed, perhaps for a certificate that was replaced since.
    has_failed: Arc<AtomicBool>,
    /// Certificates, for the driver to read.
    _files: Arc<Vec<File>>,
}

/// Dropping it closes it on the server.
pub(super) struct Cursor {
    client: Client,
    action: String,
    batches: RawBatchCursor,
}

/// What a server says of itself.
pub(super) struct Hello {
    /// The cluster time of its last write; 0 without a replica set.
    pub(super) time: u64,
    pub(super) is_sharded: bool,
    /// How far its clock is ahead of ours.
    pub(super) ahead_ms: i64,
}

impl Connector {
    pub(super) fn new(config: MongodbConfig) -> Self {
        Self { config, current: Mutex::default() }
    }

    /// Resolves the references anew. Does not wait for a connection.
    pub(super) async fn client(&self) -> Result<Client> {
        let MongodbConfig { url, user, password, .. } = &self.config;
        let login = match user.as_ref().zip(password.as_ref()) {
            Some((user, password)) => Some([resolve(user)?, resolve(&password.0)?]),
            None => None,
        };
        let url = url::normalize(&resolve(&url.0)?, login).map_err(refuse)?;
        let mut current = self.current.lock().await;
        if let Some((known, client)) = &*current
            && *known == url
            && !client.has_failed.load(Ordering::Relaxed)
        {
            return Ok(client.clone());
        }
        let client = Box::pin(self.connect(&url)).await?;
        *current = Some((url, client.clone()));
        Ok(client)
    }

    async fn connect(&self, url: &str) -> Result<Client> {
        let failed = |error| Failure::new("use `url`", &error);
        let mut options = ClientOptions::parse(url).await.map_err(failed)?;
        options.app_name.get_or_insert_with(|| "tidegate".to_owned());
        options.server_selection_timeout.get_or_insert(SELECTION_TIMEOUT);
        options.connect_timeout.get_or_insert(CONNECT_TIMEOUT);
        options.heartbeat_freq.get_or_insert(HEARTBEAT);
        let files = self.set_certificates(&mut options)?;
        Ok(Client {
            preference: options.selection_criteria.take(),
            driver: mongodb::Client::with_options(options).map_err(failed)?,
            timeout: Duration::from_millis(self.config.timeout_ms),
            has_failed: Arc::default(),
            _files: Arc::new(files),
        })
    }

    /// The driver takes only paths, and a certificate only in one file with its key. So it gets files
    /// in memory, which exist until the result is dropped.
    fn set_certificates(&self, options: &mut ClientOptions) -> Result<Vec<File>> {
        let (settings, mut files) = (self.config.tls_files(), Vec::new());
        if settings.ca_file.or(settings.key_file).is_none() {
            return Ok(files);
        }
        settings.open(SECTION)?;
        let Tls::Enabled(paths) = options.tls.get_or_insert(TlsOptions::default().into()) else {
            return Err(refuse("`url` turns TLS off; remove that, or the files of certificates"));
        };
        let failed = |error| refuse("cannot pass the certificates to the driver").because(error);
        if let Some(file) = settings.ca_file {
            let pem = tls::authorities(file, SECTION)?;
            paths.ca_file_path = Some(in_memory(&pem, &mut files).map_err(failed)?);
        }
        if let Some((certificate, key)) = settings.certificate_file.zip(settings.key_file) {
            let read = |file| read_secret(resolve(file)?.as_ref()).map_err(failed);
            let pem = format!("{}\n{}\n", read(certificate)?, read(key)?);
            paths.cert_key_file_path = Some(in_memory(&pem, &mut files).map_err(failed)?);
        }
        Ok(files)
    }
}

fn in_memory(content: &str, files: &mut Vec<File>) -> io::Result<PathBuf> {
    let mut file = File::from(memfd_create("certificates", MemfdFlags::CLOEXEC)?);
    file.write_all(content.as_bytes())?;
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    files.push(file);
    Ok(path.into())
}

/// In errors, `action` completes "cannot ...".
impl Client {
    /// Of the primary.
    pub(super) async fn hello(&self) -> Result<Hello> {
        let reply = self.run("reach MongoDB", "admin", rawdoc! { "hello": 1 }).await?;
        let reply = Document::new(&reply)?;
        let time = reply.get("operationTime").timestamp().unwrap_or(0);
        let ahead_ms = match reply.get("localTime") {
            Bson::Date(ms) => ms.saturating_sub(clock::now_ms()),
            _ => 0,
        };
        Ok(Hello { time, ahead_ms, is_sharded: reply.get("msg").text() == Some("isdbgrid") })
    }

    /// Runs a command without a cursor on the primary, and returns the BSON of its reply.
    pub(super) async fn run(
        &self,
        action: &str,
        database: &str,
        command: RawDocumentBuf,
    ) -> Result<Vec<u8>, Failure> {
        let database = self.driver.database(database);
        let reply = self.call(action, database.run_raw_command(command).into_future()).await?;
        Ok(reply.to_vec().map_err(|_| Malformed)?)
    }

    /// All documents of a command's cursor, from the primary.
    pub(super) async fn all(
        &self,
        action: &str,
        database: &str,
        command: RawDocumentBuf,
    ) -> Result<Vec<Bytes>, Failure> {
        let options = RunCursorCommandOptions::default();
        let mut cursor = self.cursor(action, database, command, options).await?;
        let mut all = Vec::new();
        while let Some(reply) = cursor.next().await? {
            all.extend(reply.documents);
        }
        Ok(all)
    }

    /// Only the first batch, from the member that `url` prefers.
    pub(super) async fn first(
        &self,
        action: &str,
        database: &str,
        command: RawDocumentBuf,
    ) -> Result<Reply, Failure> {
        let mut cursor = self.cursor(action, database, command, self.preferred()).await?;
        Ok(cursor.next().await?.ok_or(Malformed)?)
    }

    /// Options for a cursor on the member that `url` prefers.
    pub(super) fn preferred(&self) -> RunCursorCommandOptions {
        let mut options = RunCursorCommandOptions::default();
        options.selection_criteria = self.preference.clone();
        options
    }

    /// Reads from the primary from now on. Returns `false` if `url` has no preference, or for a repeat.
    pub(super) fn turn_to_primary(&mut self) -> bool {
        let had_one = self.preference.take().is_some();
        if had_one {
            tracing::warn!("the oplog of the preferred member is too short; trying the primary");
        }
        had_one
    }

    pub(super) async fn cursor(
        &self,
        action: &str,
        database: &str,
        command: RawDocumentBuf,
        options: RunCursorCommandOptions,
    ) -> Result<Cursor, Failure> {
        let database = self.driver.database(database);
        let opening = database.run_raw_cursor_command(command).with_options(options).batch();
        let batches = self.call(action, futures::FutureExt::boxed(opening)).await?;
        Ok(Cursor { client: self.clone(), action: action.to_owned(), batches })
    }

    async fn call<T>(
        &self,
        action: &str,
        request: impl Future<Output = mongodb::error::Result<T>>,
    ) -> Result<T, Failure> {
        let failure = match tokio::time::timeout(self.timeout, request).await {
            Ok(Ok(reply)) => return Ok(reply),
            Ok(Err(error)) => Failure::new(action, &error),
            Err(_) => {
                let why = format!("cannot {action}: MongoDB has not answered; raise timeout-ms");
                Error::new(ErrorKind::Unavailable, why).into()
            }
        };
        self.has_failed.fetch_or(failure.code.is_none(), Ordering::Relaxed);
        Err(failure)
    }
}

impl Cursor {
    pub(super) async fn next(&mut self) -> Result<Option<Reply>, Failure> {
        let batch = self.client.call(&self.action, self.batches.try_next()).await?;
        Ok(batch.map(Reply::parse).transpose()?)
    }
}
