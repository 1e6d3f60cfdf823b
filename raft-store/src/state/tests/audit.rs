//! The audit trail: what is recorded, how entries form a chain, and how old ones are forgotten.

use proptest::prelude::*;
use tidegate_proto::audit::check;
use tidegate_proto::v1::{Actor, AuditTrim, Audited, Role};

use super::random::{any_draw, command};
use super::*;

/// `kind`, given by dana.
pub(super) fn audited(kind: Kind) -> Kind {
    let actor = Actor {
        kind: CallerKind::Certificate.into(),
        name: "dana".to_owned(),
        address: "10.0.0.1".to_owned(),
        ..Actor::default()
    };
    let command = Command { version: 1, proposed_ms: 1000, kind: Some(kind) };
    let command = Some(Box::new(command));
    Kind::Audited(Box::new(Audited { command, actor: Some(actor), act: "an act".to_owned() }))
}

fn pause(name: &str) -> Kind {
    let state = ExportState::Paused.into();
    Kind::ExportSetState(ExportSetState { name: name.to_owned(), state })
}

/// The entries, which must be a whole chain.
fn trail(state: &State) -> Vec<AuditEntry> {
    let entries: Vec<AuditEntry> = state.audit_after(0).cloned().collect();
    for (at, entry) in entries.iter().enumerate() {
        let before = at.checked_sub(1).map(|before| &entries[before]);
        assert_eq!(check(before, entry), Ok(()));
    }
    entries
}

proptest! {
    #[test]
    fn a_command_does_the_same_whether_it_is_audited_or_not(
        draws in prop::collection::vec(any_draw(), 1..100)
    ) {
        let (mut plain, mut recorded, mut count) = (State::default(), State::default(), 0);
        for (index, draw) in (2..).zip(draws) {
            let kind = command(&plain, draw);
            if matches!(kind, Kind::Audited(_) | Kind::AuditTrim(_)) {
                continue;
            }
            count += 1;
            let of = |kind| Command { version: 1, proposed_ms: 1000, kind: Some(kind) };
            let outcome = plain.apply(index, of(kind.clone()));
            prop_assert_eq!(recorded.apply(index, of(audited(kind))), outcome);
        }
        prop_assert_eq!(trail(&recorded).len(), count);
        recorded.audit.clear();
        for state in [&mut plain, &mut recorded] {
            state.raise_level(LEVEL);
            state.take_changes();
        }
        prop_assert_eq!(plain, recorded);
    }
}

#[test]
fn an_entry_says_who_did_what_and_what_became_of_it() {
    let mut world = World::running();
    world.done(audited(pause("orders")));
    world.apply(audited(pause("unheard of")));
    let [done, refused] = &trail(&world.state)[..] else { panic!() };
    let actor = done.actor.as_ref().unwrap();
    assert_eq!((&actor.name[..], &actor.address[..]), ("dana", "10.0.0.1"));
    assert_eq!((done.number, done.at_ms, &done.act[..]), (1, 1000, "an act"));
    assert_eq!([&done.outcome[..], &refused.outcome], ["", "refused: not found"]);
}

#[test]
fn commands_in_an_audited_one_are_not_nested() {
    let mut world = World::running();
    for kind in [audited(pause("orders")), Kind::Many(Many::default())] {
        let outcome::Kind::Refused(refused) = world.apply(audited(kind)) else { panic!() };
        assert_eq!(refused.kind(), RefusedKind::Invalid);
    }
    let empty = Kind::Audited(Box::default());
    assert!(matches!(world.apply(empty), outcome::Kind::Refused(_)));
    assert_eq!(world.state.export_named("orders").unwrap().state(), ExportState::Active);
}

#[test]
fn long_texts_are_cut_between_characters() {
    let mut world = World::running();
    for length in [500, 501] {
        let Kind::Audited(mut long) = audited(pause("orders")) else { unreachable!() };
        long.act = "ö".repeat(length);
        world.done(Kind::Audited(long));
    }
    let acts: Vec<_> = trail(&world.state).into_iter().map(|entry| entry.act).collect();
    assert_eq!(acts, ["ö".repeat(500), "ö".repeat(499) + "…"]);
}

