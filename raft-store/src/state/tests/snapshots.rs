use tidegate_proto::v1::{Scope, SnapshotBegin, SnapshotCancel, SnapshotPause, SnapshotStart};

use super::*;

fn start(shards: &[u32]) -> Kind {
    let scope = Some(Scope { key_prefix: "o-".to_owned(), ..Scope::default() });
    Kind::SnapshotStart(SnapshotStart { export_id: 5, shards: shards.to_vec(), scope })
}

fn begin(epoch: u64, round: u32) -> Kind {
    let (shard, chunks, rows_estimated) = (Some(id(0)), 7, 70);
    let begin = SnapshotBegin { shard, epoch, round, chunks, rows_estimated, ..Default::default() };
    Kind::SnapshotBegin(begin)
}

fn read(round: u32, snapshot: SnapshotState) -> Kind {
    captured(1, point(1, 0, Progress { round, snapshot: snapshot.into(), ..at("1") }))
}

#[test]
fn another_snapshot_starts_once_the_last_one_is_complete() {
    let mut world = World::running();
    assert_eq!(world.refused(start(&[0])).0, RefusedKind::Conflict, "not anchored yet");
    world.done(anchor(0, 1, Progress { snapshot: SnapshotState::Running.into(), ..at("1") }));
    assert_eq!(world.refused(start(&[0])).0, RefusedKind::Conflict, "the first is running");
    world.taken(read(0, SnapshotState::Complete));
    assert_eq!(world.refused(start(&[])).0, RefusedKind::Conflict, "shard 1 is not anchored");
    assert_eq!(world.refused(start(&[0, 2])).0, RefusedKind::NotFound);
    world.done(start(&[0]));
    assert_eq!(world.refused(start(&[0])).0, RefusedKind::Conflict, "already requested");

    assert_eq!(world.refused(begin(1, 2)).0, RefusedKind::Conflict);
    assert_eq!(world.fenced_at(begin(2, 1)), 1);
    world.done(begin(1, 1));
    let shard = world.shard(0);
    assert_eq!((shard.round, shard.chunks, shard.rows_estimated), (1, 7, 70));
    assert_eq!(shard.scope.as_ref().unwrap().key_prefix, "o-");
    world.taken(read(1, SnapshotState::Running));
    assert_eq!(world.refused(start(&[0])).0, RefusedKind::Conflict);
    world.taken(read(1, SnapshotState::Complete));
    world.done(start(&[0]));
}

#[test]
fn a_loss_during_a_snapshot_requests_one_of_all_rows() {
    let mut world = World::running();
    world.done(anchor(0, 1, at("1")));
    world.done(start(&[0]));
    world.taken(read(1, SnapshotState::Running));
    world.created(gap_by(GapPolicy::Resnapshot, 1, "trimmed", 1));
    let shard = world.shard(0);
    assert_eq!((shard.round, shard.scope.as_ref()), (2, None));
}

#[test]
fn a_canceled_snapshot_leaves_its_gaps_open() {
    let mut world = World::running();
    world.done(anchor(0, 1, at("1")));
    let cancel = || Kind::SnapshotCancel(SnapshotCancel { export_id: 5 });
    world.created(gap_by(GapPolicy::Resnapshot, 1, "trimmed", 1));
    world.done(cancel());
    assert!(world.shard(0).canceled);
    assert_eq!(world.refused(cancel()).0, RefusedKind::Conflict, "none is running");
    let gap = world.state.gaps_of(id(0)).next().unwrap();
    assert_eq!((&gap.repair[..], gap.round), ("", 0));
    assert_eq!(world.refused(begin(1, 1)).0, RefusedKind::Conflict);
    world.done(repair(1, ""));
    assert!(!world.shard(0).canceled);
    assert_eq!(world.shard(0).round, 2);
}

