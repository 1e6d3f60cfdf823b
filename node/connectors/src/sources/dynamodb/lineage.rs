//! Tracks which stream shards may be read next, and which were lost.
//!
//! A stream shard lives for some hours and is followed by one child, or by several if its partition
//! was split. A key's changes are in order only if a parent is read to its end before its children.
//! This module does no I/O: listings and progress go in, shards to read and losses come out.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_proto::v1::GapKind;

use super::position_codec::created_ms;
use super::sequence::SequenceNumber;
use crate::error::{Error, ErrorKind, Result};
use crate::sources::Loss;

/// A stream shard in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ListedShard {
    pub(super) id: String,
    pub(super) parent: Option<String>,
    /// It will not get any more records.
    pub(super) closed: bool,
}

/// How far one stream shard has been read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ShardPosition {
    /// Nothing yet: start with its oldest record.
    Horizon {
        /// All required records are newer: milliseconds since 1970. If the shard is opened a day
        /// later, some of them may be missing.
        since_ms: i64,
    },
    /// This record was the last one read.
    After {
        /// Its number.
        last: SequenceNumber,
        /// Everything older was read: milliseconds since 1970. 0 in positions of the first version,
        /// which did not record it.
        since_ms: i64,
    },
    /// Every record was read, or is older than the anchor.
    Finished,
}

/// DynamoDB keeps records for a day.
pub(super) const RETENTION_MS: i64 = 24 * 3_600_000;

impl ShardPosition {
    /// All unread records are less than a day old at `now_ms`, so DynamoDB still has them.
    pub(super) fn is_kept(&self, now_ms: i64) -> bool {
        self.since_ms().is_some_and(|since_ms| now_ms.saturating_sub(since_ms) < RETENTION_MS)
    }

    /// Everything older was read, or is not needed; `None` if unknown, or if everything was read.
    pub(super) fn since_ms(&self) -> Option<i64> {
        match self {
            Self::Horizon { since_ms } | Self::After { since_ms, .. } => {
                Some(*since_ms).filter(|ms| *ms != 0)
            }
            Self::Finished => None,
        }
    }

    /// The same position after reading everything up to `ms`.
    pub(super) fn read_until(&self, ms: i64) -> Self {
        match self {
            Self::Horizon { since_ms } => Self::Horizon { since_ms: ms.max(*since_ms) },
            Self::After { last, since_ms } => {
                Self::After { last: last.clone(), since_ms: ms.max(*since_ms) }
            }
            Self::Finished => Self::Finished,
        }
    }
}

/// All stream shards that still matter, and how far each was read.
///
/// ```text
///              Horizon --record--> After --record--> After
///   listed ---->  |                  |
///                 +------- end ------+--> Finished --no longer listed--> forgotten
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Lineage {
    positions: BTreeMap<String, ShardPosition>,
    /// The last listing; empty before the first one.
    listed: BTreeMap<String, ListedShard>,
    /// The newest forgotten shard. Ids begin with the creation time, so a shard that reappears and
    /// is not newer was finished.
    forgotten: String,
}

impl Lineage {
    /// At the anchor. Closed shards have only changes that the snapshot will include; open ones are
    /// read from their oldest record. Starting at the newest would miss changes, since the ends of
    /// several shards cannot be determined at the same moment.
    pub(super) fn anchored(listing: &[ListedShard], now_ms: i64) -> Self {
        Self::from_listing(listing, |shard| match shard.closed {
            true => ShardPosition::Finished,
            false => ShardPosition::Horizon { since_ms: now_ms },
        })
    }

    /// For a stream that replaced another: all of it is read.
    pub(super) fn whole(listing: &[ListedShard], now_ms: i64) -> Self {
        Self::from_listing(listing, |shard| unread(&shard.id, now_ms))
    }

    /// Restored from a position.
    pub(super) fn restored(positions: BTreeMap<String, ShardPosition>, forgotten: String) -> Self {
        Self { positions, listed: BTreeMap::new(), forgotten }
    }

    fn from_listing(
        listing: &[ListedShard],
        position: impl Fn(&ListedShard) -> ShardPosition,
    ) -> Self {
        let listed = by_id(listing);
        let positions = listed.iter().map(|(id, shard)| (id.clone(), position(shard))).collect();
        Self { positions, listed, forgotten: String::new() }
    }

