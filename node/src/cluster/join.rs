//! How a node starts: it creates a cluster, joins one, or returns to its own.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use openraft::{Config, Raft, SnapshotPolicy};
use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_connectors::kit::backoff::Backoff;
use tidegate_proto::NodeId;
use tidegate_proto::v1::{CallerKind, ClusterCreate, JoinRequest, NodeJoin, command, outcome};
use tidegate_raft_store::{LEVEL, Peer, RaftStore, State};

use crate::clock;
use crate::cluster::batcher::{self, Batcher};
use crate::cluster::control::{Control, Shared};
use crate::cluster::elections;
use crate::cluster::encryption;
use crate::cluster::identity::Identity;
use crate::cluster::lease::{self, Lease};
use crate::cluster::log_failure;
use crate::cluster::machine_crash::Boot;
use crate::cluster::members;
use crate::cluster::network::Network;
use crate::cluster::peers::{Peers, explain};
use crate::cluster::probe;
use crate::cluster::quorum;
use crate::cluster::roster;
use crate::config::{ClusterConfig, NodeConfig};
use crate::secret::hash;
use crate::task::Tasks;

/// The node that creates the cluster.
const FIRST: NodeId = NodeId(1);
/// How often a node asks for admission before it gives up.
const JOIN_TRIES: u32 = 60;

/// Loads the node's identity from its data folder; a new node gets one by creating or
/// joining a cluster.
pub(super) async fn identify(config: &NodeConfig, peers: &Peers) -> Result<Identity> {
    if let Some(identity) = Identity::load(&config.data)? {
        return Ok(identity);
    }
    let identity = if config.bootstrap {
        Identity::new(new_cluster_id(), FIRST).encrypted(config.tls.is_some())
    } else if config.join.is_empty() {
        let why = format!(
            "{} is empty; add --bootstrap to start a new cluster, or --join HOST:PORT to join one",
            config.data.display()
        );
        return Err(Error::new(ErrorKind::Config, why));
    } else {
        join(config, peers).await?
    };
    identity.save(&config.data)?;
    Ok(identity)
}

/// Asks the nodes of `config.join` in turn for admission.
async fn join(config: &NodeConfig, peers: &Peers) -> Result<Identity> {
    let request = join_request(config);
    let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(2));
    let mut last = None;
    for address in config.join.iter().cycle().take(JOIN_TRIES as usize) {
        match peers.raft(address)?.join(request.clone()).await {
            Ok(answer) => return Ok(Identity::admitted(answer.into_inner())),
            Err(status) => {
                let error = explain(address, "ask for admission", &status);
                if error.kind() == ErrorKind::Config {
                    return Err(error);
                }
                tracing::warn!(error = %error, "not admitted yet; asking again");
                last = Some(error);
            }
        }
        tokio::time::sleep(backoff.wait()).await;
    }
    let why = "no node in `join` admitted this one; check that they are running and reachable";
    let error = Error::new(ErrorKind::Config, why);
    Err(match last {
        Some(cause) => error.because(cause),
        None => error,
    })
}

fn join_request(config: &NodeConfig) -> JoinRequest {
    let invitation = config.invitation.as_ref();
    JoinRequest {
        name: config.name.clone(),
        address: config.address(),
        region: config.region.clone(),
        learner: config.learner,
        level: LEVEL,
        invitation: invitation.map_or_else(Bytes::new, |it| it.secret.clone().into()),
    }
}

fn not_created(cause: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::new(ErrorKind::Corrupt, "start a new cluster").because(cause)
}

impl Control {
    /// Opens the log, starts consensus, and starts the tasks that keep this node in the cluster.
    pub async fn start(config: &NodeConfig, boot: Boot, tasks: &Tasks) -> Result<Self> {
        let tls = config.open_tls()?.map(Arc::new);
        let known = Arc::new(OnceLock::new());
        let speaks_plain = encryption::speaks_plain(Arc::clone(&known));
        let peers = Peers::secured(config.limits.message_bytes, tls.clone(), speaks_plain);
        let peers = Arc::new(peers);
        let identity = Arc::new(identify(config, &peers).await?);
        let (log, machine, state) = RaftStore::open(&config.data.join("raft"), boot.stop())
            .map_err(|error| {
                Error::new(ErrorKind::Corrupt, "open the checkpoint log").because(error)
            })?;
        if tls.is_none() && (identity.encrypted || state.read(State::is_encrypted)) {
            let why = "the cluster of this node is encrypted; start it with --tls FOLDER";
            return Err(Error::new(ErrorKind::Config, why));
        }
        drop(known.set(state.clone()));
        let network = Network { identity: Arc::clone(&identity), peers: Arc::clone(&peers) };
        let settings = Arc::new(raft_settings(&config.cluster)?);
        let raft = Raft::new(identity.node().0, settings, network, log, machine)
            .await
            .map_err(|error| Error::new(ErrorKind::Corrupt, "start consensus").because(error))?;
        let (renew, lease) = Lease::new();
        let (batcher, queue) = Batcher::new();
        let control = Self::new(Shared {
            raft,
            state,
            identity,
            peers,
            tls: tls.clone(),
            times: config.cluster.clone(),
            address: config.address(),
            region: config.region.clone(),
            run: rand::random(),
            batcher,
            boot,
            liveness: std::sync::Mutex::default(),
            contacts: std::sync::Mutex::default(),
            roster: std::sync::Mutex::default(),
            followed: std::sync::Mutex::default(),
            suspicions: tokio::sync::watch::Sender::default(),
            lease,
        });
        tasks.spawn("proposals", batcher::run(control.clone(), queue));
        tasks.spawn("broken log", log_failure::watch(control.clone()));
        tasks.spawn("followers", quorum::run(control.clone()));
        tasks.spawn("elections", elections::run(control.clone()));
        if config.bootstrap && control.node() == FIRST {
            control.create_cluster(config).await?;
        }
        tasks.spawn("lease", lease::run(control.clone(), renew));
        tasks.spawn("probes", probe::run(control.clone()));
        tasks.spawn("members", members::run(control.clone()));
        if tls.is_some() {
            tasks.spawn("encryption", encryption::run(control.clone()));
            tasks.spawn("roster", roster::run(control.clone()));
        }
        Ok(control)
    }

