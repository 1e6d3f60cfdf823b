//! What the node of a verification asks of those that assist it, and what they answer.

use std::collections::HashSet;

use bytes::Bytes;
use tidegate_proto::v1::Comparison;

use super::entry::{Entry, PageStart};

/// Rises whenever these messages, the files of a verification or the digests of a sink change. Nodes work
/// together, and continue from files, only if it is the same.
pub(super) const FORMAT: u32 = 1;

/// A page to read; its `rows` are not known yet.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct PageOrder {
    #[prost(message, required, tag = "1")]
    pub(super) start: PageStart,
    /// About so many are to be read.
    #[prost(uint64, tag = "2")]
    pub(super) bytes: u64,
}

/// What is kept of a page.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Digests {
    /// Both before the transforms.
    #[prost(uint64, tag = "1")]
    pub(super) rows: u64,
    #[prost(uint64, tag = "2")]
    pub(super) bytes: u64,
    /// [`PageStart::cursor`] of the next page; `None` after the last of its chunk.
    #[prost(bytes = "bytes", optional, tag = "3")]
    pub(super) next: Option<Bytes>,
    /// Those with rows, after the transforms.
    #[prost(string, repeated, tag = "4")]
    pub(super) collections: Vec<String>,
    /// By target, what it must have.
    #[prost(message, repeated, tag = "5")]
    pub(super) targets: Vec<Entries>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Entries {
    #[prost(message, repeated, tag = "1")]
    pub(super) entries: Vec<Entry>,
}

/// What a look needs beside the source's entries.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Terms {
    /// Both as in [`Judge`](super::judge::Judge).
    #[prost(uint64, repeated, tag = "1")]
    pub(super) from: Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    pub(super) upto: Vec<u64>,
    /// Those that the source has rows of.
    #[prost(string, repeated, tag = "3")]
    pub(super) collections: Vec<String>,
    /// Where the runs of the source's entries end.
    #[prost(uint64, repeated, tag = "4")]
    pub(super) runs: Vec<u64>,
    /// The ids of the keys to compare, one after the other; `None` for all.
    #[prost(bytes = "vec", optional, tag = "5")]
    only: Option<Vec<u8>>,
}

/// A [`Look`](super::look::Look) on its way back.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Findings {
    #[prost(message, required, tag = "1")]
    pub(super) counts: Comparison,
    #[prost(message, repeated, tag = "2")]
    pub(super) suspects: Vec<FoundKey>,
    /// The shards that are not verified; with the next, any.
    #[prost(uint32, repeated, tag = "3")]
    pub(super) unverified: Vec<u32>,
    #[prost(bool, tag = "4")]
    pub(super) is_unverified: bool,
    #[prost(uint64, repeated, tag = "5")]
    pub(super) ends: Vec<u64>,
}

/// A [`Suspect`](super::look::Suspect) on its way back.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct FoundKey {
    /// With its id, its names and its shard, and as its content the remedy.
    #[prost(message, required, tag = "1")]
    pub(super) entry: Entry,
    #[prost(bool, tag = "2")]
    pub(super) has_remedy: bool,
    #[prost(uint64, optional, tag = "3")]
    pub(super) page: Option<u64>,
    #[prost(enumeration = "tidegate_proto::v1::DifferenceKind", tag = "4")]
    pub(super) kind: i32,
    #[prost(enumeration = "tidegate_proto::v1::DifferenceState", tag = "5")]
    pub(super) state: i32,
}

impl Terms {
    /// For a look at all keys.
    pub(super) fn new(
        from: Vec<u64>,
        upto: Vec<u64>,
        collections: Vec<String>,
        runs: Vec<u64>,
    ) -> Self {
        Self { from, upto, collections, runs, only: None }
    }

    /// For one at only the keys with these ids.
    pub(super) fn narrowed(self, ids: impl Iterator<Item = u128>) -> Self {
        Self { only: Some(ids.flat_map(u128::to_le_bytes).collect()), ..self }
    }

    /// `None` for all keys.
    pub(super) fn ids(&self) -> Option<HashSet<u128>> {
        let (ids, _) = self.only.as_ref()?.as_chunks();
        Some(ids.iter().copied().map(u128::from_le_bytes).collect())
    }
}
