//! The node's interface to consensus.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openraft::Raft;
use openraft::error::{ClientWriteError, RaftError};
use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_proto::NodeId;
use tidegate_proto::v1::{
    Command, HeartbeatRequest, HeartbeatResponse, NodeState, NodeUp, Outcome, RefusedKind, command,
    outcome,
};
use tidegate_raft_store::{LEVEL, Proposal, State, StateHandle, TypeConfig};
use tidegate_transport::Tls;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::clock;
use crate::cluster::batcher::{self, Batcher};
use crate::cluster::contacts::Contacts;
use crate::cluster::identity::Identity;
use crate::cluster::leader::Leadership;
use crate::cluster::lease::Lease;
use crate::cluster::liveness::Liveness;
use crate::cluster::machine_crash::Boot;
use crate::cluster::outcome::done;
use crate::cluster::peers::Peers;
use crate::cluster::quorum::Followed;
use crate::cluster::roster::Roster;
use crate::config::ClusterConfig;

/// The version of the commands that this build proposes.
const COMMAND_VERSION: u32 = 1;
/// How long a proposal may take before its outcome counts as unknown.
pub(super) const PROPOSE_WAIT: Duration = Duration::from_secs(10);

/// Proposes commands, reads the state, and has the lease. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Control(pub(super) Arc<Shared>);

pub(super) struct Shared {
    pub(super) raft: Raft<TypeConfig>,
    pub(super) state: StateHandle,
    pub(super) identity: Arc<Identity>,
    pub(super) peers: Arc<Peers>,
    pub(super) tls: Option<Arc<Tls>>,
    pub(super) times: ClusterConfig,
    pub(super) address: String,
    pub(super) region: String,
    /// Distinguishes this run of the process from earlier ones.
    pub(super) run: u64,
    pub(super) batcher: Batcher,
    pub(super) boot: Boot,
    pub(super) liveness: Mutex<Liveness>,
    pub(super) contacts: Mutex<Contacts>,
    pub(super) roster: Mutex<Roster>,
    pub(super) followed: Mutex<Followed>,
    /// Changes when another node's process turns out to be gone.
    pub(super) suspicions: watch::Sender<u64>,
    pub(super) lease: Lease,
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Control").field("identity", &self.identity).finish_non_exhaustive()
    }
}

impl Control {
    pub(super) fn new(shared: Shared) -> Self {
        Self(Arc::new(shared))
    }

