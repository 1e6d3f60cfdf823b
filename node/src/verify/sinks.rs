//! Opens a sink to read it back, and waits until it has what is to be read.

use std::sync::Arc;

use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_connectors::sinks::{ReadBack, SinkShard};
use tidegate_proto::v1::{Export, ExportState, Shard};
use tidegate_raft_store::State;

use crate::cluster::Control;
use crate::roles::exports::Job;
use crate::windows::sink_of;

/// Names a sink to its connector, with the export's first shard.
pub(crate) fn name(control: &Control, export: &Export, sink: &str) -> SinkShard {
    let first =
        control.read(|state| state.shards_of(export.id).next().map(|it| it.name().to_owned()));
    SinkShard { shard: first.unwrap_or_default(), ..sink_of(control, export, sink) }
}

pub(crate) async fn open(
    control: &Control,
    job: &Job,
    export: &Export,
    sink: &str,
) -> Result<Arc<dyn ReadBack>> {
    let schemas: Vec<_> = control.read(|state| {
        state.schemas_of(export.id).map(|it| job.schemas.collection(it.clone())).collect()
    });
    job.sink(sink)?.settings().read_back(&name(control, export, sink), &schemas).await
}

/// See `Reading::shards`. A sink that has skipped changes says so only with its next one.
pub(crate) fn positions(shards: &[Shard], sink: &str) -> Vec<(String, u64)> {
    let position = |shard: &Shard| {
        let skipped = shard.joined.get(sink).map_or(0, |it| it.after);
        let has = shard.delivered.get(sink).filter(|at| at.records > 0 && at.sequence > skipped);
        (shard.name().to_owned(), has.map_or(0, |at| at.sequence))
    };
    shards.iter().map(position).collect()
}

/// The shards, once `sink` has all up to `upto`, and if that is asked for with its name, has published the
/// windows with it. Fails if it will not without an operator.
pub(crate) async fn until_has(
    control: &Control,
    export_id: u64,
    sink: (&str, bool),
    upto: &[u64],
) -> Result<Vec<Shard>> {
    control.until(|state| delivered(state, export_id, sink, upto).transpose()).await?
}

fn delivered(
    state: &State,
    export_id: u64,
    (name, withholds): (&str, bool),
    upto: &[u64],
) -> Result<Option<Vec<Shard>>> {
    let windows = state.windowing(export_id).filter(|_| withholds);
    let window = windows.and_then(|it| state.window(export_id, it.sinks.get(name)?.published));
    let is_paused = state.export(export_id).is_none_or(|it| it.state() == ExportState::Paused);
    let mut has_all = true;
    for ((index, shard), upto) in (0..).zip(state.shards_of(export_id)).zip(upto) {
        let is_published =
            window.map_or(0, |it| it.upto(index).0) >= *upto && shard.left_out.is_empty();
        if shard.last_delivered(name) >= *upto && (windows.is_none() || is_published) {
            continue;
        }
        let failure = shard.sink_failures.get(name).or_else(|| shard.set_aside.get(name));
        let obstacle = failure
            .map(String::as_str)
            .or(is_paused.then_some("the export is paused"))
            .or(shard.out_of_reach.iter().any(|it| it == name).then_some("it does not answer"));
        if let Some(why) = obstacle {
            let why = format!("it lacks changes of shard {}, and gets none: {why}", shard.name());
            return Err(Error::new(ErrorKind::Config, why));
        }
        has_all = false;
    }
    Ok(has_all.then(|| state.shards_of(export_id).take(upto.len()).cloned().collect()))
}
