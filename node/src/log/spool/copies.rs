//! How far the other copies of a log are.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_proto::{NodeId, Sequence};
use tokio::time::Instant;

/// One copy on another node, as its owner sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Copy {
    /// Identifies the run of the node's process.
    pub run: u64,
    /// Whether it is fetching.
    pub connected: bool,
    /// The last sequence it has.
    pub acked: Sequence,
    /// When it last acknowledged a change, connected or disconnected.
    pub moved: Instant,
    /// Whether it lacks rows of the key index, which are on their way.
    pub lacks: bool,
    /// The number of its newest connection; older ones are ignored.
    connection: u64,
}

/// The copies a change must have reached before it is safe.
#[derive(Debug, Default)]
pub(crate) struct Copies {
    in_sync: BTreeSet<NodeId>,
    /// Changes wait for these already, though they are not recorded as in sync yet.
    joining: BTreeSet<NodeId>,
    /// Those of them that are proposed as in sync, which may be applied at any time.
    proposed: BTreeSet<NodeId>,
    seen: BTreeMap<NodeId, Copy>,
    connections: u64,
}

impl Copies {
    /// Besides the owner, `others` are recorded as in sync.
    pub(crate) fn set_in_sync(&mut self, others: BTreeSet<NodeId>) {
        self.joining.retain(|node| !others.contains(node));
        self.proposed.retain(|node| !others.contains(node));
        self.in_sync = others;
    }

    /// Whether other copies are in sync.
    pub(crate) fn shared(&self) -> bool {
        !self.in_sync.is_empty()
    }

    /// From now on, changes wait for this copy, so that it may be recorded as in sync.
    pub(crate) fn join(&mut self, node: NodeId) {
        if !self.in_sync.contains(&node) {
            self.joining.insert(node);
        }
    }

    /// Changes no longer wait for this copy, unless it is recorded as in sync.
    pub(crate) fn leave(&mut self, node: NodeId) {
        self.joining.remove(&node);
        self.proposed.remove(&node);
    }

    /// Called before `nodes` are proposed as in sync.
    pub(crate) fn propose(&mut self, nodes: &BTreeSet<NodeId>) {
        self.proposed.extend(nodes.difference(&self.in_sync));
    }

    /// The last proposal was refused, and so is never applied.
    pub(crate) fn refused(&mut self, nodes: &BTreeSet<NodeId>) {
        self.proposed.retain(|node| !nodes.contains(node));
    }

    pub(crate) fn proposed(&self) -> &BTreeSet<NodeId> {
        &self.proposed
    }

    pub(crate) fn joining(&self) -> &BTreeSet<NodeId> {
        &self.joining
    }

    /// The last sequence that every copy has that changes wait for. Counts what is `appended`
    /// on this node if other copies are in sync, and only what is `synced` otherwise.
    pub(crate) fn safe(&self, appended: Sequence, synced: Sequence) -> Sequence {
        let ours = if self.shared() { appended } else { synced };
        let theirs = self.in_sync.union(&self.joining).map(|node| self.acked(*node));
        theirs.min().map_or(ours, |least| least.min(ours))
    }

    fn acked(&self, node: NodeId) -> Sequence {
        self.seen.get(&node).map_or(Sequence(0), |copy| copy.acked)
    }

    /// A copy that has everything up to `acked` has connected; returns the connection's number.
    pub(crate) fn open(&mut self, node: NodeId, run: u64, acked: Sequence, now: Instant) -> u64 {
        self.connections += 1;
        let connection = self.connections;
        let copy = Copy { run, connected: true, acked, moved: now, lacks: false, connection };
        self.seen.insert(node, copy);
        connection
    }

    pub(crate) fn set_lacks(&mut self, node: NodeId, connection: u64, lacks: bool) {
        if let Some(copy) = self.current(node, connection) {
            copy.lacks = lacks;
        }
    }

