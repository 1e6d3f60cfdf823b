//! What callers do to the cluster, in words, for the audit trail.

use tidegate_proto::hex;
use tidegate_proto::v1::{
    Actor, Assign, Audited, CallerKind, Command, Erasure, ExportPut, ExportSetRate, ExportState,
    Grant, GrantRevoke, LettersPurge, RepairGap, Rewind, Role, Scope, SetPosition, ShardId,
    SnapshotStart, SubscriptionReset, VerifyOrder, command::Kind,
};
use tidegate_raft_store::{COMMAND_VERSION, State};

use crate::clock;
use crate::secret;

/// The same command, to be recorded with who gave it, if all nodes know the audit trail.
pub(super) fn audited(state: &State, actor: Actor, kind: Kind) -> Kind {
    let Some(act) = act(state, &kind) else { return kind };
    let proposed_ms = clock::now_ms();
    let command = Command { version: COMMAND_VERSION, proposed_ms, kind: Some(kind.clone()) };
    let command = Some(Box::new(command));
    let audited = Kind::Audited(Box::new(Audited { command, actor: Some(actor), act }));
    if state.is_known_to_all(&audited).is_ok() { audited } else { kind }
}

/// A command in the words of `tidegate`, with the names of what it concerns: no secret, no
/// position, and nothing out of a row. `None` for what only nodes propose.
#[expect(clippy::too_many_lines, reason = "each command is named, so that a new one must be too")]
fn act(state: &State, kind: &Kind) -> Option<String> {
    let export = |id: u64| state.export(id).map_or_else(|| id.to_string(), |it| word(&it.name));
    let node = |id: u64| node_name(state, id);
    let shard = |id: Option<ShardId>| {
        let id = id.unwrap_or_default();
        format!("{}/{id}", export(id.export_id))
    };
    Some(match kind {
        Kind::NodeCordon(it) if it.cordoned => format!("node cordon {}", node(it.node)),
        Kind::NodeCordon(it) => format!("node uncordon {}", node(it.node)),
        Kind::NodePromote(it) => format!("node promote {}", node(it.node)),
        Kind::NodeRemove(it) => format!("node remove {}", node(it.node)),
        Kind::FinishUpgrade(_) => "cluster finish-upgrade".to_owned(),
        Kind::ExportPut(it) => apply(it),
        Kind::ExportSetState(it) if it.state() == ExportState::Paused => {
            format!("export pause {}", word(&it.name))
        }
        Kind::ExportSetState(it) => format!("export resume {}", word(&it.name)),
        Kind::ExportSetRate(it) => rate(it),
        Kind::ExportDelete(it) => format!("export delete {}", word(&it.name)),
        Kind::MoveShard(it) => format!("shard move {} to {}", shard(it.shard), node(it.reader)),
        Kind::Assign(it) => format!("shard move {} --writer{}", shard(it.shard), moved(it, state)),
        Kind::SplitShard(it) => format!("shard split {}", shard(it.shard)),
        Kind::SnapshotStart(it) => snapshot(&export(it.export_id), it),
        Kind::SnapshotPause(it) if it.paused => format!("snapshot pause {}", export(it.export_id)),
        Kind::SnapshotPause(it) => format!("snapshot resume {}", export(it.export_id)),
        Kind::SnapshotCancel(it) => format!("snapshot cancel {}", export(it.export_id)),
        Kind::SetPosition(it) => position(&shard(it.shard), it),
        Kind::RepairGap(it) => repair(&shard(it.shard), it),
        Kind::WindowCut(it) => format!("window cut {}", export(it.export_id)),
        Kind::LeaveOut(it) => leave_out(&shard(it.shard), &it.reason),
        Kind::LettersReplay(it) => letters("replay", &export(it.export_id), &it.numbers),
        Kind::LettersPurge(it) => purge(&export(it.export_id), it),
        Kind::SubscriptionReset(it) => reset(&export(it.export_id), it),
        Kind::SubscriptionDelete(it) => subscription("delete", &export(it.export_id), &it.name),
        Kind::VerifyStart(it) => verify(&export(it.export_id), it.order.as_ref()?),
        Kind::VerifyEnd(it) => format!("verify {} --cancel", export(it.export_id)),
        Kind::ExportRestore(it) => format!(
            "checkpoint restore --export {}",
            word(&it.rows.as_ref()?.export.as_ref()?.name)
        ),
        Kind::RewindStart(it) => rewind(&export(it.export_id), it.rewind.as_ref()?),
        Kind::RewindCancel(it) => format!("export rewind {} --cancel", export(it.export_id)),
        Kind::ErasureStart(it) => erase(&export(it.export_id), it.erasure.as_ref()?),
        Kind::GrantPut(it) => grant(it.grant.as_ref()?),
        Kind::GrantRevoke(it) => revoke(it),
        Kind::AccessRequire(_) => "access require".to_owned(),
        Kind::ClusterCreate(_)
        | Kind::NodeJoin(_)
        | Kind::NodeUp(_)
        | Kind::NodeDown(_)
        | Kind::NodeEncrypts(_)
        | Kind::ShardsDiscovered(_)
        | Kind::Anchor(_)
        | Kind::Checkpoints(_)
        | Kind::ShardFailed(_)
        | Kind::RecordGap(_)
        | Kind::SetCopies(_)
        | Kind::SetInSync(_)
        | Kind::SetOutOfReach(_)
        | Kind::SnapshotBegin(_)
        | Kind::SinkFailed(_)
        | Kind::SinkRejoin(_)
        | Kind::SinkSetAside(_)
        | Kind::SchemaSeen(_)
        | Kind::WindowPassed(_)
        | Kind::PublishFailed(_)
        | Kind::Many(_)
        | Kind::Audited(_)
        | Kind::AuditTrim(_)
        | Kind::LettersParked(_)
        | Kind::LettersMoved(_)
        | Kind::VerifyMove(_)
        | Kind::SinksReached(_)
        | Kind::ErasureStep(_)
        | Kind::SubscriptionJoin(_)
        | Kind::SubscriptionReport(_) => return None,
    })
}

