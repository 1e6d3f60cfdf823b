//! Serves one member of a durable subscription (adr/0024).
//!
//! The cluster records which member has a shard, and what is acknowledged of it. A member sends a shard
//! only while it has it, from what is recorded; so what a failed member had not acknowledged comes again,
//! in order, at the next.

use std::collections::BTreeMap;
use std::time::Duration;

use tidegate_connectors::error::{ErrorKind, Result};
use tidegate_connectors::kit::OwnedTask;
use tidegate_proto::Sequence;
use tidegate_proto::v1::subscribe_request::Kind;
use tidegate_proto::v1::{
    Acknowledge, Shard, ShardId, SubscribeRequest, SubscribeResponse, SubscriptionReport, command,
};
use tidegate_raft_store::State;
use tokio::sync::mpsc::{self, Sender};
use tokio::time::{Instant, MissedTickBehavior};
use tonic::{Status, Streaming};

use crate::api::feed::lane::{self, Plan, Portion};
use crate::api::feed::share::{Share, open_shards, share};
use crate::api::feed::start::{Begin, Lane};
use crate::cluster::status;
use crate::telemetry;

/// How often acknowledgements are recorded, and shards claimed.
const TICK: Duration = Duration::from_millis(100);

/// How long a report is repeated while the cluster does not answer.
const REPORT_WAIT: Duration = Duration::from_secs(5);

/// Portions that may wait for the member.
const PORTIONS_MAX: usize = 4;

type Responses = Sender<Result<SubscribeResponse, Status>>;

/// A member that has joined.
pub(super) struct Member {
    pub(super) plan: Plan,
    /// Its last report, which names it.
    pub(super) last: SubscriptionReport,
    pub(super) credit: i128,
    /// How long it may take from one acknowledgement to the next.
    pub(super) patience: Duration,
    /// Set if the call is to end once the subscription has caught up.
    pub(super) until: Option<Until>,
}

/// What a member waits for with `until_now`.
pub(super) enum Until {
    Snapshot,
    /// By shard index.
    Sequences(BTreeMap<u32, u64>),
}

/// A shard that the member has.
struct Held {
    name: String,
    /// Names its lane in portions.
    number: usize,
    /// `None` once it is being given up.
    lane: Option<OwnedTask<()>>,
    sent: u64,
    acknowledged: u64,
    recorded: u64,
}

struct Serving {
    member: Member,
    held: BTreeMap<u32, Held>,
    /// The index of the shard of each lane that was begun.
    lanes: Vec<u32>,
    portions: Sender<Result<Portion>>,
    /// The next responses.
    changes: Option<SubscribeResponse>,
    recorded: BTreeMap<String, u64>,
    /// Since when an acknowledgement is awaited.
    awaited: Instant,
}

impl Member {
    /// Leaves the subscription at the end, with all acknowledgements so far.
    pub(super) async fn serve(
        self,
        requests: Streaming<SubscribeRequest>,
        responses: &Responses,
    ) -> Result<(), Status> {
        let (portions, incoming) = mpsc::channel(PORTIONS_MAX);
        let (held, lanes, recorded) = Default::default();
        let mut serving = Serving {
            member: self,
            held,
            lanes,
            portions,
            changes: None,
            recorded,
            awaited: Instant::now(),
        };
        let served = serving.run(requests, incoming, responses).await;
        let left = serving
            .report(SubscriptionReport { leaves: true, ..SubscriptionReport::default() })
            .await;
        served.and(left)?;
        if !serving.recorded.is_empty() {
            serving.changes = None;
            drop(responses.send(Ok(serving.next_response())).await);
        }
        Ok(())
    }
}

