//! The `Feed` service.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use tidegate_connectors::error::{ErrorKind, Result};
use tidegate_proto::v1::feed_server::Feed;
use tidegate_proto::v1::subscribe_request::Kind;
use tidegate_proto::v1::{
    FeedFormat, ShardId, SubscribeRequest, SubscribeResponse, SubscribeStart, Window,
};
use tidegate_proto::{Sequence, Token};
use tidegate_raft_store::State;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming, async_trait};

use crate::access::{Caller, ended_by};
use crate::api::feed::filter::Filter;
use crate::api::feed::lane::{self, Plan, Portion};
use crate::api::feed::sealed::Sealed;
use crate::api::feed::start::{Begin, Lane, lanes};
use crate::cluster::Control;
use crate::cluster::status;
use crate::log::exchange::Exchange;
use crate::telemetry::{self, FeedGauge};

/// Portions that may wait for the subscriber.
const PORTIONS_MAX: usize = 4;
/// The credit of a subscriber that asks for none: enough to be fast, and little enough not to
/// matter.
const CREDIT_DEFAULT: u64 = 4 << 20;
/// The least that a shard's fetch may have in flight, however many shards share the subscriber's
/// credit.
const LANE_CREDIT_MIN: u64 = 64 << 10;

/// How often to report how far a feed is behind.
const LAG_INTERVAL: Duration = Duration::from_secs(5);

/// How long a node that is behind a subscriber's token may take to catch up.
const CATCH_UP: Duration = Duration::from_secs(2);

/// Serves feeds of all exports.
#[derive(Clone, Debug)]
pub struct FeedService {
    control: Control,
    exchange: Exchange,
    slots: Arc<Semaphore>,
    /// Where changes are filtered and encoded.
    work: Handle,
}

impl FeedService {
    /// Serves at most `feeds_max` subscriptions at a time, on the threads of `work`.
    #[must_use]
    pub fn new(control: Control, exchange: Exchange, feeds_max: usize, work: Handle) -> Self {
        Self { control, exchange, slots: Arc::new(Semaphore::new(feeds_max)), work }
    }

    /// A token may come from a node that has applied more of the Raft log than this one, which then
    /// gets a moment to catch up.
    async fn open_when_caught_up(&self, start: &SubscribeStart) -> Result<Subscription, Status> {
        let mut changed = self.control.changed();
        let until = tokio::time::Instant::now() + CATCH_UP;
        loop {
            changed.borrow_and_update();
            let opened = self.open(start);
            if !matches!(&opened, Err(refused) if refused.code() == tonic::Code::OutOfRange) {
                return opened;
            }
            let applied = tokio::time::timeout_at(until, changed.changed()).await;
            if !matches!(applied, Ok(Ok(()))) {
                return opened;
            }
        }
    }

    fn open(&self, start: &SubscribeStart) -> Result<Subscription, Status> {
        let slot = Arc::clone(&self.slots).try_acquire_owned().map_err(|_| {
            Status::resource_exhausted(
                "this node has reached its limit of feeds; subscribe at another node",
            )
        })?;
        let filter = Filter::new(start).map_err(Status::invalid_argument)?;
        let json = start.format() == FeedFormat::Json;
        let format = if json { FeedFormat::Json } else { FeedFormat::Frames };
        // Taken before the shards are looked up, so that a shard that appears right after is not
        // missed.
        let topology = self.control.topology();
        let cluster_id = self.control.identity().cluster_id.clone();
        let (export_id, lanes) = self.control.read(|state| lanes(state, &cluster_id, start))?;
        let credit = if start.credit_bytes == 0 { CREDIT_DEFAULT } else { start.credit_bytes };
        let share = (credit / (lanes.len() as u64).max(1)).max(LANE_CREDIT_MIN);
        let token = Token { cluster_id, export_id, sequences: start_sequences(&lanes) };
        let shards: Vec<_> = lanes.iter().map(|lane| lane.shard).collect();
        let sealed = start.sealed.then(|| {
            self.control.read(|state| Sealed::new(state, &token, &shards, start.until_now))
        });
        let plan = Plan {
            exchange: self.exchange.clone().with_credit(share),
            control: self.control.clone(),
            export: start.export.clone(),
            filter,
            format,
            until_now: start.until_now,
            limit: sealed.as_ref().map(Sealed::limit),
        };
        Ok(Subscription {
            control: self.control.clone(),
            topology,
            start: start.clone(),
            plan,
            lanes: Vec::new(),
            waiting: lanes,
            passed_over: BTreeSet::new(),
            token,
            sealed,
            credit: i128::from(credit),
            _slot: slot,
        })
    }
}

#[async_trait]
impl Feed for FeedService {
    type SubscribeStream = Pin<Box<dyn Stream<Item = Result<SubscribeResponse, Status>> + Send>>;

