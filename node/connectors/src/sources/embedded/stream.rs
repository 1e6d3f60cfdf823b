//! The changes of a range of slots, as the store commits them.

use std::time::Duration;

use tidegate_proto::v1::{
    ChangesRequest, ChangesResponse, DocumentChange, Interval, Operation, SlotRange,
};
use tidegate_proto::{BatchBuilder, Draft, Key};
use tokio::time::Instant;
use tonic::{Streaming, async_trait};

use crate::error::{Error, ErrorKind, Result};
use crate::sources::embedded::client::{Embedded, Position, time_of};
use crate::sources::{ChangeStream, Read, Stop, Stopping};

/// The longest time between two questions for the store's clock, which may be set forward.
const ASK_MAX: Duration = Duration::from_secs(5);

/// An open call of `Documents.Changes`.
pub(super) struct Stream {
    source: Embedded,
    responses: Streaming<ChangesResponse>,
    position: Position,
    /// The revision of the last change that was returned, or where the stream was opened.
    last: u64,
    /// What is left of a response that went beyond the stop.
    rest: Option<ChangesResponse>,
    stop: Option<Search>,
    /// No later revision is returned.
    end: u64,
}

/// The search for the revision of a [`Stop`]. All writes of a commit have the same time.
struct Search {
    stop: Stop,
    /// When to ask the store whether the time has come; needed if no later change shows that.
    ask_at: Instant,
    /// A revision that has all earlier writes.
    revision: Option<u64>,
    is_found: bool,
}

impl Stream {
    pub(super) async fn open(
        source: Embedded,
        slots: SlotRange,
        position: Position,
    ) -> Result<Self> {
        let request = ChangesRequest { slots: Some(slots), after: position.revision };
        let responses = source.documents().changes(request).await;
        let responses = responses.map_err(|status| source.explain("read changes", &status))?;
        let (responses, last) = (responses.into_inner(), position.revision);
        Ok(Self { source, responses, position, last, rest: None, stop: None, end: u64::MAX })
    }

    async fn response(&mut self, wait: Duration) -> Result<Option<ChangesResponse>> {
        if self.rest.is_some() {
            return Ok(self.rest.take());
        }
        // Dropping `message` loses nothing: it is cancel safe.
        let Ok(message) = tokio::time::timeout(wait, self.responses.message()).await else {
            return Ok(None);
        };
        let message = message.map_err(|status| self.source.explain("read changes", &status))?;
        let ended = || Error::new(ErrorKind::Unavailable, "the document store ended the stream");
        message.ok_or_else(ended).map(Some)
    }

    /// Pushes the changes before the stop, and keeps the others.
    fn take(&mut self, mut response: ChangesResponse, out: &mut BatchBuilder) -> Result<()> {
        let mut revision = response.revision;
        if let Some(search) = &mut self.stop
            && let Some(at) =
                response.changes.iter().position(|it| it.written_ms >= search.stop.at_ms)
        {
            let changes = response.changes.split_off(at);
            (revision, search.is_found) = (changes[0].revision - 1, true);
            self.rest = Some(ChangesResponse { changes, revision: response.revision });
        }
        for change in response.changes.iter().take_while(|it| it.revision <= self.end) {
            push(out, change)?;
            self.last = change.revision;
        }
        self.position.revision = revision.min(self.end);
        Ok(())
    }

    /// Finds the stop of slots that nobody has written to since its time.
    async fn ask_for_stop(&mut self) -> Result<()> {
        let Some(search) = self.stop.as_mut().filter(|it| !it.is_found) else { return Ok(()) };
        if search.revision.is_none() && search.ask_at <= Instant::now() {
            let store = self.source.describe().await?;
            match u64::try_from(search.stop.at_ms - time_of(&store)) {
                Ok(ms @ 1..) => {
                    search.ask_at = Instant::now() + Duration::from_millis(ms).min(ASK_MAX);
                }
                Ok(0) | Err(_) => search.revision = Some(store.revision),
            }
        }
        search.is_found = search.revision.is_some_and(|it| it <= self.position.revision);
        Ok(())
    }

    fn has_stopped(&self) -> bool {
        self.stop.as_ref().is_some_and(|search| search.is_found)
    }
}

#[async_trait]
impl ChangeStream for Stream {
    async fn read(
        &mut self,
        out: &mut BatchBuilder,
        bytes_max: usize,
        wait: Duration,
    ) -> Result<Read> {
        let (before, mut wait) = (self.position.revision, wait);
        while out.bytes() < bytes_max && !self.has_stopped() && self.position.revision < self.end {
            let Some(response) = self.response(wait).await? else { break };
            self.take(response, out)?;
            // After the first response, take only what has already arrived.
            wait = Duration::ZERO;
        }
        if out.is_empty() {
            self.ask_for_stop().await?;
        }
        let moved = self.position.revision != before;
        let position = if moved { self.position.encode() } else { bytes::Bytes::new() };
        Ok(Read { position, ..Read::default() })
    }

    fn end_at(&mut self, position: &[u8]) -> Result<()> {
        self.end = Position::decode(position)?.revision.max(self.position.revision);
        Ok(())
    }

    fn stop_at(&mut self, stop: Option<Stop>) {
        let search =
            |stop| Search { stop, ask_at: Instant::now(), revision: None, is_found: false };
        self.stop = stop.map(search);
    }

    fn stopping(&self) -> Stopping {
        let Some(Search { stop, is_found: true, .. }) = self.stop else { return Stopping::Pending };
        // A page may end within a commit.
        let after = if stop.newest_ms >= stop.at_ms { u64::MAX } else { self.last };
        Stopping::Stopped(Interval { after, upto: self.position.revision })
    }

    fn passed(&self, seen: &[u8]) -> bool {
        Position::decode(seen).is_ok_and(|seen| self.position.revision >= seen.revision)
    }
}

fn push(out: &mut BatchBuilder, change: &DocumentChange) -> Result<()> {
    let operation = match (change.deleted, change.created) {
        (true, _) => Operation::Delete,
        (false, true) => Operation::Insert,
        (false, false) => Operation::Update,
    };
    let key = super::chunk::key_of(&change.key)?;
    let document = change.document.as_ref();
    out.push(&Draft {
        operation,
        collection: &change.collection,
        key: Key::as_bytes(&key),
        document: document.map(|document| (&document.dictionary[..], &document.value[..])),
        before: None,
        committed_ms: change.written_ms,
    });
    Ok(())
}
