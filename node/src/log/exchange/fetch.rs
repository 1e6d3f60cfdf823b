//! Fetching a shard's batches, from whichever node has them.

use std::sync::Arc;

use tidegate_connectors::error::Result;
use tidegate_proto::v1::{FetchOpen, IndexRows, ShardId};
use tidegate_proto::{Frame, Sequence};
use tonic::async_trait;

use crate::cluster::Control;
use crate::log::exchange::local::{Credit, LocalFetch};
use crate::log::exchange::nearest::{CopyAddress, Nearest, ShardCopies, copies_in_sync};
use crate::log::exchange::remote::RemoteFetch;
use crate::log::spool::Spool;

/// A stream of a shard's stable batches.
#[async_trait]
pub trait Fetch: Send {
    /// The next batches, at least one; waits until there are some. The first
    /// may begin at or before the sequence asked for. Cancel-safe. Fails with
    /// `Unavailable` if the owner cannot be reached or has changed, and with `Gone`
    /// if retention has dropped what comes next.
    async fn next(&mut self) -> Result<Fetched>;

    /// The caller has processed everything up to and including `upto`, and has freed
    /// its memory.
    fn acknowledge(&mut self, upto: Sequence);
}

/// What one call returns.
#[derive(Clone, Debug, Default)]
pub struct Fetched {
    /// Batches, in order, without a hole.
    pub frames: Vec<Frame>,
    /// The last stable sequence at the owner.
    pub stable: Sequence,
    /// For a copy that lacks some: rows of the key index, to be stored after the batches.
    pub index: Option<IndexRows>,
}

/// In place of a sequence: start from the oldest retained.
pub(super) const OLDEST: Sequence = Sequence(u64::MAX);

/// Opens fetches. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Exchange {
    spool: Arc<Spool>,
    control: Control,
    credit_bytes: u64,
    is_for_feeds: bool,
}

impl Exchange {
    /// Fetches from `spool` where this node's copy is in sync. Each fetch may
    /// have `credit_bytes` in flight.
    #[must_use]
    pub fn new(spool: Arc<Spool>, control: Control, credit_bytes: u64) -> Self {
        Self { spool, control, credit_bytes, is_for_feeds: false }
    }

    /// The same for feeds, which use a memory pool of their own, and do not wait for a tick.
    #[must_use]
    pub fn for_feeds(self) -> Self {
        Self { is_for_feeds: true, ..self }
    }

    /// The same for fetches that have at most `credit_bytes` in flight.
    #[must_use]
    pub fn with_credit(self, credit_bytes: u64) -> Self {
        Self { credit_bytes: self.credit_bytes.min(credit_bytes), ..self }
    }

    /// The batches of `shard` from the oldest retained on. If none is retained, the first call
    /// returns no batches, and the last sequence that was dropped as `stable`.
    pub async fn fetch_oldest(&self, shard: ShardId) -> Result<Box<dyn Fetch>> {
        self.open(shard, OLDEST).await
    }

    /// The batches of `shard` after `after`.
    pub async fn fetch(&self, shard: ShardId, after: Sequence) -> Result<Box<dyn Fetch>> {
        self.open(shard, after).await
    }

    pub(super) fn control(&self) -> &Control {
        &self.control
    }

    pub(super) fn credit_bytes(&self) -> u64 {
        self.credit_bytes
    }

    async fn open(&self, shard: ShardId, after: Sequence) -> Result<Box<dyn Fetch>> {
        let copies = ClusterCopies { exchange: self.clone(), shard };
        let topology = self.control.topology();
        Ok(Box::new(Nearest::open(Box::new(copies), topology, after).await?))
    }
}

/// The copies of one shard, as this node knows the cluster.
struct ClusterCopies {
    exchange: Exchange,
    shard: ShardId,
}

#[async_trait]
impl ShardCopies for ClusterCopies {
    fn now(&self) -> Vec<CopyAddress> {
        let control = &self.exchange.control;
        control.read(|state| copies_in_sync(state, self.shard, control.node()))
    }

    async fn open(&self, from: &CopyAddress, after: Sequence) -> Result<Box<dyn Fetch>> {
        let Exchange { spool, control, credit_bytes, is_for_feeds } = &self.exchange;
        if self.is_here(from) {
            let pool = if *is_for_feeds { &spool.memory().feeds } else { &spool.memory().sinks };
            let credit = Credit { bytes: *credit_bytes, memory: pool.account() };
            let fetch = LocalFetch::open(spool, self.shard, from.epoch, after, credit)?;
            return Ok(Box::new(fetch.for_feed(*is_for_feeds)));
        }
        let open = FetchOpen {
            cluster_id: control.identity().cluster_id.clone(),
            shard: Some(self.shard),
            epoch: from.epoch.0,
            after: after.0,
            credit_bytes: *credit_bytes,
            ..FetchOpen::default()
        };
        Ok(Box::new(RemoteFetch::open(control, &from.address, open).await?))
    }

    fn is_here(&self, copy: &CopyAddress) -> bool {
        copy.node == self.exchange.control.node()
    }
}
