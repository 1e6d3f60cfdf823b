//! The delivery path from a shard's log to a sink's target.
//!
//! ```text
//!   frames ── order ── parking ── stages ── unit ┄ encode ┐
//!                                           unit ┄ encode ┼── commit, in order ── checkpoint
//!                                           unit ┄ add ───┘
//! ```
//!
//! [`order`] skips what the target has, and refuses holes that are not recorded losses. [`Parking`]
//! takes out dead letters, and puts replayed ones in. [`stage`]s
//! may drop, alter or add changes. The result is gathered into units up to the sink's limits.
//! Several units are prepared at a time, each in a `lane` of its own, and committed in the order of
//! their sequences. A checkpoint advances only by what was committed.
//!
//! Nothing here knows about clusters, shards or kinds of sinks: a writer feeds a delivery, and
//! reports the results.

mod gate;
mod lane;
pub mod order;
mod parking;
mod pieces;
pub mod stage;
#[cfg(test)]
pub(crate) mod test_driver;
mod window;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::pending;
use std::sync::Arc;

use tidegate_proto::v1::{ChangeBatch, Progress};
use tidegate_proto::{Frame, Sequence, absorb};
use tokio::time::Instant;

pub use self::gate::Gate;
use self::lane::Lane;
use self::order::Order;
pub use self::parking::{Decisions, Ledger, Parking};
use self::pieces::Piece;
pub use self::pieces::letter_at;
use self::stage::Stages;
pub use self::window::{Added, Window};
use crate::error::{Refusal, Result};
use crate::memory::Account;
use crate::schema::Schemas;
use crate::sinks::{Extent, Limits, Sink, SinkBatch, memory_of};

/// Most units that are closed and not committed yet, besides the one that is being filled.
const CLOSED_MAX: usize = 2;

/// Where a delivery starts.
#[derive(Clone, Debug, Default)]
pub struct Start {
    /// The last sequence that no longer needs delivery.
    pub after: Sequence,
    /// The last sequence that the target has; less than `after` if it never gets the ones in
    /// between.
    pub has: Sequence,
    /// Number of changes that the target has.
    pub records: u64,
    /// The shard's complete progress at `after`.
    pub progress: Progress,
    /// The changes between `has` and the first new one are a recorded loss.
    pub lacks: bool,
}

/// Delivers the changes of one shard to one sink.
pub struct Delivery {
    sink: Box<dyn Sink>,
    limits: Limits,
    memory: Account,
    stages: Stages,
    schemas: Arc<Schemas>,
    order: Order,
    /// The shard's progress after the last batch that was taken.
    progress: Arc<Progress>,
    /// Where the target will be once everything taken is committed, except for progress.
    extent: Extent,
    open: Option<Open>,
    full: VecDeque<Lane>,
    /// What the taken batches add to the checkpoint once they are committed.
    window: Window,
    /// `None` without windows.
    gate: Option<Gate>,
    parking: Option<Box<Parking>>,
}

/// The unit that is being filled, or progress that waits for one.
struct Open {
    lane: Lane,
    bytes: u64,
    changes: u64,
    collections: BTreeSet<String>,
    due: Instant,
    /// When its first batch was captured.
    captured_ms: i64,
}

/// The target has everything up to a sequence.
#[derive(Clone, Debug)]
pub struct Delivered {
    /// That sequence.
    pub upto: Sequence,
    /// What was added since the previous report.
    pub added: Added,
}

impl Delivery {
    /// Delivers to `sink`, which was just opened. Data in progress is charged to `memory`.
    #[must_use]
    pub fn new(sink: Box<dyn Sink>, stages: Stages, start: Start, memory: Account) -> Self {
        let Start { after, has, records, progress, lacks } = start;
        let extent = Extent { before: has, lost: has, upto: has, records, ..Extent::default() };
        Self {
            limits: sink.limits(),
            sink,
            memory,
            stages,
            schemas: Arc::default(),
            order: Order::starting_after(after, has, lacks),
            progress: Arc::new(progress),
            extent,
            open: None,
            full: VecDeque::new(),
            window: Window::default(),
            gate: None,
            parking: None,
        }
    }

    /// Uses the export's schemas and its contract. Without them, it learns schemas by itself.
    #[must_use]
    pub fn with_schemas(self, schemas: Arc<Schemas>) -> Self {
        Self { schemas, ..self }
    }

    /// Parks and replays dead letters. Every export with transforms needs this.
    #[must_use]
    pub fn with_parking(self, parking: Parking) -> Self {
        Self { parking: Some(parking.into()), ..self }
    }

