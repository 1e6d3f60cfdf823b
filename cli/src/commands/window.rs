//! `tidegate window`.

use std::fmt::Write as _;

use clap::Subcommand;
use serde::Serialize;
use tidegate_proto::v1::windows_client::WindowsClient;
use tidegate_proto::v1::{
    CutWindowRequest, GetWindowRequest, LeaveOutShardRequest, ListWindowsRequest, Publication,
    VerifyWindowRequest, Window, WindowEntry,
};
use tonic::Streaming;

use crate::address::{self, Address};
use crate::commands::doctor;
use crate::connect::{Channel, Endpoints, MESSAGE_BYTES_MAX};
use crate::failure::{Failure, Result};
use crate::output::{self, Format};
use crate::table::{self, Rows};
use crate::views::CheckView;
use crate::{human, time};

#[derive(Debug, Subcommand)]
pub(crate) enum WindowCommand {
    /// List the newest windows of an export, and the sinks that have published them
    #[command(after_help = "Example:
  tidegate window list orders

An export has windows if its file has a table [window], for example with every = \"5m\".")]
    List {
        /// Name of the export
        export: String,
        /// How many; the cluster keeps up to 2,000
        #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
        last: u32,
    },
    /// Show the record of a window: its range in each shard, counts, hashes and manifests
    #[command(after_help = "Examples:
  tidegate window show orders        # the newest
  tidegate window show orders 17     # from the sinks, if the cluster no longer keeps it")]
    Show {
        /// Name of the export
        export: String,
        /// Number of the window [default: the newest]
        #[arg(value_parser = clap::value_parser!(u64).range(1..))]
        number: Option<u64>,
    },
    /// Read a window from the spool and from every sink, and compare it with its record
    #[command(after_help = "Examples:
  tidegate window verify orders                  # the newest that all sinks have dealt with
  tidegate window verify orders 17 --sink lake

The exit code is 1 if anything differs; each file or row that does is named.")]
    Verify {
        /// Name of the export
        export: String,
        /// Number of the window
        #[arg(value_parser = clap::value_parser!(u64).range(1..))]
        number: Option<u64>,
        /// Only this sink
        #[arg(long)]
        sink: Option<String>,
    },
    /// Cut a window now, and wait until every sink has published it
    #[command(after_help = "Example:
  tidegate window cut orders

The cut stays if this command is interrupted. `tidegate status` names what holds it back.")]
    Cut {
        /// Name of the export
        export: String,
        /// Return when the window is sealed
        #[arg(long)]
        no_wait: bool,
    },
    /// Publish windows without a shard that is stuck, until it has caught up
    #[command(after_help = "Example:
  tidegate window leave-out orders/slots-16-31 --reason \"its region is down\"

Those windows are not the source as of any moment, and their records say so. The shard's
changes are not lost: they are in the first window after its return.")]
    LeaveOut {
        /// The shard: EXPORT/SHARD
        #[arg(value_parser = address::shard)]
        shard: Address,
        /// Stored in the record of each window that lacks the shard
        #[arg(long)]
        reason: String,
    },
}

#[derive(Debug, Serialize)]
struct WindowsView {
    windows: Vec<WindowEntry>,
    /// Why no window can be cut now; empty if one can.
    waits: String,
}

#[derive(Debug, Serialize)]
struct VerifyView {
    checks: Vec<CheckView>,
}

#[derive(Debug, Serialize)]
struct LeftOutView {
    shard: String,
    reason: String,
}

/// Runs a `tidegate window` command.
pub(crate) async fn run(
    command: WindowCommand,
    mut nodes: Endpoints,
    format: Format,
) -> Result<()> {
    match command {
        WindowCommand::List { export, last } => {
            let request = ListWindowsRequest { export, limit: last };
            let answer =
                nodes.ask(|it| async { client(it).list_windows(request.clone()).await }).await?;
            output::show(
                format,
                &WindowsView { windows: answer.windows, waits: answer.waits },
                list,
            )
        }
        WindowCommand::Show { export, number } => {
            let request = GetWindowRequest { export, number: number.unwrap_or(0) };
            let entry =
                nodes.ask(|it| async { client(it).get_window(request.clone()).await }).await?;
            output::show(format, &entry, detail)
        }
        WindowCommand::Verify { export, number, sink } => {
            let request = VerifyWindowRequest {
                export,
                number: number.unwrap_or(0),
                sink: sink.unwrap_or_default(),
            };
            verify(&request, &mut nodes, format).await
        }
        WindowCommand::Cut { export, no_wait } => {
            let request = CutWindowRequest { export };
            let entries =
                nodes.ask(|it| async { client(it).cut_window(request.clone()).await }).await?;
            output::show(format, &follow(entries, no_wait, format).await?, detail)
        }
        WindowCommand::LeaveOut { shard: address, reason } => {
            let view = LeftOutView { shard: address.to_string(), reason: reason.clone() };
            let request =
                LeaveOutShardRequest { export: address.export, shard: address.shard, reason };
            nodes.ask(|it| async { client(it).leave_out_shard(request.clone()).await }).await?;
            output::show(format, &view, |it| {
                format!("windows do not wait for {} until it has caught up", it.shard)
            })
        }
    }
}

