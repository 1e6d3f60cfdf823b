//! The encoding of batches on disk and on the network.

use std::fmt;

use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};
use prost::Message as _;

use crate::ids::{Epoch, Sequence};
use crate::progress::detach;
use crate::v1::ChangeBatch;

/// Bytes of a frame's header.
pub const HEADER_BYTES: usize = 32;

/// The largest payload of a frame after decompression. Enough for a batch just below the size
/// at which it is closed (4 MiB), plus one of the largest documents (17 MiB), before and after
/// its change.
pub const PAYLOAD_BYTES_MAX: usize = 40 << 20;

const MAGIC: [u8; 2] = *b"TG";
const VERSION: u8 = 1;

/// The encoding of `ChangeBatch.letters`, if set.
pub(crate) const LETTERS: [u8; 2] = [10 << 3, 1];

/// The compression of a payload. The numbers are stored on disk and never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Codec {
    /// No compression.
    #[default]
    None,
    /// zstd, level 1.
    Zstd,
}

/// One batch, encoded once: the spool, the exchange and the feed all use these bytes.
///
/// ```text
///   0   2       3     4     12    20    24      28     32
///   'TG' version codec epoch first count raw-len crc32c payload ...
/// ```
///
/// Numbers are big endian. The checksum covers the header before it and the
/// payload. The payload is a [`ChangeBatch`]; `raw-len` is its size after decompression.
/// Cheap to clone: all clones share one buffer.
#[derive(Clone, PartialEq, Eq)]
pub struct Frame(Bytes);

impl Frame {
    /// Checks `bytes`, including the checksum.
    pub fn parse(bytes: Bytes) -> Result<Self, FrameError> {
        let frame = Self::unchecked(bytes)?;
        let stored = frame.u32_at(28);
        let computed = frame.checksum();
        if stored != computed {
            return Err(FrameError::Checksum { stored, computed });
        }
        Ok(frame)
    }

    /// Checks only the header of `bytes`, for frames whose checksum this process has checked or
    /// computed before.
    pub fn unchecked(bytes: Bytes) -> Result<Self, FrameError> {
        if bytes.len() < HEADER_BYTES {
            return Err(FrameError::Short { bytes: bytes.len() });
        }
        if bytes[..2] != MAGIC {
            return Err(FrameError::NotAFrame);
        }
        if bytes[2] != VERSION {
            return Err(FrameError::Version { found: bytes[2] });
        }
        let frame = Self(bytes);
        frame.codec()?;
        if frame.count() == 0 && frame.first() == Sequence(0) {
            return Err(FrameError::Payload("sequence 0 is before the first change".into()));
        }
        if frame.first().0.checked_add(u64::from(frame.count())).is_none() {
            return Err(FrameError::Payload("its last change exceeds the last sequence".into()));
        }
        Ok(frame)
    }

    /// Creates the frame of an encoded [`ChangeBatch`] with `count` changes, the first of which
    /// has sequence `first`.
    pub fn pack(epoch: Epoch, first: Sequence, count: u32, payload: &[u8], codec: Codec) -> Self {
        assert!(payload.len() <= PAYLOAD_BYTES_MAX, "builders keep a payload within its limit");
        let raw_len = u32::try_from(payload.len()).unwrap_or(u32::MAX);
        // Stored uncompressed if compression does not make it smaller.
        let packed = match codec {
            Codec::Zstd => zstd::bulk::compress(payload, 1).ok(),
            Codec::None => None,
        };
        let packed = packed.filter(|packed| packed.len() < payload.len());
        let stored = packed.as_deref().unwrap_or(payload);
        let mut out = Vec::with_capacity(HEADER_BYTES + stored.len());
        out.extend_from_slice(&MAGIC);
        out.push(VERSION);
        out.push(u8::from(packed.is_some()));
        out.extend_from_slice(&epoch.0.to_be_bytes());
        out.extend_from_slice(&first.0.to_be_bytes());
        out.extend_from_slice(&count.to_be_bytes());
        out.extend_from_slice(&raw_len.to_be_bytes());
        out.extend_from_slice(&[0; 4]);
        out.extend_from_slice(stored);
        let crc = checksum_of(&out);
        out[28..32].copy_from_slice(&crc.to_be_bytes());
        Self(out.into())
    }