    /// Parks what the sink has refused. Start a new delivery then.
    ///
    /// # Errors
    ///
    /// Those of [`Ledger::record`].
    pub async fn park(&mut self, refusals: &[Refusal]) -> Result<()> {
        let Some(parking) = &mut self.parking else { return Ok(()) };
        parking.park(refusals).await
    }

    /// Whether the change at this sequence, which is not committed yet, replays a dead letter.
    #[must_use]
    pub fn is_replay(&self, sequence: u64) -> bool {
        self.parking.as_ref().is_some_and(|parking| parking.is_replay(sequence))
    }

    /// From now on, commits only what `gate` lets pass.
    pub fn set_gate(&mut self, gate: Gate) {
        let was_held = !self.can_commit();
        self.gate = Some(gate);
        if let Some(next) = self.full.front_mut().filter(|_| was_held) {
            next.start_turn();
        }
        self.close_at_end_of_window();
    }

    /// Whether there is a closed unit whose turn it is.
    #[must_use]
    pub fn can_commit(&self) -> bool {
        let passes =
            |lane: &Lane| self.gate.zip(lane.extent()).is_none_or(|(gate, it)| gate.passes(it));
        self.full.front().is_some_and(passes)
    }

    /// No batch may follow to show where the window ends.
    fn close_at_end_of_window(&mut self) {
        if self.gate.is_some_and(|gate| gate.sealed == self.order.last()) {
            self.close();
        }
    }

    /// Whether units end only where the log says, so that they are the same each time.
    fn repeats(&self) -> bool {
        self.gate.is_some() && self.sink.is_repeatable()
    }

    /// Whether the open unit must end before a batch with this progress.
    fn ends_before(&self, delta: &Progress, captured_ms: i64) -> bool {
        let cut = |progress: &Progress| progress.cut.as_ref().map(|mark| mark.cut);
        let is_late = |open: &Open| {
            let waited = u128::try_from(captured_ms.saturating_sub(open.captured_ms));
            waited.is_ok_and(|ms| ms >= self.limits.delay.as_millis())
        };
        cut(delta).is_some_and(|it| Some(it) != cut(&self.progress))
            || (self.repeats() && self.open.as_ref().is_some_and(is_late))
    }

