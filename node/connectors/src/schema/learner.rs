//! Keeps the schemas of one export up to date with its documents.

mod shapes;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::future::try_join_all;
use tidegate_proto::v1::{ChangeBatch, Observation, Operation, Schema, SchemaVersion};
use tidegate_proto::{BatchBuilder, Sequence};
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, timeout};
use tonic::async_trait;

use self::shapes::{Samples, Shapes};
use super::column::Column;
use super::contract::{Basis, Contract};
use super::projection::{Projection, Row};
use crate::error::{Error, ErrorKind, Result};

/// Counts are recorded when they have grown by a tenth, or after this time.
const COUNTS_INTERVAL: Duration = Duration::from_secs(60);
/// How long to wait for a version that a batch names. A cluster that was restored from a minority of its
/// nodes may never have it.
const VERSION_WAIT: Duration = Duration::from_secs(10);

/// Where the schemas of one export are kept for all nodes.
#[async_trait]
pub trait Registry: Debug + Send + Sync {
    /// Whether it can record anything now.
    fn is_open(&self) -> bool;

    /// Waits for the schema at `version` or later; an empty one if there is none and `version` is 0.
    async fn get(&self, collection: &str, version: u32) -> Result<Schema>;

    /// Adds `seen`, and returns a version that covers it; `None` if that is refused.
    async fn record(&self, collection: &str, seen: Observation) -> Result<Option<u32>>;
}

/// The schemas of one export, shared by its readers and writers on a node. By default they are
/// learned for this value alone.
#[derive(Debug, Default)]
pub struct Schemas {
    contract: Arc<Contract>,
    registry: Option<Arc<dyn Registry>>,
    collections: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<Learning>>>>,
}

/// One version of a collection's schema, as sinks use it.
#[derive(Debug)]
pub struct Collection {
    pub(crate) schema: Schema,
    contract: Arc<Contract>,
}

#[derive(Debug)]
struct Learning {
    known: Arc<Collection>,
    shapes: Shapes,
    /// Set if `known` has versions that the registry lacks: their numbers mean nothing to others.
    local: Option<Local>,
    /// The highest version that was waited for in vain, or 0. None up to it is relied on.
    lost: u32,
    counted: Instant,
}

/// Why a schema is not in the registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Local {
    /// There is none, or it is not open yet.
    Closed,
    Refused,
}

impl Collection {
    /// See [`Contract::columns`].
    pub(crate) fn columns(&self) -> Vec<Column> {
        self.contract.columns(&self.schema)
    }

    /// Like [`Collection::columns`], but later versions only append to them.
    pub(crate) fn stable_columns(&self) -> Vec<Column> {
        self.contract.columns_by(&self.schema, Basis::First)
    }
}

impl Schemas {
    /// Uses `registry` unless the contract says not to learn.
    #[must_use]
    pub fn new(contract: Contract, registry: Arc<dyn Registry>) -> Self {
        let registry = contract.learns().then_some(registry);
        Self { contract: Arc::new(contract), registry, collections: Mutex::default() }
    }

    /// Without a registry.
    #[must_use]
    pub fn local(contract: Contract) -> Self {
        Self { contract: Arc::new(contract), ..Self::default() }
    }

    /// A schema of the registry, under this export's contract.
    #[must_use]
    pub fn collection(&self, schema: Schema) -> Collection {
        Collection { schema, contract: Arc::clone(&self.contract) }
    }

    /// Learns from captured changes, and names their schemas' versions in them. Waits for the registry
    /// only if they have something new. Dropping the call loses nothing.
    pub async fn learn(&self, out: &mut BatchBuilder) -> Result<()> {
        if out.is_empty() || self.open_registry().is_none() {
            return Ok(());
        }
        let mut samples = Samples::default();
        for change in out
            .pending()
            .filter(|it| !matches!(it.operation, Operation::Gap | Operation::Untransformed))
        {
            samples.add(change.collection, change.dictionary, change.document);
        }
        let learned = samples.by_collection().into_iter().map(|(name, samples)| async move {
            let mut learning = self.learning(name).await;
            learning.shapes.add(&samples);
            self.record_news(&mut learning).await?;
            let version =
                if learning.local.is_some() { 0 } else { learning.known.schema.version() };
            Ok::<_, Error>((name.to_owned(), version))
        });
        let versions = BTreeMap::from_iter(try_join_all(learned).await?);
        out.name_schemas(|name| versions.get(name).copied().unwrap_or(0));
        Ok(())
    }

