//! Compares one sink, once: reads it, then the changes that were captured meanwhile, and judges each key.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tidegate_connectors::error::Result;
use tidegate_connectors::kit::{blocking, unfinished};
use tidegate_connectors::sinks::{Content, Coverage, FoundRow, Keeps, Reading, key_hash};
use tidegate_proto::Key;
use tidegate_proto::v1::{Comparison, Difference, DifferenceKind as Kind, DifferenceState, Shard};
use tidegate_raft_store::State;

use super::entry::Entry;
use super::judge::{Finding, Judge, Known, Verdict};
use super::run::{Run, Target};
use super::scan::Scanned;
use super::spill::{Sorted, Spill};
use super::{SYSTEM, logged, readers, sinks};
use crate::config::SnapshotMode;

/// The most keys of a sink that are looked at again, named and repaired, and the most bytes of them.
/// Others are only counted.
const SUSPECTS_MAX: usize = 100_000;
const SUSPECT_BYTES_MAX: usize = 16 << 20;
/// The most damaged files that are named: the cluster's state has them.
const DAMAGE_MAX: usize = 10;

/// What a look has found.
#[derive(Debug, Default)]
pub(super) struct Look {
    /// Its `differences` are only those that are not among the suspects.
    counts: Comparison,
    /// By their ids.
    pub(super) suspects: BTreeMap<u128, Suspect>,
    suspect_bytes: usize,
    /// The shards with other keys that differ or are unchecked; `None` stands for any.
    unverified: BTreeSet<Option<u32>>,
    /// By shard, the last change that it knows of.
    pub(super) ends: Vec<u64>,
}

/// A key that differs.
#[derive(Debug)]
pub(super) struct Suspect {
    pub(super) collection: String,
    pub(super) key: Vec<u8>,
    pub(super) shard: Option<u32>,
    /// Where the source had its row.
    pub(super) page: Option<u64>,
    /// What a repair must write; `None` if there is to be none.
    pub(super) remedy: Option<Content>,
    kind: Kind,
    state: DifferenceState,
}

/// Takes the entries of a sink, or of the spool, from any thread.
pub(super) struct Notes {
    pub(super) run: Arc<Run>,
    target: usize,
    /// `None` for all keys.
    only: Option<Arc<HashSet<u128>>>,
    /// Taken when the look ends or is dropped, which stops those who still read.
    spill: Mutex<Option<Spill>>,
    /// Those of the batches that it was given.
    collections: Mutex<BTreeSet<String>>,
}

pub(super) struct OpenNotes(pub(super) Arc<Notes>);

/// `upto` is [`Judge::upto`]. With `only`, the counts mean nothing.
pub(super) async fn look(
    run: &Arc<Run>,
    scanned: &Arc<Scanned>,
    target: usize,
    upto: &[u64],
    only: Option<Arc<HashSet<u128>>>,
) -> Result<Look> {
    let (control, sink) = (&run.context.control, &run.targets[target]);
    let again = if only.is_some() { " again" } else { "" };
    let shards = until_delivered(run, sink, upto).await?;
    let mut parked = control.read(|state| parked_keys(state, run, sink));

    run.doing.begin(format!("reads sink {}{again}", sink.name));
    let found = OpenNotes::new(run, target, only.clone(), "found").await?;
    let Coverage { keeps, may_repeat, mut damage } =
        found.read_sink(&shards, run.collections(scanned)).await?;

    run.doing.begin(format!("reads the changes that sink {} should have", sink.name));
    let ends = readers::ends(&run.context, &run.shards, false).await?;
    let changes = OpenNotes::new(run, target, only.clone(), "logged").await?;
    for ((index, shard), (from, end)) in (0..).zip(&shards).zip(scanned.from.iter().zip(&ends)) {
        let joined = shard.joined.get(&sink.name).map_or(0, |it| it.after).min(*from);
        let wanted = if keeps == Keeps::Changes { joined } else { *from };
        logged::read(&changes.0, index, wanted, *from..*end).await?;
    }
    parked.extend(control.read(|state| parked_keys(state, run, sink)));

    run.doing.begin(format!("compares sink {}{again}", sink.name));
    let lacks_rows = run.job.spec.snapshot.mode == SnapshotMode::Never;
    let judge =
        Judge { from: scanned.from.clone(), upto: upto.to_vec(), keeps, may_repeat, lacks_rows };
    let more = damage.split_off(DAMAGE_MAX.min(damage.len())).len();
    damage.extend((more > 0).then(|| format!("and {more} more")));
    let mut look =
        Look { counts: Comparison { damage, ..Comparison::default() }, ends, ..Look::default() };
    let (run, scanned) = (Arc::clone(run), Arc::clone(scanned));
    blocking(SYSTEM, move || {
        let sides = [scanned.spill(&run, target)?.sorted()?, changes.sorted()?, found.sorted()?];
        each_key(sides, |id, known| {
            if only.as_ref().is_none_or(|only| only.contains(&id)) {
                look.note(&run, (id, known), judge.decide(known), (keeps, &parked));
            }
        })
        .map(|()| look)
    })
    .await
}

