//! One verification, from its start to its record in the cluster's state.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_connectors::kit::backoff::Backoff;
use tidegate_connectors::kit::blocking;
use tidegate_connectors::sinks::{ReadBack, TargetKind, remembers};
use tidegate_connectors::transform::SourceShape;
use tidegate_proto::is_sampled;
use tidegate_proto::v1::{
    Comparison, Difference, Export, Scope, Shard, ShardIndexes, ShardSpec, VerifyEnd, VerifyOrder,
    command,
};
use tidegate_raft_store::State;
use tokio::time::{Instant, sleep};

use super::compare::compare;
use super::look::Look;
use super::messages::FORMAT;
use super::readers::{self, is_passing};
use super::scan::scan;
use super::spill::failed;
use super::{Doing, Duty, SYSTEM, Verifier, refill, report, sinks};
use crate::capture::{Pace, covers};
use crate::roles::Context;
use crate::roles::exports::Job;

/// The folder of all files but the report.
pub(super) const WORK: &str = "work";
/// How long a verification tries again without getting any further.
const PATIENCE: Duration = Duration::from_secs(300);
/// How often it starts over, and how often a sink is tried.
const TRIES_MAX: u32 = 3;
const WAITS: &str = "waits for the end of a snapshot, a rewind or a restore";
const DISK_INTERVAL: Duration = Duration::from_secs(1);

/// What all steps of a verification share.
pub(super) struct Run {
    pub(super) context: Context,
    pub(super) job: Arc<Job>,
    pub(super) export: Export,
    pub(super) order: VerifyOrder,
    pub(super) scope: Scope,
    /// By index, as they were at the start.
    pub(super) shards: Vec<Shard>,
    pub(super) shape: SourceShape,
    pub(super) targets: Vec<Target>,
    /// Where its files are.
    pub(super) work: PathBuf,
    pub(super) doing: Arc<Doing>,
    /// Limits the rows that are read from the source.
    pub(super) pace: Pace,
}

/// A sink that is compared.
pub(super) struct Target {
    pub(super) name: String,
    pub(super) back: Arc<dyn ReadBack>,
    /// It shows changes only once their window is published.
    pub(super) withholds: bool,
    /// It has one row for each key.
    pub(super) is_table: bool,
    /// Of all keys, those that are compared.
    percent: u32,
}

impl Target {
    /// Whether this encoded key is compared.
    pub(super) fn has(&self, key: &[u8]) -> bool {
        is_sampled(key, self.percent)
    }
}

/// Ends once the result is recorded.
pub(super) async fn run(verifier: Verifier, duty: Duty) {
    let (context, Duty { export_id, number, version, .. }) = (&verifier.context, duty);
    let outcome = within_disk(context, Box::pin(persist(&verifier, duty))).await;
    let end = outcome.unwrap_or_else(|error| {
        tracing::warn!(export_id, number, error = %error, "a verification has failed");
        VerifyEnd { error: error.to_string(), ..VerifyEnd::default() }
    });
    let end = VerifyEnd { export_id, number, node: context.control.node().0, version, ..end };
    let mut backoff = Backoff::default();
    // A refusal means that this task is about to be dropped.
    while context.control.propose(command::Kind::VerifyEnd(end.clone())).await.is_err() {
        sleep(backoff.wait()).await;
    }
}

/// Stops `work` once the node's disk is nearly full.
pub(super) async fn within_disk<T>(
    context: &Context,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    let is_short = async {
        while !context.spool.is_short() {
            sleep(DISK_INTERVAL).await;
        }
        Error::new(ErrorKind::Config, "the node's disk is nearly full, and capture comes first")
    };
    tokio::select! {
        outcome = work => outcome,
        error = is_short => Err(error),
    }
}

/// Each attempt continues from what the last one has saved.
async fn persist(verifier: &Verifier, duty: Duty) -> Result<VerifyEnd> {
    let (mut backoff, mut since, mut starts) = (Backoff::default(), None, 1);
    let work = verifier.folder(duty.export_id, duty.number).join(WORK);
    loop {
        let began = Instant::now();
        let error = match attempt(verifier, duty, work.clone()).await {
            Ok(end) => return Ok(end),
            Err(error) => error,
        };
        // An attempt that has lasted so long has saved something.
        since = since.filter(|_| began.elapsed() < PATIENCE / 5);
        if error.kind() == ErrorKind::Gone && starts < TRIES_MAX {
            let work = work.clone();
            blocking(SYSTEM, move || remove(&work)).await?;
            starts += 1;
        } else if !is_passing(&error) || since.get_or_insert(began).elapsed() > PATIENCE {
            return Err(error);
        }
        tracing::info!(export_id = duty.export_id, error = %error, "a verification tries again");
        verifier.doing(duty.export_id).begin(format!("tries again: {error}"));
        sleep(backoff.wait()).await;
    }
}