    /// Records how often fields were seen, where that is due. Counts that fail are lost.
    pub async fn record_counts(&self) -> Result<()> {
        let Some(registry) = self.open_registry() else { return Ok(()) };
        let all = self.collections.lock().unwrap_or_else(PoisonError::into_inner).clone();
        for (name, learning) in all {
            let due = learning.lock().await.take_counts();
            if let Some(seen) = due {
                registry.record(&name, seen).await?;
            }
        }
        Ok(())
    }

    /// Whether every sink needs [`Schemas::of`] and [`Schemas::enforce`].
    pub(crate) fn forbids(&self) -> bool {
        self.contract.forbids()
    }

    /// For each collection of `batch`, a schema that covers its documents. Learns from those whose
    /// version the batch does not name, or the registry has lost.
    pub(crate) async fn of(&self, batch: &ChangeBatch) -> Result<Vec<Arc<Collection>>> {
        let mut named = Vec::new();
        for (index, name) in batch.collections.iter().enumerate() {
            named.push(self.named(name, batch.schemas.get(index).copied().unwrap_or(0)).await?);
        }
        let mut samples = Samples::default();
        let documents = batch.changes.iter().filter(|it| !it.document.is_empty());
        for change in documents.filter(|it| it.operation() != Operation::Gap) {
            if named.get(change.collection as usize).is_none_or(Option::is_none) {
                let dictionary = batch.dictionary(change.dictionary)?;
                samples.add(batch.collection(change)?, dictionary, &change.document);
            }
        }
        let (samples, mut all) = (samples.by_collection(), Vec::new());
        for (name, named) in batch.collections.iter().zip(named) {
            if let Some(named) = named {
                all.push(named);
                continue;
            }
            let mut learning = self.learning(name).await;
            all.push(match (samples.get(name.as_str()), &self.registry) {
                (Some(samples), _) => {
                    learning.shapes.add(samples);
                    self.record_news(&mut learning).await?;
                    Arc::clone(&learning.known)
                }
                (None, Some(registry)) => self.at(&**registry, &mut learning, 0).await?,
                (None, None) => Arc::clone(&learning.known),
            });
        }
        Ok(all)
    }

    /// The changes that the contract parks, by index, each with the reason; `Rejected` if it pauses at
    /// one. `schemas` are those of
    /// [`Schemas::of`], and `first` is the sequence of the first change.
    pub(crate) fn enforce(
        &self,
        batch: &ChangeBatch,
        schemas: &[Arc<Collection>],
        first: Sequence,
    ) -> Result<BTreeMap<usize, String>> {
        for (Collection { schema, .. }, version) in
            schemas.iter().map(|it| &**it).zip(&batch.schemas)
        {
            let (name, breaks) = (&schema.collection, self.contract.incompatible(schema));
            let mut breaks = breaks.into_iter().filter(|it| it.version <= *version);
            if let Some(found) = breaks.find(|it| !self.contract.accepts(name, it.version)) {
                let (what, version) = (found.what, found.version);
                return Err(paused(&format!(
                    "version {version} of {name:?} is not compatible: {what}. To go on, put \
                     accepted = {{ {name:?} = {version} }} under [schema]"
                )));
            }
        }
        let declared =
            batch.collections.iter().map(|it| Projection::new(self.contract.declared(it)));
        let (declared, documents) = (declared.collect::<Vec<_>>(), batch.documents()?);
        let (mut row, mut misfits) = (Row::default(), BTreeMap::new());
        for ((index, change), sequence) in batch.changes.iter().enumerate().zip(first.0..) {
            let name = batch.collection(change)?;
            let document =
                documents.after(change)?.filter(|_| change.operation() != Operation::Gap);
            let Some(document) = document else { continue };
            declared[change.collection as usize].apply(document, &mut row)?;
            if !row.problems.is_empty() && self.contract.parks() {
                misfits.insert(
                    index,
                    format!("it does not fit the columns under [schema]: {}", row.problems),
                );
            } else if !row.problems.is_empty() {
                return Err(paused(&format!(
                    "change {sequence} of {name:?} does not fit the declared columns ({}). To go \
                     on, change them, or `on-break`",
                    row.problems
                )));
            }
        }
        Ok(misfits)
    }

