//! Decides on cuts. Each is for a moment in the near future, so that every reader hears of it before
//! it gets there, and none has to wait for another.

use std::time::Duration;

use tidegate_connectors::error::Result;
use tidegate_connectors::kit::backoff::Backoff;
use tidegate_proto::v1::{WindowCut, Windowing, command};
use tidegate_raft_store::State;
use tokio::time::{Instant, sleep, timeout};

use crate::clock;
use crate::config::WindowConfig;
use crate::roles::Context;
use crate::roles::exports::Job;

/// How long before its time a regular cut is decided.
const LEAD_MS: i64 = 3000;
/// The least for any cut. It doubles with each one that is given up, to at most the second.
const NOTICE_MS: i64 = 300;
const NOTICE_MS_MAX: i64 = 10_000;
const INTERVAL: Duration = Duration::from_millis(50);
/// How often the source is asked for its time, and how long it may take.
const CLOCK_INTERVAL: Duration = Duration::from_secs(5);
const CLOCK_WAIT: Duration = Duration::from_secs(1);

/// The clock that an export is cut by.
#[derive(Debug, Default)]
pub(crate) struct CutClock {
    /// How far the source's is ahead of this node's.
    ahead_ms: i64,
    asked: Option<Instant>,
}

/// Where an export is between two cuts.
#[derive(Clone, Copy, Debug, Default)]
struct Since {
    /// The time of the last window's cut; `None` before the first.
    cut_ms: Option<i64>,
    changes: u64,
    bytes: u64,
}

impl CutClock {
    /// If the source does not answer, its last answer holds.
    pub(crate) async fn now_ms(&mut self, job: &Job) -> i64 {
        if self.asked.is_none_or(|at| at.elapsed() >= CLOCK_INTERVAL) {
            if let Ok(Ok(Some(now_ms))) = timeout(CLOCK_WAIT, job.source.now_ms()).await {
                self.ahead_ms = now_ms.saturating_sub(clock::now_ms());
            }
            self.asked = Some(Instant::now());
        }
        clock::now_ms().saturating_add(self.ahead_ms)
    }

    /// The command for the next cut, at this time.
    pub(crate) fn cut(&self, export_id: u64, windowing: &Windowing, at_ms: i64) -> command::Kind {
        let (cut, due_ms) = (windowing.cuts + 1, at_ms.saturating_sub(self.ahead_ms));
        command::Kind::WindowCut(WindowCut { export_id, cut, at_ms, due_ms })
    }
}

/// The earliest time for a cut that is decided now.
pub(crate) fn soonest(windowing: &Windowing, now_ms: i64) -> i64 {
    now_ms + (NOTICE_MS << windowing.given_up.min(8)).min(NOTICE_MS_MAX)
}

/// Never ends.
pub(super) async fn run(context: Context, export_id: u64) {
    let (mut clock, mut backoff) = (CutClock::default(), Backoff::default());
    loop {
        match step(&context, export_id, &mut clock).await {
            Ok(()) => backoff.reset(),
            Err(error) => {
                tracing::warn!(error = %error, export_id, "could not cut a window; trying again");
                sleep(backoff.wait()).await;
            }
        }
        sleep(INTERVAL).await;
    }
}

async fn step(context: &Context, export_id: u64, clock: &mut CutClock) -> Result<()> {
    let job = context.exports.job(export_id).await?;
    let (config, now_ms) = (job.spec.window().unwrap_or_default(), clock.now_ms(&job).await);
    let cut = context.control.read(|state| {
        let windowing = state.windowing(export_id)?;
        let at_ms = next_cut(config, windowing, || since(state, export_id, windowing), now_ms)?;
        state.cut_waits(export_id).is_none().then(|| clock.cut(export_id, windowing, at_ms))
    });
    // It is refused if an operator was faster.
    match cut {
        Some(cut) => context.control.propose(cut).await.map(drop),
        None => Ok(()),
    }
}

