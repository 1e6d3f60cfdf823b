//! `tidegate export`.

use clap::Subcommand;
use serde::Serialize;
use tidegate_proto::v1::{ExportState, Rate};

use crate::args::Common;
use crate::cluster::Cluster;
use crate::commands::{rewind, shard};
use crate::failure::Result;
use crate::human;
use crate::output::{self, Format};
use crate::progress::{self, SnapshotProgress};
use crate::table::{self, Rows};
use crate::time;
use crate::troubles::TroubleView;
use crate::verified::VerifiedView;
use crate::views::{ExportView, Names, RateView, ShardView};

#[derive(Debug, Subcommand)]
pub(crate) enum ExportCommand {
    /// List the exports
    #[command(after_help = "Example:\n  tidegate export list")]
    List,
    /// Show an export: its file, its shards, its sinks
    #[command(after_help = "Example:\n  tidegate export show orders")]
    Show {
        /// Name of the export
        export: String,
    },
    /// Stop writing to sinks and reading rows; changes are still captured, so nothing is lost
    #[command(after_help = "Example:\n  tidegate export pause orders

The spool keeps what is not written; `tidegate export show` shows how much that is. Capture stops
when the spool reaches its disk limit; the source may then delete changes before they are read.")]
    Pause {
        /// Name of the export
        export: String,
    },
    /// Continue a paused export, and retry whatever failed
    #[command(after_help = "Example:\n  tidegate export resume orders

Fix the cause first: `tidegate shard list` shows why a shard has failed.")]
    Resume {
        /// Name of the export
        export: String,
    },
    /// Limit how fast each shard reads its source, or remove the limit
    #[command(after_help = "Examples:
  tidegate export rate orders --rows 500       # reduces the load of a snapshot
  tidegate export rate orders --changes 10000
  tidegate export rate orders --reset          # uses the rate in the export's file

An export of four shards is captured at up to four times the limit. Limits stay until you
change them, also after a failover. If capture is too slow, the source may delete changes
before they are read.")]
    Rate {
        /// Name of the export
        export: String,
        /// Changes per shard and second; 0: no limit
        #[arg(long, required_unless_present_any = ["rows", "reset"])]
        changes: Option<u32>,
        /// Snapshot rows per shard and second; 0: no limit
        #[arg(long)]
        rows: Option<u32>,
        /// Use the rate in the export's file again
        #[arg(long, conflicts_with_all = ["changes", "rows"])]
        reset: bool,
    },
    /// Deliver changes again from the spool, while the export goes on
    #[command(after_help = rewind::EXAMPLE)]
    Rewind(rewind::RewindArgs),
    /// Delete an export, its spool and its checkpoints; data at sinks stays
    #[command(after_help = "Example:\n  tidegate export delete orders --yes")]
    Delete {
        /// Name of the export
        export: String,
    },
}

#[derive(Debug, Serialize)]
struct ExportsView {
    exports: Vec<ExportView>,
}

#[derive(Debug, Serialize)]
struct ExportDetailView {
    #[serde(flatten)]
    export: ExportView,
    snapshot: SnapshotProgress,
    shards_of: Vec<ShardView>,
    /// Its shards and sinks that have failed or stalled.
    troubles: Vec<TroubleView>,
    /// How far each sink is verified; empty before the first verification.
    verified: Vec<VerifiedView>,
    /// The export file as it was applied.
    spec: String,
}

#[derive(Debug, Serialize)]
struct DoneView {
    export: String,
    /// `active`, `paused`, `deleted`, `limited` or `as fast as its file says`.
    state: &'static str,
}

