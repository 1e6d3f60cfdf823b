//! A shard's changes: a dump if one is needed, then the commands.
//!
//! ```text
//!   position  ?                                      ID:BYTES:DB
//!             Announced ─► Dump ─► Sweep ─► Finish ─► Commands ◄──► Flush
//!                 ▲                                      │
//!                 └────────── Restart ◄──────────────────┘  two databases were swapped
//! ```
//!
//! Other commands that are not computed have their keys read back: see `read_back`, or `cluster`.
//!
//! A row of the dump is only a change if it differs from the captured document. Captured keys that
//! are not in the dump are deleted. So the changes lead from the captured state to that of the
//! primary, the first time as well as after a loss. While the position is `?`, a failure restarts
//! all of this.

mod backlog;
mod commands;
mod resync;
mod scan;
mod throttle;
mod uncomputed;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use backlog::Backlog;
use resync::Resync;
use throttle::Throttle;
use tidegate_proto::BatchBuilder;
use tidegate_proto::v1::GapKind;
use tokio::time::Instant;
use tonic::async_trait;

use super::check;
use super::cluster::Gate;
use super::config::RedisConfig;
use super::document;
use super::dumps::Dumps;
use super::keyspace::Keyspace;
use super::link::{Answer, Link};
use super::position::{Offset, Position};
use super::read_back::ReadBack;
use super::resp::RawCommand;
use crate::error::{Error, ErrorKind, Result};
use crate::sources::{Captured, ChangeStream, Loss, Read};

/// An open stream.
pub(super) struct RedisStream {
    link: Link,
    keys: Keyspace,
    phase: Phase,
    /// The position after all returned changes.
    position: Position,
    /// How many buffered bytes are needed to continue: the minimum, and a better number.
    wanted: (usize, usize),
    losses: Vec<Loss>,
    address: String,
    dumps: Arc<Dumps>,
    backlog: Backlog,
    now_ms: fn() -> i64,
    /// Set if the primary is part of a cluster.
    gate: Option<Gate>,
    /// Not used in a cluster.
    read_back: ReadBack,
    /// The position to take once all queued keys are read, if they did not fit into a batch.
    deferred_position: Option<Position>,
    throttle: Throttle,
    /// The primary has requested an acknowledgement of the current position.
    ack_requested: bool,
    /// A command that was parsed but not applied yet.
    next_command: Option<RawCommand>,
}

/// What a stream needs besides its configuration and position.
pub(super) struct StreamContext {
    /// Shared by all streams of a source.
    pub(super) dumps: Arc<Dumps>,
    /// Whether a key is omitted because the user may not read it.
    pub(super) read_denied: Arc<AtomicBool>,
    pub(super) now_ms: fn() -> i64,
    /// For a primary of a cluster.
    pub(super) gate: Option<Gate>,
}

/// The current phase of a stream.
enum Phase {
    Resync(Resync),
    Commands(Offset),
    Flush(Flush),
    /// Everything must be read again, over a new link; says why.
    Restart(String),
}

/// A deletion of many keys, page by page.
struct Flush {
    /// The database to delete; `None` for all of them.
    db: Option<u32>,
    /// Only keys of this slot of a cluster, if set.
    slot: Option<u16>,
    /// Keys up to this one have been processed.
    upto: (String, Vec<u8>),
    /// The stream's position after the deletion.
    then: Offset,
}

impl RedisStream {
    pub(super) async fn open(
        config: &RedisConfig,
        position: Position,
        captured: Arc<dyn Captured>,
        context: StreamContext,
    ) -> Result<Self> {
        let StreamContext { dumps, read_denied, now_ms, gate } = context;
        let (server, address) = (check::describe(config).await?, config.address()?);
        if server.cluster && gate.is_none() {
            let why = "redis: the server is part of a cluster by now: delete the export and create \
                       it again to read the whole cluster";
            return Err(Error::new(ErrorKind::Config, why));
        }
        let known = captured.known()?;
        let at = match &position {
            Position::At(at) if known.whole && known.exact => Some(at),
            Position::At(_) | Position::NeedsDump => None,
        };
        if at.is_none() {
            dumps.may_begin(&address)?;
        }
        let (link, answer) = connect(config, at).await?;
        let mut read_back = ReadBack::new(config, server.major, read_denied);
        let (phase, position, loss) = match answer {
            Answer::Continues(id) => {
                let at = continued(at, id);
                if at.ahead {
                    read_back.assume_ahead_until(server.offset);
                }
                dumps.finish(&address);
                (Phase::Commands(at.clone()), Position::At(at), None)
            }
            Answer::Dump(then) => {
                dumps.begin(&address, server.keys);
                let loss = loss(at, &position, &then, known.whole);
                (Phase::Resync(Resync::begin(then, &*captured)?), Position::NeedsDump, loss)
            }
        };
        Ok(Self {
            link,
            keys: Keyspace::new(captured, config.tell_inserts),
            phase,
            position,
            wanted: (1, 1),
            losses: loss.into_iter().collect(),
            address,
            dumps,
            backlog: Backlog::new(server.backlog_bytes),
            now_ms,
            gate,
            read_back,
            deferred_position: None,
            throttle: Throttle::default(),
            ack_requested: false,
            next_command: None,
        })
    }

