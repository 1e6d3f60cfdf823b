//! Why exports make no progress, and what to do about it.

use std::time::Duration;

use tidegate_proto::v1::{Export, ExportState, Node, NodeState, Shard, Trouble};
use tidegate_raft_store::State;
use tokio::time::Instant;

use crate::config::ExportSpec;
use crate::log::checkpoint::motion::{Motion, READER_STALLED};
use crate::log::checkpoint::windows::WindowCheck;

/// A sink is stalled if it takes nothing for this long, plus twice its `delay-ms`.
const SINK_STALLED: Duration = Duration::from_secs(60);
/// The first level whose readers report that they are idle.
const IDLE_REPORTS_LEVEL: u32 = 4;

/// The failures of an export, and the readers and sinks that are stalled although there is work. Those
/// of shadows are left out.
#[must_use]
pub fn troubles(motion: &Motion, state: &State, export: &Export) -> Vec<Trouble> {
    // Most files set none, and this runs often.
    let spec = export.spec.contains("latency-ms").then(|| ExportSpec::parse(&export.spec).ok());
    let latency = spec.flatten().and_then(|spec| spec.contract().latency());
    let windows = state.windowing(export.id).map(|windowing| WindowCheck {
        motion,
        state,
        export,
        windowing,
    });
    let check = Check { motion, state, export, latency, windows, now: Instant::now() };
    let of_shards = state.shards_of(export.id).flat_map(|shard| check.shard(shard));
    let all = of_shards.chain(check.windows.iter().flat_map(WindowCheck::troubles));
    all.filter(|it| !export.shadows.contains_key(&it.sink)).collect()
}

struct Check<'a> {
    motion: &'a Motion,
    state: &'a State,
    export: &'a Export,
    /// What the export's file expects of its sinks.
    latency: Option<Duration>,
    windows: Option<WindowCheck<'a>>,
    now: Instant,
}

