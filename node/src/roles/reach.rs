//! Takes over shards and writers from nodes that cannot reach the source or sink.
//!
//! ```text
//!   reader         source is silent ─────── two probes fail ─┐
//!   writer         sink is slow or fails ────── probe fails ─┴─ recorded as out of reach
//!   another node   its own probe succeeds ───────────────────── takes over
//! ```
//!
//! A node probes a source once for all its shards. If no node gets an answer, nothing moves. What
//! was taken over stays for a while, so that it does not move back and forth.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt as _;
use tidegate_connectors::sinks;
use tidegate_proto::v1::{Assign, Node, NodeState, SetOutOfReach, Shard, ShardId, command};
use tidegate_proto::{Epoch, NodeId};
use tidegate_raft_store::State;
use tokio::time::{Instant, timeout};

use crate::cluster::Control;
use crate::roles::Context;

/// How often the logs and the state are checked.
const INTERVAL: Duration = Duration::from_millis(400);
/// How long a source may bring nothing before it is probed. Doubles, up to the maximum, while the
/// source answers and still brings nothing.
const SILENT: Duration = Duration::from_secs(1);
const SILENT_MAX: Duration = Duration::from_secs(30);
/// How long an answer may take, and how many may be missing before the source counts as out of
/// reach.
const ANSWER_WAIT: Duration = Duration::from_millis(800);
const MISSED_MAX: u32 = 2;
/// How long each node that could take over waits for the one before it.
const TURN: Duration = Duration::from_secs(1);
/// The shortest and longest wait before something out of reach is probed again.
const RETRY: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(15);
/// How long a shard or writer stays where it is after it was taken over.
const STAY: Duration = Duration::from_secs(30);
/// Probes, or proposals, at the same time.
const PROBES_MAX: usize = 32;

/// What is probed: an export's source, or one of its sinks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Remote {
    export_id: u64,
    /// Empty for the source.
    sink: String,
}

/// Runs for as long as the node lives.
pub async fn run(context: Context) {
    let mut watch = Watch::new(context.control.node());
    loop {
        tokio::time::sleep(INTERVAL).await;
        let now = Instant::now();
        let mine = context.control.read(|state| readers(state, context.control.node()));
        let ends = mine.into_iter().map(|(shard, epoch)| {
            let last = context.spool.log(shard).map_or(0, |log| log.last().0);
            LogEnd { shard, epoch, last }
        });
        watch.note_logs(ends.collect(), now);
        context.control.read(|state| watch.note_unreachable(state, now));
        let asked = watch.due(now);
        let answers = futures::stream::iter(asked).map(|remote| probe(&context, remote));
        let answers: BTreeMap<_, _> = answers.buffer_unordered(PROBES_MAX).collect().await;
        if answers.is_empty() {
            continue;
        }
        let commands =
            context.control.read(|state| watch.on_answers(state, &answers, Instant::now()));
        propose(&context.control, commands).await;
    }
}

async fn propose(control: &Control, commands: Vec<command::Kind>) {
    let proposals = commands.into_iter().map(|kind| control.propose(kind));
    let mut outcomes = futures::stream::iter(proposals).buffer_unordered(PROBES_MAX);
    while let Some(outcome) = outcomes.next().await {
        if let Err(error) = outcome {
            tracing::warn!(error = %error, "could not record what is out of reach; trying again");
        }
    }
}

/// Probes a sink that keeps its writer waiting, and records it as out of reach if it does not
/// answer.
pub(crate) async fn probe_sink(context: Context, id: ShardId, epoch: Epoch, sink: String) {
    let remote = Remote { export_id: id.export_id, sink };
    let (Remote { sink, .. }, answers) = probe(&context, remote).await;
    if !answers {
        tracing::warn!(shard = %id, sink, "the sink does not answer this node");
        propose(&context.control, vec![set_out_of_reach(id, epoch, &sink, true)]).await;
    }
}

/// Whether `remote` answers this node.
async fn probe(context: &Context, remote: Remote) -> (Remote, bool) {
    let asked = async {
        let Ok(job) = context.exports.job(remote.export_id).await else { return false };
        if remote.sink.is_empty() {
            return job.source.answers().await;
        }
        let Some(sink) = job.sinks.get(&remote.sink) else { return false };
        sinks::answers(sink).await
    };
    let answers = timeout(ANSWER_WAIT, asked).await == Ok(true);
    (remote, answers)
}

