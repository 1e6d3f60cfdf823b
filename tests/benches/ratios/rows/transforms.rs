//! TRANSFORM: an export with a filter, a mask and a derived field, compared with one without.
//!
//! The filter looks at two fields and lets every row pass, so both sides write the same number of
//! changes. The rate is that of a fixed number of them, from `apply` until a lake has all. The lake
//! waits briefly, since its last wait is part of the time.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::bench::{Bench, Better, Goal, Outcome, float, require};
use crate::node::{Node, Start, delivered, generated};

const LARGE: Goal =
    goal("TRANSFORM.1k", "a filter, a mask and a derived field to none, 1 KB changes to a lake");
const SMALL: Goal = goal("TRANSFORM.320", "the same with 320 B changes");
const TRANSFORMS: &str = "[[transform]]\nwhere = 'total >= 0 && status != \"draft\"'\n\
                          mask = ['customer']\nderive.tax = 'total * 0.19'";
const SHARDS: u64 = 4;
/// Of each shard.
const CHANGES: u64 = 250_000;
const TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

const fn goal(id: &'static str, what: &'static str) -> Goal {
    Goal { id, what, goal: 0.8, better: Better::Higher, unit: "changes/s" }
}

pub(crate) async fn run(bench: &mut Bench) -> Outcome<()> {
    for (goal, bytes) in [(&LARGE, 1024), (&SMALL, 320)] {
        let mut rates = [Vec::new(), Vec::new()];
        for round in 0..bench.rounds {
            for side in [round % 2, 1 - round % 2] {
                rates[side].push(rate(bench, bytes, [TRANSFORMS, ""][side]).await?);
            }
            bench.round(goal, round, rates[0][round], rates[1][round]);
        }
        bench.line(goal, &rates[0], &rates[1], "4 shards; every row passes the filter")?;
    }
    Ok(())
}

async fn rate(bench: &mut Bench, document_bytes: usize, transforms: &str) -> Outcome<f64> {
    let folder = bench.folder()?;
    let mut node = Node::start(&folder, Start::default()).await?;
    let source =
        format!("shards = {SHARDS}\ndocument-bytes = {document_bytes}\nchanges = {CHANGES}");
    let lake = format!("[[sink]]\nkind = 'lake'\ndelay-ms = 200\npath = {:?}", folder.join("lake"));
    node.apply(&generated("run", &source, &format!("{transforms}\n{lake}"))).await?;
    let start = Instant::now();
    while delivered(&node.shards("run").await?, "lake") < SHARDS * CHANGES {
        require(start.elapsed() < TIMEOUT, "all changes arrive")?;
        sleep(POLL_INTERVAL).await;
    }
    let seconds = start.elapsed().as_secs_f64();
    let shards = node.shards("run").await?;
    let records = shards.iter().filter_map(|it| it.delivered.get("lake")).map(|it| it.records);
    require(records.sum::<u64>() == SHARDS * CHANGES, "no change is parked or left out")?;
    node.stop().await?;
    std::fs::remove_dir_all(folder)?;
    Ok(float(SHARDS * CHANGES) / seconds)
}
