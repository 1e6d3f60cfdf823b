//! `tidegate checkpoint`.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use serde::Serialize;
use tidegate_proto::v1::backups_client::BackupsClient;
use tidegate_proto::v1::{Backup, ExportRows, RestoreExportRequest, Shard, TakeBackupRequest};

use crate::args::Common;
use crate::cluster::Cluster;
use crate::commands::apply;
use crate::connect::{Channel, Endpoints, MESSAGE_BYTES_MAX};
use crate::failure::{Failure, Result};
use crate::output::{self, Format};
use crate::table::Rows;
use crate::{files, human, positions, time};

#[derive(Debug, Subcommand)]
pub(crate) enum CheckpointCommand {
    /// Write the exports and their checkpoints to a file
    #[command(after_help = "Example:
  tidegate checkpoint backup /backups/tidegate.bak

Take one after each `apply` and each split of a shard, and daily. It has no documents, but the files
of exports as they were applied. Needs the role admin.")]
    Backup {
        /// Replaced if it exists
        backup: PathBuf,
        /// Only this export; may be repeated
        #[arg(long = "export", value_name = "EXPORT")]
        exports: Vec<String>,
    },
    /// Show checkpoints: those in a backup, or those of the cluster
    #[command(after_help = "Examples:
  tidegate checkpoint show /backups/tidegate.bak      # needs no cluster
  tidegate checkpoint show --export orders")]
    Show {
        /// A file of `checkpoint backup` [default: ask the cluster]
        backup: Option<PathBuf>,
        /// Only this export; may be repeated
        #[arg(long = "export", value_name = "EXPORT")]
        exports: Vec<String>,
    },
    /// Continue the exports of a lost cluster in this one, from where their sinks are
    #[command(after_help = "Examples:
  tidegate checkpoint restore /backups/tidegate.bak
  tidegate checkpoint restore /backups/tidegate.bak --export orders -f orders.toml

Each sink is asked what it has, and gets what follows. Nodes of the old cluster can no longer write to
it. Exports that this cluster has already are left alone, so the command can be repeated.")]
    Restore(RestoreArgs),
}

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// A file of `checkpoint backup`
    backup: PathBuf,
    /// Only this export; may be repeated
    #[arg(long = "export", value_name = "EXPORT")]
    exports: Vec<String>,
    /// The export's file, if it has changed since the backup
    #[arg(long, short, value_name = "FILE", requires = "exports")]
    file: Option<PathBuf>,
}

#[derive(Debug, Serialize)]
struct CheckpointsView {
    /// Of a backup: its cluster, and when it was taken.
    cluster_id: Option<String>,
    taken_ms: Option<i64>,
    shards: Vec<CheckpointView>,
}

#[derive(Debug, Serialize)]
struct CheckpointView {
    export: String,
    shard: String,
    epoch: u64,
    captured: u64,
    /// In the source.
    position: String,
    /// By sink.
    delivered: BTreeMap<String, u64>,
}

#[derive(Debug, Default, Serialize)]
struct RestoredView {
    exports: Vec<RestoredExportView>,
}

#[derive(Debug, Serialize)]
struct RestoredExportView {
    export: String,
    /// `restored`, `exists` or `failed`.
    state: &'static str,
    error: String,
    warnings: Vec<String>,
}

impl CheckpointView {
    fn new(export: &str, shard: &Shard) -> Self {
        let progress = shard.captured.as_ref().and_then(|it| it.progress.as_ref());
        Self {
            export: export.to_owned(),
            shard: shard.name().to_owned(),
            epoch: shard.epoch,
            captured: shard.last_captured(),
            position: progress.map(|it| positions::text(&it.stream)).unwrap_or_default(),
            delivered: shard
                .delivered
                .iter()
                .map(|(sink, at)| (sink.clone(), at.sequence))
                .collect(),
        }
    }
}

