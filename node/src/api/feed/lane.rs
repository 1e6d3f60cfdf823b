//! One shard of one feed: fetches and filters its changes, and prepares them for sending.

use std::time::Duration;

use bytes::Bytes;
use tidegate_connectors::error::{ErrorKind, Result};
use tidegate_connectors::kit::backoff::Backoff;
use tidegate_proto::v1::{ChangeBatch, FeedFormat, GapKind, Rewound, ShardId, SubscribeResponse};
use tidegate_proto::{Frame, Sequence};
use tokio::sync::mpsc;

use crate::api::feed::condition::Condition;
use crate::api::feed::filter::Filter;
use crate::api::feed::json::{self, Origin};
use crate::api::feed::sealed::{Limit, SealedFetch};
use crate::api::feed::start::{Begin, Lane};
use crate::cluster::Control;
use crate::log::exchange::{Exchange, Fetch, Fetched};

/// How often to ask again for changes that are reported as no longer retained, before believing it.
const GONE_MAX: u32 = 20;
/// The most bytes of JSON in one response, unless a single change has more: by default, clients
/// accept 4 MiB.
const JSON_BYTES_MAX: usize = 1 << 20;

/// What one lane hands to the feed's stream.
#[derive(Debug, Default)]
pub(super) struct Portion {
    pub(super) lane: usize,
    pub(super) frames: Vec<Bytes>,
    pub(super) json: Vec<Bytes>,
    pub(super) sequence: Sequence,
    pub(super) stable: Sequence,
    pub(super) filtered: u64,
    /// Nothing of the shard is sent; see [`successors_retained`].
    pub(super) passed_over: bool,
}

impl Portion {
    /// Without a token.
    pub(super) fn into_response(self, shard: &str) -> SubscribeResponse {
        SubscribeResponse {
            shard: shard.to_owned(),
            frames: self.frames,
            json: self.json,
            sequence: self.sequence.0,
            stable: self.stable.0,
            filtered: self.filtered,
            ..SubscribeResponse::default()
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        let all = self.frames.iter().chain(&self.json);
        all.map(|bytes| bytes.len() as u64).sum()
    }
}

/// What all lanes of a feed share.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) exchange: Exchange,
    pub(super) control: Control,
    pub(super) export: String,
    pub(super) filter: Filter,
    pub(super) condition: Option<Condition>,
    pub(super) format: FeedFormat,
    pub(super) until_now: bool,
    /// Set if only sealed windows are sent.
    pub(super) limit: Option<Limit>,
}

/// How far a lane is.
#[derive(Debug)]
struct Cursor {
    /// The lane's number in its feed.
    lane: usize,
    after: Begin,
    /// A loss that no change has reported yet, as none after it has passed the filter.
    lost: Option<Rewound>,
}

/// Hands over one shard's portions until the feed ends, through changes of its owner. An error that
/// retries cannot fix is handed over last.
pub(super) async fn run(
    plan: Plan,
    number: usize,
    lane: Lane,
    portions: mpsc::Sender<Result<Portion>>,
) {
    let mut cursor = Cursor { lane: number, after: lane.from, lost: None };
    let mut patience = GONE_MAX;
    if cursor.after == Begin::Earliest && !successors_retained(&plan, &lane).await {
        let captured = plan.control.read(|state| state.shard(lane.shard)?.captured.clone());
        let sequence = captured.map_or(lane.captured, |at| Sequence(at.sequence));
        let (lane, stable, passed_over) = (number, sequence, true);
        let portion = Portion { lane, sequence, stable, passed_over, ..Portion::default() };
        drop(portions.send(Ok(portion)).await);
        return;
    }
    let mut backoff = backoff();
    loop {
        let error = match follow(&plan, &lane, &mut cursor, &portions).await {
            Ok(()) => return,
            Err(error) => error,
        };
        // What this node knows about the shard's copies may be slightly old.
        let doubtful = error.kind() == ErrorKind::Gone && patience > 0;
        patience -= u32::from(doubtful);
        if error.kind() != ErrorKind::Unavailable && !doubtful {
            drop(portions.send(Err(error)).await);
            return;
        }
        tracing::debug!(error = %error, shard = %lane.shard, "a feed has lost its shard's owner");
        tokio::time::sleep(backoff.wait()).await;
    }
}

