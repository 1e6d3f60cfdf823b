//! Which changes an erasure concerns.

use bytes::Bytes;

use crate::v1::Erasure;

const HASH_BYTES: usize = 16;

impl Erasure {
    /// What stands for a key in `keys`. `key_hash` identifies collection and key, as in a dead letter.
    #[must_use]
    pub fn hash(&self, key_hash: &[u8]) -> Bytes {
        let secret = self.secret[..].try_into().unwrap_or_default();
        Bytes::copy_from_slice(&blake3::keyed_hash(&secret, key_hash).as_bytes()[..HASH_BYTES])
    }

    /// Whether a change is not later than the request. A key may have been created again since.
    #[must_use]
    pub fn precedes(&self, shard: u32, sequence: u64) -> bool {
        self.upto.get(shard as usize).is_some_and(|upto| sequence <= *upto)
    }

    /// Its keys are known to be deleted at the source.
    #[must_use]
    pub fn is_checked(&self) -> bool {
        !self.spooled.is_empty()
    }
}
