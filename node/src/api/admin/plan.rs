//! Checks an export file, and lists what applying it would change.

use std::sync::Arc;

use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_connectors::sinks::{self, SinkConfig, SinkShard, TargetKind};
use tidegate_connectors::sources::{self, Source, SourceConfig};
use tidegate_proto::Epoch;
use tidegate_proto::v1::{
    Check, Export, ExportPut, PlanResponse, PlanStep, ShardSpec, SinkRef, SinkRejoin, command,
    outcome,
};
use tidegate_raft_store::State;

use crate::api::admin::changes::{MOVE, changes, step};
use crate::api::admin::outlook;
use crate::api::admin::redact;
use crate::api::transforms::{self, Change};
use crate::cluster::Control;
use crate::cluster::folder::strangers;
use crate::config::{self, ExportSpec};

/// An export file as a command. Fails if it cannot be applied.
pub(crate) fn command(text: &str, replaces: u64) -> Result<ExportPut> {
    let spec = ExportSpec::parse(text)?;
    SourceConfig::parse(&spec)?;
    let mut refs = Vec::new();
    for sink in spec.sinks()? {
        let config = sinks::parse(&sink)?;
        config.suits(spec.source_kind()?)?;
        if config.settings().needs_shared_schemas() && !spec.contract().learns() {
            let why =
                format!("sink \"{}\" needs schemas; remove [schema] learn = false", sink.name);
            return Err(Error::new(ErrorKind::Config, why));
        }
        if spec.window().is_some() && !sinks::remembers(&config) {
            let why = format!(
                "sink \"{}\" cannot publish windows; give it a `path`, or remove [window]",
                sink.name
            );
            return Err(Error::new(ErrorKind::Config, why));
        }
        refs.push(SinkRef { name: sink.name, kind: sink.kind });
    }
    Ok(ExportPut {
        name: spec.name.clone(),
        spec: text.to_owned(),
        source_kind: spec.source_kind()?.to_owned(),
        sinks: refs,
        replaces,
        level: config::level(text),
        windows: spec.window().is_some(),
        parks: false,
        shadows: spec.shadows()?,
    })
}

/// As [`command`], unless the export as it is cannot be changed into that. Also returns how its
/// transforms change.
pub(super) async fn admitted(
    control: &Control,
    text: &str,
    replaces: u64,
) -> Result<(ExportPut, Option<Change>)> {
    let put = command(text, replaces)?;
    check_windows(control, &put)?;
    let change = Change::of(control, &ExportSpec::parse(text)?).await?;
    // Until an upgrade is finished, new exports stop at what a sink refuses, as old ones do.
    let parking = command::Kind::ExportPut(ExportPut { parks: true, ..ExportPut::default() });
    let parks = replaces == 0 && control.read(|state| state.is_known_to_all(&parking)).is_ok();
    Ok((ExportPut { parks, ..put }, change))
}

/// Fails if `wanted` ends the windows of an export while a sink stays that needs them.
fn check_windows(control: &Control, wanted: &ExportPut) -> Result<()> {
    let present = control.read(|state| {
        state.export_named(&wanted.name).filter(|it| state.windowing(it.id).is_some()).cloned()
    });
    let Some(present) = present.filter(|_| !wanted.windows) else { return Ok(()) };
    for sink in ExportSpec::parse(&wanted.spec)?.sinks()? {
        let stays = present.sinks.iter().any(|it| it.name == sink.name && it.kind == sink.kind);
        if stays && sinks::parse(&sink)?.settings().withholds() {
            let why = format!(
                "sink \"{}\" shows changes only with their windows; keep [window], with every = \"1s\" \
                 for little delay, or replace the sink by one with another name and location",
                sink.name
            );
            return Err(Error::new(ErrorKind::Config, why));
        }
    }
    Ok(())
}