fn backoff() -> Backoff {
    Backoff::new(Duration::from_millis(10), Duration::from_millis(100))
}

/// Whether the shard's successors are retained from their first changes. If not, a feed from the
/// earliest change skips this shard: there would be a hole after its changes.
async fn successors_retained(plan: &Plan, lane: &Lane) -> bool {
    for shard in &lane.successors {
        let (mut patience, mut backoff) = (GONE_MAX, backoff());
        while let Err(error) = plan.exchange.fetch(*shard, Sequence(0)).await {
            let is_gone = error.kind() == ErrorKind::Gone;
            if is_gone && after_loss(plan, *shard, Sequence(0)).is_some() {
                // The feed reports that loss.
                break;
            }
            if is_gone && patience == 0 {
                return false;
            }
            if !is_gone && error.kind() != ErrorKind::Unavailable {
                // The shard's own lane reports that error.
                break;
            }
            patience -= u32::from(is_gone);
            tokio::time::sleep(backoff.wait()).await;
        }
    }
    true
}

async fn follow(
    plan: &Plan,
    lane: &Lane,
    cursor: &mut Cursor,
    portions: &mpsc::Sender<Result<Portion>>,
) -> Result<()> {
    let upto = plan.until_now.then_some(lane.captured);
    let done = |at: Sequence| upto.is_some_and(|upto| at >= upto);
    if let Begin::After(at) = cursor.after
        && done(at)
    {
        return Ok(());
    }
    if upto == Some(Sequence(0)) {
        return Ok(());
    }
    let mut fetch = open(plan, lane, cursor.after).await?;
    if let Some(limit) = plan.limit.clone() {
        fetch = Box::new(SealedFetch::new(fetch, lane.shard.index, limit));
    }
    loop {
        let fetched = fetch.next().await?;
        let last = match fetched.frames.last() {
            Some(frame) => frame.last(),
            // Nothing is retained up to there. What follows comes with the next fetch.
            None if cursor.after == Begin::Earliest => fetched.stable,
            None => continue,
        };
        if !hand_over(plan, &lane.name, fetched, cursor, portions).await? {
            return Ok(());
        }
        cursor.after = Begin::After(last);
        fetch.acknowledge(last);
        if done(last) {
            return Ok(());
        }
    }
}

/// Opens a fetch after a sequence, or at the oldest change that is retained.
async fn open(plan: &Plan, lane: &Lane, from: Begin) -> Result<Box<dyn Fetch>> {
    let Begin::After(at) = from else {
        return plan.exchange.fetch_oldest(lane.shard).await;
    };
    match plan.exchange.fetch(lane.shard, at).await {
        Err(gone) if gone.kind() == ErrorKind::Gone => match after_loss(plan, lane.shard, at) {
            Some(upto) => plan.exchange.fetch(lane.shard, upto).await,
            None => Err(gone),
        },
        opened => opened,
    }
}

/// Where to continue if what follows `at` was lost with the last copy of a spool and comes again
/// under new sequences; `None` if more than that is missing.
fn after_loss(plan: &Plan, shard: ShardId, at: Sequence) -> Option<Sequence> {
    plan.control.read(|state| {
        let lost = state.gaps_of(shard).filter(|gap| gap.kind() == GapKind::SpoolLost);
        let mut upto = at.0;
        for gap in lost {
            if gap.after <= upto && upto < gap.upto {
                upto = gap.upto;
            }
        }
        (upto > at.0).then_some(Sequence(upto))
    })
}

