//! The actor of one role: owns the task that does the work, and decides what happens when it ends.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt as _;
use ractor::{Actor, ActorProcessingErr, ActorRef, async_trait};
use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_connectors::kit::OwnedTask;
use tidegate_connectors::kit::backoff::{Backoff, MOST};
use tidegate_proto::v1::{ShardFailed, command};
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::Instrument as _;

use crate::capture::reader;
use crate::copies::follow;
use crate::delivery::failed_sink::FailedSink;
use crate::delivery::retry::{Next, Retries};
use crate::delivery::sink_watch::SinkWatch;
use crate::delivery::writer;
use crate::roles::Context;
use crate::roles::role::{Assignment, Role};
use crate::telemetry;

/// How often to try to report a failed shard while the cluster does not answer.
const REPORTS_MAX: usize = 20;

/// The messages to a role's actor.
#[derive(Debug)]
pub(super) enum Message {
    /// From its task, when it has ended.
    Ended(Result<()>),
    /// From itself, when a wait is over.
    Retry,
    /// From the supervisor: finish the current batch, then end.
    Drain,
}

/// Runs one role under one assignment.
pub(super) struct RoleActor;

/// What a role's actor starts with.
pub(super) struct RoleArguments {
    pub(super) context: Context,
    pub(super) role: Role,
    pub(super) assignment: Assignment,
}

pub(super) struct Work {
    context: Context,
    role: Role,
    assignment: Assignment,
    stop: watch::Sender<bool>,
    task: Option<OwnedTask<()>>,
    started: Instant,
    retries: Retries,
    /// Waits until it is time to retry a failed sink.
    waiting: Option<OwnedTask<()>>,
}

#[async_trait]
impl Actor for RoleActor {
    type Msg = Message;
    type State = Work;
    type Arguments = RoleArguments;

    async fn pre_start(
        &self,
        me: ActorRef<Message>,
        RoleArguments { context, role, assignment }: RoleArguments,
    ) -> Result<Work, ActorProcessingErr> {
        let retries = Retries::new(matches!(role, Role::Writer(..)));
        let mut work = Work {
            context,
            role,
            assignment,
            stop: watch::Sender::new(false),
            task: None,
            started: Instant::now(),
            retries,
            waiting: None,
        };
        work.start(me);
        Ok(work)
    }

    async fn handle(
        &self,
        me: ActorRef<Message>,
        message: Message,
        work: &mut Work,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            Message::Ended(outcome) => work.on_ended(&me, outcome),
            Message::Retry => work.start(me),
            Message::Drain => work.on_drain(&me),
        }
        Ok(())
    }
}

impl Work {
    fn start(&mut self, me: ActorRef<Message>) {
        if *self.stop.borrow() {
            me.stop(None);
            return;
        }
        self.waiting = None;
        self.started = Instant::now();
        let (context, role, assignment) =
            (self.context.clone(), self.role.clone(), self.assignment);
        let span = tracing::info_span!("shard", role = %role, epoch = %assignment.epoch);
        let threads = context.work.clone();
        let stop = self.stop.subscribe();
        let work = async move {
            let work = perform(context, role, assignment, stop);
            let panicked = |_| Err(Error::new(ErrorKind::Unavailable, "the task panicked"));
            let outcome = AssertUnwindSafe(work).catch_unwind().await.unwrap_or_else(panicked);
            // The actor may be gone already.
            drop(me.send_message(Message::Ended(outcome)));
        };
        self.task = Some(OwnedTask::spawn_on(&threads, work.instrument(span)));
    }

    fn on_drain(&mut self, me: &ActorRef<Message>) {
        self.stop.send_replace(true);
        if self.task.is_none() {
            me.stop(None);
        }
    }

    fn on_ended(&mut self, me: &ActorRef<Message>, outcome: Result<()>) {
        self.task = None;
        let (role, epoch) = (self.role.to_string(), self.assignment.epoch);
        if *self.stop.borrow() {
            // Not a failure: the role was being stopped, and the next owner may not see this error.
            if let Err(error) = outcome {
                tracing::info!(role, %epoch, reason = %error, "ended while it was being stopped");
            }
            me.stop(None);
            return;
        }
        // The role has nothing left to do.
        let Err(error) = outcome else { return };
        self.count(&error);
        match self.retries.after(&error, self.started.elapsed()) {
            Next::Leave => {
                tracing::info!(role, %epoch, reason = %error, "ended");
                // The supervisor then checks what the cluster wants.
                me.stop(None);
            }
            Next::Retry(wait) => self.retry(me, &error, wait),
            Next::RetryLater(wait) => self.retry_later(me, &error, wait),
            Next::Fail => {
                tracing::error!(role, %epoch, error = %error, "the shard needs an operator");
                self.fail(&error);
            }
        }
    }

