//! Reading a part of a shard's log once, for work that ends when the spool does not answer.

use std::ops::Range;
use std::time::Duration;

use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_proto::v1::ShardId;
use tidegate_proto::{Frame, Sequence};

use crate::log::exchange::fetch::{Exchange, Fetch};

/// The longest wait for a batch.
const WAIT: Duration = Duration::from_secs(20);

/// The batches with the changes of a range. The first and the last may have others too.
pub(crate) struct Frames {
    exchange: Exchange,
    shard: ShardId,
    /// What is left: the changes after its start, up to and including its end.
    range: Range<u64>,
    /// Changes up to here may be gone.
    optional: u64,
    fetch: Option<Box<dyn Fetch>>,
}

impl Exchange {
    /// The changes after the start of `range`, up to and including its end, which must be captured.
    pub(crate) fn frames(&self, shard: ShardId, range: Range<u64>) -> Frames {
        Frames { exchange: self.clone().for_feeds(), shard, range, optional: 0, fetch: None }
    }

    /// The batch with this change. `Gone` if it is no longer retained.
    pub(crate) async fn frame_at(&self, shard: ShardId, at: u64) -> Result<Frame> {
        let frames = self.clone().with_credit(1).frames(shard, at - 1..at).next().await?;
        frames.into_iter().flatten().next().ok_or_else(|| silent(shard))
    }

    /// The last sequence that is no longer retained; 0 for none. The shard must have captured something.
    pub(crate) async fn dropped(&self, shard: ShardId) -> Result<u64> {
        let exchange = self.clone().for_feeds().with_credit(1);
        let oldest = async { exchange.fetch_oldest(shard).await?.next().await };
        let oldest = tokio::time::timeout(WAIT, oldest).await.map_err(|_| silent(shard))??;
        Ok(oldest.frames.first().map_or(oldest.stable.0, |it| it.first().0 - 1))
    }
}

impl Frames {
    /// Leaves out those changes up to `upto` that are no longer retained, in place of failing with `Gone`.
    pub(crate) fn retained(self, upto: u64) -> Self {
        Self { optional: upto, ..self }
    }

    /// `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<Frame>>> {
        while !self.range.is_empty() {
            let (shard, after) = (self.shard, self.range.start);
            match tokio::time::timeout(WAIT, self.fetch()).await.map_err(|_| silent(shard))? {
                Err(error) if error.kind() == ErrorKind::Gone && after < self.optional => {
                    // Another copy may have answered, which has more.
                    let dropped = self.exchange.dropped(shard).await?.max(after + 1);
                    (self.range.start, self.fetch) = (dropped.min(self.optional), None);
                }
                frames => return frames.map(Some),
            }
        }
        Ok(None)
    }

    async fn fetch(&mut self) -> Result<Vec<Frame>> {
        let after = Sequence(self.range.start);
        let fetch = match &mut self.fetch {
            Some(fetch) => fetch,
            None => self.fetch.insert(self.exchange.fetch(self.shard, after).await?),
        };
        fetch.acknowledge(after);
        let mut frames = fetch.next().await?.frames;
        self.range.start = frames.last().map_or(after.0, |frame| frame.last().0);
        frames.retain(|frame| frame.first().0 <= self.range.end);
        Ok(frames)
    }
}

fn silent(shard: ShardId) -> Error {
    Error::new(ErrorKind::Unavailable, format!("the spool of shard {shard} does not answer"))
}
