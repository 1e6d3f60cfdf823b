//! Members of an encrypted cluster that this node's state does not name.
//!
//! A node that is new, or was away, may not know its leader yet, and gets a newer state only from
//! that leader. A certificate alone proves no membership, so the node asks those that it knows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use tidegate_proto::v1::{ListNodesRequest, Node};
use tidegate_transport::Certificate;
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;

use crate::cluster::control::Control;

/// The time between two rounds of questions.
const PAUSE: Duration = Duration::from_millis(250);
const ANSWER_WAIT: Duration = Duration::from_secs(3);
/// Other nodes learn of a new one much sooner than this.
const UNKNOWN_MAX: Duration = Duration::from_secs(3);

/// The names of all nodes that this process has heard of, by id.
#[derive(Debug, Default)]
pub(super) struct Roster(BTreeMap<u64, String>);

impl Roster {
    fn note<'a>(&mut self, nodes: impl Iterator<Item = &'a Node>) {
        for node in nodes {
            self.0.entry(node.id).or_insert_with(|| node.name.clone());
        }
    }
}

impl Control {
    /// Whether `certificate` names a node that consensus needs although the state lacks it: one that
    /// joined after the last entry applied here, or one that was removed and has yet to leave the
    /// Raft group, which it may lead. Not to be called within [`Control::read`].
    pub(crate) fn is_joining_or_leaving(&self, certificate: &Certificate) -> bool {
        let (applied, voters) = (self.applied(), self.voters());
        // A node's id is the index of the entry that admitted it.
        let is_needed = |id: u64| id > applied || voters.iter().any(|voter| voter.0 == id);
        self.roster().0.iter().any(|(id, name)| certificate.is_node(name) && is_needed(*id))
    }

    fn roster(&self) -> MutexGuard<'_, Roster> {
        self.0.roster.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Keeps the roster: from the state, and from other nodes while this one has no lease.
pub(super) async fn run(control: Control) {
    let (mut last_known, mut warned) = (Instant::now(), false);
    loop {
        control.read(|state| control.roster().note(state.nodes()));
        let mut answers = Vec::new();
        if control.is_encrypted() && !control.lease().held() {
            let addresses = addresses(&control);
            answers = join_all(addresses.iter().map(|address| ask(&control, address))).await;
        }
        if answers.contains(&Some(true)) || !answers.contains(&Some(false)) {
            (last_known, warned) = (Instant::now(), false);
        } else if last_known.elapsed() > UNKNOWN_MAX && !warned {
            warned = true;
            tracing::error!(
                node = %control.node(),
                "no node that answers knows this one. If it was removed from its cluster, stop it; \
                 to use the machine again, empty its data folder and invite it under another name"
            );
        }
        sleep(PAUSE).await;
    }
}

/// Where the other nodes are, as far as this one knows.
fn addresses(control: &Control) -> BTreeSet<String> {
    let here = control.node().0;
    control.read(|state| match state.node(here) {
        Some(_) => state.nodes().filter(|it| it.id != here).map(|it| it.address.clone()).collect(),
        None => control.identity().first_peers().iter().cloned().collect(),
    })
}

/// Notes the members that the node at `address` knows. Returns whether this node is one of them;
/// `None` without an answer.
async fn ask(control: &Control, address: &str) -> Option<bool> {
    let mut client = control.peers().admin(address).ok()?;
    match timeout(ANSWER_WAIT, client.list_nodes(ListNodesRequest {})).await.ok()? {
        Ok(answer) => {
            let nodes = answer.into_inner().nodes;
            control.roster().note(nodes.iter());
            Some(nodes.iter().any(|node| node.id == control.node().0))
        }
        Err(refusal) => (refusal.code() == Code::PermissionDenied).then_some(false),
    }
}
