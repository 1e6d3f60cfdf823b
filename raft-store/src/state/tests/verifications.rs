use tidegate_proto::v1::{ShardIndexes, VerifyEnd, VerifyMove, VerifyOrder, VerifyStart};

use super::*;

fn start(number: u64, repair: bool) -> Kind {
    let order = Some(VerifyOrder { repair, ..VerifyOrder::default() });
    Kind::VerifyStart(VerifyStart { export_id: 5, number, order, node: 1 })
}

/// Shard 1 of the lake is equal.
fn end(node: u64, version: u64, through_ms: i64) -> Kind {
    let equal = [("lake".to_owned(), ShardIndexes { indexes: vec![1] })].into();
    let of = VerifyEnd { export_id: 5, number: 1, ..VerifyEnd::default() };
    Kind::VerifyEnd(VerifyEnd { node, version, through_ms, equal, ..of })
}

fn through(world: &World) -> Vec<i64> {
    let export = world.state.export(5).unwrap();
    export.verified_through("lake", world.state.shards_of(5)).map(|(_, ms)| ms).collect()
}

#[test]
fn one_runs_at_a_time_and_a_repeat_starts_none() {
    let mut world = World::running();
    world.done(start(1, false));
    world.done(start(1, false));
    for other in [start(1, true), start(2, false)] {
        assert_eq!(world.refused(other).0, RefusedKind::Conflict);
    }
    world.done(end(1, 5, 100));
    world.done(start(1, false));
    assert_eq!(world.state.verifying(5), None);
    world.done(start(2, true));
    world.done(end(1, 5, 200));
    assert_eq!((world.state.verifying(5).unwrap().number, through(&world)), (2, vec![0, 100]));
}

#[test]
fn a_result_counts_only_from_its_node_and_for_the_file_that_was_compared() {
    let mut world = World::running();
    world.done(start(1, false));
    world.done(Kind::VerifyMove(VerifyMove { export_id: 5, number: 1, node: 3 }));
    assert_eq!(world.refused(end(1, 5, 100)).0, RefusedKind::Conflict);
    let version = world.created(put("orders", &["lake"], 5));
    assert_eq!(world.refused(end(3, 5, 100)).0, RefusedKind::Conflict);
    world.done(end(3, version, 100));
    assert_eq!(through(&world), [0, 100]);
    world.created(put("orders", &["lake"], version));
    assert_eq!(through(&world), [0, 0]);
}
