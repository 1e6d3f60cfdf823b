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
use super::reply::{Reply, id_of, operand, timestamp};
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
    /// Documents of the first that no page has had room for, and the time as of which they were read.
    unsent: VecDeque<Bytes>,
    time: u64,
    /// In the last page of this collection; `None` before its first.
    bytes_per_row: Option<usize>,
    output: Output,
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
        unsent: VecDeque::new(),
        time: source.read_time.get(),
        bytes_per_row: None,
        output: Output::default(),
    })
}

impl Chunk {
    /// The next documents as of the read time. If the server no longer has that state, which it keeps
    /// for five minutes, as a majority has them now: then they wait for the stream.
    async fn find(&self, name: &str, limit: usize) -> Result<Reply, Failure> {
        let time = timestamp(self.read_time.get());
        let then = rawdoc! { "level": "snapshot", "atClusterTime": time };
        match self.find_with(name, limit, then).await {
            Err(refusal) if refusal.code.is_some() => {
                let now = rawdoc! { "level": "majority", "afterClusterTime": time };
                self.find_with(name, limit, now).await
            }
            outcome => outcome,
        }
    }

    async fn find_with(
        &self,
        name: &str,
        limit: usize,
        concern: RawDocumentBuf,
    ) -> Result<Reply, Failure> {
        // Outside of `$expr`, a comparison would find only ids of the same type.
        let mut bounds = RawArrayBuf::new();
        let Span { after, upto } = &self.span;
        for (operator, point) in [(cstr!("$gt"), Some(after)), (cstr!("$lte"), upto.as_ref())] {
            if let Some(id) = point.and_then(|point| point.id_in(name)) {
                let id = operand("$literal", id_of(id)?)?;
                bounds.push(rawdoc! { operator: ["$_id", id] });
            }
        }
        let (database, collection) = self.selection.namespace(name);
        let limit = i64::try_from(limit).unwrap_or(i64::MAX);
        let command = rawdoc! {
            "find": collection,
            "filter": { "$expr": { "$and": bounds } },
            "sort": { "_id": 1 },
            "hint": { "_id": 1 },
            "limit": limit,
            "batchSize": limit,
            "singleBatch": true,
            "readConcern": concern,
        };
        self.client.first(&format!("read {name}"), database, command).await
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
                let reply = self.find(&name, limit).await?;
                (self.unsent, self.time) = (reply.documents.into(), reply.time);
            }
            // Only an empty reply proves the end: one with fewer documents may have been full.
            if self.unsent.is_empty() {
                self.collections.pop_front();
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
