//! Feeds of sealed windows: all shards send one window to its end before any begins the next.

use std::sync::Arc;

use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_proto::v1::{ShardId, Window};
use tidegate_proto::{Frame, Sequence, Token};
use tidegate_raft_store::State;
use tokio::sync::watch;
use tonic::async_trait;

use crate::log::exchange::{Fetch, Fetched};

/// The window that lanes may send.
pub(super) type Limit = watch::Receiver<Arc<Window>>;

/// How far a subscriber is in the windows of its export.
pub(super) struct Sealed {
    /// The last window that it has, and the last that it wants.
    complete: u64,
    last: u64,
    limit: watch::Sender<Arc<Window>>,
}

impl Sealed {
    /// Begins after the windows that `token` has whole.
    pub(super) fn new(state: &State, token: &Token, shards: &[ShardId], until_now: bool) -> Self {
        let all = || state.windows_of(token.export_id).filter_map(|entry| entry.window.as_ref());
        let complete =
            all().take_while(|it| has(state, token, shards, it)).last().map_or(0, |it| it.number);
        let last = if until_now { all().next_back().map_or(0, |it| it.number) } else { u64::MAX };
        Self { complete, last, limit: watch::Sender::default() }
    }

    pub(super) fn limit(&self) -> Limit {
        self.limit.subscribe()
    }

    /// The next window, if `token` has all of it; if not, lets the lanes send it. One whose end was
    /// lost with a spool is passed over.
    pub(super) fn advance(
        &mut self,
        state: &State,
        token: &Token,
        shards: &[ShardId],
    ) -> Option<Window> {
        loop {
            let next = state
                .window_after(token.export_id, self.complete)
                .filter(|it| it.number <= self.last)?;
            if self.limit.borrow().number != next.number {
                self.limit.send_replace(Arc::new(next.clone()));
            }
            if !has(state, token, shards, next) {
                return None;
            }
            self.complete = next.number;
            if !shards.iter().any(|id| state.is_lost(*id, next)) {
                return Some(next.clone());
            }
        }
    }
}

fn has(state: &State, token: &Token, shards: &[ShardId], window: &Window) -> bool {
    shards.iter().all(|id| {
        let sent = token.sequences.get(&id.index).map_or(0, |at| at.0);
        state.after_losses(*id, sent) >= window.upto(id.index).0
    })
}

/// Holds back the batches of later windows.
pub(super) struct SealedFetch {
    inner: Box<dyn Fetch>,
    index: u32,
    limit: Limit,
    held: Fetched,
    is_first: bool,
}

impl SealedFetch {
    pub(super) fn new(inner: Box<dyn Fetch>, index: u32, limit: Limit) -> Self {
        Self { inner, index, limit, held: Fetched::default(), is_first: true }
    }
}

#[async_trait]
impl Fetch for SealedFetch {
    async fn next(&mut self) -> Result<Fetched> {
        if self.held.frames.is_empty() {
            self.held = self.inner.next().await?;
        }
        let Some((first, last)) = self.held.frames.first().map(|it| (it.first(), it.last())) else {
            return Ok(std::mem::take(&mut self.held));
        };
        let index = self.index;
        // The window may end before the oldest batch that is retained.
        if std::mem::take(&mut self.is_first) && self.limit.borrow().upto(index) < last {
            return Ok(Fetched { stable: Sequence(first.0 - 1), ..Fetched::default() });
        }
        let end = self.limit.wait_for(|it| it.upto(index) >= last).await.map(|it| it.upto(index));
        let end = end.map_err(|_| Error::new(ErrorKind::Fenced, "the feed has ended"))?;
        let count = self.held.frames.partition_point(|frame| frame.last() <= end);
        let frames: Vec<Frame> = self.held.frames.drain(..count).collect();
        Ok(Fetched { frames, stable: self.held.stable, index: None })
    }

    fn acknowledge(&mut self, upto: Sequence) {
        self.inner.acknowledge(upto);
    }
}
