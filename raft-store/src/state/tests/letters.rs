use tidegate_proto::v1::{DeadLetter, LettersParked, LettersPurge, LettersReplay};

use super::*;

/// Letters of one key in a history, each with its sequence and its error.
pub(super) fn parked(letters: &[(u64, &str)]) -> LettersParked {
    let letter = |&(sequence, error): &(u64, &str)| DeadLetter {
        sequence,
        tried: sequence,
        key_hash: "key".into(),
        bytes: 10,
        error: error.to_owned(),
        ..DeadLetter::default()
    };
    LettersParked {
        shard: Some(id(0)),
        epoch: 1,
        sink: "pg".to_owned(),
        parked: letters.iter().map(letter).collect(),
        due: BTreeMap::new(),
        ordered: true,
        count_max: 3,
        bytes_max: 100,
    }
}

pub(super) fn purge(export_id: u64, number: u64) -> Kind {
    Kind::LettersPurge(LettersPurge { export_id, numbers: vec![number], reason: String::new() })
}

pub(super) fn replay(export_id: u64, number: u64) -> Kind {
    Kind::LettersReplay(LettersReplay { export_id, numbers: vec![number] })
}

/// A letter at sequence 5, and one that waits behind it at 6.
fn with_letters() -> World {
    let mut world = World::running();
    world.taken(captured(1, point(50, 50, at("50"))));
    world.created(Kind::LettersParked(parked(&[(5, "why"), (6, "")])));
    world
}

/// Sequence, attempts, whether it is wanted, and when it is due.
fn letters(world: &World) -> Vec<(u64, u32, bool, u64)> {
    world.state.letters_of(id(0)).map(|it| (it.sequence, it.attempts, it.wanted, it.due)).collect()
}

#[test]
fn a_repeat_adds_nothing_and_limits_and_epochs_hold() {
    let mut world = with_letters();
    world.created(Kind::LettersParked(parked(&[(5, "why"), (6, "")])));
    assert_eq!(letters(&world), [(5, 1, false, 0), (6, 0, false, 0)]);
    let more = || parked(&[(7, ""), (8, "")]);
    assert!(world.refused(Kind::LettersParked(more())).1.contains("count = 3"));
    let bytes = LettersParked { count_max: 9, bytes_max: 39, ..more() };
    assert!(world.refused(Kind::LettersParked(bytes)).1.contains("bytes = 39"));
    assert_eq!(world.fenced_at(Kind::LettersParked(LettersParked { epoch: 0, ..more() })), 1);
}

#[test]
fn a_letter_goes_with_the_checkpoint_of_its_replay_unless_that_is_refused() {
    let mut world = with_letters();
    let due = |first| {
        Kind::LettersParked(LettersParked {
            due: [(5, first), (6, first + 1)].into(),
            ..parked(&[])
        })
    };
    world.done(replay(5, 1));
    world.created(due(20));
    let mut again = parked(&[(5, "why")]);
    again.parked[0].tried = 20;
    world.created(Kind::LettersParked(again));
    world.taken(delivered("pg", 1, point(25, 4, at("25"))));
    assert_eq!(letters(&world), [(5, 2, false, 0), (6, 0, false, 0)]);

    world.done(replay(5, 2));
    world.created(due(30));
    world.taken(delivered("lake", 1, point(40, 40, at("40"))));
    world.taken(delivered("pg", 1, point(30, 5, at("30"))));
    assert_eq!(letters(&world), [(6, 0, true, 31)]);
}

#[test]
fn a_purge_waits_for_the_sink_and_frees_what_waited() {
    let mut world = with_letters();
    assert!(world.refused(purge(5, 1)).1.contains("not committed yet"));
    world.taken(delivered("pg", 1, point(10, 8, at("10"))));
    world.done(purge(5, 1));
    assert_eq!(letters(&world), [(6, 0, true, 0)]);
    world.apply(put("orders", &["lake"], world.state.export(5).unwrap().version));
    assert_eq!(letters(&world), []);
}

#[test]
fn whether_an_export_parks_is_decided_when_it_is_created() {
    let mut world = World::running();
    for (name, replaces, parks) in [("orders", 5, false), ("new", 0, true)] {
        let Kind::ExportPut(put) = put(name, &["lake"], replaces) else { unreachable!() };
        world.created(Kind::ExportPut(ExportPut { parks: true, ..put }));
        assert_eq!(world.state.export_named(name).unwrap().parks, parks);
    }
}
