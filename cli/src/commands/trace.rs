//! `tidegate trace`.

use std::collections::BTreeMap;

use clap::Args;
use serde::Serialize;
use tidegate_proto::v1::keys_client::KeysClient;
use tidegate_proto::v1::{Operation, TraceKeyRequest, TraceKeyResponse, TracedChange, TracedRow};

use crate::connect::{Endpoints, MESSAGE_BYTES_MAX};
use crate::failure::{Failure, Result};
use crate::output::{self, Format};
use crate::table::Rows;
use crate::{positions, time};

pub(crate) const EXAMPLE: &str = "Examples:
  tidegate trace orders o-17
  tidegate trace orders '[\"eu\",7]'           # a key of several parts, as JSON
  tidegate trace orders o-17 --spool-only

Reads the whole spool, and all of each sink that is no PostgreSQL table. Needs the right to read the
export's feed. The exit code is 1 if nothing has the key, or if something cannot be read.";

#[derive(Debug, Args)]
pub(crate) struct TraceArgs {
    /// Name of the export
    export: String,
    /// As sinks have it: a text, or JSON
    #[arg(allow_negative_numbers = true)]
    key: String,
    /// Only this collection, as sinks name it
    #[arg(long)]
    collection: Option<String>,
    /// The most changes of the spool and of each sink; the newest are shown
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1000))]
    limit: u32,
    /// Read no sink
    #[arg(long)]
    spool_only: bool,
}

#[derive(Debug, Default, Serialize)]
struct TraceView {
    export: String,
    key: String,
    /// Why the spool could not be read.
    error: String,
    /// Oldest first, up to `--limit`, of `total`.
    changes: Vec<ChangeView>,
    total: u64,
    erasures: Vec<u64>,
    sinks: Vec<SinkView>,
}

#[derive(Debug, Serialize)]
struct ChangeView {
    shard: String,
    sequence: u64,
    epoch: u64,
    collection: String,
    operation: String,
    /// `snapshot` or `stream`; for some sinks only: `fill`, `repair`, `replay` or `rewind`.
    from: String,
    position: String,
    committed_ms: i64,
    captured_ms: i64,
    transform: String,
    schema: u32,
    window: u64,
    /// `delivered`, `waiting`, `parked` or `skipped`, by sink.
    sinks: BTreeMap<String, String>,
}

#[derive(Debug, Serialize)]
struct SinkView {
    sink: String,
    error: String,
    rows: Vec<RowView>,
    total: u64,
}

#[derive(Debug, Serialize)]
struct RowView {
    collection: String,
    shard: String,
    sequence: u64,
    deleted: bool,
    commit: String,
}

impl From<TracedChange> for ChangeView {
    fn from(it: TracedChange) -> Self {
        let from = match () {
            () if !it.cause.is_empty() => &it.cause,
            () if it.operation() == Operation::Snapshot => "snapshot",
            () => "stream",
        };
        Self {
            from: from.to_owned(),
            operation: it.operation().as_str_name().trim_start_matches("OPERATION_").to_lowercase(),
            position: positions::text(&it.position),
            shard: it.shard,
            sequence: it.sequence,
            epoch: it.epoch,
            collection: it.collection,
            committed_ms: it.committed_ms,
            captured_ms: it.captured_ms,
            transform: it.transform,
            schema: it.schema,
            window: it.window,
            sinks: it.sinks.into_iter().collect(),
        }
    }
}

impl From<TracedRow> for RowView {
    fn from(TracedRow { collection, shard, sequence, deleted, commit }: TracedRow) -> Self {
        Self { collection, shard, sequence, deleted, commit }
    }
}

impl TraceView {
    fn add(
        &mut self,
        TraceKeyResponse { sink, error, changes, rows, total, erasures }: TraceKeyResponse,
    ) {
        if sink.is_empty() {
            self.changes = changes.into_iter().map(Into::into).collect();
            (self.error, self.total, self.erasures) = (error, total, erasures);
        } else {
            self.sinks.push(SinkView {
                sink,
                error,
                rows: rows.into_iter().map(Into::into).collect(),
                total,
            });
        }
    }

