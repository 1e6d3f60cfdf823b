//! The leader's placement loop.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use tidegate_proto::v1::{Assign, Node, NodeState, SetCopies, Shard, ShardId, command};
use tidegate_raft_store::State;
use tokio::time::Instant;

use crate::cluster::Control;
use crate::cluster::placement::arithmetic::{Life, Now, Problem, Site, Writer, balance, place};
use crate::cluster::placement::moves::Moves;
use crate::cluster::placement::rates::{Rates, weight};
use crate::config::{ClusterConfig, ExportSpec};

/// How often the loop runs even if nothing has changed.
pub(crate) const INTERVAL: Duration = Duration::from_secs(1);
/// Commands proposed at the same time.
const PROPOSALS_MAX: usize = 512;
/// For how long a node that came back gets nothing that runs well elsewhere.
const FRESH_FOR: Duration = Duration::from_secs(10);

/// Places shards for as long as this node runs, but only while it leads: proposes the
/// differences between the wanted placement and the actual one.
pub async fn run(control: Control) {
    let mut topology = control.topology();
    let mut planner = Planner::new(control.times());
    loop {
        // An error means the log is closing.
        let changed = tokio::time::timeout(INTERVAL, topology.changed()).await.is_ok();
        let now = Instant::now();
        control.read(|state| planner.look(state, now));
        if !control.leads() {
            planner.forget(control.times());
            continue;
        }
        if planner.idle && !changed {
            continue;
        }
        let steps = control.read(|state| planner.steps(state, now));
        if steps.is_empty() {
            continue;
        }
        tracing::info!(steps = steps.len(), "placing shards");
        let proposals = steps.into_iter().map(|step| control.insist(step));
        let mut outcomes = futures::stream::iter(proposals).buffer_unordered(PROPOSALS_MAX);
        while let Some(outcome) = outcomes.next().await {
            if let Err(error) = outcome {
                tracing::warn!(error = %error, "could not place a shard; trying again");
            }
        }
    }
}

/// What the loop remembers between its runs.
#[derive(Debug)]
pub(crate) struct Planner {
    /// [`ClusterConfig::awaited`].
    awaited: Duration,
    /// When this leader first saw a node down.
    down_since: BTreeMap<u64, Instant>,
    /// When this leader first saw a node up again.
    back_since: BTreeMap<u64, Instant>,
    moves: Moves,
    rates: Rates,
    /// By id and version of the export.
    policies: BTreeMap<(u64, u64), Arc<Policy>>,
    /// The regions' names; [`Site::region`] is the index.
    regions: Vec<String>,
    /// Nothing is left to do until the state changes.
    idle: bool,
}

/// Where an export's file wants its shards. Regions are indices in [`Planner::regions`].
#[derive(Debug, Default)]
struct Policy {
    copies: usize,
    spread: usize,
    source: Option<u32>,
    sinks: BTreeMap<String, u32>,
}

impl Default for Planner {
    fn default() -> Self {
        Self::new(&ClusterConfig::default())
    }
}

impl Planner {
    pub(crate) fn new(times: &ClusterConfig) -> Self {
        Self {
            awaited: times.awaited(),
            down_since: BTreeMap::new(),
            back_since: BTreeMap::new(),
            moves: Moves::new(times.moved()),
            rates: Rates::default(),
            policies: BTreeMap::new(),
            regions: Vec::new(),
            idle: false,
        }
    }

    /// Forgets everything but how much the shards capture, as this node does not lead.
    pub(crate) fn forget(&mut self, times: &ClusterConfig) {
        let rates = std::mem::take(&mut self.rates);
        *self = Self { rates, ..Self::new(times) };
    }

    /// Updates how much the shards capture, if it is time to.
    pub(crate) fn look(&mut self, state: &State, now: Instant) {
        if self.rates.due(now) {
            self.rates.update(state, now);
        }
    }