async fn attempt(verifier: &Verifier, duty: Duty, work: PathBuf) -> Result<VerifyEnd> {
    let doing = verifier.doing(duty.export_id);
    let mut run = Run::open(verifier.context.clone(), duty.export_id, work, doing).await?;
    let unopened =
        run.add_targets(run.export.sinks.iter().map(|it| it.name.clone()).collect()).await?;
    let run = Arc::new(run);
    let mut end = VerifyEnd::default();
    let mut looks = Vec::new();
    if run.order.rewind != 0 {
        for target in 0..run.targets.len() {
            looks.push(patiently(|| refill::fill(&run, target)).await?.map(|()| Look::default()));
        }
    } else if !run.targets.is_empty() {
        let scanned = scan(&run).await?;
        (end.through_ms, looks) = (scanned.through_ms, compare(&run, &scanned).await?);
    }
    let (mut differences, mut errors) = (Vec::<Difference>::new(), unopened);
    for (Target { name, .. }, look) in run.targets.iter().zip(looks) {
        match look {
            Err(error) => drop(errors.insert(name.clone(), error)),
            Ok(look) => {
                let live = (0..).zip(&run.shards).filter(|(_, it)| !it.has_ended());
                let indexes = live.map(|(at, _)| at).filter(|at| look.is_equal(*at)).collect();
                let equal = (name.clone(), ShardIndexes { indexes });
                end.equal
                    .extend((run.order.scope.is_none() && run.order.percent == 0).then_some(equal));
                differences.extend(look.differences(name));
                end.sinks.insert(name.clone(), look.comparison());
            }
        }
    }
    let failure = |error: Error| Comparison { error: error.to_string(), ..Comparison::default() };
    end.sinks.extend(errors.into_iter().map(|(name, error)| (name, failure(error))));
    let folder = verifier.folder(duty.export_id, duty.number);
    blocking(SYSTEM, move || report::write(&folder, differences)).await.map(|()| end)
}

/// The inner error concerns only one sink; with the outer one, the verification must start over.
pub(super) async fn patiently<T, F: Future<Output = Result<T>>>(
    call: impl Fn() -> F,
) -> Result<Result<T>> {
    let mut tries = 1;
    loop {
        match call().await {
            Err(error) if error.kind() == ErrorKind::Gone => return Err(error),
            Err(error) if is_passing(&error) && tries < TRIES_MAX => tries += 1,
            outcome => return Ok(outcome),
        }
        sleep(Duration::from_secs(tries.into())).await;
    }
}

impl Run {
    /// Without targets yet. Waits until the export is at rest.
    pub(super) async fn open(
        context: Context,
        export_id: u64,
        work: PathBuf,
        doing: Arc<Doing>,
    ) -> Result<Self> {
        doing.begin("connects");
        let (job, folder) = (context.exports.job(export_id).await?, work.clone());
        if !context.control.read(|state| state.is_refilling(export_id)) {
            job.source.seen_now().await?;
        }
        blocking(SYSTEM, move || std::fs::create_dir_all(folder).map_err(failed)).await?;
        doing.begin(WAITS);
        let (export, shards) = context.control.until(|state| at_rest(state, export_id)).await?;
        let order =
            export.verification.as_ref().and_then(|it| it.order.clone()).unwrap_or_default();
        Ok(Self {
            shape: job.transforms.shape_of(&*job.source).await?,
            pace: Pace::new(order.rows_per_second.unwrap_or(job.spec.verify.rows_per_second)),
            scope: order.scope.clone().unwrap_or_default(),
            targets: Vec::new(),
            context,
            job,
            export,
            order,
            shards,
            work,
            doing,
        })
    }

    /// Opens those of these sinks that are to be compared. Returns why some cannot be.
    pub(super) async fn add_targets(
        &mut self,
        names: Vec<String>,
    ) -> Result<BTreeMap<String, Error>> {
        let mut errors = BTreeMap::new();
        for name in names {
            match patiently(|| self.target(&name)).await? {
                Ok(target) => self.targets.extend(target),
                Err(error) => drop(errors.insert(name, error)),
            }
        }
        // The others need not wait for a window.
        self.targets.sort_by_key(|target| target.withholds);
        Ok(errors)
    }

