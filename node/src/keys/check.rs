//! Checks that the keys of an erasure are deleted, before anything is removed. The source cannot be asked for
//! a key that the cluster knows only by a hash, so the last change of each key decides.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use tidegate_connectors::error::Result;
use tidegate_connectors::sinks::{Content, FoundRow, SinkConfig, TargetKind, key_hash, remembers};
use tidegate_proto::Frame;
use tidegate_proto::hex;
use tidegate_proto::v1::{
    Erasure, ErasureStep, Export, LettersPurge, Operation, Shard, SinkErasure, command,
};

use super::search::{self, SinkSearch};
use crate::roles::Context;
use crate::verify::{self, readers};

/// An erasure that finds its keys quickly.
struct Named {
    erasure: Erasure,
    keys: HashSet<Bytes>,
}

/// What the spool says of the keys, by their keyed hashes.
struct Logged {
    named: Arc<Named>,
    shard: u32,
    /// Whether its last change up to the request is a delete.
    last: HashMap<Bytes, bool>,
    /// It was created again after the request.
    later: HashSet<Bytes>,
}

/// Whether erasures leave this sink as it is: it never changes what it has written, or keeps nothing.
pub(super) fn is_exempt(config: &SinkConfig) -> bool {
    config.settings().target_kind() == TargetKind::Archive || !remembers(config)
}

/// The step that records the result, or why there is none yet. Purges the keys' dead letters.
pub(super) async fn run(
    context: &Context,
    export: &Export,
    erasure: &Erasure,
) -> Result<ErasureStep> {
    let named =
        Arc::new(Named { erasure: erasure.clone(), keys: erasure.keys.iter().cloned().collect() });
    let (job, mut rows) = (context.exports.job(export.id).await?, Vec::new());
    for sink in export.sinks.iter().map(|it| &it.name) {
        let config = job.sink(sink)?;
        let kind = config.settings().target_kind();
        if is_exempt(&config) {
            continue;
        }
        match live_keys(context, export, sink, &named).await {
            Ok(live) => rows.extend(live.into_iter().map(|key| (key, sink, kind))),
            Err(error) => {
                let waits = SinkErasure { waits: error.to_string(), ..SinkErasure::default() };
                return Ok(ErasureStep {
                    sinks: [(sink.clone(), waits)].into(),
                    ..ErasureStep::default()
                });
            }
        }
    }
    let shards: Vec<Shard> =
        context.control.read(|state| state.shards_of(export.id).cloned().collect());
    let mut logged =
        Logged { named: Arc::clone(&named), shard: 0, last: HashMap::new(), later: HashSet::new() };
    for (shard, end) in shards.iter().zip(readers::ends(context, &shards, false).await?) {
        let id = shard.id.unwrap_or_default();
        logged =
            search::spool(context, (id, end), Logged { shard: id.index, ..logged }, Logged::note)
                .await?;
    }
    if let Some(refused) = logged.objection(&export.name, &rows) {
        return Ok(ErasureStep { refused, ..ErasureStep::default() });
    }
    purge_letters(context, export.id, &named).await?;
    // Copies of those letters may have been appended until now.
    Ok(ErasureStep {
        spooled: readers::ends(context, &shards, false).await?,
        ..ErasureStep::default()
    })
}

/// The keys whose last row or change in a sink, up to the request, is no delete.
async fn live_keys(
    context: &Context,
    export: &Export,
    sink: &str,
    named: &Arc<Named>,
) -> Result<Vec<Bytes>> {
    let (erasure, own) = (&named.erasure, Arc::clone(named));
    let withholds = context.exports.job(export.id).await?.sink(sink)?.settings().withholds();
    verify::sinks::until_has(&context.control, export.id, (sink, withholds), &erasure.upto).await?;
    let pick = move |row: FoundRow<'_>| {
        let is_earlier =
            row.change.is_none_or(|(shard, sequence)| own.erasure.precedes(shard, sequence));
        let key = own.find(row.collection, row.key).filter(|_| is_earlier)?;
        Some(((row.arrival, row.change), key, row.content != Content::Absent))
    };
    let search = SinkSearch { export, sink, collection: &erasure.collection, keys: Vec::new() };
    let mut found = search.run(context, pick).await?;
    found.sort();
    let last: HashMap<_, _> = found.into_iter().map(|(_, key, is_live)| (key, is_live)).collect();
    Ok(last.into_iter().filter_map(|(key, is_live)| is_live.then_some(key)).collect())
}

async fn purge_letters(context: &Context, export_id: u64, named: &Named) -> Result<()> {
    let erasure = &named.erasure;
    let numbers = context.control.read(|state| {
        let letters = state.letters_of_export(export_id).filter(|it| {
            erasure.precedes(it.shard.unwrap_or_default().index, it.sequence)
                && named.keys.contains(&erasure.hash(&it.key_hash))
        });
        Vec::from_iter(letters.map(|it| it.number))
    });
    if numbers.is_empty() {
        return Ok(());
    }
    let purge = LettersPurge { export_id, numbers, reason: format!("erasure {}", erasure.number) };
    context.control.insist(command::Kind::LettersPurge(purge)).await.map(drop)
}

impl Named {
    fn find(&self, collection: &str, key: &[u8]) -> Option<Bytes> {
        let hash = (collection == self.erasure.collection)
            .then(|| self.erasure.hash(&key_hash(collection, key)));
        hash.filter(|it| self.keys.contains(it))
    }
}

impl Logged {
    fn note(&mut self, frame: &Frame) -> Result<()> {
        let batch = frame.decode()?;
        for (sequence, change) in (frame.first().0..).zip(&batch.changes) {
            if !change.operation().is_of_key() {
                continue;
            }
            let Some(key) = self.named.find(batch.collection(change)?, &change.key) else {
                continue;
            };
            if self.named.erasure.precedes(self.shard, sequence) {
                self.last.insert(key, change.operation() == Operation::Delete);
            } else {
                self.later.insert(key);
            }
        }
        Ok(())
    }

    /// `rows` has the keys that are live in sinks. A history that lacks a delete loses the other changes
    /// anyway, but only a delete removes a row from a table.
    fn objection(&self, export: &str, rows: &[(Bytes, &String, TargetKind)]) -> Option<String> {
        if let Some((key, _)) = self.last.iter().find(|(_, is_deleted)| !**is_deleted) {
            return Some(format!(
                "key {} is not deleted at the source; delete it there first",
                hex::encode(key)
            ));
        }
        let stays = |(key, _, kind): &&(Bytes, &String, TargetKind)| match kind {
            TargetKind::Table => !self.later.contains(key),
            TargetKind::History | TargetKind::Topic | TargetKind::Archive => {
                !self.last.contains_key(key)
            }
        };
        rows.iter().find(stays).map(|(key, sink, _)| {
            format!(
                "sink {sink} has key {} without a delete; delete it at the source, or if it is gone there, \
                 run `tidegate verify {export} --repair`",
                hex::encode(key)
            )
        })
    }
}
