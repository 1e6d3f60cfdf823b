//! Prepared batches, and the state that follows from them.

use std::collections::HashMap;
use std::time::Duration;

use futures::FutureExt as _;
use tidegate_connectors::delivery::stage::Stages;
use tidegate_connectors::delivery::{Delivery, Start};
use tidegate_connectors::memory::Memory;
use tidegate_connectors::sinks::Sink;
use tidegate_connectors::sources::Source as _;
use tidegate_connectors::sources::datagen::{Datagen, DatagenConfig, state_after};
use tidegate_proto::document::Encoded;
use tidegate_proto::v1::{Operation, Progress, ShardSpec};
use tidegate_proto::{
    BatchBuilder, Codec, Draft, Epoch, Frame, Key, KeyPart, Sequence, Stamp, content_hash, document,
};
use tidegate_tests::latest::State;

use crate::bench::{Outcome, float, require};

/// The size at which a batch is closed, as in a node by default.
const BATCH_BYTES: usize = 256 << 10;
/// The smallest document that the generator makes; smaller ones are made here.
const GENERATED_BYTES_MIN: usize = 320;
/// Primes, by which the keys of small documents are scattered.
const STEPS: [u64; 2] = [7919, 104_729];

/// Encoded batches of one shard, from sequence 1 on.
pub(crate) struct Workload {
    pub(crate) frames: Vec<Frame>,
    pub(crate) changes: u64,
    /// The state after all changes; computed without the batches.
    pub(crate) state: State,
}

impl Workload {
    /// Delivers everything to `sink`, and waits until that has committed it.
    pub(crate) async fn deliver(&self, sink: Box<dyn Sink>) -> Outcome<()> {
        feed(&mut delivery(sink), &self.frames).await
    }

    /// `changes` changes with documents of about `document_bytes`.
    pub(crate) async fn make(document_bytes: usize, changes: u64) -> Outcome<Self> {
        if document_bytes < GENERATED_BYTES_MIN {
            return small(document_bytes, changes, changes);
        }
        let config = generated(document_bytes, changes);
        let source = Datagen::new(&config, || 0)?;
        let spec = ShardSpec { name: "datagen-0".to_owned(), ..ShardSpec::default() };
        let mut stream = source.stream(&spec, &0_u64.to_be_bytes()).await?;
        let (mut out, mut frames) = (BatchBuilder::default(), Vec::new());
        loop {
            out.clear();
            let read = stream.read(&mut out, BATCH_BYTES, Duration::ZERO).await?;
            if !out.is_empty() {
                frames.push(encode(
                    &out,
                    frames.last().map_or(Sequence(1), |it: &Frame| it.last().next()),
                ));
            }
            if read.ended {
                break;
            }
        }
        Ok(Self { frames, changes, state: state_after(&config, 0, changes)? })
    }

    /// The same changes, in batches that a sink need not decompress.
    pub(crate) fn uncompressed(&self) -> Outcome<Self> {
        let mut frames = Vec::new();
        for it in &self.frames {
            frames.push(Frame::pack(
                it.epoch(),
                it.first(),
                it.count(),
                &it.payload()?,
                Codec::None,
            ));
        }
        Ok(Self { frames, changes: self.changes, state: self.state.clone() })
    }

    /// `changes` changes with small documents, spread evenly over `keys` keys.
    pub(crate) fn repeating(document_bytes: usize, changes: u64, keys: u64) -> Outcome<Self> {
        small(document_bytes, changes, keys)
    }
}

/// The generator's settings for one shard of `changes` changes.
pub(crate) fn generated(document_bytes: usize, changes: u64) -> DatagenConfig {
    DatagenConfig { document_bytes, changes, ..DatagenConfig::default() }
}

/// A delivery to a sink that has nothing yet.
pub(crate) fn delivery(sink: Box<dyn Sink>) -> Delivery {
    Delivery::new(sink, Stages::default(), Start::default(), Memory::default().sinks.account())
}

