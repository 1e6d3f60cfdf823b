//! Keys and values as Debezium's connector for MongoDB gives them to Kafka Connect's JSON converter.
//! `deploy/sinks.md` lists the differences.

mod schema;

use std::io::Write as _;

use tidegate_proto::document::{Part, write_string};
use tidegate_proto::v1::{Change, Details, Operation};
use tidegate_proto::{Documents, Key};
use unicode_properties::{GeneralCategory, GeneralCategoryGroup, UnicodeGeneralCategory as _};

use crate::bson::{self, Bson, Dialect, Document};
use crate::error::Result;
use crate::sinks::digest::{self, Members};
use crate::sinks::line::{field, push_number, push_unless_zero};
use crate::sinks::read_back::ColumnSum;
use crate::sinks::{Content, SinkBatch, SinkShard};

const SOURCE_HEAD: &str =
    concat!(r#"{"version":"tidegate-"#, env!("CARGO_PKG_VERSION"), r#"","connector":"mongodb""#);

/// Writes the changes of one batch.
pub(super) struct Envelopes<'a> {
    shard: &'a SinkShard,
    batch: &'a SinkBatch,
    documents: Documents<'a>,
    with_schema: bool,
}

impl<'a> Envelopes<'a> {
    pub(super) fn new(
        shard: &'a SinkShard,
        batch: &'a SinkBatch,
        with_schema: bool,
    ) -> Result<Self> {
        Ok(Self { shard, batch, documents: batch.batch.documents()?, with_schema })
    }

    pub(super) fn key(&self, change: &Change, topic: &str, out: &mut Vec<u8>) -> Result<()> {
        write_key(&Key::from_bytes(change.key.clone()), self.with_schema.then_some(topic), out)
    }

