//! Which nodes do which part of a verification. `None` stands for the one that runs it.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_proto::v1::{Node, NodeState};
use tidegate_raft_store::State;

use super::messages::Terms;
use super::run::Run;

/// How many chunks of the source are read at a time. With fewer than two, reading and computing take turns.
const READERS_MIN: usize = 2;
const READERS_MAX: usize = 8;

/// A look that is to be taken, with the index of its target.
pub(super) type Job = (usize, Terms);

/// One for each chunk that is read at a time: this node, and others in the regions that capture reads from.
pub(super) fn readers(state: &State, run: &Run) -> Vec<Option<Node>> {
    let readers = state.shards_of(run.export.id).filter_map(|it| state.node(it.reader));
    let regions: BTreeSet<_> = readers.map(|node| &node.region).collect();
    let here = run.context.control.node().0;
    let others =
        state.nodes().filter(|it| it.id != here && is_free(it) && regions.contains(&it.region));
    let mut nodes = Vec::from_iter(others.take(READERS_MAX - 1).cloned().map(Some));
    nodes.resize(READERS_MIN.max(nodes.len() + 1), None);
    nodes
}

/// Gives each of `jobs` to the node with the fewest among those that write its sink, and so reach it.
pub(super) fn looks(state: &State, run: &Run, jobs: Vec<Job>) -> Vec<(Option<Node>, Vec<Job>)> {
    let (here, mut shares) = (run.context.control.node().0, BTreeMap::<_, Vec<_>>::new());
    for job in jobs {
        let sink = &run.targets[job.0].name;
        let writers =
            state.shards_of(run.export.id).filter_map(|it| state.node(*it.writers.get(sink)?));
        let writers = writers.filter(|it| is_free(it)).map(|it| it.id);
        let node = writers.min_by_key(|id| (shares.get(id).map_or(0, Vec::len), *id != here));
        shares.entry(node.unwrap_or(here)).or_default().push(job);
    }
    let other = |id| state.node(id).filter(|_| id != here).cloned();
    shares.into_iter().map(|(id, jobs)| (other(id), jobs)).collect()
}

fn is_free(node: &Node) -> bool {
    node.state() == NodeState::Up && !node.cordoned
}
