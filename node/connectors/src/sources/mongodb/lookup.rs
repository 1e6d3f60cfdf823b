//! Reads the documents that events lack, many with one request.
//!
//! The server's own `updateLookup` takes a query for each event, and cannot be combined with
//! post-images.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use mongodb::bson::spec::ElementType;
use mongodb::bson::{RawDocumentBuf, rawdoc};

use super::client::Client;
use super::errors::Failure;
use super::event::Event;
use super::reply::{id_of, operand, timestamp};
use super::selection::Selection;
use crate::bson::{Bson, Document, Element, Malformed, document_of, key};

/// Bytes of documents for one group of events, unless it has only one.
const FOUND_BYTES_MAX: usize = 16 << 20;
/// The same for their ids, so that the command fits.
const IDS_BYTES_MAX: usize = 4 << 20;

/// An event on its way to become a change.
#[derive(Debug)]
pub(super) struct Pending {
    pub(super) event: Bytes,
    pub(super) needs_lookup: bool,
    /// The document, if it was looked up and exists.
    pub(super) found: Option<Bytes>,
}

/// Sets [`Pending::found`]. Returns `false` if the documents are too large for one group: call again
/// with fewer events. Never for a single one.
pub(super) async fn fill(
    client: &Client,
    selection: &Selection,
    group: &mut [Pending],
) -> Result<bool, Failure> {
    let is_single = group.len() == 1;
    let (mut wanted, mut time) = (BTreeMap::<_, Vec<_>>::new(), 0);
    for Pending { event, found, .. } in group.iter_mut().filter(|it| it.needs_lookup) {
        let event = Event::parse(event)?;
        if let Some(name) = event.collection(selection) {
            wanted.entry(name).or_default().push((event.id()?, found));
            time = event.cluster_time;
        }
    }
    let mut bytes = 0;
    for (name, places) in wanted {
        let ids: Vec<_> = places.iter().map(|(id, _)| *id).collect();
        if ids.iter().map(|id| id.bytes.len()).sum::<usize>() > IDS_BYTES_MAX && !is_single {
            return Ok(false);
        }
        let (database, collection) = selection.namespace(&name);
        let command = rawdoc! {
            "find": collection,
            "filter": { "_id": any_of(&ids)? },
            "batchSize": i32::MAX,
            "readConcern": { "level": "majority", "afterClusterTime": timestamp(time) },
        };
        let reply =
            client.first(&format!("look up documents of {name}"), database, command).await?;
        bytes += reply.documents.iter().map(Bytes::len).sum::<usize>();
        if (!reply.is_last || bytes > FOUND_BYTES_MAX) && !is_single {
            return Ok(false);
        }
        let mut by_key = HashMap::new();
        for document in reply.documents {
            by_key.insert(key::of(id_of(&document)?.value)?, document);
        }
        for (id, found) in places {
            *found = by_key.get(&key::of(id.value)?).cloned();
        }
    }
    Ok(true)
}

/// `{$in: ids}`.
fn any_of(ids: &[Element<'_>]) -> Result<RawDocumentBuf, Malformed> {
    let indexes: Vec<_> = (0..ids.len()).map(|index| index.to_string()).collect();
    let members = ids.iter().zip(&indexes).map(|(id, at)| Element { name: at.as_bytes(), ..*id });
    let bytes = &document_of(members);
    let value = Bson::Array(Document::new(bytes)?);
    operand("$in", Element { kind: ElementType::Array as u8, name: &[], value, bytes })
}