    /// The frame's bytes, to store or to send.
    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        &self.0
    }

    /// The epoch of the owner that captured it.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        Epoch(self.u64_at(4))
    }

    /// The sequence of its first change; of the next change if it has none.
    #[must_use]
    pub fn first(&self) -> Sequence {
        Sequence(self.u64_at(12))
    }

    /// The sequence of its last change; one before `first` if it has none.
    #[must_use]
    pub fn last(&self) -> Sequence {
        Sequence(self.first().0 + u64::from(self.count()) - 1)
    }

    /// The number of changes. May be 0: the batch then only updates the progress.
    #[must_use]
    pub fn count(&self) -> u32 {
        self.u32_at(20)
    }

    /// The size of the payload after decompression.
    #[must_use]
    pub fn raw_bytes(&self) -> u32 {
        self.u32_at(24)
    }

    /// Whether it has copies of dead letters, and nothing else. Decodes nothing: such a payload is not
    /// compressed, and begins with `ChangeBatch.letters`.
    #[must_use]
    pub fn has_letters(&self) -> bool {
        self.codec() == Ok(Codec::None) && self.0[HEADER_BYTES..].starts_with(&LETTERS)
    }

    /// Decompresses and decodes the payload. Byte fields of the result share one buffer: this
    /// frame's own if it is not compressed.
    pub fn decode(&self) -> Result<ChangeBatch, FrameError> {
        let mut batch = ChangeBatch::decode(self.payload()?)
            .map_err(|error| FrameError::Payload(error.to_string()))?;
        if let Some(progress) = &mut batch.progress {
            detach(progress);
        }
        if batch.changes.len() as u64 != u64::from(self.count()) {
            return Err(FrameError::Payload(format!(
                "has {} changes, but its header says {}",
                batch.changes.len(),
                self.count()
            )));
        }
        Ok(batch)
    }

    /// The decompressed payload.
    pub fn payload(&self) -> Result<Bytes, FrameError> {
        let packed = self.0.slice(HEADER_BYTES..);
        let raw_len = self.raw_bytes() as usize;
        if raw_len > PAYLOAD_BYTES_MAX {
            return Err(FrameError::Payload(format!(
                "claims {raw_len} bytes; the limit is {PAYLOAD_BYTES_MAX}"
            )));
        }
        let raw = match self.codec()? {
            Codec::None => packed,
            Codec::Zstd => zstd::bulk::decompress(&packed, raw_len)
                .map_err(|error| FrameError::Payload(error.to_string()))?
                .into(),
        };
        if raw.len() != raw_len {
            return Err(FrameError::Payload(format!(
                "has {} bytes, but its header says {raw_len}",
                raw.len()
            )));
        }
        Ok(raw)
    }

    /// A frame with this one's header and codec, and with `payload`. Restores a frame from its
    /// decompressed payload, byte for byte if the compression library is the same.
    pub fn with_payload(&self, payload: &[u8]) -> Result<Self, FrameError> {
        if payload.len() > PAYLOAD_BYTES_MAX {
            return Err(FrameError::Payload(format!("has {} bytes", payload.len())));
        }
        Ok(Self::pack(self.epoch(), self.first(), self.count(), payload, self.codec()?))
    }

    fn codec(&self) -> Result<Codec, FrameError> {
        match self.0[3] {
            0 => Ok(Codec::None),
            1 => Ok(Codec::Zstd),
            found => Err(FrameError::Codec { found }),
        }
    }

    fn checksum(&self) -> u32 {
        checksum_of(&self.0)
    }

    fn u64_at(&self, at: usize) -> u64 {
        let mut number = [0; 8];
        number.copy_from_slice(&self.0[at..at + 8]);
        u64::from_be_bytes(number)
    }

    fn u32_at(&self, at: usize) -> u32 {
        let mut number = [0; 4];
        number.copy_from_slice(&self.0[at..at + 4]);
        u32::from_be_bytes(number)
    }
}

impl fmt::Debug for Frame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (epoch, first, last) = (self.epoch(), self.first(), self.last());
        write!(f, "Frame(epoch {epoch}, {first}..={last}, {} bytes)", self.0.len())
    }
}

fn checksum_of(frame: &[u8]) -> u32 {
    let mut crc32c = Digest::new(CrcAlgorithm::Crc32Iscsi);
    crc32c.update(&frame[..28]);
    crc32c.update(&frame[HEADER_BYTES..]);
    u32::try_from(crc32c.finalize()).expect("it has 32 bits")
}

/// Why bytes are not a frame. Stored or sent bytes, never a caller's mistake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FrameError {
    /// Truncated within the header.
    Short {
        /// How many bytes there are.
        bytes: usize,
    },
    /// Does not begin like a frame.
    NotAFrame,
    /// Written by a newer version.
    Version {
        /// The version it names.
        found: u8,
    },
    /// Compressed in a way that this version does not support.
    Codec {
        /// The codec it names.
        found: u8,
    },
    /// The bytes have changed since they were written.
    Checksum {
        /// The checksum in the header.
        stored: u32,
        /// The checksum of the bytes.
        computed: u32,
    },
    /// The checksum is right, but the payload cannot be decoded.
    Payload(String),
}

impl fmt::Display for FrameError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Short { bytes } => write!(f, "a batch frame is truncated after {bytes} bytes"),
            Self::NotAFrame => write!(f, "not a batch frame"),
            Self::Version { found } => {
                write!(f, "batch frame version {found} is not supported; upgrade this side first")
            }
            Self::Codec { found } => write!(f, "batch frame codec {found} is not supported"),
            Self::Checksum { stored, computed } => {
                write!(f, "batch frame checksum is {computed:08x}, but {stored:08x} was written")
            }
            Self::Payload(why) => write!(f, "batch frame payload {why}"),
        }
    }
}

