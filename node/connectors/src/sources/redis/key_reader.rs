//! Reads back the values of individual keys, and asks the server which keys a command changes.

use std::collections::HashMap;

use super::config::RedisConfig;
use super::object::{Entry, Object, Omitted};
use super::rdb::{RdbError, parse_payload};
use super::resp::Command;
use super::wire::{Raw, Wire};
use crate::error::{Error, ErrorKind, Result};
use crate::kit::clock;

/// Maximum number of keys per request: few enough that the server receives all its commands at
/// once.
pub(super) const KEYS_PER_READ: usize = 16;
/// Approximate number of keys per `SCAN`.
const SCAN_COUNT: &[u8] = b"256";
/// How often a read is retried if there are writes between its first and last command.
const TRIES_MAX: usize = 50;
/// Maximum size of a value that is read. Larger ones do not fit into a document.
const VALUE_BYTES_MAX: usize = 64 << 20;
/// Older servers do not report the expiry time of a key, only its remaining time.
const EXPIRY_TIME_MAJOR_MIN: u32 = 7;
const DOING: &str = "read a key of";

/// What to read of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Query {
    Value,
    /// Only whether it exists. Its value is returned as pending.
    Exists,
    /// The same for a value that is too large to be read.
    TooLarge,
}

/// A key's entry, if it exists, and the offset of the stream at which it was read.
pub(super) type EntryAt = (Option<Entry>, u64);

/// A connection for reading keys.
pub(super) struct KeyReader {
    pub(super) wire: Wire,
    /// The server is part of a cluster.
    cluster: bool,
    /// The server's version.
    major: u32,
    /// The selected database.
    db: u32,
    /// The size of a value is checked before it is read.
    checks_size: bool,
    /// Where unknown commands have their keys, by name.
    key_specs: HashMap<Vec<u8>, KeySpec>,
}

/// Where a command has its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KeySpec {
    /// Index of the first and the last one (if negative, counted from the end), and the step.
    Fixed(usize, i64, usize),
    /// It depends on the other arguments.
    Movable,
}

impl KeyReader {
    /// Connects to a server of version `major`.
    pub(super) async fn connect(config: &RedisConfig, major: u32, cluster: bool) -> Result<Self> {
        let wire = Wire::connect(config).await?;
        Ok(Self { wire, cluster, major, db: 0, checks_size: !cluster, key_specs: HashMap::new() })
    }

    /// The server reports the expiry time of a key, and which keys a command changes. Older ones
    /// report only the remaining time, and all keys of a command.
    pub(super) fn reports_expiry_time(&self) -> bool {
        self.major >= EXPIRY_TIME_MAJOR_MIN
    }

    /// The current offset of the server's stream.
    pub(super) async fn offset(&mut self) -> Result<u64> {
        let text = self.wire.ask_ok(&["INFO", "replication"], "describe").await?;
        parse_offset(&text).ok_or_else(|| self.wire.unexpected_reply())
    }

    /// The current entries of up to [`KEYS_PER_READ`] keys.
    pub(super) async fn read(
        &mut self,
        db: u32,
        keys: &[Vec<u8>],
        query: Query,
    ) -> Result<Vec<EntryAt>> {
        self.select(db).await?;
        let mut queries: Vec<(&[u8], Query)> = keys.iter().map(|key| (&key[..], query)).collect();
        if query == Query::Value {
            self.mark_too_large(&mut queries).await?;
        }
        if let Some(entries) = self.try_read(&queries).await? {
            return Ok(entries);
        }
        let (mut entries, mut tries) = (Vec::with_capacity(keys.len()), 0);
        while let Some(key) = queries.get(entries.len()) {
            match self.try_read(std::slice::from_ref(key)).await? {
                Some(one) => entries.extend(one),
                None => tries += 1,
            }
            if tries == TRIES_MAX {
                let address = self.wire.address();
                let why = format!(
                    "redis at {address}: keys cannot be read back between writes; Tidegate keeps \
                     trying"
                );
                return Err(Error::new(ErrorKind::Unavailable, why));
            }
        }
        Ok(entries)
    }

    async fn select(&mut self, db: u32) -> Result<()> {
        if db != self.db {
            self.wire.ask_ok(&["SELECT", &db.to_string()], DOING).await?;
            self.db = db;
        }
        Ok(())
    }

    /// The databases that have keys.
    pub(super) async fn databases(&mut self) -> Result<Vec<u32>> {
        let text = self.wire.ask_ok(&["INFO", "keyspace"], "describe").await?;
        let named = text.lines().filter_map(|line| line.strip_prefix("db")?.split_once(':'));
        Ok(named.filter_map(|(number, _)| number.parse().ok()).collect())
    }

