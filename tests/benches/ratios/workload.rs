//! Prepared batches, and the state that follows from them.

use std::time::Duration;

use futures::FutureExt as _;
use tidegate_connectors::delivery::stage::Stages;
use tidegate_connectors::delivery::{Delivery, Start};
use tidegate_connectors::memory::Memory;
use tidegate_connectors::sinks::Sink;
use tidegate_connectors::sources::Source as _;
use tidegate_connectors::sources::datagen::{Datagen, DatagenConfig, state_after};
use tidegate_proto::v1::{Operation, Progress, ShardSpec};
use tidegate_proto::{
    BatchBuilder, Codec, Draft, Epoch, Frame, Key, KeyPart, Sequence, Stamp, content_hash, document,
};
use tidegate_tests::latest::State;

use crate::bench::{Outcome, require};

/// The size at which a batch is closed, as in a node by default.
const BATCH_BYTES: usize = 256 << 10;
/// The smallest document that the generator makes; smaller ones are made here.
const GENERATED_BYTES_MIN: usize = 320;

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
        let memory = Memory::default().sinks.account();
        let mut delivery = Delivery::new(sink, Stages::default(), Start::default(), memory);
        for frame in &self.frames {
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
                encode(&out, &mut frames);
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

/// Documents that are smaller than the generator's.
fn small(document_bytes: usize, changes: u64, keys: u64) -> Outcome<Workload> {
    let (mut out, mut frames, mut state) = (BatchBuilder::default(), Vec::new(), State::new());
    for n in 0..changes {
        let key = Key::encode(&[KeyPart::String(format!("row-{:09}", n * 7919 % keys))])?;
        let note = "a small document "
            .chars()
            .cycle()
            .skip(usize::try_from(n % 17)?)
            .take(document_bytes.saturating_sub(48))
            .collect::<String>();
        let json = format!(
            r#"{{"number":{n},"total":{}.25,"open":{},"note":"{note}"}}"#,
            n % 977,
            n % 2 == 0
        );
        let encoded = document::encode(&document::parse_json(json.as_bytes())?)?;
        let hash = content_hash(&encoded.dictionary, &encoded.value);
        state.insert(key.as_bytes().to_vec(), hash);
        out.push(&Draft {
            operation: Operation::Upsert,
            collection: "small",
            key: key.as_bytes(),
            document: Some((&encoded.dictionary, &encoded.value)),
            before: None,
            committed_ms: 0,
        });
        if out.bytes() >= BATCH_BYTES {
            encode(&out, &mut frames);
            out.clear();
        }
    }
    if !out.is_empty() {
        encode(&out, &mut frames);
    }
    Ok(Workload { frames, changes, state })
}

fn encode(out: &BatchBuilder, frames: &mut Vec<Frame>) {
    let first = frames.last().map_or(Sequence(1), |frame| frame.last().next());
    let progress =
        Progress { stream: first.0.to_be_bytes().to_vec().into(), ..Progress::default() };
    let stamp = Stamp { epoch: Epoch(1), first, progress, clock: first.0, ..Stamp::default() };
    frames.push(out.encode(stamp, Codec::Zstd));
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
