//! What the node of a verification asks of those that assist it, and what they answer.

use std::collections::HashSet;

use bytes::Bytes;
use tidegate_proto::v1::Comparison;

use super::entry::{Entry, PageStart, Record as _};

/// Rises whenever these messages, the files of a verification or the digests of a sink change. Nodes work
/// together, and continue from files, only if it is the same.
pub(super) const FORMAT: u32 = 2;
/// The most keys that are looked up in one query, and the most bytes of them.
const FEW_KEYS: usize = 1000;
const FEW_BYTES: usize = 256 << 10;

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
    /// For another node: where the runs of the source's entries end.
    #[prost(uint64, repeated, tag = "4")]
    pub(super) runs: Vec<u64>,
    /// The keys to compare, by their ids and names; `None` for all.
    #[prost(message, optional, tag = "5")]
    pub(super) only: Option<Entries>,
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
    /// Of the keys to compare; `None` for all.
    pub(super) fn ids(&self) -> Option<HashSet<u128>> {
        Some(self.only.as_ref()?.entries.iter().map(Entry::id).collect())
    }

    /// The same, encoded, if they are few enough for a target to look them up; else none.
    pub(super) fn few_keys(&self) -> Vec<Bytes> {
        let keys = || self.only.iter().flat_map(|it| &it.entries).map(|it| &it.key);
        let is_few = keys().count() <= FEW_KEYS && keys().map(Vec::len).sum::<usize>() <= FEW_BYTES;
        keys().filter(|_| is_few).cloned().map(Bytes::from).collect()
    }
}