/// Delivers `frames`, and waits until they are committed.
pub(crate) async fn feed(delivery: &mut Delivery, frames: &[Frame]) -> Outcome<()> {
    for frame in frames {
        while !delivery.has_room() {
            delivery.next().await?;
        }
        // As a node's writer does, which starts the next commit before it decodes more.
        while delivery.next().now_or_never().transpose()?.is_some() {}
        delivery.take(frame).await?;
    }
    delivery.close();
    while !delivery.is_idle() {
        delivery.next().await?;
    }
    Ok(())
}

fn small(document_bytes: usize, changes: u64, keys: u64) -> Outcome<Workload> {
    let mut state = State::new();
    let note = |key: &Key, it: &Encoded| {
        state.insert(key.as_bytes().to_vec(), content_hash(&it.dictionary, &it.value));
    };
    let frames = Small::new(document_bytes, keys).next(changes, note)?;
    Ok(Workload { frames, changes, state })
}

/// Makes documents that are smaller than the generator's. Each has the number of its change, from 0.
pub(crate) struct Small {
    document_bytes: usize,
    keys: u64,
    pub(crate) written: u64,
}

impl Small {
    pub(crate) fn new(document_bytes: usize, keys: u64) -> Self {
        Self { document_bytes, keys, written: 0 }
    }

    /// The next changes; shows each to `note`. Each key has one before any has another, in an order
    /// that differs from that of the pass before.
    pub(crate) fn next(
        &mut self,
        changes: u64,
        mut note: impl FnMut(&Key, &Encoded),
    ) -> Outcome<Vec<Frame>> {
        let (mut out, mut frames) = (BatchBuilder::default(), Vec::new());
        let end = self.written + changes;
        for n in self.written..end {
            let key = Key::encode(&[KeyPart::String(format!("row-{:09}", self.key(n)))])?;
            let words = "a small document ".chars().cycle().skip(usize::try_from(n % 17)?);
            let words: String = words.take(self.document_bytes.saturating_sub(48)).collect();
            let (total, open) = (n % 977, n % 2 == 0);
            let json =
                format!(r#"{{"number":{n},"total":{total}.25,"open":{open},"note":"{words}"}}"#);
            let encoded = document::encode(&document::parse_json(json.as_bytes())?)?;
            note(&key, &encoded);
            out.push(&Draft {
                operation: Operation::Upsert,
                collection: "small",
                key: key.as_bytes(),
                document: Some((&encoded.dictionary, &encoded.value)),
                before: None,
                committed_ms: 0,
            });
            if out.bytes() >= BATCH_BYTES || n + 1 == end {
                frames.push(encode(&out, Sequence(self.written + 1)));
                self.written = n + 1;
                out.clear();
            }
        }
        Ok(frames)
    }

    /// The sum of the numbers in the last documents of all keys.
    pub(crate) fn sum(&self) -> f64 {
        let last: HashMap<_, _> = (0..self.written).map(|n| (self.key(n), n)).collect();
        float(last.into_values().sum::<u64>())
    }

    fn key(&self, n: u64) -> u64 {
        n * STEPS[usize::from(n / self.keys % 2 == 1)] % self.keys
    }
}

fn encode(out: &BatchBuilder, first: Sequence) -> Frame {
    let progress =
        Progress { stream: first.0.to_be_bytes().to_vec().into(), ..Progress::default() };
    let stamp = Stamp { epoch: Epoch(1), first, progress, clock: first.0, ..Stamp::default() };
    out.encode(stamp, Codec::Zstd)
}

/// Checks that batches follow each other without a gap, and sums up which they were.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FrameDigest {
    pub(crate) last: u64,
    /// Of all frames in order, by their verified checksums.
    pub(crate) hash: u64,
}

impl FrameDigest {
    /// Takes the next frame.
    pub(crate) fn take(&mut self, frame: &Frame) -> Outcome<()> {
        require(frame.first().0 == self.last + 1, "batches follow each other without a gap")?;
        self.last = frame.last().0;
        self.hash = self.hash.rotate_left(5) ^ xxhash_rust::xxh3::xxh3_64(&frame.bytes()[..32]);
        Ok(())
    }
}
