//! The events of the [watcher](super::watcher) as changes, positions and losses.

use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use tidegate_proto::BatchBuilder;
use tidegate_proto::v1::{GapKind, Interval, Operation};
use tokio::sync::{mpsc, watch};
use tonic::async_trait;

use super::client::{Client, Hello};
use super::errors::EVENT_MISSING;
use super::event::Event;
use super::lookup::Pending;
use super::oplog::{self, Oplog};
use super::output::Output;
use super::pipeline::Pipeline;
use super::position::Position;
use super::reply::{milliseconds, timestamp};
use super::selection::Selection;
use super::watcher::{Portion, Watcher, ended};
use super::{Mongodb, ReadTime};
use crate::bson::{Document, Malformed};
use crate::error::{Error, ErrorKind, Result};
use crate::kit::OwnedTask;
use crate::sources::{ChangeStream, Loss, Read, Stop, Stopping};

pub(super) struct Stream {
    selection: Arc<Selection>,
    read_time: Arc<ReadTime>,
    position: Position,
    /// All events up to this cluster time were returned.
    passed: u64,
    /// What is left of the last portion.
    current: Option<Portion>,
    portions: mpsc::Receiver<Result<Portion>>,
    /// Those of the last read, each with its collection.
    losses: Vec<(Loss, String)>,
    oplog: watch::Receiver<Option<Oplog>>,
    /// The BSON of the last change's namespace, and its name if it is selected.
    collection: (Vec<u8>, Option<String>),
    output: Output,
    stop: Option<Stop>,
    has_stopped: bool,
    /// No later event is returned.
    end: Option<Position>,
    /// How far the server's clock is ahead of ours.
    ahead_ms: i64,
    _tasks: [OwnedTask<()>; 2],
}

pub(super) async fn open(
    source: &Mongodb,
    mut client: Client,
    position: Position,
) -> Result<Stream> {
    let (best, now) = Pipeline::probe(&client, &source.selection).await?;
    let mut oplog = Oplog::read(&client).await?;
    let is_short = |oplog: Oplog| oplog.oldest > position.reached + 1;
    if oplog.is_some_and(is_short) && client.turn_to_primary() {
        oplog = Oplog::read(&client).await?;
    }
    // A replica set that was created anew would take the token of an idle stream without complaint.
    if oplog.is_some_and(is_short) {
        let why =
            "the oplog begins after the position; keep it for longer, with replSetResizeOplog";
        return Err(Error::new(ErrorKind::Gone, why));
    }
    source.read_time.raise(now.reached.max(position.reached));
    let (measured, oplog) = watch::channel(oplog);
    let measuring = OwnedTask::spawn(oplog::measure(client.clone(), measured));
    let ((sender, portions), selection) = (mpsc::channel(1), Arc::clone(&source.selection));
    let Hello { is_sharded, ahead_ms, .. } = client.hello().await?;
    let watcher = Watcher {
        client,
        selection,
        best,
        is_sharded,
        position: position.clone(),
        portions: sender,
    };
    Ok(Stream {
        selection: Arc::clone(&source.selection),
        read_time: Arc::clone(&source.read_time),
        passed: 0,
        position,
        current: None,
        portions,
        losses: Vec::new(),
        oplog,
        collection: (Vec::new(), None),
        output: Output::default(),
        stop: None,
        has_stopped: false,
        end: None,
        ahead_ms,
        _tasks: [measuring, OwnedTask::spawn(watcher.run())],
    })
}

impl Stream {
    /// Leaves in `current` what `out` has no room for.
    fn take(
        &mut self,
        mut portion: Portion,
        out: &mut BatchBuilder,
        bytes_max: usize,
    ) -> Result<()> {
        let time = self.position.reached;
        if let Some(code) = portion.refused.take() {
            let what = format!("MongoDB refused the resume token with error {code}");
            let mut loss = loss(GapKind::Reread, &what, time);
            // An event that was exported and is missing now belongs to another history, such as that
            // before a backup was restored.
            if code != EVENT_MISSING {
                loss.mended =
                    "the stream went on from its cluster time, which the oplog still had".into();
            }
            self.losses.push((loss, String::new()));
        }
        let selection = self.selection.fingerprint();
        if std::mem::replace(&mut self.position.selection, selection) != selection {
            let what = format!("`collections` or `exclude` have changed, to {selection:08x}");
            self.losses.push((loss(GapKind::Reread, &what, time), String::new()));
        }
        let (mut last, mut previous) = (None, self.position.reached);
        while let Some(pending) = portion.events.as_slice().first()
            && self.losses.is_empty()
            && !Output::is_full(out, bytes_max)
            && !self.ends_before(pending)?
            && !self.stops_before(pending, &mut previous)?
            && self.push(pending, out)?
        {
            last = portion.events.next();
        }
        if let Some(last) = last {
            self.position.advance(Event::parse(&last.event)?.token)?;
        }
        let is_idle = portion.is_idle;
        let is_over = |stop: Stop| portion.at_ms + self.ahead_ms >= stop.at_ms;
        self.has_stopped |= is_idle && self.stop.is_some_and(is_over);
        if portion.events.len() > 0 {
            self.current = Some(portion);
        } else if let Some(token) = &portion.token {
            self.position.advance(token)?;
        }
        // The events of a transaction have the same time.
        self.passed = self.passed.max(self.position.reached.saturating_sub(u64::from(!is_idle)));
        self.read_time.raise(self.passed);
        Ok(())
    }