impl Serving {
    async fn run(
        &mut self,
        mut requests: Streaming<SubscribeRequest>,
        mut portions: mpsc::Receiver<Result<Portion>>,
        responses: &Responses,
    ) -> Result<(), Status> {
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let has_response = self.changes.is_some() || !self.recorded.is_empty();
            tokio::select! {
                request = requests.message() => match request? {
                    Some(request) => self.take_request(request)?,
                    None => return Ok(()),
                },
                _ = ticks.tick() => if self.tick().await? { return Ok(()) },
                permit = responses.reserve(), if has_response => match permit {
                    Ok(permit) => permit.send(Ok(self.next_response())),
                    Err(_) => return Ok(()),
                },
                Some(portion) = portions.recv(), if self.changes.is_none() && self.member.credit > 0 => self.take_portion(portion)?,
                () = responses.closed() => return Ok(()),
            }
        }
    }

    fn next_response(&mut self) -> SubscribeResponse {
        let recorded = &mut self.recorded;
        self.changes.take().unwrap_or_else(|| SubscribeResponse {
            recorded: std::mem::take(recorded),
            ..SubscribeResponse::default()
        })
    }

    fn take_request(&mut self, request: SubscribeRequest) -> Result<(), Status> {
        match request.kind {
            Some(Kind::CreditBytes(bytes)) => self.member.credit += i128::from(bytes),
            Some(Kind::Acknowledge(Acknowledge { shard, sequence })) => {
                // A repeat may come when the shard is another member's.
                let Some(held) = self.held.values_mut().find(|held| held.name == shard) else {
                    return Ok(());
                };
                if sequence > held.sent {
                    return Err(Status::invalid_argument(format!(
                        "sequence {sequence} of shard \"{shard}\" was not sent, and cannot be acknowledged"
                    )));
                }
                if sequence > held.acknowledged {
                    (held.acknowledged, self.awaited) = (sequence, Instant::now());
                }
            }
            Some(Kind::Start(_)) | None => {
                return Err(Status::invalid_argument(
                    "send only `credit_bytes` and `acknowledge` after `start`",
                ));
            }
        }
        Ok(())
    }

    fn take_portion(&mut self, portion: Result<Portion>) -> Result<(), Status> {
        let portion = portion.map_err(|error| match error.kind() == ErrorKind::Gone {
            true => Status::out_of_range(format!(
                "{error}; the subscription was too far behind: run `tidegate subscription reset`"
            )),
            false => status(&error),
        })?;
        let held = self.held.get_mut(&self.lanes[portion.lane]);
        let Some(held) = held.filter(|it| it.number == portion.lane && it.lane.is_some()) else {
            return Ok(());
        };
        held.sent = portion.sequence.0;
        self.member.credit -= i128::from(portion.bytes());
        telemetry::fed(&self.member.plan.export, portion.bytes());
        self.changes = Some(portion.into_response(&held.name));
        Ok(())
    }

    /// Returns true if the call is over.
    async fn tick(&mut self) -> Result<bool, Status> {
        let control = self.member.plan.control.clone();
        if !control.lease().held() {
            return Err(Status::unavailable("this node has lost the cluster; join at another"));
        }
        if self.held.values().all(|held| held.acknowledged >= held.sent) {
            self.awaited = Instant::now();
        } else if self.awaited.elapsed() > self.member.patience {
            return Err(Status::aborted(format!(
                "nothing was acknowledged for {} ms, so other members take over; acknowledge each response, or raise `acknowledge_ms`",
                self.member.patience.as_millis()
            )));
        }
        let Some(Share { gives_up, claims, .. }) = control.read(|state| self.follow(state))? else {
            return Ok(false);
        };
        if control.read(|state| self.has_caught_up(state)) {
            return Ok(true);
        }
        let is_free =
            |index: &u32| self.held.get(index).is_none_or(|it| it.acknowledged >= it.sent);
        let releases: Vec<_> = gives_up.into_iter().filter(is_free).collect();
        if !claims.is_empty()
            || !releases.is_empty()
            || self.held.values().any(|it| it.acknowledged > it.recorded)
        {
            self.report(SubscriptionReport { releases, claims, ..SubscriptionReport::default() })
                .await?;
        }
        Ok(false)
    }

    /// Begins and stops lanes as its share says. `None` until this node has applied its last report.
    fn follow(&mut self, state: &State) -> Result<Option<Share>, Status> {
        let SubscriptionReport { export_id, subscription, member, number, .. } = self.member.last;
        let lost =
            || Status::aborted("this member has lost its place in the subscription; join again");
        let subscription = state.subscription(export_id, subscription).ok_or_else(lost)?;
        if subscription.members.get(&member).ok_or_else(lost)?.reports < number {
            return Ok(None);
        }
        let share = share(subscription, &open_shards(state, export_id, subscription), member);
        for (_, held) in self.held.iter_mut().filter(|(index, _)| !share.keeps.contains(index)) {
            held.lane = None;
        }
        for shard in
            share.keeps.iter().filter_map(|index| state.shard(ShardId { export_id, index: *index }))
        {
            self.begin(shard, &subscription.acknowledged);
        }
        Ok(Some(share))
    }

    /// Does nothing if the shard's lane runs.
    fn begin(&mut self, shard: &Shard, acknowledged: &BTreeMap<u32, u64>) {
        let id = shard.id.unwrap_or_default();
        let held = self.held.entry(id.index).or_insert_with(|| {
            let at = acknowledged.get(&id.index).copied().unwrap_or(0);
            Held {
                name: shard.name().to_owned(),
                number: 0,
                lane: None,
                sent: at,
                acknowledged: at,
                recorded: at,
            }
        });
        if held.lane.is_some() {
            return;
        }
        let (from, captured) = (Begin::After(Sequence(held.sent)), Sequence(0));
        let lane = Lane {
            shard: id,
            name: held.name.clone(),
            from,
            captured,
            parents: Vec::new(),
            successors: Vec::new(),
        };
        held.number = self.lanes.len();
        held.lane = Some(OwnedTask::spawn(lane::run(
            self.member.plan.clone(),
            held.number,
            lane,
            self.portions.clone(),
        )));
        self.lanes.push(id.index);
    }

    fn has_caught_up(&mut self, state: &State) -> bool {
        let SubscriptionReport { export_id, subscription, .. } = self.member.last;
        let shards = || state.shards_of(export_id);
        let (Some(until), Some(subscription)) =
            (&mut self.member.until, state.subscription(export_id, subscription))
        else {
            return false;
        };
        if matches!(until, Until::Snapshot)
            && shards().next().is_some()
            && !shards().any(Shard::has_rows_to_come)
        {
            let captured = |it: &Shard| Some((it.id?.index, it.captured.as_ref()?.sequence));
            *until = Until::Sequences(shards().filter_map(captured).collect());
        }
        let Until::Sequences(ends) = until else { return false };
        ends.iter()
            .all(|(index, end)| subscription.acknowledged.get(index).copied().unwrap_or(0) >= *end)
    }

    /// Adds the new acknowledgements to `report`, and has it recorded.
    async fn report(&mut self, report: SubscriptionReport) -> Result<(), Status> {
        let news = self.held.iter().filter(|(_, held)| held.acknowledged > held.recorded);
        let acknowledged = news.map(|(index, held)| (*index, held.acknowledged)).collect();
        let SubscriptionReport { export_id, subscription, member, number, .. } = self.member.last;
        self.member.last = SubscriptionReport {
            export_id,
            subscription,
            member,
            number: number + 1,
            acknowledged,
            ..report
        };
        let (kind, until) = (
            command::Kind::SubscriptionReport(self.member.last.clone()),
            Instant::now() + REPORT_WAIT,
        );
        while let Err(error) = self.member.plan.control.insist(kind.clone()).await {
            if error.kind() == ErrorKind::Config {
                return Err(Status::aborted(format!("{error}; join again")));
            }
            // Otherwise its shards would stay with a member that is gone, while its node is up.
            if Instant::now() > until && !(report.leaves && self.member.plan.control.lease().held())
            {
                return Err(Status::unavailable(error.to_string()));
            }
            tokio::time::sleep(TICK).await;
        }
        for held in self.held.values_mut().filter(|held| held.acknowledged > held.recorded) {
            held.recorded = held.acknowledged;
            self.recorded.insert(held.name.clone(), held.recorded);
        }
        self.held.retain(|index, _| !self.member.last.releases.contains(index));
        Ok(())
    }
}