    /// Some keys of a database, from `cursor` on (empty at the start), and the next cursor: `0` at
    /// the end.
    pub(super) async fn scan(&mut self, db: u32, cursor: &str) -> Result<(String, Vec<Vec<u8>>)> {
        self.select(db).await?;
        let from = if cursor.is_empty() { "0" } else { cursor };
        self.wire.send(&[&[b"SCAN", from.as_bytes(), b"COUNT", SCAN_COUNT]]).await?;
        let mut texts = self.wire.parts().await?.into_iter().map(|part| match part {
            Raw::Bytes(text) => Ok(text),
            Raw::Refused(why) => Err(self.wire.refused("list the keys of", &why)),
            Raw::Text(_) | Raw::Nil | Raw::TooLong => Err(self.wire.unexpected_reply()),
        });
        let next = texts.next().ok_or_else(|| self.wire.unexpected_reply())??;
        let keys = texts.map(|key| Ok(key?.to_vec())).collect::<Result<_>>()?;
        Ok((String::from_utf8_lossy(&next).into_owned(), keys))
    }

    /// Changes the query of values that are too large for a document, since reading them would
    /// block the server.
    async fn mark_too_large(&mut self, queries: &mut [(&[u8], Query)]) -> Result<()> {
        if !self.checks_size {
            return Ok(());
        }
        let commands: Vec<[&[u8]; 3]> =
            queries.iter().map(|(key, _)| [&b"MEMORY"[..], b"USAGE", *key]).collect();
        let commands: Vec<&[&[u8]]> = commands.iter().map(|command| &command[..]).collect();
        self.wire.send(&commands).await?;
        for (_, query) in queries {
            match self.wire.raw(VALUE_BYTES_MAX).await? {
                Raw::Text(bytes) if bytes.parse().is_ok_and(|it: usize| it > VALUE_BYTES_MAX) => {
                    *query = Query::TooLarge;
                }
                Raw::Refused(_) => self.checks_size = false,
                Raw::Text(_) | Raw::Bytes(_) | Raw::Nil | Raw::TooLong => {}
            }
        }
        Ok(())
    }

    /// Reads the keys between two requests for the stream's offset; `None` if it has changed.
    async fn try_read(&mut self, queries: &[(&[u8], Query)]) -> Result<Option<Vec<EntryAt>>> {
        const INFO: &[&[u8]] = &[b"INFO", b"replication"];
        // A key of a slot that is being imported is only returned after ASKING.
        const ASKING: &[&[u8]] = &[b"ASKING"];
        let end: &[u8] = if self.reports_expiry_time() { b"PEXPIRETIME" } else { b"PTTL" };
        let words = queries.iter().flat_map(|(key, query)| {
            let value = (*query == Query::Value).then_some([&b"DUMP"[..], *key]);
            value.into_iter().chain([[end, *key]])
        });
        let words: Vec<[&[u8]; 2]> = words.collect();
        let mut commands = vec![INFO];
        for command in &words {
            commands.extend(self.cluster.then_some(ASKING));
            commands.push(&command[..]);
        }
        commands.push(INFO);
        self.wire.send(&commands).await?;
        let before = self.offset_reply().await?;
        let mut entries = Vec::with_capacity(queries.len());
        for (_, query) in queries {
            let object = match query {
                Query::Value => self.object_reply().await?,
                Query::Exists => Some(Object::Omitted(Omitted::Pending)),
                Query::TooLarge => Some(Object::Omitted(Omitted::TooLarge)),
            };
            let expiry = self.reply().await?;
            entries.push(self.entry(object, expiry)?);
        }
        let after = self.offset_reply().await?;
        let entries = || entries.into_iter().map(|entry| (entry, after)).collect();
        Ok((before == after).then(entries))
    }

    async fn offset_reply(&mut self) -> Result<u64> {
        match self.wire.raw(VALUE_BYTES_MAX).await? {
            Raw::Bytes(text) => parse_offset(&String::from_utf8_lossy(&text)),
            Raw::Text(_) | Raw::Nil | Raw::TooLong | Raw::Refused(_) => None,
        }
        .ok_or_else(|| self.wire.unexpected_reply())
    }

    /// The next reply, in a cluster after that to ASKING. `Nil` if another primary has the key.
    async fn reply(&mut self) -> Result<Raw> {
        if self.cluster
            && let Raw::Refused(why) = self.wire.raw(VALUE_BYTES_MAX).await?
        {
            return Err(self.wire.refused(DOING, &why));
        }
        match self.wire.raw(VALUE_BYTES_MAX).await? {
            Raw::Refused(why) if why.starts_with("MOVED") || why.starts_with("ASK ") => {
                Ok(Raw::Nil)
            }
            Raw::Refused(why) => Err(self.wire.refused(DOING, &why)),
            reply @ (Raw::Text(_) | Raw::Bytes(_) | Raw::Nil | Raw::TooLong) => Ok(reply),
        }
    }

