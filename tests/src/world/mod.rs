//! Real processes, each in a network of its own, joined by a simulated switch.
//!
//! ```text
//!   node0   node1   node2   source     a network namespace and a device each
//!     |       |       |       |
//!     +-------+-- wires ------+        one thread: every packet asks the switch
//!                  |     |
//!              harness  sink           the namespace the test itself is in
//! ```
//!
//! The harness has to run in a network where it disturbs nobody: see [`is_isolated`] and
//! [`run_isolated`].

mod broker;
mod bucket;
mod commits;
mod database;
mod disk;
mod flaws;
mod gate;
mod namespace;
mod proxy;
mod shim;
mod store;
mod switch;
mod table;
mod tun;
mod volume;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::OptionFuture;

pub use broker::Broker;
pub use bucket::Bucket;
pub use commits::{CommitCounts, CommitProxy};
pub use database::Database;
pub use disk::Disk;
pub use flaws::Flaw;
pub use gate::{Gate, GateCounts};
pub use namespace::{is_isolated, run_isolated};
pub use proxy::{Proxy, ProxyMode};
pub use shim::Shim;
pub use store::Store;
pub use switch::{Counts, Departures, Host, Link, Rule, Switch};
pub use table::{Table, dynamodb_client};
pub use tun::Wires;
pub use volume::Volume;

use namespace::{Namespace, bring_up_here};

use crate::Outcome;
use crate::cluster::Cluster;
use crate::documents::Documents;
use crate::setup::Setup;

/// The host of tests, the CLI and subscribers.
pub const HARNESS: Host = Host(0);
/// The host of the document store and the other stores.
pub const SOURCE: Host = Host(100);
/// The host of the bucket, the database and the broker.
pub const SINK: Host = Host(101);
/// Ports, the same on every node.
const PORT: u16 = 7400;
const METRICS_PORT: u16 = 7500;

/// What a world has only if a test needs it.
#[derive(Clone, Debug, Default)]
pub struct Extras {
    /// Parts, in any order.
    pub parts: Vec<Extra>,
    /// The text of the nodes' settings file.
    pub settings: String,
    /// Nodes encrypt, and let nobody in without access.
    pub secured: bool,
}

/// A part that a world has only if a test needs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extra {
    /// Each node keeps its data on a disk of its own.
    Disks,
    /// There is a PostgreSQL database beside the bucket.
    Database,
    /// There is a Kafka broker beside the bucket.
    Broker,
    /// There is a folder for Delta tables.
    Delta,
    /// There is a DynamoDB table beside the document store.
    Table,
    /// There is a MongoDB collection beside the document store.
    Collection,
    /// There is a file system for sinks that write files.
    Volume,
}

impl Extras {
    /// Whether the part is among them.
    #[must_use]
    pub fn has(&self, part: Extra) -> bool {
        self.parts.contains(&part)
    }
}

/// A cluster, a document store and a bucket. Dropping it stops all of them.
#[derive(Debug)]
pub struct World {
    /// The nodes.
    pub cluster: Cluster,
    /// The document store.
    pub documents: Arc<Documents>,
    /// The bucket.
    pub bucket: Bucket,
    /// The database, if there is one.
    pub database: Option<Database>,
    /// The broker, if there is one.
    pub broker: Option<Broker>,
    /// The folder for Delta tables, if there is one.
    pub delta: Option<PathBuf>,
    /// The table and the collection, if there are any.
    pub stores: Vec<Store>,
    /// Where sinks write files, if not beside the nodes' logs.
    pub volume: Option<Volume>,
    /// The network between them.
    pub wires: Arc<Wires>,
    /// One for each node; none if nodes keep their data in the cluster's folder.
    disks: Vec<Disk>,
    _folder: tempfile::TempDir,
    /// Last, so that the processes in them end first.
    _namespaces: Vec<Namespace>,
    size: usize,
}

/// The host of the node with this number.
#[must_use]
pub fn node(number: usize) -> Host {
    Host(u8::try_from(number + 1).unwrap_or(u8::MAX))
}

impl World {
    /// Starts `size` nodes with the binaries from a folder, and what they need. All random choices
    /// follow from `seed`.
    ///
    /// # Errors
    ///
    /// If this process may not create networks or disks.
    ///
    /// # Panics
    ///
    /// If the nodes, the store or the database do not come up.
    pub async fn start(binaries: &Path, size: usize, seed: u64, extras: &Extras) -> Outcome<Self> {
        Self::start_in_regions(binaries, &vec!["local"; size], seed, extras).await
    }

