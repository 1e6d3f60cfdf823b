//! The changes of one key in the spool, and its rows in each sink.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use tidegate_connectors::error::Result;
use tidegate_connectors::sinks::{Content, FoundRow, key_hash};
use tidegate_proto::v1::{
    Change, ChangeBatch, Export, Letter, Shard, TraceKeyResponse, TracedChange, TracedRow,
};
use tidegate_proto::{Frame, is_sampled};
use tidegate_raft_store::State;

use super::search::{self, SinkSearch};
use crate::roles::Context;
use crate::roles::erased::ErasedKeys;

pub(crate) struct Trace {
    pub(crate) context: Context,
    pub(crate) export: Export,
    /// Empty for all.
    pub(crate) collection: String,
    /// Encoded: all that the caller may mean.
    pub(crate) keys: Vec<Bytes>,
    /// Of changes and of rows, the newest so many are kept.
    pub(crate) limit: usize,
}

/// What is found in one shard.
struct Changes {
    trace: Arc<Trace>,
    position: Bytes,
    newest: VecDeque<TracedChange>,
    total: u64,
}

impl Trace {
    /// The answer for the spool, then for each sink. Nothing is read until it is asked for.
    pub(crate) fn answers(self, spool_only: bool) -> impl Stream<Item = TraceKeyResponse> {
        let sinks = self.export.sinks.iter().map(|it| it.name.clone()).filter(|_| !spool_only);
        let (places, trace) =
            (Vec::from_iter([String::new()].into_iter().chain(sinks)), Arc::new(self));
        futures::stream::iter(places).then(move |sink| Arc::clone(&trace).answer(sink))
    }

    async fn answer(self: Arc<Self>, sink: String) -> TraceKeyResponse {
        let found = if sink.is_empty() { self.spool().await } else { self.sink(&sink).await };
        let failed = |error: tidegate_connectors::error::Error| TraceKeyResponse {
            error: error.to_string(),
            ..TraceKeyResponse::default()
        };
        TraceKeyResponse { sink, ..found.unwrap_or_else(failed) }
    }

    async fn spool(self: &Arc<Self>) -> Result<TraceKeyResponse> {
        let (control, mut all) = (&self.context.control, TraceKeyResponse::default());
        for shard in control.read(|state| self.shards(state)) {
            let none = Changes {
                trace: Arc::clone(self),
                position: Bytes::new(),
                newest: VecDeque::new(),
                total: 0,
            };
            let end = (shard.id.unwrap_or_default(), shard.last_captured());
            let mut found = search::spool(&self.context, end, none, Changes::note).await?;
            control
                .read(|state| found.newest.iter_mut().for_each(|it| complete(state, &shard, it)));
            all.changes.extend(found.newest);
            all.total += found.total;
        }
        all.changes.sort_by_key(|it| it.captured_ms);
        all.changes.drain(..all.changes.len().saturating_sub(self.limit));
        all.erasures = control.read(|state| self.erasures(state));
        Ok(all)
    }

    async fn sink(&self, sink: &str) -> Result<TraceKeyResponse> {
        let (keys, shards) =
            (self.keys.clone(), self.context.control.read(|state| self.shards(state)));
        let search = SinkSearch {
            export: &self.export,
            sink,
            collection: &self.collection,
            keys: keys.clone(),
        };
        let pick = move |row: FoundRow<'_>| {
            keys.iter().find(|key| **key == row.key)?;
            let shard = row.change.and_then(|(index, _)| shards.get(index as usize));
            let traced = TracedRow {
                collection: row.collection.to_owned(),
                shard: shard.map_or("", Shard::name).to_owned(),
                sequence: row.change.map_or(0, |(_, sequence)| sequence),
                deleted: row.content == Content::Absent,
                commit: row.commit.to_string(),
            };
            Some(((row.arrival, row.change), traced))
        };
        let mut found = search.run(&self.context, pick).await?;
        found.sort_by_key(|(order, _)| *order);
        let (total, older) = (found.len() as u64, found.len().saturating_sub(self.limit));
        let rows = found.into_iter().skip(older).map(|(_, row)| row).collect();
        Ok(TraceKeyResponse { rows, total, ..TraceKeyResponse::default() })
    }

    fn shards(&self, state: &State) -> Vec<Shard> {
        state.shards_of(self.export.id).cloned().collect()
    }

    fn erasures(&self, state: &State) -> Vec<u64> {
        let erased =
            ErasedKeys::new(state.erasures_of(self.export.id).filter(|it| it.refused.is_empty()));
        let collections = BTreeSet::from_iter(erased.erasures.iter().map(|it| &it.collection));
        let collections = collections
            .into_iter()
            .filter(|it| self.collection.is_empty() || **it == self.collection);
        let hashes = collections.flat_map(|it| self.keys.iter().map(move |key| key_hash(it, key)));
        BTreeSet::from_iter(hashes.flat_map(|it| erased.naming(&it)).map(|it| it.number))
            .into_iter()
            .collect()
    }
}

