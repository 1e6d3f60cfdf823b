//! Compares what the sinks hold, at rest, with what subscribers received and the sources made.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _};
use std::path::{Path, PathBuf};

use serde_json::Value;
use tidegate_connectors::sources::datagen::ExpectedChange;
use tidegate_proto::{Key, content_hash, document};

use super::bank::{Account, Totals};
use super::generated::Generated;
use super::items::Versions;
use crate::Outcome;
use crate::kafka::Kafka;
use crate::lake::select;
use crate::postgres::Postgres;

/// Every change in a lake, in order, with the hash of its content.
const EVERY_CHANGE: &str = "SELECT shard, sequence, operation, hex(key_bytes), \
                            hex(content_hash) FROM lake ORDER BY shard, sequence";

/// A change, as a line of the `jsonl` sink or a row with the same fields has it.
#[derive(Clone, Debug)]
pub struct JsonChange {
    /// Its shard.
    pub shard: String,
    /// The epoch of the owner that captured it.
    pub epoch: u64,
    /// Its sequence.
    pub sequence: u64,
    /// The whole line.
    pub line: Value,
}

/// Calls `each` for every change in the files of an export, shard by shard, in order. Sequences may
/// be skipped only where a shard restarts: `restarts_at` gets its name and the next sequence.
/// Returns the last sequence of each shard.
///
/// # Errors
///
/// If sequences are missing or repeated, an epoch decreases, or `each` fails.
pub fn jsonl(
    folder: &Path,
    restarts_at: impl Fn(&str, u64) -> bool,
    mut each: impl FnMut(&JsonChange) -> Outcome<()>,
) -> Outcome<BTreeMap<String, u64>> {
    let mut last = BTreeMap::new();
    for (position, stem) in positions(folder)? {
        let newest = position["file"].as_str().unwrap_or_default().to_owned();
        let bytes = position["bytes"].as_u64().unwrap_or(0);
        let mut at = Position::default();
        for (_, path) in files(folder, &stem)? {
            let is_newest = path.file_name().is_some_and(|name| name == newest.as_str());
            let file = std::fs::File::open(&path)?;
            let counts = BufReader::new(file.take(if is_newest { bytes } else { u64::MAX }));
            for line in counts.lines() {
                let change = parse(&line?)?;
                let restarts = restarts_at(&change.shard, change.sequence);
                at = change
                    .follows(at, restarts)
                    .map_err(|why| format!("{}: {why}", path.display()))?;
                each(&change)?;
                last.insert(change.shard.clone(), change.sequence);
            }
        }
        let expected = position["sequence"].as_u64().unwrap_or(0);
        if at.sequence != expected {
            let end = at.sequence;
            return Err(format!("{stem}: lines end at {end}, the position says {expected}").into());
        }
    }
    Ok(last)
}

/// Like [`jsonl`], for the table that the postgres sink appends an export to. Rows beyond its
/// checkpoint, or missing before it, are an error too.
///
/// # Errors
///
/// See [`jsonl`].
pub fn table(
    server: &Postgres,
    export: &str,
    restarts_at: impl Fn(&str, u64) -> bool,
    mut each: impl FnMut(&JsonChange) -> Outcome<()>,
) -> Outcome<BTreeMap<String, u64>> {
    let mut last = BTreeMap::new();
    let checkpoints =
        format!("SELECT id, sequence, shard FROM tidegate_checkpoint WHERE export = '{export}'");
    for row in server.try_query(&checkpoints)?.lines() {
        let mut columns = row.splitn(3, '|');
        let mut column = || columns.next().ok_or("a checkpoint row has too few columns");
        let (id, expected, shard) = (column()?, column()?.parse::<u64>()?, column()?);
        let changes = format!(
            "SELECT json_build_object('shard', '{shard}', 'epoch', tidegate_epoch, \
             'sequence', tidegate_sequence, 'operation', tidegate_operation, 'key', key, \
             'document', document) FROM {export} WHERE tidegate_shard = {id} \
             ORDER BY tidegate_sequence"
        );
        let mut at = Position::default();
        for line in server.try_query(&changes)?.lines() {
            let change = parse(line)?;
            let restarts = restarts_at(shard, change.sequence);
            at = change
                .follows(at, restarts)
                .map_err(|why| format!("table {export}: {shard}: {why}"))?;
            each(&change)?;
        }
        if at.sequence != expected {
            let end = at.sequence;
            return Err(
                format!("{shard}: rows end at {end}, the checkpoint says {expected}").into()
            );
        }
        last.insert(shard.to_owned(), expected);
    }
    Ok(last)
}

