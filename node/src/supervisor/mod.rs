//! Starts and stops this node's readers, writers and copies as the cluster requires.
//!
//! The supervisor compares what the cluster wants of this node with what runs here. Each role has
//! an `actor` that owns its task and decides what happens when the task ends.

mod actor; // one role and its task
mod discover; // the shards of new exports

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use ractor::{
    Actor, ActorCell, ActorId, ActorProcessingErr, ActorRef, RpcReplyPort, SupervisionEvent,
    async_trait,
};
use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_connectors::kit::OwnedTask;

use crate::cluster::Lease;
use crate::roles::Context;
use crate::roles::role::{Act, Assignment, Role, Step, act, is_stale};
use crate::supervisor::actor::{RoleActor, RoleArguments};

pub use self::discover::run as run_discovery;

/// How often the supervisor checks even without a change.
const INTERVAL: Duration = Duration::from_secs(1);

/// The messages to the supervisor.
#[derive(Debug)]
pub enum Message {
    /// From the watch on the state and the lease: something has changed.
    Look,
    /// From the node when it shuts down: drain all roles, and answer when that is done.
    Drain(RpcReplyPort<()>),
}

/// The actor that supervises all roles of a node.
#[derive(Debug)]
pub struct Supervisor;

/// The roles that run here.
#[derive(Debug)]
pub struct Running {
    context: Context,
    roles: BTreeMap<Role, Assignment>,
    actors: BTreeMap<Role, ActorRef<actor::Message>>,
    by_actor: HashMap<ActorId, Role>,
    draining: BTreeSet<Role>,
    /// The index of the state for which all steps were taken; `None` if a role has ended since.
    settled: Option<u64>,
    /// The node shuts down: nothing more is started.
    closing: bool,
    drained: Option<RpcReplyPort<()>>,
    watcher: Option<OwnedTask<()>>,
}

/// The node's handle to its supervisor.
#[derive(Clone, Debug)]
pub struct SupervisorHandle(ActorRef<Message>);

impl SupervisorHandle {
    /// Starts the supervisor of this node.
    pub async fn start(context: Context) -> Result<Self> {
        let name = format!("supervisor-{}-{}", context.control.node(), context.control.run());
        let (actor, _) = Actor::spawn(Some(name), Supervisor, context).await.map_err(|error| {
            Error::new(ErrorKind::Corrupt, "start the supervisor").because(error.to_string())
        })?;
        Ok(Self(actor))
    }

    /// Stops all roles after their current batches, and starts no more. False if that takes longer
    /// than `wait`: some may still be running.
    pub async fn drain(&self, wait: Duration) -> bool {
        let (reply, done) = ractor::concurrency::oneshot();
        if self.0.send_message(Message::Drain(reply.into())).is_err() {
            return false;
        }
        let drained = matches!(tokio::time::timeout(wait, done).await, Ok(Ok(())));
        if !drained {
            tracing::warn!(
                "not everything was drained in time; the next owners continue from the checkpoints"
            );
        }
        self.0.stop(None);
        drained
    }
}

#[async_trait]
impl Actor for Supervisor {
    type Msg = Message;
    type State = Running;
    type Arguments = Context;

    async fn pre_start(
        &self,
        me: ActorRef<Message>,
        context: Context,
    ) -> Result<Running, ActorProcessingErr> {
        let watcher = Some(OwnedTask::spawn(watch(me, context.clone())));
        Ok(Running {
            context,
            roles: BTreeMap::new(),
            actors: BTreeMap::new(),
            by_actor: HashMap::new(),
            draining: BTreeSet::new(),
            settled: None,
            closing: false,
            drained: None,
            watcher,
        })
    }

    async fn handle(
        &self,
        me: ActorRef<Message>,
        message: Message,
        running: &mut Running,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            Message::Look => running.on_look(&me).await,
            Message::Drain(reply) => running.on_drain(reply),
        }
        Ok(())
    }

    /// The end of one role must not stop the others, as it would by default.
    async fn handle_supervisor_evt(
        &self,
        me: ActorRef<Message>,
        event: SupervisionEvent,
        running: &mut Running,
    ) -> Result<(), ActorProcessingErr> {
        match event {
            SupervisionEvent::ActorTerminated(who, _, _) => running.on_ended(&who),
            SupervisionEvent::ActorFailed(who, error) => {
                tracing::error!(actor = ?who.get_name(), error = %error, "an actor failed");
                running.on_ended(&who);
            }
            SupervisionEvent::ActorStarted(_) | SupervisionEvent::ProcessGroupChanged(_) => {
                return Ok(());
            }
        }
        drop(me.send_message(Message::Look));
        Ok(())
    }
}

