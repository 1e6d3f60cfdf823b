//! The `Feed` service.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use tidegate_connectors::error::Result;
use tidegate_proto::v1::feed_server::Feed;
use tidegate_proto::v1::subscribe_request::Kind;
use tidegate_proto::v1::{FeedFormat, SubscribeRequest, SubscribeResponse, SubscribeStart};
use tidegate_proto::{Sequence, Token};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming, async_trait};

use crate::access::{Caller, ended_by};
use crate::api::feed::condition::Condition;
use crate::api::feed::filter::Filter;
use crate::api::feed::join::join;
use crate::api::feed::lane::Plan;
use crate::api::feed::sealed::Sealed;
use crate::api::feed::start::{Begin, Lane, lanes};
use crate::api::feed::subscriber::{Subscriber, stopping};
use crate::cluster::Control;
use crate::cluster::status;
use crate::log::exchange::Exchange;
use crate::telemetry::{self};

/// The credit of a subscriber that asks for none: enough to be fast, and little enough not to
/// matter.
const CREDIT_DEFAULT: u64 = 4 << 20;
/// The least that a shard's fetch may have in flight, however many shards share the subscriber's
/// credit.
const LANE_CREDIT_MIN: u64 = 64 << 10;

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
    async fn open_when_caught_up(
        &self,
        start: &SubscribeStart,
        plan: &Plan,
    ) -> Result<Subscriber, Status> {
        let mut changed = self.control.changed();
        let until = tokio::time::Instant::now() + CATCH_UP;
        loop {
            changed.borrow_and_update();
            let opened = self.open(start, plan.clone());
            if !matches!(&opened, Err(refused) if refused.code() == tonic::Code::OutOfRange) {
                return opened;
            }
            let applied = tokio::time::timeout_at(until, changed.changed()).await;
            if !matches!(applied, Ok(Ok(()))) {
                return opened;
            }
        }
    }

    async fn plan(&self, start: &SubscribeStart) -> Result<Plan, Status> {
        let condition = Condition::parse(start.condition.clone(), &start.operations).await;
        Ok(Plan {
            exchange: self.exchange.clone(),
            control: self.control.clone(),
            export: start.export.clone(),
            filter: Filter::new(start).map_err(Status::invalid_argument)?,
            condition: condition.map_err(|error| status(&error))?,
            format: if start.format() == FeedFormat::Json {
                FeedFormat::Json
            } else {
                FeedFormat::Frames
            },
            until_now: start.until_now && start.subscription.is_empty(),
            limit: None,
        })
    }

    /// Divides the subscriber's credit among the shards of its export.
    fn with_share(&self, plan: Plan, start: &SubscribeStart, lanes: usize) -> Plan {
        let share = (credit_of(start) / (lanes as u64).max(1)).max(LANE_CREDIT_MIN);
        Plan { exchange: self.exchange.clone().with_credit(share), ..plan }
    }

    fn open(&self, start: &SubscribeStart, plan: Plan) -> Result<Subscriber, Status> {
        // Taken before the shards are looked up, so that a shard that appears right after is not
        // missed.
        let topology = self.control.topology();
        let cluster_id = self.control.identity().cluster_id.clone();
        let (export_id, lanes) = self.control.read(|state| lanes(state, &cluster_id, start))?;
        let token = Token { cluster_id, export_id, sequences: start_sequences(&lanes) };
        let shards: Vec<_> = lanes.iter().map(|lane| lane.shard).collect();
        let sealed = start.sealed.then(|| {
            self.control.read(|state| Sealed::new(state, &token, &shards, start.until_now))
        });
        let plan = Plan {
            limit: sealed.as_ref().map(Sealed::limit),
            ..self.with_share(plan, start, lanes.len())
        };
        Ok(Subscriber {
            control: self.control.clone(),
            topology,
            start: start.clone(),
            plan,
            lanes: Vec::new(),
            waiting: lanes,
            passed_over: BTreeSet::new(),
            token,
            sealed,
            credit: credit_of(start).into(),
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
        let slot = Arc::clone(&self.slots).try_acquire_owned().map_err(|_| {
            Status::resource_exhausted(
                "this node has reached its limit of feeds; subscribe at another node",
            )
        })?;
        let plan = self.plan(&start).await?;
        let subscription = match start.subscription.is_empty() {
            true => Some(self.open_when_caught_up(&start, &plan).await?),
            false => None,
        };
        let shards =
            self.control.read(|state| state.export_named(&export).map_or(0, |it| it.shards));
        let plan = self.with_share(plan, &start, shards as usize);
        let (responses, stream) = mpsc::channel(1);
        let ended = Arc::new(AtomicBool::new(false));
        let end = Arc::clone(&ended);
        self.work.spawn(async move {
            let (counted, _slot) = (telemetry::feed_open(), slot);
            // A member joins in this task, which is not dropped with its call: it must leave again.
            let served = match subscription {
                Some(subscription) => subscription.serve(requests, &responses, &counted).await,
                None => {
                    async {
                        join(plan, &start, credit_of(&start))
                            .await?
                            .serve(requests, &responses)
                            .await
                    }
                    .await
                }
            };
            if let Err(error) = served {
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

fn credit_of(start: &SubscribeStart) -> u64 {
    if start.credit_bytes == 0 { CREDIT_DEFAULT } else { start.credit_bytes }
}

/// Where each lane begins, for tokens that are sent before its first response.
fn start_sequences(lanes: &[Lane]) -> BTreeMap<u32, Sequence> {
    let known = lanes.iter().filter_map(|lane| match lane.from {
        Begin::After(at) => Some((lane.shard.index, at)),
        Begin::Earliest => None,
    });
    known.collect()
}
