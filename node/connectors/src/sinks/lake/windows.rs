//! Publishes a window as a manifest that lists its files.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde::{Deserialize, Serialize};
use tonic::async_trait;

use super::config::LakeConfig;
use super::manifest::{DataFile, Manifest as Link};
use super::{UPLOADS_MAX, names};
use crate::error::Result;
use crate::sinks::publisher::{counted, expect};
use crate::sinks::store::{Manifests, Store};
use crate::sinks::{Due, Findings, Manifest, Publisher, SinkShard};

/// The most chains that are read at the same time.
const CHAINS_MAX: usize = 16;

pub(super) struct LakePublisher {
    store: Store,
    manifests: Manifests,
}

#[derive(Debug, Default, Deserialize, Serialize)]
struct Content {
    /// By shard.
    chains: BTreeMap<String, ChainEnd>,
    /// Those since the previous window.
    files: Vec<DataFile>,
}

/// The last commit of a shard that is in the window or an earlier one; zeros for none.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
struct ChainEnd {
    manifest: u64,
    to: u64,
}

impl LakePublisher {
    pub(super) fn open(config: &LakeConfig, of: &SinkShard) -> Result<Self> {
        let address = config.address();
        let (store, folder) = (Store::open(&address)?, names::windows(&of.export));
        Ok(Self {
            manifests: Manifests::new(store.clone(), address.path, folder, of.clone()),
            store,
        })
    }

    /// Follows a chain from `end` to the end of the window.
    async fn follow(
        &self,
        name: String,
        mut end: ChainEnd,
        expected: RangeInclusive<u64>,
    ) -> Result<(String, ChainEnd, Vec<DataFile>)> {
        let shard = SinkShard { shard: name, ..self.manifests.of.clone() };
        let (mut files, mut number) = (Vec::new(), end.manifest + 1);
        while end.to < *expected.end()
            && let Some(bytes) = self.store.get(&names::manifest(&shard, number)).await?
        {
            let link = Link::decode(&bytes, &shard, number)?;
            if link.is_of(&shard)? && link.to > end.to {
                end = ChainEnd { manifest: number, to: link.to };
                files.extend(link.files);
            }
            number += 1;
        }
        expect(&shard.shard, &expected, end.to)?;
        Ok((shard.shard, end, files))
    }
}

#[async_trait]
impl Publisher for LakePublisher {
    async fn publish(&mut self, due: &Due) -> Result<Manifest> {
        if let Some(found) = self.manifests.get(due.window.number).await? {
            return Ok(found);
        }
        let before = self.manifests.get(due.previous).await?;
        let before: Content = before.map(|it| it.content()).transpose()?.unwrap_or_default();
        let chains = Vec::from_iter(due.shards().map(|(name, expected)| {
            let end = before.chains.get(name).copied().unwrap_or_default();
            self.follow(name.to_owned(), end, expected.clone())
        }));
        let chains: Vec<_> = stream::iter(chains).buffered(CHAINS_MAX).try_collect().await?;
        let mut content = Content::default();
        for (name, end, files) in chains {
            content.chains.insert(name, end);
            content.files.extend(files);
        }
        let manifest = Manifest::new(&self.manifests.of, due, summary(&content.files), &content);
        self.manifests.create(manifest).await
    }

    async fn manifest(&mut self, number: u64) -> Result<Option<Manifest>> {
        self.manifests.get(number).await
    }

    async fn newest(&mut self) -> Result<Option<Manifest>> {
        self.manifests.newest().await
    }

    async fn verify(&mut self, manifest: &Manifest) -> Result<Findings> {
        let Content { files, .. } = manifest.content()?;
        let reads = Vec::from_iter(files.iter().map(|it| self.store.damage(&it.path, &it.blake3)));
        let found: Vec<_> = stream::iter(reads).buffered(UPLOADS_MAX).try_collect().await?;
        Ok(Findings { checked: summary(&files), damage: found.into_iter().flatten().collect() })
    }

    fn place(&self, number: u64) -> String {
        self.manifests.place(number)
    }
}

fn summary(files: &[DataFile]) -> String {
    let rows: u64 = files.iter().map(|it| it.rows).sum();
    format!("{} in {}", counted(rows, "row"), counted(files.len(), "file"))
}
