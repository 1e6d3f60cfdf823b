//! The end of a run: what every sink holds is compared with what was written.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_connectors::sources::datagen::ExpectedChange;
use tidegate_proto::Key;
use tidegate_proto::document::{self, Encoded};
use tidegate_proto::v1::{Checkpoint, Shard};
use tokio::time::sleep;

use super::arena::Arena;
use super::exports::{BANK, GENERATED, exports_of, jsonl_folder, sinks_of};
use crate::Outcome;
use crate::delta;
use crate::feed::Received;
use crate::lake::latest;
use crate::oracle::{
    Generated, Items, JsonChange, Ledger, Totals, Versions, accounts_in, generated_in_lake,
    items_in, jsonl, table, table_checkpoints, topic,
};
use crate::world::{Broker, Database};

/// How much was compared.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Verdict {
    /// Generated changes, each at its subscriber and in all sinks.
    pub generated: u64,
    /// Changes of the bank, likewise.
    pub bank: u64,
    /// Changes of each store, likewise, by its export.
    #[serde(default)]
    pub stores: BTreeMap<String, u64>,
}

/// What is compared once everything has stopped.
struct FinalState {
    generated: Received<Generated>,
    bank: Received<Ledger>,
    /// The accounts, as the bank knows them.
    accounts: Totals,
    stores: Vec<Stored>,
    /// Copied from the bucket.
    lake: PathBuf,
    jsonl: PathBuf,
    delta: Option<PathBuf>,
    database: Option<Database>,
    broker: Option<Broker>,
    /// By sink and shard, the sequence that it must have reached.
    wanted: BTreeMap<&'static str, BTreeMap<String, u64>>,
}

/// The items of one store.
struct Stored {
    export: &'static str,
    /// By the subscriber.
    received: Received<Items>,
    written: Versions,
}

/// Reads the changes of an export from a sink that shows them as JSON. Takes the export, then
/// `restarts_at` and `each` as [`jsonl`] does.
type ReadChanges<'a> = &'a dyn Fn(
    &str,
    &dyn Fn(&str, u64) -> bool,
    &mut dyn FnMut(&JsonChange) -> Outcome<()>,
) -> Outcome<BTreeMap<String, u64>>;

/// Fails if a checkpoint of the sink `postgres` is ahead of its table.
pub(super) fn table_has_all(arena: &Arena) -> Outcome<()> {
    let Some(database) = &arena.world.database else { return Ok(()) };
    // Checkpoints are taken before the table is read, which may be ahead of them.
    let checkpoints = reported(arena, "postgres");
    let mut stored = BTreeMap::new();
    for export in exports_of(&arena.world) {
        stored.extend(table_checkpoints(&database.server, export)?);
    }
    let ahead = |shard: &String, at: u64| stored.get(shard).copied().unwrap_or(0) < at;
    match checkpoints.iter().find(|(shard, at)| ahead(shard, **at)) {
        None => Ok(()),
        Some((shard, at)) => {
            let stored = stored.get(shard);
            Err(format!("{shard}: the checkpoint is at {at}, but its table at {stored:?}").into())
        }
    }
}

/// Waits until the sinks have all that subscribers have received by now, stops the nodes, and
/// compares.
pub(super) async fn judge(mut arena: Arena) -> Outcome<Verdict> {
    arena.finish_split().await?;
    let received = stop_writes(&mut arena).await?;
    let sinks = sinks_of(&arena.world).into_iter();
    let wanted = sinks.map(|sink| (sink, required(&arena, sink, &received))).collect();
    let Arena { mut world, generated, bank, teller, items, watch, renewal, .. } = arena;
    let accounts = teller.stop().await?;
    let mut stores = Vec::new();
    for (store, (scribe, follows)) in world.stores.iter().zip(items) {
        let (received, written) = (follows.finish()?, scribe.stop().await?);
        stores.push(Stored { export: store.export(), received, written });
    }
    drop((watch, renewal));
    // Killed, so that sinks are read as a crash leaves them.
    for number in 0..world.size() {
        world.cluster.kill(number).await;
    }
    let copied = tempfile::tempdir()?;
    let lake = world.bucket.copy(copied.path(), "faults").await?;
    let (jsonl, database, broker) =
        (jsonl_folder(&world), world.database.take(), world.broker.take());
    let (generated, bank, delta) = (generated.finish()?, bank.finish()?, world.delta.clone());
    let state = FinalState {
        generated,
        bank,
        accounts,
        stores,
        lake,
        jsonl,
        delta,
        database,
        broker,
        wanted,
    };
    let verdict = tokio::task::spawn_blocking(move || state.judge()).await?;
    drop(world);
    verdict
}

