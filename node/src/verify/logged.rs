//! Reads captured changes from the spool, and notes what a sink must have of each.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_connectors::kit::compute;
use tidegate_connectors::sinks::{Content, FoundRow, Written};
use tidegate_proto::v1::Operation;
use tidegate_proto::{Frame, Sequence};

use super::SYSTEM;
use super::entry::Entry;
use super::look::Notes;

/// The longest wait for a batch.
const FETCH_WAIT: Duration = Duration::from_secs(30);

/// Notes the changes of a shard after `needed.start` up to `needed.end`, and as far as they are retained,
/// those after `wanted`. `Gone` if needed ones are not.
pub(super) async fn read(
    notes: &Arc<Notes>,
    index: u32,
    wanted: u64,
    needed: Range<u64>,
) -> Result<()> {
    let (shard, mut after) = (&notes.run.shards[index as usize], wanted);
    let (id, exchange) =
        (shard.id.unwrap_or_default(), notes.run.context.exchange.clone().for_feeds());
    let silent = |_| {
        let why = format!("the spool of shard {} does not answer", shard.name());
        Error::new(ErrorKind::Unavailable, why)
    };
    let mut open = None;
    while after < needed.end {
        let next = async {
            let fetch = match &mut open {
                Some(fetch) => fetch,
                None => open.insert(exchange.fetch(id, Sequence(after)).await?),
            };
            fetch.acknowledge(Sequence(after));
            fetch.next().await
        };
        match tokio::time::timeout(FETCH_WAIT, next).await.map_err(silent)? {
            Err(error) if error.kind() == ErrorKind::Gone && after < needed.start => {
                let oldest = async { exchange.fetch_oldest(id).await?.next().await };
                let oldest = tokio::time::timeout(FETCH_WAIT, oldest).await.map_err(silent)??;
                let dropped = oldest.frames.first().map_or(oldest.stable.0, |it| it.first().0 - 1);
                let goes_on = Some(dropped).filter(|it| *it > after).unwrap_or(needed.start);
                (after, open) = (goes_on.min(needed.start), None);
            }
            fetched => {
                let (frames, notes, range) =
                    (fetched?.frames, Arc::clone(notes), after..needed.end);
                after = frames.last().map_or(after, |frame| frame.last().0);
                let noted =
                    move || frames.iter().try_for_each(|it| note(&notes, index, it, &range));
                compute(SYSTEM, noted).await?;
            }
        }
    }
    Ok(())
}

fn note(notes: &Notes, index: u32, frame: &Frame, range: &Range<u64>) -> Result<()> {
    let (batch, shard) = (frame.decode()?, notes.run.shards[index as usize].name());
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
            id,
            collection,
            key,
            content,
            change,
            arrival: (0, 0),
        }))?;
    }
    notes.run.doing.count(batch.changes.len() as u64);
    Ok(())
}
