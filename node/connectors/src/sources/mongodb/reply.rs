//! One batch of a cursor, and values of such batches in further commands.

use bytes::Bytes;
use mongodb::bson::{RawDocumentBuf, Timestamp};
use mongodb::raw_batch_cursor::RawBatch;

use crate::bson::{Bson, Document, Element, Malformed, document_of};

/// Its documents share one buffer.
#[derive(Debug)]
pub(super) struct Reply {
    pub(super) documents: Vec<Bytes>,
    /// The cursor has ended.
    pub(super) is_last: bool,
    /// Of a change stream: where it is after these documents.
    pub(super) token: Option<Vec<u8>>,
    /// A cluster time that none of the documents is newer than; 0 if the server names none.
    pub(super) time: u64,
}

struct Buffer(RawBatch);

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        self.0.as_raw_document().as_bytes()
    }
}

impl Reply {
    pub(super) fn parse(batch: RawBatch) -> Result<Self, Malformed> {
        let bytes = Bytes::from_owner(Buffer(batch));
        let reply = Document::new(&bytes)?;
        let cursor = reply.get("cursor");
        let batch = cursor.get("nextBatch").document().or(cursor.get("firstBatch").document());
        let documents = batch.ok_or(Malformed)?.elements().map(|it| Ok(bytes.slice_ref(it?.bytes)));
        let times = [cursor.get("atClusterTime"), reply.get("operationTime")];
        Ok(Self {
            documents: documents.collect::<Result<_, _>>()?,
            is_last: cursor.get("id").whole() == Some(0),
            token: cursor.get("postBatchResumeToken").document().map(|it| it.bytes().to_vec()),
            time: times.into_iter().find_map(Bson::timestamp).unwrap_or(0),
        })
    }
}

pub(super) fn id_of(document: &[u8]) -> Result<Element<'_>, Malformed> {
    Document::new(document)?.element("_id").ok_or(Malformed)
}

/// `{operator: value}`, with the value's bytes as they are.
pub(super) fn operand(operator: &str, value: Element<'_>) -> Result<RawDocumentBuf, Malformed> {
    raw(document_of([Element { name: operator.as_bytes(), ..value }]))
}

pub(super) fn raw(document: Vec<u8>) -> Result<RawDocumentBuf, Malformed> {
    RawDocumentBuf::from_bytes(document).map_err(|_| Malformed)
}

#[expect(clippy::cast_possible_truncation, reason = "these are its two halves")]
pub(super) fn timestamp(time: u64) -> Timestamp {
    Timestamp { time: (time >> 32) as u32, increment: time as u32 }
}

/// Milliseconds since 1970 of a cluster time.
pub(super) fn milliseconds(time: u64) -> i64 {
    i64::from(timestamp(time).time) * 1000
}