/// Stops all writes, and waits until every sink has what subscribers have received by then. Returns
/// the last sequence of each shard.
async fn stop_writes(arena: &mut Arena) -> Outcome<BTreeMap<String, u64>> {
    arena.check()?;
    arena.teller.pause();
    for (scribe, _) in &arena.items {
        scribe.pause();
    }
    // The last writes end and arrive.
    sleep(Duration::from_secs(1)).await;
    let wanted = arena.sequences();
    let (last, count) = (wanted.clone(), sinks_of(&arena.world).len());
    arena
        .until("all sinks have what subscribers received", move |it| {
            let cluster = it.watch.cluster();
            cluster.shards.iter().all(|shard| {
                let wanted = shard.spec.as_ref().and_then(|spec| last.get(&spec.name));
                let has = |at: &&Checkpoint| wanted.is_some_and(|wanted| at.sequence >= *wanted);
                shard.delivered.values().filter(has).count() == count
            })
        })
        .await?;
    Ok(wanted)
}

/// By shard, the furthest checkpoint of a sink that any node ever reported.
fn reported(arena: &Arena, sink: &str) -> BTreeMap<String, u64> {
    let of = |shard: &Shard| {
        let name = shard.spec.as_ref().map(|spec| spec.name.clone()).unwrap_or_default();
        let export = shard.id.map_or(0, |id| id.export_id);
        let furthest = arena.watch.delivered(&format!("{export}/{name}"), sink);
        (name, furthest)
    };
    arena.watch.cluster().shards.iter().map(of).collect()
}

/// Like [`reported`], but at least what subscribers have received.
fn required(arena: &Arena, sink: &str, received: &BTreeMap<String, u64>) -> BTreeMap<String, u64> {
    let mut wanted = reported(arena, sink);
    for (shard, wanted) in &mut wanted {
        *wanted = (*wanted).max(received.get(shard).copied().unwrap_or(0));
    }
    wanted
}

impl FinalState {
    fn judge(&self) -> Outcome<Verdict> {
        self.bank.judge.balanced()?;
        same("the bank's feed", self.bank.judge.accounts(), &self.accounts)?;
        for Stored { export, received, written } in &self.stores {
            same(&format!("the feed of {export}"), &received.judge.versions(), written)?;
        }
        let in_lake = generated_in_lake(&self.lake, GENERATED, &self.generated.judge)?;
        self.documents("lake", &in_lake, &|export| Ok(latest(&self.lake, export)))?;
        if let Some(root) = &self.delta {
            let last = delta::sequences(&root.join(GENERATED))?;
            self.documents("delta", &last, &|export| delta::documents(&root.join(export)))?;
        }
        self.sink("jsonl", &|export, restarts_at, each| {
            jsonl(&self.jsonl.join(export), restarts_at, each)
        })?;
        if let Some(database) = &self.database {
            self.sink("postgres", &|export, restarts_at, each| {
                table(&database.server, export, restarts_at, each)
            })?;
        }
        if let Some(broker) = &self.broker {
            self.sink("kafka", &|export, restarts_at, each| {
                topic(&broker.server, export, restarts_at, each)
            })?;
        }
        let changes = |it: &Stored| (it.export.to_owned(), it.received.judge.changes);
        Ok(Verdict {
            generated: self.generated.judge.changes(),
            bank: self.bank.judge.changes,
            stores: self.stores.iter().map(changes).collect(),
        })
    }