    /// Whether a frame can be taken now; if not, wait for [`Delivery::next`].
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.full.len() < CLOSED_MAX
    }

    /// Whether there is memory for `frame`. If not, closes the current unit early, so that its
    /// memory is freed.
    pub fn fits(&mut self, frame: &Frame) -> bool {
        let fits = self.memory.has_room(memory_of(frame));
        if !fits && self.full.is_empty() {
            self.close();
        }
        fits
    }

    /// Takes the next frame, without the changes that the target already has.
    ///
    /// # Errors
    ///
    /// `Corrupt` if it does not decode or leaves a hole; errors of stages. `Rejected` if the
    /// export's contract pauses at it, or at a limit of dead letters: what was taken before can still be committed then.
    pub async fn take(&mut self, frame: &Frame) -> Result<()> {
        let mut decoded = frame.decode()?;
        let delta = decoded.progress.take().unwrap_or_default();
        let (rewound, captured_ms) = (decoded.rewound.is_some(), decoded.captured_ms);
        let batches = self.batches_of(frame, decoded).await?;
        let admitted = self.order.admit(frame.first(), frame.last(), rewound)?;
        if self.ends_before(&delta, captured_ms) {
            self.close();
        }
        absorb(Arc::make_mut(&mut self.progress), &delta);
        let mut added = Added {
            progress: delta,
            bytes: frame.bytes().len() as u64,
            captured_ms,
            ..Added::default()
        };
        if let Some(lost) = admitted.lost {
            // A unit may have a hole before it, but not inside.
            self.close();
            self.extent.lost = lost;
        }
        self.open(captured_ms);
        if admitted.is_new {
            let changes = || batches.iter().flat_map(|it| &it.batch.changes);
            added.records = changes().count() as u64;
            added.committed_ms = changes().map(|it| it.committed_ms).max().unwrap_or(0);
            self.gather(batches, frame, &added).await;
        }
        self.window.push(self.order.last(), added);
        self.close_at_end_of_window();
        Ok(())
    }

    /// What the sink gets of a frame. What it does not get is on record when this returns.
    async fn batches_of(&mut self, frame: &Frame, decoded: ChangeBatch) -> Result<Vec<SinkBatch>> {
        let known = self.order.last();
        let pieces = match &mut self.parking {
            _ if frame.last() <= known || frame.count() == 0 => return Ok(Vec::new()),
            Some(parking) => {
                parking.refresh(!self.sink.holds_state());
                parking.mender.pieces(frame, decoded).await?
            }
            None => vec![Piece { batch: SinkBatch::new(frame, decoded)?, letter: None }],
        };
        let mut batches = Vec::new();
        for mut piece in pieces {
            piece.batch.skip(known);
            let misfits;
            (piece.batch, misfits) = self.with_contract(piece.batch).await?;
            if let Some(parking) = &mut self.parking {
                parking.sift(&mut piece, misfits)?;
            }
            batches.push(self.stages.apply(piece.batch)?);
        }
        if let Some(parking) = &mut self.parking {
            parking.record().await?;
        }
        Ok(batches)
    }

    /// Adds its schemas if they are needed. Also returns what the contract parks of it.
    async fn with_contract(
        &mut self,
        batch: SinkBatch,
    ) -> Result<(SinkBatch, BTreeMap<usize, String>)> {
        let forbids = self.schemas.forbids();
        if !forbids && !self.sink.needs_schemas() {
            return Ok((batch, BTreeMap::new()));
        }
        let (schemas, first) =
            (self.schemas.of(&batch.batch).await?, Sequence(batch.place(0).sequence));
        let misfits =
            forbids.then(|| self.schemas.enforce(&batch.batch, &schemas, first)).transpose()?;
        Ok((batch.with_schemas(schemas), misfits.unwrap_or_default()))
    }

    /// The unit that is being filled; opened if there is none.
    fn open(&mut self, captured_ms: i64) -> &mut Open {
        let (sink, delay, memory) = (&self.sink, self.limits.delay, &self.memory);
        self.open.get_or_insert_with(|| Open {
            lane: Lane::new(sink.unit(), memory),
            bytes: 0,
            changes: 0,
            collections: BTreeSet::new(),
            due: Instant::now() + delay,
            captured_ms,
        })
    }

    async fn gather(&mut self, batches: Vec<SinkBatch>, frame: &Frame, added: &Added) {
        let (limits, account) = (self.limits, self.memory.clone());
        self.extent.upto = self.order.forwarded();
        self.extent.records += added.records;
        let open = self.open(added.captured_ms);
        open.bytes += u64::from(frame.raw_bytes());
        open.changes += added.records;
        for batch in batches {
            let new = batch.batch.collections.iter().filter(|it| !open.collections.contains(*it));
            open.collections.extend(new.cloned().collect::<Vec<_>>());
            let memory = account.hold(batch.memory_bytes());
            open.lane.add(batch, memory).await;
        }
        let is_full = open.bytes >= limits.bytes
            || open.changes >= limits.changes
            || open.collections.len() >= limits.collections;
        if is_full {
            self.close();
        }
    }

    /// When to call [`Delivery::close`]; `None` if nothing is waiting, or if there is no room to
    /// close another unit.
    #[must_use]
    pub fn due(&self) -> Option<Instant> {
        self.open.as_ref().filter(|_| self.has_room() && !self.repeats()).map(|open| open.due)
    }

    /// Since when the oldest closed unit has been delaying others; `None` if there is none.
    #[must_use]
    pub fn since(&self) -> Option<Instant> {
        self.full.front().filter(|_| self.can_commit()).map(Lane::since)
    }

    /// Closes the current unit, so that it is committed as soon as its turn comes.
    pub fn close(&mut self) {
        let Some(Open { mut lane, .. }) = self.open.take() else { return };
        self.extent.progress = Arc::clone(&self.progress);
        lane.close(self.extent.clone());
        let upto = self.extent.upto;
        (self.extent.before, self.extent.lost) = (upto, upto);
        self.full.push_back(lane);
    }

    /// Call this before the last commits. What is not committed is left to the next owner.
    pub fn wind_down(&mut self) {
        if !self.repeats() {
            self.close();
        }
    }

    /// Whether everything taken is committed.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.open.is_none() && self.full.is_empty()
    }

    /// Waits until the oldest closed unit is committed; forever unless [`Delivery::can_commit`].
    /// Dropping the call loses nothing.
    ///
    /// # Errors
    ///
    /// Errors of the sink. After `Unavailable`, the next call may try the same unit again; a
    /// node starts a new delivery instead.
    pub async fn next(&mut self) -> Result<Delivered> {
        let can_commit = self.can_commit();
        let Some(lane) = self.full.front_mut().filter(|_| can_commit) else {
            return pending().await;
        };
        let upto = lane.commit().await?;
        self.full.pop_front();
        if let Some(parking) = &mut self.parking {
            parking.committed(upto.0);
        }
        if let Some(next) = self.full.front_mut() {
            next.start_turn();
        }
        let (upto, added) = self.window.durable(upto).unwrap_or((upto, Added::default()));
        Ok(Delivered { upto, added })
    }
}

#[cfg(test)]
mod tests;
