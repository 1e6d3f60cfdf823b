//! Reads the streams of all primaries in turn, and reads back keys that move between them.

mod back;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use back::Audit;
use bytes::Bytes;
use tidegate_proto::BatchBuilder;
use tokio::time::Instant;
use tonic::async_trait;

use super::KnownNodes;
use super::gate::{Gate, Membership};
use super::plan::{Planned, plan};
use super::position::{ClusterPosition, PrimaryPosition, text};
use super::slice::IndexSlice;
use super::slot_table::SlotTable;
use crate::error::{Error, ErrorKind, Result};
use crate::kit::clock;
use crate::sources::redis::config::RedisConfig;
use crate::sources::redis::dumps::Dumps;
use crate::sources::redis::keyspace::Keyspace;
use crate::sources::redis::position::Position;
use crate::sources::redis::stream::{RedisStream, StreamContext};
use crate::sources::{Captured, ChangeStream, Loss, Read};

/// How often the primaries are asked for their slots, normally and while slots are open.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
const REFRESH_INTERVAL_OPEN: Duration = Duration::from_millis(100);
/// How long to wait for other streams while one reads a dump or deletes keys.
const WORK_PAUSE: Duration = Duration::from_millis(2);

/// An open stream.
pub(in crate::sources::redis) struct ClusterStream {
    members: Vec<Member>,
    slot_table: Arc<Mutex<SlotTable>>,
    /// The keys that are read back.
    keys: Keyspace,
    /// Keys were read back, so the cached values of the streams are outdated.
    outdated: bool,
    /// The member to read next.
    next: usize,
    refresh_due: Instant,
    audit: Option<Audit>,
    last_position: Bytes,
}

/// A primary.
struct Member {
    id: String,
    stream: RedisStream,
    /// Its stable slots, as formatted in the position.
    slots: String,
}

/// The cluster's configuration, and what its streams share.
pub(in crate::sources::redis) struct ClusterContext<'a> {
    pub(in crate::sources::redis) config: &'a RedisConfig,
    pub(in crate::sources::redis) known_nodes: &'a KnownNodes,
    pub(in crate::sources::redis) dumps: &'a Arc<Dumps>,
}

/// A gate to each of the primaries.
async fn connect(
    config: &RedisConfig,
    planned: &[Planned],
    slot_table: &Arc<Mutex<SlotTable>>,
) -> Result<Vec<Gate>> {
    let ids: Arc<[String]> = planned.iter().map(|it| it.id.clone()).collect();
    let mut gates = Vec::new();
    for (member, it) in planned.iter().enumerate() {
        let membership =
            Membership { slot_table: Arc::clone(slot_table), member, ids: Arc::clone(&ids) };
        let mut gate = Gate::connect(&config.at(&it.address), membership).await?;
        gate.refresh_slots(0).await?;
        gates.push(gate);
    }
    Ok(gates)
}