/// The shards, once readers of the sink see all up to `upto`. Fails if they will not without an operator.
pub(super) async fn until_delivered(run: &Run, sink: &Target, upto: &[u64]) -> Result<Vec<Shard>> {
    let cut = run.job.spec.window().map_or("", |_| "; `tidegate window cut` may end that wait");
    run.doing.begin(format!("waits until sink {} has what was captured{cut}", sink.name));
    sinks::until_has(&run.context.control, run.export.id, (&sink.name, sink.withholds), upto).await
}

fn parked_keys(state: &State, run: &Run, sink: &Target) -> HashSet<Bytes> {
    let letters = state.letters_of_export(run.export.id).filter(|it| it.sink == sink.name);
    letters.map(|letter| letter.key_hash.clone()).collect()
}

/// Joins the entries of the source, the spool and the sink.
pub(super) fn each_key(
    mut sides: [Sorted<Entry>; 3],
    mut each: impl FnMut(u128, &Known),
) -> Result<()> {
    let mut known = Known::default();
    while let Some(id) = sides.iter().filter_map(Sorted::peek).min() {
        let Known { source, logged, found } = &mut known;
        for (side, entries) in sides.iter_mut().zip([source, logged, found]) {
            side.take(id, entries)?;
            entries.sort_by_key(Entry::order);
        }
        each(id, &known);
    }
    Ok(())
}

impl Look {
    fn note(
        &mut self,
        run: &Run,
        (id, known): (u128, &Known),
        verdict: Verdict,
        (keeps, parked): (Keeps, &HashSet<Bytes>),
    ) {
        let has_row =
            |it: &[Entry]| u64::from(it.last().is_some_and(|it| it.content() != Content::Absent));
        self.counts.source_rows += has_row(&known.source);
        self.counts.sink_rows += has_row(&known.found);
        self.counts.moved += u64::from(verdict.has_moved);
        self.counts.excused += u64::from(verdict.finding == Finding::Excused);
        let ours = known.source.last().or(known.logged.last());
        let Some(Entry { collection, key, .. }) = ours.or(known.found.last()) else { return };
        let shard = || ours.and_then(|it| it.shard).or_else(|| run.owner(collection, key));
        let is_parked = || !parked.is_empty() && parked.contains(&key_hash(collection, key)[..]);
        let kind = match verdict.finding {
            Finding::Equal | Finding::Excused => return,
            Finding::Differs(_) | Finding::Unchecked if is_parked() => Kind::Parked,
            Finding::Differs(kind) => kind,
            Finding::Unchecked => {
                self.counts.unchecked += 1;
                self.unverified.insert(shard());
                return;
            }
        };
        if self.suspects.len() >= SUSPECTS_MAX || self.suspect_bytes >= SUSPECT_BYTES_MAX {
            self.counts.differences += 1;
            self.unverified.insert(shard());
            return;
        }
        let is_lost = kind == Kind::History || (kind == Kind::Doubled && keeps != Keeps::Rows);
        let has_no_remedy = is_lost || kind == Kind::Parked || verdict.has_later;
        let suspect = Suspect {
            collection: collection.clone(),
            key: key.clone(),
            // A key may have moved to a child since its last change.
            shard: known
                .source
                .last()
                .and_then(|it| it.shard)
                .or_else(|| run.owner(collection, key)),
            page: known.source.last().map(|it| it.at),
            remedy: (!has_no_remedy).then_some(verdict.expected),
            kind,
            state: if is_lost { DifferenceState::Lost } else { DifferenceState::Open },
        };
        self.suspect_bytes += collection.len() + key.len();
        self.suspects.insert(id, suspect);
    }

    pub(super) fn has_suspects(&self) -> bool {
        !self.suspects.is_empty() || !self.counts.damage.is_empty()
    }