/// The shards that `node` reads, with their epochs.
fn readers(state: &State, node: NodeId) -> Vec<(ShardId, Epoch)> {
    let mine = state.shards().filter(|shard| shard.reader == node.0 && shard.failure.is_empty());
    mine.map(|shard| (shard.id.unwrap_or_default(), Epoch(shard.epoch))).collect()
}

/// Where the log of a shard ends, under which epoch.
#[derive(Clone, Copy, Debug)]
struct LogEnd {
    shard: ShardId,
    epoch: Epoch,
    last: u64,
}

/// What one node remembers between checks. Does no I/O.
#[derive(Debug)]
struct Watch {
    node: NodeId,
    /// The sources of the shards that this node reads.
    sources: BTreeMap<ShardId, SourceWatch>,
    /// What other nodes cannot reach and this one could take over.
    candidates: BTreeMap<(ShardId, String), Candidate>,
    /// What was taken over: in which epoch, and since when this node knows.
    taken: BTreeMap<(ShardId, String), (u64, Instant)>,
}

/// How long the source of a shard has brought nothing, and when to probe it.
#[derive(Debug)]
struct SourceWatch {
    epoch: Epoch,
    last: u64,
    due: Instant,
    wait: Duration,
    missed: u32,
}

impl SourceWatch {
    fn new(epoch: Epoch, last: u64, now: Instant) -> Self {
        Self { epoch, last, due: now + SILENT, wait: SILENT, missed: 0 }
    }

    fn answered(&mut self, now: Instant) {
        self.missed = 0;
        self.wait = (self.wait * 2).min(SILENT_MAX);
        self.due = now + self.wait;
    }

    /// Due again at the next check, or later once the source counts as out of reach.
    fn missed(&mut self, now: Instant) {
        self.missed += 1;
        self.due = if self.missed < MISSED_MAX { now } else { now + RETRY };
    }
}

/// A source or sink that its present owner cannot reach, and when to probe it from here.
#[derive(Debug)]
struct Candidate {
    epoch: u64,
    due: Instant,
    wait: Duration,
}

impl Watch {
    fn new(node: NodeId) -> Self {
        let (sources, candidates) = (BTreeMap::new(), BTreeMap::new());
        Self { node, sources, candidates, taken: BTreeMap::new() }
    }

    /// Notes where the logs of the shards read here end.
    fn note_logs(&mut self, ends: Vec<LogEnd>, now: Instant) {
        let mut known = std::mem::take(&mut self.sources);
        for LogEnd { shard, epoch, last } in ends {
            let same = known.remove(&shard).filter(|it| (it.epoch, it.last) == (epoch, last));
            let source = same.unwrap_or_else(|| SourceWatch::new(epoch, last, now));
            self.sources.insert(shard, source);
        }
    }

    /// Notes what other nodes own and cannot reach.
    fn note_unreachable(&mut self, state: &State, now: Instant) {
        let rescued = state.shards().flat_map(|it| it.rescued.iter().map(move |sink| (it, sink)));
        let mut taken = std::mem::take(&mut self.taken);
        for (shard, (sink, epoch)) in rescued {
            let key = (shard.id.unwrap_or_default(), sink.clone());
            let same = taken.remove(&key).filter(|it| it.0 == *epoch);
            self.taken.insert(key, same.unwrap_or((*epoch, now)));
        }
        let unreached = state.shards().filter(|shard| shard.failure.is_empty());
        let unreached = unreached.flat_map(|it| it.out_of_reach.iter().map(move |sink| (it, sink)));
        let mut candidates = std::mem::take(&mut self.candidates);
        for (shard, sink) in unreached {
            let Some(turn) = turn(state, shard, sink, self.node) else { continue };
            let key = (shard.id.unwrap_or_default(), sink.clone());
            let stays = self.taken.get(&key).map_or(now, |(_, since)| *since + STAY);
            let due = stays.max(now + TURN * turn);
            let fresh = Candidate { epoch: shard.epoch, due, wait: RETRY };
            let same = candidates.remove(&key).filter(|it| it.epoch == shard.epoch);
            self.candidates.insert(key, same.unwrap_or(fresh));
        }
    }

