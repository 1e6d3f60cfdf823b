//! The formats of the network and the disk: messages, batches, documents and keys.
//!
//! A source writes a change as a [`document`] and a [`Key`] into a [`BatchBuilder`].
//! That becomes a [`Frame`], which the spool, the exchange and the feed pass on
//! unchanged. A subscriber stores its position as a [`Token`].

pub mod audit; // the chain of the audit trail
mod backup; // the file with a backup of checkpoints
mod batch; // encoding of batches
mod changes; // collections, dictionaries and documents of a decoded batch
mod decimal; // exact numbers
pub mod document; // typed values as Variant
mod draft; // a change before it is in a batch
mod erasure; // which changes an erasure concerns
mod export; // methods of `Export`
mod frame; // one encoded batch
pub mod hex; // bytes as text
mod ids; // ids, epochs, sequences
mod key; // keys whose bytes sort like the keys
mod progress; // adding up progress
mod rewind; // how far a rewind is
pub mod schema; // adding to a schema
mod shard; // methods of `Shard`
mod stamp; // what an owner adds to a batch
mod token; // positions in a feed
mod verification; // what follows from the results of verifications
pub mod window; // counts and hashes of windows
mod wire; // encoding of gRPC messages

pub use batch::{BatchBuilder, Pending};
pub use changes::Documents;
pub use decimal::{DIGITS_MAX, Decimal};
pub use document::{DocumentError, Value, content_hash};
pub use draft::Draft;
pub use export::is_sampled;
pub use frame::{Codec, Frame, FrameError, HEADER_BYTES, PAYLOAD_BYTES_MAX};
pub use ids::{Epoch, NodeId, Sequence};
pub use key::{KEY_BYTES_MAX, Key, KeyError, KeyPart};
pub use progress::absorb;
pub use stamp::{Stamp, Told};
pub use token::{Token, TokenError};

/// Messages and services of package `tidegate.v1`, generated from `proto/`.
#[allow(missing_docs, unreachable_pub, unused_qualifications)]
#[allow(clippy::all, clippy::pedantic, clippy::nursery, clippy::str_to_string)]
#[allow(clippy::wildcard_enum_match_arm, clippy::clone_on_ref_ptr)]
pub mod v1 {
    tonic::include_proto!("tidegate.v1");

    /// The descriptors of every message, for gRPC reflection.
    pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/tidegate.bin"));
}