    /// If it does, no event lies between the last one and the end, so the position moves there.
    fn ends_before(&mut self, pending: &Pending) -> Result<bool> {
        let Some(end) = &self.end else { return Ok(false) };
        let is_later = end.is_before(Event::parse(&pending.event)?.token)?;
        if is_later {
            self.position.advance(&end.token)?;
        }
        Ok(is_later)
    }

    /// `previous` is the cluster time of the event before: the events of a transaction share theirs.
    fn stops_before(&mut self, pending: &Pending, previous: &mut u64) -> Result<bool> {
        if let Some(stop) = self.stop {
            let Event { cluster_time, wall_ms, .. } = Event::parse(&pending.event)?;
            let is_later = wall_ms.unwrap_or_else(|| milliseconds(cluster_time)) >= stop.at_ms;
            self.has_stopped |= is_later && cluster_time != *previous;
            *previous = cluster_time;
        }
        Ok(self.has_stopped)
    }

    /// Returns `false` if the event needs a read of its own.
    fn push(&mut self, pending: &Pending, out: &mut BatchBuilder) -> Result<bool> {
        let event = Event::parse(&pending.event)?;
        let operation = match event.operation {
            "insert" => Operation::Insert,
            "update" | "replace" => Operation::Update,
            "delete" => Operation::Delete,
            // The mark of a gap precedes all changes of its read.
            _ if !out.is_empty() => return Ok(false),
            _ => return self.note(&event).map(|()| true),
        };
        let namespace = event.namespace.ok_or(Malformed)?.bytes();
        if self.collection.0 != namespace {
            self.collection =
                (namespace.to_vec(), event.collection(&self.selection).map(Into::into));
        }
        let Some(name) = &self.collection.1 else { return Ok(true) };
        let found = pending.found.as_deref().map(Document::new).transpose()?;
        // A document that was not found is gone since, as a later event will say.
        if operation == Operation::Delete || event.document.or(found).is_some() {
            self.output.change(name, (operation, &event), found, out)?;
        }
        Ok(true)
    }

    /// Documents come and go without events if their collection is dropped or renamed.
    fn note(&mut self, event: &Event<'_>) -> Result<()> {
        let what = match event.operation {
            "drop" => "was dropped",
            "rename" => "was renamed",
            // Each collection was dropped by an event of its own.
            "dropDatabase" | "invalidate" => return Ok(()),
            other => {
                let why = format!("MongoDB sends an event of the type {other:?}; upgrade Tidegate");
                return Err(Error::new(ErrorKind::Config, why));
            }
        };
        for (name, kind, what) in [
            (event.collection(&self.selection), GapKind::Vanished, what),
            (event.renamed_to(&self.selection), GapKind::Recreated, "got another's documents"),
        ] {
            let Some(name) = name else { continue };
            let what = format!("the collection {name} {what}");
            self.losses.push((loss(kind, &what, event.cluster_time), name.into_owned()));
        }
        Ok(())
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
        self.losses.clear();
        let portion = match self.current.take() {
            Some(portion) => portion,
            None => match tokio::time::timeout(wait, self.portions.recv()).await {
                Ok(portion) => portion.ok_or_else(ended)??,
                Err(_) => return Ok(Read::default()),
            },
        };
        self.take(portion, out, bytes_max)?;
        let losses = self.losses.iter().map(|(loss, _)| loss.clone()).collect();
        Ok(Read { position: self.position.encode_to_vec().into(), ended: false, losses })
    }

    fn passed(&self, seen: &[u8]) -> bool {
        seen <= &self.passed.to_be_bytes()[..]
    }

    fn end_at(&mut self, position: &[u8]) -> Result<()> {
        self.end = Some(Position::parse(position)?);
        Ok(())
    }

    fn stop_at(&mut self, stop: Option<Stop>) {
        (self.stop, self.has_stopped) = (stop, false);
    }

    fn stopping(&self) -> Stopping {
        let time = self.position.reached;
        let was_past = self.stop.is_some_and(|stop| stop.newest_ms >= stop.at_ms);
        match self.has_stopped {
            true => Stopping::Stopped(Interval {
                after: if was_past { u64::MAX } else { time },
                upto: time,
            }),
            false => Stopping::Pending,
        }
    }

    fn collection_of(&self, loss: &Loss) -> String {
        let known = self.losses.iter().find(|(known, _)| known == loss);
        known.map(|(_, collection)| collection.clone()).unwrap_or_default()
    }

    fn kept_until_ms(&self) -> Option<i64> {
        self.oplog.borrow().map(|oplog| oplog.kept_until_ms(self.position.reached))
    }
}

fn loss(kind: GapKind, what: &str, time: u64) -> Loss {
    let at = timestamp(time);
    let detail = format!("{what}, at cluster time {}.{}", at.time, at.increment);
    Loss { kind, detail, mended: String::new() }
}
