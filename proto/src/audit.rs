//! The audit trail: how its entries form a chain, and how one is written as a line of text.

use serde::{Deserialize, Serialize};

use crate::hex;
use crate::v1::{Actor, AuditEntry, CallerKind};

/// The hash of an entry: of everything in it but the hash itself.
///
/// Later versions verify old archives, so this never changes. A field that is added to entries is
/// hashed after these, and only where it is set.
#[must_use]
pub fn hash(entry: &AuditEntry) -> [u8; 32] {
    let nobody = Actor::default();
    let actor = entry.actor.as_ref().unwrap_or(&nobody);
    let fields: [&[u8]; 8] = [
        &entry.number.to_be_bytes(),
        &entry.at_ms.to_be_bytes(),
        &actor.kind.to_be_bytes(),
        actor.name.as_bytes(),
        actor.address.as_bytes(),
        entry.act.as_bytes(),
        entry.outcome.as_bytes(),
        &entry.previous,
    ];
    let mut hasher = blake3::Hasher::new();
    for field in fields {
        hasher.update(&(field.len() as u64).to_be_bytes());
        hasher.update(field);
    }
    *hasher.finalize().as_bytes()
}

/// Checks that `entry` is unchanged and the next one after `before`. Without that, it may be any
/// entry.
///
/// # Errors
///
/// What is wrong, beginning with the number of the entry.
pub fn check(before: Option<&AuditEntry>, entry: &AuditEntry) -> Result<(), String> {
    let number = entry.number;
    if let Some(before) = before {
        let (last, next) = (before.number, before.number.saturating_add(1));
        if number > next {
            return Err(format!("entry {next} is missing: after entry {last} comes {number}"));
        }
        if number < next {
            return Err(format!("entry {number} is in the wrong place: after entry {last}"));
        }
    }
    if hash(entry)[..] != entry.hash[..] {
        return Err(format!("entry {number} was changed: its hash is of something else"));
    }
    let is_linked = match before {
        Some(before) => entry.previous == before.hash,
        None => number > 1 || entry.previous.is_empty(),
    };
    if !is_linked {
        return Err(format!("entry {number} has another predecessor: that one was replaced"));
    }
    Ok(())
}

/// An entry in archives. Fields are added, never changed.
#[derive(Serialize, Deserialize)]
struct Line {
    number: u64,
    at_ms: i64,
    /// `certificate`, `token`, `jwt`, or `anonymous` if the caller has proven nothing.
    caller: String,
    /// Of the certificate or token, or the subject of the JWT.
    name: String,
    address: String,
    act: String,
    /// Empty if it was done.
    outcome: String,
    previous: String,
    hash: String,
}

const KINDS: [(CallerKind, &str); 5] = [
    (CallerKind::Unspecified, "anonymous"),
    (CallerKind::Certificate, "certificate"),
    (CallerKind::Token, "token"),
    (CallerKind::Invitation, "invitation"),
    (CallerKind::Jwt, "jwt"),
];

/// How a caller has proven who it is, in one word.
#[must_use]
pub fn caller(kind: CallerKind) -> &'static str {
    KINDS.iter().find(|(known, _)| *known == kind).map_or("", |(_, name)| *name)
}

/// The entry as a JSON object on one line, without a line end.
#[must_use]
pub fn to_line(entry: &AuditEntry) -> String {
    let actor = entry.actor.clone().unwrap_or_default();
    let line = Line {
        number: entry.number,
        at_ms: entry.at_ms,
        caller: caller(actor.kind()).to_owned(),
        name: actor.name,
        address: actor.address,
        act: entry.act.clone(),
        outcome: entry.outcome.clone(),
        previous: hex::encode(&entry.previous),
        hash: hex::encode(&entry.hash),
    };
    serde_json::to_string(&line).expect("text and numbers always become JSON")
}

