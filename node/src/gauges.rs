//! Keeps the gauges of a node and its exports up to date.

use std::sync::Arc;
use std::time::Duration;

use tidegate_connectors::memory::Memory;
use tidegate_proto::v1::{Export, Shard};
use tidegate_raft_store::State;

use crate::clock;
use crate::cluster::Control;
use crate::log::checkpoint::{self, Motion, headroom};
use crate::log::spool::Spool;
use crate::telemetry;

/// Updates the gauges for as long as the node runs.
pub(crate) async fn run(control: Control, spool: Arc<Spool>) {
    let mut ticks = tokio::time::interval(Duration::from_secs(2));
    let motion = Motion::watch(control.clone());
    loop {
        ticks.tick().await;
        telemetry::group(control.leads(), control.applied());
        telemetry::disk_free(spool.free_bytes());
        telemetry::spool_bytes(spool.bytes());
        update_memory(&spool);
        control.read(|state| {
            checkpoint::tell(&motion, state, control.node());
            for export in state.exports() {
                update_export(state, export);
            }
        });
    }
}

fn update_memory(spool: &Spool) {
    let Memory { captures, recent, sinks, feeds, .. } = spool.memory();
    for (holder, bytes) in [
        ("captures", captures.used()),
        ("spool", recent.used() + spool.memory_bytes()),
        ("sinks", sinks.used()),
        ("feeds", feeds.used()),
    ] {
        telemetry::memory(holder, bytes);
    }
}

fn update_export(state: &State, export: &Export) {
    for sink in &export.sinks {
        let behind = state
            .shards_of(export.id)
            .map(|it| it.last_captured().saturating_sub(it.last_delivered(&sink.name)));
        telemetry::backlog(&export.name, &sink.name, behind.sum());
        if export.verification.is_some() {
            let shards = export.verified_through(&sink.name, state.shards_of(export.id));
            let through_ms = shards.map(|(_, ms)| ms).min().unwrap_or(0);
            let unrepaired = export.verified.get(&sink.name).map_or(0, |it| it.unrepaired);
            telemetry::verified(&export.name, &sink.name, through_ms, unrepaired);
        }
    }
    let is_failed = |shard: &&Shard| {
        !shard.failure.is_empty()
            || shard.sink_failures.keys().any(|it| !export.shadows.contains_key(it))
    };
    let failed = state.shards_of(export.id).filter(is_failed).count();
    let open = state.gaps().filter(|gap| {
        gap.repair.is_empty() && gap.shard.is_some_and(|shard| shard.export_id == export.id)
    });
    telemetry::troubles(&export.name, failed as u64, open.count() as u64);
    if let Some(left) = headroom(state, export.id, clock::now_ms()) {
        telemetry::headroom(&export.name, left);
    }
}
