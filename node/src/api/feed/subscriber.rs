//! Serves a feed whose subscriber keeps its own place, by tokens.

use std::collections::BTreeSet;
use std::time::Duration;

use tidegate_connectors::error::{ErrorKind, Result};
use tidegate_proto::v1::subscribe_request::Kind;
use tidegate_proto::v1::{ShardId, SubscribeRequest, SubscribeResponse, SubscribeStart, Window};
use tidegate_proto::{Sequence, Token};
use tidegate_raft_store::State;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tonic::{Status, Streaming};

use crate::api::feed::lane::{self, Plan, Portion};
use crate::api::feed::sealed::Sealed;
use crate::api::feed::start::{Begin, Lane, lanes};
use crate::cluster::Control;
use crate::cluster::status;
use crate::telemetry::{self, FeedGauge};

/// Portions that may wait for the subscriber.
const PORTIONS_MAX: usize = 4;

/// How often to report how far a feed is behind.
const LAG_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct Subscriber {
    pub(super) control: Control,
    /// Has changed if `waiting` may lack a shard.
    pub(super) topology: watch::Receiver<u64>,
    pub(super) start: SubscribeStart,
    pub(super) plan: Plan,
    /// The lanes that run, by number, and those that wait for others.
    pub(super) lanes: Vec<Lane>,
    pub(super) waiting: Vec<Lane>,
    /// The indexes of shards of which nothing is sent.
    pub(super) passed_over: BTreeSet<u32>,
    pub(super) token: Token,
    pub(super) sealed: Option<Sealed>,
    pub(super) credit: i128,
}

impl Subscriber {
    pub(super) async fn serve(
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
            Some(Kind::Start(_) | Kind::Acknowledge(_)) | None => {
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
        let response = portion.into_response(&lane.name);
        SubscribeResponse {
            token: self.token.encode().into(),
            window: self.complete_window(),
            ..response
        }
    }
}

pub(super) fn stopping() -> Status {
    Status::unavailable("this node is stopping; resume at another node")
}
