//! Merges the stream shards of a table into one stream; each keeps its order.

mod losses;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use aws_sdk_dynamodbstreams::types::Record;
use bytes::Bytes;
use tidegate_proto::BatchBuilder;
use tidegate_proto::v1::GapKind;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout_at};
use tonic::async_trait;

use super::client::{Client, Fetched, Listing};
use super::config::DynamodbConfig;
use super::lineage::{Lineage, ListedShard, RETENTION_MS, ShardPosition, loss};
use super::listing::ListingSchedule;
use super::page_clock::PageClock;
use super::poller::{PollResult, Poller, poll};
use super::position_codec::{Descriptor, Position, created_ms};
use super::problem::Problem;
use super::record;
use super::table::Table;
use crate::error::{Error, ErrorKind, Result};
use crate::sources::{ChangeStream, Loss, Read};

/// Polls in progress, or finished but not processed yet: at most 1 MB each.
const POLLS_MAX: usize = 16;
/// How long DynamoDB keeps records.
pub(super) const RETENTION: Duration = Duration::from_millis(RETENTION_MS.unsigned_abs());
/// By how much the recorded progress of an idle shard may lag behind.
const CONFIRM_MS: i64 = 10 * 60_000;
/// Pause before a shard that was not found, or was trimmed, is polled again.
const MISSING: Duration = Duration::from_millis(500);

/// Reads all stream shards whose parents have been read, in parallel.
///
/// [`Lineage`] decides what may be read, [`Poller`] and [`ListingSchedule`] decide when. Tasks only
/// wait for the network; dropping the stream ends them.
pub(super) struct DynamodbStream {
    client: Client,
    config: Arc<DynamodbConfig>,
    page_clock: Arc<PageClock>,
    descriptor: Descriptor,
    position: Position,
    pollers: BTreeMap<String, Poller>,
    schedule: ListingSchedule,
    tasks: JoinSet<TaskResult>,
    losses: Vec<Loss>,
    /// The position has moved since it was last returned.
    moved: bool,
    /// An error that occurred after changes that must be returned first.
    failed: Option<Error>,
    /// No record is returned that this has not read.
    end: Option<Lineage>,
}

enum TaskResult {
    Polled(PollResult),
    Listed(Result<Listing, Problem>),
}

impl DynamodbStream {
    pub(super) fn new(
        client: Client,
        config: Arc<DynamodbConfig>,
        page_clock: Arc<PageClock>,
        descriptor: Descriptor,
        position: Position,
    ) -> Self {
        Self {
            client,
            config,
            page_clock,
            descriptor,
            position,
            pollers: BTreeMap::new(),
            schedule: ListingSchedule::new(Instant::now()),
            tasks: JoinSet::new(),
            losses: Vec::new(),
            moved: false,
            failed: None,
            end: None,
        }
    }

    /// Processes results until `out` is full; waits only for the first change.
    async fn collect(
        &mut self,
        out: &mut BatchBuilder,
        bytes_max: usize,
        wait: Duration,
    ) -> Result<()> {
        let (before, deadline) = (out.len(), Instant::now() + wait);
        while out.bytes() < bytes_max {
            let next = self.launch();
            let done = if out.len() > before {
                self.tasks.try_join_next()
            } else {
                let until = next.map_or(deadline, |next| next.min(deadline));
                self.join(until).await
            };
            match done {
                Some(Ok(done)) => self.take(done, out).await?,
                Some(Err(error)) => {
                    let why = "a task that reads a stream shard ended early";
                    return Err(Error::new(ErrorKind::Unknown, why).because(error));
                }
                None if out.len() > before || Instant::now() >= deadline => return Ok(()),
                None => {}
            }
        }
        Ok(())
    }

    async fn join(&mut self, until: Instant) -> Option<Result<TaskResult, tokio::task::JoinError>> {
        if self.tasks.is_empty() {
            sleep_until(until).await;
            return None;
        }
        timeout_at(until, self.tasks.join_next()).await.ok().flatten()
    }

    /// Starts everything that is due; returns when the next thing will be.
    fn launch(&mut self) -> Option<Instant> {
        let (now, wanted_ms) = (Instant::now(), self.page_clock.wanted_ms());
        if self.schedule.due().is_some_and(|due| due <= now) {
            self.schedule.begin();
            let (client, stream) = (self.client.clone(), self.position.stream.clone());
            self.tasks.spawn(async move { TaskResult::Listed(client.list(&stream).await) });
        }
        let mut waiting: Vec<(Instant, String)> = Vec::new();
        let lineage = &self.position.lineage;
        let is_open = |id| self.end.as_ref().is_none_or(|end| !lineage.has_reached_in(id, end));
        for (id, _) in lineage.readable().filter(|(id, _)| is_open(id)) {
            let known = self.pollers.get(id);
            let due = known.map_or(Some(now), |poller| poller.due(wanted_ms));
            waiting.extend(due.map(|due| (due, id.to_owned())));
        }
        // The longest waiting go first, so that none starves.
        waiting.sort();
        let mut later = waiting.into_iter().peekable();
        while self.tasks.len() < POLLS_MAX
            && let Some((_, id)) = later.next_if(|(due, _)| *due <= now)
        {
            self.start_poll(id);
        }
        let next_poll = later.find(|(due, _)| *due > now).map(|(due, _)| due);
        next_poll.into_iter().chain(self.schedule.due()).min()
    }

