//! The store: opening it, writing and reading.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

use rocksdb::{
    BlockBasedOptions, Cache, DB, DBRecoveryMode, Options, Snapshot, WriteBatch, WriteOptions,
};
use tidegate_proto::document::Encoded;
use tidegate_proto::v1::{ChangesResponse, CountResponse, DescribeResponse, ScanResponse};
use tidegate_proto::v1::{EncodedDocument, StoredDocument};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};

use super::changes;
use super::error::StoreError;
use super::keys::{self, Revision, RowKey, SLOTS, Slots};
use super::rows::{self, DocumentRow, Head};
use super::scan::{self, ScanQuery};
use super::writer::{Request, Staged, Writer};

/// Version of the database's layout; others are refused.
const FORMAT: u8 = 1;
/// How many write requests may wait for the writer.
const QUEUE: usize = 1024;
/// Bytes of documents in queued write requests; beyond that, callers wait.
const QUEUE_BYTES: u32 = 64 << 20;
/// Bits per key of the bloom filter: about 1% false positives.
const KEY_FILTER_BITS: f64 = 10.0;
/// Cache for blocks read from the disk.
const BLOCK_CACHE_BYTES: usize = 32 << 20;
/// Documents of this size or more are stored in blob files, apart from the keys.
const LARGE_BYTES: u64 = 16 << 10;

/// Settings of a store.
#[derive(Clone, Debug)]
pub struct StoreOptions {
    /// Its folder; created if missing.
    pub dir: PathBuf,
    /// Maximum size of the change log in bytes. Beyond it, the oldest changes are dropped, about
    /// 1/64 of the log at a time. Default 4 GiB.
    pub log_bytes_max: u64,
    /// Maximum number of changes in the log, likewise. Default: no limit.
    pub log_changes_max: u64,
    /// The clock, in milliseconds since 1970 UTC; every write records its time.
    pub now_ms: fn() -> i64,
}

impl StoreOptions {
    /// The defaults for a store in `dir`.
    pub fn new(dir: impl Into<PathBuf>, now_ms: fn() -> i64) -> Self {
        Self { dir: dir.into(), log_bytes_max: 4 << 30, log_changes_max: u64::MAX, now_ms }
    }
}

/// One write of a request.
#[derive(Clone, Debug)]
pub struct Write {
    /// Not empty.
    pub collection: String,
    /// Not empty; at most about 8 KiB together with the collection's name.
    pub key: String,
    /// The document, in canonical form; `None` deletes.
    pub document: Option<Encoded>,
    /// Write only if the document has this revision; 0: only if it does not exist.
    pub if_revision: Option<Revision>,
}

/// Documents and their changes, in a folder that only one process can open.
///
/// Dropping it waits for pending writes and closes it.
#[derive(Debug)]
pub struct Store {
    core: Arc<Core>,
    /// `None` only while it is being dropped.
    inbox: Option<mpsc::Sender<Request>>,
    queue_bytes: Arc<Semaphore>,
    head: watch::Receiver<Head>,
    writer: Option<JoinHandle<()>>,
}

/// Shared by the writer and all readers.
#[derive(Debug)]
pub(super) struct Core {
    pub(super) db: DB,
    pub(super) options: StoreOptions,
    id: String,
    /// Whether RocksDB's blob garbage collection is on.
    blob_gc: AtomicBool,
    /// The time of the commit that is being written, until the head has it.
    writing_ms: Mutex<Option<i64>>,
}

impl Store {
    /// Opens the store in `options.dir`. Blocks while the database recovers.
    pub fn open(options: StoreOptions) -> Result<Self, StoreError> {
        let core = Arc::new(Core::open(options)?);
        let head = core.head(&core.db.snapshot())?;
        let (head_sender, head) = watch::channel(head);
        let (inbox, requests) = mpsc::channel(QUEUE);
        let writer = Writer::new(Arc::clone(&core), head_sender);
        let thread = std::thread::Builder::new().name("documents-writer".to_owned());
        let writer = thread.spawn(move || writer.run(requests)).map_err(|error| {
            StoreError::Open(format!("start the document store's writer: {error}"))
        })?;
        let queue_bytes = Arc::new(Semaphore::new(QUEUE_BYTES as usize));
        Ok(Self { core, inbox: Some(inbox), queue_bytes, head, writer: Some(writer) })
    }