impl Running {
    async fn on_look(&mut self, me: &ActorRef<Message>) {
        let control = &self.context.control;
        if self.closing {
            return;
        }
        let (node, run) = (control.node(), control.run());
        let (has_lease, applied) = (control.lease().held(), control.applied());
        if has_lease && self.settled == Some(applied) {
            return;
        }
        let act = control.read(|state| act(state, node, run, has_lease, &self.roles));
        let steps = match act {
            Act::Wait => return,
            Act::StopOwners => {
                self.kill_owners();
                return;
            }
            Act::Steps(steps) => steps,
        };
        self.settled = Some(applied);
        for step in steps {
            match step {
                Step::Stop(role) => self.drain_role(&role),
                Step::Start(role, assignment) => self.start_role(me, role, assignment).await,
            }
        }
        self.delete_stale_logs();
    }

    fn on_drain(&mut self, reply: RpcReplyPort<()>) {
        self.closing = true;
        self.drained = Some(reply);
        self.watcher = None;
        let roles: Vec<_> = self.roles.keys().cloned().collect();
        for role in roles {
            self.drain_role(&role);
        }
        self.answer_if_drained();
    }

    fn on_ended(&mut self, who: &ActorCell) {
        self.settled = None;
        if let Some(role) = self.by_actor.remove(&who.get_id()) {
            self.actors.remove(&role);
            self.roles.remove(&role);
            self.draining.remove(&role);
        }
        self.answer_if_drained();
    }

    async fn start_role(&mut self, me: &ActorRef<Message>, role: Role, assignment: Assignment) {
        let control = &self.context.control;
        // Actors' names are global to the process, and tests run several nodes in one.
        let name = format!("{role} {} {}", control.node(), control.run());
        let context = self.context.clone();
        let arguments = RoleArguments { context, role: role.clone(), assignment };
        match Actor::spawn_linked(Some(name), RoleActor, arguments, me.get_cell()).await {
            Ok((actor, _)) => {
                self.by_actor.insert(actor.get_id(), role.clone());
                self.actors.insert(role.clone(), actor);
                self.roles.insert(role, assignment);
            }
            Err(error) => {
                tracing::error!(%role, error = %error, "could not start an actor");
                self.settled = None;
            }
        }
    }

    fn drain_role(&mut self, role: &Role) {
        if self.draining.insert(role.clone())
            && let Some(actor) = self.actors.get(role)
        {
            drop(actor.send_message(actor::Message::Drain));
        }
    }

    /// Kills readers and writers, which only one node may run. Copies may continue.
    fn kill_owners(&mut self) {
        let owners = self.actors.iter().filter(|(role, _)| !matches!(role, Role::Copy(_)));
        let mut count = 0;
        for (_, actor) in owners {
            actor.kill();
            count += 1;
        }
        if count > 0 {
            tracing::warn!(roles = count, "the lease has run out; stopping");
        }
    }

    fn answer_if_drained(&mut self) {
        if self.actors.is_empty()
            && let Some(reply) = self.drained.take()
        {
            // The caller may have given up.
            drop(reply.send(()));
        }
    }

    /// Deletes logs that this node no longer keeps.
    fn delete_stale_logs(&mut self) {
        let (control, spool) = (&self.context.control, &self.context.spool);
        for shard in spool.held() {
            let stale = control.read(|state| is_stale(state, shard, control.node()));
            let removed = if stale { spool.remove(shard) } else { Ok(()) };
            if let Err(error) = removed {
                tracing::warn!(error = %error, %shard, "could not delete an unneeded log");
                self.settled = None;
            }
        }
    }
}

/// Notifies the supervisor whenever the state or the lease has changed.
async fn watch(supervisor: ActorRef<Message>, context: Context) {
    let mut topology = context.control.topology();
    let mut lease = context.control.lease();
    let mut has_lease = false;
    loop {
        tokio::select! {
            changed = topology.changed() => if changed.is_err() { return },
            () = lease_changed(&mut lease, has_lease) => has_lease = !has_lease,
            () = tokio::time::sleep(INTERVAL) => {}
        }
        if supervisor.send_message(Message::Look).is_err() {
            return;
        }
    }
}

/// Waits until the lease is lost if there is one, or gained otherwise.
async fn lease_changed(lease: &mut Lease, has_lease: bool) {
    if has_lease { lease.lost().await } else { lease.gained().await }
}