    /// Decides the exit code.
    fn outcome(&self) -> Result<()> {
        let why = match self.sinks.iter().find(|it| !it.error.is_empty()) {
            _ if !self.error.is_empty() => format!("the spool was not read: {}", self.error),
            Some(it) => format!("sink {} was not read: {}", it.sink, it.error),
            None if self.total > 0 || self.sinks.iter().any(|it| it.total > 0) => return Ok(()),
            None => {
                "nothing has this key; write it as sinks have it, after the transforms".to_owned()
            }
        };
        Err(Failure::failed(why))
    }
}

/// Runs `tidegate trace`.
pub(crate) async fn run(args: TraceArgs, mut nodes: Endpoints, format: Format) -> Result<()> {
    let TraceArgs { export, key, collection, limit, spool_only } = args;
    let mut view = TraceView { export: export.clone(), key: key.clone(), ..TraceView::default() };
    let request = TraceKeyRequest {
        export,
        collection: collection.unwrap_or_default(),
        key,
        limit,
        spool_only,
    };
    let client = |channel| KeysClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let mut answers = nodes.ask(|it| async { client(it).trace_key(request.clone()).await }).await?;
    output::progress("reads the spool and the sinks", format);
    while let Some(answer) =
        answers.message().await.map_err(|it| Failure::of_status(nodes.current(), &it))?
    {
        view.add(answer);
    }
    output::show(format, &view, text)?;
    view.outcome()
}

/// As `export rewind --to` takes it.
fn named(shard: &str, sequence: u64) -> String {
    if sequence == 0 { "-".to_owned() } else { format!("{shard}:{sequence}") }
}

fn changes(view: &TraceView) -> String {
    let or_dash = |number: u64| if number == 0 { "-".to_owned() } else { number.to_string() };
    let mut changes = Rows::new(&[
        "CHANGE",
        "COLLECTION",
        "OPERATION",
        "FROM",
        "CAPTURED (UTC)",
        "TRANSFORM",
        ">SCHEMA",
        ">WINDOW",
        "POSITION",
        "SINKS",
    ]);
    for it in &view.changes {
        let others = it.sinks.iter().filter(|(_, state)| {
            *state != "delivered" || !["snapshot", "stream"].contains(&&*it.from)
        });
        let others =
            Vec::from_iter(others.map(|(sink, state)| format!("{sink}: {state}"))).join(", ");
        changes.row([
            named(&it.shard, it.sequence),
            it.collection.clone(),
            it.operation.clone(),
            it.from.clone(),
            time::moment(it.captured_ms),
            if it.transform.is_empty() { "-" } else { &it.transform }.to_owned(),
            or_dash(it.schema.into()),
            or_dash(it.window),
            positions::short(&it.position),
            if others.is_empty() && !it.sinks.is_empty() { "delivered".to_owned() } else { others },
        ]);
    }
    changes.or("the spool has no change of this key")
}

fn text(view: &TraceView) -> String {
    let mut rows = Rows::new(&["SINK", "CHANGE", "HAS", "COMMIT"]);
    for SinkView { sink, error, rows: found, .. } in &view.sinks {
        for it in found {
            let has = if it.deleted { "delete" } else { "row" };
            rows.row([
                sink.clone(),
                named(&it.shard, it.sequence),
                has.to_owned(),
                it.commit.clone(),
            ]);
        }
        if found.is_empty() {
            let has = if error.is_empty() { "nothing" } else { "unknown" };
            rows.row([sink.clone(), "-".to_owned(), has.to_owned(), error.clone()]);
        }
    }
    let is_cut = view.total > view.changes.len() as u64
        || view.sinks.iter().any(|it| it.total > it.rows.len() as u64);
    let erasures = view.erasures.iter().map(|it| format!("erasure {it} names this key"));
    let notes =
        erasures.chain(is_cut.then(|| "older changes are not listed; see --limit".to_owned()));
    let parts = [changes(view), rows.or(""), Vec::from_iter(notes).join("\n")];
    Vec::from_iter(parts.into_iter().filter(|it| !it.is_empty())).join("\n\n")
}