impl ClusterStream {
    pub(in crate::sources::redis) async fn open(
        context: ClusterContext<'_>,
        ClusterPosition(positions): ClusterPosition,
        captured: Arc<dyn Captured>,
    ) -> Result<Self> {
        let nodes = super::nodes(context.config, context.known_nodes).await?;
        let planned = plan(&positions, &nodes).map_err(|address| {
            let why = format!("redis at {address} is down, and no replica has taken over yet");
            Error::new(ErrorKind::Unavailable, why)
        })?;
        if planned.is_empty() {
            let why = "redis: no primary of the cluster has slots";
            return Err(Error::new(ErrorKind::Unavailable, why));
        }
        let position_of = |planned: &Planned| planned.position.map(|number| &positions[number]);
        may_begin(context.dumps, &planned, &positions)?;
        let stable: Vec<Option<&PrimaryPosition>> = planned.iter().map(position_of).collect();
        let slot_table = Arc::new(Mutex::new(SlotTable::new(&stable)));
        let gates = connect(context.config, &planned, &slot_table).await?;
        if positions.is_empty() {
            locked(&slot_table).begin();
        }
        captured.clear_marks()?;
        let resyncs = Arc::new(AtomicUsize::new(0));
        let mut members = Vec::new();
        for (member, (gate, it)) in gates.into_iter().zip(&planned).enumerate() {
            let (index, slot_table) = (Arc::clone(&captured), Arc::clone(&slot_table));
            let dumps = Arc::clone(&resyncs);
            let slice = IndexSlice { index, slot_table, member, dumps };
            let config = context.config.at(&it.address);
            let position = position_of(it).map_or(Position::NeedsDump, |it| it.at.clone());
            let (dumps, read_denied) = (Arc::clone(context.dumps), Arc::<AtomicBool>::default());
            let stream_context =
                StreamContext { dumps, read_denied, now_ms: clock::now_ms, gate: Some(gate) };
            let slice = Arc::new(slice);
            let stream = RedisStream::open(&config, position, slice, stream_context).await?;
            members.push(Member { id: it.id.clone(), stream, slots: String::new() });
        }
        let resync = members.iter().filter(|member| member.stream.is_resyncing()).count();
        resyncs.store(resync, Ordering::Release);
        let left = left(&positions, &planned);
        let (primaries, left_count) = (members.len(), left.len());
        tracing::info!(primaries, dumps = resync, left = left_count, "reading a cluster");
        let audits = !positions.is_empty() && locked(&slot_table).open_slots() > 0;
        let audit = audits.then(|| Audit { upto: (String::new(), Vec::new()), left });
        // Only upserts: whether a key that is read back existed before may depend on another
        // stream.
        let keys = Keyspace::new(captured, false);
        let (refresh_due, last_position) = (Instant::now(), Bytes::new());
        Ok(Self {
            members,
            slot_table,
            keys,
            outdated: false,
            next: 0,
            refresh_due,
            audit,
            last_position,
        })
    }

    fn slot_table(&self) -> MutexGuard<'_, SlotTable> {
        locked(&self.slot_table)
    }

    /// Whether computed changes wait for the next batch.
    fn has_queued_changes(&self) -> bool {
        self.members.iter().any(|member| member.stream.has_queued_changes())
    }

    /// Asks all primaries for their slots, if that is due.
    async fn refresh_slots(&mut self) -> Result<()> {
        if Instant::now() < self.refresh_due {
            return Ok(());
        }
        for member in &mut self.members {
            if let Some((gate, received)) = member.stream.gate() {
                gate.refresh_slots(received).await?;
            }
        }
        // First, the audit must have processed the captured keys of open slots.
        if self.audit.is_none() && self.slot_table().may_close() {
            self.close().await?;
        }
        let open = self.slot_table().open_slots() > 0;
        self.refresh_due =
            Instant::now() + if open { REFRESH_INTERVAL_OPEN } else { REFRESH_INTERVAL };
        Ok(())
    }

    /// Closes slots that exactly one primary claims, from the current offsets of all streams.
    async fn close(&mut self) -> Result<()> {
        let mut until = Vec::new();
        for (gate, _) in self.members.iter_mut().filter_map(|member| member.stream.gate()) {
            until.push(gate.offset().await?);
        }
        self.slot_table().close(until);
        Ok(())
    }

    /// Updates the slots for the current positions. All returned changes are spooled.
    fn advance(&mut self) {
        if self.has_queued_changes() {
            return;
        }
        let bytes = |member: &Member| match member.stream.position() {
            Position::At(at) => Some(at.bytes),
            Position::NeedsDump => None,
        };
        let at: Vec<Option<u64>> = self.members.iter().map(bytes).collect();
        if self.slot_table().advance(&at) || std::mem::take(&mut self.outdated) {
            self.members.iter_mut().for_each(|member| member.stream.clear_cache());
        }
    }

    /// Reads the next stream that has changes. If they do not fit into the batch, the same stream
    /// is next.
    async fn step(&mut self, out: &mut BatchBuilder, bytes_max: usize) -> Result<Vec<Loss>> {
        for _ in 0..self.members.len() {
            let member = &mut self.members[self.next];
            let read = member.stream.read(out, bytes_max, Duration::ZERO).await?;
            if !member.stream.has_queued_changes() {
                self.next = (self.next + 1) % self.members.len();
            }
            let queued = self.slot_table().dirty() > 0;
            if !out.is_empty() || !read.losses.is_empty() || !read.position.is_empty() || queued {
                return Ok(read.losses);
            }
        }
        Ok(Vec::new())
    }

    fn position(&mut self) -> Bytes {
        if self.slot_table().take_changed() {
            for (number, member) in self.members.iter_mut().enumerate() {
                member.slots = locked(&self.slot_table).stable(number).to_string();
            }
        }
        let members = self
            .members
            .iter()
            .map(|member| (&*member.id, member.stream.position(), &*member.slots));
        let left = self.audit.iter().flat_map(|audit| &audit.left);
        let left = left.map(|position| (&*position.id, &Position::NeedsDump, ""));
        text(members.chain(left)).into()
    }

    /// Waits until more of any stream arrives.
    async fn wait(&mut self, wait: Duration) -> Result<()> {
        let arrivals = self.members.iter_mut().map(|it| Box::pin(it.stream.arrives(wait)));
        futures::future::select_all(arrivals).await.0.map(drop)
    }
}

