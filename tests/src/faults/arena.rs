//! A cluster under load, with the oracles that judge it.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tidegate_connectors::sources::datagen::DatagenConfig;
use tidegate_proto::v1::{Shard, SnapshotState};
use tokio::time::{Instant, sleep};

use super::before::{BANK_SHARD, ClusterState};
use super::exports::{BANK, GENERATED, SHARDS, generated_source, jsonl_folder, shard_count, sinks};
use super::split::SplitExport;
use crate::Outcome;
use crate::certificates::Renewal;
use crate::cluster::cli_of;
use crate::feed::Subscriber;
use crate::oracle::{ClusterView, Generated, Items, Ledger, Memory, Scribe, Teller, Watch};
use crate::world::{Extras, World};

/// How long the cluster may take to recover.
pub(super) const TIMEOUT: Duration = Duration::from_secs(90);
/// How long a write may take to reach its subscriber when nothing is wrong.
const DELIVERY_MAX: Duration = Duration::from_secs(5);
/// Between two polls.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How much memory a node may use under this load.
const MEMORY_BYTES_MAX: u64 = 1 << 30;

/// What is started before any fault.
#[derive(Clone, Debug)]
pub struct ArenaConfig {
    /// All random choices follow from it.
    pub seed: u64,
    /// Nodes of the cluster.
    pub nodes: usize,
    /// Generated changes per second and shard.
    pub rate: u32,
    /// What its faults need.
    pub extras: Extras,
    /// The folder of the binaries.
    pub binaries: PathBuf,
    /// The folder of the binaries of another version, which F26 needs.
    pub next: Option<PathBuf>,
}

/// A cluster, its load, its subscribers and its oracles.
#[derive(Debug)]
pub struct Arena {
    /// The nodes, and the servers and networks around them.
    pub world: World,
    /// Polls the nodes.
    pub watch: Watch,
    /// Follows the generated export.
    pub generated: Subscriber<Generated>,
    /// Follows the bank.
    pub bank: Subscriber<Ledger>,
    pub(super) teller: Teller,
    /// For each store of the world: what writes to it, and what follows it.
    pub(super) items: Vec<(Scribe, Subscriber<Items>)>,
    /// The export whose shard was split last.
    pub(super) split_export: SplitExport,
    /// The memory that nodes use.
    pub memory: Memory,
    /// The folder of the binaries of another version, if there are any.
    pub next: Option<PathBuf>,
    /// Replaces the certificates of a secured cluster all the time.
    pub(super) renewal: Option<Renewal>,
}

/// The load of the generated export.
fn generator(config: &ArenaConfig) -> DatagenConfig {
    DatagenConfig {
        seed: config.seed,
        shards: SHARDS,
        keys: 500,
        document_bytes: 320,
        rate_per_second: config.rate,
        ..DatagenConfig::default()
    }
}

