//! The task that follows a change stream, so that the server prepares a reply while we convert the last.

use std::sync::Arc;

use bytes::Bytes;
use mongodb::bson::rawdoc;
use tokio::sync::mpsc;

use super::client::Client;
use super::errors::{Failure, HISTORY_LOST, TOKEN_REFUSED, TOO_LARGE};
use super::event::Event;
use super::lookup::{self, Clustered, Pending};
use super::pipeline::{EVENTS_PER_REPLY, Pipeline};
use super::position::{Position, time_of};
use super::reply::{Reply, raw, timestamp};
use super::selection::Selection;
use crate::bson::{Bson, Document, Malformed, document_of};
use crate::error::{Error, ErrorKind, Result};
use crate::kit::clock;

/// What happened next in the stream.
#[derive(Debug, Default)]
pub(super) struct Portion {
    /// Before the events, the server refused the token with this error, and its time was used.
    pub(super) refused: Option<i32>,
    pub(super) events: std::vec::IntoIter<Pending>,
    /// Where the stream is after them, if that is beyond the last.
    pub(super) token: Option<Vec<u8>>,
    /// The server has waited in vain, so no further event has the time of the position.
    pub(super) is_idle: bool,
    /// When it arrived, by our clock.
    pub(super) at_ms: i64,
}

pub(super) struct Watcher {
    pub(super) client: Client,
    pub(super) selection: Arc<Selection>,
    /// The most that the server offers.
    pub(super) best: Pipeline,
    pub(super) is_sharded: bool,
    /// After what was sent.
    pub(super) position: Position,
    pub(super) portions: mpsc::Sender<Result<Portion>>,
}

/// The state of one cursor.
struct Attempt {
    pipeline: Pipeline,
    /// For the next portion.
    refused: Option<i32>,
    /// It has started at a cluster time, so its first events may have been sent before.
    repeats: bool,
    /// Of an event whose last is still to come.
    fragments: Vec<Bytes>,
    is_sharded: bool,
    clustered: Clustered,
}

impl Watcher {
    /// Ends with the first error, which it sends. A lost place is sought by its token, then by its
    /// cluster time; after that, the error is `Gone`.
    pub(super) async fn run(mut self) {
        // Splitting slows the server for every event, so it begins with the first that needs it.
        let usual = self.best.min(Pipeline::Images);
        let (mut pipeline, mut refused) = (usual, None);
        let failure = loop {
            let start = self.position.token.clone();
            let Err(failure) = self.follow(pipeline, refused).await else {
                (pipeline, refused) = (pipeline.max(usual), None);
                continue;
            };
            refused.take_if(|_| self.position.token != start);
            let is_large = failure.code == Some(TOO_LARGE);
            // Without splitting, the token of an event that was split is refused, too.
            let is_refused = failure.is_one_of(&TOKEN_REFUSED) && refused.is_none();
            match (pipeline, self.best) {
                (Pipeline::Images, Pipeline::Split) if is_large || is_refused => {
                    pipeline = self.best;
                }
                (Pipeline::Images | Pipeline::Split, _) if is_large => {
                    tracing::warn!(
                        "an event is too large for this server; passing it without images"
                    );
                    pipeline = Pipeline::Plain;
                }
                _ if is_refused => refused = failure.code,
                _ if failure.is_one_of(&HISTORY_LOST) && self.client.turn_to_primary() => {}
                _ => break failure,
            }
        };
        // Fails if the stream was dropped.
        drop(self.portions.send(Err(failure.into())).await);
    }

    /// Ends if the database is dropped, or when an event that was too large with images has passed.
    async fn follow(&mut self, pipeline: Pipeline, refused: Option<i32>) -> Result<(), Failure> {
        let token = self.position.token.clone();
        let start = match refused {
            None => rawdoc! { "startAfter": raw(token.clone())? },
            Some(_) => rawdoc! { "startAtOperationTime": timestamp(time_of(&token)?) },
        };
        let mut cursor = pipeline.open(&self.client, &self.selection, start).await?;
        let mut attempt = Attempt {
            pipeline,
            refused,
            repeats: refused.is_some(),
            fragments: Vec::new(),
            is_sharded: self.is_sharded,
            clustered: Clustered::default(),
        };
        let (is_reduced, mut events) = (pipeline == Pipeline::Plain && pipeline != self.best, 0);
        let mut first = cursor.next().await?.filter(|reply| !reply.documents.is_empty());
        while let Some(reply) = if first.is_some() { first.take() } else { cursor.next().await? } {
            events += reply.documents.len();
            let has_passed = reply.documents.is_empty() || events >= EVENTS_PER_REPLY as usize;
            self.take(reply, &mut attempt).await?;
            if is_reduced && has_passed && events > 0 {
                return Ok(());
            }
        }
        if self.position.token == token { Err(ended().into()) } else { Ok(()) }
    }

    async fn take(&mut self, reply: Reply, attempt: &mut Attempt) -> Result<(), Failure> {
        let is_idle = reply.documents.is_empty() && attempt.fragments.is_empty();
        let mut events = Vec::with_capacity(reply.documents.len());
        for document in reply.documents {
            events.extend(attempt.complete(document, &self.position)?);
        }
        // No position lies between two fragments.
        let mut token = reply.token.filter(|_| attempt.fragments.is_empty());
        let mut count = events.len();
        loop {
            let (client, clustered) = (&self.client, &mut attempt.clustered);
            while !lookup::fill(client, &self.selection, clustered, &mut events[..count]).await? {
                count /= 2;
            }
            let rest = events.split_off(count);
            if let Some(last) = events.last() {
                self.position.advance(Event::parse(&last.event)?.token)?;
            }
            let (refused, token) = (attempt.refused.take(), token.take_if(|_| rest.is_empty()));
            token.iter().try_for_each(|token| self.position.advance(token))?;
            let at_ms = clock::now_ms();
            let portion = Portion { refused, events: events.into_iter(), token, is_idle, at_ms };
            self.portions.send(Ok(portion)).await.map_err(|_| ended())?;
            if rest.is_empty() {
                return Ok(());
            }
            (count, events) = (count.min(rest.len()), rest);
        }
    }
}

impl Attempt {
    /// The event that ends with `document`, if one does, and if it follows `position`.
    fn complete(
        &mut self,
        document: Bytes,
        position: &Position,
    ) -> Result<Option<Pending>, Malformed> {
        // The server waits for the next request meanwhile, so no more is read than needed.
        let is_insert = Document::new(&document)?.get("operationType") == Bson::String(b"insert");
        if is_insert && !self.repeats && self.pipeline != Pipeline::Split {
            return Ok(Some(Pending { event: document, needs_lookup: false, found: None }));
        }
        let event = Event::parse(&document)?;
        if event.continues {
            self.fragments.push(document);
            return Ok(None);
        }
        if !self.fragments.is_empty() {
            let (fragments, mut fields) = (std::mem::take(&mut self.fragments), Vec::new());
            for fragment in fragments.iter().chain([&document]) {
                fields.extend(Document::new(fragment)?.elements().collect::<Result<Vec<_>, _>>()?);
            }
            return self.complete(document_of(fields).into(), position);
        }
        self.repeats = self.repeats && !position.is_before(event.token)?;
        let needs_lookup = event.needs_lookup(self.is_sharded);
        Ok((!self.repeats).then_some(Pending { event: document, needs_lookup, found: None }))
    }
}

pub(super) fn ended() -> Error {
    Error::new(ErrorKind::Unavailable, "MongoDB's change stream has ended")
}