#[test]
fn a_canceled_snapshot_leaves_earlier_gaps_open_too() {
    let mut world = World::running();
    world.done(anchor(0, 1, at("1")));
    world.created(gap_by(GapPolicy::Resnapshot, 1, "trimmed", 1));
    world.created(gap_by(GapPolicy::Resnapshot, 1, "trimmed more", 1));
    world.done(Kind::SnapshotCancel(SnapshotCancel { export_id: 5 }));
    let open = |world: &World| -> Vec<_> {
        world.state.gaps_of(id(0)).map(|gap| (gap.repair.clone(), gap.round)).collect()
    };
    assert_eq!(open(&world), [(String::new(), 0), (String::new(), 0)]);
    // A snapshot of some rows repairs none, even if a gap waits.
    world.done(repair(1, ""));
    world.done(Kind::SnapshotCancel(SnapshotCancel { export_id: 5 }));
    world.done(start(&[0]));
    let round = world.shard(0).round;
    let complete = Progress { round, snapshot: SnapshotState::Complete.into(), ..at("2") };
    world.taken(captured(1, point(9, 9, complete)));
    assert_eq!(open(&world), [(String::new(), 0), (String::new(), 0)]);
}

#[test]
fn snapshots_of_an_export_are_paused_and_resumed() {
    let mut world = World::running();
    let pause = |paused| Kind::SnapshotPause(SnapshotPause { export_id: 5, paused });
    for paused in [true, false] {
        world.done(pause(paused));
        assert_eq!(world.state.export(5).unwrap().snapshot_paused, paused);
    }
    let other = Kind::SnapshotPause(SnapshotPause { export_id: 6, paused: true });
    assert_eq!(world.refused(other).0, RefusedKind::NotFound);
}

#[test]
fn a_loss_of_one_collection_waits_for_the_snapshot_and_has_only_that_read() {
    let lose = |world: &mut World, detail: &str, collection: &str| {
        let Kind::RecordGap(mut record) = gap_by(GapPolicy::Resnapshot, 1, detail, 1) else {
            panic!()
        };
        record.gap.as_mut().unwrap().collection = collection.to_owned();
        world.created(Kind::RecordGap(record));
    };
    let gaps = |world: &World| {
        Vec::from_iter(
            world.state.gaps_of(id(0)).map(|it| (it.queued, it.round, it.repair.is_empty())),
        )
    };
    let mut world = World::running();
    world.done(anchor(0, 1, Progress { snapshot: SnapshotState::Running.into(), ..at("1") }));
    for (detail, collection) in [("1", "a"), ("2", "b"), ("3", "a"), ("4", "c")] {
        lose(&mut world, detail, collection);
    }
    let (queued, open) = ((true, 0, true), (false, 0, true));
    assert_eq!((world.shard(0).round, gaps(&world)), (0, vec![queued; 4]));
    world.taken(read(0, SnapshotState::Complete));
    assert_eq!(world.shard(0).scope.as_ref().unwrap().collection, "a");
    world.taken(read(1, SnapshotState::Complete));
    let repaired = (false, 1, false);
    assert_eq!(gaps(&world), [repaired, (false, 2, true), repaired, queued]);
    world.done(Kind::SnapshotCancel(SnapshotCancel { export_id: 5 }));
    assert_eq!(gaps(&world), [repaired, open, repaired, open]);
    world.done(repair(4, ""));
    assert_eq!(world.shard(0).scope.as_ref().unwrap().collection, "c");
}

#[test]
fn only_repaired_gaps_of_single_collections_are_forgotten() {
    let mut world = World::running();
    let routine =
        std::iter::repeat_n((GapPolicy::Accept, "a"), crate::state::gaps::REPAIRED_MAX + 3);
    let all = [(GapPolicy::Pause, "a"), (GapPolicy::Accept, "")].into_iter().chain(routine);
    for (at, (policy, collection)) in all.enumerate() {
        let Kind::RecordGap(mut record) = gap_by(policy, 1, &at.to_string(), 1) else { panic!() };
        record.gap.as_mut().unwrap().collection = collection.to_owned();
        world.created(Kind::RecordGap(record));
    }
    assert_eq!(Vec::from_iter(world.state.gaps_of(id(0)).take(3).map(|it| it.number)), [1, 2, 5]);
}
