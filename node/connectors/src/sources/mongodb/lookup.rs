//! Reads the documents that events lack, many with one request.
//!
//! The server's own `updateLookup` takes a query for each event, and cannot be combined with
//! post-images.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use mongodb::bson::spec::ElementType;
use mongodb::bson::{RawDocumentBuf, rawdoc};
use tokio::time::Instant;

use super::catalog::{self, REQUESTS_MAX};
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

/// Which collections are clustered. There, the server scans from the least id of a request to the
/// greatest, so each id gets its own.
#[derive(Debug, Default)]
pub(super) struct Clustered {
    by_name: HashMap<String, bool>,
    /// A name may pass to another collection.
    expires: Option<Instant>,
}

impl Clustered {
    const LIFETIME: Duration = Duration::from_secs(60);

    async fn has(
        &mut self,
        client: &Client,
        selection: &Selection,
        name: &str,
    ) -> Result<bool, Failure> {
        if self.expires.is_none_or(|at| at < Instant::now()) {
            *self = Self { expires: Some(Instant::now() + Self::LIFETIME), ..Self::default() };
        }
        if !self.by_name.contains_key(name) {
            let (database, collection) = selection.namespace(name);
            let found = catalog::is_clustered(client, database, collection).await?;
            self.by_name.insert(name.to_owned(), found);
        }
        Ok(self.by_name[name])
    }
}

/// Sets [`Pending::found`]. Returns `false` if the documents are too large for one group: call again
/// with fewer events. Never for a single one.
pub(super) async fn fill(
    client: &Client,
    selection: &Selection,
    clustered: &mut Clustered,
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
        let one_by_one = ids.len() > 1 && clustered.has(client, selection, &name).await?;
        let (action, mut commands) = (format!("look up documents of {name}"), Vec::new());
        for ids in ids.chunks(if one_by_one { 1 } else { ids.len() }) {
            commands.push(rawdoc! {
                "find": collection,
                "filter": { "_id": any_of(ids)? },
                "batchSize": i32::MAX,
                "readConcern": { "level": "majority", "afterClusterTime": timestamp(time) },
            });
        }
        let requests =
            stream::iter(commands).map(|command| client.first(&action, database, command));
        let (mut replies, mut by_key) = (requests.buffered(REQUESTS_MAX), HashMap::new());
        while let Some(reply) = replies.try_next().await? {
            bytes += reply.documents.iter().map(Bytes::len).sum::<usize>();
            if (!reply.is_last || bytes > FOUND_BYTES_MAX) && !is_single {
                return Ok(false);
            }
            for document in reply.documents {
                by_key.insert(key::of(id_of(&document)?.value)?, document);
            }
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