    /// Checks all exports in a sink that shows each change.
    fn sink(&self, name: &str, read: ReadChanges<'_>) -> Outcome<()> {
        let received = &self.bank.judge;
        let mut lines = Ledger::default();
        let last = read(BANK, &|_, sequence| received.restarts_at(sequence), &mut |change| {
            if received.restarts_at(change.sequence) {
                lines.rewind();
            }
            let key: String = serde_json::from_value(change.line["key"].clone())?;
            lines.take(&key, &change.line["document"])
        })?;
        lines.balanced()?;
        same(&format!("the bank in {name}"), lines.accounts(), &self.accounts)?;
        same(&format!("the bank's sequences in {name}"), &last, &self.bank.sequences())?;
        self.stores.iter().try_for_each(|store| store.check_sink(name, read))?;
        let judge = &self.generated.judge;
        let restarts_at = |shard: &str, sequence| judge.restarts_at(shard, sequence);
        let last = read(GENERATED, &restarts_at, &mut |change| {
            let checked = change.check(&judge.expected(&change.shard, change.sequence)?);
            checked.map_err(|why| format!("{name}: {why}").into())
        })?;
        self.has_enough(name, &last)
    }

    /// Checks the newest documents of all exports in a sink. `last` is how far it is with each
    /// generated shard.
    fn documents(
        &self,
        name: &str,
        last: &BTreeMap<String, u64>,
        read: &dyn Fn(&str) -> Outcome<BTreeMap<String, Value>>,
    ) -> Outcome<()> {
        same(&format!("the bank in {name}"), &accounts_in(read(BANK)?)?, &self.accounts)?;
        for Stored { export, written, .. } in &self.stores {
            same(&format!("{export} in {name}"), &items_in(read(export)?)?, written)?;
        }
        self.has_enough(name, last)?;
        let (judge, mut documents) = (&self.generated.judge, BTreeMap::new());
        for (shard, last) in last {
            for number in 0..=judge.number_of(shard, *last)? {
                fold(&mut documents, judge.change(shard, number)?);
            }
        }
        let documents = documents.into_iter().map(|(key, document)| as_json(key, &document));
        let documents: Outcome<BTreeMap<_, _>> = documents.collect();
        same(&format!("the documents in {name}"), &read(GENERATED)?, &documents?)
    }

    /// Fails if a sink has less of a shard than its subscriber, or than a checkpoint says.
    fn has_enough(&self, sink: &str, last: &BTreeMap<String, u64>) -> Outcome<()> {
        for shard in self.generated.sequences().keys() {
            let wanted = self.wanted.get(sink).and_then(|wanted| wanted.get(shard));
            let has = last.get(shard);
            if has < wanted {
                return Err(format!("{sink}: {shard} ends at {has:?}, before {wanted:?}").into());
            }
        }
        Ok(())
    }
}

impl Stored {
    fn check_sink(&self, name: &str, read: ReadChanges<'_>) -> Outcome<()> {
        let Self { export, received, written } = self;
        let mut lines = Items::default();
        let judge = &received.judge;
        let last = read(export, &|_, sequence| judge.restarts_at(sequence), &mut |change| {
            if judge.restarts_at(change.sequence) {
                lines.rewind();
            }
            let document = Some(&change.line["document"]).filter(|it| !it.is_null());
            lines.take(&change.line["key"].to_string(), document)
        })?;
        same(&format!("{export} in {name}"), &lines.versions(), written)?;
        same(&format!("the sequences of {export} in {name}"), &last, &received.sequences())
    }
}

fn fold(documents: &mut BTreeMap<Vec<u8>, Encoded>, change: ExpectedChange) {
    match change.document {
        None => drop(documents.remove(&change.key)),
        Some(document) => drop(documents.insert(change.key, document)),
    }
}

/// A document by its key, both as JSON.
fn as_json(key: Vec<u8>, document: &Encoded) -> Outcome<(String, Value)> {
    let (mut name, mut text) = (Vec::new(), Vec::new());
    Key::from_bytes(key.into()).write_json(&mut name)?;
    document::write_json(&document.dictionary, &document.value, &mut text)?;
    let key: Value = serde_json::from_slice(&name)?;
    Ok((key.to_string(), serde_json::from_slice(&text)?))
}

/// Fails if two maps differ.
fn same<V: PartialEq + std::fmt::Debug>(
    what: &str,
    found: &BTreeMap<String, V>,
    wanted: &BTreeMap<String, V>,
) -> Outcome<()> {
    let keys = found.keys().chain(wanted.keys());
    match keys.into_iter().find(|key| found.get(*key) != wanted.get(*key)) {
        None => Ok(()),
        Some(key) => {
            let (has, should) = (found.get(key), wanted.get(key));
            Err(format!("{what}: {key} is {has:?} but should be {should:?}").into())
        }
    }
}
