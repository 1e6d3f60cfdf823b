//! Pushes documents and events into a batch.

use bytes::Bytes;
use tidegate_proto::document::BUILT_BYTES_MAX;
use tidegate_proto::v1::{Details, Operation};
use tidegate_proto::{BatchBuilder, Draft, PAYLOAD_BYTES_MAX};

use super::event::Event;
use super::reply::{id_of, milliseconds};
use crate::bson::{Converter, Document, key};
use crate::error::Result;

/// Bytes for the documents of one change; the first always fits.
const CHANGE_BYTES_MAX: usize = 2 * BUILT_BYTES_MAX;
/// Leaves room for the largest change, and for progress.
const BATCH_BYTES_MAX: usize = PAYLOAD_BYTES_MAX - CHANGE_BYTES_MAX - (2 << 20);

#[derive(Debug, Default)]
pub(super) struct Output {
    after: Converter,
    before: Converter,
    update: Converter,
}

impl Output {
    /// Whether nothing more may be pushed.
    pub(super) fn is_full(out: &BatchBuilder, bytes_max: usize) -> bool {
        out.bytes() >= bytes_max.clamp(1, BATCH_BYTES_MAX)
    }

    pub(super) fn row(
        &mut self,
        collection: &str,
        row: &[u8],
        out: &mut BatchBuilder,
    ) -> Result<()> {
        self.after.convert(Document::new(row)?)?;
        out.push(&Draft {
            operation: Operation::Snapshot,
            collection,
            key: key::of(id_of(row)?.value)?.as_bytes(),
            document: Some(self.after.variant()),
            before: None,
            committed_ms: 0,
        });
        out.attach(&Details { layout: layout(Some(&self.after)), ..Details::default() });
        Ok(())
    }

    /// `found` is the document that was looked up. A delete whose document exists becomes an upsert.
    pub(super) fn change(
        &mut self,
        collection: &str,
        (operation, event): (Operation, &Event<'_>),
        found: Option<Document<'_>>,
        out: &mut BatchBuilder,
    ) -> Result<()> {
        let mut bytes = 0;
        let after = convert(&mut self.after, event.document.or(found), &mut bytes)?;
        let before = convert(&mut self.before, event.before, &mut bytes)?;
        let update = convert(&mut self.update, event.update, &mut bytes)?;
        let has_moved = operation == Operation::Delete && found.is_some();
        out.push(&Draft {
            operation: if has_moved { Operation::Upsert } else { operation },
            collection,
            key: key::of(event.id()?.value)?.as_bytes(),
            document: after.map(Converter::variant),
            before: before.map(Converter::variant),
            committed_ms: event.wall_ms.unwrap_or_else(|| milliseconds(event.cluster_time)),
        });
        let (dictionary, value) = update.map(Converter::variant).unwrap_or_default();
        out.attach(&Details {
            failure: None,
            letter: None,
            update_dictionary: Bytes::copy_from_slice(dictionary),
            update: Bytes::copy_from_slice(value),
            looked_up: found.is_some(),
            shortened: bytes > CHANGE_BYTES_MAX,
            layout: layout(after),
            before_layout: layout(before),
            update_layout: layout(update),
            cluster_time: event.cluster_time,
            wall_time: event.wall_ms.is_some(),
            session: Bytes::copy_from_slice(event.session.map(Document::bytes).unwrap_or_default()),
            transaction: event.transaction.unwrap_or(0),
        });
        Ok(())
    }
}

/// Adds to the `bytes` of the change. `None` without a document, and if they are too many then.
fn convert<'a>(
    converter: &'a mut Converter,
    document: Option<Document<'_>>,
    bytes: &mut usize,
) -> Result<Option<&'a Converter>> {
    let Some(document) = document else { return Ok(None) };
    converter.convert(document)?;
    *bytes += converter.bytes();
    Ok((*bytes <= CHANGE_BYTES_MAX).then_some(converter))
}

fn layout(converter: Option<&Converter>) -> Bytes {
    converter.map(|it| Bytes::copy_from_slice(it.layout())).unwrap_or_default()
}