/// What would change, and whether source and sinks are ready. Refuses what applying the file would
/// refuse.
pub(super) async fn plan(control: &Control, text: &str) -> Result<PlanResponse> {
    let (wanted, transforms) = admitted(control, text, 0).await?;
    let present = control.read(|state| state.export_named(&wanted.name).cloned());
    if let Some(present) = present.as_ref().filter(|it| it.source_kind != wanted.source_kind) {
        let why = format!(
            "export {:?} reads from {}; delete it to read from {} under that name",
            present.name, present.source_kind, wanted.source_kind
        );
        return Err(Error::new(ErrorKind::Config, why));
    }
    let mut checks = checks(text).await?;
    checks.extend(claims(control, text).await?);
    if checks.iter().all(|check| check.passed || !check.name.starts_with("source")) {
        let found = transforms::checks(&ExportSpec::parse(text)?).await;
        checks.extend(found.unwrap_or_else(|error| vec![failed("transforms", &error.to_string())]));
    }
    let of_transforms =
        transforms.iter().flat_map(|it| control.read(|state| it.steps(state, present.as_ref())));
    let steps = steps(&wanted, present.as_ref(), of_transforms);
    if steps.iter().any(|step| step.verb == MOVE) {
        checks.extend(control.read(can_move));
    }
    // An existing export has begun its snapshot already.
    if present.is_none() && checks.iter().all(|check| check.passed) {
        checks.extend(outlook::check(&ExportSpec::parse(text)?, &*source(text).await?).await);
    }
    Ok(PlanResponse {
        name: wanted.name.clone(),
        version: present.as_ref().map_or(0, |export| export.version),
        steps,
        checks,
        offers_rewrite: present.is_some() && transforms.is_some_and(|it| it.offers_rewrite()),
    })
}

/// The source of an export file.
pub(super) async fn source(text: &str) -> Result<Arc<dyn Source>> {
    sources::open(&SourceConfig::parse(&ExportSpec::parse(text)?)?).await
}

/// Tests source and sinks of an export file.
pub(super) async fn checks(text: &str) -> Result<Vec<Check>> {
    let spec = ExportSpec::parse(text)?;
    let mut checks = match sources::open(&SourceConfig::parse(&spec)?).await {
        Ok(source) => source.check().await,
        Err(error) => vec![failed("source", &error.to_string())],
    };
    for sink in spec.sinks()? {
        let found = sinks::check(&sinks::parse(&sink)?).await;
        checks.extend(found.into_iter().map(|check| of_sink(&sink.name, check)));
    }
    checks.extend(redact::check(text));
    Ok(checks)
}

/// The checks of sinks that depend on the cluster and on the export's shards. One fails if a target
/// contains what another export of this name delivered: one that was deleted, or of another cluster.
pub(super) async fn claims(control: &Control, text: &str) -> Result<Vec<Check>> {
    let spec = ExportSpec::parse(text)?;
    let (uid, mut shards) = control.read(|state| {
        let export = state.export_named(&spec.name);
        let shards = export.into_iter().flat_map(|it| state.shards_of(it.id));
        let uid = export.map_or("new".to_owned(), |it| it.uid(&control.identity().cluster_id));
        (uid, shards.filter_map(|shard| shard.spec.clone()).collect::<Vec<_>>())
    });
    if shards.is_empty()
        && let Ok(source) = source(text).await
    {
        shards = source.discover().await.unwrap_or_default();
    }
    if shards.is_empty() {
        shards.push(ShardSpec::default());
    }
    let mut checks = Vec::new();
    for sink in spec.sinks()? {
        let shards = shards.iter().map(|shard| SinkShard {
            export: spec.name.clone(),
            uid: uid.clone(),
            shard: shard.name.clone(),
            sink: sink.name.clone(),
            epoch: Epoch(0),
        });
        let shards: Vec<_> = shards.collect();
        let config = sinks::parse(&sink)?;
        let folder = shared_folder(control, &config, spec.window().is_some()).await;
        let window_ms = spec.window().and_then(|it| it.every).map(|it| it.ms.cast_unsigned());
        let found = folder.into_iter().chain(config.settings().advice(shards.len(), window_ms));
        checks.extend(found.chain(erasure(&config)).map(|check| of_sink(&sink.name, check)));
        let admitted = sinks::admits(&config, &shards).await;
        // Other problems show in the sink's own checks.
        if let Err(error) = admitted
            && error.kind() == ErrorKind::Config
        {
            let name = format!("sink {}: target", sink.name);
            let remedy = "do as the detail says, or give the export another name".to_owned();
            checks.push(Check { name, passed: false, detail: error.to_string(), remedy });
        }
    }
    Ok(checks)
}

/// A check that passes, for a sink that erasures leave as it is.
fn erasure(config: &SinkConfig) -> Option<Check> {
    let detail =
        "its files are never rewritten, so `tidegate erase` leaves keys in them".to_owned();
    let check = Check { name: "erasure".to_owned(), passed: true, detail, ..Check::default() };
    (config.settings().target_kind() == TargetKind::Archive).then_some(check)
}

