//! The export files that this node has parsed, and their open sources.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_connectors::schema::Schemas;
use tidegate_connectors::sinks;
use tidegate_connectors::sinks::SinkConfig;
use tidegate_connectors::sources::{self, Rows, Source, SourceConfig};
use tidegate_connectors::transform::Transforms;
use tidegate_proto::v1::ShardSpec;

use crate::cluster::Control;
use crate::config::ExportSpec;
use crate::log::spool::{Keeps, Kept};
use crate::roles::schemas::ClusterRegistry;

/// A parsed export with its source open.
pub struct Job {
    /// Its name.
    pub name: String,
    /// Its file.
    pub spec: ExportSpec,
    /// Shared by all its shards on this node.
    pub source: Arc<dyn Source>,
    /// By name, without those whose settings are invalid; see [`Job::sink`].
    pub sinks: HashMap<String, SinkConfig>,
    /// Shared by its readers and writers on this node.
    pub(crate) schemas: Arc<Schemas>,
    pub(crate) transforms: Arc<Transforms>,
    /// For how far its sinks are; `None` without a cluster.
    pub(crate) control: Option<Control>,
}

impl Job {
    /// Parses `text` and opens its source. `export_id` is where its sinks find their schemas.
    pub(crate) async fn open(
        name: String,
        text: &str,
        control: &Control,
        export_id: u64,
    ) -> Result<Self> {
        let spec = ExportSpec::parse(text)?;
        let source = sources::open(&SourceConfig::parse(&spec)?).await?;
        let mut sinks = HashMap::new();
        for sink in spec.sinks()? {
            // A sink with invalid settings must not stop the others.
            if let Ok(config) = sinks::parse(&sink) {
                sinks.insert(sink.name.clone(), config);
            }
        }
        let registry = Arc::new(ClusterRegistry { control: control.clone(), export_id });
        let schemas = Arc::new(Schemas::new(spec.contract().clone(), registry));
        let transforms = Arc::new(spec.transforms().await?);
        Ok(Self { name, spec, source, sinks, schemas, transforms, control: Some(control.clone()) })
    }

    /// What the index beside a shard's log keeps of each key; `None` without an index.
    #[must_use]
    pub fn keeps(&self, shard: &ShardSpec) -> Option<Keeps> {
        let novelty = self.spec.index.novelty;
        let kept = match self.source.traits().rows {
            Rows::Streamed => Kept::Documents,
            Rows::Chunked if self.spec.snapshot.sweep || novelty => Kept::Rounds,
            Rows::Chunked => return None,
        };
        Some(Keeps { kept, novelty, continues: shard.continues })
    }

    /// The settings of the sink with this name, or what is wrong with them.
    pub(crate) fn sink(&self, name: &str) -> Result<SinkConfig> {
        if let Some(config) = self.sinks.get(name) {
            return Ok(config.clone());
        }
        let spec = self.spec.sinks()?.into_iter().find(|sink| sink.name == name);
        spec.map_or_else(
            || Err(Error::new(ErrorKind::Fenced, "the sink was removed")),
            |spec| sinks::parse(&spec),
        )
    }
}

impl std::fmt::Debug for Job {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Job").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Opens each export's source once per version of its file.
#[derive(Debug)]
pub struct Exports {
    control: Control,
    open: Mutex<HashMap<u64, (u64, Arc<Job>)>>,
}

impl Exports {
    /// Starts with no source open.
    #[must_use]
    pub fn new(control: Control) -> Self {
        Self { control, open: Mutex::default() }
    }

    /// The export with this id, from the state that this node has applied.
    pub async fn job(&self, export_id: u64) -> Result<Arc<Job>> {
        let found = self.control.read(|state| {
            let export = state.export(export_id)?;
            Some((export.name.clone(), export.version, export.spec.clone()))
        });
        let Some((name, version, text)) = found else {
            return Err(Error::new(ErrorKind::Fenced, "the export was deleted"));
        };
        if let Some((known, job)) = self.lock().get(&export_id)
            && *known == version
        {
            return Ok(Arc::clone(job));
        }
        let job = Arc::new(Job::open(name, &text, &self.control, export_id).await?);
        self.lock().insert(export_id, (version, Arc::clone(&job)));
        Ok(job)
    }

    /// The export as last opened, if it ever was.
    pub(crate) fn opened(&self, export_id: u64) -> Option<Arc<Job>> {
        self.lock().get(&export_id).map(|(_, job)| Arc::clone(job))
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, HashMap<u64, (u64, Arc<Job>)>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
