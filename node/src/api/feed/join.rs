//! Lets a subscriber join a durable subscription, and decides where a new one begins.

use std::time::Duration;

use tidegate_connectors::error::ErrorKind;
use tidegate_proto::Sequence;
use tidegate_proto::v1::subscribe_start::From;
use tidegate_proto::v1::{
    Beginning, Export, FeedFilter, InSync, SubscribeStart, SubscriptionJoin, SubscriptionReport,
    command, outcome,
};
use tonic::Status;

use crate::api::admin::names;
use crate::api::admin::propose::act;
use crate::api::feed::lane::Plan;
use crate::api::feed::member::{Member, Until};
use crate::cluster::{Control, status};
use crate::config::{ExportSpec, SnapshotMode, check_name};
use crate::log::exchange::Exchange;

const PATIENCE: Duration = Duration::from_secs(30);

/// How long this node may take to apply the join.
const APPLY_WAIT: Duration = Duration::from_secs(5);

pub(super) async fn join(
    plan: Plan,
    start: &SubscribeStart,
    credit: u64,
) -> Result<Member, Status> {
    check_name("a subscription's name", &start.subscription).map_err(|error| status(&error))?;
    if matches!(start.from, Some(From::Token(_))) || start.sealed || !start.shards.is_empty() {
        return Err(Status::invalid_argument(
            "a subscription keeps its own place in all shards: leave out token, shards and sealed",
        ));
    }
    let (control, name) = (plan.control.clone(), start.subscription.clone());
    let export = control.read(|state| names::export(state, &start.export).cloned())?;
    let exists = control.read(|state| state.subscriptions_of(export.id).any(|it| it.name == name));
    let beginning = match exists {
        true => Beginning::default(),
        false => {
            beginning(&control, &plan.exchange, &export, start.from == Some(From::Latest(true)))
                .await?
        }
    };
    let mut filter = FeedFilter {
        collections: start.collections.clone(),
        operations: start.operations.clone(),
        condition: start.condition.clone(),
    };
    filter.collections.sort();
    filter.operations.sort_unstable();
    let (export_id, member) = (export.id, rand::random());
    let node = Some(InSync { node: control.node().0, run: control.run() });
    let command = SubscriptionJoin {
        export_id,
        name,
        filter: Some(filter),
        member,
        node,
        beginning: Some(beginning),
    };
    let Some(outcome::Kind::Created(created)) =
        act(&control, Default::default(), command::Kind::SubscriptionJoin(command)).await?
    else {
        return Err(Status::internal("joining gave no subscription"));
    };
    // If this runs out, the member finds that it has no place, and leaves.
    let applied = control
        .until(|state| state.subscription(export_id, created.id)?.members.get(&member).map(drop));
    drop(tokio::time::timeout(APPLY_WAIT, applied).await);
    Ok(Member {
        plan,
        last: SubscriptionReport {
            export_id,
            subscription: created.id,
            member,
            ..SubscriptionReport::default()
        },
        credit: credit.into(),
        patience: if start.acknowledge_ms == 0 {
            PATIENCE
        } else {
            Duration::from_millis(start.acknowledge_ms.into())
        },
        until: start.until_now.then_some(Until::Snapshot),
    })
}

/// At the start of each shard if the spool still has that. Otherwise rows are read again, unless the
/// export reads none.
pub(crate) async fn beginning(
    control: &Control,
    exchange: &Exchange,
    export: &Export,
    latest: bool,
) -> Result<Beginning, Status> {
    let has_changes = |it: &&tidegate_proto::v1::Shard| {
        !latest && it.captured.as_ref().is_some_and(|at| at.sequence > 0)
    };
    let shards: Vec<_> = control.read(|state| {
        state.shards_of(export.id).filter(has_changes).filter_map(|it| it.id).collect()
    });
    for shard in shards {
        match exchange.fetch(shard, Sequence(0)).await {
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::Gone => {
                let spec = ExportSpec::parse(&export.spec).map_err(|error| status(&error))?;
                let rows = spec.snapshot.mode == SnapshotMode::Initial;
                return Ok(Beginning { latest: !rows, rows });
            }
            Err(error) => return Err(status(&error)),
        }
    }
    Ok(Beginning { latest, rows: false })
}