    /// The position after all returned changes.
    pub(super) fn position(&self) -> &Position {
        &self.position
    }

    /// Whether changes wait for the next batch.
    pub(super) fn has_queued_changes(&self) -> bool {
        self.keys.queued() > 0
    }

    /// Whether a dump is being read.
    pub(super) fn is_resyncing(&self) -> bool {
        matches!(self.phase, Phase::Resync(_))
    }

    /// Whether it has work to do even if no more of the stream arrives.
    pub(super) fn is_working(&self) -> bool {
        matches!(self.phase, Phase::Resync(_) | Phase::Flush(_))
    }

    /// Clears cached values, which may be outdated. Only allowed when all changes are spooled.
    pub(super) fn clear_cache(&mut self) {
        self.keys.clear_cache();
    }

    /// Waits up to `wait` for more of the stream.
    pub(super) async fn arrives(&mut self, wait: Duration) -> Result<bool> {
        self.link.receive(wait).await
    }

    /// The gate, and the offset up to which the stream was received.
    pub(super) fn gate(&mut self) -> Option<(&mut Gate, u64)> {
        let received = match &self.phase {
            Phase::Commands(at) => {
                let next_command = self.next_command.as_ref().map_or(0, RawCommand::bytes);
                at.bytes.saturating_add(next_command).saturating_add(self.link.buffer.len() as u64)
            }
            Phase::Resync(_) | Phase::Flush(_) | Phase::Restart(_) => 0,
        };
        Some((self.gate.as_mut()?, received))
    }

    /// Whether so many keys wait to be read that the stream must pause.
    fn is_full(&self) -> bool {
        self.gate.as_ref().map_or_else(|| self.read_back.is_full(), Gate::is_full)
    }

    /// Whether keys wait to be read.
    fn has_queued_keys(&self) -> bool {
        self.gate.as_ref().map_or_else(|| self.read_back.has_queued(), Gate::has_queued)
    }

    /// Deletes a captured key that this primary does not have, unless another one may have it.
    fn sweep_key(&mut self, collection: String, key: Vec<u8>) -> Result<()> {
        if let Some(gate) = &self.gate {
            let admitted = document::redis_key(&key).map(|key| gate.admits_row(0, &key));
            if !admitted.transpose()?.unwrap_or(false) {
                return Ok(());
            }
        }
        self.keys.delete_captured(collection, key);
        Ok(())
    }

    /// All returned changes are spooled.
    fn spooled(&mut self) {
        self.keys.spooled();
        if let Position::At(at) = &self.position {
            self.link.acknowledge(at.bytes);
            self.backlog.read_to(at.bytes, Instant::now());
            if std::mem::take(&mut self.ack_requested) {
                self.link.acknowledge_now();
            }
        }
    }

    /// Waits up to `wait` for the wanted bytes. False if there are too few to continue.
    async fn receive(&mut self, wait: Duration) -> Result<bool> {
        let until = Instant::now() + wait;
        while self.link.buffer.len() < self.wanted.1 {
            let left = until.saturating_duration_since(Instant::now());
            if !self.link.receive(left).await? {
                break;
            }
        }
        Ok(self.link.buffer.len() >= self.wanted.0)
    }
}

/// The offset `at` in the primary's current history.
fn continued(at: Option<&Offset>, id: Arc<str>) -> Offset {
    if at.is_some_and(|at| at.id != id) {
        tracing::info!("the primary was replaced; the stream continues");
    }
    let at = at.map_or_else(|| Offset::new(Arc::clone(&id), 0, 0), Offset::clone);
    Offset { id, ..at }
}