fn of_sink(sink: &str, check: Check) -> Check {
    Check { name: format!("sink {sink}: {}", check.name), ..check }
}

/// Whether all nodes see the same folder, for a sink that needs that.
async fn shared_folder(control: &Control, config: &SinkConfig, has_windows: bool) -> Option<Check> {
    const NAME: &str = "shared folder";
    let settings = config.settings();
    let folder = if has_windows { settings.folder_of_windows() } else { settings.shared_folder() }?;
    let strangers = match strangers(control, &folder).await {
        Ok(strangers) => strangers,
        Err(error) => return Some(failed(NAME, &error.to_string())),
    };
    let silent = (!strangers.silent.is_empty()).then(|| {
        let names = strangers.silent.join(", ");
        format!("no answer from {names}; start or remove these nodes, so that it can be proven")
    });
    Some(match strangers.complaint(&folder).or(silent) {
        Some(why) => failed(NAME, &why),
        None => {
            let detail = format!("all nodes see the same {}", folder.display());
            Check { name: NAME.to_owned(), passed: true, detail, ..Check::default() }
        }
    })
}

/// A failed check if sinks cannot get another target before the cluster's upgrade is finished.
fn can_move(state: &State) -> Option<Check> {
    let kind = command::Kind::SinkRejoin(SinkRejoin::default());
    let refused = state.is_known_to_all(&kind).err()?;
    let reason = match refused.kind {
        Some(outcome::Kind::Refused(refused)) => refused.reason,
        Some(_) | None => String::new(),
    };
    let remedy = "finish the upgrade, then give the sink another place".to_owned();
    let name = "sinks that move".to_owned();
    Some(Check { name, passed: false, detail: reason, remedy })
}

pub(super) fn failed(name: &str, detail: &str) -> Check {
    Check {
        name: name.to_owned(),
        passed: false,
        detail: detail.to_owned(),
        remedy: "fix what the detail names, then try again".to_owned(),
    }
}

fn steps(
    wanted: &ExportPut,
    present: Option<&Export>,
    of_transforms: impl IntoIterator<Item = PlanStep>,
) -> Vec<PlanStep> {
    let named = |sink: &SinkRef| format!("sink {} ({})", sink.name, sink.kind);
    let Some(present) = present else {
        let mut steps = vec![step("create", format!("export {}", wanted.name))];
        steps.push(step("read", format!("source ({})", wanted.source_kind)));
        steps.extend(of_transforms);
        steps.extend(wanted.sinks.iter().map(|sink| step("add", named(sink))));
        return steps;
    };
    let mut steps = changes(&present.spec, &wanted.spec);
    steps.extend(of_transforms);
    // A sink that has changed its kind is another sink.
    let missing = |sinks: &[SinkRef], sink: &SinkRef| !sinks.contains(sink);
    for sink in wanted.sinks.iter().filter(|sink| missing(&present.sinks, sink)) {
        steps.push(step("add", named(sink)));
    }
    for sink in present.sinks.iter().filter(|sink| missing(&wanted.sinks, sink)) {
        steps.push(step("remove", format!("{} and its checkpoints", named(sink))));
    }
    if steps.is_empty() && present.spec != wanted.spec {
        let what = "comments or layout of the file, but no setting".to_owned();
        steps.push(step("change", what));
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(sinks: &[&str]) -> ExportPut {
        let sinks =
            sinks.iter().map(|&name| SinkRef { name: name.to_owned(), kind: "lake".to_owned() });
        ExportPut { name: "orders".to_owned(), sinks: sinks.collect(), ..ExportPut::default() }
    }

    #[test]
    fn a_plan_names_what_is_added_and_what_is_removed() {
        let present = Export { sinks: put(&["a", "b"]).sinks, ..Export::default() };
        let verbs: Vec<_> = steps(&put(&["b", "c"]), Some(&present), [])
            .into_iter()
            .map(|step| (step.verb, step.what))
            .collect();
        assert_eq!(verbs[0], ("add".to_owned(), "sink c (lake)".to_owned()));
        assert_eq!(verbs[1], ("remove".to_owned(), "sink a (lake) and its checkpoints".to_owned()));
        assert!(steps(&put(&["a", "b"]), Some(&present), []).is_empty());
    }
}
