//! One unit, from its first change to its commit.

use std::future::Future;
use std::sync::{Arc, OnceLock};

use tidegate_proto::Sequence;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::time::Instant;

use crate::error::Result;
use crate::kit::{OwnedTask, compute, unfinished};
use crate::memory::{Account, Grant};
use crate::sinks::{Extent, SinkBatch, Unit};

/// What errors call the other side.
const SYSTEM: &str = "the sink";
/// Most batches that wait to be added, and that one call to a thread adds.
const WAITING_MAX: usize = 64;

/// A unit that is being prepared, or that waits for its turn to be committed.
pub(super) struct Lane {
    /// Set when the unit is closed.
    extent: Arc<OnceLock<Extent>>,
    since: Instant,
    /// Feeds `work` until the unit is closed.
    batches: Option<Sender<(SinkBatch, Grant)>>,
    work: Option<OwnedTask<Outcome>>,
    /// `None` while `work` owns it, or after `work` has lost it.
    unit: Option<Measured>,
    is_encoded: bool,
}

/// A unit and the memory that it uses.
struct Measured {
    unit: Box<dyn Unit>,
    memory: Grant,
}

/// What a task returns: the unit, and the outcome of its last step.
type Outcome = Result<(Measured, Result<()>)>;

impl Measured {
    fn measure(&mut self) {
        self.memory.resize(self.unit.memory_bytes());
    }

    fn add(mut self, batches: Vec<(SinkBatch, Grant)>) -> Result<Self> {
        for (batch, _memory) in batches {
            self.unit.add(&batch)?;
            self.measure();
        }
        Ok(self)
    }

    async fn encode(mut self, extent: Extent) -> Outcome {
        let done = self.unit.encode(&extent).await;
        self.measure();
        Ok((self, done))
    }

    async fn commit(mut self) -> Outcome {
        let done = self.unit.commit().await;
        Ok((self, done))
    }
}

impl Lane {
    /// Opens a lane for an empty unit. Its memory is charged to `account`.
    pub(super) fn new(unit: Box<dyn Unit>, account: &Account) -> Self {
        Self {
            extent: Arc::default(),
            since: Instant::now(),
            batches: None,
            work: None,
            unit: Some(Measured { unit, memory: account.hold(0) }),
            is_encoded: false,
        }
    }

    /// When it began to delay other units: when it was closed, or when its turn came.
    pub(super) fn since(&self) -> Instant {
        self.since
    }

    /// `None` until it is closed.
    pub(super) fn extent(&self) -> Option<&Extent> {
        self.extent.get()
    }

    /// Call this when all units before it are committed.
    pub(super) fn start_turn(&mut self) {
        self.since = Instant::now();
    }

    /// Adds changes, with the memory that they use until the unit has taken them. Waits while too
    /// many are pending.
    pub(super) async fn add(&mut self, batch: SinkBatch, memory: Grant) {
        if let Some(unit) = self.unit.take() {
            let (batches, incoming) = channel(WAITING_MAX);
            let extent = Arc::clone(&self.extent);
            self.work = Some(OwnedTask::spawn(prepare(unit, incoming, extent)));
            self.batches = Some(batches);
        }
        if let Some(batches) = &self.batches {
            // If the task has failed, `work` returns its error.
            drop(batches.send((batch, memory)).await);
        }
    }

    /// Accepts no more changes. Work on the unit continues.
    pub(super) fn close(&mut self, extent: Extent) {
        self.extent.get_or_init(|| extent);
        (self.since, self.batches) = (Instant::now(), None);
    }

    /// Commits the unit, and returns the last sequence that the target then has. Dropping the call
    /// changes nothing; after `Unavailable` it may be repeated.
    pub(super) async fn commit(&mut self) -> Result<Sequence> {
        let extent = self.extent.get().cloned().unwrap_or_default();
        if extent.upto == extent.before {
            // It contains no changes. Losing progress only means that this stretch of the source is
            // read again, with nothing in it.
            return Ok(extent.upto);
        }
        if !self.is_encoded {
            let copy = extent.clone();
            self.work(|unit| unit.encode(copy)).await?;
            self.is_encoded = true;
        }
        self.work(Measured::commit).await?;
        Ok(extent.upto)
    }

    /// Waits for the current task, or starts one if there is none.
    async fn work<F: Future<Output = Outcome> + Send + 'static>(
        &mut self,
        start: impl FnOnce(Measured) -> F,
    ) -> Result<()> {
        if let Some(unit) = self.unit.take() {
            self.work = Some(OwnedTask::spawn(start(unit)));
        }
        let work = self.work.as_mut().ok_or_else(|| unfinished(SYSTEM))?;
        let outcome = work.await;
        self.work = None;
        let (unit, done) = outcome.map_err(|_| unfinished(SYSTEM))??;
        self.unit = Some(unit);
        done
    }
}

/// Adds incoming batches, and encodes the unit when it is closed.
async fn prepare(
    mut unit: Measured,
    mut incoming: Receiver<(SinkBatch, Grant)>,
    extent: Arc<OnceLock<Extent>>,
) -> Outcome {
    let mut pending = Vec::new();
    while incoming.recv_many(&mut pending, WAITING_MAX).await > 0 {
        let batches = std::mem::take(&mut pending);
        unit = compute(SYSTEM, move || unit.add(batches)).await?;
    }
    let extent = extent.get().cloned().ok_or_else(|| unfinished(SYSTEM))?;
    unit.encode(extent).await
}