/// Reads what [`to_line`] has written.
///
/// # Errors
///
/// Why the line is no entry.
pub fn from_line(line: &str) -> Result<AuditEntry, String> {
    let line: Line = serde_json::from_str(line).map_err(|error| error.to_string())?;
    let kind = KINDS.iter().find(|(_, name)| *name == line.caller);
    let (kind, _) = kind.ok_or_else(|| format!("{:?} is no kind of caller", line.caller))?;
    let bytes = |digits: &str| hex::decode(digits).ok_or_else(|| format!("{digits:?} is no hash"));
    Ok(AuditEntry {
        number: line.number,
        at_ms: line.at_ms,
        actor: Some(Actor {
            kind: (*kind).into(),
            name: line.name,
            address: line.address,
            ..Actor::default()
        }),
        act: line.act,
        outcome: line.outcome,
        previous: bytes(&line.previous)?.into(),
        hash: bytes(&line.hash)?.into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Entries 1 to `count`.
    fn chain(count: u64) -> Vec<AuditEntry> {
        let mut entries: Vec<AuditEntry> = Vec::new();
        for number in 1..=count {
            let (name, address) = ("dana".to_owned(), "10.0.0.1".to_owned());
            let mut entry = AuditEntry {
                number,
                at_ms: 1_700_000_000_000,
                actor: Some(Actor {
                    kind: CallerKind::Certificate.into(),
                    name,
                    address,
                    ..Actor::default()
                }),
                act: "export pause \"größe\"\n".to_owned(),
                outcome: "refused: not found".to_owned(),
                previous: entries.last().map(|it| it.hash.clone()).unwrap_or_default(),
                hash: Vec::new().into(),
            };
            entry.hash = hash(&entry).to_vec().into();
            entries.push(entry);
        }
        entries
    }

    fn verify(entries: &[AuditEntry]) -> Result<(), String> {
        let mut before = None;
        for entry in entries {
            check(before, entry)?;
            before = Some(entry);
        }
        Ok(())
    }

    #[test]
    fn the_hash_of_an_entry_is_the_same_in_every_version() {
        let hashes: Vec<_> = chain(2).iter().map(|entry| hex::encode(&entry.hash)).collect();
        let expected = [
            "116c492b6f17bbe51f1c9fd37541a58cdc173ac386ad7cb891502c8099da835f",
            "eb8e1e7401aff5a5becd6d6b964e2094bab65f3d79c49c8822c30b8eee16ac30",
        ];
        assert_eq!(hashes, expected);
    }

    #[test]
    fn every_field_is_part_of_the_hash() {
        let good = chain(2).remove(1);
        let actor = good.actor.clone().unwrap();
        let with = |actor| AuditEntry { actor: Some(actor), ..good.clone() };
        let changed = [
            AuditEntry { number: 3, ..good.clone() },
            AuditEntry { at_ms: 0, ..good.clone() },
            with(Actor { kind: CallerKind::Token.into(), ..actor.clone() }),
            with(Actor { name: "danb".to_owned(), ..actor.clone() }),
            with(Actor { address: String::new(), ..actor.clone() }),
            // The same text, divided differently.
            with(Actor { name: "dana1".to_owned(), address: "0.0.0.1".to_owned(), ..actor }),
            AuditEntry { act: String::new(), ..good.clone() },
            AuditEntry { outcome: String::new(), ..good.clone() },
            AuditEntry { previous: Vec::new().into(), ..good.clone() },
        ];
        for entry in changed {
            assert_ne!(hash(&entry), hash(&good), "{entry:?}");
            assert!(check(None, &entry).unwrap_err().contains("was changed"));
        }
    }

    #[test]
    fn a_changed_a_missing_and_a_swapped_entry_are_found() {
        let good = chain(5);
        assert_eq!(verify(&good), Ok(()));
        assert_eq!(verify(&good[2..]), Ok(()), "the rest may be archived elsewhere");
        let broken = |change: fn(&mut Vec<AuditEntry>)| {
            let mut entries = good.clone();
            change(&mut entries);
            verify(&entries).unwrap_err()
        };
        let changed = broken(|it| it[2].act = "export pause items".to_owned());
        assert!(changed.starts_with("entry 3 was changed"), "{changed}");
        let hidden = broken(|it| {
            it[2].outcome = String::new();
            it[2].hash = hash(&it[2]).to_vec().into();
        });
        assert!(hidden.starts_with("entry 4 has another predecessor"), "{hidden}");
        let missing = broken(|it| drop(it.remove(2)));
        assert!(missing.starts_with("entry 3 is missing"), "{missing}");
        let swapped = broken(|it| it.swap(2, 3));
        assert!(swapped.starts_with("entry 3 is missing"), "{swapped}");
        let repeated = broken(|it| it.insert(2, it[1].clone()));
        assert!(repeated.starts_with("entry 2 is in the wrong place"), "{repeated}");
    }

    #[test]
    fn an_entry_survives_as_a_line() {
        for entry in chain(2) {
            let line = to_line(&entry);
            assert!(!line.contains('\n'));
            assert_eq!(from_line(&line), Ok(entry));
            assert!(from_line(&line[..line.len() - 1]).is_err(), "half of a line is no entry");
            assert!(from_line(&line.replace("\"certificate\"", "\"somebody\"")).is_err());
        }
    }
}