    /// Like [`World::start`], with one node in each of `regions`.
    ///
    /// # Errors
    ///
    /// See [`World::start`].
    ///
    /// # Panics
    ///
    /// See [`World::start`].
    pub async fn start_in_regions(
        binaries: &Path,
        regions: &[&str],
        seed: u64,
        extras: &Extras,
    ) -> Outcome<Self> {
        let size = regions.len();
        namespace::remove_stale()?;
        let hosts: Vec<_> = (0..size).map(node).chain([SOURCE]).collect();
        let groups = hosts.iter().map(|host| vec![*host]).chain([vec![HARNESS, SINK]]);
        let wires = Arc::new(Wires::start(groups.collect(), seed).await?);
        let mut namespaces = Vec::new();
        for host in &hosts {
            let namespace = Namespace::create(*host)?;
            namespace.adopt(*host)?;
            namespaces.push(namespace);
        }
        bring_up_here(&[HARNESS, SINK])?;
        let setup = |(host, namespace): (&Host, &Namespace)| Setup {
            address: format!("{}:{PORT}", host.address()),
            metrics: format!("{}:{METRICS_PORT}", host.address()),
            prefix: namespace.prefix(),
            flags: vec!["--insecure".to_owned()],
            ..Setup::default()
        };
        let mut setups: Vec<_> = hosts.iter().zip(&namespaces).map(setup).collect();
        let source = setups.pop().ok_or("the source has no setup")?;
        for (setup, region) in setups.iter_mut().zip(regions) {
            setup.flags.push(format!("--region={region}"));
        }
        let folder = tempfile::tempdir()?;
        let disks = match extras.has(Extra::Disks) {
            true => add_disks(&mut setups, folder.path())?,
            false => Vec::new(),
        };
        let bucket = Bucket::start().await?;
        let database = OptionFuture::from(extras.has(Extra::Database).then(Database::start));
        let database = database.await.transpose()?;
        let broker = OptionFuture::from(extras.has(Extra::Broker).then(Broker::start)).await;
        let stores = Box::pin(Store::start_all(extras, &source)).await?;
        let documents = Arc::new(Documents::start_with(binaries, &source).await);
        let cluster = start_cluster(binaries, setups, extras).await;
        let _namespaces = namespaces;
        Ok(Self {
            cluster,
            documents,
            bucket,
            database,
            broker,
            delta: extras.has(Extra::Delta).then(|| folder.path().join("delta")),
            stores,
            volume: extras.has(Extra::Volume).then(|| Volume::create(folder.path())).transpose()?,
            wires,
            disks,
            _folder: folder,
            _namespaces,
            size,
        })
    }

    /// How many nodes there are.
    #[must_use]
    pub fn size(&self) -> usize {
        self.size
    }

    /// The disk of a node.
    ///
    /// # Errors
    ///
    /// If it has none of its own.
    pub fn disk(&self, number: usize) -> Outcome<&Disk> {
        self.disks.get(number).ok_or_else(|| "this world has no disks".into())
    }

    /// Both directions between a node and each other node.
    #[must_use]
    pub fn peers_of(&self, number: usize) -> Vec<Link> {
        let others = (0..self.size).filter(|other| *other != number);
        others.flat_map(|other| Link::both(node(number), node(other))).collect()
    }

    /// Every direction between two nodes.
    #[must_use]
    pub fn between_nodes(&self) -> Vec<Link> {
        let from_it = |number: usize| {
            let from = node(number);
            self.peers_of(number).into_iter().filter(move |link| link.from == from)
        };
        (0..self.size).flat_map(from_it).collect()
    }

    /// Both directions between every node and a host.
    #[must_use]
    pub fn links_to(&self, host: Host) -> Vec<Link> {
        (0..self.size).flat_map(|number| Link::both(node(number), host)).collect()
    }
}

async fn start_cluster(binaries: &Path, setups: Vec<Setup>, extras: &Extras) -> Cluster {
    match extras.secured {
        true => Cluster::start_secured_with(binaries, setups, &extras.settings).await,
        false => Cluster::start_with(binaries, setups, &extras.settings).await,
    }
}

/// Puts the data of each node on a disk of its own.
fn add_disks(setups: &mut [Setup], folder: &Path) -> Outcome<Vec<Disk>> {
    let mut disks = Vec::new();
    for (number, setup) in setups.iter_mut().enumerate() {
        let disk = Disk::create(folder, number)?;
        setup.data = Some(disk.data());
        setup.environment.extend(disk.environment());
        disks.push(disk);
    }
    Ok(disks)
}
