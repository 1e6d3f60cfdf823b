//! Does errands between two reads of the stream: says when the stream has caught up with the source,
//! appends repairs (adr/0025), and has a rewind take its steps.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use tidegate_connectors::error::Result;
use tidegate_connectors::kit::{OwnedTask, unfinished};
use tidegate_connectors::sinks::key_hash;
use tidegate_connectors::sources::{ChangeStream, Source};
use tidegate_proto::v1::{ChangeBatch, Letter, Repairs};
use tidegate_proto::{BatchBuilder, Codec, Epoch, Frame, Sequence, Stamp};
use tokio::time::Instant;

use crate::capture::letters::append;
use crate::capture::merge::Merge;
use crate::capture::rewind::Rewinder;
use crate::log::spool::ShardLog;
use crate::roles::errands::Errand;
use crate::roles::exports::Job;
use crate::roles::{Context, ShardLocks};

/// The longest read of an idle stream while an errand is open, and for a while after one.
const OPEN_WAIT: Duration = Duration::from_millis(20);
const RECENT_WAIT: Duration = Duration::from_millis(200);
const RECENT: Duration = Duration::from_secs(60);
/// How much of the log is searched in one step: more than a read of the stream appends.
const SEARCH_BYTES: usize = 4 << 20;

pub(super) struct Errands {
    locks: Arc<ShardLocks>,
    log: Arc<ShardLog>,
    epoch: Epoch,
    /// That of the stream: what another has seen may mean nothing to it.
    source: Arc<dyn Source>,
    rewinder: Rewinder,
    open: Vec<(Errand, Stage)>,
    last: Option<Instant>,
}

enum Stage {
    New,
    /// For how far the source is.
    Asking(OwnedTask<Result<Bytes>>),
    /// Until the stream has passed that.
    Following(Bytes),
    /// For changes of the keys to repair.
    Searching(Box<Search>),
    /// Until the changes that a history lacks are appended.
    Refilling,
    Done,
}

struct Search {
    sink: String,
    repairs: ChangeBatch,
    /// The keys that have not changed up to `after`.
    unchanged: HashSet<[u8; 16]>,
    after: Sequence,
}

impl Errands {
    pub(super) fn new(context: &Context, log: Arc<ShardLog>, epoch: Epoch, job: &Job) -> Self {
        let (locks, source) = (Arc::clone(&context.alone), Arc::clone(&job.source));
        let rewinder = Rewinder::new(context.control.clone(), Arc::clone(&log), epoch);
        Self { locks, log, epoch, source, rewinder, open: Vec::new(), last: None }
    }

    /// Call this when all that the stream has returned is in the log. Returns how long the next read
    /// may wait.
    pub(super) fn step(
        &mut self,
        merge: &mut Merge,
        stream: &dyn ChangeStream,
    ) -> Result<Duration> {
        let new = self.locks.errands.take(self.log.shard()).into_iter().map(|it| (it, Stage::New));
        let all = std::mem::take(&mut self.open).into_iter().chain(new);
        for (errand, stage) in all.filter(|(it, _)| !it.answer.is_closed()) {
            self.last = Some(Instant::now());
            // Only an append that fails is the reader's own failure.
            match self.advance(&errand, stage, stream) {
                Err(error) => drop(errand.answer.send(Err(error))),
                Ok(Stage::Searching(search)) if search.after >= merge.last() => {
                    append(merge, self.letters(&search, merge.last())?.into_iter())?;
                    drop(errand.answer.send(Ok((self.epoch, merge.last()))));
                }
                Ok(Stage::Refilling)
                    if self.rewinder.refill(merge, errand.request.refill.as_ref())? =>
                {
                    drop(errand.answer.send(Ok((self.epoch, merge.last()))));
                }
                Ok(Stage::Done) => drop(errand.answer.send(Ok((self.epoch, merge.last())))),
                Ok(stage) => self.open.push((errand, stage)),
            }
        }
        let rewinding = self.rewinder.step(merge)?;
        Ok(rewinding.min(match self.last {
            _ if !self.open.is_empty() => OPEN_WAIT,
            Some(last) if last.elapsed() < RECENT => RECENT_WAIT,
            Some(_) | None => Duration::MAX,
        }))
    }

    fn advance(&self, errand: &Errand, stage: Stage, stream: &dyn ChangeStream) -> Result<Stage> {
        Ok(match stage {
            Stage::New if errand.request.catch_up => {
                let source = Arc::clone(&self.source);
                Stage::Asking(OwnedTask::spawn(async move { source.seen_now().await }))
            }
            Stage::Asking(mut task) => match (&mut task).now_or_never() {
                Some(seen) => Stage::Following(seen.map_err(|_| unfinished("the source"))??),
                None => Stage::Asking(task),
            },
            Stage::Following(seen) if !stream.passed(&seen) => Stage::Following(seen),
            Stage::New | Stage::Following(_) => match &errand.request.repairs {
                Some(repairs) => Stage::Searching(Search::new(repairs)?.into()),
                None if errand.request.refill.is_some() => Stage::Refilling,
                None => Stage::Done,
            },
            Stage::Searching(mut search) => {
                search.advance(&self.log)?;
                Stage::Searching(search)
            }
            Stage::Refilling | Stage::Done => stage,
        })
    }

    /// Each under the sequence that it gets after `last`, by which it is known if a sink parks it.
    fn letters(&self, search: &Search, mut last: Sequence) -> Result<Vec<Letter>> {
        let (repairs, mut letters) = (&search.repairs, Vec::new());
        for change in &repairs.changes {
            if !search.unchanged.contains(&key_hash(repairs.collection(change)?, &change.key)) {
                continue;
            }
            let mut out = BatchBuilder::default();
            repairs.copy_to(change, &mut out)?;
            out.name_transform(&repairs.transform);
            last = last.next();
            let stamp = Stamp { epoch: self.epoch, first: last, ..Stamp::default() };
            let frame = out.encode(stamp, Codec::None).bytes().clone();
            letters.push(Letter {
                sink: search.sink.clone(),
                frame,
                repair: true,
                ..Letter::default()
            });
        }
        Ok(letters)
    }
}

impl Search {
    fn new(Repairs { sink, after, frame }: &Repairs) -> Result<Self> {
        let repairs = Frame::parse(frame.clone())?.decode()?;
        let unchanged = keys_of(&repairs).collect::<Result<_>>()?;
        Ok(Self { sink: sink.clone(), repairs, unchanged, after: Sequence(*after) })
    }

    fn advance(&mut self, log: &ShardLog) -> Result<()> {
        for frame in log.read_appended(self.after, SEARCH_BYTES)? {
            let known = self.after.next().0.saturating_sub(frame.first().0);
            for key in keys_of(&frame.decode()?).skip(known.try_into().unwrap_or(usize::MAX)) {
                self.unchanged.remove(&key?);
            }
            self.after = frame.last();
        }
        Ok(())
    }
}

fn keys_of(batch: &ChangeBatch) -> impl Iterator<Item = Result<[u8; 16]>> {
    batch.changes.iter().map(|change| Ok(key_hash(batch.collection(change)?, &change.key)))
}