fn locked(slot_table: &Mutex<SlotTable>) -> MutexGuard<'_, SlotTable> {
    slot_table.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Fails if any primary that needs a dump must still wait for it, so that none is dumped in vain.
fn may_begin(dumps: &Dumps, planned: &[Planned], positions: &[PrimaryPosition]) -> Result<()> {
    let addresses: Vec<String> = planned.iter().map(|it| it.address.clone()).collect();
    dumps.retain(&addresses);
    let continues = |it: &&Planned| {
        let position = it.position.and_then(|number| positions.get(number));
        position.is_some_and(|position| position.at != Position::NeedsDump)
    };
    planned.iter().filter(|it| !continues(it)).try_for_each(|it| dumps.may_begin(&it.address))
}

/// The positions that no primary continues from.
fn left(positions: &[PrimaryPosition], planned: &[Planned]) -> Vec<PrimaryPosition> {
    let left = |number: usize| planned.iter().all(|it| it.position != Some(number));
    let positions = positions.iter().enumerate().filter(|(number, _)| left(*number));
    positions.map(|(_, position)| position.clone()).collect()
}

#[async_trait]
impl ChangeStream for ClusterStream {
    async fn read(
        &mut self,
        out: &mut BatchBuilder,
        bytes_max: usize,
        wait: Duration,
    ) -> Result<Read> {
        // All returned changes are spooled.
        self.keys.clear_cache();
        let until = Instant::now() + wait;
        loop {
            self.refresh_slots().await?;
            self.advance();
            let losses = self.step(out, bytes_max).await?;
            if !self.has_queued_changes() {
                self.continue_audit()?;
            }
            self.read_back(out).await?;
            let position = self.position();
            let moved = position != self.last_position || !out.is_empty();
            let now = Instant::now();
            if moved || !losses.is_empty() || self.audit.is_some() || now >= until {
                self.last_position = position.clone();
                let position = if moved { position } else { Bytes::new() };
                return Ok(Read { position, losses, ..Read::default() });
            }
            let working = self.members.iter().any(|member| member.stream.is_working());
            let again = if working { now + WORK_PAUSE } else { self.refresh_due };
            self.wait(until.min(again).saturating_duration_since(now)).await?;
        }
    }

    fn passed(&self, seen: &[u8]) -> bool {
        let has_passed = |primary: &str| {
            let (id, offset) = primary.split_once('=').unwrap_or_default();
            self.members.iter().any(|it| it.id == id && it.stream.passed(offset.as_bytes()))
        };
        !self.mends() && String::from_utf8_lossy(seen).split(';').all(has_passed)
    }

    fn mends(&self) -> bool {
        let reads = self.members.iter().any(|member| member.stream.mends());
        // Values that are still pending are among the dirty keys.
        reads || self.audit.is_some() || self.slot_table().dirty() > 0
    }

    fn kept_until_ms(&self) -> Option<i64> {
        let each = self.members.iter().map(|member| member.stream.kept_until_ms());
        each.collect::<Option<Vec<_>>>()?.into_iter().min()
    }
}
