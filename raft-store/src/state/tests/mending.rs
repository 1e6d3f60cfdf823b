//! Rewinds, erasures and restores.

use tidegate_proto::v1::{
    Erasure, ErasureStart, ErasureStep, ExportRestore, Rewind, RewindCancel, RewindStart,
};

use super::*;

fn rewind(number: u64, to: &str) -> Kind {
    let (tables, after, upto) = (vec!["pg".to_owned()], vec![0, 0], vec![9, 0]);
    let rewind = Rewind { number, to: to.to_owned(), tables, after, upto, ..Rewind::default() };
    Kind::RewindStart(RewindStart { export_id: 5, rewind: Some(rewind.into()), node: 1 })
}

fn erase(key: &'static str) -> Kind {
    let erasure = Erasure { keys: vec![key.into()], upto: vec![9, 0], ..Erasure::default() };
    Kind::ErasureStart(ErasureStart { export_id: 5, erasure: Some(erasure) })
}

fn step(step: ErasureStep) -> Kind {
    Kind::ErasureStep(ErasureStep { export_id: 5, numbers: vec![1], ..step })
}

#[test]
fn a_rewind_keeps_out_other_rewinds_and_erasures_until_it_ends() {
    let mut world = World::running();
    world.done(rewind(1, "1h"));
    world.done(rewind(1, "1h"));
    for other in [rewind(1, "2h"), rewind(2, "1h"), erase("a")] {
        assert_eq!(world.refused(other).0, RefusedKind::Conflict);
    }
    world.done(Kind::RewindCancel(RewindCancel { export_id: 5, number: 1 }));
    assert_eq!(world.state.rewinding(5), None);
    world.done(rewind(2, "1h"));
    world.done(Kind::RewindCancel(RewindCancel { export_id: 5, number: 1 }));
    assert_eq!(
        world.state.rewinding(5).map(|it| it.number),
        Some(2),
        "a late repeat ends no other"
    );
}

#[test]
fn only_the_first_check_of_an_erasure_counts() {
    let mut world = World::running();
    assert_eq!([erase("a"), erase("a"), erase("b")].map(|it| world.created(it)), [1, 1, 2]);
    world.done(step(ErasureStep { spooled: vec![12, 0], ..ErasureStep::default() }));
    world.done(step(ErasureStep { refused: "late".to_owned(), ..ErasureStep::default() }));
    assert_eq!(world.state.erasing(5).count(), 2);
    world.done(step(ErasureStep { ends: true, ..ErasureStep::default() }));
    assert_eq!((world.state.erasing(5).count(), world.state.erasures_of(5).count()), (1, 2));
}

#[test]
fn restored_rows_get_the_id_of_their_entry() {
    let mut world = World::running();
    world.created(erase("a"));
    let rows = world.state.rows_of(world.state.export(5).unwrap());
    let restore = Kind::ExportRestore(ExportRestore { rows: Some(rows.into()) });
    assert_eq!(world.refused(restore.clone()).0, RefusedKind::Exists);
    world.done(Kind::ExportDelete(ExportDelete { name: "orders".to_owned() }));
    assert_eq!(world.state.erasures_of(5).count(), 0);
    let id = world.created(restore);
    assert_eq!(Vec::from_iter(world.state.shards().map(|it| it.id.unwrap().export_id)), [id, id]);
    assert_eq!(world.state.erasures_of(id).count(), 1);
}
