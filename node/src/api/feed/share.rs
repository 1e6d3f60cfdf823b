//! Which shards a member of a subscription should have. Does no I/O.

use std::collections::BTreeSet;

use tidegate_proto::v1::{Shard, Subscription};
use tidegate_raft_store::State;

/// What a member is to do about the shards of its subscription, by their indexes.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Share {
    /// It has these, and goes on with them.
    pub(super) keeps: BTreeSet<u32>,
    /// It has these, and releases each once all that it has sent is acknowledged.
    pub(super) gives_up: BTreeSet<u32>,
    pub(super) claims: Vec<u32>,
}

/// The shards that have changes to come, and whose parents are acknowledged to their end.
pub(super) fn open_shards(
    state: &State,
    export_id: u64,
    subscription: &Subscription,
) -> BTreeSet<u32> {
    let index = |shard: &Shard| shard.id.unwrap_or_default().index;
    let is_over = |shard: &Shard| {
        let has_all = subscription.acknowledged_of(shard) >= shard.last_captured();
        has_all && shard.has_ended() && !shard.has_rows_to_come()
    };
    let unfinished = || state.shards_of(export_id).filter(|shard| !is_over(shard));
    let names: BTreeSet<_> = unfinished().map(Shard::name).collect();
    let waits = |shard: &Shard| {
        shard.spec.iter().flat_map(|it| &it.parents).any(|it| names.contains(&it[..]))
    };
    unfinished().filter(|shard| !waits(shard)).map(index).collect()
}

/// Members have equally many of the `open` shards; those with the lowest numbers one more.
pub(super) fn share(subscription: &Subscription, open: &BTreeSet<u32>, member: u64) -> Share {
    let (rank, members) =
        (subscription.members.range(..member).count(), subscription.members.len().max(1));
    let due = open.len() / members + usize::from(rank < open.len() % members);
    let own = || {
        subscription.owners.iter().filter(|(_, owner)| **owner == member).map(|(index, _)| *index)
    };
    let keeps: BTreeSet<_> = own().filter(|index| open.contains(index)).take(due).collect();
    let free = open.iter().filter(|index| !subscription.owners.contains_key(index));
    Share {
        gives_up: own().filter(|index| !keeps.contains(index)).collect(),
        claims: free.take(due - keeps.len()).copied().collect(),
        keeps,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tidegate_proto::v1::Member;

    use super::*;

    proptest! {
        #[test]
        fn members_that_follow_their_shares_end_up_with_equally_many(
            members in 1_u64..6,
            shards in 0_u32..20,
            owners in prop::collection::btree_map(0_u32..24, 0_u64..6, 0..24),
        ) {
            let open = (0..shards).collect();
            let mut it = Subscription {
                members: (0..members).map(|id| (id, Member::default())).collect(),
                owners: owners.into_iter().filter(|(_, owner)| *owner < members).collect(),
                ..Subscription::default()
            };
            for member in (0..members).chain(0..members) {
                let Share { gives_up, claims, .. } = share(&it, &open, member);
                it.owners.retain(|index, _| !gives_up.contains(index));
                it.owners.extend(claims.into_iter().map(|index| (index, member)));
            }
            prop_assert_eq!(it.owners.keys().copied().collect::<BTreeSet<_>>(), open);
            let counts = || (0..members).map(|id| it.owners.values().filter(|it| **it == id).count());
            prop_assert!(counts().max().unwrap() - counts().min().unwrap() <= 1);
        }
    }
}