/// Runs a `tidegate export` command.
pub(crate) async fn run(
    command: ExportCommand,
    mut cluster: Cluster,
    common: &Common,
) -> Result<()> {
    let format = common.output;
    match command {
        ExportCommand::List => {
            let troubles = TroubleView::all(&cluster.status().await?.troubles);
            let exports = ExportView::all(&cluster.exports().await?, &troubles);
            let document = ExportsView { exports };
            output::show(format, &document, |it| table(&it.exports, time::now_ms()))
        }
        ExportCommand::Show { export } => show(cluster, &export, format).await,
        ExportCommand::Rewind(args) => rewind::run(args, common.nodes()?, format).await,
        ExportCommand::Pause { export } => {
            cluster.set_export_state(&export, ExportState::Paused).await?;
            done(export, "paused", format)
        }
        ExportCommand::Resume { export } => {
            cluster.set_export_state(&export, ExportState::Active).await?;
            done(export, "active", format)
        }
        ExportCommand::Rate { export, changes, rows, reset } => {
            let rate =
                (!reset).then(|| Rate { changes: changes.unwrap_or(0), rows: rows.unwrap_or(0) });
            cluster.set_export_rate(&export, rate).await?;
            if let Some(Rate { changes, rows }) = rate {
                let limit = RateView { changes, rows }.text();
                let shards = cluster.export(&export).await?.shards as usize;
                let shards = human::plural(shards, "shard");
                output::note(&format!("{limit}; the export has {shards}"));
            }
            done(export, if reset { "as fast as its file says" } else { "limited" }, format)
        }
        ExportCommand::Delete { export } => delete(cluster, export, common).await,
    }
}

async fn show(mut cluster: Cluster, name: &str, format: Format) -> Result<()> {
    let export = cluster.export(name).await?;
    let answer = cluster.shards(name).await?;
    let names = Names::from(&cluster.status().await?);
    let troubles = TroubleView::all(&answer.troubles);
    let document = ExportDetailView {
        snapshot: progress::of(&answer.shards),
        shards_of: ShardView::all(&answer, &names),
        export: ExportView { in_trouble: troubles.len(), ..ExportView::from(&export) },
        troubles,
        verified: VerifiedView::all(&export, &answer.shards),
        spec: export.spec,
    };
    output::show(format, &document, detail)
}

async fn delete(mut cluster: Cluster, name: String, common: &Common) -> Result<()> {
    let export = cluster.export(&name).await?;
    let question = format!(
        "Delete export {name} (version {}, {}) with its spool and checkpoints?",
        export.version,
        human::plural(export.shards as usize, "shard")
    );
    if !output::confirm(&question, common.yes, common.output)? {
        output::note("nothing was changed");
        return Ok(());
    }
    cluster.delete_export(&name).await?;
    done(name, "deleted", common.output)
}

fn done(export: String, state: &'static str, format: Format) -> Result<()> {
    let document = DoneView { export, state };
    output::show(format, &document, |it| format!("export {} is {}", it.export, it.state))
}

pub(super) fn table(exports: &[ExportView], now_ms: i64) -> String {
    let mut rows =
        Rows::new(&["EXPORT", "STATE", "SOURCE", "SINKS", ">SHARDS", ">VERSION", "CREATED"]);
    for export in exports {
        rows.row([
            export.name.clone(),
            state(export),
            export.source.clone(),
            export.sinks.join(", "),
            export.shards.to_string(),
            export.version.to_string(),
            time::age(export.created_ms, now_ms),
        ]);
    }
    rows.or("no exports yet; create one: tidegate apply -f FILE")
}

/// `active`, `active, 2 in trouble`.
fn state(export: &ExportView) -> String {
    match export.in_trouble {
        0 => export.state.to_owned(),
        troubles => format!("{}, {troubles} in trouble", export.state),
    }
}

fn detail(view: &ExportDetailView) -> String {
    let export = &view.export;
    let snapshot = &view.snapshot;
    let records: u64 = view.shards_of.iter().map(|it| it.captured.records).sum();
    let facts = table::facts(&[
        ("export", format!("{} (version {})", export.name, export.version)),
        ("state", state(export)),
        ("source", export.source.clone()),
        ("sinks", export.sinks.join(", ")),
        ("rate", export.rate.map_or_else(String::new, RateView::text)),
        ("created", time::age(export.created_ms, time::now_ms())),
        ("snapshot", format!("{} ({})", snapshot.state, human::percent(snapshot.share))),
        ("captured", format!("{} changes", human::count(records))),
    ]);
    let shards = shard::table(&view.shards_of, &view.troubles);
    let spec = view.spec.trim_end();
    let parts = [facts, shards, VerifiedView::table(&view.verified), spec.to_owned()];
    Vec::from_iter(parts.into_iter().filter(|it| !it.is_empty())).join("\n\n")
}