    /// All known shards and how far they were read.
    pub(super) fn positions(&self) -> &BTreeMap<String, ShardPosition> {
        &self.positions
    }

    /// The newest forgotten shard; empty for none.
    pub(super) fn forgotten(&self) -> &str {
        &self.forgotten
    }

    /// The losses that `listing` implies. A listing may lag behind the stream, so repeat it before
    /// accepting a loss.
    pub(super) fn losses(&self, listing: &[ListedShard]) -> Vec<Loss> {
        let listed = by_id(listing);
        let vanished = self.vanished(&listed).map(|(id, position)| vanished(id, position));
        let born_and_gone =
            listed.values().filter(|shard| self.is_new(&shard.id)).filter_map(|shard| {
                let parent = shard.parent.as_deref()?;
                let unknown = !self.positions.contains_key(parent)
                    && !listed.contains_key(parent)
                    && self.is_new(parent);
                let why =
                    format!("stream shard {parent} appeared and disappeared between two listings");
                unknown.then(|| loss(GapKind::Vanished, why))
            });
        let mut losses: Vec<Loss> = vanished.chain(born_and_gone).collect();
        losses.dedup();
        losses
    }

    /// Accepts `listing`: adds new shards, gives up those that vanished, and forgets those that are
    /// finished and no longer listed.
    pub(super) fn apply_listing(
        &mut self,
        listing: &[ListedShard],
        now_ms: i64,
    ) -> Result<Vec<Loss>> {
        let listed = by_id(listing);
        refuse_cycles(&listed)?;
        let mut losses = self.losses(listing);
        // A shard without unread records may also disappear from listings: that is not a loss.
        let followed = |id: &str| listing.iter().any(|shard| shard.parent.as_deref() == Some(id));
        let read = self
            .vanished(&listed)
            .filter(|(id, position)| position.is_kept(now_ms) && followed(id));
        let read: Vec<_> = read.map(|(id, position)| vanished(id, position)).collect();
        losses.retain(|loss| !read.contains(loss));
        let vanished: BTreeSet<String> = self.vanished(&listed).map(|(id, _)| id.clone()).collect();
        let above = self.ancestors(&listed);
        for id in listed.keys() {
            let position = match self.is_new(id) && !above.contains(id) {
                true => unread(id, now_ms),
                false => ShardPosition::Finished,
            };
            self.positions.entry(id.clone()).or_insert(position);
        }
        let gone: Vec<String> =
            self.positions.keys().filter(|id| !listed.contains_key(*id)).cloned().collect();
        for id in gone {
            self.positions.remove(&id);
            if !vanished.contains(&id) && id > self.forgotten {
                self.forgotten = id;
            }
        }
        self.listed = listed;
        Ok(losses)
    }

    /// Unfinished shards whose parents are finished. A position does not record parents, so if
    /// there are several, none is readable before the first listing.
    pub(super) fn readable(&self) -> impl Iterator<Item = (&str, &ShardPosition)> {
        let parents_unknown = self.listed.is_empty() && self.unfinished().nth(1).is_some();
        self.unfinished().filter(move |(id, _)| {
            if parents_unknown {
                return false;
            }
            let parent = self.listed.get(*id).and_then(|shard| shard.parent.as_deref());
            let position = parent.and_then(|parent| self.positions.get(parent));
            position.is_none_or(|position| *position == ShardPosition::Finished)
        })
    }

    /// Shards that have not been read completely.
    pub(super) fn unfinished(&self) -> impl Iterator<Item = (&str, &ShardPosition)> {
        let all = self.positions.iter().map(|(id, position)| (id.as_str(), position));
        all.filter(|(_, position)| **position != ShardPosition::Finished)
    }

    /// How far `id` was read; `None` if it is unknown or forgotten.
    pub(super) fn position(&self, id: &str) -> Option<&ShardPosition> {
        self.positions.get(id)
    }

    /// Whether the record with this number in shard `id` was read.
    pub(super) fn has_read(&self, id: &str, number: &SequenceNumber) -> bool {
        match self.positions.get(id) {
            Some(ShardPosition::After { last, .. }) => number <= last,
            Some(ShardPosition::Horizon { .. }) => false,
            Some(ShardPosition::Finished) | None => self.has_finished(id),
        }
    }