impl From<&Backup> for CheckpointsView {
    fn from(backup: &Backup) -> Self {
        let shards = backup
            .exports
            .iter()
            .flat_map(|rows| rows.shards.iter().map(|it| CheckpointView::new(name(rows), it)));
        Self {
            cluster_id: Some(backup.cluster_id.clone()),
            taken_ms: Some(backup.taken_ms),
            shards: shards.collect(),
        }
    }
}

/// Runs a `tidegate checkpoint` command.
pub(crate) async fn run(command: CheckpointCommand, common: &Common) -> Result<()> {
    match command {
        CheckpointCommand::Backup { backup: path, exports } => {
            let request = || TakeBackupRequest { exports: exports.clone() };
            let backup = common
                .nodes()?
                .ask_patiently(|it| async { client(it).take_backup(request()).await })
                .await?;
            // A job that runs on against a new cluster must not destroy what is to be restored there.
            if let Some(other) = read(&path, &[])
                .ok()
                .filter(|old| old.exports.iter().any(|it| is_lost(old, it, &backup)))
            {
                return Err(Failure::refused(format!(
                    "{} has exports of cluster {} that this one lacks; restore them, or choose another file",
                    path.display(),
                    other.cluster_id
                )));
            }
            files::replace(&path, &backup.to_file())?;
            let exports = human::plural(backup.exports.len(), "export");
            output::show(common.output, &CheckpointsView::from(&backup), |it| {
                format!(
                    "wrote {exports} with {} to {}",
                    human::plural(it.shards.len(), "shard"),
                    path.display()
                )
            })
        }
        CheckpointCommand::Show { backup: Some(path), exports } => {
            output::show(common.output, &CheckpointsView::from(&read(&path, &exports)?), table)
        }
        CheckpointCommand::Show { backup: None, exports } => output::show(
            common.output,
            &current(Cluster::new(common.nodes()?), exports).await?,
            table,
        ),
        CheckpointCommand::Restore(args) => restore(args, common).await,
    }
}

