//! Nodes of two versions in one cluster.

use std::path::Path;
use std::time::Duration;

use tonic::async_trait;

use super::{Arena, Fault};
use crate::Outcome;

/// Stops one node after the other and starts it again with the binaries of another version; then
/// the same with the old binaries.
pub(super) struct RollingUpgrade {
    pick: usize,
    duration: Duration,
    /// Starts with other binaries than before.
    starts: usize,
}

impl RollingUpgrade {
    pub(super) fn new(pick: usize, duration: Duration) -> Self {
        Self { pick, duration, starts: 0 }
    }

    /// Restarts all nodes with the binaries in a folder, each once the cluster has recovered from
    /// the one before.
    async fn roll(&mut self, arena: &mut Arena, folder: &Path) -> Outcome<()> {
        let size = arena.world.size();
        for node in (0..size).map(|step| (self.pick + step) % size) {
            let before = run(arena, node, node);
            arena.world.cluster.signal(node, "TERM");
            let status = arena.world.cluster.wait_for_exit(node).await;
            if !status.success() {
                return Err(format!("node{node} exited with {status} after SIGTERM").into());
            }
            arena.world.cluster.setup(node).binaries = Some(folder.to_owned());
            arena.world.cluster.start_node(node);
            // The last report may be from before it exited.
            let counts = |it: &Arena| {
                (0..size).all(|by| run(it, by, node).is_some_and(|run| Some(run) != before))
            };
            arena.until("all nodes know the node's new run", counts).await?;
            arena.until_healthy().await?;
            arena.until_write_arrives().await?;
            let process = arena.world.cluster.pid(node).ok_or("the node is not running")?;
            let program = std::fs::read_link(format!("/proc/{process}/exe"))?;
            if program.parent() != Some(folder.canonicalize()?.as_path()) {
                return Err(format!("node{node} runs {}", program.display()).into());
            }
            self.starts += 1;
        }
        Ok(())
    }
}

/// Moves all nodes to the other version for good, and then to encrypted connections, one by one. From
/// then on their certificates are replaced all the time.
pub(super) async fn encrypt(arena: &mut Arena) -> Outcome<()> {
    let next = arena.next.take().ok_or("there is no other version")?;
    RollingUpgrade::new(0, Duration::ZERO).roll(arena, &next).await?;
    arena.world.cluster.adopt(next.clone());
    let finished = arena.world.cluster.cli(&["cluster", "finish-upgrade", "--yes"]);
    if !finished.status.success() {
        return Err(String::from_utf8_lossy(&finished.stderr).into());
    }
    arena.world.cluster.certify();
    RollingUpgrade::new(0, Duration::ZERO).roll(arena, &next).await?;
    arena.world.cluster.expect_encryption();
    arena.renew_certificates();
    arena.until_healthy().await?;
    arena.until_changes_arrive().await?;
    Ok(())
}

#[async_trait]
impl Fault for RollingUpgrade {
    fn duration(&self) -> Duration {
        self.duration
    }

    async fn inject(&mut self, arena: &mut Arena) -> Outcome<String> {
        let next = arena.next.clone();
        let next = next.ok_or("there is no other version; set FROM=commit")?;
        self.roll(arena, &next).await?;
        Ok("all nodes were moved to another version and back".to_owned())
    }

    async fn heal(&mut self, arena: &mut Arena) -> Outcome<()> {
        let before = arena.world.cluster.binaries().to_owned();
        self.roll(arena, &before).await
    }

    async fn proof(&self, arena: &Arena) -> Outcome<String> {
        if self.starts != 2 * arena.world.size() {
            return Err(format!("{} nodes started", self.starts).into());
        }
        Ok(format!("{} starts with other binaries", self.starts))
    }
}

/// The run of a node's process, as another node last reported it; `None` if that does not know it.
fn run(arena: &Arena, by: usize, node: usize) -> Option<u64> {
    let name = arena.world.cluster.name(node);
    let nodes = arena.watch.view_of(by).status.nodes;
    nodes.iter().find(|it| it.name == name).map(|it| it.run)
}
