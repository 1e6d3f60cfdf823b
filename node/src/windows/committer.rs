//! Publishes the windows of one sink, one after the other, each when all shards have delivered it.
//!
//! The sink decides whether a window is published, and the cluster records that afterwards. So a
//! successor publishes the same window again, which changes nothing if it is there.

use std::time::Duration;

use tidegate_connectors::error::{Error, ErrorKind, Result, Verdict};
use tidegate_connectors::kit::backoff::Backoff;
use tidegate_connectors::sinks::{Due, Publisher};
use tidegate_proto::v1::{Publication, PublishFailed, Window, WindowPassed, command};
use tidegate_raft_store::{Standing, State};

use crate::clock;
use crate::roles::Context;
use crate::telemetry;
use crate::windows::{publication, sink_of};

/// After so many failures in a row, the cause is recorded although retries may fix it.
const QUIET_FAILURES: u32 = 3;
/// The first and the longest wait after a failure.
const RETRY: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(20);

/// What to do about the next window.
enum Step {
    Publish(Box<Due>),
    /// All up to this number.
    Skip(u64, &'static str),
}

struct Committer {
    context: Context,
    export_id: u64,
    sink: String,
    publisher: Option<Box<dyn Publisher>>,
}

/// Ends with the node.
pub(super) async fn run(context: Context, export_id: u64, sink: String) {
    let control = context.control.clone();
    let mut committer = Committer { context, export_id, sink: sink.clone(), publisher: None };
    let (mut backoff, mut failures, mut recorded) =
        (Backoff::new(RETRY, RETRY_MAX), 0, String::new());
    while let Ok(step) = control.until(|state| next_step(state, export_id, &sink)).await {
        let number = step.number();
        let Err(error) = committer.take(step).await else {
            backoff.reset();
            (failures, recorded) = (0, String::new());
            continue;
        };
        tracing::warn!(error = %error, export_id, sink, number, "could not publish a window; trying again");
        failures += 1;
        let is_passing = matches!(error.verdict(), Verdict::Retry | Verdict::Reopen);
        let reason = error.to_string();
        if (!is_passing || failures >= QUIET_FAILURES) && reason != recorded {
            let failed =
                PublishFailed { export_id, sink: sink.clone(), number, reason: reason.clone() };
            if control.propose(command::Kind::PublishFailed(failed)).await.is_ok() {
                recorded = reason;
            }
        }
        tokio::time::sleep(backoff.wait()).await;
    }
}

impl Step {
    fn number(&self) -> u64 {
        match self {
            Self::Publish(due) => due.window.number,
            Self::Skip(number, _) => *number,
        }
    }
}

impl Committer {
    async fn take(&mut self, step: Step) -> Result<()> {
        let (export_id, number) = (self.export_id, step.number());
        let publication = match step {
            Step::Publish(due) => self.publish(&due).await?,
            Step::Skip(_, why) => {
                tracing::warn!(export_id, sink = self.sink, upto = number, why, "skipping windows");
                Publication { skipped: why.to_owned(), ..Publication::default() }
            }
        };
        let (control, sink) = (&self.context.control, &self.sink);
        let passed =
            WindowPassed { export_id, sink: sink.clone(), number, publication: Some(publication) };
        control.insist(command::Kind::WindowPassed(passed)).await?;
        let is_recorded =
            |state: &State| state.next_window(export_id, sink).is_none_or(|it| it.number > number);
        control.until(|state| is_recorded(state).then_some(())).await
    }

    async fn publish(&mut self, due: &Due) -> Result<Publication> {
        let Context { control, exports, .. } = &self.context;
        let job = exports.job(self.export_id).await?;
        let mut publisher = match self.publisher.take() {
            Some(publisher) => publisher,
            None => {
                let of = control.read(|state| {
                    Some(sink_of(control, state.export(self.export_id)?, &self.sink))
                });
                let of =
                    of.ok_or_else(|| Error::new(ErrorKind::Fenced, "the export was deleted"))?;
                job.sink(&self.sink)?.settings().publisher(&of).await?
            }
        };
        let manifest = publisher.publish(due).await?;
        telemetry::published(&job.name, &self.sink, clock::now_ms() - due.window.sealed_ms);
        Ok(publication(&**self.publisher.insert(publisher), &manifest))
    }
}

/// `None` while there is nothing to do but wait.
fn next_step(state: &State, export_id: u64, sink: &str) -> Option<Step> {
    let (mut next, mut skip) = (state.next_window(export_id, sink), None);
    while let Some(window) = next {
        match judge(state, export_id, sink, window) {
            Some(Step::Skip(number, why)) if skip.is_none_or(|(_, first)| first == why) => {
                skip = Some((number, why));
            }
            step if skip.is_none() => return step,
            Some(_) | None => break,
        }
        next = state.window_after(export_id, window.number);
    }
    skip.map(|(number, why)| Step::Skip(number, why))
}

fn judge(state: &State, export_id: u64, sink: &str, window: &Window) -> Option<Step> {
    let (mut due, mut is_behind) = (Due::default(), false);
    for (shard, range) in state.shards_of(export_id).zip(&window.shards) {
        let letters = state.letters_of(shard.id.unwrap_or_default());
        let mut parked: Vec<_> = letters
            .filter(|it| it.sink == sink && it.sequence <= range.upto)
            .map(|it| it.sequence)
            .collect();
        parked.sort_unstable();
        due.parked.extend((!parked.is_empty()).then(|| (range.name.clone(), parked)));
        match state.standing(shard, sink, window) {
            Standing::Missed(why) => return Some(Step::Skip(window.number, why)),
            Standing::Behind => is_behind = true,
            Standing::There(expected) => due.expected.push(expected),
            Standing::LeftOut(reason) => {
                due.expected.push(0..=u64::MAX);
                due.without.insert(range.name.clone(), reason);
            }
        }
    }
    let previous = state.windowing(export_id)?.sinks.get(sink).map_or(0, |it| it.published);
    due.sample = Some(state.export(export_id)?.percent(sink)).filter(|it| *it < 100);
    (!is_behind).then(|| Step::Publish(Box::new(Due { window: window.clone(), previous, ..due })))
}