    /// With `too_large`, a note with that number of bytes takes the place of the documents.
    pub(super) fn value(
        &self,
        change: &'a Change,
        topic: &str,
        too_large: Option<usize>,
        out: &mut Vec<u8>,
    ) -> Result<()> {
        let none = Details::default();
        let details = change.details.as_deref().unwrap_or(&none);
        let if_fits = |part: Option<_>| part.filter(|_| too_large.is_none());
        if self.with_schema {
            schema::begin_value(topic, out);
        }
        out.extend_from_slice(br#"{"before":"#);
        document(if_fits(self.documents.before(change)?), &details.before_layout, out)?;
        match (self.documents.after(change)?, too_large) {
            (Some(_), Some(bytes)) => {
                let rest = format!(r#","$too_large":{bytes}}}"#);
                let id = id(&Key::from_bytes(change.key.clone()))?;
                let note = [br#"{"_id":"#, &id[..], rest.as_bytes()].concat();
                embed(&note, ",", field("after", out));
            }
            (after, _) => document(after, &details.layout, field("after", out))?,
        }
        update(
            if_fits(details.update()?),
            &details.update_layout,
            field("updateDescription", out),
        )?;
        self.source(change, details, field("source", out))?;
        let operation = match change.operation() {
            Operation::Snapshot => "r",
            Operation::Insert => "c",
            Operation::Delete => "d",
            Operation::Update
            | Operation::Upsert
            | Operation::Gap
            | Operation::Untransformed
            | Operation::Letter
            | Operation::Unspecified => "u",
        };
        write_string(operation, field("op", out));
        push_number(self.batch.batch.captured_ms, field("ts_ms", out));
        field("transaction", out).extend_from_slice(b"null");
        self.end(out);
        Ok(())
    }

    fn source(&self, change: &Change, details: &Details, out: &mut Vec<u8>) -> Result<()> {
        let batch = &self.batch.batch;
        let (database, collection) = bson::namespace(&self.shard.shard, batch.collection(change)?);
        let is_row = change.operation() == Operation::Snapshot;
        let ms = if is_row { batch.captured_ms } else { change.committed_ms };
        out.extend_from_slice(SOURCE_HEAD.as_bytes());
        write_string(&self.shard.export, field("name", out));
        push_number(ms, field("ts_ms", out));
        write_string(if is_row { "true" } else { "false" }, field("snapshot", out));
        write_string(database, field("db", out));
        field("sequence", out).extend_from_slice(b"null");
        push_number(ms.saturating_mul(1000), field("ts_us", out));
        push_number(ms.saturating_mul(1_000_000), field("ts_ns", out));
        write_string(collection, field("collection", out));
        match details.cluster_time {
            0 => push_number(-1, field("ord", out)),
            time => push_number(time & 0xffff_ffff, field("ord", out)),
        }
        if details.session.is_empty() {
            out.extend_from_slice(br#","lsid":null,"txnNumber":null"#);
        } else {
            embed(&strict(&details.session)?, ",", field("lsid", out));
            push_number(details.transaction, field("txnNumber", out));
        }
        push_unless_zero(if details.wall_time { ms } else { 0 }, field("wallTime", out));
        out.push(b'}');
        Ok(())
    }

    fn end(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(if self.with_schema { b"}}" } else { b"}" });
    }
}

/// With the schema of that topic, if one is given.
pub(super) fn write_key(key: &Key, schema_of: Option<&str>, out: &mut Vec<u8>) -> Result<()> {
    schema_of.inspect(|topic| schema::begin_key(topic, out));
    out.extend_from_slice(br#"{"id":"#);
    embed(&id(key)?, ",", out);
    out.extend_from_slice(if schema_of.is_some() { b"}}" } else { b"}" });
    Ok(())
}

/// Undoes [`write_key`] for an `_id` that is an ObjectId, a string or a whole number.
pub(super) fn key_of(written: &[u8], with_schema: bool) -> Option<Key> {
    let id = payload(written, with_schema)?.string("id")?;
    match Members::of(id.as_bytes()) {
        Some(tagged) => Key::string(&tagged.string("$oid")?).ok(),
        None => digest::key_of(id.as_bytes()),
    }
}

/// What a value that is read back says of its key; `None` if it is no envelope.
pub(super) fn content_of(value: &[u8], with_schema: bool) -> Option<Content> {
    let envelope = payload(value, with_schema).filter(|it| it.get("op").is_some())?;
    let Some(after) = envelope.string("after") else { return Some(Content::Absent) };
    Some(match Members::of(after.as_bytes())?.get("$too_large") {
        Some(_) => Content::Unknown,
        None => ColumnSum::default().with(after.as_bytes()),
    })
}

fn payload(written: &[u8], with_schema: bool) -> Option<Members<'_>> {
    Members::of(if with_schema { Members::of(written)?.get("payload")?.text } else { written })
}

/// From the key, which all changes of a document share, so that compaction takes them for the same.
fn id(key: &Key) -> Result<Vec<u8>> {
    let mut json = Vec::new();
    bson::key::write_id(key, &mut json)?;
    Ok(json)
}

/// What `after` and `before` have as text.
pub(super) fn strict_json(document: Part<'_>, layout: &[u8]) -> Result<Vec<u8>> {
    strict(&bson::restore(document, layout)?)
}

fn document(document: Option<Part<'_>>, layout: &[u8], out: &mut Vec<u8>) -> Result<()> {
    match document {
        Some(document) => embed(&strict_json(document, layout)?, ",", out),
        None => out.extend_from_slice(b"null"),
    }
    Ok(())
}

fn strict(document: &[u8]) -> Result<Vec<u8>> {
    let mut json = Vec::with_capacity(2 * document.len());
    bson::write_json(Bson::Document(Document::new(document)?), Dialect::JavaStrict, &mut json)?;
    Ok(json)
}

fn update(update: Option<Part<'_>>, layout: &[u8], out: &mut Vec<u8>) -> Result<()> {
    let Some(update) = update else { return document(None, layout, out) };
    let restored = bson::restore(update, layout)?;
    let update = Document::new(&restored)?;
    let list = |name| update.get(name).document().filter(|it| it.elements().next().is_some());
    out.extend_from_slice(br#"{"removedFields":"#);
    bson::write_json(list("removedFields").map_or(Bson::Null, Bson::Array), Dialect::Relaxed, out)?;
    let mut json = Vec::new();
    bson::write_json(update.get("updatedFields"), Dialect::JavaRelaxed, &mut json)?;
    embed(&json, ", ", field("updatedFields", out));
    field("truncatedArrays", out);
    let arrays = list("truncatedArrays");
    for (index, array) in arrays.into_iter().flat_map(Document::elements).enumerate() {
        let array = array?.value;
        out.extend_from_slice(if index == 0 { br#"[{"field":"# } else { br#",{"field":"# });
        bson::write_json(array.get("field"), Dialect::Relaxed, out)?;
        bson::write_json(array.get("newSize"), Dialect::Relaxed, field("size", out))?;
        out.push(b'}');
    }
    out.extend_from_slice(if arrays.is_some() { b"]}" } else { b"null}" });
    Ok(())
}

/// Appends compact `json` as a JSON string, spaced and escaped as MongoDB's Java driver would have
/// written it, with `comma` between values. A key must match to the byte to stay in its partition.
fn embed(json: &[u8], comma: &str, out: &mut Vec<u8>) {
    let (mut in_string, mut is_escaped) = (false, false);
    out.push(b'"');
    for character in String::from_utf8_lossy(json).chars() {
        in_string ^= character == '"' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        match character {
            '"' | '\\' => out.extend([b'\\', character as u8]),
            ':' if !in_string => out.extend_from_slice(b": "),
            ',' if !in_string => out.extend_from_slice(comma.as_bytes()),
            ' '..='~' => out.push(character as u8),
            _ if is_printed(character) => out.extend(character.encode_utf8(&mut [0; 4]).bytes()),
            _ => {
                for unit in character.encode_utf16(&mut [0; 2]) {
                    // Writing to memory cannot fail.
                    drop(write!(out, r"\\u{unit:04x}"));
                }
            }
        }
    }
    out.push(b'"');
}

/// Whether the Java driver writes `character` as it is.
fn is_printed(character: char) -> bool {
    use GeneralCategory::{LineSeparator, ModifierLetter, ParagraphSeparator};
    use GeneralCategoryGroup::{Mark, Other};
    character.len_utf16() == 1
        && ![Mark, Other].contains(&character.general_category_group())
        && ![ModifierLetter, LineSeparator, ParagraphSeparator]
            .contains(&character.general_category())
}
