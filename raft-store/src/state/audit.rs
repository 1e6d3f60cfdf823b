//! The audit trail: what was done to the cluster, and by whom, as a chain of hashes.

use tidegate_proto::audit::hash;
use tidegate_proto::v1::{Actor, AuditEntry, AuditTrim, Audited, Command, Outcome, RefusedKind};

use super::level::AUDIT;
use super::outcome::{Kind, Verdict, conflict, done, invalid};
use super::{At, State};
use crate::keys::Row;
use crate::types::COMMAND_VERSION;

/// Characters of a text in an entry. Never changes: every version must make the same entries.
const TEXT_MAX: usize = 500;
/// The outcome for a caller without the right. Never changes, either.
const NOT_ALLOWED: &str = "refused: not allowed";

impl State {
    /// The entries with higher numbers than `after`, oldest first. Earlier ones are archived.
    pub fn audit_after(&self, after: u64) -> impl Iterator<Item = &AuditEntry> {
        self.audit.range(after.saturating_add(1)..).map(|(_, entry)| entry)
    }

    /// The number of the newest entry in the audit trail; 0 if there is none.
    #[must_use]
    pub fn audit_newest(&self) -> u64 {
        self.audit.last_key_value().map_or(0, |(number, _)| *number)
    }

    /// Applies the command and records it, also if it was refused.
    pub(super) fn apply_audited(&mut self, at: At, audited: Audited) -> Outcome {
        let actor = audited.actor.unwrap_or_default();
        let command = audited.command.filter(|_| !self.is_shut_out(&actor));
        let is_allowed = command.is_some();
        let outcome = match command.map(|command| *command) {
            Some(Command { version: COMMAND_VERSION, proposed_ms, kind: Some(kind) }) => {
                self.apply_one(At { ms: proposed_ms, ..at }, kind)
            }
            Some(_) => invalid("there is no command in it that this version knows"),
            None => conflict("the caller's access was revoked or lowered a moment ago"),
        };
        // Until the upgrade is finished, the previous version must be able to read the state. A
        // command that finishes it is the first to be recorded.
        if self.finished() >= AUDIT {
            let words = if is_allowed { in_words(&outcome) } else { NOT_ALLOWED };
            self.record(at, &actor, &audited.act, words);
            self.raise_level(AUDIT);
        }
        outcome
    }

    fn record(&mut self, at: At, actor: &Actor, act: &str, outcome: &str) {
        let (number, previous) = match self.audit.last_key_value() {
            Some((number, last)) => (number + 1, last.hash.clone()),
            None => (1, Vec::new().into()),
        };
        let (name, address) = (short(&actor.name), short(&actor.address));
        let mut entry = AuditEntry {
            number,
            at_ms: at.ms,
            actor: Some(Actor { kind: actor.kind, name, address, ..Actor::default() }),
            act: short(act),
            outcome: outcome.to_owned(),
            previous,
            hash: Vec::new().into(),
        };
        entry.hash = hash(&entry).to_vec().into();
        self.audit.insert(number, entry);
        self.touch_progress(Row::Audit(number));
    }

    pub(super) fn trim_audit(&mut self, command: &AuditTrim) -> Verdict {
        let newest = self.audit_newest();
        let kept = self.audit.split_off(&command.upto.saturating_add(1).min(newest));
        for number in std::mem::replace(&mut self.audit, kept).into_keys() {
            self.touch_progress(Row::Audit(number));
        }
        Ok(done())
    }
}

/// What became of the command; empty if it was done.
///
/// Not the reason of a refusal: another version may word that differently, and would get another
/// hash. So these never change.
fn in_words(outcome: &Outcome) -> &'static str {
    match &outcome.kind {
        Some(Kind::Refused(refused)) => match refused.kind() {
            RefusedKind::NotFound => "refused: not found",
            RefusedKind::Exists => "refused: exists already",
            RefusedKind::Conflict => "refused: not possible in this state",
            RefusedKind::Invalid | RefusedKind::Unspecified => "refused: invalid",
        },
        Some(Kind::Fenced(_)) => "refused: the shard has a newer owner",
        Some(Kind::Done(_) | Kind::Created(_) | Kind::Checkpoints(_) | Kind::Many(_)) | None => "",
    }
}

fn short(text: &str) -> String {
    match text.char_indices().nth(TEXT_MAX) {
        Some(_) => text.chars().take(TEXT_MAX - 1).chain(['…']).collect(),
        None => text.to_owned(),
    }
}