fn apply(put: &ExportPut) -> String {
    let replaced = match put.replaces {
        0 => "new".to_owned(),
        version => format!("replaces version {version}"),
    };
    format!("apply {} ({replaced})", word(&put.name))
}

fn rate(set: &ExportSetRate) -> String {
    let rate = set.rate.as_ref().map_or_else(
        || "--reset".to_owned(),
        |rate| format!("--changes {} --rows {}", rate.changes, rate.rows),
    );
    format!("export rate {} {rate}", word(&set.name))
}

/// ` SINK=NODE` for each writer that differs from the one that the shard has.
fn moved(assign: &Assign, state: &State) -> String {
    let shard = state.shard(assign.shard.unwrap_or_default());
    let is_new =
        |(sink, id): &(&String, &u64)| shard.is_none_or(|it| it.writers.get(*sink) != Some(id));
    let writers = assign.writers.iter().filter(is_new);
    writers.map(|(sink, id)| format!(" {}={}", word(sink), node_name(state, *id))).collect()
}

fn node_name(state: &State, id: u64) -> String {
    state.node(id).map_or_else(|| id.to_string(), |it| word(&it.name))
}

/// Of many letters, only the first numbers.
fn letters(verb: &str, export: &str, numbers: &[u64]) -> String {
    const NAMED_MAX: usize = 20;
    let named: String = numbers.iter().take(NAMED_MAX).map(|number| format!(" {number}")).collect();
    let more = if numbers.len() > NAMED_MAX {
        format!(" … ({} in all)", numbers.len())
    } else {
        String::new()
    };
    format!("dlq {verb} {export}{named}{more}")
}

fn purge(export: &str, purge: &LettersPurge) -> String {
    let reason = if purge.reason.is_empty() {
        String::new()
    } else {
        format!(" --reason {}", word(&purge.reason))
    };
    letters("purge", export, &purge.numbers) + &reason
}

fn subscription(verb: &str, export: &str, name: &str) -> String {
    format!("subscription {verb} {export} {}", word(name))
}

fn reset(export: &str, reset: &SubscriptionReset) -> String {
    let is_latest = reset.beginning.is_some_and(|it| it.latest);
    subscription("reset", export, &reset.name) + if is_latest { " --to latest" } else { "" }
}

fn leave_out(shard: &str, reason: &str) -> String {
    format!("window leave-out {shard} --reason {}", word(reason))
}

fn verify(export: &str, order: &VerifyOrder) -> String {
    let sinks = sinks(order.sinks.iter());
    let repair = if order.repair { " --repair" } else { "" };
    format!("verify {export}{sinks}{}{repair}", scope(order.scope.as_ref()))
}

fn sinks<'a>(names: impl Iterator<Item = &'a String>) -> String {
    names.map(|sink| format!(" --sink {}", word(sink))).collect()
}