    /// The commands that turn the actual placement into the wanted one.
    pub(crate) fn steps(&mut self, state: &State, now: Instant) -> Vec<command::Kind> {
        let nodes: Vec<_> = state.nodes().collect();
        let shards = ready(state);
        let all_ready = shards.len() == state.shards().count();
        let problem = self.problem(state, &nodes, &shards, now);
        // The others can change as time passes, without a change of the state.
        let is_steady = |site: &Site| match site.life {
            Life::Up => !site.fresh,
            Life::Awaited => false,
            Life::Gone => true,
        };
        let mut cancelled_moves = self.moves.check(state, now);
        self.idle = all_ready && problem.nodes.iter().all(is_steady) && self.moves.is_empty();
        let id = |at: &usize| nodes[*at].id;
        let mut steps = Vec::new();
        for ((shard, now), wanted) in shards.iter().zip(&problem.shards).zip(place(&problem)) {
            let Some(wanted) = wanted else { continue };
            let mut writers = now.writers.iter().zip(&wanted.writers);
            let writer_moves = writers.any(|(now, wanted)| now.at != Some(*wanted));
            let copies = wanted.copies.iter().map(id).collect();
            if now.reader != Some(wanted.reader) || writer_moves {
                // An assignment ends a move, too.
                cancelled_moves.remove(&shard.id.unwrap_or_default());
                let sinks = sinks_of(state, shard).into_iter();
                steps.push(command::Kind::Assign(Assign {
                    shard: shard.id,
                    replaces: shard.epoch,
                    reader: id(&wanted.reader),
                    writers: sinks.zip(wanted.writers.iter().map(id)).collect(),
                    copies,
                    anew: !now.in_sync.is_empty()
                        && (shard.torn || !now.in_sync.contains(&wanted.reader)),
                    rescues: Vec::new(),
                }));
            } else if now.copies != wanted.copies
                && !cancelled_moves.contains_key(&shard.id.unwrap_or_default())
            {
                let (shard, epoch) = (shard.id, shard.epoch);
                steps.push(command::Kind::SetCopies(SetCopies { shard, epoch, copies }));
            }
        }
        steps.extend(cancelled_moves.into_values());
        self.idle &= steps.is_empty();
        steps
    }

    fn problem(
        &mut self,
        state: &State,
        nodes: &[&Node],
        shards: &[&Shard],
        now: Instant,
    ) -> Problem {
        let indices: BTreeMap<u64, usize> =
            nodes.iter().enumerate().map(|(at, node)| (node.id, at)).collect();
        self.policies.retain(|(id, version), _| {
            state.export(*id).is_some_and(|export| export.version == *version)
        });
        Problem {
            nodes: nodes.iter().map(|node| self.site(node, now)).collect(),
            shards: shards.iter().map(|shard| self.now(state, shard, &indices)).collect(),
        }
    }

    fn site(&mut self, node: &Node, now: Instant) -> Site {
        let (cordoned, region) = (node.cordoned, self.region(&node.region));
        if up(node) {
            if self.down_since.remove(&node.id).is_some() {
                self.back_since.insert(node.id, now);
            }
            let fresh = self.back_since.get(&node.id).is_some_and(|since| now - *since < FRESH_FOR);
            return Site { life: Life::Up, cordoned, fresh, region };
        }
        if node.state() == NodeState::Joining {
            return Site { cordoned, region, ..Site::default() };
        }
        let since = *self.down_since.entry(node.id).or_insert(now);
        let life = if now - since < self.awaited { Life::Awaited } else { Life::Gone };
        Site { life, cordoned, fresh: true, region }
    }

    /// `indices` has the index of each node's id in [`Problem::nodes`].
    fn now(&mut self, state: &State, shard: &Shard, indices: &BTreeMap<u64, usize>) -> Now {
        let at = |node: &u64| indices.get(node).copied();
        let policy = self.policy(state, shard);
        let writers = sinks_of(state, shard).into_iter().map(|sink| {
            let region = policy.sinks.get(&sink).copied();
            Writer { at: shard.writers.get(&sink).and_then(at), region }
        });
        let writers = writers.collect();
        Now {
            reader: at(&shard.reader),
            region: policy.source,
            writers,
            load: weight(self.rates.of(shard.id.unwrap_or_default())),
            copies: shard.copies.iter().filter_map(at).collect(),
            in_sync: shard.in_sync.iter().filter_map(at).collect(),
            moving_to: at(&shard.moving_to),
            wanted: policy.copies,
            spread: policy.spread,
        }
    }

