//! MongoDB deployments for tests.

use std::ffi::OsStr;
use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use futures::future::join_all;
use mongodb::Client;
use mongodb::bson::{Document, doc};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};

use crate::ports::free_address;

/// The versions that the install script fetches. With `MONGODB`, the folder of another takes the place of
/// all but the oldest.
pub const NEWEST: &str = "8.0.23";
/// It has no images.
pub const OLDEST: &str = "5.0.3";
/// The build of the newest has debug assertions, which cost time, and one of which ends a slow resharding.
pub const OPTIMIZED: &str = "7.0.34";
/// Options of a server whose oplog [`Mongodb::forget`] can overrun.
pub const SHORT_OPLOG: &str = "--oplogSize 8 --syncdelay 1";
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A `mongod` or `mongos`. Dropping it kills it. Its methods panic if something fails.
#[derive(Debug)]
pub struct Server {
    /// `HOST:PORT`.
    pub address: String,
    command: Command,
    process: Option<Child>,
    folder: tempfile::TempDir,
}

/// A replica set or a sharded cluster. Its methods panic if something fails.
#[derive(Debug)]
pub struct Mongodb {
    /// The first is the first primary, or the `mongos`.
    pub servers: Vec<Server>,
    /// Its connection string, which ends with an option.
    pub url: String,
    /// Its writes wait for a majority.
    pub client: Client,
}

impl Server {
    /// A `mongod` that belongs to no replica set yet. `options` have spaces between them.
    pub async fn start(version: &str, options: &str) -> Self {
        Self::launch(version, "mongod", &format!("--dbpath . {options}"), &[], &free_address())
            .await
    }

    #[expect(clippy::disallowed_methods, reason = "tests have no other settings")]
    async fn launch(
        version: &str,
        program: &str,
        options: &str,
        prefix: &[String],
        address: &str,
    ) -> Self {
        let installed = format!(".cache/tidegate/servers/mongodb={version}");
        let installed = std::env::home_dir().unwrap_or_default().join(installed);
        let other = std::env::var("MONGODB").ok().filter(|_| version != OLDEST);
        let program = other.map_or(installed, PathBuf::from).join("bin").join(program);
        let mut words = prefix.iter().map(OsStr::new).chain([program.as_os_str()]);
        let mut command = Command::new(words.next().expect("there is the program"));
        command.args(words);
        let folder = tempfile::tempdir().expect("a folder can be created");
        let (host, port) = address.split_once(':').expect("it has a port");
        let log = File::create(folder.path().join("log")).expect("the folder exists");
        command.args(["--bind_ip", host, "--nounixsocket", "--port", port]);
        command.args(["--setParameter", "enableTestCommands=1"]).args(options.split_whitespace());
        command.current_dir(&folder).stdin(Stdio::null()).stdout(log);
        let mut server = Self { address: address.to_owned(), command, process: None, folder };
        server.restart().await;
        server
    }

    /// Kills it if it runs, and starts it with what it had.
    pub async fn restart(&mut self) {
        self.kill();
        let process =
            self.command.spawn().expect("MongoDB is installed; run deploy/install-deps.sh");
        let (process, end) = (self.process.insert(process), Instant::now() + TIMEOUT);
        while TcpStream::connect(&self.address).await.is_err() {
            let log =
                || std::fs::read_to_string(self.folder.path().join("log")).unwrap_or_default();
            assert!(matches!(process.try_wait(), Ok(None)) && Instant::now() < end, "{}", log());
            sleep(POLL_INTERVAL).await;
        }
    }

    /// By SIGSTOP: its connections stay open, and it answers on none.
    pub fn freeze(&self) {
        let id = self.process.as_ref().expect("it runs").id().to_string();
        assert!(Command::new("kill").args(["-STOP", &id]).status().is_ok_and(|it| it.success()));
    }

    /// By SIGKILL.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            drop(process.kill());
            drop(process.wait());
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

impl Mongodb {
    /// A replica set with so many members.
    pub async fn start(version: &str, members: usize, options: &str) -> Self {
        Self::replica_set("set", version, members, options).await
    }

    /// A replica set of one member, at `address`. `prefix` is a command that runs it in another network.
    pub async fn start_at(prefix: &[String], address: &str) -> Self {
        let server =
            Server::launch(OPTIMIZED, "mongod", "--dbpath . --replSet set", prefix, address).await;
        Self::initiate("set", vec![server]).await
    }

