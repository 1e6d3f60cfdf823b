use tidegate_proto::v1::{
    Counts, CutMark, Interval, LeaveOut, Publication, Tally, Window, WindowCut, WindowPassed,
};

use super::*;

/// As [`World::running`], with windows, and both shards past their snapshots.
fn world() -> World {
    let mut world = World::running();
    let Kind::ExportPut(file) = put("orders", &["lake", "pg"], 5) else { unreachable!() };
    world.apply(Kind::ExportPut(ExportPut { windows: true, ..file }));
    world.apply(assign(1, 0, 1, &[("lake", 1), ("pg", 1)]));
    assert!(world.refused(cut(1)).1.contains("has not begun"));
    for index in 0..2 {
        let complete = Progress { snapshot: SnapshotState::Complete.into(), ..at("0") };
        world.apply(anchor(index, world.shard(index).epoch, complete));
    }
    world
}

fn cut(cut: u64) -> Kind {
    Kind::WindowCut(WindowCut {
        export_id: 5,
        cut,
        at_ms: 1000 * cut.cast_signed(),
        due_ms: -10_000,
    })
}

/// The shard marks a cut after so many updates, and stands between these two revisions.
fn mark(world: &mut World, index: u32, cut: u64, updates: u64, (after, upto): (u64, u64)) {
    let counts = Some(Counts { updates, ..Counts::default() });
    let tally = Tally { counts, ..Tally::default() };
    let interval = Some(Interval { after, upto });
    let mark = CutMark { cut, at_ms: 0, tally: Some(tally.clone()), interval };
    let progress = Progress { cut: Some(mark.into()), tally: Some(tally.into()), ..at("1") };
    let (shard, epoch) = (Some(id(index)), world.shard(index).epoch);
    let captured = vec![Captured { shard, epoch, checkpoint: Some(point(updates, 0, progress)) }];
    world.taken(Kind::Checkpoints(Checkpoints { node: 1, captured, delivered: vec![] }));
}

fn seal(world: &mut World, number: u64) {
    world.done(cut(number));
    (0..2).for_each(|index| mark(world, index, number, 10 * number, (0, 0)));
}

fn pass(sink: &str, number: u64, hash: &str) -> Kind {
    let publication = Some(Publication { hash: hash.to_owned(), ..Publication::default() });
    Kind::WindowPassed(WindowPassed { export_id: 5, sink: sink.to_owned(), number, publication })
}

fn ranges(window: &Window) -> Vec<(u64, u64)> {
    window.shards.iter().map(|it| (it.after, it.upto)).collect()
}

#[test]
fn a_window_is_sealed_by_the_last_mark_and_follows_the_one_before() {
    let mut world = world();
    world.done(cut(1));
    world.done(cut(1));
    assert_eq!(world.refused(cut(2)).0, RefusedKind::Conflict, "one is open");
    mark(&mut world, 0, 1, 4, (7, 12));
    assert_eq!(world.state.window(5, 1), None);
    mark(&mut world, 1, 1, 5, (9, 10));
    seal(&mut world, 2);
    let [first, second] = [1, 2].map(|number| world.state.window(5, number).unwrap());
    assert_eq!((first.order, ranges(first)), (Some(9), vec![(0, 4), (0, 5)]));
    assert_eq!((second.counts().updates, ranges(second)), (31, vec![(4, 20), (5, 20)]));
    assert_eq!((&second.previous, &second.hash), (&first.hash, &second.computed_hash()));
}

#[test]
fn a_cut_without_a_common_place_is_given_up_and_loses_nothing() {
    let mut world = world();
    world.done(cut(1));
    mark(&mut world, 0, 1, 4, (7, 8));
    mark(&mut world, 1, 1, 5, (9, 10));
    let windowing = world.state.windowing(5).unwrap();
    assert_eq!((windowing.sealed, windowing.given_up, windowing.open), (0, 1, None));
    seal(&mut world, 2);
    assert_eq!(ranges(world.state.window(5, 1).unwrap()), [(0, 20), (0, 20)]);
}

#[test]
fn a_shard_is_left_out_on_record_until_it_has_caught_up() {
    let mut world = world();
    let leave_out =
        |reason: &str| Kind::LeaveOut(LeaveOut { shard: Some(id(1)), reason: reason.to_owned() });
    assert_eq!(world.refused(leave_out("down")).0, RefusedKind::Conflict, "it holds nothing back");
    let mut early = World { state: world.state.clone(), ..world };
    early.done(Kind::WindowCut(WindowCut { export_id: 5, cut: 1, at_ms: 0, due_ms: 0 }));
    assert_eq!(early.refused(leave_out("down")).0, RefusedKind::Conflict, "it is not late yet");
    world.done(cut(1));
    mark(&mut world, 0, 1, 4, (0, 0));
    assert_eq!(world.refused(leave_out(" ")).0, RefusedKind::Invalid);
    world.done(leave_out("down"));
    assert_eq!(world.state.window(5, 1).unwrap().caveats, ["shard s1 is left out: down"]);

    world.done(cut(2));
    mark(&mut world, 1, 2, 9, (0, 0));
    mark(&mut world, 0, 2, 4, (0, 0));
    let whole = world.state.window(5, 2).unwrap();
    assert_eq!((ranges(whole), whole.caveats.len()), (vec![(4, 4), (0, 9)], 0));
    assert!(world.shard(1).left_out.is_empty());
}

#[test]
fn a_second_committer_changes_nothing() {
    let mut world = world();
    assert_eq!(world.refused(pass("lake", 1, "early")).0, RefusedKind::NotFound);
    seal(&mut world, 1);
    assert!(world.state.holds_back(world.shard(0), "lake"));
    world.taken(delivered("lake", world.shard(0).epoch, point(10, 10, at("1"))));
    assert!(!world.state.holds_back(world.shard(0), "lake"));
    world.done(pass("lake", 1, "first"));
    world.done(pass("lake", 1, "second"));
    assert_eq!(world.state.window_entry(5, 1).unwrap().sinks["lake"].hash, "first");
    let next = ["lake", "pg"].map(|sink| world.state.next_window(5, sink).map(|it| it.number));
    assert_eq!(next, [None, Some(1)]);
}

#[test]
fn old_windows_are_forgotten_unless_a_sink_is_at_them() {
    let mut world = world();
    for number in 1..=2010 {
        seal(&mut world, number);
        world.done(pass("lake", number, ""));
    }
    let kept = world.state.windows_of(5).map(|it| it.window.as_ref().unwrap().number);
    assert!(kept.eq([1].into_iter().chain(11..=2010)));
    world.apply(Kind::ExportDelete(ExportDelete { name: "orders".to_owned() }));
    assert_eq!(world.state.windows_of(5).count(), 0);
}
