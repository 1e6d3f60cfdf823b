//! Reads all keys with `SCAN`, one primary and database after the other, for a comparison with sinks.
//!
//! A scan finds every key that exists throughout, but only in one process, and in a cluster only while
//! no slot moves. So a cursor names the servers that it is valid for.

use serde::{Deserialize, Serialize};
use tidegate_proto::BatchBuilder;
use tonic::async_trait;

use super::Redis;
use super::key_reader::KeyReader;
use super::look_up::{Primary, push_rows};
use super::wire::Wire;
use crate::error::{Error, ErrorKind, Result};
use crate::sources::{ChunkReader, Page};

/// The most `SCAN`s for a page: after many deletes, most find nothing.
const SCANS_MAX: usize = 64;

pub(super) struct Scan {
    primaries: Vec<Primary>,
    at: Cursor,
    /// Of the primary that is being read.
    reader: Option<KeyReader>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
struct Cursor {
    servers: String,
    primary: usize,
    db: u32,
    /// That of `SCAN`; empty before the first of a database.
    next: String,
}

impl Scan {
    /// `Gone` if the cursor is no longer valid.
    pub(super) async fn open(source: &Redis, cursor: &[u8]) -> Result<Self> {
        let primaries = source.primaries(None).await?.into_iter().map(|(it, _)| it);
        let mut primaries: Vec<_> = primaries.collect();
        primaries.sort_by(|one, two| one.config.endpoint.cmp(&two.config.endpoint));
        let servers = servers(&primaries).await?;
        let at = match cursor {
            [] => Some(Cursor { servers: servers.clone(), ..Cursor::default() }),
            _ => serde_json::from_slice::<Cursor>(cursor).ok(),
        };
        let at = at.filter(|it| it.servers == servers).ok_or_else(changed)?;
        Ok(Self { primaries, at, reader: None })
    }

    /// Does one `SCAN` of `primary`, or finds that nothing is left of it.
    async fn step(&mut self, out: &mut BatchBuilder) -> Result<()> {
        let mut reader = match self.reader.take() {
            Some(reader) => reader,
            None => self.primaries[self.at.primary].connect().await?,
        };
        if self.at.next.is_empty() {
            let later = reader.databases().await?.into_iter().filter(|db| *db >= self.at.db);
            let Some(db) = later.min() else {
                (self.at.primary, self.at.db) = (self.at.primary + 1, 0);
                return Ok(());
            };
            self.at.db = db;
        }
        let (next, keys) = reader.scan(self.at.db, &self.at.next).await?;
        push_rows(&mut reader, self.at.db, &keys, usize::MAX, out).await?;
        (self.at.db, self.at.next) =
            if next == "0" { (self.at.db + 1, String::new()) } else { (self.at.db, next) };
        self.reader = Some(reader);
        Ok(())
    }

    fn is_done(&self) -> bool {
        self.at.primary >= self.primaries.len()
    }
}

#[async_trait]
impl ChunkReader for Scan {
    async fn page(&mut self, out: &mut BatchBuilder, bytes_max: usize) -> Result<Page> {
        for _ in 0..SCANS_MAX {
            if !self.is_done() && out.bytes() < bytes_max {
                self.step(out).await?;
            }
        }
        if self.is_done() && servers(&self.primaries).await? != self.at.servers {
            return Err(changed());
        }
        let cursor = serde_json::to_vec(&self.at).expect("it has only numbers and text");
        Ok(Page { cursor: cursor.into(), done: self.is_done(), ..Page::default() })
    }
}

/// A hash of the processes, and of the slots that each says it has.
async fn servers(primaries: &[Primary]) -> Result<String> {
    let mut hash = blake3::Hasher::new();
    for primary in primaries {
        let mut wire = Wire::connect(&primary.config).await?;
        let info = wire.ask_ok(&["INFO", "server"], "describe").await?;
        hash.update(info.lines().find(|it| it.starts_with("run_id:")).unwrap_or("").as_bytes());
        if primary.is_in_cluster {
            let moving = || Error::new(ErrorKind::Unavailable, "redis: slots are being moved");
            let slots = super::cluster::settled_slots(&mut wire).await?.ok_or_else(moving)?;
            hash.update(slots.as_bytes());
        }
    }
    Ok(hash.finalize().to_hex()[..16].to_owned())
}

fn changed() -> Error {
    let why = "redis: a primary was replaced, or slots have moved, while the keys were listed";
    Error::new(ErrorKind::Gone, why)
}
