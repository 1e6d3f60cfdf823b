//! `tidegate gap`.

use clap::Subcommand;
use serde::Serialize;
use tidegate_proto::v1::RepairGapRequest;

use crate::address::{self, Address};
use crate::cluster::Cluster;
use crate::commands::shard::find;
use crate::failure::{Failure, Result};
use crate::gaps::GapView;
use crate::output::{self, Format};
use crate::table::{self, Rows};
use crate::time;
use crate::views::Names;

#[derive(Debug, Subcommand)]
pub(crate) enum GapCommand {
    /// List recorded losses and their repair
    #[command(after_help = "Examples:\n  tidegate gap list\n  tidegate gap list orders")]
    List {
        /// Only those of this export
        export: Option<String>,
    },
    /// Show one gap
    #[command(after_help = "Example:\n  tidegate gap show orders/5/0 2")]
    Show {
        /// The shard: EXPORT/SHARD
        #[arg(value_parser = address::shard)]
        shard: Address,
        /// Number of the gap
        number: u64,
    },
    /// Resolve an open gap, so that a waiting shard can continue
    #[command(after_help = "Examples:
  tidegate gap repair orders/5/0 2 --resnapshot     # reads the shard's rows again
  tidegate gap repair orders/5/0 2 --accept \"the table was emptied that day anyway\"

Reading the rows again finds rows that were deleted during the gap only if the export's
file says `sweep = true` under [snapshot].")]
    Repair {
        /// The shard: EXPORT/SHARD
        #[arg(value_parser = address::shard)]
        shard: Address,
        /// Number of the gap
        number: u64,
        /// Read the shard's rows again while changes keep streaming
        #[arg(long, required_unless_present = "accept")]
        resnapshot: bool,
        /// Continue without the lost changes; the reason is stored with the gap
        #[arg(long, value_name = "REASON", conflicts_with = "resnapshot")]
        accept: Option<String>,
    },
}

#[derive(Debug, Serialize)]
struct GapsView {
    gaps: Vec<GapView>,
}

/// Runs a `tidegate gap` command.
pub(crate) async fn run(command: GapCommand, mut cluster: Cluster, format: Format) -> Result<()> {
    match command {
        GapCommand::List { export } => {
            let gaps = views(&mut cluster, export.as_deref().unwrap_or_default()).await?;
            output::show(format, &GapsView { gaps }, |it| table(&it.gaps))
        }
        GapCommand::Show { shard, number } => {
            let gap = find_gap(&mut cluster, &shard, number).await?;
            output::show(format, &gap, detail)
        }
        GapCommand::Repair { shard: address, number, accept, resnapshot: _ } => {
            let Address { export, shard } = address.clone();
            let accepted = accept.unwrap_or_default();
            let request = RepairGapRequest { export, shard, number, accepted };
            cluster.repair_gap(request).await?;
            let gap = find_gap(&mut cluster, &address, number).await?;
            output::show(format, &gap, detail)
        }
    }
}

async fn find_gap(cluster: &mut Cluster, address: &Address, number: u64) -> Result<GapView> {
    let (found, _) = find(cluster, address).await?;
    let Address { export, shard } = address;
    let gaps = views(cluster, export).await?;
    let gap = gaps.into_iter().find(|it| it.shard == found.id && it.number == number);
    gap.ok_or_else(|| {
        Failure::refused(format!(
            "shard \"{shard}\" of export \"{export}\" has no gap {number}; see: tidegate gap list \
             {export}"
        ))
    })
}

async fn views(cluster: &mut Cluster, export: &str) -> Result<Vec<GapView>> {
    let gaps = cluster.gaps(export).await?;
    let names = Names::from(&cluster.status().await?);
    Ok(gaps.iter().map(|gap| GapView::new(gap, &names)).collect())
}

fn detail(gap: &GapView) -> String {
    let lost = (gap.after < gap.upto).then(|| format!("{} to {}", gap.after + 1, gap.upto));
    table::facts(&[
        ("gap", format!("{} of shard {} of {}", gap.number, gap.shard, gap.export)),
        ("kind", gap.kind.to_owned()),
        ("found", time::age(gap.at_ms, time::now_ms())),
        ("after", format!("sequence {}", gap.after)),
        ("lost", lost.unwrap_or_default()),
        ("from", gap.from.clone()),
        ("to", gap.to.clone()),
        ("detail", gap.detail.clone()),
        ("repair", repair(gap)),
    ])
}

fn repair(gap: &GapView) -> String {
    let rows = if gap.collection.is_empty() { "all rows" } else { &gap.collection };
    match (&gap.repair[..], gap.round) {
        ("", 0) if gap.queued => format!("queued: {rows} is read again after the current snapshot"),
        ("", 0) if !gap.awaits.is_empty() => format!("in progress; then {}", gap.awaits),
        ("", 0) => "open: decide with `tidegate gap repair`".to_owned(),
        ("", round) => format!("in progress: snapshot {round} reads {rows} again"),
        (repair, _) => repair.to_owned(),
    }
}

fn table(gaps: &[GapView]) -> String {
    let now_ms = time::now_ms();
    let mut rows = Rows::new(&["EXPORT", "SHARD", ">GAP", "KIND", "FOUND", "REPAIR", "DETAIL"]);
    for gap in gaps {
        rows.row([
            gap.export.clone(),
            gap.shard.clone(),
            gap.number.to_string(),
            gap.kind.to_owned(),
            time::age(gap.at_ms, now_ms),
            repair(gap),
            gap.detail.clone(),
        ]);
    }
    rows.or("no gaps: nothing was lost")
}