    fn start_poll(&mut self, shard: String) {
        let Some(position) = self.position.lineage.position(&shard) else { return };
        let poller = self.pollers.entry(shard.clone()).or_insert_with(Poller::new);
        let (position, iterator) = (poller.opens_at(position), poller.begin());
        let (client, stream) = (self.client.clone(), self.position.stream.clone());
        let (started_ms, opened) = (self.page_clock.now_ms(), iterator.is_none());
        self.tasks.spawn(async move {
            let outcome = poll(&client, &stream, &shard, &position, iterator).await;
            TaskResult::Polled(PollResult { shard, started_ms, opened, outcome })
        });
    }

    async fn take(&mut self, done: TaskResult, out: &mut BatchBuilder) -> Result<()> {
        match done {
            TaskResult::Polled(result) => self.take_poll(result, out),
            TaskResult::Listed(Ok(Listing::Enabled(shards))) => self.apply_listing(&shards),
            TaskResult::Listed(Ok(Listing::Disabled(shards))) => {
                self.apply_listing(&shards)?;
                let drained = self.position.lineage.unfinished().next().is_none();
                if drained { self.change_streams().await } else { Ok(()) }
            }
            TaskResult::Listed(Ok(Listing::Missing)) => {
                self.schedule.failed(Instant::now());
                self.change_streams().await
            }
            TaskResult::Listed(Err(problem)) => {
                let too_often = self.schedule.failed(Instant::now());
                let passes = problem.kind() == ErrorKind::Unavailable && !too_often;
                if passes { Ok(()) } else { Err(problem.into()) }
            }
        }
    }

    fn take_poll(&mut self, result: PollResult, out: &mut BatchBuilder) -> Result<()> {
        let shard = result.shard.as_str();
        let Some(position) = self.position.lineage.position(shard).cloned() else {
            // A listing has removed it meanwhile.
            return Ok(());
        };
        let Some(poller) = self.pollers.get_mut(shard) else { return Ok(()) };
        match result.outcome {
            Ok(Fetched::Page { mut records, next }) => {
                if result.opened {
                    self.check_retention(shard, &position);
                }
                let count = records.len();
                records.retain(|it| {
                    self.end.as_ref().is_none_or(|end| record::is_read(it, shard, end))
                });
                let is_whole = records.len() == count;
                let newest_ms = self.take_records(shard, records, out)?;
                // A shard whose page was cut is at the end, and is not polled again.
                if is_whole {
                    self.continue_with(shard, next, count);
                }
                self.note_progress(shard, result.started_ms, count, newest_ms);
            }
            Ok(Fetched::Expired) => poller.reopen(Duration::ZERO),
            Ok(Fetched::Missing) => {
                let gone = poller.missed(MISSING);
                self.schedule.hurry(Instant::now());
                // A shard without a child may be too new to be found.
                if gone && self.position.lineage.has_child(shard) {
                    self.give_up(shard, &position);
                }
            }
            Ok(Fetched::Trimmed) => {
                let again = poller.missed(MISSING);
                self.trimmed(shard, &position, again);
            }
            Err(problem) => poller.failed(problem)?,
        }
        Ok(())
    }

    /// `shard` has been read completely: its children are next.
    fn finish(&mut self, shard: &str) {
        self.position.lineage.advance(shard, ShardPosition::Finished);
        self.moved = true;
        self.pollers.remove(shard);
        self.schedule.ended(shard, Instant::now());
    }

    /// Pushes the records of a page, up to the first one that cannot be decoded. Returns when the
    /// newest one was created, if any was new.
    fn take_records(
        &mut self,
        shard: &str,
        records: Vec<Record>,
        out: &mut BatchBuilder,
    ) -> Result<Option<i64>> {
        let mut newest_ms = None;
        for record in records {
            let position = self.position.lineage.position(shard);
            let since_ms = position.and_then(ShardPosition::since_ms).unwrap_or(0);
            let last = match position {
                Some(ShardPosition::After { last, .. }) => Some(last),
                _ => None,
            };
            let collection = &self.config.table;
            let pushed = record::push(record, last, &self.descriptor, collection, out)?;
            if let Some(pushed) = pushed {
                newest_ms = Some(pushed.committed_ms);
                let read = ShardPosition::After { last: pushed.sequence, since_ms };
                self.position.lineage.advance(shard, read);
                self.moved = true;
            }
        }
        Ok(newest_ms)
    }

