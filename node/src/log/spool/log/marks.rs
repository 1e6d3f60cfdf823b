//! A log's marks (appended, synced, safe, stable), and how far its copies are.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_connectors::error::Result;
use tidegate_proto::{Epoch, NodeId, Sequence};
use tokio::time::Instant;

use super::{Inner, LogState, MarkWatch, Marks, Refusal, ShardLog};
use crate::log::spool::copies::Copy;

impl ShardLog {
    /// Moves when more batches become stable; closed when the log is removed.
    #[must_use]
    pub fn stable(&self) -> MarkWatch {
        MarkWatch::of(&self.stable)
    }

    /// Moves when more batches have reached this node's disk.
    #[must_use]
    pub fn synced(&self) -> MarkWatch {
        MarkWatch::of(&self.synced)
    }

    /// Moves when more batches were appended, and when the end was cut off.
    #[must_use]
    pub fn appended_mark(&self) -> MarkWatch {
        MarkWatch::of(&self.appended)
    }

    /// Moves when more batches are on every copy in sync, as they must be before they may
    /// be recorded as captured.
    #[must_use]
    pub fn safe(&self) -> MarkWatch {
        MarkWatch::of(&self.safe)
    }

    /// The cluster has recorded everything up to `upto` as captured; on a copy, the owner
    /// has reported it as stable.
    pub fn set_stable(&self, upto: Sequence) {
        self.change(|log_state| log_state.set_stable(upto));
    }

    /// A feed has read everything up to `upto`.
    pub(crate) fn followed(&self, upto: Sequence) {
        let mut inner = self.inner();
        inner.wanted = inner.wanted.max(upto.next());
    }

    /// Whether a feed has read all that is stable, and only a checkpoint can make more stable.
    pub(crate) fn is_awaited(&self) -> bool {
        let inner = self.inner();
        let Marks { safe, stable, .. } = inner.log_state.marks();
        stable < inner.wanted && stable < safe
    }

    /// Besides this node, which is the owner, `others` are recorded as in sync.
    pub fn set_in_sync(&self, others: BTreeSet<NodeId>) {
        self.change(|log_state| log_state.with_copies(|copies| copies.set_in_sync(others)));
    }

    /// From now on, changes are safe only once this copy has them, too.
    pub fn join_copy(&self, node: NodeId) {
        self.change(|log_state| log_state.with_copies(|copies| copies.join(node)));
    }

    /// Undoes [`ShardLog::join_copy`], unless the copy is recorded as in sync.
    pub fn leave_copy(&self, node: NodeId) {
        self.change(|log_state| log_state.with_copies(|copies| copies.leave(node)));
    }

    /// Called before `nodes` are proposed as in sync. Changes wait for them until the cluster
    /// decides otherwise, even if the reader restarts: the proposal may still be applied.
    pub fn propose_copies(&self, nodes: &BTreeSet<NodeId>) {
        self.change(|log_state| log_state.with_copies(|copies| copies.propose(nodes)));
    }

    /// The last proposal was refused, and so is never applied.
    pub fn copies_refused(&self, nodes: &BTreeSet<NodeId>) {
        self.change(|log_state| log_state.with_copies(|copies| copies.refused(nodes)));
    }

    /// The copies that are proposed as in sync, but not recorded yet.
    #[must_use]
    pub fn proposed(&self) -> BTreeSet<NodeId> {
        self.inner().log_state.copies().proposed().clone()
    }

    /// A copy must have everything up to here to be in sync: all that may have been stable
    /// or reported as captured, under this owner or an earlier one.
    #[must_use]
    pub fn needed(&self) -> Sequence {
        self.inner().log_state.needed()
    }

    /// The copies that changes wait for, but that are not recorded as in sync yet.
    #[must_use]
    pub fn joining(&self) -> BTreeSet<NodeId> {
        self.inner().log_state.copies().joining().clone()
    }

    /// Waits until a copy has connected, disconnected or got its key index, or something was
    /// appended for copies, since the last call returned. For one caller.
    pub async fn stirred(&self) {
        self.stirred.notified().await;
    }

    /// All copies that have connected under this owner.
    #[must_use]
    pub fn copies(&self) -> BTreeMap<NodeId, Copy> {
        self.inner().log_state.copies().seen()
    }

    /// A copy that has everything up to `acked` has connected; returns the connection's
    /// number. Fails unless this node owns the shard under `epoch`.
    pub fn copy_opened(&self, copy: (NodeId, u64), acked: Sequence, epoch: Epoch) -> Result<u64> {
        let opened = self.change(|log_state| {
            let owned = log_state.owned_under(epoch);
            owned
                .then(|| log_state.with_copies(|it| it.open(copy.0, copy.1, acked, Instant::now())))
        });
        self.stirred.notify_one();
        opened.ok_or_else(|| self.refused(Refusal::Fenced))
    }

    /// Whether this connection is current: the copy has not opened another since, and this
    /// node is still the owner.
    #[must_use]
    pub fn copy_counts(&self, node: NodeId, connection: u64) -> bool {
        self.inner().log_state.copies().is_newest(node, connection)
    }

    /// The copy has everything up to `acked`.
    pub fn copy_acked(&self, node: NodeId, connection: u64, acked: Sequence) {
        let now = Instant::now();
        self.change(|log_state| {
            log_state.with_copies(|copies| copies.ack(node, connection, acked, now));
        });
    }

    /// Whether the copy still lacks rows of the key index.
    pub fn copy_lacks(&self, node: NodeId, connection: u64, lacks: bool) {
        self.change(|log_state| {
            log_state.with_copies(|copies| copies.set_lacks(node, connection, lacks));
        });
        self.stirred.notify_one();
    }

    /// The copy's connection ended.
    pub fn copy_closed(&self, node: NodeId, connection: u64) {
        let now = Instant::now();
        self.change(|log_state| log_state.with_copies(|it| it.close(node, connection, now)));
        self.stirred.notify_one();
    }

    pub(in crate::log::spool) fn unsynced(&self) -> Option<(Sequence, u64)> {
        self.inner().log_state.unsynced()
    }

    pub(in crate::log::spool) fn set_synced(&self, upto: Sequence, cuts: u64) {
        self.change(|log_state| log_state.set_synced(upto, cuts));
    }

    fn change<T>(&self, change: impl FnOnce(&mut LogState) -> T) -> T {
        let mut inner = self.inner();
        let result = change(&mut inner.log_state);
        self.publish(&inner);
        result
    }

    /// Wakes those who wait for a mark that has moved.
    pub(super) fn publish(&self, inner: &Inner) {
        let Marks { appended, synced, safe, stable } = inner.log_state.marks();
        let marks = [
            (&self.appended, appended),
            (&self.synced, synced),
            (&self.safe, safe),
            (&self.stable, stable),
        ];
        for (mark, to) in marks {
            mark.send_if_modified(|at| std::mem::replace(at, to) != to);
        }
    }
}
