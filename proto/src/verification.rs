//! What follows from the stored results of verifications.

use crate::v1::{Comparison, Export, Shard};

impl Comparison {
    /// The keys that still differ, and the files that are damaged.
    #[must_use]
    pub fn unrepaired(&self) -> u64 {
        self.differences.saturating_sub(self.repaired) + self.damage.len() as u64
    }
}

impl Export {
    /// Until when this sink is verified in each of `shards` that has not ended, in milliseconds since 1970;
    /// 0 for never.
    pub fn verified_through<'a>(
        &self,
        sink: &str,
        shards: impl IntoIterator<Item = &'a Shard>,
    ) -> impl Iterator<Item = (&'a str, i64)> {
        let verified = self.verified.get(sink);
        shards.into_iter().filter(|shard| !shard.has_ended()).map(move |shard| {
            let through_ms = verified.and_then(|it| it.shards.get(shard.name()));
            (shard.name(), through_ms.copied().unwrap_or(0))
        })
    }
}