/// Like [`jsonl`], for what a consumer of committed records sees in a topic of one partition.
///
/// # Errors
///
/// See [`jsonl`].
pub fn topic(
    broker: &Kafka,
    name: &str,
    restarts_at: impl Fn(&str, u64) -> bool,
    mut each: impl FnMut(&JsonChange) -> Outcome<()>,
) -> Outcome<BTreeMap<String, u64>> {
    let (mut last, mut outcome) = (BTreeMap::<String, Position>::new(), Ok(()));
    let mut take = |value: &str| {
        let change = parse(value)?;
        let (at, shard) = (last.entry(change.shard.clone()).or_default(), &change.shard);
        let next = change.follows(*at, restarts_at(shard, change.sequence));
        *at = next.map_err(|why| format!("topic {name}: {shard}: {why}"))?;
        each(&change)
    };
    broker.consume(name, |record| {
        if let Some(value) = record.value.filter(|_| outcome.is_ok()) {
            outcome = take(&value);
        }
    });
    outcome.map(|()| last.into_iter().map(|(shard, at)| (shard, at.sequence)).collect())
}

/// How far the checkpoints of the postgres sink are, by shard of an export.
///
/// # Errors
///
/// If the database does not answer.
pub fn table_checkpoints(server: &Postgres, export: &str) -> Outcome<BTreeMap<String, u64>> {
    let all = format!("SELECT sequence, shard FROM tidegate_checkpoint WHERE export = '{export}'");
    let rows = server.try_query(&all)?;
    let row = |line: &str| {
        let (sequence, shard) =
            line.split_once('|').ok_or("a checkpoint row has too few columns")?;
        Ok((shard.to_owned(), sequence.parse()?))
    };
    rows.lines().map(row).collect()
}

/// Where a change is in its shard's log.
#[derive(Clone, Copy, Debug, Default)]
struct Position {
    sequence: u64,
    epoch: u64,
}

impl JsonChange {
    /// Its position, if that may follow the one before. Sequences may be skipped if the shard
    /// restarts.
    fn follows(&self, before: Position, restarts: bool) -> Result<Position, String> {
        let own = Position { sequence: self.sequence, epoch: self.epoch };
        let next =
            own.sequence == before.sequence + 1 || restarts && own.sequence > before.sequence;
        if !next || own.epoch < before.epoch {
            let Position { sequence, epoch } = before;
            return Err(format!(
                "{} of epoch {} follows {sequence} of {epoch}",
                own.sequence, own.epoch
            ));
        }
        Ok(own)
    }

    /// Fails unless it is what the generator makes.
    ///
    /// # Errors
    ///
    /// If it is not; says which change that is.
    pub fn check(&self, expected: &ExpectedChange) -> Outcome<()> {
        let document = match &expected.document {
            None => Value::Null,
            Some(encoded) => {
                let mut text = Vec::new();
                document::write_json(&encoded.dictionary, &encoded.value, &mut text)?;
                serde_json::from_slice(&text)?
            }
        };
        let mut key = Vec::new();
        Key::from_bytes(expected.key.clone().into()).write_json(&mut key)?;
        let operation = expected.operation.as_str_name().to_lowercase();
        let same = self.line["document"] == document
            && self.line["key"] == serde_json::from_slice::<Value>(&key)?
            && operation == format!("operation_{}", self.line["operation"].as_str().unwrap_or(""));
        if same {
            return Ok(());
        }
        Err(format!("{} sequence {} is not the generator's change", self.shard, self.sequence)
            .into())
    }
}

/// Fails unless every change in a lake is the generator's and none is missing. Returns the last
/// sequence of each shard.
///
/// # Errors
///
/// If a change is missing, unexpected or different; says which.
pub fn generated_in_lake(
    root: &Path,
    export: &str,
    generated: &Generated,
) -> Outcome<BTreeMap<String, u64>> {
    let mut last: BTreeMap<String, u64> = BTreeMap::new();
    for row in select(root, export, EVERY_CHANGE)? {
        let text = |at: usize| row[at].as_str().unwrap_or_default();
        let (shard, sequence) = (text(0), row[1].as_u64().unwrap_or(0));
        let before = last.get(shard).copied().unwrap_or(0);
        if sequence != before + 1 && !generated.restarts_at(shard, sequence) {
            return Err(format!("lake: {shard}: sequence {sequence} follows {before}").into());
        }
        let expected = generated.expected(shard, sequence)?;
        let hash = expected.document.as_ref();
        let hash = hash.map(|it| hex(&content_hash(&it.dictionary, &it.value)));
        let operation = expected.operation.as_str_name().to_lowercase();
        let same = operation == format!("operation_{}", text(2))
            && text(3) == hex(&expected.key)
            && hash.as_deref() == row[4].as_str();
        if !same {
            return Err(
                format!("lake: {shard} sequence {sequence} is not the generator's change").into()
            );
        }
        last.insert(shard.to_owned(), sequence);
    }
    Ok(last)
}