    /// Who this node is.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.0.identity
    }

    /// This node's id.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.0.identity.node()
    }

    /// Distinguishes this run of the process from earlier ones.
    #[must_use]
    pub fn run(&self) -> u64 {
        self.0.run
    }

    /// The cluster's timeouts and intervals.
    #[must_use]
    pub fn times(&self) -> &ClusterConfig {
        &self.0.times
    }

    /// Connections to the other nodes.
    #[must_use]
    pub fn peers(&self) -> &Arc<Peers> {
        &self.0.peers
    }

    /// This node's right to run shards.
    #[must_use]
    pub fn lease(&self) -> Lease {
        self.0.lease.clone()
    }

    /// Reads the state as this node has applied it; the leader's may be ahead. Keep
    /// `look` short: nothing is applied while it runs.
    pub fn read<T>(&self, look: impl FnOnce(&State) -> T) -> T {
        self.0.state.read(look)
    }

    /// Changes with every entry applied here.
    #[must_use]
    pub fn changed(&self) -> watch::Receiver<u64> {
        self.0.state.changed()
    }

    /// Whether the state read here includes the start of this run. Until then, it is
    /// as old as the node's last run.
    #[must_use]
    pub fn knows_itself(&self) -> bool {
        self.read(|state| self.is_current(state))
    }

    /// As [`Control::knows_itself`], within [`Control::read`].
    pub(crate) fn is_current(&self, state: &State) -> bool {
        state.node(self.node().0).is_some_and(|node| node.run == self.0.run)
    }

    /// Waits until [`Control::knows_itself`].
    pub async fn caught_up(&self) {
        let mut topology = self.topology();
        while !self.knows_itself() {
            if topology.changed().await.is_err() {
                return;
            }
        }
    }

    /// Changes when anything other than a checkpoint changes.
    #[must_use]
    pub fn topology(&self) -> watch::Receiver<u64> {
        self.0.state.topology()
    }

    /// The index of the last entry applied here.
    #[must_use]
    pub fn applied(&self) -> u64 {
        self.0.state.applied()
    }

    /// Who leads, as far as this node knows.
    #[must_use]
    pub fn leadership(&self) -> Leadership {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow();
        Leadership { leader: metrics.current_leader.map(NodeId), term: metrics.current_term }
    }

    /// Whether this node leads, as far as it knows. A command that relies on this must
    /// check it again when it is applied.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.leadership().leader == Some(self.node())
    }

    /// Changes whenever leadership may have changed.
    #[must_use]
    pub fn leadership_changed(&self) -> watch::Receiver<impl Sized + use<>> {
        self.0.raft.server_metrics()
    }

    /// The nodes that vote.
    #[must_use]
    pub fn voters(&self) -> Vec<NodeId> {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow();
        metrics.membership_config.membership().voter_ids().map(NodeId).collect()
    }

    /// How long ago this node last heard from the leader, which is also about the maximum
    /// age of the state read here. 0 on the leader; `None` without a lease.
    #[must_use]
    pub fn age(&self) -> Option<Duration> {
        if self.leads() {
            return Some(Duration::ZERO);
        }
        let left = self.0.lease.left();
        (!left.is_zero()).then(|| self.0.times.lease().saturating_sub(left))
    }

    /// Proposes a command through the leader and returns the outcome of applying it.
    /// After an error of kind `Unknown`, it may still be applied; proposing the same
    /// command again is safe.
    pub async fn propose(&self, kind: command::Kind) -> Result<Outcome> {
        self.propose_command(command(kind)).await
    }

    /// As [`Control::propose`], but a refusal is an error of kind `Config`, a
    /// stale epoch one of kind `Fenced`.
    pub async fn insist(&self, kind: command::Kind) -> Result<Outcome> {
        self.propose(kind).await.and_then(done)
    }

    /// As [`Control::propose`], but only as the leader: a deposed leader, which hears from
    /// nobody, must not pass its conclusions on to the new one.
    pub(super) async fn decide(&self, kind: command::Kind) -> Result<Outcome> {
        self.write_here(&command(kind)).await.map(|(_, outcome)| outcome)
    }

    /// Writes to the log as the leader; fails at once if this node does not lead.
    pub(super) async fn write_here(&self, command: &Command) -> Result<(u64, Outcome)> {
        let written = async {
            match batcher::can_batch(command) {
                true => self.0.batcher.write(command.clone()).await,
                false => self.write_entry(command).await,
            }
        };
        timeout(PROPOSE_WAIT, written).await.map_err(|_| unanswered())?
    }

    /// As [`Control::write_here`], but as an entry of its own. Fails when this node stops
    /// leading, and has no other timeout.
    pub(super) async fn write_entry(&self, command: &Command) -> Result<(u64, Outcome)> {
        let written = self.0.raft.client_write(Proposal::new(command));
        let written = self.while_leading(written).await.ok_or_else(unanswered)?;
        match written {
            Ok(answer) => Ok((answer.log_id.index, answer.data.0)),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => Err(not_leading()),
            Err(RaftError::APIError(error)) => {
                Err(Error::new(ErrorKind::Unavailable, "write to the log").because(error))
            }
            Err(RaftError::Fatal(error)) => {
                let why = "the checkpoint log of this node is broken; see its log, then restart it";
                Err(Error::new(ErrorKind::Corrupt, why).because(error))
            }
        }
    }

    /// Runs `work` until it completes or this node's current leadership ends, which gives
    /// `None`; without that limit if this node does not lead. openraft never answers for an
    /// entry that is covered by a snapshot from a later leader.
    pub(super) async fn while_leading<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            () = self.deposed() => {
                tracing::info!("no longer leading; the outcome of the last proposals is unknown");
                None
            }
        }
    }

    /// Completes when this node's current leadership ends; never if it does not lead.
    async fn deposed(&self) {
        let mut metrics = self.0.raft.server_metrics();
        let led = metrics.borrow_and_update().vote;
        let leads = led.is_committed() && led.leader_id().voted_for() == Some(self.node().0);
        // The channel closes when consensus ends; then `work` completes by itself.
        if !leads || metrics.wait_for(|now| now.vote != led).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Answers a heartbeat as the leader. A leader that is no longer followed by a majority
    /// renews no leases, not even its own.
    pub(super) fn hear(&self, beat: &HeartbeatRequest) -> Result<HeartbeatResponse> {
        let (node, run) = (NodeId(beat.node), beat.run);
        let followed_ms_ago = self.followed_ms_ago().ok_or_else(not_leading)?;
        let now = Instant::now();
        let mut liveness = self.liveness();
        let up = self.read(|state| {
            let known = state.node(node.0).is_some_and(|it| it.level == beat.level);
            known && counts_as_up(state, node, run)
        });
        if up && !liveness.heard(node, run, now) {
            return Err(no_leader("this node is being declared down; try again"));
        }
        Ok(HeartbeatResponse { up, followed_ms_ago })
    }

    /// Announces to the cluster that this run of the node is up. Returns false if the node
    /// was removed.
    pub(super) async fn announce(&self) -> Result<bool> {
        let up = NodeUp {
            node: self.node().0,
            address: self.0.address.clone(),
            region: self.0.region.clone(),
            run: self.0.run,
            torn: self.0.boot.torn(),
            level: LEVEL,
        };
        let outcome = self.propose(command::Kind::NodeUp(up)).await?;
        match &outcome.kind {
            Some(outcome::Kind::Refused(it)) if it.kind() == RefusedKind::NotFound => Ok(false),
            _ => done(outcome).map(|_| true),
        }
    }

    /// As [`Boot::record_reported`]; called once the cluster counts this run as up.
    pub(super) fn record_reported(&self) -> Result<()> {
        self.0.boot.record_reported()
    }

    pub(super) fn raft(&self) -> &Raft<TypeConfig> {
        &self.0.raft
    }

    pub(super) fn liveness(&self) -> MutexGuard<'_, Liveness> {
        self.0.liveness.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn contacts(&self) -> MutexGuard<'_, Contacts> {
        self.0.contacts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn followed(&self) -> Followed {
        *self.0.followed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set_followed(&self, followed: Followed) {
        *self.0.followed.lock().unwrap_or_else(PoisonError::into_inner) = followed;
    }

    /// Reports that another node's process is gone.
    pub(super) fn suspect(&self) {
        self.0.suspicions.send_modify(|count| *count += 1);
    }

    /// Changes with each [`Control::suspect`].
    pub(super) fn suspicions(&self) -> watch::Receiver<u64> {
        self.0.suspicions.subscribe()
    }

    /// Stops taking part in consensus and closes the log. `synced` says that everything
    /// this node wrote is on disk.
    pub async fn shutdown(&self, synced: bool) {
        if let Err(error) = self.0.raft.shutdown().await {
            tracing::warn!(error = %error, "the consensus task did not end cleanly");
        }
        if synced && let Err(error) = self.0.boot.record_end() {
            tracing::warn!(error = %error, "could not record that everything is synced");
        }
    }
}

pub(super) fn command(kind: command::Kind) -> Command {
    Command { version: COMMAND_VERSION, proposed_ms: clock::now_ms(), kind: Some(kind) }
}

/// Whether the cluster counts this run of the node as up.
pub(crate) fn counts_as_up(state: &State, node: NodeId, run: u64) -> bool {
    state.node(node.0).is_some_and(|it| it.run == run && it.state() == NodeState::Up)
}

pub(super) fn no_leader(why: &str) -> Error {
    Error::new(ErrorKind::Unavailable, why)
}

fn not_leading() -> Error {
    no_leader("this node does not lead; try again")
}

pub(super) fn unanswered() -> Error {
    Error::new(ErrorKind::Unknown, "the leader did not answer; the proposal may still be applied")
}