    /// A page was processed completely: the shard has ended, or is polled again.
    fn continue_with(&mut self, shard: &str, next: Option<String>, count: usize) {
        let Some(next) = next else {
            self.finish(shard);
            return;
        };
        let closed = self.position.lineage.is_closed(shard);
        let pause_max = Duration::from_millis(self.config.poll_ms);
        if let Some(poller) = self.pollers.get_mut(shard) {
            poller.page(next, count, pause_max);
            if closed && count == 0 {
                poller.near_end();
            }
        }
    }

    /// Notes how far a page has advanced the shard. The position records it if the page had new
    /// records, and otherwise only now and then.
    fn note_progress(
        &mut self,
        shard: &str,
        started_ms: i64,
        records: usize,
        newest_ms: Option<i64>,
    ) {
        let Some(position) = self.position.lineage.position(shard) else { return };
        let Some(poller) = self.pollers.get_mut(shard) else { return };
        let oldest_ms = created_ms(shard).unwrap_or(i64::MIN).max(started_ms - RETENTION_MS);
        poller.advance(oldest_ms, started_ms, records, newest_ms);
        let read_ms = poller.caught_up_ms().saturating_add(self.client.ahead_ms());
        let noted_ms = position.since_ms().unwrap_or(0);
        let due = newest_ms.is_some() || read_ms.saturating_sub(noted_ms) > CONFIRM_MS;
        if due && read_ms > noted_ms {
            let position = position.read_until(read_ms);
            self.position.lineage.advance(shard, position);
            self.moved = true;
        }
    }

    fn apply_listing(&mut self, listing: &[ListedShard]) -> Result<()> {
        let now_ms = self.client.now_ms(&self.page_clock);
        let lineage = &mut self.position.lineage;
        if !lineage.losses(listing).is_empty() && !self.schedule.confirms_loss(Instant::now()) {
            return Ok(());
        }
        let before = lineage.positions().clone();
        self.losses.extend(lineage.apply_listing(listing, now_ms)?);
        self.moved |= before != *lineage.positions();
        self.pollers.retain(|id, _| lineage.position(id).is_some());
        self.schedule.accepted(Instant::now(), |id| lineage.has_child(id));
        Ok(())
    }

    /// The stream was turned off and read to its end, or no longer exists: continues with the one
    /// that replaced it, if there is one.
    async fn change_streams(&mut self) -> Result<()> {
        let found = Box::pin(Table::find(&self.client, &self.config)).await;
        // Whoever turned it off, or deleted the table, may be about to restore it.
        let table = found.map_err(Problem::temporary)?;
        self.descriptor.check_key(&table.descriptor)?;
        let (old, new) = (self.position.stream.clone(), table.descriptor.stream.clone());
        let listing = self.client.list(&new).await?;
        let (true, Listing::Enabled(shards)) = (old != new, listing) else {
            return Err(Problem::stream_changing(&self.config.table).into());
        };
        let detail = format!("stream {old} was replaced by {new}");
        self.losses.push(loss(GapKind::Recreated, detail));
        let lineage = Lineage::whole(&shards, self.client.now_ms(&self.page_clock));
        self.position = Position { stream: new, lineage };
        self.descriptor = table.descriptor;
        self.pollers.clear();
        self.schedule = ListingSchedule::new(Instant::now());
        self.moved = true;
        Ok(())
    }
}

#[async_trait]
impl ChangeStream for DynamodbStream {
    async fn read(
        &mut self,
        out: &mut BatchBuilder,
        bytes_max: usize,
        wait: Duration,
    ) -> Result<Read> {
        if let Some(error) = self.failed.take() {
            return Err(error);
        }
        if let Err(error) = self.collect(out, bytes_max, wait).await {
            if !self.moved && self.losses.is_empty() {
                return Err(error);
            }
            self.failed = Some(error);
        }
        let moved = std::mem::take(&mut self.moved);
        let position = if moved { self.position.encode() } else { Bytes::new() };
        Ok(Read { position, ended: false, losses: std::mem::take(&mut self.losses) })
    }

    fn end_at(&mut self, position: &[u8]) -> Result<()> {
        self.end = Some(Position::decode(position)?.lineage);
        Ok(())
    }

    fn passed(&self, seen: &[u8]) -> bool {
        let Some(read_ms) = PageClock::read_stamp(seen) else { return false };
        let mut unfinished = self.position.lineage.unfinished();
        let caught_up =
            |id| self.pollers.get(id).is_some_and(|known| known.has_read_until(read_ms));
        self.schedule.knows_children() && unfinished.all(|(id, _)| caught_up(id))
    }

    fn kept_until_ms(&self) -> Option<i64> {
        let unfinished = self.position.lineage.unfinished();
        let read_ms = unfinished.map(|(_, position)| position.since_ms()).min().flatten();
        read_ms.map(|ms| ms.saturating_add(RETENTION_MS).saturating_sub(self.client.ahead_ms()))
    }
}
