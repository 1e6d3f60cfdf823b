use tidegate_proto::v1::{
    Beginning, FeedFilter, Subscription, SubscriptionDelete, SubscriptionJoin, SubscriptionReport,
    SubscriptionReset,
};

use super::*;

pub(super) fn joining(state: &State, export_id: u64, member: u64, node: u64) -> SubscriptionJoin {
    let node = Some(InSync { node, run: state.node(node).map_or(0, |it| it.run) });
    SubscriptionJoin {
        export_id,
        name: "search".to_owned(),
        member,
        node,
        ..SubscriptionJoin::default()
    }
}

/// Member 1 at node 1, and member 3 at node 3.
fn joined() -> (World, SubscriptionReport) {
    let (mut world, mut subscription) = (World::running(), 0);
    for node in [1, 3] {
        world.apply(up(node, 7));
        subscription = world.created(Kind::SubscriptionJoin(joining(&world.state, 5, node, node)));
    }
    (world, SubscriptionReport { export_id: 5, subscription, ..SubscriptionReport::default() })
}

fn only(world: &World) -> &Subscription {
    world.state.subscriptions_of(5).next().unwrap()
}

#[test]
fn only_the_owner_of_a_shard_acknowledges_it_and_a_late_report_does_nothing() {
    let (mut world, base) = joined();
    let report = |member, number, sequence, claims: &[u32], releases: &[u32]| {
        let (acknowledged, claims, releases) =
            ([(0, sequence)].into(), claims.to_vec(), releases.to_vec());
        Kind::SubscriptionReport(SubscriptionReport {
            member,
            acknowledged,
            releases,
            claims,
            number,
            ..base.clone()
        })
    };
    world.done(report(1, 1, 0, &[0], &[]));
    world.done(report(3, 1, 90, &[0, 1], &[]));
    assert_eq!(only(&world).owners, [(0, 1), (1, 3)].into());
    world.done(report(1, 3, 10, &[], &[0]));
    world.done(report(1, 2, 20, &[0], &[]));
    assert_eq!(
        (&only(&world).owners, &only(&world).acknowledged),
        (&[(1, 3)].into(), &[(0, 10)].into())
    );

    world.apply(Kind::NodeDown(NodeDown { node: 3, run: 7 }));
    assert!(only(&world).owners.is_empty() && only(&world).members.keys().eq(&[1]));
    assert_eq!(world.refused(report(3, 2, 90, &[0], &[])).0, RefusedKind::NotFound);
    assert!(
        world.refused(Kind::SubscriptionJoin(joining(&world.state, 5, 4, 3))).1.contains("not up")
    );
}

#[test]
fn a_subscription_keeps_its_filter_and_is_deleted_only_without_members() {
    let (mut world, _) = joined();
    let filter = Some(FeedFilter { condition: "total > 1".to_owned(), ..FeedFilter::default() });
    let other = SubscriptionJoin { filter, ..joining(&world.state, 5, 4, 1) };
    assert!(world.refused(Kind::SubscriptionJoin(other)).1.contains("other filters"));
    let (export_id, name) = (5, "search".to_owned());
    let delete = Kind::SubscriptionDelete(SubscriptionDelete { export_id, name: name.clone() });
    assert!(world.refused(delete.clone()).1.contains("has members"));
    world.taken(captured(1, point(40, 40, at("40"))));
    let beginning = Some(Beginning { latest: true, rows: false });
    world.done(Kind::SubscriptionReset(SubscriptionReset { export_id, name, beginning }));
    assert_eq!(only(&world).acknowledged[&0], 40);
    world.done(delete);
    assert_eq!(world.state.subscriptions_of(5).count(), 0);
}