    /// Keeps only what a later look has found too.
    pub(super) fn confirm(&mut self, again: Self) {
        (self.suspects, self.ends, self.counts.damage) =
            (again.suspects, again.ends, again.counts.damage);
    }

    /// What a look after the repairs has not found is repaired.
    pub(super) fn note_repairs(&mut self, mut again: Self) {
        for (id, suspect) in &mut self.suspects {
            match again.suspects.remove(id) {
                Some(still) => *suspect = still,
                None => suspect.state = DifferenceState::Repaired,
            }
        }
    }

    /// Whether all keys of this shard were compared, and are equal now.
    pub(super) fn is_equal(&self, shard: u32) -> bool {
        let open = self.suspects.values().filter(|it| it.state != DifferenceState::Repaired);
        let mut others = open.map(|it| &it.shard).chain(&self.unverified);
        self.counts.damage.is_empty() && others.all(|it| it.is_some_and(|it| it != shard))
    }

    pub(super) fn comparison(&self) -> Comparison {
        let count = |state| self.suspects.values().filter(|it| it.state == state).count() as u64;
        Comparison {
            differences: self.counts.differences + self.suspects.len() as u64,
            repaired: count(DifferenceState::Repaired),
            lost: count(DifferenceState::Lost),
            ..self.counts.clone()
        }
    }

    /// In the order of collections and keys.
    pub(super) fn differences(&self, sink: &str) -> impl Iterator<Item = Difference> {
        let mut all = Vec::from_iter(self.suspects.values());
        all.sort_by_key(|it| (&it.collection, &it.key));
        all.into_iter().map(move |it| Difference {
            sink: sink.to_owned(),
            collection: it.collection.clone(),
            key: Key::from_bytes(it.key.clone().into()).to_string(),
            kind: it.kind.into(),
            state: it.state.into(),
        })
    }
}

impl Notes {
    pub(super) fn target(&self) -> &Target {
        &self.run.targets[self.target]
    }

    pub(super) fn wants(&self, id: u128, collection: &str, key: &[u8]) -> bool {
        self.only.as_ref().is_none_or(|only| only.contains(&id))
            && self.target().has(key)
            && self.run.covers(collection, key)
    }

    pub(super) fn collections(&self) -> BTreeSet<String> {
        self.collections.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn note_collections(&self, names: &[String]) {
        let mut all = self.collections.lock().unwrap_or_else(PoisonError::into_inner);
        all.extend(names.iter().filter(|it| !it.is_empty()).cloned());
    }

    pub(super) fn push(&self, entry: &Entry) -> Result<()> {
        self.spill().as_mut().ok_or_else(|| unfinished(SYSTEM))?.push(entry)
    }

    fn take(&self, row: &FoundRow<'_>) -> Result<()> {
        self.run.doing.count(1);
        match self.wants(row.id, row.collection, row.key) {
            true => self.push(&Entry::new(row)),
            false => self.spill().as_ref().map(drop).ok_or_else(|| unfinished(SYSTEM)),
        }
    }

    fn spill(&self) -> MutexGuard<'_, Option<Spill>> {
        self.spill.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl OpenNotes {
    /// In a file with this name.
    pub(super) async fn new(
        run: &Arc<Run>,
        target: usize,
        only: Option<Arc<HashSet<u128>>>,
        name: &str,
    ) -> Result<Self> {
        let path = run.work.join(name);
        let spill = blocking(SYSTEM, move || Spill::open(&path, Vec::new())).await?;
        Ok(Self(Arc::new(Notes {
            run: Arc::clone(run),
            target,
            only,
            spill: Some(spill).into(),
            collections: Mutex::default(),
        })))
    }

    /// Takes what its sink has of these collections.
    pub(super) async fn read_sink(
        &self,
        shards: &[Shard],
        collections: BTreeSet<String>,
    ) -> Result<Coverage> {
        let (notes, Target { name, back, .. }) = (Arc::clone(&self.0), self.0.target());
        let (shards, take) =
            (sinks::positions(shards, name), Box::new(move |row: FoundRow<'_>| notes.take(&row)));
        Arc::clone(back)
            .read(Arc::new(Reading { shards, collections, keys: Vec::new(), take }))
            .await
    }

    pub(super) fn sorted(self) -> Result<Sorted<Entry>> {
        let spill = self.0.spill().take();
        spill.ok_or_else(|| unfinished(SYSTEM))?.sorted()
    }
}

impl Drop for OpenNotes {
    fn drop(&mut self) {
        self.0.spill().take();
    }
}
