//! Reads the lines of all shards back.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::path::PathBuf;
use std::sync::Arc;

use tidegate_proto::Key;
use tonic::async_trait;

use super::SYSTEM;
use super::files::explain;
use super::position::{self, Position};
use crate::error::Result;
use crate::kit::blocking;
use crate::sinks::digest::{self, Members};
use crate::sinks::erasing::ERASED;
use crate::sinks::line::content_of;
use crate::sinks::publisher::counted;
use crate::sinks::read_back::ColumnSum;
use crate::sinks::{
    Commit, Content, Coverage, ExtendedJson, FoundRow, ReadBack, Reading, SinkShard, Written,
};

const BUFFER_BYTES: usize = 256 << 10;

pub(super) struct JsonlReadBack {
    pub(super) folder: PathBuf,
    pub(super) of: SinkShard,
    pub(super) extended: Option<ExtendedJson>,
}

#[async_trait]
impl ReadBack for JsonlReadBack {
    fn content(&self, row: &Written<'_>) -> Result<Content> {
        Ok(ColumnSum::default().with(&row.json(self.extended)?))
    }

    async fn read(self: Arc<Self>, reading: Arc<Reading>) -> Result<Coverage> {
        blocking(SYSTEM, move || {
            let mut coverage = Coverage::default();
            for (index, name) in reading.names() {
                coverage.damage.extend(self.read_shard(index, name, &reading)?);
            }
            Ok(coverage)
        })
        .await
    }
}

impl JsonlReadBack {
    /// Returns the damage.
    fn read_shard(&self, index: u32, name: &str, reading: &Reading) -> Result<Vec<String>> {
        let shard = SinkShard { shard: name.to_owned(), ..self.of.clone() };
        let stem = position::stem(&shard);
        let position = Position::read(&self.folder, &stem)?;
        let has = if position.is_of(&shard)? { position.sequence } else { 0 };
        reading.expect(index, has)?;
        let files = if has > 0 { position::files(&self.folder, &stem)? } else { Vec::new() };
        let mut damage = Vec::new();
        for (at, (_, file)) in files.iter().enumerate().filter(|(_, (from, _))| *from <= has) {
            // Later lines are not committed, or are those of an owner that was fenced.
            let upto = files.get(at + 1).map_or(has, |(next, _)| has.min(next.saturating_sub(1)));
            let invalid = self.read_file(file, (index, upto), reading)?;
            damage.extend(
                (invalid > 0).then(|| format!("{file} has {}", counted(invalid, "invalid line"))),
            );
        }
        Ok(damage)
    }

    /// Returns how many lines are not changes.
    fn read_file(&self, name: &str, (shard, upto): (u32, u64), reading: &Reading) -> Result<u64> {
        let failed = |error: io::Error| explain("read a file back", &error);
        let file = File::open(self.folder.join(name)).map_err(failed)?;
        let mut file = BufReader::with_capacity(BUFFER_BYTES, file);
        let (mut text, mut invalid) = (Vec::new(), 0);
        while file.read_until(b'\n', &mut text).map_err(failed)? > 0 {
            match Members::of(&text).and_then(Line::of) {
                Some(Line::Change { collection, key, sequence, members }) if sequence <= upto => {
                    let row = FoundRow::new(&collection, key.as_bytes(), content_of(&members));
                    let (change, commit) = (Some((shard, sequence)), Commit::File(name));
                    (reading.take)(FoundRow { change, commit, ..row })?;
                }
                Some(_) => {}
                // A line without an end is still being written.
                None => invalid += u64::from(text.ends_with(b"\n") && text.trim_ascii() != b""),
            }
            text.clear();
        }
        Ok(invalid)
    }
}

/// A valid line of a file.
pub(super) enum Line<'a> {
    Change {
        collection: Cow<'a, str>,
        key: Key,
        sequence: u64,
        members: Members<'a>,
    },
    /// The mark of a gap, or what is left of an erased change.
    Mark,
}

impl<'a> Line<'a> {
    pub(super) fn of(members: Members<'a>) -> Option<Self> {
        if members.string("operation").is_some_and(|it| it == "gap" || it == ERASED) {
            return Some(Self::Mark);
        }
        let sequence = str::from_utf8(members.get("sequence")?.text).ok()?.parse().ok()?;
        let key = digest::key_of(members.get("key")?.text)?;
        Some(Self::Change { collection: members.string("collection")?, key, sequence, members })
    }
}