impl Check<'_> {
    fn shard(&self, shard: &Shard) -> Vec<Trouble> {
        if !shard.failure.is_empty() {
            return vec![self.failed(shard, "", &shard.failure)];
        }
        let mut found: Vec<_> = self.reader(shard).into_iter().collect();
        for sink in self.export.sinks.iter().filter(|it| !shard.is_ahead(&it.name)) {
            found.extend(match shard.sink_failures.get(&sink.name) {
                Some(reason) => Some(self.failed(shard, &sink.name, reason)),
                None => self.sink(shard, &sink.name).or_else(|| self.late(shard, &sink.name)),
            });
            found.extend(self.parked(shard, &sink.name));
        }
        found
    }

    /// A sink that goes on, but lacks the changes of its dead letters.
    fn parked(&self, shard: &Shard, sink: &str) -> Option<Trouble> {
        let letters =
            || self.state.letters_of(shard.id.unwrap_or_default()).filter(|it| it.sink == sink);
        let first = letters().find(|it| !it.error.is_empty() && it.due == 0)?;
        let export = &self.export.name;
        Some(Trouble {
            parked: letters().count() as u64,
            reason: first.error.clone(),
            remedy: format!(
                "see `tidegate dlq list {export}`; fix the cause, then run `tidegate dlq replay {export}`"
            ),
            ..self.trouble(shard, sink)
        })
    }

    fn failed(&self, shard: &Shard, sink: &str, reason: &str) -> Trouble {
        let remedy =
            format!("fix the cause, then run `tidegate export resume {}`", self.export.name);
        let failed = Trouble { failed: true, ..self.trouble(shard, sink) };
        Trouble { reason: reason.to_owned(), remedy, ..failed }
    }

    /// A reader that has not reported for long, not even that there is nothing new.
    fn reader(&self, shard: &Shard) -> Option<Trouble> {
        let still = self.motion.unreported(shard.id.unwrap_or_default(), self.now);
        // With a rate limit a reader may pause for long, and a child shard waits for its parents.
        let limited = self.export.rate.is_some_and(|rate| rate.changes > 0);
        let waits = shard.anchor.is_none() && self.waits_for_parents(shard);
        if still < READER_STALLED || shard.has_ended() || limited || waits {
            return None;
        }
        let node = self.state.node(shard.reader);
        if node.is_some_and(|node| node.level < IDLE_REPORTS_LEVEL) {
            return None;
        }
        let (reason, remedy) = self.why_unread(shard, node);
        Some(Trouble { still_ms: millis(still), reason, remedy, ..self.trouble(shard, "") })
    }

    fn why_unread(&self, shard: &Shard, node: Option<&Node>) -> (String, String) {
        let Some(node) = node else {
            let remedy = "check `tidegate node list`: a node must be up and not cordoned";
            return ("no node reads it".to_owned(), remedy.to_owned());
        };
        let name = &node.name;
        if shard.waits_for_sinks() {
            let sinks = shard.writers.keys().filter(|sink| shard.waits_for(sink));
            let sinks: Vec<_> = sinks.map(String::as_str).collect();
            let reason = format!(
                "all copies of its spool are lost; reading continues once these sinks have \
                 reported what they have: {}",
                sinks.join(", ")
            );
            let remedy = "make these sinks reachable; `tidegate doctor` tests them";
            return (reason, remedy.to_owned());
        }
        if shard.out_of_reach.iter().any(String::is_empty) {
            let reason = format!("its source does not answer node {name}");
            return (reason, "test the source with `tidegate doctor`".to_owned());
        }
        let reason = match node.state() == NodeState::Up {
            true => format!("node {name}, which reads it, reports nothing"),
            false => format!("node {name}, which reads it, is not up"),
        };
        let remedy = format!(
            "check the log of node {name} and its free disk space, or move the shard to another \
             node: `tidegate shard move {} --reader NODE`",
            self.place(shard)
        );
        (reason, remedy)
    }

    /// A sink that lacks changes and has taken none for long.
    fn sink(&self, shard: &Shard, sink: &str) -> Option<Trouble> {
        let writer = shard.writers.get(sink)?;
        let still = self.motion.stalled(shard.id.unwrap_or_default(), sink, self.now);
        if still < SINK_STALLED
            || self.export.state() == ExportState::Paused
            || self.waits_for_parents_at(shard, sink)
            || self.windows.as_ref().is_some_and(|it| it.excuses(shard, sink))
            || still < SINK_STALLED + self.delay(sink) * 2
        {
            return None;
        }
        let lacks = shard.last_captured().saturating_sub(shard.last_delivered(sink));
        let node = self.state.node(*writer).map_or("?", |node| node.name.as_str());
        let reason = match shard.out_of_reach.iter().any(|it| it == sink) {
            true => format!("it does not answer node {node} and lacks {lacks} changes"),
            false => format!("it takes nothing from node {node} and lacks {lacks} changes"),
        };
        let remedy = format!(
            "test it with `tidegate doctor {}`, and check the log of node {node}",
            self.export.name
        );
        Some(Trouble { still_ms: millis(still), reason, remedy, ..self.trouble(shard, sink) })
    }

    /// A sink that lacks a change which was captured longer ago than the export's file expects.
    fn late(&self, shard: &Shard, sink: &str) -> Option<Trouble> {
        let expected = self.latency.filter(|_| self.export.state() != ExportState::Paused)?;
        let age = self.motion.undelivered(shard.id.unwrap_or_default(), sink, self.now);
        (age > expected).then(|| Trouble {
            still_ms: millis(age),
            reason: format!("it is later than [schema] latency-ms = {}", millis(expected)),
            remedy: "lower the sink's `delay-ms`, make it faster, or expect less".to_owned(),
            ..self.trouble(shard, sink)
        })
    }

    /// How long a sink may wait for more changes, as the export's file sets it.
    fn delay(&self, sink: &str) -> Duration {
        let sinks = ExportSpec::parse(&self.export.spec).and_then(|spec| spec.sinks());
        let found = sinks.unwrap_or_default().into_iter().find(|it| it.name == sink);
        let delay = found.and_then(|it| it.table.get("delay-ms")?.as_integer());
        Duration::from_millis(delay.and_then(|ms| u64::try_from(ms).ok()).unwrap_or(10_000))
    }

    fn trouble(&self, shard: &Shard, sink: &str) -> Trouble {
        Trouble {
            shard: shard.id,
            place: self.place(shard),
            sink: sink.to_owned(),
            ..Trouble::default()
        }
    }

    fn place(&self, shard: &Shard) -> String {
        let name = shard.spec.as_ref().map_or("", |spec| &spec.name);
        format!("{}/{name}", self.export.name)
    }

    fn parents<'a>(&'a self, shard: &'a Shard) -> impl Iterator<Item = &'a Shard> {
        let names = shard.spec.iter().flat_map(|spec| &spec.parents);
        names.filter_map(|name| {
            let named = |it: &&Shard| it.spec.as_ref().is_some_and(|spec| spec.name == *name);
            self.state.shards_of(self.export.id).find(named)
        })
    }

    /// Whether a parent shard is not captured to its end yet.
    fn waits_for_parents(&self, shard: &Shard) -> bool {
        let ended = |it: &Shard| {
            let progress = it.captured.as_ref().and_then(|at| at.progress.as_ref());
            progress.is_some_and(|progress| progress.ended)
        };
        self.parents(shard).any(|parent| !ended(parent))
    }

    /// Whether a sink lacks changes of a parent shard, which it gets first.
    fn waits_for_parents_at(&self, shard: &Shard, sink: &str) -> bool {
        let lacks = |parent: &Shard| parent.last_delivered(sink) < parent.last_captured();
        self.parents(shard).any(lacks)
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::test_state::Sample;

    fn found(sample: &Sample, motion: &Motion, after: Duration) -> Vec<Trouble> {
        let export = sample.state.exports().next().unwrap();
        let now = Instant::now() + after;
        let check =
            Check { motion, state: &sample.state, export, latency: None, windows: None, now };
        sample.state.shards().flat_map(|shard| check.shard(shard)).collect()
    }

    #[tokio::test]
    async fn a_shard_is_in_trouble_once_its_reader_has_not_reported_for_long() {
        let sample = Sample::new(&["a"]);
        let motion = Motion::default();
        motion.observe(&sample.state, Instant::now(), 0);
        assert_eq!(found(&sample, &motion, Duration::from_secs(80)), []);
        let still = found(&sample, &motion, Duration::from_secs(95)).remove(0);
        assert!(!still.failed && still.still_ms >= 90_000, "{still:?}");
        assert!(still.reason.contains("node node0") && !still.remedy.is_empty(), "{still:?}");
    }
}
