//! Which shards hold back the windows of an export, and since when.

use std::time::Duration;

use tidegate_proto::v1::{Export, ExportState, Shard, Trouble, Windowing};
use tidegate_raft_store::State;
use tokio::time::Instant;

use crate::clock;
use crate::log::checkpoint::motion::Motion;

/// A window is held back if it waits for this long. An idle MongoDB cluster may take ten seconds.
const HELD_MS: i64 = 15_000;
/// So many cuts in a row are not given up by chance.
const GIVEN_UP_MAX: u32 = 5;

pub(super) struct WindowCheck<'a> {
    pub(super) motion: &'a Motion,
    pub(super) state: &'a State,
    pub(super) export: &'a Export,
    pub(super) windowing: &'a Windowing,
}

impl WindowCheck<'_> {
    pub(super) fn troubles(&self) -> Vec<Trouble> {
        let mut found = self.unmarked();
        found.extend(self.given_up());
        if self.export.state() != ExportState::Paused {
            found.extend(self.export.sinks.iter().flat_map(|sink| self.unpublished(&sink.name)));
        }
        found.extend(self.state.shards_of(self.export.id).flat_map(|shard| self.left_out(shard)));
        found
    }

    /// Whether the writer may commit nothing for now, through no fault of its own.
    pub(super) fn excuses(&self, shard: &Shard, sink: &str) -> bool {
        let has = shard.last_delivered(sink);
        let mark = shard.captured.as_ref().and_then(|at| at.progress.as_ref()?.cut.as_ref());
        let open = mark.filter(|it| it.cut == self.windowing.cuts && self.windowing.open.is_some());
        let at_mark = open.and_then(|it| it.tally.as_ref()).is_some_and(|it| has >= it.upto());
        // A lake leaves its last file open until the cut.
        let is_lake = self.export.sinks.iter().any(|it| it.name == sink && it.kind == "lake");
        let answers = !shard.out_of_reach.iter().any(|it| it == sink);
        at_mark || (is_lake && answers) || self.state.next_window(self.export.id, sink).is_some()
    }

    fn unmarked(&self) -> Vec<Trouble> {
        let Some(open) = self.windowing.open.filter(|it| age_ms(it.due_ms) >= HELD_MS) else {
            return Vec::new();
        };
        let reason = format!(
            "it holds back window {}: its capture has not reached the cut",
            self.windowing.sealed + 1
        );
        let held = |shard| self.held(shard, "", open.due_ms, reason.clone());
        self.state.unmarked(self.export.id).map(held).collect()
    }

    fn unpublished(&self, sink: &str) -> Vec<Trouble> {
        let Some(window) = self.state.next_window(self.export.id, sink) else { return Vec::new() };
        let known = self.windowing.sinks.get(sink).cloned().unwrap_or_default();
        let (number, since_ms) = (window.number, window.sealed_ms.max(known.at_ms));
        if !known.failure.is_empty() {
            let reason = format!("window {number} cannot be published: {}", known.failure);
            let whole =
                self.of_export(since_ms, reason, "fix the cause; it is tried again by itself");
            return vec![Trouble { sink: sink.to_owned(), ..whole }];
        }
        if age_ms(since_ms) < HELD_MS {
            return Vec::new();
        }
        let behind: Vec<_> = self
            .state
            .shards_of(self.export.id)
            .filter(|it| self.state.holds_back(it, sink))
            .collect();
        let still =
            |shard: &Shard| self.motion.stalled(shard.id.unwrap_or_default(), sink, Instant::now());
        let is_stuck =
            |shard: &&Shard| still(shard) >= Duration::from_millis(HELD_MS.cast_unsigned());
        let held = |shard: &Shard| {
            let lacks =
                window.upto(shard.id.unwrap_or_default().index).0 - shard.last_delivered(sink);
            self.held(
                shard,
                sink,
                since_ms,
                format!("it holds back window {number}, of which it lacks {lacks} changes"),
            )
        };
        let last_ms = self
            .state
            .shards_of(self.export.id)
            .filter_map(|it| Some(it.delivered.get(sink)?.at_ms))
            .max();
        let complete_ms = since_ms.max(last_ms.unwrap_or(0));
        let slow = (behind.is_empty() && age_ms(complete_ms) >= 4 * HELD_MS).then(|| {
            let reason = format!("window {number} is delivered, and still being published");
            let remedy =
                "a large window takes long; otherwise test the sink with `tidegate doctor`";
            Trouble { sink: sink.to_owned(), ..self.of_export(complete_ms, reason, remedy) }
        });
        behind.into_iter().filter(is_stuck).map(held).chain(slow).collect()
    }

    fn given_up(&self) -> Option<Trouble> {
        let Windowing { given_up, why_given_up, sealed, .. } = self.windowing;
        let since_ms = self
            .state
            .window(self.export.id, *sealed)
            .map_or(self.export.created_ms, |it| it.sealed_ms);
        let reason = || format!("{given_up} cuts in a row were given up: {why_given_up}");
        let remedy = "check that the source's clock runs steadily, and that no node is far behind the leader";
        (*given_up >= GIVEN_UP_MAX).then(|| self.of_export(since_ms, reason(), remedy))
    }

    /// Windows that lack a shard must not look healthy.
    fn left_out(&self, shard: &Shard) -> Vec<Trouble> {
        let each = shard.left_out.iter().map(|(sink, why)| {
            let last =
                if sink.is_empty() { shard.captured.as_ref() } else { shard.delivered.get(sink) };
            let since_ms = last.map_or(self.export.created_ms, |at| at.at_ms);
            let trouble = self.held(
                shard,
                sink,
                since_ms,
                format!("windows are published without it: {why}"),
            );
            Trouble {
                remedy: "repair it; it is included again once it has caught up".to_owned(),
                ..trouble
            }
        });
        each.collect()
    }

    fn held(&self, shard: &Shard, sink: &str, since_ms: i64, reason: String) -> Trouble {
        let place = format!("{}/{}", self.export.name, shard.name());
        let remedy = format!(
            "see `tidegate shard show {place}`; to publish without it, run `tidegate window \
             leave-out {place} --reason TEXT`"
        );
        Trouble {
            shard: shard.id,
            place,
            sink: sink.to_owned(),
            ..self.of_export(since_ms, reason, &remedy)
        }
    }

    fn of_export(&self, since_ms: i64, reason: String, remedy: &str) -> Trouble {
        let (still_ms, place) = (age_ms(since_ms).max(0).cast_unsigned(), self.export.name.clone());
        Trouble { place, still_ms, reason, remedy: remedy.to_owned(), ..Trouble::default() }
    }
}

/// By the clocks of two nodes: for display, not for decisions.
fn age_ms(since_ms: i64) -> i64 {
    clock::now_ms().saturating_sub(since_ms)
}