/// Waits until `count` shards have captured their snapshot.
async fn until_snapshots_are_read(watch: &Watch, count: usize) -> Outcome<()> {
    let read = || watch.cluster().shards.iter().filter(|it| snapshot_is_read(it)).count();
    let end = Instant::now() + TIMEOUT;
    while read() < count {
        if Instant::now() > end {
            return Err(format!("only {} shards have captured their snapshot", read()).into());
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

impl Arena {
    /// Starts everything, and waits until changes arrive and every spool has its copies.
    ///
    /// # Errors
    ///
    /// If something does not start.
    pub async fn start(config: &ArenaConfig) -> Outcome<Self> {
        let ArenaConfig { binaries, nodes, seed, extras, .. } = config;
        let world = World::start(binaries, *nodes, *seed, extras).await?;
        let generator = generator(config);
        let folder = jsonl_folder(&world);
        world.cluster.apply(&format!(
            "{}{}",
            generated_source(&generator),
            sinks(&world, GENERATED)
        ));
        let endpoint = world.documents.endpoint();
        world.cluster.apply(&format!(
            "name = \"{BANK}\"\n[source]\nkind = \"embedded\"\nendpoint = \"{endpoint}\"\n\
             shards = 1\n{}",
            sinks(&world, BANK)
        ));
        let addresses = world.cluster.addresses();
        for store in &world.stores {
            let (export, source) = (store.export(), store.source());
            let sinks = sinks(&world, export);
            world.cluster.apply(&format!("name = \"{export}\"\n[source]\n{source}{sinks}"));
        }
        let watch = Watch::start(addresses.clone(), folder);
        let judge = Generated::new(&generator)?;
        let generated = Subscriber::start(GENERATED, addresses.clone(), judge);
        let bank = Subscriber::start(BANK, addresses.clone(), Ledger::default());
        // Snapshot rows come in no order, so the first transfer waits until they are captured.
        until_snapshots_are_read(&watch, shard_count(&world)).await?;
        let teller = Teller::start(Arc::clone(&world.documents), config.seed).await?;
        let items = world.stores.iter().map(|store| {
            let follows = Subscriber::start(store.export(), addresses.clone(), Items::default());
            (Scribe::start(store, config.seed), follows)
        });
        let items = items.collect();
        let memory = Memory::with_bound(MEMORY_BYTES_MAX);
        let next = config.next.clone();
        let split_export = SplitExport::default();
        let mut arena = Self {
            world,
            watch,
            generated,
            bank,
            teller,
            items,
            split_export,
            memory,
            next,
            renewal: None,
        };
        if extras.secured {
            arena.renew_certificates();
        }
        arena.until_healthy().await?;
        arena.until_changes_arrive().await?;
        Ok(arena)
    }

    /// From now on, certificates are replaced all the time.
    pub(super) fn renew_certificates(&mut self) {
        self.renewal = Some(self.world.cluster.certificates().clone().keep_renewing());
    }

    /// The state of the cluster now.
    #[must_use]
    pub fn state(&self) -> ClusterState {
        let cluster = self.watch.cluster();
        let owner = |shard: &Shard| {
            let name = shard.spec.as_ref().map(|spec| spec.name.clone()).unwrap_or_default();
            (name, (shard.epoch, number_of(cluster.node_name(shard.reader))))
        };
        let shards = cluster.shards.iter().map(owner).collect();
        let rescued = cluster.shards.iter().flat_map(|shard| {
            let of = |(sink, epoch): (&String, &u64)| ((owner(shard).0, sink.clone()), *epoch);
            shard.rescued.iter().map(of).collect::<Vec<_>>()
        });
        let rescued = rescued.collect();
        ClusterState { shards, rescued, term: cluster.status.term }
    }

    /// The number of the leader.
    ///
    /// # Errors
    ///
    /// If none is elected in time.
    pub async fn leader(&mut self) -> Outcome<usize> {
        self.until("there is a leader", |it| number_of(it.watch.cluster().leader()).is_some())
            .await?;
        number_of(self.watch.cluster().leader()).ok_or_else(|| "the leader is gone".into())
    }

    /// The number of a node that reads shards, chosen by `pick`.
    ///
    /// # Errors
    ///
    /// If no node reads any.
    pub fn owner(&self, pick: usize) -> Outcome<usize> {
        let mut owners: Vec<_> = self.state().shards.values().filter_map(|it| it.1).collect();
        owners.sort_unstable();
        owners.dedup();
        let at = pick.checked_rem(owners.len()).ok_or("no node reads a shard")?;
        Ok(owners[at])
    }

    /// The number of the node that reads the bank.
    ///
    /// # Errors
    ///
    /// If there is none.
    pub fn bank_reader(&self) -> Outcome<usize> {
        let shards = self.state().shards;
        let reader = shards.get(BANK_SHARD).and_then(|(_, reader)| *reader);
        reader.ok_or_else(|| "no node reads the bank".into())
    }

    /// Waits until all nodes are up and vote, and every spool has two copies in sync.
    ///
    /// # Errors
    ///
    /// If it takes too long, or an oracle has found a violation.
    pub async fn until_healthy(&mut self) -> Outcome<()> {
        self.until("all nodes are up and all spools have two copies in sync", |it| {
            let size = it.world.size();
            let is_whole = |cluster: &ClusterView| {
                let both = cluster.shards.iter().all(|shard| shard.in_sync.len() >= 2.min(size));
                // A node that has just replaced another must have become a voter, too.
                let whole = cluster.up() == size && cluster.status.voters.len() == size;
                let count = shard_count(&it.world) + it.split_export.shards();
                whole && cluster.shards.len() == count && both
            };
            (0..size).all(|node| is_whole(&it.watch.view_of(node)))
        })
        .await
    }

    /// Waits until a new change of every shard has arrived. Returns how long each shard took, in
    /// milliseconds.
    ///
    /// # Errors
    ///
    /// See [`Arena::until_healthy`].
    pub async fn until_changes_arrive(&mut self) -> Outcome<BTreeMap<String, f64>> {
        let started = Instant::now();
        let before = self.sequences();
        let mut took = BTreeMap::new();
        while took.len() < shard_count(&self.world) {
            self.check()?;
            if started.elapsed() > TIMEOUT {
                return Err(self.timeout_error("every shard has a new change"));
            }
            sleep(POLL_INTERVAL / 5).await;
            let mut now = self.sequences();
            now.retain(|shard, at| *at > before.get(shard).copied().unwrap_or(0));
            for shard in now.into_keys() {
                took.entry(shard).or_insert(started.elapsed().as_secs_f64() * 1000.0);
            }
        }
        Ok(took)
    }

    /// Waits until a write made now has reached its subscriber. Returns how long that took.
    ///
    /// # Errors
    ///
    /// If it takes too long.
    pub async fn until_write_arrives(&mut self) -> Outcome<Duration> {
        let started = Instant::now();
        let newest = self.teller.accounts()?.values().map(|it| it.transfer).max().unwrap_or(0);
        // The transfer after this one is written from now on.
        while self.bank.ask(|ledger| ledger.transfer()) <= newest {
            self.check()?;
            if started.elapsed() > DELIVERY_MAX {
                let what = format!("a new write arrives within {DELIVERY_MAX:?}");
                return Err(self.timeout_error(&what));
            }
            sleep(POLL_INTERVAL / 5).await;
        }
        Ok(started.elapsed())
    }

    /// Fails if an oracle has found a violation.
    ///
    /// # Errors
    ///
    /// The violation.
    pub fn check(&mut self) -> Outcome<()> {
        self.generated.check()?;
        self.bank.check()?;
        for (scribe, items) in &self.items {
            scribe.check()?;
            items.check()?;
        }
        self.watch.check()?;
        self.teller.accounts()?;
        for number in 0..self.world.size() {
            if let Some(process) = self.world.cluster.pid(number) {
                self.memory.measure(process)?;
            }
        }
        Ok(())
    }

    /// Polls until `done` returns true.
    ///
    /// # Errors
    ///
    /// See [`Arena::until_healthy`].
    pub async fn until(&mut self, what: &str, done: impl Fn(&Self) -> bool) -> Outcome<()> {
        let end = Instant::now() + TIMEOUT;
        while !done(self) {
            self.check()?;
            if Instant::now() > end {
                return Err(self.timeout_error(what));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Whether changes that were lost with all copies may arrive again from now on.
    pub fn set_may_rewind(&mut self, may: bool) {
        self.split_export.set_may_rewind(may);
        self.generated.set_may_rewind(may);
        self.bank.set_may_rewind(may);
        for (_, items) in &self.items {
            items.set_may_rewind(may);
        }
        self.watch.set_may_rewind(may);
    }

    /// The last sequence of each shard that its subscriber has received.
    #[must_use]
    pub fn sequences(&self) -> BTreeMap<String, u64> {
        let items = self.items.iter().flat_map(|(_, items)| items.sequences());
        self.generated.sequences().into_iter().chain(self.bank.sequences()).chain(items).collect()
    }

    /// Starts measuring the largest gap of each shard from zero.
    pub(super) fn reset_gaps(&self) {
        self.generated.reset_gaps();
        self.bank.reset_gaps();
        for (_, items) in &self.items {
            items.reset_gaps();
        }
    }

    /// The largest gap of each shard since [`Arena::reset_gaps`].
    pub(super) fn gaps(&self) -> BTreeMap<String, Duration> {
        let items = self.items.iter().flat_map(|(_, items)| items.gaps());
        self.generated.gaps().into_iter().chain(self.bank.gaps()).chain(items).collect()
    }

    /// Runs the CLI without blocking other tasks.
    ///
    /// # Errors
    ///
    /// What it prints when it fails.
    pub async fn cli(&self, arguments: &[&str]) -> Outcome<String> {
        let endpoints = self.world.cluster.endpoints();
        let binaries = self.world.cluster.binaries().to_owned();
        let arguments: Vec<_> = arguments.iter().map(|&word| word.to_owned()).collect();
        let output = tokio::task::spawn_blocking(move || {
            let words: Vec<_> = arguments.iter().map(String::as_str).collect();
            cli_of(&binaries, &endpoints, &words, std::process::Stdio::null())
        });
        let output = output.await?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        Err(String::from_utf8_lossy(&output.stderr).into())
    }

    fn timeout_error(&self, what: &str) -> Box<dyn std::error::Error + Send + Sync> {
        let cluster = self.watch.cluster();
        let shard = |it: &Shard| {
            let name = it.spec.as_ref().map_or("", |spec| spec.name.as_str());
            let (epoch, reader) = (it.epoch, cluster.node_name(it.reader));
            format!(
                "\n  {name}: epoch {epoch} at {reader}, in sync {:?} {}",
                it.in_sync, it.failure
            )
        };
        let shards: String = cluster.shards.iter().map(shard).collect();
        let up = cluster.up();
        format!(
            "timed out waiting until {what}; {up} nodes are up; received {:?}{shards}",
            self.sequences()
        )
        .into()
    }
}

/// Whether all rows of its snapshot are captured.
pub(super) fn snapshot_is_read(shard: &Shard) -> bool {
    let progress = shard.captured.as_ref().and_then(|captured| captured.progress.as_ref());
    progress.is_some_and(|progress| progress.snapshot() == SnapshotState::Complete)
}

/// `node2` is 2, and so is `node2-1`, which replaced it.
pub(super) fn number_of(name: &str) -> Option<usize> {
    name.strip_prefix("node")?.split('-').next()?.parse().ok()
}

/// The name of the node that replaces another.
pub(super) fn replacement_name(old: &str) -> String {
    let (name, count) = old.split_once('-').unwrap_or((old, "0"));
    format!("{name}-{}", count.parse().unwrap_or(0) + 1)
}
