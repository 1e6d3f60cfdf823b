use tidegate_proto::v1::{Joined, SnapshotBegin, SnapshotCancel, SnapshotStart};

use super::*;

/// All 90 changes of shard 0 are captured, and "pg" has `has` of them.
fn behind(has: u64) -> World {
    let mut world = World::running();
    world.done(anchor(0, 1, Progress { snapshot: SnapshotState::Running.into(), ..at("0") }));
    world.taken(captured(1, point(90, 90, rows(0, SnapshotState::Complete))));
    world.taken(delivered("pg", 1, point(has, has, at("9"))));
    world.taken(delivered("lake", 1, point(90, 90, at("9"))));
    world
}

fn rows(round: u32, snapshot: SnapshotState) -> Progress {
    Progress { round, snapshot: snapshot.into(), ..at("9") }
}

fn rejoin(epoch: u64, has: u64, lacks: bool) -> Kind {
    let (shard, sink, has) = (Some(id(0)), "pg".to_owned(), Some(point(has, has, at("h"))));
    Kind::SinkRejoin(SinkRejoin { shard, epoch, sink, has, lacks, rows: true, lane: false })
}

fn aside(epoch: u64, reason: &str) -> Kind {
    let (shard, sink, reason) = (Some(id(0)), "pg".to_owned(), reason.to_owned());
    Kind::SinkSetAside(SinkSetAside { shard, epoch, sink, reason })
}

fn joined(world: &World) -> Joined {
    world.shard(0).joined["pg"]
}

#[test]
fn a_sink_that_has_less_goes_back_and_earlier_reports_are_fenced() {
    let mut world = behind(60);
    world.done(rejoin(1, 20, false));
    let shard = world.shard(0);
    assert_eq!((shard.epoch, shard.reader, shard.delivered["pg"].sequence), (2, 1, 20));
    assert_eq!(
        (shard.delivered["lake"].sequence, shard.anew),
        (90, 0),
        "the other sink is unchanged"
    );
    assert_eq!(world.taken(delivered("pg", 1, point(70, 0, at("9")))).fenced.len(), 1);
    assert_eq!(world.fenced_at(rejoin(1, 20, false)), 2);
    assert_eq!(world.state.gaps().count(), 0);
}

#[test]
fn a_sink_that_missed_changes_is_filled_with_rows_and_then_continues() {
    let mut world = behind(60);
    world.done(rejoin(1, 60, true));
    assert_eq!(joined(&world), Joined { after: 90, had: 60, round: 1, ..Joined::default() });
    assert_eq!((world.shard(0).round, world.shard(0).delivered["pg"].sequence), (1, 90));
    let gap = world.state.gaps().next().cloned().unwrap();
    assert_eq!((gap.kind(), gap.after, gap.upto, gap.round), (GapKind::SinkLacks, 60, 90, 1));

    // Another sink that needs rows before they are read shares them.
    let Kind::SinkRejoin(other) = rejoin(2, 0, true) else { unreachable!() };
    world.done(Kind::SinkRejoin(SinkRejoin { sink: "lake".to_owned(), ..other }));
    assert_eq!((world.shard(0).round, world.shard(0).joined["lake"].round), (1, 1));

    world.taken(captured(3, point(95, 5, rows(1, SnapshotState::Running))));
    world.taken(delivered("pg", 3, point(95, 5, at("9"))));
    assert_eq!(joined(&world).round, 1, "rows are to come");
    world.taken(captured(3, point(99, 4, rows(1, SnapshotState::Complete))));
    assert_eq!(joined(&world).until, 99);
    world.taken(delivered("pg", 3, point(99, 4, at("9"))));
    assert_eq!(joined(&world), Joined { after: 90, ..Joined::default() });
    let gap = world.state.gaps().next().cloned().unwrap();
    assert!(gap.repair.contains("what was gone meanwhile may still be at this sink"), "{gap:?}");
}

#[test]
fn a_sink_whose_snapshot_was_canceled_lacks_rows_until_all_are_read() {
    let mut world = behind(0);
    world.done(rejoin(1, 0, true));
    assert_eq!(world.state.gaps().count(), 0, "it had nothing, so it lost nothing");
    world.done(Kind::SnapshotCancel(SnapshotCancel { export_id: 5 }));
    assert!(joined(&world).lacks);
    world.taken(captured(2, point(91, 1, rows(1, SnapshotState::Canceled))));
    let start = |scope| Kind::SnapshotStart(SnapshotStart { export_id: 5, shards: vec![0], scope });
    world.done(start(Some(Default::default())));
    assert!(joined(&world).lacks, "a snapshot of some rows is not enough");
    world.taken(captured(2, point(92, 1, rows(2, SnapshotState::Complete))));
    world.done(start(None));
    assert_eq!((joined(&world).round, joined(&world).lacks), (3, false));
    let begin = SnapshotBegin { shard: Some(id(0)), epoch: 2, round: 3, ..Default::default() };
    world.done(Kind::SnapshotBegin(SnapshotBegin { repeats: true, ..begin }));
    assert!(world.shard(0).repeats);
}

#[test]
fn a_sink_that_was_set_aside_twice_waits_for_an_operator() {
    let mut world = behind(60);
    world.done(aside(1, "it holds back 9 GiB"));
    world.done(aside(1, "another reason"));
    assert_eq!(world.shard(0).set_aside["pg"], "it holds back 9 GiB");
    world.done(rejoin(1, 60, true));
    assert!(world.shard(0).set_aside.is_empty());
    world.done(aside(2, "again"));
    let failed =
        SinkFailed { shard: Some(id(0)), epoch: 2, sink: "pg".to_owned(), ..Default::default() };
    world.done(Kind::SinkFailed(SinkFailed { reason: "set aside again".to_owned(), ..failed }));
    assert_eq!(joined(&world).round, 1);
    let state = ExportState::Active.into();
    world.done(Kind::ExportSetState(ExportSetState { name: "orders".to_owned(), state }));
    assert!(joined(&world).lacks && world.shard(0).sink_failures.is_empty());
    world.done(aside(2, ""));
    assert!(world.shard(0).set_aside.is_empty());
}

#[test]
fn after_a_split_rows_are_read_from_the_children() {
    let mut world = behind(0);
    let child = |name: &str| ShardSpec { name: name.to_owned(), ..Default::default() };
    let children = vec![child("x"), child("y")];
    world.done(Kind::SplitShard(SplitShard { shard: Some(id(0)), epoch: 1, children }));
    world.done(rejoin(1, 0, true));
    assert_eq!((world.shard(0).round, joined(&world).round), (0, 0));
    for index in [2, 3] {
        let shard = world.shard(index);
        assert_eq!((shard.round, shard.epoch, shard.joined["pg"].round), (1, 0, 1));
    }
    assert!(world.shard(1).joined.is_empty(), "it is no successor");
}

#[test]
fn a_sink_that_advances_has_no_failure() {
    let mut world = behind(60);
    let (shard, sink, reason) = (Some(id(0)), "pg".to_owned(), "a row was refused".to_owned());
    world.done(Kind::SinkFailed(SinkFailed { shard, epoch: 1, sink, reason }));
    world.taken(delivered("pg", 1, point(60, 0, at("9"))));
    assert_eq!(world.shard(0).sink_failures.len(), 1, "it has not advanced");
    world.taken(delivered("pg", 1, point(61, 1, at("9"))));
    assert!(world.shard(0).sink_failures.is_empty());
}