/// The accounts among the newest documents of a sink, which are by their keys as JSON.
///
/// # Errors
///
/// If a document is not an account.
pub fn accounts_in(documents: BTreeMap<String, Value>) -> Outcome<Totals> {
    let mut accounts = Totals::new();
    for (key, document) in documents {
        let account = Account::read(&document).ok_or("a document in a sink is not an account")?;
        accounts.insert(serde_json::from_str(&key)?, account);
    }
    Ok(accounts)
}

/// As [`accounts_in`], for items.
///
/// # Errors
///
/// If a document is not an item.
pub fn items_in(documents: BTreeMap<String, Value>) -> Outcome<Versions> {
    let version = |(key, document): (String, Value)| {
        let version = document["version"].as_u64().ok_or("a document in a sink is not an item")?;
        Ok((key, version))
    };
    documents.into_iter().map(version).collect()
}

/// Every position file of a folder, with the stem of the files it belongs to.
fn positions(folder: &Path) -> Outcome<Vec<(Value, String)>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if let Some(stem) = name.strip_suffix(".position.json") {
            found.push((serde_json::from_slice(&std::fs::read(&path)?)?, stem.to_owned()));
        }
    }
    Ok(found)
}

/// A shard's files by their first sequence.
fn files(folder: &Path, stem: &str) -> Outcome<BTreeMap<u64, PathBuf>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let rest = name.strip_prefix(stem).and_then(|rest| rest.strip_prefix('-'));
        let rest = rest.and_then(|rest| rest.strip_suffix(".jsonl")?.split_once('-'));
        let numbers =
            rest.and_then(|(epoch, from)| epoch.parse::<u64>().ok().zip(from.parse().ok()));
        if let Some((_, from)) = numbers
            && found.insert(from, path).is_some()
        {
            return Err(format!("{stem}: two files begin at {from}").into());
        }
    }
    Ok(found)
}

fn parse(line: &str) -> Outcome<JsonChange> {
    let line: Value = serde_json::from_str(line)?;
    let number = |name: &str| line[name].as_u64().ok_or_else(|| format!("a line without {name}"));
    let (epoch, sequence) = (number("epoch")?, number("sequence")?);
    let shard = line["shard"].as_str().ok_or("a line without shard")?.to_owned();
    Ok(JsonChange { shard, epoch, sequence, line })
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02X}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(folder: &Path, file: &str, sequences: &[u64]) {
        let line = |at: &u64| format!("{{\"shard\":\"s\",\"epoch\":1,\"sequence\":{at}}}\n");
        let text: String = sequences.iter().map(line).collect();
        std::fs::write(folder.join(file), text).unwrap();
    }

    fn read(folder: &Path, sequence: u64) -> Result<BTreeMap<String, u64>, String> {
        let newest = "e-s-1-3.jsonl";
        let bytes = std::fs::metadata(folder.join(newest)).unwrap().len();
        let position = format!(r#"{{"file":"{newest}","bytes":{bytes},"sequence":{sequence}}}"#);
        std::fs::write(folder.join("e-s.position.json"), position).unwrap();
        jsonl(folder, |_, _| false, |_| Ok(())).map_err(|error| error.to_string())
    }

    #[test]
    fn missing_and_repeated_lines_are_detected() {
        let folder = tempfile::tempdir().unwrap();
        write(folder.path(), "e-s-1-1.jsonl", &[1, 2]);
        write(folder.path(), "e-s-1-3.jsonl", &[3, 4]);
        assert_eq!(read(folder.path(), 4).unwrap()["s"], 4);
        assert!(read(folder.path(), 5).unwrap_err().contains("lines end at 4"));
        write(folder.path(), "e-s-1-3.jsonl", &[2, 3]);
        assert!(read(folder.path(), 3).unwrap_err().contains("2 of epoch 1 follows 2"));
    }
}