#[test]
fn the_newest_entry_stays_so_that_the_chain_continues() {
    let mut world = World::running();
    let trim = |upto| Kind::AuditTrim(AuditTrim { upto });
    world.done(trim(7));
    for _ in 0..5 {
        world.done(audited(pause("orders")));
    }
    let numbers =
        |world: &World| trail(&world.state).iter().map(|it| it.number).collect::<Vec<_>>();
    world.done(trim(2));
    assert_eq!(numbers(&world), [3, 4, 5]);
    world.done(trim(u64::MAX));
    assert_eq!(numbers(&world), [5]);
    world.done(audited(pause("orders")));
    assert_eq!(numbers(&world), [5, 6]);
}

#[test]
fn nothing_is_recorded_before_an_upgrade_is_finished() {
    let mut world = World::running();
    let cluster_id = "c".to_owned();
    world.done(Kind::ClusterCreate(ClusterCreate { cluster_id, level: 0, secured: false }));
    assert!(world.state.is_known_to_all(&audited(pause("orders"))).is_err());
    world.done(audited(pause("orders")));
    assert_eq!((trail(&world.state).len(), world.state.cluster().unwrap().level), (0, 0));
    let finish = audited(Kind::FinishUpgrade(FinishUpgrade { level: LEVEL }));
    assert_eq!(world.state.is_known_to_all(&finish), Ok(()));
    world.done(finish);
    assert_eq!(trail(&world.state).len(), 1, "the upgrade itself is the first entry");
    assert_eq!(world.state.is_known_to_all(&audited(pause("orders"))), Ok(()));
}

#[test]
fn a_command_that_comes_after_its_callers_access_has_ended_is_refused() {
    let by = |kind: CallerKind| {
        let Kind::Audited(mut given) = audited(pause("orders")) else { unreachable!() };
        given.actor.as_mut().unwrap().set_kind(kind);
        Kind::Audited(given)
    };
    let mut world = World::running();
    let cluster_id = "c".to_owned();
    world.done(Kind::ClusterCreate(ClusterCreate { cluster_id, level: LEVEL, secured: true }));
    world.apply(by(CallerKind::Unspecified));
    assert_eq!(world.state.export_named("orders").unwrap().state(), ExportState::Active);
    for kind in [CallerKind::Certificate, CallerKind::Token, CallerKind::Jwt] {
        world.created(access::grant(kind, "dana", kind == CallerKind::Token));
        world.done(by(kind));
        world.done(access::revoke(kind, "dana"));
        assert!(matches!(world.apply(by(kind)), outcome::Kind::Refused(_)));
    }
    let outcomes: Vec<_> = trail(&world.state).into_iter().map(|entry| entry.outcome).collect();
    let no = "refused: not allowed";
    assert_eq!(outcomes, [no, "", no, "", no, "", no]);
}

#[test]
fn a_command_is_refused_if_its_token_was_replaced_or_its_role_lowered() {
    let by = |kind: CallerKind, token: u64, role: Role| {
        let Kind::Audited(mut given) = audited(pause("orders")) else { unreachable!() };
        given.actor =
            given.actor.map(|it| Actor { kind: kind.into(), token, role: role.into(), ..it });
        Kind::Audited(given)
    };
    let mut world = World::running();
    let cluster_id = "c".to_owned();
    world.done(Kind::ClusterCreate(ClusterCreate { cluster_id, level: LEVEL, secured: true }));
    let first = world.created(access::grant(CallerKind::Token, "dana", true));
    world.done(access::revoke(CallerKind::Token, "dana"));
    let second = world.created(access::grant(CallerKind::Token, "dana", true));
    world.created(access::grant(CallerKind::Certificate, "dana", false));

    world.apply(by(CallerKind::Token, first, Role::Operator));
    world.apply(by(CallerKind::Certificate, 0, Role::Admin));
    assert_eq!(world.state.export_named("orders").unwrap().state(), ExportState::Active);
    world.done(by(CallerKind::Token, second, Role::Operator));
    world.done(by(CallerKind::Certificate, 0, Role::Operator));
}
