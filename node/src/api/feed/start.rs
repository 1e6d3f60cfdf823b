//! Where a subscriber begins in each shard.

use tidegate_proto::Sequence;
use tidegate_proto::v1::subscribe_start::From;
use tidegate_proto::v1::{Shard, ShardId, SubscribeStart};
use tidegate_raft_store::State;
use tonic::Status;

use crate::api::feed::token::{not_ahead, sequences};
use crate::api::windows::no_windows;
use crate::log::spool::AHEAD_MAX;

/// One shard of a feed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Lane {
    pub(super) shard: ShardId,
    pub(super) name: String,
    /// Where to begin.
    pub(super) from: Begin,
    /// The last sequence captured, or sealed, when the feed was opened.
    pub(super) captured: Sequence,
    /// The shards of the feed that it was split from.
    pub(super) parents: Vec<ShardId>,
    /// All its descendants in the feed that have changes.
    pub(super) successors: Vec<ShardId>,
}

/// Where a lane begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Begin {
    /// At the oldest change that is retained.
    Earliest,
    /// After this sequence.
    After(Sequence),
}

/// The shards that a subscriber asks for, each with where to begin.
pub(super) fn lanes(
    state: &State,
    cluster_id: &str,
    start: &SubscribeStart,
) -> Result<(u64, Vec<Lane>), Status> {
    let export = state.export_named(&start.export).ok_or_else(|| {
        let names: Vec<_> = state.exports().map(|export| export.name.as_str()).collect();
        let there = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
        Status::not_found(format!("there is no export \"{}\"; there are: {there}", start.export))
    })?;
    let token = sequences(start, cluster_id, export.id, &export.name)?;
    let sealed =
        start.sealed.then(|| state.windowing(export.id).ok_or_else(|| no_windows(&export.name)));
    let sealed = sealed.transpose()?.map(|it| state.window(export.id, it.sealed));
    let mut lanes = Vec::new();
    for shard in state.shards_of(export.id) {
        let id = shard.id.unwrap_or_default();
        let name = shard.spec.as_ref().map_or_else(String::new, |spec| spec.name.clone());
        if !is_requested(start, &name) {
            continue;
        }
        let parents = shard.spec.iter().flat_map(|spec| &spec.parents);
        let parents = parents.filter(|parent| is_requested(start, parent)).filter_map(|parent| {
            let named = |it: &&Shard| it.spec.as_ref().is_some_and(|spec| spec.name == *parent);
            state.shards_of(export.id).find(named)?.id
        });
        let parents = parents.collect();
        let captured = Sequence(shard.last_captured());
        // With copies, a subscriber may have seen more than what is recorded. The log itself checks
        // whether it ends before the token.
        let seen = if shard.copied { captured.plus(AHEAD_MAX) } else { captured };
        let captured =
            sealed.map_or(captured, |last| last.map_or(Sequence(0), |it| it.upto(id.index)));
        let from = match (&start.from, &token) {
            (Some(From::Latest(true)), _) => Begin::After(captured),
            (_, Some(sequences)) => match sequences.get(&id.index) {
                Some(at) => Begin::After(not_ahead(*at, seen, &name)?),
                None => Begin::Earliest,
            },
            _ => Begin::Earliest,
        };
        lanes.push(Lane { shard: id, name, from, captured, parents, successors: Vec::new() });
    }
    for at in 0..lanes.len() {
        lanes[at].successors = successors(&lanes, lanes[at].shard);
    }
    // Before discovery there are no shards, and the requested ones may still appear.
    for wanted in start.shards.iter().filter(|_| export.shards > 0) {
        if lanes.iter().all(|lane| lane.name != *wanted) {
            return Err(Status::not_found(format!(
                "export \"{}\" has no shard \"{wanted}\"; `tidegate shard list` shows them",
                export.name
            )));
        }
    }
    Ok((export.id, lanes))
}

fn successors(lanes: &[Lane], of: ShardId) -> Vec<ShardId> {
    let mut found = vec![of];
    let mut next = 0;
    while next < found.len() {
        let children = lanes.iter().filter(|lane| lane.parents.contains(&found[next]));
        let new: Vec<_> =
            children.map(|lane| lane.shard).filter(|it| !found.contains(it)).collect();
        found.extend(new);
        next += 1;
    }
    let has_changes =
        |it: &ShardId| lanes.iter().any(|lane| lane.shard == *it && lane.captured > Sequence(0));
    found.into_iter().skip(1).filter(has_changes).collect()
}

fn is_requested(start: &SubscribeStart, shard: &String) -> bool {
    start.shards.is_empty() || start.shards.contains(shard)
}
