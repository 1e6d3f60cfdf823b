//! The rows of one chunk. No cursor stays open between pages, so none times out while rows wait.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use mongodb::bson::{RawArrayBuf, RawDocumentBuf, cstr, rawdoc};
use prost::Message as _;
use tidegate_proto::BatchBuilder;
use tonic::async_trait;

use super::client::Client;
use super::errors::Failure;
use super::output::Output;
use super::plan::{Point, Span};
use super::reply::{Reply, id_of, operand, raw, timestamp};
use super::selection::Selection;
use super::{Mongodb, ReadTime, catalog};
use crate::bson::document_of;
use crate::error::Result;
use crate::sources::{ChunkReader, Page};

/// Documents that are requested while their size is unknown.
const FIRST_LIMIT: usize = 100;

pub(super) struct Chunk {
    client: Client,
    selection: Arc<Selection>,
    read_time: Arc<ReadTime>,
    span: Span,
    /// Those that are not read to their end, in order.
    collections: VecDeque<String>,
    /// Of the first, from its first page on.
    bounds: Option<Bounds>,
    /// Documents of the first that no page has had room for, and the time as of which they were read.
    unsent: VecDeque<Bytes>,
    time: u64,
    /// In the last page of this collection; `None` before its first.
    bytes_per_row: Option<usize>,
    output: Output,
}

struct Bounds {
    /// The BSON of the largest `{_id: ...}` to read; `None` if the collection is empty. The stream brings
    /// what is inserted later: a chunk that followed the inserts might never end.
    last: Option<Bytes>,
    is_clustered: bool,
}

/// Reads `only` that collection, unless that is empty.
pub(super) async fn open(
    source: &Mongodb,
    client: Client,
    span: Span,
    only: &str,
) -> Result<Chunk> {
    let mut collections = Vec::new();
    if only.is_empty() || span.touches(only) {
        let hello = client.hello().await?;
        if !hello.is_sharded || source.read_time.get() == 0 {
            source.read_time.raise(hello.time);
        }
        collections = catalog::list(&client, &source.selection).await?.collections;
        collections.retain(|name| span.touches(name) && (only.is_empty() || name == only));
    }
    Ok(Chunk {
        client,
        selection: Arc::clone(&source.selection),
        read_time: Arc::clone(&source.read_time),
        span,
        collections: collections.into(),
        bounds: None,
        unsent: VecDeque::new(),
        time: source.read_time.get(),
        bytes_per_row: None,
        output: Output::default(),
    })
}

impl Chunk {
    async fn bounds_of(&self, name: &str) -> Result<Bounds> {
        let last = match self.span.upto.as_ref().and_then(|upto| upto.id_in(name)) {
            Some(id) => Some(Bytes::copy_from_slice(id)),
            None => {
                let mut query = self.query(name, -1, 1);
                query.append(cstr!("projection"), rawdoc! { "_id": 1 });
                self.find(name, query).await?.documents.pop()
            }
        };
        let (database, collection) = self.selection.namespace(name);
        let is_clustered = catalog::is_clustered(&self.client, database, collection).await?;
        Ok(Bounds { last, is_clustered })
    }

    /// Puts the next documents into `unsent`.
    async fn fetch(&mut self, name: &str, limit: usize) -> Result<()> {
        if self.bounds.is_none() {
            self.bounds = Some(self.bounds_of(name).await?);
        }
        let Some(Bounds { last: Some(last), is_clustered }) = &self.bounds else { return Ok(()) };
        let mut query = self.query(name, 1, limit);
        let literal = |id| operand("$literal", id_of(id)?);
        let mut range = RawArrayBuf::from_iter([rawdoc! { "$lte": ["$_id", literal(last)?] }]);
        if let Some(after) = self.span.after.id_in(name) {
            range.push(rawdoc! { "$gt": ["$_id", literal(after)?] });
            if *is_clustered {
                // MongoDB 6.0 would scan from the start for each page.
                query.append(cstr!("min"), raw(after.to_vec())?);
            }
        }
        // Outside of `$expr`, a comparison would find only ids of the same type.
        query.append(cstr!("filter"), rawdoc! { "$expr": { "$and": range } });
        let reply = self.find(name, query).await?;
        (self.unsent, self.time) = (reply.documents.into(), reply.time);
        Ok(())
    }

    /// By `_id`: ascending with the `direction` 1, descending with -1.
    fn query(&self, name: &str, direction: i32, limit: usize) -> RawDocumentBuf {
        let limit = i64::try_from(limit).unwrap_or(i64::MAX);
        rawdoc! {
            "find": self.selection.namespace(name).1,
            "sort": { "_id": direction },
            "hint": { "_id": 1 },
            "limit": limit,
            "batchSize": limit,
            "singleBatch": true,
        }
    }

    /// Documents as of the read time. If the server no longer has that state, which it keeps for five
    /// minutes, as a majority has them now: then they wait for the stream.
    async fn find(&self, name: &str, query: RawDocumentBuf) -> Result<Reply, Failure> {
        let (action, time) = (format!("read {name}"), timestamp(self.read_time.get()));
        let with = |concern: RawDocumentBuf| {
            let mut command = query.clone();
            command.append(cstr!("readConcern"), concern);
            self.client.first(&action, self.selection.namespace(name).0, command)
        };
        match with(rawdoc! { "level": "snapshot", "atClusterTime": time }).await {
            Err(refusal) if refusal.code.is_some() => {
                with(rawdoc! { "level": "majority", "afterClusterTime": time }).await
            }
            outcome => outcome,
        }
    }

    fn push_rows(&mut self, name: &str, out: &mut BatchBuilder, bytes_max: usize) -> Result<()> {
        let (start, mut rows) = (out.bytes(), 0);
        while let Some(row) = self.unsent.pop_front() {
            self.output.row(name, &row, out)?;
            rows += 1;
            if self.unsent.is_empty() || Output::is_full(out, bytes_max) {
                let id = document_of([id_of(&row)?]);
                self.span.after = Point { collection: name.to_owned(), id };
                break;
            }
        }
        self.bytes_per_row = (out.bytes() - start).checked_div(rows);
        Ok(())
    }
}

#[async_trait]
impl ChunkReader for Chunk {
    async fn page(&mut self, out: &mut BatchBuilder, bytes_max: usize) -> Result<Page> {
        if let Some(name) = self.collections.front().cloned() {
            if self.unsent.is_empty() {
                let limit = self.bytes_per_row.map_or(FIRST_LIMIT, |it| (bytes_max / it).max(1));
                self.fetch(&name, limit).await?;
            }
            // Only an empty reply proves the end: one with fewer documents may have been full.
            if self.unsent.is_empty() {
                self.collections.pop_front();
                self.bounds = None;
                self.span.after = Point { collection: name.clone(), id: Vec::new() };
            }
            self.push_rows(&name, out, bytes_max)?;
        }
        Ok(Page {
            cursor: self.span.after.encode_to_vec().into(),
            done: self.collections.is_empty(),
            seen: Bytes::copy_from_slice(&self.time.to_be_bytes()),
        })
    }
}