fn client(channel: Channel) -> WindowsClient<Channel> {
    WindowsClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

async fn next<T>(stream: &mut Streaming<T>) -> Result<Option<T>> {
    stream.message().await.map_err(|status| Failure::of_status("the node", &status))
}

async fn verify(
    request: &VerifyWindowRequest,
    nodes: &mut Endpoints,
    format: Format,
) -> Result<()> {
    let mut answers =
        nodes.ask(|it| async { client(it).verify_window(request.clone()).await }).await?;
    let mut checks = Vec::new();
    while let Some(check) = next(&mut answers).await? {
        output::progress(&format!("checked {}", check.name), format);
        checks.push(CheckView::from(check));
    }
    let verdict = doctor::verdict(&checks);
    output::show(format, &VerifyView { checks }, |it| doctor::table(&it.checks))?;
    verdict
}

async fn follow(
    mut entries: Streaming<WindowEntry>,
    no_wait: bool,
    format: Format,
) -> Result<WindowEntry> {
    output::progress("waiting for every shard to reach the cut", format);
    let mut entry =
        next(&mut entries).await?.ok_or_else(|| Failure::failed("the node has cut no window"))?;
    output::progress("sealed", format);
    while !no_wait && let Some(later) = next(&mut entries).await? {
        output::progress(&format!("published in {}", sinks(&later)), format);
        entry = later;
    }
    Ok(entry)
}

fn list(view: &WindowsView) -> String {
    let mut rows =
        Rows::new(&[">WINDOW", "CUT AT (UTC)", ">CHANGES", ">LATE", ">CAVEATS", "PUBLISHED IN"]);
    for (entry, window) in view.windows.iter().filter_map(|it| Some((it, it.window.as_ref()?))) {
        let counts = window.counts();
        rows.row([
            window.number.to_string(),
            moment(window.at_ms),
            human::count(counts.changes()),
            human::count(counts.late),
            window.caveats.len().to_string(),
            sinks(entry),
        ]);
    }
    let waits = if view.waits.is_empty() {
        String::new()
    } else {
        format!("\nthe next cut waits: {}", view.waits)
    };
    rows.or("no windows yet") + &waits
}

fn sinks(entry: &WindowEntry) -> String {
    let each =
        entry.sinks.iter().map(|(name, it)| match (it.skipped.is_empty(), it.without.len()) {
            (false, _) => format!("{name} (skipped)"),
            (true, 0) if it.parked > 0 => format!("{name} ({} parked)", it.parked),
            (true, 0) => name.clone(),
            (true, count) => format!("{name} (without {})", human::plural(count, "shard")),
        });
    each.collect::<Vec<_>>().join(", ")
}

fn detail(entry: &WindowEntry) -> String {
    let window = entry.window.clone().unwrap_or_default();
    let mut text = format!("{}\n\n{}", facts(&window), shards(&window));
    let mut rows = Rows::new(&["SINK", "PUBLISHED", "MANIFEST"]);
    for (name, Publication { manifest, summary, without, skipped, parked, .. }) in &entry.sinks {
        let mut what =
            if skipped.is_empty() { summary.clone() } else { format!("skipped, as {skipped}") };
        for (shard, why) in without {
            _ = write!(what, "; without {shard}: {why}");
        }
        if *parked > 0 {
            _ = write!(what, "; without {parked} parked, which its manifest names");
        }
        rows.row([name.clone(), what, manifest.clone()]);
    }
    _ = write!(text, "\n\n{}", rows.or("no sink has published it"));
    text
}

fn facts(window: &Window) -> String {
    let (lineage, counts) = (window.lineage.clone().unwrap_or_default(), window.counts());
    let kinds = [
        (counts.rows, "from a snapshot"),
        (counts.inserts, "inserted"),
        (counts.updates, "updated"),
        (counts.upserts, "upserted"),
        (counts.deletes, "deleted"),
        (counts.gaps, "marks of gaps"),
        (counts.letters, "copies of dead letters"),
        (counts.late, "late"),
    ];
    let kinds = kinds
        .iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, kind)| format!(", {} {kind}", human::count(*count)));
    let schemas = window.schemas.iter().map(|(name, version)| format!("{name} {version}"));
    let order =
        window.order.map_or("none: cut by the hybrid clock".to_owned(), |it| it.to_string());
    let mut facts = vec![
        (
            "window",
            format!("{} of {}, version {}", window.number, lineage.export, lineage.export_version),
        ),
        ("cut at", format!("{} UTC", moment(window.at_ms))),
        ("source", format!("{}, read by cluster {}", lineage.source_kind, lineage.cluster_id)),
        ("its order", order),
        (
            "changes",
            format!("{} in all{}", human::count(counts.changes()), kinds.collect::<String>()),
        ),
        ("content", counts.hash),
        ("schemas", schemas.collect::<Vec<_>>().join(", ")),
        ("record", window.hash.clone()),
        ("previous", window.previous.clone()),
    ];
    facts.extend(window.caveats.iter().map(|it| ("caveat", it.clone())));
    table::facts(&facts)
}

fn shards(window: &Window) -> String {
    let mut rows =
        Rows::new(&["SHARD", ">AFTER", ">UP TO", ">LATE", "NEWEST CHANGE (UTC)", "CONTENT"]);
    for shard in &window.shards {
        let counts = shard.counts.clone().unwrap_or_default();
        let newest = if shard.newest_ms == 0 { "-".to_owned() } else { moment(shard.newest_ms) };
        rows.row([
            shard.name.clone(),
            shard.after.to_string(),
            shard.upto.to_string(),
            counts.late.to_string(),
            newest,
            counts.hash,
        ]);
    }
    rows.or("")
}

/// With milliseconds, unless there are none; `sink sql --at` takes it as it is.
pub(super) fn moment(at_ms: i64) -> String {
    match at_ms.rem_euclid(1000) {
        0 => time::moment(at_ms),
        ms => format!("{}.{ms:03}", time::moment(at_ms)),
    }
}