impl Changes {
    fn note(&mut self, frame: &Frame) -> Result<()> {
        let batch = frame.decode()?;
        if let Some(progress) = batch.progress.as_ref().filter(|it| !it.stream.is_empty()) {
            self.position = Bytes::copy_from_slice(&progress.stream);
        }
        for (sequence, change) in (frame.first().0..).zip(&batch.changes) {
            let traced = match change.letter() {
                Some(letter) => self.letter(letter)?,
                None => self.traced(&batch, change, &batch.lane)?,
            };
            let Some(traced) = traced else { continue };
            let (epoch, position) = (frame.epoch().0, self.position.clone());
            self.newest.push_back(TracedChange {
                sequence,
                epoch,
                position,
                captured_ms: batch.captured_ms,
                ..traced
            });
            self.newest.drain(..self.newest.len().saturating_sub(self.trace.limit));
            self.total += 1;
        }
        Ok(())
    }

    /// `None` also for a copy that only keeps a dead letter in the spool.
    fn letter(&self, letter: &Letter) -> Result<Option<TracedChange>> {
        let causes =
            [(letter.repair, "repair"), (letter.rewind != 0, "rewind"), (letter.replay, "replay")];
        let Some((_, cause)) = causes.into_iter().find(|(is, _)| *is) else { return Ok(None) };
        let batch = Frame::parse(letter.frame.clone())?.decode()?;
        let sinks = std::slice::from_ref(&letter.sink);
        let traced = batch.changes.first().map(|it| self.traced(&batch, it, sinks)).transpose()?;
        Ok(traced.flatten().map(|it| TracedChange { cause: cause.to_owned(), ..it }))
    }

    /// `only` has the sinks that are to get it, unless all are.
    fn traced(
        &self,
        batch: &ChangeBatch,
        change: &Change,
        only: &[String],
    ) -> Result<Option<TracedChange>> {
        let Trace { export, keys, collection: wanted, .. } = &*self.trace;
        if !change.operation().is_of_key() || !keys.contains(&change.key) {
            return Ok(None);
        }
        let collection = batch.collection(change)?;
        let gets = |sink: &&String| {
            (only.is_empty() || only.contains(sink))
                && is_sampled(&change.key, export.percent(sink))
        };
        let sinks = export.sinks.iter().map(|it| &it.name).filter(gets);
        Ok((wanted.is_empty() || wanted == collection).then(|| TracedChange {
            collection: collection.to_owned(),
            operation: change.operation,
            committed_ms: change.committed_ms,
            transform: batch.transform.clone(),
            schema: batch.schema_version(change).unwrap_or(0),
            cause: if only.is_empty() { "" } else { "fill" }.to_owned(),
            sinks: sinks.map(|sink| (sink.clone(), String::new())).collect(),
            ..TracedChange::default()
        }))
    }
}

/// Adds what the cluster knows of a change.
fn complete(state: &State, shard: &Shard, change: &mut TracedChange) {
    let (id, sequence) = (shard.id.unwrap_or_default(), change.sequence);
    let mut windows = state.windows_of(id.export_id).filter_map(|it| it.window.as_ref());
    let window = windows.find(|window| {
        window
            .shards
            .get(id.index as usize)
            .is_some_and(|it| it.after < sequence && sequence <= it.upto)
    });
    (change.shard, change.window) = (shard.name().to_owned(), window.map_or(0, |it| it.number));
    for (sink, standing) in &mut change.sinks {
        let is_parked = state.letters_of(id).any(|it| it.sink == *sink && it.sequence == sequence);
        match () {
            () if is_parked => "parked",
            () if shard.joined.get(sink).is_some_and(|it| sequence <= it.after) => "skipped",
            () if sequence <= shard.last_delivered(sink) => "delivered",
            () => "waiting",
        }
        .clone_into(standing);
    }
}
