//! Removes erased keys from this node's files, once retention has dropped their changes from all spools.

use std::sync::Arc;

use tidegate_connectors::error::Result;
use tidegate_connectors::kit::blocking;
use tidegate_proto::v1::{Erasure, ErasureStep, ShardId, command};
use tokio::time::Instant;

use super::{INTERVAL, has_all_up};
use crate::verify::Verifier;

/// After a compaction, the next waits so many times as long as that took.
const REST: u32 = 10;

/// Runs for as long as the node lives.
pub(crate) async fn run(verifier: Verifier) {
    verifier.context.control.caught_up().await;
    let mut due = Instant::now();
    loop {
        tokio::time::sleep(INTERVAL).await;
        if let Err(error) = step(&verifier, &mut due).await {
            tracing::warn!(error = %error, "erased keys are still in this node's files; trying again");
            tokio::time::sleep(INTERVAL * REST).await;
        }
    }
}

/// Compacts nothing before `due`.
async fn step(verifier: &Verifier, due: &mut Instant) -> Result<()> {
    let (control, node) = (&verifier.context.control, verifier.context.control.node().0);
    let open = control.read(|state| {
        let all =
            state.exports().flat_map(|export| state.erasing(export.id).map(|it| (export.id, it)));
        let open = all.filter(|(_, it)| it.is_checked() && !it.compacted.contains(&node));
        Vec::from_iter(open.map(|(id, it)| (id, it.clone(), has_all_up(state, &it.truncated))))
    });
    let mut ready = Vec::new();
    for (export_id, erasure, is_everywhere) in open {
        let step =
            ErasureStep { export_id, numbers: vec![erasure.number], ..ErasureStep::default() };
        // Until no node has the changes, this one may copy them again.
        if !is_truncated(verifier, export_id, &erasure)? {
            continue;
        }
        if !erasure.truncated.contains(&node) {
            control
                .insist(command::Kind::ErasureStep(ErasureStep { truncated: vec![node], ..step }))
                .await?;
        } else if is_everywhere && Instant::now() >= *due && verifier.forget_keys(export_id).await?
        {
            ready.push(ErasureStep { compacted: vec![node], ..step });
        }
    }
    if !ready.is_empty() {
        let (started, spool) = (Instant::now(), Arc::clone(&verifier.context.spool));
        blocking("the spool", move || spool.compact()).await?;
        *due = Instant::now() + started.elapsed() * REST;
    }
    for step in ready {
        control.insist(command::Kind::ErasureStep(step)).await?;
    }
    Ok(())
}

/// Deletes that are kept for a sink that misses them have keys too.
fn is_truncated(verifier: &Verifier, export_id: u64, erasure: &Erasure) -> Result<bool> {
    for (index, upto) in (0..).zip(&erasure.spooled) {
        let Some(log) = verifier.context.spool.log(ShardId { export_id, index }) else { continue };
        if log.first().0 <= *upto || log.looked()?.is_some() {
            return Ok(false);
        }
    }
    Ok(true)
}
