//! A change as one line of JSON, the same in every sink that writes it whole.

use tidegate_proto::document::{Part, write_string};
use tidegate_proto::{Documents, Key, Told};

use crate::error::{Error, ErrorKind, Result};
use crate::kit::operation_name;
use crate::sinks::digest::Members;
use crate::sinks::json::{ExtendedJson, layouts, write_details, write_document, write_transform};
use crate::sinks::{Content, SinkBatch, SinkShard};

/// Writes the changes of one batch.
pub(super) struct LineWriter<'a> {
    batch: &'a SinkBatch,
    documents: Documents<'a>,
    extended: Option<ExtendedJson>,
    /// The beginning of every line.
    head: Vec<u8>,
}

impl<'a> LineWriter<'a> {
    pub(super) fn new(
        shard: &SinkShard,
        batch: &'a SinkBatch,
        extended: Option<ExtendedJson>,
    ) -> Result<Self> {
        let mut head = br#"{"export":"#.to_vec();
        write_string(&shard.export, &mut head);
        write_string(&shard.shard, field("shard", &mut head));
        push_number(batch.epoch.0, field("epoch", &mut head));
        Ok(Self { batch, documents: batch.batch.documents()?, extended, head })
    }

    #[cfg(feature = "kafka")]
    pub(super) fn documents(&self) -> &Documents<'a> {
        &self.documents
    }

    /// Appends the change at `index` to `out`, without a line end. With `too_large`, that number of
    /// bytes takes the place of its documents.
    pub(super) fn write_object(
        &self,
        index: usize,
        too_large: Option<usize>,
        out: &mut Vec<u8>,
    ) -> Result<()> {
        let (decoded, change) = (&self.batch.batch, &self.batch.batch.changes[index]);
        let place = self.batch.place(index);
        out.extend_from_slice(&self.head);
        push_number(self.batch.shown(place), field("sequence", out));
        if place.part > 0 {
            push_number(place.part, field("part", out));
        }
        write_string(operation_name(change.operation())?, field("operation", out));
        write_string(decoded.collection(change)?, field("collection", out));
        let key = Key::from_bytes(change.key.clone());
        key.write_json(field("key", out))
            .map_err(|_| Error::new(ErrorKind::Corrupt, "a key does not decode as JSON"))?;
        if let Some(bytes) = too_large {
            push_number(bytes, field("too_large", out));
        } else {
            let [after, before] = layouts(change);
            self.document(self.documents.after(change)?, after, field("document", out))?;
            self.document(self.documents.before(change)?, before, field("before", out))?;
            write_details(change, self.extended, out)?;
            if let Some(version) = decoded.schema_version(change) {
                push_number(version, field("schema", out));
            }
        }
        write_transform(decoded, out);
        let told = Told::of(change);
        match told.word() {
            Some(word) => write_string(word, field("novelty", out)),
            None => field("novelty", out).extend_from_slice(b"null"),
        }
        push_unless_zero(told.previous.0.cast_signed(), field("previous", out));
        push_unless_zero(change.committed_ms, field("committed_ms", out));
        push_number(decoded.captured_ms, field("captured_ms", out));
        push_number(self.batch.clock(index), field("clock", out));
        out.push(b'}');
        Ok(())
    }

    fn document(&self, document: Option<Part<'_>>, layout: &[u8], out: &mut Vec<u8>) -> Result<()> {
        match document {
            Some(document) => write_document(document, layout, self.extended, out)?,
            None => out.extend_from_slice(b"null"),
        }
        Ok(())
    }
}

/// What a line that is read back says of its key.
pub(super) fn content_of(line: &Members<'_>) -> Content {
    match line.get("document") {
        Some(document) => Content::Row { document: document.digest, columns: 0 },
        None if line.get("too_large").is_none() => Content::Absent,
        None if line.string("operation").is_some_and(|it| it == "delete") => Content::Absent,
        None => Content::Unknown,
    }
}

pub(super) fn push_number(number: impl itoa::Integer, out: &mut Vec<u8>) {
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
}

/// Begins a field that is not the first.
#[inline]
pub(super) fn field<'a>(name: &str, out: &'a mut Vec<u8>) -> &'a mut Vec<u8> {
    out.extend_from_slice(b",\"");
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b"\":");
    out
}

pub(super) fn push_unless_zero(number: i64, out: &mut Vec<u8>) {
    match number {
        0 => out.extend_from_slice(b"null"),
        _ => push_number(number, out),
    }
}
