//! `tidegate verify`.

use std::time::Duration;

use clap::Args;
use serde::Serialize;
use tidegate_proto::v1::verifications_client::VerificationsClient;
use tidegate_proto::v1::{
    CancelVerificationRequest, Comparison, Difference, DifferenceKind, DifferenceState,
    GetVerificationRequest, GetVerificationResponse, ListDifferencesRequest, Scope,
    StartVerificationRequest, Verification, VerifyOrder,
};
use tokio::time::Instant;

use crate::connect::{Channel, Endpoints};
use crate::failure::{Failure, Result};
use crate::output::{self, Format};
use crate::table::Rows;
use crate::{human, time};

/// How often to ask how far it is, and to say so while it does the same.
const POLL: Duration = Duration::from_millis(200);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The arguments of a new verification.
const ORDER: [&str; 5] = ["sinks", "collection", "keys", "repair", "rows_per_second"];

pub(crate) const EXAMPLE: &str = "Examples:
  tidegate verify orders                               # all sinks, all keys
  tidegate verify orders --sink postgres --repair
  tidegate verify orders --keys customer-17
  tidegate verify orders --show                        # the one that runs, or the last

Reads the source and the sinks while changes go on, and names the keys that differ. It runs in the
cluster, and goes on if this command ends. The exit code is 0 if all is equal or repaired, else 1.
For a schedule, put [verify] with every = \"1d\" into the export's file.";

#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    /// Name of the export
    export: String,
    #[command(flatten)]
    order: OrderArgs,
    /// Start none: follow the one that runs, or show the last
    #[arg(long, conflicts_with_all = ORDER, conflicts_with = "cancel")]
    show: bool,
    /// End the one that runs
    #[arg(long, conflicts_with_all = ORDER)]
    cancel: bool,
    #[command(flatten)]
    shown: ShownArgs,
}

#[derive(Debug, Args)]
struct OrderArgs {
    /// Only this sink; may be repeated
    #[arg(long = "sink", value_name = "SINK")]
    sinks: Vec<String>,
    #[command(flatten)]
    scope: ScopeArgs,
    /// Write the rows that differ again, and delete those that the source does not have
    #[arg(long)]
    repair: bool,
    /// Read from the source; 0: no limit [default: that of the export's file, or 20000]
    #[arg(long, value_name = "ROWS")]
    rows_per_second: Option<u32>,
}

#[derive(Debug, Args)]
pub(super) struct ScopeArgs {
    /// Only this collection, as sinks name it
    #[arg(long)]
    collection: Option<String>,
    /// Only rows whose key starts with this; of a key with several parts, the first part
    #[arg(long, value_name = "PREFIX")]
    keys: Option<String>,
}

#[derive(Debug, Args)]
pub(super) struct ShownArgs {
    /// Do not wait for its end
    #[arg(long)]
    no_wait: bool,
    /// The most keys to list
    #[arg(long, default_value_t = 100)]
    limit: usize,
}

#[derive(Debug, Serialize)]
struct VerificationView {
    export: String,
    number: u64,
    /// `running`, `equal`, `partial` (equal as far as it can be compared), `repaired`, `different` or `failed`.
    state: &'static str,
    node: String,
    /// While it runs.
    doing: String,
    error: String,
    started_ms: i64,
    ended_ms: i64,
    through_ms: i64,
    sinks: Vec<SinkView>,
    /// Up to `--limit`.
    differences: Vec<DifferenceView>,
}

#[derive(Debug, Serialize)]
struct SinkView {
    sink: String,
    /// As that of the whole.
    state: &'static str,
    error: String,
    source_rows: u64,
    sink_rows: u64,
    moved: u64,
    differences: u64,
    repaired: u64,
    lost: u64,
    unchecked: u64,
    excused: u64,
    damage: Vec<String>,
}

#[derive(Debug, Serialize)]
struct DifferenceView {
    sink: String,
    collection: String,
    /// As JSON.
    key: String,
    kind: &'static str,
    state: &'static str,
}

impl From<ScopeArgs> for Scope {
    fn from(ScopeArgs { collection, keys }: ScopeArgs) -> Self {
        Self { collection: collection.unwrap_or_default(), key_prefix: keys.unwrap_or_default() }
    }
}

impl From<OrderArgs> for VerifyOrder {
    fn from(OrderArgs { sinks, scope, repair, rows_per_second }: OrderArgs) -> Self {
        Self { sinks, scope: Some(scope.into()), repair, rows_per_second, ..Self::default() }
    }
}