fn client(channel: Channel) -> BackupsClient<Channel> {
    BackupsClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

fn name(rows: &ExportRows) -> &str {
    rows.export.as_ref().map_or("", |it| &it.name)
}

/// Whether these rows of an `old` backup are of another cluster, and a `new` one has nothing in their place.
fn is_lost(old: &Backup, rows: &ExportRows, new: &Backup) -> bool {
    old.cluster_id != new.cluster_id && new.exports.iter().all(|it| name(it) != name(rows))
}

/// With only the exports that are `wanted`, or all.
fn read(path: &Path, wanted: &[String]) -> Result<Backup> {
    let fail = |why: &str| Failure::usage(format!("backup {}: {why}", path.display()));
    let mut bytes = Vec::new();
    let file = std::fs::File::open(path).map(|it| it.take(2 * MESSAGE_BYTES_MAX as u64));
    file.and_then(|mut it| it.read_to_end(&mut bytes)).map_err(|error| fail(&error.to_string()))?;
    let mut backup = Backup::from_file(&bytes).map_err(fail)?;
    let known = Vec::from_iter(backup.exports.iter().map(name));
    if let Some(export) = wanted.iter().find(|it| !known.contains(&it.as_str())) {
        return Err(fail(&format!("it has no export \"{export}\", but: {}", known.join(", "))));
    }
    backup.exports.retain(|rows| wanted.is_empty() || wanted.iter().any(|it| it == name(rows)));
    Ok(backup)
}

async fn current(mut cluster: Cluster, mut exports: Vec<String>) -> Result<CheckpointsView> {
    if exports.is_empty() {
        exports = cluster.exports().await?.into_iter().map(|it| it.name).collect();
    }
    let mut shards = Vec::new();
    for export in &exports {
        shards.extend(
            cluster.shards(export).await?.shards.iter().map(|it| CheckpointView::new(export, it)),
        );
    }
    Ok(CheckpointsView { cluster_id: None, taken_ms: None, shards })
}

fn table(view: &CheckpointsView) -> String {
    let mut rows = Rows::new(&["EXPORT", "SHARD", ">EPOCH", ">CAPTURED", "DELIVERED", "POSITION"]);
    for it in &view.shards {
        let delivered =
            Vec::from_iter(it.delivered.iter().map(|(sink, at)| format!("{sink}={at}"))).join(",");
        rows.row([
            it.export.clone(),
            it.shard.clone(),
            it.epoch.to_string(),
            it.captured.to_string(),
            delivered,
            positions::short(&it.position),
        ]);
    }
    let head = view.cluster_id.as_ref().zip(view.taken_ms).map(|(cluster, ms)| {
        format!("backup of cluster {cluster}, taken {} UTC\n\n", time::moment(ms))
    });
    head.unwrap_or_default() + &rows.or("no shards")
}

async fn restore(args: RestoreArgs, common: &Common) -> Result<()> {
    let mut backup = read(&args.backup, &args.exports)?;
    let (all, spec) =
        (std::mem::take(&mut backup.exports), args.file.as_deref().map(apply::read).transpose()?);
    if spec.is_some() && all.len() != 1 {
        return Err(Failure::usage("--file goes with one --export"));
    }
    let present = Cluster::new(common.nodes()?).exports().await?;
    let question = format!(
        "Restore {} as of {} UTC? Nodes of the old cluster can then no longer write to the sinks.",
        human::plural(all.len(), "export"),
        time::moment(backup.taken_ms)
    );
    if !output::confirm(&question, common.yes, common.output)? {
        output::note("nothing was changed");
        return Ok(());
    }
    let (mut nodes, mut view) = (common.nodes()?, RestoredView::default());
    for rows in all {
        let (export, uid) =
            (name(&rows).to_owned(), rows.export.as_ref().map(|it| it.uid(&backup.cluster_id)));
        let backup = Some(Backup { exports: vec![rows], ..backup.clone() });
        let request = RestoreExportRequest { backup, spec: spec.clone().unwrap_or_default() };
        let (state, error, warnings) =
            match present.iter().any(|it| it.name == export && Some(&it.origin) == uid.as_ref()) {
                true => ("exists", String::new(), Vec::new()),
                false => match restore_one(&mut nodes, &export, &request, common.output).await {
                    Ok(warnings) => ("restored", String::new(), warnings),
                    Err(failure) => ("failed", failure.to_string(), Vec::new()),
                },
            };
        view.exports.push(RestoredExportView { export, state, error, warnings });
    }
    output::show(common.output, &view, |it| {
        Vec::from_iter(it.exports.iter().map(restored)).join("\n")
    })?;
    match view.exports.iter().find(|it| it.state == "failed") {
        Some(it) => {
            Err(Failure::failed(format!("export {} is not restored: {}", it.export, it.error)))
        }
        None => Ok(()),
    }
}

/// Returns its warnings.
async fn restore_one(
    nodes: &mut Endpoints,
    export: &str,
    request: &RestoreExportRequest,
    format: Format,
) -> Result<Vec<String>> {
    let mut steps =
        nodes.ask(|it| async { client(it).restore_export(request.clone()).await }).await?;
    while let Some(step) = steps.message().await.map_err(|it| Failure::failed(it.message()))? {
        if step.restored {
            return Ok(step.warnings);
        }
        output::progress(
            &format!(
                "export {export}: {} of {} shards have asked their sinks",
                step.asked, step.shards
            ),
            format,
        );
    }
    Err(Failure::failed("the node has stopped; run this command again"))
}

fn restored(view: &RestoredExportView) -> String {
    let head = match view.state {
        "restored" => format!(
            "restored export {0}; `tidegate verify {0}` compares its sinks with the source",
            view.export
        ),
        "exists" => format!("export {} was restored before", view.export),
        _ => format!("export {} is not restored: {}", view.export, view.error),
    };
    view.warnings.iter().fold(head, |text, warning| format!("{text}\n  warning: {warning}"))
}
