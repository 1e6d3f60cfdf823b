//! Compares one sink, once: reads it, then the changes that were captured meanwhile, and judges each key.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use tidegate_connectors::error::Result;
use tidegate_connectors::kit::blocking;
use tidegate_connectors::sinks::{Content, Coverage, FoundRow, Keeps, key_hash};
use tidegate_proto::Key;
use tidegate_proto::v1::{Comparison, Difference, DifferenceKind as Kind, DifferenceState, Shard};
use tidegate_raft_store::State;

use super::entry::{Entry, Record as _};
use super::judge::{Finding, Judge, Known, Verdict};
use super::messages::{Entries, Findings, FoundKey, Terms};
use super::notes::OpenNotes;
use super::run::{Run, Target};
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

/// `source` has the entries that `terms` describe. With only some keys, the counts mean nothing.
pub(super) async fn look(
    run: &Arc<Run>,
    target: usize,
    terms: &Terms,
    mut source: Spill,
) -> Result<Look> {
    let (control, sink) = (&run.context.control, &run.targets[target]);
    let (Terms { from, upto, collections, .. }, only) = (terms, terms.ids().map(Arc::new));
    let again = if only.is_some() { " again" } else { "" };
    let shards = until_delivered(run, sink, upto).await?;
    let mut parked = control.read(|state| parked_keys(state, run, sink));

    run.doing.begin(format!("reads sink {}{again}", sink.name));
    let found = OpenNotes::new(run, target, only.clone()).await?;
    let collections = run.collections(collections.iter().cloned());
    // A history has no index of its keys.
    let keys = if sink.is_table { terms.few_keys() } else { Vec::new() };
    let Coverage { keeps, may_repeat, mut damage } =
        found.read_sink(&shards, collections, keys).await?;

    run.doing.begin(format!("reads the changes that sink {} should have", sink.name));
    let ends = readers::ends(&run.context, &run.shards, false).await?;
    let changes = OpenNotes::new(run, target, only.clone()).await?;
    for ((index, shard), (from, end)) in (0..).zip(&shards).zip(from.iter().zip(&ends)) {
        let joined = shard.joined.get(&sink.name).map_or(0, |it| it.after).min(*from);
        let wanted = if keeps == Keeps::Changes { joined } else { *from };
        logged::read(&changes.0, index, wanted, *from..*end).await?;
    }
    parked.extend(control.read(|state| parked_keys(state, run, sink)));

    run.doing.begin(format!("compares sink {}{again}", sink.name));
    let lacks_rows = run.job.spec.snapshot.mode == SnapshotMode::Never;
    let judge = Judge { from: from.clone(), upto: upto.clone(), keeps, may_repeat, lacks_rows };
    let more = damage.split_off(DAMAGE_MAX.min(damage.len())).len();
    damage.extend((more > 0).then(|| format!("and {more} more")));
    let mut look =
        Look { counts: Comparison { damage, ..Comparison::default() }, ends, ..Look::default() };
    let run = Arc::clone(run);
    blocking(SYSTEM, move || {
        let sides = [source.sorted()?, changes.sorted()?, found.sorted()?];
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

impl Suspect {
    /// With its names and its shard, and as its content the remedy.
    fn entry(&self, id: u128) -> Entry {
        let Self { collection, key, shard, remedy, .. } = self;
        let row = FoundRow::with_id(id, collection, key, remedy.unwrap_or_default());
        Entry::new(&FoundRow { change: shard.map(|shard| (shard, 0)), ..row })
    }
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

    pub(super) fn suspect_keys(&self) -> Entries {
        let entries = self.suspects.iter().map(|(id, it)| it.entry(*id));
        Entries { entries: entries.collect() }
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

impl From<Look> for Findings {
    fn from(look: Look) -> Self {
        let found = |(id, it): (u128, Suspect)| FoundKey {
            entry: it.entry(id),
            has_remedy: it.remedy.is_some(),
            page: it.page,
            kind: it.kind.into(),
            state: it.state.into(),
        };
        Self {
            counts: look.counts,
            suspects: look.suspects.into_iter().map(found).collect(),
            unverified: look.unverified.iter().flatten().copied().collect(),
            is_unverified: look.unverified.contains(&None),
            ends: look.ends,
        }
    }
}

impl From<Findings> for Look {
    fn from(findings: Findings) -> Self {
        let suspect = |it: FoundKey| {
            let (id, kind, state) = (it.entry.id(), it.kind(), it.state());
            let remedy = it.has_remedy.then(|| it.entry.content());
            let Entry { collection, key, shard, .. } = it.entry;
            (id, Suspect { collection, key, shard, page: it.page, remedy, kind, state })
        };
        let any = findings.is_unverified.then_some(None);
        Self {
            counts: findings.counts,
            suspects: findings.suspects.into_iter().map(suspect).collect(),
            suspect_bytes: 0,
            unverified: findings.unverified.into_iter().map(Some).chain(any).collect(),
            ends: findings.ends,
        }
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn a_look_arrives_as_it_was_taken() {
        let suspect = |shard, page, remedy| Suspect {
            collection: "orders".to_owned(),
            key: vec![1, 2],
            shard,
            page,
            remedy,
            kind: Kind::Doubled,
            state: DifferenceState::Lost,
        };
        let row = Content::Row { document: 5, columns: 6 };
        let look = Look {
            counts: Comparison {
                moved: 3,
                damage: vec!["a file".to_owned()],
                ..Comparison::default()
            },
            suspects: BTreeMap::from([
                (0, suspect(Some(0), Some(0), Some(row))),
                (7, suspect(None, None, Some(Content::Absent))),
                (u128::MAX, suspect(Some(2), Some(9), None)),
            ]),
            suspect_bytes: 0,
            unverified: BTreeSet::from([None, Some(0), Some(4)]),
            ends: vec![0, 8],
        };
        let (taken, bytes) = (format!("{look:?}"), Findings::from(look).encode_to_vec());
        assert_eq!(format!("{:?}", Look::from(Findings::decode(&bytes[..]).unwrap())), taken);
    }
}