    async fn replica_set(name: &str, version: &str, members: usize, options: &str) -> Self {
        let options =
            format!("--replSet {name} --setParameter periodicNoopIntervalSecs=1 {options}");
        let servers = join_all((0..members).map(|_| Server::start(version, &options))).await;
        Self::initiate(name, servers).await
    }

    async fn initiate(name: &str, servers: Vec<Server>) -> Self {
        let hosts: Vec<_> = servers.iter().map(|server| server.address.as_str()).collect();
        let members = (0..).zip(&hosts).map(|(id, host)| doc! { "_id": id, "host": *host });
        let settings = doc! { "electionTimeoutMillis": 3000, "heartbeatIntervalMillis": 200 };
        let config = doc! { "_id": name, "members": Vec::from_iter(members), "settings": settings };
        let first = Self::at(Vec::new(), format!("{}/?directConnection=true", hosts[0])).await;
        first.run("admin", doc! { "replSetInitiate": config }).await;
        let url = format!("{}/?replicaSet={name}", hosts.join(","));
        let set = Self::at(servers, url).await;
        // Waits for a primary.
        set.run("admin", doc! { "ping": 1 }).await;
        set
    }

    /// A cluster with the shards `a` and `b`.
    pub async fn start_sharded() -> Self {
        let roles = [("c", "--configsvr"), ("a", "--shardsvr"), ("b", "--shardsvr")];
        let roles = roles.map(|(name, role)| {
            (name, format!("{role} --setParameter reshardingMinimumOperationDurationMillis=0"))
        });
        let sets =
            join_all(roles.iter().map(|it| Self::replica_set(it.0, OPTIMIZED, 1, &it.1))).await;
        let seed = |at: usize| format!("{}/{}", roles[at].0, sets[at].servers[0].address);
        let options = format!("--configdb {}", seed(0));
        let router = Server::launch(OPTIMIZED, "mongos", &options, &[], &free_address()).await;
        let url = format!("{}/?w=majority", router.address);
        let mut cluster = Self::at(vec![router], url).await;
        for shard in [seed(1), seed(2)] {
            cluster.run("admin", doc! { "addShard": shard }).await;
        }
        cluster.servers.extend(sets.into_iter().flat_map(|set| set.servers));
        cluster
    }

    async fn at(servers: Vec<Server>, rest: String) -> Self {
        let url = format!("mongodb://{rest}");
        let patient = format!("{url}&serverSelectionTimeoutMS={}", TIMEOUT.as_millis());
        let client = Box::pin(Client::with_uri_str(patient)).await.expect("the string is valid");
        Self { servers, url, client }
    }

    /// Runs a command, and returns its reply.
    pub async fn run(&self, database: &str, command: Document) -> Document {
        self.client.database(database).run_command(command).await.expect("the command succeeds")
    }

    /// A collection of the database `shop`.
    #[must_use]
    pub fn collection(&self, name: &str) -> mongodb::Collection<Document> {
        self.client.database("shop").collection(name)
    }

    /// Creates one that keeps the documents before and after each change.
    pub async fn collection_with_images(&self, name: &str) -> mongodb::Collection<Document> {
        let images = doc! { "enabled": true };
        self.run("shop", doc! { "create": name, "changeStreamPreAndPostImages": images }).await;
        self.collection(name)
    }

    /// Renames a collection, in place of any other. Both are `DATABASE.COLLECTION`.
    pub async fn rename(&self, old: &str, new: &str) {
        self.run("admin", doc! { "renameCollection": old, "to": new, "dropTarget": true }).await;
    }

    /// Writes to another database until the oplog has dropped all that it has now.
    pub async fn forget(&self) {
        let now = self.run("admin", doc! { "ping": 1 }).await.get("operationTime").cloned();
        let oplog = self.client.database("local").collection::<Document>("oplog.rs");
        let (old, end) = (doc! { "ts": { "$lte": now } }, Instant::now() + TIMEOUT);
        while !matches!(oplog.find_one(old.clone()).await, Ok(None)) {
            assert!(Instant::now() < end, "the oplog is not truncated");
            let filler = doc! { "insert": "filler", "documents": [{ "a": "x".repeat(1 << 20) }] };
            self.run("other", filler).await;
            sleep(POLL_INTERVAL).await;
        }
    }
}