fn since(state: &State, export_id: u64, windowing: &Windowing) -> Since {
    let last = state.window(export_id, windowing.sealed);
    let mut since = Since { cut_ms: last.map(|it| it.at_ms), ..Since::default() };
    for (index, shard) in (0..).zip(state.shards_of(export_id)) {
        let Some(captured) = &shard.captured else { continue };
        let changes = captured.sequence.saturating_sub(last.map_or(0, |it| it.upto(index).0));
        since.changes += changes;
        since.bytes +=
            changes.saturating_mul(captured.bytes.checked_div(captured.records).unwrap_or(0));
    }
    since
}

/// The time of a cut that is to be decided now, if there is one.
fn next_cut(
    config: WindowConfig,
    windowing: &Windowing,
    since: impl FnOnce() -> Since,
    now_ms: i64,
) -> Option<i64> {
    let soonest = soonest(windowing, now_ms);
    if let Some(open) = windowing.open {
        // A clock was set back.
        return (open.at_ms > now_ms + 2 * NOTICE_MS_MAX).then_some(soonest);
    }
    let Since { cut_ms, changes, bytes } = since();
    let every = config.every.map(|it| it.ms);
    let regular = every.map(|ms| (soonest + ms - 1).div_euclid(ms) * ms);
    let has_missed = every.zip(regular).is_some_and(|(ms, next)| cut_ms < Some(next - ms));
    let is_full = config.changes.is_some_and(|it| changes >= it.get())
        || config.bytes.is_some_and(|it| bytes >= it.get());
    let is_owed = cut_ms.is_none() || has_missed || is_full || windowing.given_up > 0;
    regular.filter(|at_ms| *at_ms <= now_ms + LEAD_MS).or(is_owed.then_some(soonest))
}

#[cfg(test)]
mod tests {
    use tidegate_proto::v1::OpenCut;

    use super::*;

    const MINUTE: i64 = 60_000;

    fn next(settings: &str, windowing: &Windowing, since: Since, now_ms: i64) -> Option<i64> {
        next_cut(toml::from_str(settings).unwrap(), windowing, || since, now_ms)
    }

    #[test]
    fn regular_cuts_are_at_multiples_and_one_that_was_missed_is_made_up_for() {
        let since = Since { cut_ms: Some(5 * MINUTE), ..Since::default() };
        let at = |now_ms| next("every = '5m'", &Windowing::default(), since, now_ms);
        assert_eq!(at(6 * MINUTE), None);
        assert_eq!(at(10 * MINUTE - LEAD_MS), Some(10 * MINUTE));
        assert_eq!(at(10 * MINUTE - 1), Some(10 * MINUTE - 1 + NOTICE_MS));
        assert_eq!(at(12 * MINUTE), Some(12 * MINUTE + NOTICE_MS));
    }

    #[test]
    fn the_first_window_and_full_ones_are_cut_at_once() {
        let since = Since { cut_ms: Some(0), changes: 10, bytes: 500 };
        let at = |settings, since| next(settings, &Windowing::default(), since, 0);
        assert_eq!(at("", Since::default()), Some(NOTICE_MS));
        assert_eq!((at("", since), at("changes = 11\nbytes = 501", since)), (None, None));
        assert_eq!(
            (at("changes = 10", since), at("bytes = 500", since)),
            (Some(NOTICE_MS), Some(NOTICE_MS))
        );
    }

    #[test]
    fn a_cut_that_was_given_up_is_tried_with_more_notice_and_one_far_ahead_is_replaced() {
        let since = Since { cut_ms: Some(0), ..Since::default() };
        assert_eq!(
            next("", &Windowing { given_up: 2, ..Windowing::default() }, since, 0),
            Some(4 * NOTICE_MS)
        );
        let open =
            |at_ms| Windowing { open: Some(OpenCut { at_ms, due_ms: 0 }), ..Windowing::default() };
        assert_eq!(next("every = '1s'", &open(NOTICE_MS_MAX), since, 0), None);
        assert_eq!(next("every = '1s'", &open(MINUTE), since, 0), Some(NOTICE_MS));
    }
}
