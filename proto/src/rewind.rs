//! How far a rewind is.

use crate::v1::{Rewind, RewindProgress, Shard};

impl Rewind {
    /// Without the beginning of keys, which is data.
    #[must_use]
    pub fn without_keys(mut self) -> Self {
        self.scope.iter_mut().for_each(|it| it.key_prefix.clear());
        self
    }

    /// Its tables and topics, in the order in which readers deal with them.
    pub fn appended_for(&self) -> impl Iterator<Item = &String> {
        self.tables.iter().chain(&self.topics)
    }

    /// The sequence after which it begins in the shard with this index; `None` if it has no changes there.
    #[must_use]
    pub fn begins_after(&self, shard: u32) -> Option<u64> {
        let (after, upto) = (self.after.get(shard as usize)?, self.upto.get(shard as usize)?);
        (after < upto).then_some(*after)
    }

    /// What is captured of it in `shard`; `None` before that has begun it.
    #[must_use]
    pub fn progress<'a>(&self, shard: &'a Shard) -> Option<&'a RewindProgress> {
        let progress = shard.captured.as_ref()?.progress.as_ref()?;
        progress.rewind.as_deref().filter(|it| it.number == self.number)
    }

    /// The tables and topics for which the reader of `shard` has more to append.
    pub fn remaining(&self, shard: &Shard) -> impl Iterator<Item = &String> {
        let has_work =
            !self.canceled && self.begins_after(shard.id.unwrap_or_default().index).is_some();
        let done = self.progress(shard).map_or(0, |it| it.sinks as usize);
        self.appended_for().skip(done).filter(move |_| has_work)
    }
}