    /// The index of a region, which is added if it is new.
    fn region(&mut self, name: &str) -> u32 {
        let known = self.regions.iter().position(|region| region == name);
        let at = known.unwrap_or_else(|| {
            self.regions.push(name.to_owned());
            self.regions.len() - 1
        });
        u32::try_from(at).unwrap_or(u32::MAX)
    }

    fn policy(&mut self, state: &State, shard: &Shard) -> Arc<Policy> {
        let export = state.export(shard.id.unwrap_or_default().export_id);
        let Some(export) = export else { return Arc::default() };
        let version = (export.id, export.version);
        if let Some(known) = self.policies.get(&version) {
            return Arc::clone(known);
        }
        let policy = ExportSpec::parse(&export.spec).map_or_else(
            |_| Policy::default(),
            |spec| Policy {
                copies: spec.spool.copies,
                spread: spec.spool.regions,
                source: spec.regions.source.map(|name| self.region(&name)),
                sinks: spec
                    .regions
                    .sinks
                    .iter()
                    .map(|(sink, name)| (sink.clone(), self.region(name)))
                    .collect(),
            },
        );
        let policy = Arc::new(policy);
        self.policies.insert(version, Arc::clone(&policy));
        policy
    }
}

/// A copy of the current placement, to balance outside [`Control::read`]: with many shards
/// that takes longer than the state may be locked.
#[derive(Debug)]
pub struct Uneven {
    problem: Problem,
    shards: Vec<ShardId>,
    nodes: Vec<u64>,
}

impl Uneven {
    /// Copies the placement from the state. `load` returns the weight of a shard.
    #[must_use]
    pub fn new(state: &State, load: impl Fn(&Shard) -> u32) -> Self {
        let nodes: Vec<_> = state.nodes().collect();
        let shards: Vec<_> = state.shards().filter(|shard| !shard.has_ended()).collect();
        let mut problem = Planner::default().problem(state, &nodes, &shards, Instant::now());
        for (now, shard) in problem.shards.iter_mut().zip(&shards) {
            now.load = load(shard);
        }
        let shards = shards.iter().map(|shard| shard.id.unwrap_or_default()).collect();
        Self { problem, shards, nodes: nodes.iter().map(|node| node.id).collect() }
    }

    /// The moves of readers, as shard and new node, that balance the nodes' work.
    #[must_use]
    pub fn even_out(&self) -> Vec<(ShardId, u64)> {
        let shifts = balance(&self.problem).into_iter();
        shifts.map(|it| (self.shards[it.shard], self.nodes[it.to])).collect()
    }
}

fn up(node: &Node) -> bool {
    node.state() == NodeState::Up
}

/// The shards whose parents have been captured to their end.
fn ready(state: &State) -> Vec<&Shard> {
    let any_parents =
        state.shards().filter_map(|shard| shard.spec.as_ref()).any(|it| !it.parents.is_empty());
    let open =
        state.shards().filter(|shard| any_parents && !shard.has_ended()).filter_map(full_name);
    let open: HashSet<(u64, &str)> = open.collect();
    let is_ready = |shard: &&Shard| {
        let export = shard.id.unwrap_or_default().export_id;
        let mut parents = shard.spec.iter().flat_map(|spec| &spec.parents);
        parents.all(|parent| !open.contains(&(export, parent.as_str())))
    };
    state.shards().filter(is_ready).collect()
}

/// The export's id and the shard's name.
fn full_name(shard: &Shard) -> Option<(u64, &str)> {
    Some((shard.id?.export_id, shard.spec.as_ref()?.name.as_str()))
}

fn sinks_of(state: &State, shard: &Shard) -> Vec<String> {
    let export = state.export(shard.id.unwrap_or_default().export_id);
    export.map_or_else(Vec::new, |export| export.sinks.iter().map(|s| s.name.clone()).collect())
}
