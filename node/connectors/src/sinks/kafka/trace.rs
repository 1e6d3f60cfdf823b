//! Ids by which a change can be followed into its consumers.

use crate::sinks::SinkShard;

/// Odd, so that different numbers have different products.
const SCATTER: u64 = 0x9e37_79b9_7f4a_7c15;

/// The ids of one shard's changes. They depend on neither sink nor owner.
#[derive(Clone, Copy)]
pub(super) struct TraceIds(u64);

impl TraceIds {
    pub(super) fn new(shard: &SinkShard) -> Self {
        let name = serde_json::json!([shard.export, shard.uid, shard.shard]).to_string();
        let hash = blake3::hash(name.as_bytes());
        Self(u64::from_be_bytes(*hash.as_bytes().first_chunk().expect("it has 32 bytes")))
    }

    /// 32 hex digits, as in W3C Trace Context. The lower half is scattered, since samplers decide by it.
    pub(super) fn of(self, sequence: u64) -> [u8; 32] {
        let id = [self.0, sequence.wrapping_mul(SCATTER) ^ self.0].map(u64::to_be_bytes);
        std::array::from_fn(|at| {
            let byte = id.as_flattened()[at / 2];
            b"0123456789abcdef"[usize::from(if at % 2 == 0 { byte >> 4 } else { byte & 15 })]
        })
    }
}