fn rewind(export: &str, rewind: &Rewind) -> String {
    let (to, sinks) = (word(&rewind.to), sinks(rewind.appended_for().chain(&rewind.histories)));
    format!("export rewind {export} --to {to}{sinks}{}", scope(rewind.scope.as_ref()))
}

/// With the first keyed hashes, in place of the keys.
fn erase(export: &str, erasure: &Erasure) -> String {
    const NAMED_MAX: usize = 8;
    let (keys, collection) = (&erasure.keys, word(&erasure.collection));
    let named: String =
        keys.iter().take(NAMED_MAX).map(|it| format!(" {}", hex::encode(it))).collect();
    let more = (keys.len() > NAMED_MAX).then(|| format!(" … ({} in all)", keys.len()));
    format!("erase {export} --collection {collection}{named}{}", more.unwrap_or_default())
}

fn snapshot(export: &str, start: &SnapshotStart) -> String {
    let mut act = format!("snapshot start {export}");
    for index in &start.shards {
        act += &format!("/{}", ShardId { export_id: start.export_id, index: *index });
    }
    act + &scope(start.scope.as_ref())
}

/// The beginning of a key is out of a row, so it is left out.
fn scope(scope: Option<&Scope>) -> String {
    let (scope, mut act) = (scope.cloned().unwrap_or_default(), String::new());
    if !scope.collection.is_empty() {
        act += &format!(" --collection {}", word(&scope.collection));
    }
    if !scope.key_prefix.is_empty() {
        act += " --keys …";
    }
    act
}

fn position(shard: &str, set: &SetPosition) -> String {
    let rereads = set.repair.is_empty() && set.awaits.is_empty();
    let rows = if rereads { " --resnapshot" } else { "" };
    format!("position set {shard} --reason {}{rows}", word(&set.reason))
}

fn repair(shard: &str, repair: &RepairGap) -> String {
    let how = match repair.repair.strip_prefix("accepted: ") {
        Some(reason) => format!("--accept {}", word(reason)),
        None => "--resnapshot".to_owned(),
    };
    format!("gap repair {shard} {} {how}", repair.number)
}

fn grant(grant: &Grant) -> String {
    let name = word(&grant.name);
    let mut act = match grant.kind() {
        CallerKind::Certificate | CallerKind::Unspecified => format!("access grant {name}"),
        CallerKind::Jwt => format!("access grant --jwt {name}"),
        CallerKind::Token => format!("token create {name}"),
        CallerKind::Invitation => format!("node invite {name}"),
    };
    act += match grant.role() {
        Role::Unspecified => "",
        Role::Viewer => " --role viewer",
        Role::Operator => " --role operator",
        Role::Admin => " --role admin",
    };
    for export in &grant.exports {
        act += &format!(" --export {}", word(export));
    }
    act
}

fn revoke(revoke: &GrantRevoke) -> String {
    let name = word(&revoke.name);
    match revoke.kind() {
        CallerKind::Certificate | CallerKind::Unspecified => format!("access revoke {name}"),
        CallerKind::Jwt => format!("access revoke --jwt {name}"),
        CallerKind::Token => format!("token revoke {name}"),
        CallerKind::Invitation => format!("access revoke {name} (an invitation)"),
    }
}

/// What somebody typed, in quotes if it could be taken for something else. Without a token that
/// was given by mistake, in place of its name.
fn word(text: &str) -> String {
    let text = secret::without_tokens(text);
    let is_plain = |c: char| c.is_alphanumeric() || "._-@:/…".contains(c);
    match !text.is_empty() && !text.starts_with('-') && text.chars().all(is_plain) {
        true => text,
        false => format!("{text:?}"),
    }
}

#[cfg(test)]
mod tests {
    use tidegate_proto::v1::{
        ExportSetState, GrantPut, MoveShard, NodeJoin, NodeRemove, Rate, Scope, SnapshotPause,
        SplitShard,
    };

    use super::*;
    use crate::cluster::test_state::Sample;

    /// The acts of these commands in a cluster with export `orders`, its shard, and two nodes.
    fn acts(kinds: impl FnOnce(&Sample) -> Vec<Kind>) -> Vec<String> {
        let sample = Sample::new(&["here", "here"]);
        kinds(&sample).iter().map(|kind| act(&sample.state, kind).unwrap()).collect()
    }

    fn granted(kind: CallerKind, name: &str) -> Kind {
        let (kind, name) = (kind.into(), name.to_owned());
        let secret_hash = b"hash".to_vec().into();
        let (role, exports) = (Role::Viewer.into(), vec!["orders".to_owned()]);
        Kind::GrantPut(GrantPut {
            grant: Some(Grant { kind, name, role, exports, secret_hash, ..Grant::default() }),
        })
    }

