//! What `tidegate doctor` checks of each export: its shards, its schemas, its source and its sinks.

use tidegate_proto::v1::{Check, Export};
use tidegate_raft_store::State;
use tonic::Status;

use crate::api::admin::{doctor, plan};
use crate::api::catalog;
use crate::api::subscriptions::listed;
use crate::cluster::Control;
use crate::log::checkpoint::Motion;

/// Checks one export, or all if `name` is empty.
pub(super) async fn check(
    control: &Control,
    motion: &Motion,
    name: &str,
) -> Result<Vec<Check>, Status> {
    let mut checks = Vec::new();
    let specs: Vec<Export> = control.read(|state| {
        let wanted = state.exports().filter(|it| name.is_empty() || it.name == name);
        let specs = wanted.map(|export| {
            checks.extend(doctor::shards(motion, state, export));
            checks.extend(doctor::headroom(state, export));
            checks.extend(subscriptions(state, export));
            export.clone()
        });
        specs.collect()
    });
    if specs.is_empty() && !name.is_empty() {
        return Err(Status::not_found(format!("there is no export \"{name}\"")));
    }
    for export in specs {
        checks.extend(breaks(control, &export));
        let Export { name: export, spec, .. } = export;
        let mut found = plan::checks(&spec).await;
        if let (Ok(found), Ok(claims)) = (&mut found, plan::claims(control, &spec).await) {
            found.extend(claims);
        }
        let found = found.unwrap_or_else(|error| vec![plan::failed("file", &error.to_string())]);
        checks.extend(
            found.into_iter().map(|it| Check { name: format!("{export}: {}", it.name), ..it }),
        );
    }
    Ok(checks)
}

/// A failed check for each subscription that the spool no longer waits for.
fn subscriptions(state: &State, export: &Export) -> impl Iterator<Item = Check> {
    let late = listed(state, export).into_iter().filter(|it| it.too_far_behind);
    late.map(|it| {
        let (export, name) = (it.export, it.subscription.unwrap_or_default().name);
        Check {
            name: format!("{export}: subscription {name}"),
            passed: false,
            detail: format!("it is {} changes behind, more than [retention] behind-bytes keeps", it.behind),
            remedy: format!("start its members; if they are refused, run `tidegate subscription reset {export} {name}`"),
        }
    })
}

/// A failed check for each schema with breaks that are not accepted. It names no field: more callers
/// may run `doctor` than may see schemas.
fn breaks(control: &Control, export: &Export) -> Vec<Check> {
    let reports = catalog::reports(control, export, None).into_iter();
    let checks = reports.filter_map(|report| {
        let version = report.breaks.iter().rfind(|it| !it.accepted)?.version;
        let (name, collection) = (&export.name, report.schema?.collection);
        Some(Check {
            name: format!("{name}: schema of {collection}"),
            passed: false,
            detail: format!("version {version} breaks what [schema] expects"),
            remedy: format!(
                "see `tidegate schema show {name} {collection}`; change [schema], or put accepted \
                 = {{ {collection:?} = {version} }} there"
            ),
        })
    });
    checks.collect()
}