impl std::error::Error for FrameError {}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::v1::{ChunkProgress, Progress};

    fn frame(codec: Codec) -> Frame {
        let batch = ChangeBatch { collections: vec!["orders".repeat(40)], ..Default::default() };
        Frame::pack(Epoch(3), Sequence(7), 0, &batch.encode_to_vec(), codec)
    }

    /// The library takes other paths for other lengths and alignments.
    #[test]
    fn the_checksum_is_crc32c() {
        let bytes: Vec<_> = (0..=250).cycle().take(300_000).collect();
        for length in (HEADER_BYTES..3_000).chain([65_536, 262_147]) {
            let frame = &bytes[length % 61..][..length];
            let covered = [&frame[..28], &frame[HEADER_BYTES..]].concat();
            assert_eq!(checksum_of(frame), crc32c::crc32c(&covered), "{length}");
        }
    }

    #[test]
    fn a_frame_can_be_parsed_and_decoded() {
        for codec in [Codec::None, Codec::Zstd] {
            let parsed = Frame::parse(frame(codec).bytes().clone()).unwrap();
            assert_eq!((parsed.epoch(), parsed.first()), (Epoch(3), Sequence(7)));
            assert_eq!(parsed.last(), Sequence(6), "an empty batch ends before it begins");
            assert_eq!(parsed.decode().unwrap().collections, ["orders".repeat(40)]);
        }
    }

    #[test]
    fn decoded_progress_does_not_keep_the_batch_in_memory() {
        let chunk = ChunkProgress { cursor: "c".into(), ..Default::default() };
        let progress =
            Progress { stream: "p".into(), chunks: [(0, chunk)].into(), ..Default::default() };
        let batch = ChangeBatch {
            progress: Some(progress.clone()),
            collections: vec!["orders".into()],
            ..Default::default()
        };
        let frame = Frame::pack(Epoch(1), Sequence(1), 0, &batch.encode_to_vec(), Codec::None);
        let kept = frame.decode().unwrap().progress.unwrap();
        assert_eq!(kept, progress);
        assert!(kept.stream.is_unique() && kept.chunks[&0].cursor.is_unique());
    }

    #[test]
    fn every_flipped_bit_is_found() {
        let good = frame(Codec::Zstd);
        for at in 0..good.bytes().len() * 8 {
            let mut bytes = good.bytes().to_vec();
            bytes[at / 8] ^= 1 << (at % 8);
            assert!(Frame::parse(bytes.into()).is_err(), "bit {at} flipped unnoticed");
        }
    }

    #[test]
    fn every_cut_is_found() {
        let good = frame(Codec::None);
        for upto in 0..good.bytes().len() {
            assert!(Frame::parse(good.bytes().slice(..upto)).is_err(), "cut at {upto} unnoticed");
        }
    }

    fn any_codec() -> impl Strategy<Value = Codec> {
        prop_oneof![Just(Codec::None), Just(Codec::Zstd)]
    }

    proptest! {
        #[test]
        fn any_frame_can_be_parsed(
            epoch: u64,
            first in 1..u64::MAX - u64::from(u32::MAX),
            count: u32,
            payload in proptest::collection::vec(prop_oneof![Just(7), any::<u8>()], 0..300),
            codec in any_codec(),
        ) {
            let packed = Frame::pack(Epoch(epoch), Sequence(first), count, &payload, codec);
            let parsed = Frame::parse(packed.bytes().clone()).unwrap();
            prop_assert_eq!(parsed.payload().unwrap(), payload);
            let header = (parsed.epoch().0, parsed.first().0, parsed.count());
            prop_assert_eq!(header, (epoch, first, count));
            prop_assert_eq!(parsed.last().0 + 1, first + u64::from(count));
        }

        #[test]
        fn arbitrary_bytes_never_panic(
            codec in 0..3_u8,
            // Few distinct bytes, so that numbers at the ends of their range are likely.
            bytes in proptest::collection::vec(
                prop_oneof![Just(0), Just(0xff), any::<u8>()],
                0..200,
            ),
        ) {
            let mut framed = vec![b'T', b'G', VERSION, codec];
            framed.extend_from_slice(&bytes);
            if framed.len() >= HEADER_BYTES {
                let crc = checksum_of(&framed).to_be_bytes();
                framed[28..32].copy_from_slice(&crc);
            }
            if let Ok(frame) = Frame::parse(framed.into()) {
                prop_assert!(frame.last().0 + 1 >= frame.first().0);
                // The results do not matter, only that nothing panics.
                drop((frame.decode(), format!("{frame:?}")));
            }
        }
    }
}
