//! Takes the erasures of one export through their check and its sinks. Every step may be repeated.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use tidegate_connectors::error::Result;
use tidegate_connectors::sinks::{Erasing, FoundRow, Remains, SinkConfig, TargetKind};
use tidegate_proto::v1::{Erasure, ErasureStep, Export, SinkErasure, command};
use tokio::time::Instant;

use super::search::SinkSearch;
use super::{INTERVAL, check, has_all_up, waits};
use crate::clock;
use crate::roles::Context;
use crate::roles::erased::ErasedKeys;
use crate::verify;

/// The shortest and the longest wait between two tries. It grows by a quarter, more slowly than a `Backoff`:
/// most tries wait for a compaction, which should be noticed soon.
const RETRY: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_hours(1);
/// A try reads a whole sink. The next waits so many times as long as that took.
const REST: u32 = 3;

struct Eraser {
    context: Context,
    export: Export,
    /// By erasure and sink, or an empty name for the check: when to try again, and after which wait.
    due: HashMap<(u64, String), (Instant, Duration)>,
}

/// Runs until it is dropped.
pub(super) async fn run(context: Context, export_id: u64) {
    let mut eraser = Eraser { context, export: Export::default(), due: HashMap::new() };
    loop {
        if let Err(error) = eraser.step(export_id).await {
            tracing::warn!(error = %error, export_id, "an erasure has not advanced; trying again");
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

impl Eraser {
    async fn step(&mut self, export_id: u64) -> Result<()> {
        let control = self.context.control.clone();
        let Some(export) = control.read(|state| state.export(export_id).cloned()) else {
            return Ok(());
        };
        self.export = export;
        let open: Vec<Erasure> = control.read(|state| state.erasing(export_id).cloned().collect());
        self.due.retain(|(number, _), _| open.iter().any(|it| it.number == *number));
        for erasure in open.iter().filter(|it| !it.is_checked()) {
            if self.is_due(erasure, "") {
                let started = Instant::now();
                let step = check::run(&self.context, &self.export, erasure).await;
                self.put_off(erasure, "", started, 0);
                self.record(vec![erasure.number], step?).await?;
            }
        }
        // While a spool has the keys, they could be written again.
        let spooled = |it: &&Erasure| {
            control.read(|state| it.is_checked() && has_all_up(state, &it.compacted))
        };
        let ready = Vec::from_iter(open.iter().filter(spooled));
        for sink in self.export.sinks.clone().iter().map(|it| &it.name) {
            let is_open = |it: &Erasure| it.sinks.get(sink).is_none_or(|it| !it.waits.is_empty());
            let mut collections = BTreeMap::<_, Vec<_>>::new();
            for erasure in ready.iter().filter(|it| is_open(it) && self.is_due(it, sink)) {
                collections.entry(&erasure.collection).or_default().push(*erasure);
            }
            for erasures in collections.values() {
                self.advance(sink, erasures).await?;
            }
        }
        let is_done =
            |it: &&Erasure| control.read(|state| waits(state, &self.export, it).is_empty());
        let done = Vec::from_iter(open.iter().filter(is_done).map(|it| it.number));
        self.record(done, ErasureStep { ends: true, ..ErasureStep::default() }).await
    }

    /// Tries one sink for some erasures of one collection, and records what has changed.
    async fn advance(&mut self, sink: &str, erasures: &[&Erasure]) -> Result<()> {
        let (started, mut changes) = (Instant::now(), HashMap::new());
        let config = self.context.exports.job(self.export.id).await?.sink(sink)?;
        let exempt = check::is_exempt(&config);
        let keys = Arc::new(ErasedKeys::new(erasures.iter().copied()));
        let remains =
            if exempt { Ok(None) } else { self.erase((sink, &config), &keys, &mut changes).await };
        let remains =
            remains.unwrap_or_else(|error| Some(Remains { why: error.to_string(), until_ms: 0 }));
        let (waits, until_ms) = remains.map_or_else(Default::default, |it| (it.why, it.until_ms));
        for erasure in erasures {
            self.put_off(erasure, sink, started, until_ms);
            let known = erasure.sinks.get(sink);
            let changes =
                changes.get(&erasure.number).copied().max(known.map(|it| it.changes)).unwrap_or(0);
            let now = SinkErasure { changes, waits: waits.clone(), exempt };
            if known != Some(&now) {
                let step = ErasureStep {
                    sinks: [(sink.to_owned(), now)].into(),
                    ..ErasureStep::default()
                };
                self.record(vec![erasure.number], step).await?;
            }
        }
        Ok(())
    }

    /// `None` once a reading has found nothing, and the sink has nothing that readers do not see. Counts in
    /// `changes` what each erasure had there.
    async fn erase(
        &self,
        (sink, config): (&str, &SinkConfig),
        keys: &Arc<ErasedKeys>,
        changes: &mut HashMap<u64, u64>,
    ) -> Result<Option<Remains>> {
        let (control, export) = (&self.context.control, &self.export);
        for erasure in &keys.erasures {
            verify::sinks::until_has(control, export.id, (sink, true), &erasure.upto).await?;
        }
        let is_table = config.settings().target_kind() == TargetKind::Table;
        let found = if is_table { Vec::new() } else { self.find(sink, keys).await? };
        found
            .iter()
            .flat_map(|(_, numbers)| numbers)
            .for_each(|it| *changes.entry(*it).or_default() += 1);
        let (collection, own) = (keys.erasures[0].collection.clone(), Arc::clone(keys));
        let shards = control.read(|state| {
            state.shards_of(export.id).map(|it| it.name().to_owned()).zip(0..).collect()
        });
        let erasing = Erasing {
            collection: collection.clone(),
            shards,
            is_erased: Arc::new(move |key, change| !own.of(&collection, key, change).is_empty()),
            found: found.iter().map(|(change, _)| *change).collect(),
        };
        let remains =
            config.settings().erase(&verify::sinks::name(control, export, sink), erasing).await?;
        let again = || Remains { why: "it is read again, to be sure".to_owned(), until_ms: 0 };
        // No long wait begins before readers find nothing: a compaction may have copied the rows meanwhile.
        let remains = remains.filter(|it| found.is_empty() || it.until_ms == 0);
        Ok(remains.or_else(|| (!found.is_empty()).then(again)))
    }

    /// The shard and sequence of each erased change that the sink has, with the numbers of its erasures.
    async fn find(
        &self,
        sink: &str,
        keys: &Arc<ErasedKeys>,
    ) -> Result<Vec<((u32, u64), Vec<u64>)>> {
        let (collection, own) = (&keys.erasures[0].collection, Arc::clone(keys));
        let pick = move |row: FoundRow<'_>| {
            let numbers = Vec::from_iter(
                own.of(row.collection, row.key, row.change).iter().map(|it| it.number),
            );
            row.change.zip((!numbers.is_empty()).then_some(numbers))
        };
        SinkSearch { export: &self.export, sink, collection, keys: Vec::new() }
            .run(&self.context, pick)
            .await
    }

    fn is_due(&self, erasure: &Erasure, sink: &str) -> bool {
        self.due.get(&(erasure.number, sink.to_owned())).is_none_or(|(at, _)| *at <= Instant::now())
    }

    /// After a try that began at `started`. `until_ms` is as in [`Remains`].
    fn put_off(&mut self, erasure: &Erasure, sink: &str, started: Instant, until_ms: i64) {
        let (at, wait) =
            self.due.entry((erasure.number, sink.to_owned())).or_insert((started, Duration::ZERO));
        *wait = (*wait + *wait / 4).clamp(RETRY, RETRY_MAX);
        let asked = Duration::from_millis(u64::try_from(until_ms - clock::now_ms()).unwrap_or(0));
        *at = Instant::now() + asked.max(*wait).max(started.elapsed() * REST);
    }

    async fn record(&self, numbers: Vec<u64>, step: ErasureStep) -> Result<()> {
        if numbers.is_empty() {
            return Ok(());
        }
        let step = ErasureStep { export_id: self.export.id, numbers, ..step };
        self.context.control.insist(command::Kind::ErasureStep(step)).await.map(drop)
    }
}
