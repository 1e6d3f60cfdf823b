//! The table of nodes: who is a member, and who is up.
//!
//! ```text
//!   NodeJoin --> JOINING --NodeUp--> UP --NodeDown--> DOWN --NodeUp--> UP
//!                                    |                  |
//!                                    +- cordoned, idle -+--NodeRemove--> gone
//! ```

use tidegate_proto::v1::{
    Node, NodeCordon, NodeDown, NodeJoin, NodePromote, NodeRemove, NodeState, NodeUp, Shard,
};

use super::outcome::{Verdict, conflict, created, done, exists, invalid, not_found};
use super::{At, State};
use crate::keys::Row;

/// The id of the first node: fixed, so that a cluster can start before it has a log.
const FIRST: u64 = 1;

impl State {
    /// A join that is repeated before the node comes up gives the same id.
    pub(super) fn join_node(&mut self, at: At, command: NodeJoin) -> Verdict {
        if command.name.is_empty() || command.address.is_empty() {
            return Err(invalid("a node needs a name and an address"));
        }
        self.check_level(command.level)?;
        if let Some(known) = self.nodes.values().find(|node| node.name == command.name) {
            if known.state() == NodeState::Joining && known.address == command.address {
                return Ok(created(known.id));
            }
            return Err(exists(format!(
                "node {} already has the name {:?}; choose another, or remove that node first",
                known.id, known.name
            )));
        }
        self.use_invitation(&command)?;
        let id = if self.nodes.is_empty() { FIRST } else { at.index };
        assert!(!self.nodes.contains_key(&id), "indexes rise, so ids are new");
        let node = Node {
            id,
            name: command.name,
            address: command.address,
            region: command.region,
            state: NodeState::Joining.into(),
            since_ms: at.ms,
            learner: command.learner,
            level: command.level,
            encrypts: self.is_encrypted(),
            ..Node::default()
        };
        self.nodes.insert(id, node);
        self.touch(Row::Node(id));
        Ok(created(id))
    }

    pub(super) fn node_up(&mut self, at: At, command: NodeUp) -> Verdict {
        if command.address.is_empty() {
            return Err(invalid("a node that is up must have an address"));
        }
        self.check_level(command.level)?;
        let node = self.nodes.get_mut(&command.node).ok_or_else(|| no_node(command.node))?;
        if node.state() != NodeState::Up || node.run != command.run {
            node.since_ms = at.ms;
        }
        let another = node.run != 0 && node.run != command.run;
        node.set_state(NodeState::Up);
        node.run = command.run;
        node.address = command.address;
        node.region = command.region;
        node.level = command.level;
        self.touch(Row::Node(command.node));
        if another {
            self.forget_run(command.node, command.torn);
            self.remove_members(command.node);
        }
        Ok(done())
    }

    pub(super) fn node_down(&mut self, at: At, command: NodeDown) -> Verdict {
        let node = self.nodes.get_mut(&command.node).ok_or_else(|| no_node(command.node))?;
        if node.run != command.run {
            return Err(conflict(format!(
                "node {} has restarted, and is in another run by now",
                command.node
            )));
        }
        if node.state() == NodeState::Down {
            return Ok(done());
        }
        node.set_state(NodeState::Down);
        node.since_ms = at.ms;
        self.remove_members(command.node);
        self.touch(Row::Node(command.node));
        Ok(done())
    }

    pub(super) fn cordon_node(&mut self, command: NodeCordon) -> Verdict {
        let node = self.nodes.get_mut(&command.node).ok_or_else(|| no_node(command.node))?;
        if node.cordoned != command.cordoned {
            node.cordoned = command.cordoned;
            self.touch(Row::Node(command.node));
        }
        Ok(done())
    }

    pub(super) fn promote_node(&mut self, command: NodePromote) -> Verdict {
        let node = self.nodes.get_mut(&command.node).ok_or_else(|| no_node(command.node))?;
        if std::mem::take(&mut node.learner) {
            self.touch(Row::Node(command.node));
        }
        Ok(done())
    }

    /// The last node cannot be removed, so that the first one's id is never reused.
    pub(super) fn remove_node(&mut self, command: NodeRemove) -> Verdict {
        let id = command.node;
        let node = self.nodes.get(&id).ok_or_else(|| no_node(id))?;
        if node.state() != NodeState::Down && !node.cordoned {
            return Err(conflict(format!("node {id} may still get work; cordon it first")));
        }
        if let Some(shard) = self.shards.values().find(|shard| works_on(shard, id)) {
            return Err(conflict(format!(
                "node {id} still has work on shard {}; drain it first",
                shard.id.unwrap_or_default()
            )));
        }
        if self.nodes.len() == 1 {
            return Err(conflict(format!(
                "node {id} is the last one of this cluster, and must stay"
            )));
        }
        self.nodes.remove(&id);
        self.remove_members(id);
        self.touch(Row::Node(id));
        self.note_encryption();
        Ok(done())
    }
}

fn works_on(shard: &Shard, node: u64) -> bool {
    let writes = shard.writers.values().any(|writer| *writer == node);
    writes || shard.reader == node || shard.copies.contains(&node)
}

fn no_node(id: u64) -> tidegate_proto::v1::Outcome {
    not_found(format!("there is no node {id}"))
}
