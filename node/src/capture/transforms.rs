//! Runs an export's transforms on what a reader captures, before anything else sees it.

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use tidegate_connectors::error::Result;
use tidegate_connectors::kit::blocking;
use tidegate_connectors::sources::Captured;
use tidegate_connectors::transform::{
    Earlier, SourceShape, TransformedIndex, Transformer, Transforms,
};
use tidegate_proto::BatchBuilder;
use tidegate_proto::v1::Scope;

use crate::capture::documents::Documents;
use crate::capture::snapshot::rounds::covers;
use crate::capture::snapshot::waiting::ReadPage;
use crate::log::spool::ShardLog;
use crate::roles::exports::Job;

/// The transforms of one reader. Does nothing if the export has none.
pub(super) struct Transforming {
    pub(super) transforms: Arc<Transforms>,
    shape: SourceShape,
    log: Arc<ShardLog>,
    /// Made when it is first needed, and dropped when the shard is idle.
    transformer: Arc<Mutex<Option<Box<Transformer>>>>,
    index: Option<Arc<TransformedIndex>>,
}

impl Transforming {
    pub(super) async fn new(job: &Job, log: Arc<ShardLog>) -> Result<Self> {
        let shape = job.transforms.shape_of(&*job.source).await?;
        Ok(Self {
            transforms: Arc::clone(&job.transforms),
            shape,
            log,
            transformer: Arc::default(),
            index: None,
        })
    }

    pub(super) fn moves_rows(&self) -> bool {
        self.transforms.moves_rows(&self.shape)
    }

    /// The index for the source. `recorded` is the shard's `Progress.transform`.
    pub(super) fn index(&mut self, recorded: &str) -> Arc<dyn Captured> {
        let plain = Arc::new(Documents(Arc::clone(&self.log)));
        if self.transforms.is_empty() && recorded.is_empty() {
            return plain;
        }
        let index = TransformedIndex::new(
            plain,
            Arc::clone(&self.transforms),
            self.shape.clone(),
            recorded,
        );
        Arc::clone(self.index.insert(Arc::new(index))) as _
    }

    /// What `Progress.transform` is by now; empty if the source has not said.
    pub(super) fn indexed(&self) -> &str {
        self.index.as_ref().map_or("", |index| index.version())
    }

    pub(super) fn seal(&self, position: Bytes) -> Bytes {
        self.transforms.seal(&self.shape, position)
    }

    pub(super) fn rest(&mut self) {
        self.transformer = Arc::default();
    }

    /// Transforms changes from the stream. The key index, if it has all keys, saves needless deletes. None is
    /// needless while the merge `awaits_pages`: one of them may have the row from when it still passed.
    pub(super) async fn stream(&self, out: &mut BatchBuilder, awaits_pages: bool) -> Result<()> {
        let log = Some(Arc::clone(&self.log)).filter(|log| log.known().whole && !awaits_pages);
        self.run(out, move |transformer, out| match log {
            Some(log) => transformer
                .apply(out, Earlier::Index(&|collection, key| log.has_key(collection, key))),
            None => transformer.apply(out, Earlier::Unknown),
        })
        .await
    }

    /// Transforms those rows of a page that are in `scope`, which goes by their names in the source.
    pub(super) async fn page(
        &self,
        page: &mut ReadPage,
        scope: &Scope,
        is_first_round: bool,
    ) -> Result<()> {
        if self.transforms.is_empty() {
            return Ok(());
        }
        page.read = Some(page.rows.len());
        page.page.cursor = self.seal(std::mem::take(&mut page.page.cursor));
        // A key that does not decode fails where it is used.
        page.rows.retain(|row| covers(scope, row.collection, row.key).unwrap_or(true));
        let earlier = move || if is_first_round { Earlier::Nothing } else { Earlier::Unknown };
        self.run(&mut page.rows, move |transformer, rows| transformer.apply(rows, earlier()))
            .await?;
        if let Some(memory) = &mut page.memory {
            memory.resize(page.rows.bytes() as u64);
        }
        Ok(())
    }

    /// On a thread that may block: expressions take as long as their authors like, within their steps.
    async fn run(
        &self,
        batch: &mut BatchBuilder,
        work: impl FnOnce(&mut Transformer, &mut BatchBuilder) -> Result<()> + Send + 'static,
    ) -> Result<()> {
        if self.transforms.is_empty() || batch.is_empty() {
            return Ok(());
        }
        let (shared, transforms, shape) =
            (Arc::clone(&self.transformer), Arc::clone(&self.transforms), self.shape.clone());
        let mut taken = std::mem::take(batch);
        let done = blocking("transforms", move || {
            let mut transformer = shared.lock().unwrap_or_else(PoisonError::into_inner);
            let transformer =
                transformer.get_or_insert_with(|| Transformer::new(transforms, shape).into());
            work(transformer, &mut taken).map(|()| taken)
        });
        *batch = done.await?;
        Ok(())
    }
}