    async fn object_reply(&mut self) -> Result<Option<Object>> {
        let payload = match self.reply().await? {
            Raw::Bytes(payload) => payload,
            Raw::Nil => return Ok(None),
            Raw::TooLong => return Ok(Some(Object::Omitted(Omitted::TooLarge))),
            Raw::Text(_) | Raw::Refused(_) => return Err(self.wire.unexpected_reply()),
        };
        Ok(Some(parse_payload(&payload).unwrap_or_else(|error| {
            Object::Omitted(match error {
                RdbError::TooLarge => Omitted::TooLarge,
                RdbError::Unsupported(_) | RdbError::Corrupt(_) | RdbError::Short(_) => {
                    Omitted::Unsupported
                }
            })
        })))
    }

    fn entry(&self, object: Option<Object>, expiry: Raw) -> Result<Option<Entry>> {
        let (object, ms) = match (object, expiry) {
            (Some(object), Raw::Text(ms)) => (object, ms),
            // It expired in between, or does not exist.
            (None, _) | (Some(_), Raw::Nil) => return Ok(None),
            (Some(_), Raw::Bytes(_) | Raw::TooLong | Raw::Refused(_)) => {
                return Err(self.wire.unexpected_reply());
            }
        };
        let ms: i64 = ms.parse().map_err(|_| self.wire.unexpected_reply())?;
        let since = if self.reports_expiry_time() { 0 } else { clock::now_ms() };
        // -1: it does not expire; -2: it does not exist.
        let expire_ms = (ms >= 0).then(|| ms.saturating_add(since));
        Ok((ms != -2).then_some(Entry { object, expire_ms }))
    }

    /// The keys that a command changes, according to the server; `None` if the user may not ask.
    pub(super) async fn keys_of(&mut self, command: &Command<'_>) -> Result<Option<Vec<Vec<u8>>>> {
        let name = command.first().map_or_else(Vec::new, |name| name.to_ascii_uppercase());
        let spec = match self.key_specs.get(&name) {
            Some(spec) => *spec,
            None => {
                let Some(spec) = self.key_spec(&name).await? else { return Ok(None) };
                self.key_specs.insert(name, spec);
                spec
            }
        };
        let KeySpec::Fixed(first, last, step) = spec else {
            return self.movable_keys(command).await;
        };
        let count = i64::try_from(command.len()).unwrap_or(i64::MAX);
        let last = usize::try_from(if last < 0 { last + count } else { last }).unwrap_or(0);
        let keys = command.iter().take(last + 1).skip(first).step_by(step);
        Ok(Some(keys.map(|key| key.to_vec()).collect()))
    }

    /// Asks where a command has its keys. The reply has a name, the number of arguments, flags, and
    /// three numbers.
    async fn key_spec(&mut self, name: &[u8]) -> Result<Option<KeySpec>> {
        self.wire.send(&[&[b"COMMAND", b"INFO", name]]).await?;
        let parts = self.wire.parts().await?;
        if let Some(Raw::Refused(_)) = parts.first() {
            return Ok(None);
        }
        let texts = || {
            parts.iter().filter_map(|part| match part {
                Raw::Text(text) => Some(text.as_str()),
                Raw::Bytes(_) | Raw::Nil | Raw::TooLong | Raw::Refused(_) => None,
            })
        };
        let movable = texts().any(|flag| flag == "movablekeys");
        let mut numbers = texts().skip(1).filter_map(|text| text.parse::<i64>().ok());
        let mut number = || numbers.next().unwrap_or(0);
        let (first, last, step) = (number(), number(), number());
        Ok(Some(match (usize::try_from(first), usize::try_from(step)) {
            (Ok(first @ 1..), Ok(step @ 1..)) if !movable => KeySpec::Fixed(first, last, step),
            _ => KeySpec::Movable,
        }))
    }

    /// Asks for the keys of a specific command. From version 7 on, servers also report how it uses
    /// each key.
    async fn movable_keys(&mut self, command: &Command<'_>) -> Result<Option<Vec<Vec<u8>>>> {
        let subcommand: &[u8] =
            if self.reports_expiry_time() { b"GETKEYSANDFLAGS" } else { b"GETKEYS" };
        let words = [&[&b"COMMAND"[..], subcommand][..], command].concat();
        self.wire.send(&[&words]).await?;
        let mut keys: Vec<(Vec<u8>, bool)> = Vec::new();
        for part in self.wire.parts().await? {
            match part {
                Raw::Bytes(key) => keys.push((key.to_vec(), !self.reports_expiry_time())),
                Raw::Text(flag) if ["RW", "OW", "RM"].contains(&&*flag) => {
                    keys.iter_mut().last().into_iter().for_each(|key| key.1 = true);
                }
                Raw::Refused(why) if why.starts_with("NOPERM") => return Ok(None),
                // It has no keys.
                Raw::Refused(_) => return Ok(Some(Vec::new())),
                Raw::Text(_) | Raw::Nil | Raw::TooLong => {}
            }
        }
        Ok(Some(keys.into_iter().filter(|key| key.1).map(|key| key.0).collect()))
    }
}

fn parse_offset(info: &str) -> Option<u64> {
    let offset = info.lines().find_map(|line| line.strip_prefix("master_repl_offset:"));
    offset?.trim().parse().ok()
}