impl From<(String, Comparison)> for SinkView {
    fn from((sink, found): (String, Comparison)) -> Self {
        let state = match () {
            () if !found.error.is_empty() => "failed",
            () if found.unrepaired() > 0 => "different",
            () if found.repaired > 0 => "repaired",
            () if found.unchecked > 0 => "partial",
            () => "equal",
        };
        Self {
            sink,
            state,
            error: found.error,
            source_rows: found.source_rows,
            sink_rows: found.sink_rows,
            moved: found.moved,
            differences: found.differences,
            repaired: found.repaired,
            lost: found.lost,
            unchecked: found.unchecked,
            excused: found.excused,
            damage: found.damage,
        }
    }
}

impl From<Difference> for DifferenceView {
    fn from(found: Difference) -> Self {
        let kind = match found.kind() {
            DifferenceKind::Missing => "missing",
            DifferenceKind::Extra => "extra",
            DifferenceKind::Changed | DifferenceKind::Unspecified => "changed",
            DifferenceKind::Columns => "columns",
            DifferenceKind::Doubled => "doubled",
            DifferenceKind::History => "history",
            DifferenceKind::Parked => "parked",
        };
        let state = match found.state() {
            DifferenceState::Open | DifferenceState::Unspecified => "open",
            DifferenceState::Repaired => "repaired",
            DifferenceState::Lost => "lost",
        };
        Self { sink: found.sink, collection: found.collection, key: found.key, kind, state }
    }
}

impl VerificationView {
    fn new(export: String, last: GetVerificationResponse) -> Self {
        let Verification { number, started_ms, ended_ms, error, sinks, through_ms, .. } =
            last.verification.unwrap_or_default();
        let sinks: Vec<SinkView> = sinks.into_iter().map(Into::into).collect();
        let is_any = |state: &&str| sinks.iter().any(|it| it.state == *state);
        let state = match ["different", "failed", "repaired", "partial", "equal"]
            .into_iter()
            .find(is_any)
        {
            _ if ended_ms == 0 => "running",
            state => state.unwrap_or("failed"),
        };
        let (node, doing, differences) = (last.node, last.doing, Vec::new());
        Self {
            export,
            number,
            state,
            node,
            doing,
            error,
            started_ms,
            ended_ms,
            through_ms,
            sinks,
            differences,
        }
    }

    fn count(&self, of: impl Fn(&SinkView) -> u64) -> u64 {
        self.sinks.iter().map(of).sum()
    }

    /// Decides the exit code.
    fn outcome(&self) -> Result<()> {
        let open = self.count(|it| it.differences - it.repaired - it.lost);
        let failed = self.sinks.iter().find(|it| it.state == "failed");
        let why = match (self.state, failed) {
            ("different", _) if open > 0 => format!(
                "the sinks differ from the source; `tidegate verify {} --repair` mends most keys, \
                 and `tidegate dlq replay` those that are parked",
                self.export
            ),
            ("different", _) => "the sinks have damage that no repair can mend".to_owned(),
            ("failed", Some(it)) => format!("sink {} was not compared: {}", it.sink, it.error),
            ("failed", None) if self.error.is_empty() => "no sink can be read back".to_owned(),
            ("failed", None) => format!("nothing was compared: {}", self.error),
            _ => return Ok(()),
        };
        Err(Failure::failed(why))
    }
}

/// Runs `tidegate verify`.
pub(crate) async fn run(args: VerifyArgs, mut nodes: Endpoints, format: Format) -> Result<()> {
    let VerifyArgs { export, order, show, cancel, shown } = args;
    let number = if cancel {
        let request = || CancelVerificationRequest { export: export.clone() };
        nodes.ask(|it| async { client(it).cancel_verification(request()).await }).await?.number
    } else if show {
        get(&mut nodes, &export).await?.verification.map(|it| it.number).ok_or_else(|| {
            Failure::failed(format!("there was none yet; start one: tidegate verify {export}"))
        })?
    } else {
        return start(nodes, export, order.into(), &shown, format).await;
    };
    let view = report(nodes, export, number, &shown, format).await?;
    if cancel { Ok(()) } else { view.outcome() }
}

/// Starts a verification, and shows its result.
pub(super) async fn start(
    mut nodes: Endpoints,
    export: String,
    order: VerifyOrder,
    shown: &ShownArgs,
    format: Format,
) -> Result<()> {
    let request = StartVerificationRequest { export: export.clone(), order: Some(order) };
    let started =
        nodes.ask(|it| async { client(it).start_verification(request.clone()).await }).await?;
    report(nodes, export, started.number, shown, format).await?.outcome()
}

async fn report(
    mut nodes: Endpoints,
    export: String,
    number: u64,
    shown: &ShownArgs,
    format: Format,
) -> Result<VerificationView> {
    let last = follow(&mut nodes, &export, number, (!shown.no_wait).then_some(format)).await?;
    let mut view = VerificationView::new(export, last);
    if view.count(|it| it.differences) > 0
        && let Err(failure) = list(&mut nodes, &mut view, shown.limit).await
    {
        output::note(&format!("the keys are not listed: {failure}"));
    }
    output::show(format, &view, text).map(|()| view)
}

