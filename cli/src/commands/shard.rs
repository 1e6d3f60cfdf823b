//! `tidegate shard`.

use std::time::Duration;

use clap::Subcommand;
use serde::Serialize;
use tidegate_proto::v1::{MoveShardRequest, SplitShardRequest};

use crate::address::{self, Address};
use crate::cluster::Cluster;
use crate::commands::rebalance;
use crate::commands::steps::Receipt;
use crate::failure::{Failure, Result};
use crate::human;
use crate::output::{self, Format};
use crate::table::{self, Rows};
use crate::time;
use crate::troubles::{self, TroubleView};
use crate::views::{DeliveryView, Names, ShardView};

#[derive(Debug, Subcommand)]
pub(crate) enum ShardCommand {
    /// List shards with their readers, their progress and the lag of their sinks
    #[command(after_help = "Examples:\n  tidegate shard list\n  tidegate shard list orders")]
    List {
        /// Only those of this export
        export: Option<String>,
    },
    /// Show one shard
    #[command(after_help = "Examples:
  tidegate shard show orders/slots-00-15
  tidegate shard show orders/5/0      # by its id")]
    Show {
        /// The shard: EXPORT/SHARD
        #[arg(value_parser = address::export_or_shard)]
        shard: Address,
        /// SHARD, if only EXPORT stands before it
        #[arg(hide = true, value_parser = address::shard_of_export)]
        rest: Option<Address>,
    },
    /// Move a shard's reader, its writers, or both
    ///
    /// The new node first receives a copy of the spool while the shard keeps working,
    /// and then takes over. Each step is printed with the time since the start. If the
    /// new node fails meanwhile, the shard stays where it is.
    #[command(after_help = "Examples:
  tidegate shard move orders/slots-00-15 --reader node2
  tidegate shard move orders/slots-00-15 --writer lake=node3")]
    Move {
        /// The shard: EXPORT/SHARD
        #[arg(value_parser = address::shard)]
        shard: Address,
        /// Node to run the reader
        #[arg(long, required_unless_present = "writers")]
        reader: Option<String>,
        /// Node to write to a sink; can be repeated
        #[arg(long = "writer", value_name = "SINK=NODE", value_parser = sink_and_node)]
        writers: Vec<(String, String)>,
    },
    /// Split a shard in two
    ///
    /// Two new shards take over, each with half of the keys. Changes of a key keep their
    /// order at sinks and in feeds. This works for sources whose shards are ranges, once
    /// the snapshot is complete.
    #[command(after_help = "Example:\n  tidegate shard split orders/slots-00-31")]
    Split {
        /// The shard: EXPORT/SHARD
        #[arg(value_parser = address::shard)]
        shard: Address,
    },
    /// Balance the load between nodes
    ///
    /// Measures for a second how much each shard captures, then moves readers one by one
    /// from busy nodes to idle ones, like `shard move`. Shards stay in their source's
    /// region, and cordoned nodes get none.
    #[command(after_help = "Examples:
  tidegate shard rebalance --dry-run
  tidegate shard rebalance")]
    Rebalance {
        /// Only show the moves
        #[arg(long)]
        dry_run: bool,
    },
}

fn sink_and_node(text: &str) -> Result<(String, String), String> {
    let (sink, node) = text.split_once('=').ok_or("write it as SINK=NODE")?;
    Ok((sink.to_owned(), node.to_owned()))
}

#[derive(Debug, Serialize)]
struct ShardsView {
    /// Milliseconds since 1970 by the clock of the node that answered.
    now_ms: i64,
    shards: Vec<ShardView>,
    /// Those shards and sinks that have failed or stalled.
    troubles: Vec<TroubleView>,
}

/// Runs a `tidegate shard` command.
pub(crate) async fn run(command: ShardCommand, mut cluster: Cluster, format: Format) -> Result<()> {
    match command {
        ShardCommand::List { export } => {
            let view = view(&mut cluster, export.as_deref().unwrap_or_default()).await?;
            output::show(format, &view, |it| table(&it.shards, &it.troubles))
        }
        ShardCommand::Show { shard, rest } => {
            let address = shard.narrow(rest)?;
            if address.shard.is_empty() {
                return Err(Failure::usage("name the shard, too: EXPORT/SHARD"));
            }
            let (found, now_ms) = find(&mut cluster, &address).await?;
            output::show(format, &found, |it| detail(it, now_ms))
        }
        ShardCommand::Move { shard: Address { export, shard }, reader, writers } => {
            let reader = reader.unwrap_or_default();
            let writers = writers.into_iter().collect();
            let request = MoveShardRequest { export, shard, reader, writers };
            move_shard(&mut cluster, request, format).await?.show(format)
        }
        ShardCommand::Split { shard } => {
            split_shard(&mut cluster, shard, format).await?.show(format)?;
            output::progress(
                "earlier backups of this export are of no use now; run `tidegate checkpoint backup`",
                format,
            );
            Ok(())
        }
        ShardCommand::Rebalance { dry_run } => rebalance::run(&mut cluster, dry_run, format).await,
    }
}

/// Moves a shard; for people, prints each step as it happens.
pub(super) async fn move_shard(
    cluster: &mut Cluster,
    request: MoveShardRequest,
    format: Format,
) -> Result<Receipt> {
    let shard = format!("{}/{}", request.export, request.shard);
    let answers = cluster.move_shard(request).await?;
    Receipt::take(shard, answers, format).await
}