    pub(crate) fn ack(&mut self, node: NodeId, connection: u64, acked: Sequence, now: Instant) {
        if let Some(copy) = self.current(node, connection)
            && acked > copy.acked
        {
            copy.acked = acked;
            copy.moved = now;
        }
    }

    pub(crate) fn close(&mut self, node: NodeId, connection: u64, now: Instant) {
        if let Some(copy) = self.current(node, connection) {
            copy.connected = false;
            copy.moved = now;
        }
    }

    /// The copy, unless it has opened another connection since.
    fn current(&mut self, node: NodeId, connection: u64) -> Option<&mut Copy> {
        self.seen.get_mut(&node).filter(|copy| copy.connection == connection)
    }

    /// Whether the copy has opened no other connection since.
    pub(crate) fn is_newest(&self, node: NodeId, connection: u64) -> bool {
        self.seen.get(&node).is_some_and(|copy| copy.connection == connection)
    }

    /// Whether a copy has connected under this owner.
    pub(crate) fn any_seen(&self) -> bool {
        !self.seen.is_empty()
    }

    pub(crate) fn seen(&self) -> BTreeMap<NodeId, Copy> {
        self.seen.clone()
    }

    /// Forgets all copies: they have to connect again to a new owner.
    pub(crate) fn forget(&mut self) {
        *self = Self { connections: self.connections, ..Self::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const B: NodeId = NodeId(2);
    const C: NodeId = NodeId(3);

    #[test]
    fn changes_are_safe_on_disk_if_no_copy_is_in_sync_and_else_on_the_slowest_copy() {
        let now = Instant::now();
        let mut copies = Copies::default();
        assert_eq!(copies.safe(Sequence(9), Sequence(4)), Sequence(4));
        copies.set_in_sync([B].into());
        assert_eq!(copies.safe(Sequence(9), Sequence(4)), Sequence(0), "it has never connected");
        let connection = copies.open(B, 7, Sequence(3), now);
        copies.ack(B, connection, Sequence(8), now);
        assert_eq!(copies.safe(Sequence(9), Sequence(4)), Sequence(8));
        copies.open(C, 7, Sequence(5), now);
        assert_eq!(copies.safe(Sequence(9), Sequence(4)), Sequence(8), "C does not count yet");
        copies.join(C);
        assert_eq!(copies.safe(Sequence(9), Sequence(4)), Sequence(5));
        copies.set_in_sync([B, C].into());
        copies.leave(C);
        assert_eq!(copies.safe(Sequence(9), Sequence(4)), Sequence(5), "recorded, it counts");
    }

    #[test]
    fn acknowledgements_on_an_older_connection_are_ignored() {
        let now = Instant::now();
        let mut copies = Copies::default();
        let old = copies.open(B, 7, Sequence(3), now);
        let new = copies.open(B, 7, Sequence(2), now);
        copies.ack(B, old, Sequence(9), now);
        copies.close(B, old, now);
        let seen = copies.seen()[&B];
        assert_eq!((seen.acked, seen.connected), (Sequence(2), true));
        assert!(copies.is_newest(B, new) && !copies.is_newest(B, old));
        copies.close(B, new, now);
        assert!(!copies.seen()[&B].connected);
    }

    #[test]
    fn a_proposed_copy_stays_so_until_it_is_recorded_refused_or_left() {
        let mut copies = Copies::default();
        let joined = |copies: &mut Copies| {
            copies.join(B);
            copies.propose(&[B].into());
            assert_eq!(copies.proposed(), &[B].into());
        };
        joined(&mut copies);
        copies.set_in_sync([B].into());
        copies.propose(&[B].into());
        assert!(copies.proposed().is_empty(), "recorded");
        copies.set_in_sync(BTreeSet::new());
        joined(&mut copies);
        copies.refused(&[B].into());
        assert!(copies.proposed().is_empty() && copies.joining().contains(&B));
        joined(&mut copies);
        copies.leave(B);
        assert!(copies.proposed().is_empty() && copies.joining().is_empty());
    }
}