/// Asks the primary to continue after `at`, or for a dump.
async fn connect(config: &RedisConfig, at: Option<&Offset>) -> Result<(Link, Answer)> {
    let opened = Link::open(config, at).await?;
    match (&opened.1, at) {
        // Values that are ahead of `at` may exist only in the history of the previous primary.
        (Answer::Continues(id), Some(at)) if at.ahead && at.id != *id => {
            Link::open(config, None).await
        }
        _ => Ok(opened),
    }
}

/// The loss if a dump that ends at `then` follows `position`. `at` is the offset after which the
/// stream was to continue. `whole`: the index has all captured keys.
fn loss(at: Option<&Offset>, position: &Position, then: &Offset, whole: bool) -> Option<Loss> {
    let (kind, detail, mended) = match (at, position) {
        (Some(at), _) if at.id == then.id => (GapKind::Trimmed, trimmed(at), REREAD),
        (Some(at), _) => (GapKind::Recreated, recreated(at, then), REREAD),
        (None, _) if !whole => (GapKind::Trimmed, partial(position, then), ""),
        (None, Position::At(at)) => (GapKind::Reread, inexact(at), REREAD),
        (None, Position::NeedsDump) => return None,
    };
    Some(Loss { kind, detail, mended: mended.to_owned() })
}

const PARTIAL: &str = "this node's copy of the spool lacks older keys: those deleted while the \
                       shard changed its owner may remain at sinks; everything else was read again";

fn partial(position: &Position, then: &Offset) -> String {
    match position {
        Position::At(at) => format!("{PARTIAL} (byte {} of {})", at.bytes, at.id),
        // No offset here: further dumps must report the same loss.
        Position::NeedsDump => format!("{PARTIAL} (a dump of {})", then.id),
    }
}

fn inexact(at: &Offset) -> String {
    let (bytes, id) = (at.bytes, &at.id);
    format!("this node does not know what all keys held at byte {bytes} of {id}")
}

/// How all other losses are repaired.
const REREAD: &str = "everything was read again and compared, deletes included";

fn trimmed(at: &Offset) -> String {
    let bytes = at.bytes;
    format!(
        "the primary's backlog no longer reaches back to byte {bytes}; raise repl-backlog-size there"
    )
}

fn recreated(at: &Offset, then: &Offset) -> String {
    format!("the primary has another history ({} instead of {})", then.id, at.id)
}

#[async_trait]
impl ChangeStream for RedisStream {
    async fn read(
        &mut self,
        out: &mut BatchBuilder,
        bytes_max: usize,
        wait: Duration,
    ) -> Result<Read> {
        self.spooled();
        if !self.losses.is_empty() {
            if let Phase::Restart(_) = self.phase {
                (self.position, self.deferred_position) = (Position::NeedsDump, None);
            }
            let losses = std::mem::take(&mut self.losses);
            return Ok(Read { position: self.position.encode(), losses, ..Read::default() });
        }
        let before = self.position.clone();
        // The changes of one command or page may exceed a batch.
        let drained = self.keys.drain_into(out, bytes_max);
        // Everything except commands requires that all earlier changes are spooled.
        if drained && (out.is_empty() || matches!(self.phase, Phase::Commands(_))) {
            match &self.phase {
                _ if self.deferred_position.is_some() => self.catch_up(out).await?,
                Phase::Commands(_) => self.commands(out, bytes_max, wait).await?,
                Phase::Resync(_) => self.resync(out, bytes_max, wait).await?,
                Phase::Flush(_) => self.flush(out, bytes_max)?,
                Phase::Restart(why) => {
                    let why = format!("redis: {why}; everything is read again");
                    return Err(Error::new(ErrorKind::Unavailable, why));
                }
            }
        }
        let moved = self.position != before || !out.is_empty();
        let position = if moved { self.position.encode() } else { bytes::Bytes::new() };
        Ok(Read { position, ..Read::default() })
    }

    fn passed(&self, seen: &[u8]) -> bool {
        let seen = str::from_utf8(seen).ok().and_then(|it| it.parse::<u64>().ok());
        let is_there = matches!(&self.position, Position::At(at) if Some(at.bytes) >= seen);
        is_there && !self.has_queued_changes() && !self.has_queued_keys()
    }

    fn mends(&self) -> bool {
        self.position == Position::NeedsDump
    }

    fn kept_until_ms(&self) -> Option<i64> {
        let lasts_ms = i64::try_from(self.backlog.lasts()?.as_millis()).ok()?;
        Some((self.now_ms)().saturating_add(lasts_ms))
    }
}