async fn split_shard(cluster: &mut Cluster, address: Address, format: Format) -> Result<Receipt> {
    let name = address.to_string();
    let Address { export, shard } = address;
    let answers = cluster.split_shard(SplitShardRequest { export, shard }).await?;
    Receipt::take(name, answers, format).await
}

/// One shard, and the time by the clock of the node that answered, in milliseconds since 1970.
pub(super) async fn find(cluster: &mut Cluster, address: &Address) -> Result<(ShardView, i64)> {
    let view = view(cluster, &address.export).await?;
    let found = view.shards.into_iter().find(|it| address.includes(&it.name, &it.id));
    Ok((found.ok_or_else(|| address.not_found())?, view.now_ms))
}

async fn view(cluster: &mut Cluster, export: &str) -> Result<ShardsView> {
    let answer = cluster.shards(export).await?;
    let names = Names::from(&cluster.status().await?);
    let now_ms = answer.now_ms;
    let shards = ShardView::all(&answer, &names);
    Ok(ShardsView { now_ms, shards, troubles: TroubleView::all(&answer.troubles) })
}

/// Shards as a table, with their troubles below it.
pub(super) fn table(shards: &[ShardView], troubles: &[TroubleView]) -> String {
    let heads =
        ["EXPORT", "SHARD", "STATE", ">EPOCH", "READER", ">CAPTURED", ">BYTES", "SINKS BEHIND"];
    let mut rows = Rows::new(&heads);
    for shard in shards {
        rows.row([
            shard.export.clone(),
            shard.name.clone(),
            state(shard),
            shard.epoch.to_string(),
            if shard.reader.is_empty() { "-".to_owned() } else { shard.reader.clone() },
            human::count(shard.captured.sequence),
            human::bytes(shard.captured.bytes),
            shard.sinks.iter().map(behind).collect::<Vec<_>>().join(", "),
        ]);
    }
    let mut text = rows.or("no shards yet: an export's shards are discovered after it is applied");
    // An older node reports failures, but no troubles.
    let no_troubles = troubles.is_empty();
    for shard in shards.iter().filter(|it| no_troubles && !it.failure.is_empty()) {
        text.push_str(&format!("\n{} {} failed: {}", shard.export, shard.name, shard.failure));
    }
    text + &troubles::text(troubles)
}

fn state(shard: &ShardView) -> String {
    match shard.state {
        "snapshot" => format!("snapshot {}", human::percent(shard.snapshot.share)),
        other => other.to_owned(),
    }
}

/// `lake 0`, `lake 1,200 (3.4 s)`, `lake failed, 1,200`.
fn behind(sink: &DeliveryView) -> String {
    if !sink.failure.is_empty() {
        return format!("{} failed, {}", sink.sink, human::count(sink.behind));
    }
    match (sink.behind, sink.lag_ms) {
        (0, _) | (_, None) => format!("{} {}", sink.sink, human::count(sink.behind)),
        (behind, Some(lag_ms)) => {
            let lag = time::duration(Duration::from_millis(lag_ms));
            format!("{} {} ({lag})", sink.sink, human::count(behind))
        }
    }
}

/// Empty if the source deletes nothing.
fn headroom(shard: &ShardView) -> String {
    let Some(left_ms) = shard.headroom_ms else { return String::new() };
    let left = time::duration(Duration::from_millis(left_ms));
    format!("{left} until the source deletes what is to be read next")
}

fn detail(shard: &ShardView, now_ms: i64) -> String {
    let copy = |node: &String| match shard.in_sync.contains(node) {
        true => node.clone(),
        false => format!("{node} (catching up)"),
    };
    let snapshot = &shard.snapshot;
    let captured = &shard.captured;
    let facts = table::facts(&[
        ("shard", format!("{} ({}) of {}", shard.name, shard.id, shard.export)),
        ("state", state(shard)),
        ("failure", shard.failure.clone()),
        ("reader", format!("{} (epoch {})", shard.reader, shard.epoch)),
        ("out of reach", shard.out_of_reach.join(", ")),
        ("moving to", shard.moving_to.clone()),
        ("move given up", shard.move_given_up.clone()),
        ("copies", shard.copies.iter().map(copy).collect::<Vec<_>>().join(", ")),
        (
            "snapshot",
            format!("{}, {} of {} chunks", snapshot.state, snapshot.chunks_done, snapshot.chunks),
        ),
        (
            "captured",
            format!(
                "sequence {}, {}, checkpoint {}",
                human::count(captured.sequence),
                human::bytes(captured.bytes),
                time::age(captured.at_ms, now_ms)
            ),
        ),
        ("headroom", headroom(shard)),
        ("gaps", shard.gaps.to_string()),
    ]);
    let heads = ["SINK", "WRITER", ">DELIVERED", ">BEHIND", ">LAG", "CHECKPOINT", "FAILED"];
    let mut rows = Rows::new(&heads);
    for sink in &shard.sinks {
        rows.row([
            sink.sink.clone(),
            sink.writer.clone(),
            human::count(sink.delivered.sequence),
            human::count(sink.behind),
            time::duration_or_dash(sink.lag_ms.map(Duration::from_millis)),
            time::age(sink.delivered.at_ms, now_ms),
            sink.failure.clone(),
        ]);
    }
    format!("{facts}\n\n{}", rows.or("no sinks: only feeds read this export"))
}
