//! Reads captured changes from the spool, and notes what a sink must have of each.

use std::ops::Range;
use std::sync::Arc;

use tidegate_connectors::error::Result;
use tidegate_connectors::kit::compute;
use tidegate_connectors::sinks::{Content, FoundRow, Written};
use tidegate_proto::Frame;
use tidegate_proto::v1::Operation;

use super::SYSTEM;
use super::entry::Entry;
use super::notes::Notes;

/// Notes the changes of a shard after `needed.start` up to `needed.end`, and as far as they are retained,
/// those after `wanted`. `Gone` if needed ones are not.
pub(super) async fn read(
    notes: &Arc<Notes>,
    index: u32,
    wanted: u64,
    needed: Range<u64>,
) -> Result<()> {
    let (run, range) = (&notes.run, wanted..needed.end);
    let id = run.shards[index as usize].id.unwrap_or_default();
    let mut frames = run.context.exchange.frames(id, range.clone()).retained(needed.start);
    while let Some(frames) = frames.next().await? {
        let (notes, range) = (Arc::clone(notes), range.clone());
        compute(SYSTEM, move || frames.iter().try_for_each(|it| note(&notes, index, it, &range)))
            .await?;
    }
    Ok(())
}

fn note(notes: &Notes, index: u32, frame: &Frame, range: &Range<u64>) -> Result<()> {
    let (batch, shard) = (frame.decode()?, notes.run.shards[index as usize].name());
    if !batch.is_for(&notes.target().name) {
        return Ok(());
    }
    notes.note_collections(&batch.collections);
    let (documents, back) = (batch.documents()?, &notes.target().back);
    for (sequence, change) in (frame.first().0..).zip(&batch.changes) {
        if !change.operation().is_of_key() || sequence <= range.start || sequence > range.end {
            continue;
        }
        let (collection, key) = (batch.collection(change)?, &change.key[..]);
        let id = back.id(collection, key)?;
        if !notes.wants(id, collection, key) {
            continue;
        }
        let layout = change.details.as_ref().map_or(&[][..], |it| &it.layout);
        let content = match documents.after(change)? {
            Some(document) => {
                back.content(&Written { shard, collection, key, document, layout })?
            }
            None if change.operation() == Operation::Untransformed => Content::Unknown,
            None => Content::Absent,
        };
        let change = Some((index, sequence));
        notes.push(&Entry::new(&FoundRow {
            change,
            ..FoundRow::with_id(id, collection, key, content)
        }))?;
    }
    notes.run.doing.count(batch.changes.len() as u64);
    Ok(())
}