    async fn subscribe(
        &self,
        request: Request<Streaming<SubscribeRequest>>,
    ) -> Result<Response<Self::SubscribeStream>, Status> {
        let caller = request.extensions().get::<Caller>().cloned();
        let mut requests = request.into_inner();
        let first = requests.message().await?.and_then(|request| request.kind);
        let Some(Kind::Start(start)) = first else {
            return Err(Status::invalid_argument("start a subscription with `start`"));
        };
        if let Some(caller) = &caller {
            caller.check_feed(&start.export)?;
        }
        let export = start.export.clone();
        let subscription = self.open_when_caught_up(&start).await?;
        let (responses, stream) = mpsc::channel(1);
        let ended = Arc::new(AtomicBool::new(false));
        let end = Arc::clone(&ended);
        self.work.spawn(async move {
            let counted = telemetry::feed_open();
            if let Err(error) = subscription.serve(requests, &responses, &counted).await {
                // The subscriber may be gone already.
                drop(responses.send(Err(error)).await);
            }
            end.store(true, Ordering::Release);
        });
        let stream = with_end_check(stream, ended);
        Ok(Response::new(match caller {
            Some(caller) => Box::pin(ended_by(stream, caller.lost(Some(export)))),
            None => Box::pin(stream),
        }))
    }
}

/// Forwards the responses. Adds an error if their task did not set `ended`: that task is dropped
/// when its node stops, and a feed that seems complete would not be resumed.
fn with_end_check(
    responses: mpsc::Receiver<Result<SubscribeResponse, Status>>,
    ended: Arc<AtomicBool>,
) -> impl Stream<Item = Result<SubscribeResponse, Status>> {
    let cut_off = async move { (!ended.load(Ordering::Acquire)).then(|| Err(stopping())) };
    let cut_off = futures::stream::once(cut_off).filter_map(std::future::ready);
    ReceiverStream::new(responses).chain(cut_off)
}

fn stopping() -> Status {
    Status::unavailable("this node is stopping; resume at another node")
}

/// Where each lane begins, for tokens that are sent before its first response.
fn start_sequences(lanes: &[Lane]) -> BTreeMap<u32, Sequence> {
    let known = lanes.iter().filter_map(|lane| match lane.from {
        Begin::After(at) => Some((lane.shard.index, at)),
        Begin::Earliest => None,
    });
    known.collect()
}

struct Subscription {
    control: Control,
    /// Has changed if `waiting` may lack a shard.
    topology: watch::Receiver<u64>,
    start: SubscribeStart,
    plan: Plan,
    /// The lanes that run, by number, and those that wait for others.
    lanes: Vec<Lane>,
    waiting: Vec<Lane>,
    /// The indexes of shards of which nothing is sent.
    passed_over: BTreeSet<u32>,
    token: Token,
    sealed: Option<Sealed>,
    credit: i128,
    _slot: OwnedSemaphorePermit,
}

impl Subscription {
    async fn serve(
        mut self,
        mut requests: Streaming<SubscribeRequest>,
        responses: &mpsc::Sender<Result<SubscribeResponse, Status>>,
        counted: &FeedGauge,
    ) -> Result<(), Status> {
        let mut lag_ticks = tokio::time::interval(LAG_INTERVAL);
        let (sender, mut portions) = mpsc::channel(PORTIONS_MAX);
        let mut tasks = JoinSet::new();
        self.begin_lanes(&mut tasks, &sender);
        // Kept by a feed that follows new changes, for shards that appear later.
        let mut sender = Some(sender).filter(|_| self.expects_lanes());
        let mut closed = false;
        while self.send_empty_windows(responses).await {
            tokio::select! {
                changed = self.topology.changed(), if sender.is_some() => {
                    match &sender {
                        Some(sender) if changed.is_ok() => {
                            self.find_lanes()?;
                            self.begin_lanes(&mut tasks, sender);
                        }
                        _ => sender = None,
                    }
                }
                request = requests.message(), if !closed => match request? {
                    Some(request) => self.grant(&request)?,
                    // Half-closed: there will be no more credit.
                    None => closed = true,
                },
                portion = portions.recv(), if self.credit > 0 => match portion {
                    Some(Ok(portion)) => {
                        let response = self.respond(portion);
                        // Another lane may have waited for this portion.
                        if let Some(open) = sender.take().filter(|_| self.expects_lanes()) {
                            self.begin_lanes(&mut tasks, &open);
                            sender = Some(open).filter(|_| self.expects_lanes());
                        }
                        if responses.send(Ok(response)).await.is_err() {
                            return Ok(());
                        }
                    }
                    Some(Err(error)) if error.kind() == ErrorKind::Gone => {
                        return Err(Status::out_of_range(format!(
                            "{error}; start from earliest, or take a new snapshot"
                        )));
                    }
                    Some(Err(error)) => return Err(status(&error)),
                    None if self.start.until_now => return Ok(()),
                    None => return Err(stopping()),
                },
                _ = lag_ticks.tick() => {
                    let lacks = self.control.read(|state| self.lacks(state));
                    counted.lacks(&self.plan.export, lacks);
                }
                () = responses.closed() => break,
            }
        }
        Ok(())
    }