    /// Writes all or none, in order, and returns when they are durable: the last one's revision,
    /// or the store's last revision if nothing changed. Deleting a missing document is not a
    /// change. Waits while the queue is full. If the call is dropped, the outcome is unknown.
    pub async fn write(&self, writes: Vec<Write>) -> Result<Revision, StoreError> {
        let writes = writes.into_iter().enumerate();
        let staged = writes.map(|(index, write)| Staged::new(index, write));
        let staged: Vec<_> = staged.collect::<Result<_, _>>()?;
        if staged.is_empty() {
            return Ok(self.last_revision());
        }
        let bytes = staged.iter().map(Staged::bytes).sum::<usize>();
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(QUEUE_BYTES);
        let permit = Arc::clone(&self.queue_bytes).acquire_many_owned(bytes).await;
        let permit = permit.map_err(|_| StoreError::Stopped)?;
        let inbox = self.inbox.as_ref().ok_or(StoreError::Stopped)?;
        let (reply, answer) = oneshot::channel();
        let request = Request { writes: staged, reply, permit };
        inbox.send(request).await.map_err(|_| StoreError::Stopped)?;
        answer.await.map_err(|_| StoreError::Stopped)?
    }

    /// The current document.
    pub async fn get(
        &self,
        collection: String,
        key: String,
    ) -> Result<Option<StoredDocument>, StoreError> {
        self.blocking(move |core| core.get(collection, key)).await
    }

    /// The number of documents in a collection; in all collections if the name is empty.
    pub async fn count(&self, collection: String) -> Result<CountResponse, StoreError> {
        self.blocking(move |core| core.count(&collection)).await
    }

    /// A page of documents after the query's cursor, as of the page's own revision.
    pub async fn scan(&self, query: ScanQuery) -> Result<ScanResponse, StoreError> {
        self.blocking(move |core| scan::page(core, &query)).await
    }

    /// A page of the changes of `slots` after revision `after`, in order. Its revision says how far
    /// it reaches, even if it is empty.
    pub async fn changes(
        &self,
        slots: Slots,
        after: Revision,
    ) -> Result<ChangesResponse, StoreError> {
        self.blocking(move |core| changes::page(core, slots, after)).await
    }

    /// Figures of the store as a whole.
    #[must_use]
    pub fn describe(&self) -> DescribeResponse {
        // Before the head, which then has all earlier commits.
        let now_ms = self.core.writing_ms().unwrap_or_else(self.core.options.now_ms);
        let head = *self.head.borrow();
        DescribeResponse {
            now_ms,
            store_id: self.core.id.clone(),
            slots: u32::from(SLOTS),
            revision: head.last.0,
            documents: head.documents,
            oldest_revision: head.oldest.0,
        }
    }

    /// The newest durable revision.
    #[must_use]
    pub fn last_revision(&self) -> Revision {
        self.head.borrow().last
    }

    /// Notified of every commit.
    pub(super) fn watch(&self) -> watch::Receiver<Head> {
        self.head.clone()
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Core) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let core = Arc::clone(&self.core);
        let done = tokio::task::spawn_blocking(move || work(&core)).await;
        done.map_err(|_| StoreError::Stopped)?
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        self.inbox = None;
        if let Some(writer) = self.writer.take()
            && writer.join().is_err()
        {
            tracing::error!("the document store's writer ended in a panic");
        }
    }
}

impl Core {
    pub(super) fn writing_ms(&self) -> MutexGuard<'_, Option<i64>> {
        self.writing_ms.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn open(options: StoreOptions) -> Result<Self, StoreError> {
        let dir = options.dir.display();
        fs::create_dir_all(&options.dir).map_err(|error| {
            StoreError::Open(format!("create the document store's folder {dir}: {error}"))
        })?;
        let db = DB::open(&settings(), &options.dir).map_err(|e| explain(&options.dir, &e))?;
        let id = check_format(&db)?;
        Ok(Self { db, options, id, blob_gc: AtomicBool::new(false), writing_ms: Mutex::default() })
    }

    /// Turns RocksDB's blob garbage collection on when half of all blob bytes are garbage, and off
    /// below a quarter. Always on, it would cost too much: each compaction then rewrites a quarter
    /// of all blobs, garbage or not.
    pub(super) fn adjust_blob_gc(&self) -> Result<(), StoreError> {
        let [all, garbage] = ["rocksdb.live-blob-file-size", "rocksdb.live-blob-file-garbage-size"]
            .map(|part| self.db.property_int_value(part).ok().flatten().unwrap_or(0));
        let is_on = self.blob_gc.load(Ordering::Relaxed);
        let wanted = garbage > if is_on { all / 4 } else { all / 2 };
        if wanted != is_on {
            let wanted = if wanted { "true" } else { "false" };
            self.db.set_options(&[("enable_blob_garbage_collection", wanted)])?;
            self.blob_gc.store(!is_on, Ordering::Relaxed);
        }
        Ok(())
    }

