//! What is known of a key from one place: the source, the spool or a sink.

use tidegate_connectors::sinks::{Content, FoundRow};

/// Stored only while a verification runs; see [`FORMAT`](super::messages::FORMAT).
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Entry {
    #[prost(fixed64, tag = "1")]
    high: u64,
    #[prost(fixed64, tag = "2")]
    low: u64,
    /// With the next two, its [`Content`].
    #[prost(uint32, tag = "3")]
    kind: u32,
    #[prost(fixed64, tag = "4")]
    document: u64,
    #[prost(fixed64, tag = "5")]
    columns: u64,
    /// The index of its shard, if that is known.
    #[prost(uint32, optional, tag = "6")]
    pub(super) shard: Option<u32>,
    /// Of a change, its sequence; of a row of the source, the number of its page.
    #[prost(uint64, tag = "7")]
    pub(super) at: u64,
    /// With the next, [`FoundRow::arrival`].
    #[prost(uint64, tag = "8")]
    time: u64,
    #[prost(uint64, tag = "9")]
    offset: u64,
    #[prost(string, tag = "10")]
    pub(super) collection: String,
    #[prost(bytes = "vec", tag = "11")]
    pub(super) key: Vec<u8>,
}

/// Where a page of the source begins, so that it can be read again.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct PageStart {
    /// No other page of the verification has it.
    #[prost(uint64, tag = "1")]
    pub(super) number: u64,
    #[prost(uint32, tag = "2")]
    pub(super) shard: u32,
    #[prost(uint32, tag = "3")]
    pub(super) chunk: u32,
    /// Sealed, if keys are hidden.
    #[prost(bytes = "bytes", tag = "4")]
    pub(super) cursor: bytes::Bytes,
    /// How many rows it had, before the transforms.
    #[prost(uint64, tag = "5")]
    pub(super) rows: u64,
}

/// What a [`Spill`](super::spill::Spill) can sort.
pub(super) trait Record: prost::Message + Default {
    fn id(&self) -> u128;
}

impl Record for Entry {
    fn id(&self) -> u128 {
        u128::from(self.high) << 64 | u128::from(self.low)
    }
}

impl Record for PageStart {
    fn id(&self) -> u128 {
        self.number.into()
    }
}

impl PageStart {
    /// Whether both begin at the same row.
    pub(super) fn is_at(&self, other: &Self) -> bool {
        (self.shard, self.chunk, &self.cursor) == (other.shard, other.chunk, &other.cursor)
    }
}

impl Entry {
    #[expect(clippy::cast_possible_truncation, reason = "the two halves of the id")]
    pub(super) fn new(row: &FoundRow<'_>) -> Self {
        let (kind, document, columns) = match row.content {
            Content::Absent => (0, 0, 0),
            Content::Unknown => (1, 0, 0),
            Content::Row { document, columns } => (2, document, columns),
        };
        Self {
            high: (row.id >> 64) as u64,
            low: row.id as u64,
            kind,
            document,
            columns,
            shard: row.change.map(|(shard, _)| shard),
            at: row.change.map_or(0, |(_, at)| at),
            time: row.arrival.0,
            offset: row.arrival.1,
            collection: row.collection.to_owned(),
            key: row.key.to_vec(),
        }
    }

    pub(super) fn content(&self) -> Content {
        match self.kind {
            0 => Content::Absent,
            1 => Content::Unknown,
            _ => Content::Row { document: self.document, columns: self.columns },
        }
    }

    /// Its shard and sequence.
    pub(super) fn place(&self) -> Option<(u32, u64)> {
        self.shard.map(|shard| (shard, self.at))
    }

    /// Rises among the changes of a key: a shard has a higher index than the one it was split from.
    pub(super) fn order(&self) -> impl Ord + use<> {
        (self.time, self.offset, self.place())
    }
}