    /// Sends the windows that need no changes to be complete; false if the subscriber is gone.
    async fn send_empty_windows(
        &mut self,
        responses: &mpsc::Sender<Result<SubscribeResponse, Status>>,
    ) -> bool {
        while let window @ Some(_) = self.complete_window() {
            let token = self.token.encode().into();
            if responses
                .send(Ok(SubscribeResponse { window, token, ..SubscribeResponse::default() }))
                .await
                .is_err()
            {
                return false;
            }
        }
        true
    }

    fn complete_window(&mut self) -> Option<Window> {
        let sealed = self.sealed.as_mut()?;
        let shards: Vec<_> =
            self.lanes.iter().chain(&self.waiting).map(|lane| lane.shard).collect();
        self.control.read(|state| sealed.advance(state, &self.token, &shards))
    }

    /// The number of captured changes that were not sent yet.
    fn lacks(&self, state: &State) -> u64 {
        let lanes = self.lanes.iter().chain(&self.waiting);
        let lacks = lanes.map(|lane| {
            let captured = state.shard(lane.shard).and_then(|shard| shard.captured.as_ref());
            let sent = self.token.sequences.get(&lane.shard.index).map_or(0, |at| at.0);
            captured.map_or(0, |at| at.sequence.saturating_sub(sent))
        });
        lacks.sum()
    }

    /// Whether more lanes may begin.
    fn expects_lanes(&self) -> bool {
        !self.start.until_now || !self.waiting.is_empty()
    }

    /// Finds shards that have appeared since, and follows them from their beginning.
    fn find_lanes(&mut self) -> Result<(), Status> {
        let cluster_id = &self.token.cluster_id;
        let (_, now) = self.control.read(|state| lanes(state, cluster_id, &self.start))?;
        for lane in now {
            let mut known = self.lanes.iter().chain(&self.waiting);
            if !self.start.until_now && known.all(|known| known.shard != lane.shard) {
                self.waiting.push(Lane { from: Begin::Earliest, ..lane });
            }
        }
        Ok(())
    }

    /// Begins the lanes whose parents were sent to their end, so that a key's changes stay in order
    /// when its shard is split.
    fn begin_lanes(&mut self, tasks: &mut JoinSet<()>, portions: &mpsc::Sender<Result<Portion>>) {
        for lane in std::mem::take(&mut self.waiting) {
            if !self.control.read(|state| self.parents_sent(state, &lane)) {
                self.waiting.push(lane);
                continue;
            }
            let mut lane = lane;
            let is_sent = |parent: &ShardId| !self.passed_over.contains(&parent.index);
            if lane.from == Begin::Earliest && lane.parents.iter().any(is_sent) {
                // There must be no hole after what was sent of its parents.
                lane.from = Begin::After(Sequence(0));
            }
            let number = self.lanes.len();
            tasks.spawn(lane::run(self.plan.clone(), number, lane.clone(), portions.clone()));
            self.lanes.push(lane);
        }
    }

    fn parents_sent(&self, state: &State, lane: &Lane) -> bool {
        // A shard without changes ends at once if the feed sends only what exists.
        let nothing = self.start.until_now && lane.captured == Sequence(0);
        nothing
            || lane.parents.iter().all(|parent| {
                let captured = state.shard(*parent).and_then(|shard| shard.captured.clone());
                let captured = captured.unwrap_or_default();
                let ended = captured.progress.is_some_and(|progress| progress.ended);
                let sent = self.token.sequences.get(&parent.index).map_or(0, |at| at.0);
                ended && sent >= captured.sequence
            })
    }

    fn grant(&mut self, request: &SubscribeRequest) -> Result<(), Status> {
        match request.kind {
            Some(Kind::CreditBytes(bytes)) => {
                self.credit += i128::from(bytes);
                Ok(())
            }
            Some(Kind::Start(_)) | None => {
                Err(Status::invalid_argument("send only `credit_bytes` after `start`"))
            }
        }
    }

    fn respond(&mut self, portion: Portion) -> SubscribeResponse {
        self.credit -= i128::from(portion.bytes());
        telemetry::fed(&self.plan.export, portion.bytes());
        let lane = &self.lanes[portion.lane];
        if portion.passed_over {
            self.passed_over.insert(lane.shard.index);
        }
        self.token.sequences.insert(lane.shard.index, portion.sequence);
        SubscribeResponse {
            shard: lane.name.clone(),
            token: self.token.encode().into(),
            frames: portion.frames,
            json: portion.json,
            sequence: portion.sequence.0,
            stable: portion.stable.0,
            filtered: portion.filtered,
            window: self.complete_window(),
        }
    }
}
