//! SCHEMA: capture that learns schemas, compared with capture that does not. Changes are generated, and
//! there is no sink, so that nothing else hides the cost.
//!
//! From one run to the next, a node varies by more than that cost. So two nodes run at the same time on
//! one core, of which each gets half, and they change roles within each round.

use std::time::Duration;

use tokio::time::sleep;

use crate::bench::{Bench, Better, Goal, Outcome, float};
use crate::node::{Node, Start, captured, generated};

const LARGE: Goal =
    goal("SCHEMA.1k", "capture that learns schemas to capture that does not, 1 KB documents");
const SMALL: Goal = goal("SCHEMA.320", "the same with 320 B documents");
const WARM_UP: Duration = Duration::from_secs(1);
const WINDOW: Duration = Duration::from_secs(5);

const fn goal(id: &'static str, what: &'static str) -> Goal {
    Goal { id, what, goal: 0.97, better: Better::Higher, unit: "changes/s" }
}

pub(crate) async fn run(bench: &mut Bench) -> Outcome<()> {
    let start = Start { cores: "1", ..Start::default() };
    let mut one = Node::start(&bench.folder()?, start.clone()).await?;
    let mut other = Node::start(&bench.folder()?, start).await?;
    for (goal, bytes) in [(&LARGE, 1024), (&SMALL, 320)] {
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        for round in 0..bench.rounds {
            let first = race([&mut one, &mut other], bytes).await?;
            let second = race([&mut other, &mut one], bytes).await?;
            ours.push(f64::midpoint(first[0], second[0]));
            theirs.push(f64::midpoint(first[1], second[1]));
            bench.round(goal, round, ours[round], theirs[round]);
        }
        bench.line(goal, &ours, &theirs, "both at the same time on one core")?;
    }
    one.stop().await?;
    other.stop().await
}

/// The changes per second of a node that learns, and of one that does not.
async fn race(mut nodes: [&mut Node; 2], document_bytes: usize) -> Outcome<[f64; 2]> {
    let source = format!("document-bytes = {document_bytes}");
    for (node, learns) in nodes.iter_mut().zip([true, false]) {
        node.apply(&generated("race", &source, &format!("[schema]\nlearn = {learns}"))).await?;
    }
    let mut counts = Vec::new();
    for wait in [WARM_UP, WINDOW] {
        sleep(wait).await;
        for node in &mut nodes {
            counts.push(captured(&node.shards("race").await?));
        }
    }
    for node in nodes {
        node.delete("race").await?;
    }
    Ok([0, 1].map(|side| float(counts[2 + side] - counts[side]) / WINDOW.as_secs_f64()))
}
