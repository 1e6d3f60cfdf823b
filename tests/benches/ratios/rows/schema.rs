//! SCHEMA: capture that learns schemas, compared with capture that does not. One node on one core, with
//! generated changes and no sink, so that nothing else hides the cost.

use std::cell::Cell;
use std::time::Duration;

use tokio::sync::Mutex;

use crate::bench::{Bench, Better, Goal, Outcome, float, timed};
use crate::node::{Node, Start, captured, generated};

const LARGE: Goal =
    goal("SCHEMA.1k", "capture that learns schemas to capture that does not, 1 KB documents");
const SMALL: Goal = goal("SCHEMA.320", "the same with 320 B documents");
const POLL_INTERVAL: Duration = Duration::from_millis(10);

const fn goal(id: &'static str, what: &'static str) -> Goal {
    Goal { id, what, goal: 0.97, better: Better::Higher, unit: "changes/s" }
}

pub(crate) async fn run(bench: &mut Bench) -> Outcome<()> {
    let node =
        Mutex::new(Node::start(&bench.folder()?, Start { cores: "1", ..Start::default() }).await?);
    let exports = Cell::new(0);
    for (goal, bytes, changes) in [(&LARGE, 1024, 300_000), (&SMALL, 320, 900_000)] {
        let rate = async |learns: bool| {
            let (name, mut node) =
                (format!("e{}", exports.replace(exports.get() + 1)), node.lock().await);
            let source = format!("document-bytes = {bytes}\nchanges = {changes}");
            node.apply(&generated(&name, &source, &format!("[schema]\nlearn = {learns}"))).await?;
            node.until(&name, POLL_INTERVAL, |shards| {
                shards.iter().any(|it| it.captured.is_some())
            })
            .await?;
            let (seconds, ()) =
                timed(node.until(&name, POLL_INTERVAL, |it| captured(it) >= changes)).await?;
            node.delete(&name).await?;
            Ok(float(changes) / seconds)
        };
        bench.pair(goal, async || rate(true).await, async || rate(false).await).await?;
    }
    node.into_inner().stop().await
}