/// Hands over what was fetched; `false` if the subscriber is gone.
async fn hand_over(
    plan: &Plan,
    shard: &str,
    fetched: Fetched,
    cursor: &mut Cursor,
    portions: &mpsc::Sender<Result<Portion>>,
) -> Result<bool> {
    let skip = match cursor.after {
        Begin::After(at) => at,
        Begin::Earliest => Sequence(0),
    };
    let sequence = if fetched.frames.is_empty() { fetched.stable } else { skip };
    let (lane, stable) = (cursor.lane, fetched.stable);
    let open = Portion { lane, stable, sequence, ..Portion::default() };
    let mut outlet = Outlet { portions, open, bytes: 0, closed: false };
    for frame in fetched.frames {
        let whole = frame.first() > skip
            && plan.filter.is_open()
            && plan.condition.is_none()
            && !frame.has_letters();
        if whole && plan.format == FeedFormat::Frames {
            outlet.open.frames.push(frame.bytes().clone());
            outlet.open.sequence = frame.last();
            continue;
        }
        let mut batch = frame.decode()?;
        let mut passing = plan.filter.passing(&batch);
        passing.retain(|at| frame.first().plus(*at as u64) > skip && !batch.letters);
        if let Some(condition) = &plan.condition {
            (batch, passing) = condition.apply(batch, passing).await?;
        }
        if frame.first() > skip {
            cursor.lost = batch.rewound.or(cursor.lost.take());
        }
        if plan.format == FeedFormat::Json {
            let (epoch, first) = (frame.epoch(), frame.first());
            let (export, documents) = (&plan.export[..], batch.documents()?);
            let origin = Origin { export, shard, epoch, first, documents, rewound: None };
            outlet.push_json(origin, &batch, &passing, &mut cursor.lost).await?;
        } else {
            outlet.open.filtered += (batch.changes.len() - passing.len()) as u64;
            outlet.open.frames.extend(runs(&frame, &batch, &passing, &mut cursor.lost)?);
        }
        outlet.open.sequence = frame.last();
    }
    outlet.close().await;
    Ok(!outlet.closed)
}

/// Hands over portions small enough for clients: JSON is many times the size of a batch.
struct Outlet<'a> {
    portions: &'a mpsc::Sender<Result<Portion>>,
    /// The next portion, and the bytes of its JSON.
    open: Portion,
    bytes: usize,
    /// The subscriber is gone.
    closed: bool,
}

impl Outlet<'_> {
    /// Adds the changes at `passing` as JSON.
    async fn push_json<'b>(
        &mut self,
        mut origin: Origin<'b>,
        batch: &'b ChangeBatch,
        passing: &[usize],
        lost: &mut Option<Rewound>,
    ) -> Result<()> {
        let mut next = 0;
        for at in passing {
            origin.rewound = lost.take();
            let text = json::change(&origin, batch, *at)?;
            if self.bytes > 0 && self.bytes + text.len() > JSON_BYTES_MAX {
                self.close().await;
            }
            self.bytes += text.len();
            self.open.json.push(text.into());
            self.open.filtered += (at - next) as u64;
            self.open.sequence = origin.first.plus(*at as u64);
            next = at + 1;
        }
        self.open.filtered += (batch.changes.len() - next) as u64;
        Ok(())
    }

    /// Hands over the current portion, and begins the next.
    async fn close(&mut self) {
        let Portion { lane, stable, sequence, .. } = self.open;
        let next = Portion { lane, stable, sequence, ..Portion::default() };
        let full = std::mem::replace(&mut self.open, next);
        self.bytes = 0;
        self.closed |= self.portions.send(Ok(full)).await.is_err();
    }
}

/// What passed the filter, as frames: one per run of consecutive changes, so that the first
/// sequence of a frame still determines those of all its changes.
fn runs(
    frame: &Frame,
    batch: &ChangeBatch,
    passing: &[usize],
    lost: &mut Option<Rewound>,
) -> Result<Vec<Bytes>> {
    let runs = passing.chunk_by(|a, b| a + 1 == *b);
    let frames = runs.map(|run| batch.extract(frame, run[0]..run[0] + run.len(), lost.take()));
    frames.map(|frame| Ok(frame?.bytes().clone())).collect()
}