fn client(channel: Channel) -> VerificationsClient<Channel> {
    VerificationsClient::new(channel)
}

async fn get(nodes: &mut Endpoints, export: &str) -> Result<GetVerificationResponse> {
    let request = || GetVerificationRequest { export: export.to_owned(), here: false };
    nodes.ask_patiently(|it| async { client(it).get_verification(request()).await }).await
}

/// With a format for its progress, it waits for the end.
async fn follow(
    nodes: &mut Endpoints,
    export: &str,
    number: u64,
    waits: Option<Format>,
) -> Result<GetVerificationResponse> {
    let mut said = (String::new(), Instant::now());
    loop {
        let last = get(nodes, export).await?;
        let (known, ended_ms) =
            last.verification.as_ref().map_or((0, 0), |it| (it.number, it.ended_ms));
        if known > number {
            let why = format!("a newer one has replaced it; see `tidegate verify {export} --show`");
            return Err(Failure::failed(why));
        }
        // Another node may not know of it yet.
        if known == number && (ended_ms != 0 || waits.is_none()) {
            return Ok(last);
        }
        let is_news = last.doing != said.0 || said.1.elapsed() >= PROGRESS_INTERVAL;
        if let Some(format) = waits.filter(|_| is_news && !last.doing.is_empty()) {
            let rows = (last.rows > 0).then(|| format!(": {} rows", human::count(last.rows)));
            output::progress(&(last.doing.clone() + &rows.unwrap_or_default()), format);
            said = (last.doing, Instant::now());
        }
        tokio::time::sleep(POLL).await;
    }
}

async fn list(nodes: &mut Endpoints, view: &mut VerificationView, limit: usize) -> Result<()> {
    while let Some(room @ 1..) = limit.checked_sub(view.differences.len()) {
        let (export, skip) = (view.export.clone(), view.differences.len() as u64);
        let request = ListDifferencesRequest { export, number: view.number, skip, here: false };
        let page =
            nodes.ask(|it| async { client(it).list_differences(request.clone()).await }).await?;
        if page.differences.is_empty() {
            break;
        }
        view.differences.extend(page.differences.into_iter().take(room).map(Into::into));
    }
    Ok(())
}

fn text(view: &VerificationView) -> String {
    let head = format!("verification {} of {}", view.number, view.export);
    if view.state == "running" {
        let (node, export) = (&view.node, &view.export);
        return format!("{head} runs on node {node}; follow it: tidegate verify {export} --show");
    }
    let mut sinks = Rows::new(&[
        "SINK",
        "STATE",
        ">SOURCE ROWS",
        ">SINK ROWS",
        ">MOVED",
        ">DIFFERENT",
        ">REPAIRED",
        ">LOST",
    ]);
    for it in &view.sinks {
        let [a, b, c, d, e, f] =
            [it.source_rows, it.sink_rows, it.moved, it.differences, it.repaired, it.lost]
                .map(human::count);
        sinks.row([it.sink.clone(), it.state.to_owned(), a, b, c, d, e, f]);
    }
    let mut keys = Rows::new(&["SINK", "COLLECTION", "KEY", "DIFFERENCE", "STATE"]);
    for DifferenceView { sink, collection, key, kind, state } in &view.differences {
        keys.row([sink.as_str(), collection, key, kind, state].map(str::to_owned));
    }
    let more = view.count(|it| it.differences) - view.differences.len() as u64;
    let more =
        (more > 0).then(|| format!("{} keys are not listed; see --limit", human::count(more)));
    let notes =
        Vec::from_iter(more.into_iter().chain(view.sinks.iter().flat_map(notes))).join("\n");
    let took = time::duration_or_dash(time::since(view.started_ms, view.ended_ms));
    let end = match view.through_ms {
        0 => format!(
            "{head} has no result: {}",
            if view.error.is_empty() { view.state } else { &view.error }
        ),
        ms => format!("{head}: {}, as of {} UTC; took {took}", view.state, time::moment(ms)),
    };
    let parts = [sinks.or(""), keys.or(""), notes, end];
    Vec::from_iter(parts.into_iter().filter(|it| !it.is_empty())).join("\n\n")
}

fn notes(view: &SinkView) -> impl Iterator<Item = String> {
    let keys =
        |count, what: &str| (count > 0).then(|| format!("{} keys {what}", human::count(count)));
    let counts = [
        keys(view.unchecked, "have documents that cannot be compared"),
        keys(view.excused, "are not in it, as it had no snapshot or drops old records"),
        Some(view.error.clone()).filter(|it| !it.is_empty()),
    ];
    let all = counts.into_iter().flatten().chain(view.damage.iter().cloned());
    all.map(|note| format!("sink {}: {note}", view.sink))
}