    /// What to probe now.
    fn due(&self, now: Instant) -> BTreeSet<Remote> {
        let sources = self.sources.iter().filter(|(_, it)| it.due <= now);
        let sources = sources.map(|(id, _)| (id.export_id, String::new()));
        let theirs = self.candidates.iter().filter(|(_, it)| it.due <= now);
        let theirs = theirs.map(|((id, sink), _)| (id.export_id, sink.clone()));
        sources.chain(theirs).map(|(export_id, sink)| Remote { export_id, sink }).collect()
    }

    /// The commands that follow from the answers.
    fn on_answers(
        &mut self,
        state: &State,
        answers: &BTreeMap<Remote, bool>,
        now: Instant,
    ) -> Vec<command::Kind> {
        let answer = |id: &ShardId, sink: &str| {
            let remote = Remote { export_id: id.export_id, sink: sink.to_owned() };
            answers.get(&remote).copied()
        };
        let mut commands = Vec::new();
        for (id, source) in self.sources.iter_mut().filter(|(_, it)| it.due <= now) {
            match answer(id, "") {
                Some(true) => source.answered(now),
                Some(false) => source.missed(now),
                None => continue,
            }
            commands.extend(source_command(state, *id, source));
        }
        for ((id, sink), candidate) in self.candidates.iter_mut().filter(|(_, it)| it.due <= now) {
            let Some(answers) = answer(id, sink) else { continue };
            if answers {
                commands.extend(take_over(state, *id, sink, self.node));
            }
            candidate.due = now + candidate.wait;
            candidate.wait = (candidate.wait * 2).min(RETRY_MAX);
        }
        commands
    }
}

/// How many nodes come before this one in taking over; `None` if this one cannot. Nodes in the
/// owner's region come first, and within a region those in sync, which need not fetch anything.
fn turn(state: &State, shard: &Shard, sink: &str, me: NodeId) -> Option<u32> {
    let owner = if sink.is_empty() { Some(&shard.reader) } else { shard.writers.get(sink) };
    let owner = state.node(*owner?)?;
    let in_sync = |node: &&Node| shard.in_sync.contains(&node.id);
    let may = |node: &&Node| {
        let up = node.state() == NodeState::Up && !node.cordoned;
        up && node.id != owner.id && (!sink.is_empty() || in_sync(node))
    };
    let mut nodes: Vec<&Node> = state.nodes().filter(may).collect();
    nodes.sort_by_key(|node| (node.region != owner.region, !in_sync(node), node.id));
    nodes.iter().position(|node| node.id == me.0).and_then(|turn| u32::try_from(turn).ok())
}

/// The command that records a change in whether the source of a shard read here answers.
fn source_command(state: &State, id: ShardId, source: &SourceWatch) -> Option<command::Kind> {
    let shard = state.shard(id).filter(|shard| shard.epoch == source.epoch.0)?;
    let known = shard.out_of_reach.iter().any(String::is_empty);
    match (known, source.missed) {
        (true, 0) => Some(set_out_of_reach(id, source.epoch, "", false)),
        (false, missed @ MISSED_MAX..) => {
            if missed == MISSED_MAX {
                tracing::warn!(shard = %id, "the source does not answer this node");
            }
            Some(set_out_of_reach(id, source.epoch, "", true))
        }
        _ => None,
    }
}

/// The command that records whether a source (with an empty `sink`) or a sink is out of reach.
fn set_out_of_reach(id: ShardId, epoch: Epoch, sink: &str, out_of_reach: bool) -> command::Kind {
    let (shard, epoch, sink) = (Some(id), epoch.0, sink.to_owned());
    command::Kind::SetOutOfReach(SetOutOfReach { shard, epoch, sink, out_of_reach })
}

/// The command by which this node takes over, if that is still needed and allowed.
fn take_over(state: &State, id: ShardId, sink: &str, me: NodeId) -> Option<command::Kind> {
    let shard = state.shard(id).filter(|it| it.out_of_reach.iter().any(|it| it == sink))?;
    turn(state, shard, sink, me)?;
    tracing::warn!(shard = %id, sink, "taking over what another node cannot reach");
    let mut assign = Assign {
        shard: Some(id),
        replaces: shard.epoch,
        reader: shard.reader,
        writers: shard.writers.clone(),
        copies: shard.copies.clone(),
        anew: false,
        rescues: vec![sink.to_owned()],
    };
    match sink {
        "" => assign.reader = me.0,
        sink => drop(assign.writers.insert(sink.to_owned(), me.0)),
    }
    Some(command::Kind::Assign(assign))
}

#[cfg(test)]
#[path = "reach/tests.rs"]
mod tests;