    /// The store's head as of the snapshot.
    pub(super) fn head(&self, snapshot: &Snapshot<'_>) -> Result<Head, StoreError> {
        match snapshot.get_pinned(RowKey::Head.encode())? {
            Some(bytes) => Head::decode(&bytes),
            None => Ok(Head::default()),
        }
    }

    fn get(&self, collection: String, key: String) -> Result<Option<StoredDocument>, StoreError> {
        let Ok(document) = keys::document_key(&collection, &key) else { return Ok(None) };
        let row = RowKey::Document(keys::slot(&document), document.as_bytes()).encode();
        let Some(bytes) = self.db.get_pinned(row)? else { return Ok(None) };
        let row = DocumentRow::decode(&bytes)?;
        Ok(Some(StoredDocument {
            collection,
            key,
            revision: row.revision.0,
            document: Some(encoded(row.dictionary, row.value)),
            written_ms: row.written_ms,
            ..StoredDocument::default()
        }))
    }

    fn count(&self, collection: &str) -> Result<CountResponse, StoreError> {
        let snapshot = self.db.snapshot();
        let head = self.head(&snapshot)?;
        let documents = if collection.is_empty() {
            head.documents
        } else {
            let count = snapshot.get_pinned(RowKey::Collection(collection).encode())?;
            count.map_or(Ok(0), |bytes| rows::decode_count(&bytes))?
        };
        Ok(CountResponse { documents, revision: head.last.0 })
    }
}

/// A document's bytes for the wire.
pub(super) fn encoded(dictionary: &[u8], value: &[u8]) -> EncodedDocument {
    EncodedDocument { dictionary: dictionary.to_vec().into(), value: value.to_vec().into() }
}

fn settings() -> Options {
    let mut settings = Options::default();
    settings.create_if_missing(true);
    // A torn tail was never acknowledged; damage before it must be an error.
    settings.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    settings.set_write_buffer_size(32 << 20);
    settings.set_max_total_wal_size(256 << 20);
    settings.set_max_background_jobs(2);
    settings.set_keep_log_file_num(4);
    settings.set_max_open_files(512);
    // Every write checks whether its key exists. Large documents in blob files are neither read for
    // that nor rewritten by compactions. RocksDB reads data written with or without blob files and
    // filters, so stores of all versions open.
    settings.set_enable_blob_files(true);
    settings.set_min_blob_size(LARGE_BYTES);
    settings.set_blob_file_size(64 << 20);
    // Switched by `Core::adjust_blob_gc`.
    settings.set_enable_blob_gc(false);
    settings.set_blob_gc_force_threshold(0.5);
    let mut blocks = BlockBasedOptions::default();
    blocks.set_bloom_filter(KEY_FILTER_BITS, false);
    blocks.set_block_cache(&Cache::new_lru_cache(BLOCK_CACHE_BYTES));
    settings.set_block_based_table_factory(&blocks);
    settings
}

/// Checks the format and returns the store's id; writes both to a new store.
fn check_format(db: &DB) -> Result<String, StoreError> {
    if let Some(format) = db.get(RowKey::Format.encode())? {
        if format != [FORMAT] {
            return Err(StoreError::Open(format!(
                "the document store has format {format:?}, but this version supports [{FORMAT}]; \
                 use the version that wrote it"
            )));
        }
        let id = db.get(RowKey::StoreId.encode())?.and_then(|id| String::from_utf8(id).ok());
        return id.ok_or(StoreError::Corrupt("the store has no id"));
    }
    let id = format!("{:032x}", rand::random::<u128>());
    let mut batch = WriteBatch::default();
    batch.put(RowKey::Format.encode(), [FORMAT]);
    batch.put(RowKey::StoreId.encode(), &id);
    db.write_opt(batch, &synced())?;
    Ok(id)
}

/// For writes that will be acknowledged.
pub(super) fn synced() -> WriteOptions {
    let mut options = WriteOptions::default();
    options.set_sync(true);
    options
}

/// RocksDB reports a folder that is in use only in the error's text.
fn explain(dir: &Path, error: &rocksdb::Error) -> StoreError {
    let dir = dir.display();
    let text = error.to_string().to_lowercase();
    if text.contains("lock hold by current process") || text.contains("while lock file") {
        return StoreError::Open(format!(
            "the document store in {dir} is open already, here or in another process; close it \
             there or use another folder"
        ));
    }
    StoreError::Open(format!("open the document store in {dir}: {error}"))
}