    fn retry(&self, me: &ActorRef<Message>, error: &Error, wait: Duration) {
        if self.retries.suspects_sink(error) {
            self.probe_sink();
        }
        let wait = wait.min(self.wait_max());
        let (role, epoch, retry_in_ms) = (&self.role, self.assignment.epoch, wait.as_millis());
        tracing::warn!(%role, %epoch, error = %error, retry_in_ms, "trying again");
        drop(me.send_after(wait, || Message::Retry));
    }

    /// Leaves a failed sink alone for a while. Nothing else waits for it.
    fn retry_later(&mut self, me: &ActorRef<Message>, error: &Error, wait: Duration) {
        let Role::Writer(id, sink) = self.role.clone() else { return };
        let (role, epoch, retry_in_ms) = (&self.role, self.assignment.epoch, wait.as_millis());
        tracing::error!(%role, %epoch, error = %error, retry_in_ms, "the sink needs an operator");
        let control = self.context.control.clone();
        let failed = FailedSink { control, id, epoch, sink, reason: error.to_string() };
        let me = me.clone();
        self.waiting = Some(OwnedTask::spawn(async move {
            failed.report_and_wait(wait).await;
            // The actor may be gone already.
            drop(me.send_message(Message::Retry));
        }));
    }

    /// Counts the errors of sinks.
    fn count(&self, error: &Error) {
        if let Role::Writer(id, sink) = &self.role
            && let Some(job) = self.context.exports.opened(id.export_id)
        {
            telemetry::sink_error(&job.name, sink, error.kind());
        }
    }

    /// The longest wait before the task is started again: some sources delete changes within
    /// seconds.
    fn wait_max(&self) -> Duration {
        let Role::Reader(id) = &self.role else { return MOST };
        let job = self.context.exports.opened(id.export_id);
        // A source that was never opened has nothing to delete yet.
        job.map_or(MOST, |job| job.source.traits().again)
    }

    /// Probes the sink: one that does not answer this node may answer another.
    fn probe_sink(&self) {
        if let Role::Writer(id, sink) = self.role.clone() {
            let (context, epoch) = (self.context.clone(), self.assignment.epoch);
            SinkWatch { context, id, epoch, sink }.probe();
        }
    }

    /// Reports to the cluster that the shard has failed, and why.
    fn fail(&self, error: &Error) {
        let command = ShardFailed {
            shard: Some(self.role.shard()),
            epoch: self.assignment.epoch.0,
            reason: format!("{}: {error}", self.role),
        };
        let control = self.context.control.clone();
        tokio::spawn(async move {
            let mut backoff = Backoff::default();
            for _ in 0..REPORTS_MAX {
                let kind = command::Kind::ShardFailed(command.clone());
                match control.propose(kind).await {
                    Ok(_) => return,
                    Err(error) => tracing::warn!(error = %error, "shard failure not reported"),
                }
                tokio::time::sleep(backoff.wait()).await;
            }
        });
    }
}

async fn perform(
    context: Context,
    role: Role,
    assignment: Assignment,
    mut stop: watch::Receiver<bool>,
) -> Result<()> {
    let _lock = match &role {
        Role::Reader(shard) | Role::Copy(shard) => tokio::select! {
            lock = context.alone.with(*shard) => Some(lock),
            _ = stop.wait_for(|stop| *stop) => return Ok(()),
        },
        Role::Writer(..) => None,
    };
    // Boxed, so that a role takes its own memory and not that of the largest.
    let work = match role {
        Role::Reader(shard) => reader::run(context, shard, assignment, stop).boxed(),
        Role::Copy(shard) => follow::run(context, shard, assignment, stop).boxed(),
        Role::Writer(shard, sink) => writer::run(context, shard, sink, assignment, stop).boxed(),
    };
    work.await
}
