//! Asks the sinks of an export that the cluster does not have yet.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidegate_connectors::error::{Error, Result};
use tidegate_connectors::sinks::{
    self, Committed, SinkShard, SnapshotWatch, Surroundings, WindowWatch,
};
use tidegate_proto::v1::{Export, Shard, WindowEntry};
use tidegate_proto::{Epoch, Sequence};

use super::split;
use crate::delivery::ancestors;
use crate::roles::exports::Job;
use crate::windows::publication;

pub(super) struct Sinks<'a> {
    pub(super) job: &'a Job,
    pub(super) export: &'a Export,
    pub(super) shards: &'a [Shard],
    /// Higher than that of any earlier writer.
    pub(super) epoch: u64,
}

/// Lets a sink that is opened publish and forget nothing.
#[derive(Debug)]
struct NothingYet;

impl SnapshotWatch for NothingYet {
    fn is_delivered(&self) -> bool {
        false
    }
}

impl WindowWatch for NothingYet {
    fn published(&self) -> Sequence {
        Sequence(0)
    }
}

impl Sinks<'_> {
    /// Fails if a sink has changes of shards that the backup does not know. Changes nothing.
    pub(super) async fn check_not_split(&self) -> Result<()> {
        for shard in self.shards.iter().filter(|it| !it.has_ended()) {
            let children = self.job.source.split(&shard.spec.clone().unwrap_or_default());
            let mut is_split = shard.splitting;
            for child in children.into_iter().flatten() {
                is_split = is_split || self.is_known(&child.name).await?;
            }
            if is_split {
                return Err(split(shard));
            }
        }
        Ok(())
    }

    /// The last commit of each sink that can tell, which fences its earlier writers.
    pub(super) async fn committed(
        &self,
        shard: &Shard,
    ) -> Result<BTreeMap<String, Option<Committed>>> {
        let mut all = BTreeMap::new();
        for sink in self.names() {
            let config = self.job.sink(sink)?;
            if !sinks::remembers(&config) {
                continue;
            }
            let surroundings = Surroundings {
                ancestors: ancestors(shard, &Vec::from_iter(self.shards)),
                snapshot: Some(Arc::new(NothingYet)),
                windows: self.job.spec.window().map(|_| Arc::new(NothingYet) as _),
                parks: false,
            };
            let opened =
                config.settings().open_in(&self.of(sink, shard.name()), surroundings).await;
            all.insert(sink.clone(), opened.map_err(|error| silent(sink, error))?.committed);
        }
        Ok(all)
    }

    /// One for each sink that has published a window.
    pub(super) async fn newest_windows(&self) -> Result<Vec<WindowEntry>> {
        let mut all = Vec::new();
        for sink in self.names().filter(|_| self.job.spec.window().is_some()) {
            let of = SinkShard { epoch: Epoch(0), ..self.of(sink, "") };
            let mut publisher = self.job.sink(sink)?.settings().publisher(&of).await?;
            let newest = publisher.newest().await.map_err(|error| silent(sink, error))?;
            all.extend(newest.map(|manifest| WindowEntry {
                window: Some(manifest.window().clone()),
                sinks: [(sink.clone(), publication(&*publisher, &manifest))].into(),
            }));
        }
        Ok(all)
    }

    async fn is_known(&self, shard: &str) -> Result<bool> {
        for sink in self.names() {
            let knows = self.job.sink(sink)?.settings().knows(&self.of(sink, shard)).await;
            if knows.map_err(|error| silent(sink, error))? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn names(&self) -> impl Iterator<Item = &String> {
        self.export.sinks.iter().map(|it| &it.name)
    }

    fn of(&self, sink: &str, shard: &str) -> SinkShard {
        SinkShard {
            export: self.export.name.clone(),
            uid: self.export.origin.clone(),
            shard: shard.to_owned(),
            sink: sink.to_owned(),
            epoch: Epoch(self.epoch),
        }
    }
}

fn silent(sink: &str, error: Error) -> Error {
    let why = format!(
        "sink \"{sink}\" has not said what it has (mend it, or restore with a --file without it)"
    );
    Error::new(error.kind(), why).because(error)
}