    #[test]
    fn an_act_reads_like_the_command_line() {
        let acts = acts(|sample| {
            let (shard, node) = (Some(sample.shard), sample.nodes[1]);
            let (export_id, name) = (sample.shard.export_id, "orders".to_owned());
            let writers = [("lake".to_owned(), node)].into();
            vec![
                Kind::ExportSetState(ExportSetState {
                    name: name.clone(),
                    state: ExportState::Paused.into(),
                }),
                Kind::ExportSetRate(ExportSetRate {
                    name: name.clone(),
                    rate: Some(Rate { changes: 0, rows: 5 }),
                }),
                Kind::ExportPut(ExportPut { name, replaces: 7, ..ExportPut::default() }),
                Kind::NodeRemove(NodeRemove { node }),
                Kind::MoveShard(MoveShard { shard, reader: node, ..MoveShard::default() }),
                Kind::Assign(Assign { shard, writers, ..Assign::default() }),
                Kind::SplitShard(SplitShard { shard, ..SplitShard::default() }),
                Kind::SnapshotPause(SnapshotPause { export_id, paused: false }),
                granted(CallerKind::Certificate, "ops"),
                granted(CallerKind::Token, "ci"),
                granted(CallerKind::Jwt, "sam"),
            ]
        });
        let id = Sample::new(&["here", "here"]).shard;
        let wanted = [
            "export pause orders".to_owned(),
            "export rate orders --changes 0 --rows 5".to_owned(),
            "apply orders (replaces version 7)".to_owned(),
            "node remove node1".to_owned(),
            format!("shard move orders/{id} to node1"),
            format!("shard move orders/{id} --writer lake=node1"),
            format!("shard split orders/{id}"),
            "snapshot resume orders".to_owned(),
            "access grant ops --role viewer --export orders".to_owned(),
            "token create ci --role viewer --export orders".to_owned(),
            "access grant --jwt sam --role viewer --export orders".to_owned(),
        ];
        assert_eq!(acts, wanted);
    }

    #[test]
    fn an_act_has_no_secret_and_nothing_out_of_a_row() {
        let token = secret::new_token();
        let acts = acts(|sample| {
            let (shard, export_id) = (Some(sample.shard), sample.shard.export_id);
            let scope = Scope { collection: "items".to_owned(), key_prefix: "hidden".to_owned() };
            let position = b"hidden".to_vec().into();
            let spec = "password = \"hidden\"".to_owned();
            let (kind, name) = (CallerKind::Token.into(), format!("my {token}!"));
            vec![
                Kind::SnapshotStart(SnapshotStart {
                    export_id,
                    shards: vec![0],
                    scope: Some(scope),
                }),
                Kind::SetPosition(SetPosition { shard, position, ..SetPosition::default() }),
                Kind::ExportPut(ExportPut { spec, ..ExportPut::default() }),
                Kind::GrantRevoke(GrantRevoke { kind, name }),
                granted(CallerKind::Invitation, &token),
            ]
        });
        assert!(acts[0].ends_with("/0 --collection items --keys …"), "{acts:?}");
        assert_eq!(acts[3], "token revoke \"my tgt_…!\"");
        let digits = &token[secret::PREFIX.len()..];
        for act in &acts {
            let leaks = ["hidden", "hash", digits].iter().any(|secret| act.contains(secret));
            assert!(!leaks, "{act}");
        }
    }

    #[test]
    fn a_name_cannot_pass_for_an_option() {
        for name in ["ops --role admin", "--role", "", "a\nb", "a\"b"] {
            assert_eq!(word(name), format!("{name:?}"));
        }
        for name in ["orders", "größe", "dana@example.org", "tgt_orders", "tgt_feed"] {
            assert_eq!(word(name), name);
        }
    }

    #[test]
    fn a_command_is_recorded_once_all_nodes_know_the_trail() {
        let mut sample = Sample::new(&["here"]);
        let remove = Kind::NodeRemove(NodeRemove { node: 99 });
        let of = |sample: &Sample| audited(&sample.state, Actor::default(), remove.clone());
        assert!(matches!(of(&sample), Kind::Audited(_)));
        let (name, address) = ("old".to_owned(), "old:7400".to_owned());
        sample.apply(Kind::NodeJoin(NodeJoin { name, address, ..NodeJoin::default() }));
        assert_eq!(of(&sample), remove);
    }
}