    /// Creates a cluster with this node as its only member; does nothing if it exists.
    async fn create_cluster(&self, config: &NodeConfig) -> Result<()> {
        if self.read(|state| state.node(FIRST.0).is_some()) {
            return Ok(());
        }
        if !self.raft().is_initialized().await.map_err(not_created)? {
            let alone = BTreeMap::from([(FIRST.0, Peer { address: config.address() })]);
            self.raft().initialize(alone).await.map_err(not_created)?;
        }
        let mut metrics = self.raft().metrics();
        while metrics.borrow_and_update().current_leader.is_none() {
            if metrics.changed().await.is_err() {
                return Err(Error::new(ErrorKind::Corrupt, "consensus stopped while starting"));
            }
        }
        let cluster_id = self.identity().cluster_id.clone();
        let secured = config.tls.is_some();
        let create = ClusterCreate { cluster_id, level: LEVEL, secured };
        self.propose(command::Kind::ClusterCreate(create)).await?;
        let join = JoinRequest { learner: false, ..join_request(config) };
        let admitted = self.admit(join).await?;
        assert_eq!(admitted, FIRST, "the first node creates the cluster");
        Ok(())
    }

    /// Assigns an id to a new node; the same one if the node asks again.
    pub(super) async fn admit(&self, request: JoinRequest) -> Result<NodeId> {
        let JoinRequest { name, address, region, learner, level, invitation } = request;
        let invitation = if invitation.is_empty() { invitation } else { hash(&invitation) };
        if self.read(|state| has_expired(state, &invitation)) {
            let why = format!("the invitation has expired; run again: tidegate node invite {name}");
            return Err(Error::new(ErrorKind::Config, why));
        }
        let join = NodeJoin { name, address, region, learner, level, invitation };
        let is_first = self.read(|state| state.nodes().next().is_none());
        if !is_first && !self.read(|state| state.may_join(&join)) {
            // This node may not know the invitation yet, so the new one asks again.
            let why = format!(
                "node {0} was not invited, or has used its invitation; run: tidegate node invite \
                 {0} HOST",
                join.name
            );
            return Err(Error::new(ErrorKind::Unavailable, why));
        }
        let outcome = self.insist(command::Kind::NodeJoin(join)).await?;
        match outcome.kind {
            Some(outcome::Kind::Created(created)) => Ok(NodeId(created.id)),
            _ => Err(Error::new(
                ErrorKind::Corrupt,
                "the cluster admitted a node without giving it an id",
            )),
        }
    }
}

pub(super) fn raft_settings(times: &ClusterConfig) -> Result<Config> {
    let config = Config {
        cluster_name: "tidegate".to_owned(),
        heartbeat_interval: (times.election_ms / 8).max(50),
        election_timeout_min: times.election_ms,
        // For this long after they last heard from a leader, followers refuse a new one.
        election_timeout_max: times.silence_ms(),
        // `elections` does this instead.
        enable_elect: false,
        install_snapshot_timeout: 30_000,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(times.log_entries),
        max_in_snapshot_log_to_keep: times.log_entries / 10,
        snapshot_max_chunk_size: times.state_chunk_bytes,
        ..Config::default()
    };
    config.validate().map_err(|error| {
        Error::new(ErrorKind::Config, "check the times in [cluster]").because(error)
    })
}

fn has_expired(state: &State, invitation: &[u8]) -> bool {
    let found = state.grant_with_secret(CallerKind::Invitation, invitation);
    found.is_some_and(|it| clock::has_ended(it.expires_ms))
}

fn new_cluster_id() -> String {
    format!("{:016x}", rand::random::<u64>())
}
