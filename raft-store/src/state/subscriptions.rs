//! The table of durable subscriptions: what each has acknowledged, and which member has which shard.

use std::collections::BTreeMap;

use tidegate_proto::v1::{
    Beginning, Member, NodeState, Outcome, Subscription, SubscriptionDelete, SubscriptionJoin,
    SubscriptionReport, SubscriptionReset,
};

use super::outcome::{Verdict, conflict, created, done, invalid, not_found};
use super::shards::{all_of, no_export};
use super::snapshots::{has_ended, request_for_sink};
use super::{At, State};
use crate::keys::Row;

/// The most subscriptions of an export, and members of one. Neither may change: every version must
/// decide alike.
const SUBSCRIPTIONS_MAX: usize = 256;
const MEMBERS_MAX: usize = 1024;

impl State {
    /// The subscriptions of one export, oldest first.
    pub fn subscriptions_of(&self, export_id: u64) -> impl Iterator<Item = &Subscription> {
        self.subscriptions.range((export_id, 0)..=(export_id, u64::MAX)).map(|(_, it)| it)
    }

    /// The subscription with this id.
    #[must_use]
    pub fn subscription(&self, export_id: u64, id: u64) -> Option<&Subscription> {
        self.subscriptions.get(&(export_id, id))
    }

    /// Returns the subscription's id.
    pub(super) fn join_subscription(&mut self, at: At, command: SubscriptionJoin) -> Verdict {
        let SubscriptionJoin { export_id, name, filter, member, node, beginning } = command;
        self.export(export_id).ok_or_else(|| no_export(export_id))?;
        let run = node.unwrap_or_default();
        if !self.node(run.node).is_some_and(|it| it.run == run.run && it.state() == NodeState::Up) {
            return Err(conflict("this node is not up; join at another"));
        }
        let mut subscription = match self.subscription_named(export_id, &name).cloned() {
            Ok(known) if known.filter != filter => {
                return Err(invalid(format!(
                    "subscription {name:?} has other filters; use those, or another name, or delete it"
                )));
            }
            Ok(known) if known.members.len() >= MEMBERS_MAX => {
                return Err(invalid(format!("a subscription has at most {MEMBERS_MAX} members")));
            }
            Ok(known) => known,
            Err(_) if self.subscriptions_of(export_id).count() >= SUBSCRIPTIONS_MAX => {
                return Err(invalid(format!(
                    "an export has at most {SUBSCRIPTIONS_MAX} subscriptions"
                )));
            }
            Err(_) => {
                let acknowledged = self.begin(export_id, beginning.unwrap_or_default());
                Subscription {
                    id: at.index,
                    name,
                    filter,
                    acknowledged,
                    created_ms: at.ms,
                    ..Subscription::default()
                }
            }
        };
        subscription.members.entry(member).or_insert(Member { node, reports: 0 });
        let id = subscription.id;
        self.put_subscription(export_id, subscription);
        Ok(created(id))
    }

    /// Returns what counts as acknowledged at first.
    fn begin(&mut self, export_id: u64, beginning: Beginning) -> BTreeMap<u32, u64> {
        let mut acknowledged = BTreeMap::new();
        let skips = beginning.latest || beginning.rows;
        for (id, shard) in self.shards.range_mut(all_of(export_id)).filter(|_| skips) {
            acknowledged.insert(id.index, shard.last_captured());
            if beginning.rows && shard.anchor.is_some() && !has_ended(shard) {
                request_for_sink(shard);
                self.dirty.insert(Row::Shard(*id));
                self.topology_changed = true;
            }
        }
        acknowledged
    }

    pub(super) fn take_report(&mut self, at: At, report: SubscriptionReport) -> Verdict {
        let SubscriptionReport { export_id, member, .. } = report;
        let gone = || not_found("this member has lost its place in the subscription");
        let subscription =
            self.subscriptions.get_mut(&(export_id, report.subscription)).ok_or_else(gone)?;
        let reports = &mut subscription.members.get_mut(&member).ok_or_else(gone)?.reports;
        if report.number <= *reports {
            return Ok(done());
        }
        *reports = report.number;
        let Subscription { acknowledged, owners, members, .. } = subscription;
        for (index, sequence) in report.acknowledged {
            if owners.get(&index) == Some(&member) {
                let known = acknowledged.entry(index).or_default();
                (*known, subscription.acknowledged_ms) = (sequence.max(*known), at.ms);
            }
        }
        owners.retain(|index, owner| {
            *owner != member || !(report.leaves || report.releases.contains(index))
        });
        if report.leaves {
            members.remove(&member);
        }
        for index in report.claims.into_iter().filter(|_| !report.leaves) {
            owners.entry(index).or_insert(member);
        }
        self.touch_progress(Row::Subscription(export_id, report.subscription));
        Ok(done())
    }

    pub(super) fn reset_subscription(&mut self, command: &SubscriptionReset) -> Verdict {
        let known = self.subscription_named(command.export_id, &command.name)?.clone();
        let acknowledged = self.begin(command.export_id, command.beginning.unwrap_or_default());
        let (members, owners) = Default::default();
        self.put_subscription(
            command.export_id,
            Subscription { acknowledged, members, owners, ..known },
        );
        Ok(done())
    }

    pub(super) fn delete_subscription(&mut self, command: &SubscriptionDelete) -> Verdict {
        let known = self.subscription_named(command.export_id, &command.name)?;
        if !known.members.is_empty() {
            return Err(conflict(format!(
                "subscription {:?} has members; stop them first",
                known.name
            )));
        }
        let id = known.id;
        self.subscriptions.remove(&(command.export_id, id));
        self.touch_progress(Row::Subscription(command.export_id, id));
        Ok(done())
    }

    pub(super) fn delete_subscriptions(&mut self, export_id: u64) {
        for id in self.subscriptions_of(export_id).map(|it| it.id).collect::<Vec<_>>() {
            self.subscriptions.remove(&(export_id, id));
            self.touch_progress(Row::Subscription(export_id, id));
        }
    }

    /// A run of `node` is over: others take the shards of the members that it served.
    pub(super) fn remove_members(&mut self, node: u64) {
        for ((export_id, id), Subscription { members, owners, .. }) in &mut self.subscriptions {
            let before = members.len();
            members.retain(|_, member| member.node.is_some_and(|it| it.node != node));
            owners.retain(|_, owner| members.contains_key(owner));
            self.dirty
                .extend((members.len() < before).then_some(Row::Subscription(*export_id, *id)));
        }
    }

    fn subscription_named(&self, export_id: u64, name: &str) -> Result<&Subscription, Outcome> {
        self.subscriptions_of(export_id).find(|it| it.name == name).ok_or_else(|| {
            not_found(format!(
                "the export has no subscription {name:?}; see `tidegate subscription list`"
            ))
        })
    }

    fn put_subscription(&mut self, export_id: u64, subscription: Subscription) {
        self.touch_progress(Row::Subscription(export_id, subscription.id));
        self.subscriptions.insert((export_id, subscription.id), subscription);
    }
}