    /// Whether all records of shard `id` were read that `other` has read.
    pub(super) fn has_reached_in(&self, id: &str, other: &Self) -> bool {
        match other.positions.get(id) {
            Some(ShardPosition::After { last, .. }) => self.has_read(id, last),
            Some(ShardPosition::Horizon { .. }) => true,
            Some(ShardPosition::Finished) | None => {
                self.has_finished(id) || !other.has_finished(id)
            }
        }
    }

    /// The same for all shards.
    pub(super) fn has_reached(&self, other: &Self) -> bool {
        self.positions.keys().chain(other.positions.keys()).all(|id| self.has_reached_in(id, other))
    }

    fn has_finished(&self, id: &str) -> bool {
        self.positions.get(id).map_or_else(|| !self.is_new(id), |it| *it == ShardPosition::Finished)
    }

    /// `id` is closed in the last listing: after an empty page, it can be polled again at once.
    pub(super) fn is_closed(&self, id: &str) -> bool {
        self.listed.get(id).is_some_and(|shard| shard.closed)
    }

    /// The last listing has a child of `id`.
    pub(super) fn has_child(&self, id: &str) -> bool {
        self.listed.values().any(|shard| shard.parent.as_deref() == Some(id))
    }

    /// `id` was read further.
    pub(super) fn advance(&mut self, id: &str, to: ShardPosition) {
        let Some(position) = self.positions.get_mut(id) else { return };
        if let (ShardPosition::After { last: old, .. }, ShardPosition::After { last: new, .. }) =
            (&*position, &to)
        {
            assert!(old <= new, "a stream shard is read forwards");
        }
        assert!(*position != ShardPosition::Finished, "nothing follows the end of a stream shard");
        *position = to;
    }

    fn vanished<'a>(
        &'a self,
        listed: &'a BTreeMap<String, ListedShard>,
    ) -> impl Iterator<Item = (&'a String, &'a ShardPosition)> {
        let unfinished =
            self.positions.iter().filter(|(_, position)| **position != ShardPosition::Finished);
        unfinished.filter(|(id, _)| !listed.contains_key(*id))
    }

    /// All ancestors of known shards. One that appears only now was given up when its child was
    /// read: its records would overwrite newer ones.
    fn ancestors(&self, listed: &BTreeMap<String, ListedShard>) -> BTreeSet<String> {
        let mut above = BTreeSet::new();
        for id in self.positions.keys() {
            let mut parent = listed.get(id).and_then(|shard| shard.parent.as_ref());
            while let Some(id) = parent.filter(|id| !above.contains(*id)) {
                above.insert(id.clone());
                parent = listed.get(id).and_then(|shard| shard.parent.as_ref());
            }
        }
        above
    }

    fn is_new(&self, id: &str) -> bool {
        !self.positions.contains_key(id) && id > self.forgotten.as_str()
    }
}

/// The position of a shard that is discovered at `now_ms`: its records may be as old as the shard.
fn unread(id: &str, now_ms: i64) -> ShardPosition {
    ShardPosition::Horizon {
        since_ms: created_ms(id).map_or(now_ms, |created_ms| created_ms.min(now_ms)),
    }
}

fn by_id(listing: &[ListedShard]) -> BTreeMap<String, ListedShard> {
    listing.iter().map(|shard| (shard.id.clone(), shard.clone())).collect()
}

fn vanished(id: &str, position: &ShardPosition) -> Loss {
    let read = match position {
        ShardPosition::After { last, .. } => format!("read up to record {last}"),
        ShardPosition::Horizon { .. } | ShardPosition::Finished => "nothing of it read".to_owned(),
    };
    loss(GapKind::Vanished, format!("stream shard {id} vanished before its end ({read})"))
}

/// DynamoDB repairs no losses itself.
pub(super) fn loss(kind: GapKind, detail: String) -> Loss {
    Loss { kind, detail, mended: String::new() }
}

fn refuse_cycles(listed: &BTreeMap<String, ListedShard>) -> Result<()> {
    for shard in listed.values() {
        let mut steps = 0;
        let mut parent = shard.parent.as_ref();
        while let Some(above) = parent.and_then(|id| listed.get(id)) {
            steps += 1;
            if steps > listed.len() {
                let why = "stream shards name each other as parents; report this to AWS support";
                return Err(Error::new(ErrorKind::Corrupt, why));
            }
            parent = above.parent.as_ref();
        }
    }
    Ok(())
}

#[cfg(test)]
#[path = "lineage/tests.rs"]
mod tests;
