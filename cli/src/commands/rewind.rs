//! `tidegate export rewind`.

use std::time::Duration;

use clap::Args;
use serde::Serialize;
use tidegate_proto::v1::rewinds_client::RewindsClient;
use tidegate_proto::v1::{CancelRewindRequest, GetRewindRequest, RewindStatus, StartRewindRequest};
use tokio::time::Instant;

use crate::commands::verify::ScopeArgs;
use crate::connect::Endpoints;
use crate::failure::{Failure, Result};
use crate::output::{self, Format};
use crate::table::Rows;
use crate::{human, time};

/// How often to ask how far it is, and to say so.
const POLL: Duration = Duration::from_millis(200);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) const EXAMPLE: &str = "Examples:
  tidegate export rewind orders --to 1h --sink postgres --keys customer-17
  tidegate export rewind orders --to \"2027-03-24 09:00\"        # UTC, unless it has an offset
  tidegate export rewind orders --to window:41                 # that window and all that follows
  tidegate export rewind orders --to slots-00-63:1200          # one shard, from that sequence
  tidegate export rewind orders --show

Tables get the newest state of each key that has changed since, histories the changes that they lack,
and topics each change again, with the header tidegate.rewind. The source is not read. It runs in the
cluster, and goes on if this command ends.";

#[derive(Debug, Args)]
pub(crate) struct RewindArgs {
    /// Name of the export
    export: String,
    /// A duration before now, a time, window:NUMBER, SHARD:SEQUENCE, or earliest
    #[arg(long, value_name = "POINT", allow_hyphen_values = true, required_unless_present_any = ["show", "cancel"])]
    to: Option<String>,
    /// Only this sink; may be repeated
    #[arg(long = "sink", value_name = "SINK")]
    sinks: Vec<String>,
    #[command(flatten)]
    scope: ScopeArgs,
    /// For each shard; 0: no limit
    #[arg(long, value_name = "CHANGES", default_value_t = 20_000)]
    changes_per_second: u32,
    #[command(flatten)]
    other: OtherArgs,
    /// Do not wait for its end
    #[arg(long)]
    no_wait: bool,
}

#[derive(Debug, Args)]
#[group(multiple = false, conflicts_with_all = ["to", "sinks", "keys", "collection"])]
struct OtherArgs {
    /// Start none: follow the one that runs, or show the last
    #[arg(long)]
    show: bool,
    /// End the one that runs
    #[arg(long)]
    cancel: bool,
}

#[derive(Debug, Serialize)]
struct RewindView {
    export: String,
    number: u64,
    to: String,
    /// `running`, `done`, `canceled` or `failed`.
    state: &'static str,
    started_ms: i64,
    sinks: Vec<SinkView>,
}

#[derive(Debug, Serialize)]
struct SinkView {
    sink: String,
    /// `table`, `history` or `topic`.
    kind: &'static str,
    /// As that of the whole.
    state: &'static str,
    changes: u64,
    failure: String,
}

impl RewindView {
    fn new(export: &str, status: RewindStatus) -> Self {
        let rewind = status.rewind.unwrap_or_default();
        let sinks = Vec::from_iter(status.sinks.into_iter().map(|(sink, it)| {
            let kind = match () {
                () if rewind.tables.contains(&sink) => "table",
                () if rewind.topics.contains(&sink) => "topic",
                () => "history",
            };
            let state = match () {
                () if rewind.canceled => "canceled",
                () if !it.failure.is_empty() => "failed",
                () if it.done => "done",
                () => "running",
            };
            SinkView { sink, kind, state, changes: it.changes, failure: it.failure }
        }));
        let is_any = |state: &&str| sinks.iter().any(|it| it.state == *state);
        let state = ["canceled", "running", "failed"].into_iter().find(is_any).unwrap_or("done");
        Self {
            export: export.to_owned(),
            number: rewind.number,
            to: rewind.to,
            state,
            started_ms: rewind.started_ms,
            sinks,
        }
    }
}

/// Runs `tidegate export rewind`.
pub(crate) async fn run(args: RewindArgs, mut nodes: Endpoints, format: Format) -> Result<()> {
    let RewindArgs { export, to, sinks, scope, changes_per_second, other, no_wait } = args;
    let first = if let Some(to) = to {
        let request = StartRewindRequest {
            export: export.clone(),
            to,
            sinks,
            scope: Some(scope.into()),
            changes_per_second,
        };
        nodes.ask(|it| async { RewindsClient::new(it).start_rewind(request.clone()).await }).await?
    } else if other.cancel {
        let request = || CancelRewindRequest { export: export.clone() };
        nodes.ask(|it| async { RewindsClient::new(it).cancel_rewind(request()).await }).await?
    } else {
        get(&mut nodes, &export).await?
    };
    for (shard, ms) in &first.clipped {
        let since = (*ms != 0).then(|| format!(" before {} UTC", time::moment(*ms)));
        output::note(&format!(
            "the spool of shard {shard} has no change{}",
            since.unwrap_or_default()
        ));
    }
    let mut view = RewindView::new(&export, first);
    if view.number == 0 {
        return Err(Failure::failed(format!(
            "there was none yet; start one: tidegate export rewind {export} --to 1h"
        )));
    }
    if !no_wait {
        view = follow(&mut nodes, view, format).await?;
    }
    output::show(format, &view, text)?;
    match view.sinks.iter().find(|it| ["failed", "canceled"].contains(&it.state) && !other.cancel) {
        Some(it) if it.failure.is_empty() => Err(Failure::failed("it was canceled")),
        Some(it) => {
            Err(Failure::failed(format!("sink {} has not got everything: {}", it.sink, it.failure)))
        }
        None => Ok(()),
    }
}

async fn get(nodes: &mut Endpoints, export: &str) -> Result<RewindStatus> {
    let request = || GetRewindRequest { export: export.to_owned() };
    nodes.ask_patiently(|it| async { RewindsClient::new(it).get_rewind(request()).await }).await
}

async fn follow(nodes: &mut Endpoints, mut view: RewindView, format: Format) -> Result<RewindView> {
    let mut said = Instant::now();
    while view.state == "running" {
        tokio::time::sleep(POLL).await;
        let now = RewindView::new(&view.export, get(nodes, &view.export).await?);
        if now.number > view.number {
            return Err(Failure::failed("a newer one has replaced it; see --show"));
        }
        // Another node may not know of it yet.
        view = if now.number == view.number { now } else { view };
        if said.elapsed() >= PROGRESS_INTERVAL {
            let changes = view.sinks.iter().map(|it| it.changes).sum();
            output::progress(&format!("{} changes so far", human::count(changes)), format);
            said = Instant::now();
        }
    }
    Ok(view)
}

fn text(view: &RewindView) -> String {
    let mut rows = Rows::new(&["SINK", "KIND", "STATE", ">CHANGES"]);
    for it in &view.sinks {
        rows.row([
            it.sink.clone(),
            it.kind.to_owned(),
            it.state.to_owned(),
            human::count(it.changes),
        ]);
    }
    let RewindView { export, number, to, state, .. } = view;
    format!("{}\n\nrewind {number} of export {export} to {to}: {state}", rows.or("no sinks"))
}