    /// All that the entries of these targets depend on.
    pub(super) fn basis(&self, targets: &[Target]) -> String {
        let targets =
            Vec::from_iter(targets.iter().map(|it| (&it.name, it.percent, it.back.columns())));
        let (version, shards) = (self.export.version, self.shards.len());
        format!("{} {FORMAT} {version} {shards} {targets:?}", env!("CARGO_PKG_VERSION"))
    }

    /// Of the shard with this index.
    pub(super) fn spec(&self, shard: u32) -> Result<ShardSpec> {
        let spec = self.shards.get(shard as usize).and_then(|it| it.spec.clone());
        spec.ok_or_else(|| Error::new(ErrorKind::Gone, format!("there is no shard {shard}")))
    }

    /// `None` if it is not to be compared.
    async fn target(&self, name: &str) -> Result<Option<Target>> {
        let named = &self.order.sinks;
        if !named.is_empty() && named.iter().all(|it| it != name) {
            return Ok(None);
        }
        let config = self.job.sink(name)?;
        if named.is_empty() && (!remembers(&config) || self.export.shadows.contains_key(name)) {
            return Ok(None);
        }
        let back = sinks::open(&self.context.control, &self.job, &self.export, name).await?;
        let asked = Some(self.order.percent).filter(|it| *it > 0).unwrap_or(100);
        let (withholds, percent) =
            (config.settings().withholds(), asked.min(self.export.percent(name)));
        let is_table = config.settings().target_kind() == TargetKind::Table;
        Ok(Some(Target { name: name.to_owned(), back, withholds, is_table, percent }))
    }

    /// By shard, a sequence up to which the log has all that the source has committed by now.
    pub(super) async fn catch_up(&self) -> Result<Vec<u64>> {
        self.doing.begin(WAITS);
        self.context.control.until(|state| at_rest(state, self.export.id)).await?;
        self.doing.begin("waits until capture has caught up with the source");
        readers::ends(&self.context, &self.shards, true).await
    }

    /// Whether a row with these names in a sink is to be compared.
    pub(super) fn covers(&self, collection: &str, key: &[u8]) -> bool {
        covers(&self.scope, collection, key).unwrap_or(false)
    }

    /// The index of the shard that has the changes of a key with these names in a sink, if that is known.
    pub(super) fn owner(&self, collection: &str, key: &[u8]) -> Option<u32> {
        let (source, is_moved) = (&self.job.source, self.job.transforms.moves_rows(&self.shape));
        let owns = |shard: &Shard| {
            let spec = shard.spec.as_ref().filter(|_| !shard.has_ended());
            spec.is_some_and(|spec| is_moved || source.owns(spec, collection, key))
        };
        let mut owners = (0..).zip(&self.shards).filter(|(_, it)| owns(it)).map(|(at, _)| at);
        owners.next().filter(|_| owners.next().is_none())
    }

    /// Those that sinks may have: `with_rows` now, or with a schema.
    pub(super) fn collections(
        &self,
        with_rows: impl IntoIterator<Item = String>,
    ) -> BTreeSet<String> {
        let mut all = BTreeSet::from_iter(with_rows);
        self.context.control.read(|state| {
            all.extend(state.schemas_of(self.export.id).map(|it| it.collection.clone()));
        });
        all.retain(|it| self.scope.collection.is_empty() || *it == self.scope.collection);
        all
    }
}

/// The export and its shards, unless rows or rewound changes are still to come, or a shard is being split
/// or restored.
fn at_rest(state: &State, export_id: u64) -> Option<(Export, Vec<Shard>)> {
    let export = state.export(export_id).filter(|it| it.shards > 0)?;
    let is_rewound =
        |it: &Shard| export.rewind.iter().any(|rewind| rewind.remaining(it).next().is_some());
    let is_busy = |it: &Shard| {
        !it.has_ended()
            && (it.has_rows_to_come() || it.splitting || !it.ahead.is_empty() || is_rewound(it))
    };
    let shards = || state.shards_of(export_id);
    (!shards().any(is_busy)).then(|| (export.clone(), shards().cloned().collect()))
}

/// Removes a folder, if it exists. Blocks.
pub(super) fn remove(folder: &Path) -> Result<()> {
    match std::fs::remove_dir_all(folder) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(failed(error)),
        Ok(()) | Err(_) => Ok(()),
    }
}