    /// The registry's schema at `version` or later; `None` if that is 0, or does not arrive.
    async fn named(&self, name: &str, version: u32) -> Result<Option<Arc<Collection>>> {
        let Some(registry) = self.registry.as_deref() else { return Ok(None) };
        let mut learning = self.learning(name).await;
        if version <= learning.lost {
            return Ok(None);
        }
        let found = timeout(VERSION_WAIT, self.at(registry, &mut learning, version)).await;
        if found.is_err() {
            let what = "a batch names a schema that this node lacks; learning from its documents";
            tracing::warn!(collection = name, version, "{what}");
            learning.lost = version;
        }
        found.ok().transpose()
    }

    fn open_registry(&self) -> Option<&dyn Registry> {
        self.registry.as_deref().filter(|registry| registry.is_open())
    }

    /// What was learned while the registry was closed is learned again once it is open.
    async fn learning(&self, name: &str) -> OwnedMutexGuard<Learning> {
        let new = || Learning {
            known: self.wrap(Schema { collection: name.to_owned(), ..Schema::default() }),
            shapes: Shapes::default(),
            local: None,
            lost: 0,
            counted: Instant::now(),
        };
        let shared = {
            let mut all = self.collections.lock().unwrap_or_else(PoisonError::into_inner);
            Arc::clone(all.entry(name.to_owned()).or_insert_with(|| Arc::new(new().into())))
        };
        let mut learning = shared.lock_owned().await;
        if learning.local == Some(Local::Closed) && self.open_registry().is_some() {
            *learning = new();
        }
        learning
    }

    fn wrap(&self, schema: Schema) -> Arc<Collection> {
        Arc::new(Collection { schema, contract: Arc::clone(&self.contract) })
    }

    /// The registry's schema at `version` or later.
    async fn at(
        &self,
        registry: &dyn Registry,
        learning: &mut Learning,
        version: u32,
    ) -> Result<Arc<Collection>> {
        let known = &learning.known.schema;
        if learning.local.is_none() && known.version() >= version.max(1) {
            return Ok(Arc::clone(&learning.known));
        }
        let found = self.wrap(registry.get(&known.collection, version).await?);
        if learning.local.is_none() {
            learning.known = Arc::clone(&found);
        }
        Ok(found)
    }

    async fn record_news(&self, learning: &mut Learning) -> Result<()> {
        if !learning.shapes.has_news() {
            return Ok(());
        }
        let registry = self.open_registry().filter(|_| learning.local.is_none());
        if let Some(registry) = registry {
            self.at(registry, learning, 0).await?;
        }
        let (seen, mut next) = (learning.shapes.observation(), learning.known.schema.clone());
        if next.absorb(&seen, SchemaVersion::default()) {
            let recorded = match registry {
                Some(registry) => registry.record(&next.collection, seen).await?,
                None => None,
            };
            let why = if registry.is_some() { Local::Refused } else { Local::Closed };
            match registry.zip(recorded) {
                Some((registry, version)) => drop(self.at(registry, learning, version).await?),
                None => (learning.known, learning.local) = (self.wrap(next), Some(why)),
            }
            learning.shapes.reset();
        }
        learning.shapes.clear_news();
        Ok(())
    }
}

impl Learning {
    fn take_counts(&mut self) -> Option<Observation> {
        let waiting = self.shapes.documents();
        let is_due =
            waiting >= self.shapes.total() / 10 || self.counted.elapsed() >= COUNTS_INTERVAL;
        if waiting == 0 || !is_due || self.shapes.has_news() || self.local.is_some() {
            return None;
        }
        let seen = self.shapes.observation();
        self.shapes.reset();
        self.counted = Instant::now();
        Some(seen)
    }
}

fn paused(why: &str) -> Error {
    Error::new(ErrorKind::Rejected, format!("paused by [schema] on-break: {why}"))
}
