//! A cluster of real processes, each with its own folder.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Output, Stdio};
use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::process::Child;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

use crate::Outcome;
use crate::certificates::{self, Certificates};
use crate::setup::Setup;

/// How long a test waits for anything before it fails.
const TIMEOUT: Duration = Duration::from_secs(90);
/// The settings file that all nodes share, in the cluster's folder.
const SETTINGS: &str = "node.toml";

/// How many tests of one binary may run a cluster at a time. Most wait more than they compute, so two
/// cores are enough for two.
const CLUSTERS_MAX: u8 = 2;

static CLUSTERS: Semaphore = Semaphore::const_new(CLUSTERS_MAX as usize);

/// Waits until this test may run a cluster, which it may while the result lives.
pub async fn cluster_lock() -> Option<SemaphorePermit<'static>> {
    CLUSTERS.acquire().await.ok()
}

/// Like [`cluster_lock`], and keeps all other clusters out: for tests that keep two cores busy.
pub async fn machine_lock() -> Option<SemaphorePermit<'static>> {
    CLUSTERS.acquire_many(CLUSTERS_MAX.into()).await.ok()
}

/// The nodes of a cluster. Dropping it kills them.
#[derive(Debug)]
pub struct Cluster {
    folder: tempfile::TempDir,
    /// The folder of the binaries.
    binaries: PathBuf,
    nodes: Vec<Node>,
    /// Absent while it speaks plain text.
    certificates: Option<Certificates>,
    /// It accepts only encrypted connections.
    encrypted: bool,
    /// The names of nodes that were invited: they join only once.
    invited: BTreeSet<String>,
}

#[derive(Debug)]
struct Node {
    name: String,
    setup: Setup,
    process: Option<Child>,
}

impl Drop for Node {
    fn drop(&mut self) {
        crate::faketime::clean(self.process.as_ref().and_then(Child::id));
    }
}

/// How a node proves who it is.
#[derive(Debug, Default)]
struct Identity {
    flags: Vec<String>,
    environment: Option<(String, String)>,
}

impl Cluster {
    /// Starts `size` nodes and waits until the cluster reports all of them as up.
    ///
    /// # Panics
    ///
    /// If the binaries are not built, or the nodes do not come up.
    pub async fn start(size: usize) -> Self {
        Self::start_in(&std::env::temp_dir(), size, "").await
    }

    /// Starts `size` nodes that encrypt and let nobody in without access.
    ///
    /// # Panics
    ///
    /// See [`Cluster::start`].
    pub async fn start_secured(size: usize) -> Self {
        Self::start_secured_with(&binaries(), on_loopback(size), "").await
    }

    /// Like [`Cluster::start_with`], with nodes as those of [`Cluster::start_secured`].
    ///
    /// # Panics
    ///
    /// See [`Cluster::start`].
    pub async fn start_secured_with(binaries: &Path, setups: Vec<Setup>, settings: &str) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder can be created");
        let mut cluster = Self::prepare(folder, binaries.to_owned(), setups, settings);
        cluster.certify();
        cluster.encrypted = true;
        cluster.start_all().await;
        cluster
    }

    /// Starts nodes that keep everything below `parent`. `settings` is the text of their settings
    /// file.
    ///
    /// # Panics
    ///
    /// See [`Cluster::start`].
    pub async fn start_in(parent: &Path, size: usize, settings: &str) -> Self {
        let folder = tempfile::tempdir_in(parent).expect("a temporary folder can be created");
        Self::launch(folder, binaries(), on_loopback(size), settings).await
    }

    /// Like [`Cluster::start`], with the binaries from a folder.
    ///
    /// # Panics
    ///
    /// If they are missing, or the nodes do not come up.
    pub async fn start_from(binaries: &Path, size: usize) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder can be created");
        Self::launch(folder, binaries.to_owned(), on_loopback(size), "").await
    }

    /// Like [`Cluster::start_from`], with `settings`, and a setup for each node.
    ///
    /// # Panics
    ///
    /// See [`Cluster::start_from`].
    pub async fn start_with(binaries: &Path, setups: Vec<Setup>, settings: &str) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder can be created");
        Self::launch(folder, binaries.to_owned(), setups, settings).await
    }

    async fn launch(
        folder: tempfile::TempDir,
        binaries: PathBuf,
        setups: Vec<Setup>,
        settings: &str,
    ) -> Self {
        let mut cluster = Self::prepare(folder, binaries, setups, settings);
        cluster.start_all().await;
        cluster
    }

    fn prepare(
        folder: tempfile::TempDir,
        binaries: PathBuf,
        setups: Vec<Setup>,
        settings: &str,
    ) -> Self {
        std::fs::write(folder.path().join(SETTINGS), settings)
            .expect("the settings can be written");
        let nodes = setups.into_iter().enumerate().map(|(number, setup)| Node {
            name: format!("node{number}"),
            setup,
            process: None,
        });
        let nodes = nodes.collect();
        Self {
            nodes,
            folder,
            binaries,
            certificates: None,
            encrypted: false,
            invited: BTreeSet::new(),
        }
    }

    async fn start_all(&mut self) {
        for number in 0..self.nodes.len() {
            self.start_node(number);
            self.until("the node answers", |it| it.up() > number).await;
        }
    }

    /// Creates an authority: nodes get a certificate when they are next started.
    ///
    /// # Panics
    ///
    /// If the CLI fails.
    pub fn certify(&mut self) {
        let folder = self.folder.path().join("certs");
        let certificates = Certificates::create(folder, self.binaries.join("tidegate"));
        self.addresses().iter().for_each(|address| certificates.use_for(address));
        self.certificates = Some(certificates);
    }

    /// The authority of a cluster with certificates.
    ///
    /// # Panics
    ///
    /// If it has none.
    #[must_use]
    pub fn certificates(&self) -> &Certificates {
        self.certificates.as_ref().expect("the cluster has certificates")
    }

    /// From now on, commands are of the version in this folder.
    pub fn adopt(&mut self, binaries: PathBuf) {
        self.binaries = binaries;
    }

    /// From now on, tests call with https://.
    pub fn expect_encryption(&mut self) {
        self.encrypted = true;
    }

    /// Starts a node, for the first time or again, under its current name.
    ///
    /// # Panics
    ///
    /// If the binary is not built.
    pub fn start_node(&mut self, number: usize) {
        let name = self.nodes[number].name.clone();
        self.start_as(number, &name);
    }

    /// Starts a node under another name, as it must have when it joins from scratch.
    ///
    /// # Panics
    ///
    /// If the binary is not built.
    pub fn start_as(&mut self, number: usize, name: &str) {
        let first = self.nodes[0].setup.address.clone();
        let data = self.data(number);
        let log = std::fs::File::options()
            .create(true)
            .append(true)
            .open(self.folder.path().join(format!("node{number}.log")))
            .expect("the log file can be opened");
        let identity = self.identify(number, name);
        let node = &mut self.nodes[number];
        name.clone_into(&mut node.name);
        let setup = &node.setup;
        let binaries = setup.binaries.as_ref().unwrap_or(&self.binaries);
        let mut command = setup.command(&binaries.join("tidegated"));
        command.args(["run", "--name", name, "--listen", &setup.address, "--config"]);
        command.arg(self.folder.path().join(SETTINGS));
        command.args(["--metrics-listen", &setup.metrics, "--data"]).arg(data);
        command.args(&setup.flags).args(identity.flags).envs(identity.environment);
        if number == 0 {
            command.arg("--bootstrap");
        } else {
            command.args(["--join", &first]);
        }
        let process = command.stdout(Stdio::null()).stderr(log).spawn();
        node.process = Some(process.expect("tidegated is built: cargo build --workspace --bins"));
    }

    /// What a node needs to belong to a cluster with certificates.
    fn identify(&mut self, number: usize, name: &str) -> Identity {
        let Some(certificates) = &self.certificates else { return Identity::default() };
        let address = &self.nodes[number].setup.address;
        certificates.use_for(address);
        let (host, _) = address.rsplit_once(':').expect("host:port");
        let folder = certificates.node(name, host);
        let flags = vec!["--tls".to_owned(), folder.to_string_lossy().into_owned()];
        let is_member = number == 0 || self.data(number).join("identity.json").exists();
        if is_member || !self.invited.insert(name.to_owned()) {
            return Identity { flags, environment: None };
        }
        let authority = certificates.folder().to_string_lossy().into_owned();
        let output = self.cli(&["node", "invite", name, host, "--dir", &authority]);
        let invited: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let invitation = invited["invitation"].as_str().map(str::to_owned);
        let invitation = invitation.unwrap_or_else(|| {
            panic!("{name} is not invited: {}", String::from_utf8_lossy(&output.stderr))
        });
        Identity { flags, environment: Some(("TIDEGATE_INVITE".to_owned(), invitation)) }
    }

    /// Kills a node with SIGKILL.
    ///
    /// # Panics
    ///
    /// If it is not running.
    pub async fn kill(&mut self, number: usize) {
        crate::faketime::clean(self.pid(number));
        let mut process = self.nodes[number].process.take().expect("the node is running");
        process.kill().await.expect("the node can be killed");
    }

    /// Waits until a node exits by itself.
    ///
    /// # Panics
    ///
    /// If it does not exit in time, or is not running.
    pub async fn wait_for_exit(&mut self, number: usize) -> ExitStatus {
        let mut process = self.nodes[number].process.take().expect("the node is running");
        let status = tokio::time::timeout(TIMEOUT, process.wait()).await;
        status.expect("the node exits by itself").expect("its exit status can be read")
    }

    /// The data folder of a node.
    #[must_use]
    pub fn data(&self, number: usize) -> PathBuf {
        let own = self.folder.path().join(format!("node{number}"));
        self.nodes[number].setup.data.clone().unwrap_or(own)
    }

    /// How a node is started next time.
    pub fn setup(&mut self, number: usize) -> &mut Setup {
        &mut self.nodes[number].setup
    }

    /// A node's name: `node<number>`, unless it was started under another.
    #[must_use]
    pub fn name(&self, number: usize) -> &str {
        &self.nodes[number].name
    }

    /// The folder of the binaries it runs.
    #[must_use]
    pub fn binaries(&self) -> &Path {
        &self.binaries
    }

    /// The process id of a node; `None` if it was not started or was killed.
    #[must_use]
    pub fn pid(&self, number: usize) -> Option<u32> {
        self.nodes[number].process.as_ref().and_then(Child::id)
    }

    /// The exit status of a node that exited by itself; `None` while it runs.
    pub fn exit_status(&mut self, number: usize) -> Option<ExitStatus> {
        self.nodes[number].process.as_mut()?.try_wait().ok()?
    }

    /// Everything a node has logged, earlier starts included.
    #[must_use]
    pub fn log(&self, number: usize) -> String {
        let path = self.folder.path().join(format!("node{number}.log"));
        std::fs::read_to_string(path).unwrap_or_default()
    }

    /// Sends a signal to a node's process: STOP freezes it, CONT thaws it.
    ///
    /// # Panics
    ///
    /// If it is not running.
    pub fn signal(&self, number: usize, name: &str) {
        let process = self.nodes[number].process.as_ref().and_then(Child::id);
        let id = process.expect("the node is running").to_string();
        let sent = Command::new("kill").args([&format!("-{name}"), &id]).status();
        assert!(
            sent.expect("kill is installed").success(),
            "could not send {name} to node{number}"
        );
    }

    /// A node's whole response, head included, to `GET path` on its metrics port.
    ///
    /// # Errors
    ///
    /// If it does not respond.
    pub async fn http_get(&self, number: usize, path: &str) -> Outcome<String> {
        let mut connection = TcpStream::connect(&self.nodes[number].setup.metrics).await?;
        connection.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await?;
        let mut text = String::new();
        connection.read_to_string(&mut text).await?;
        Ok(text)
    }

    /// The addresses that the nodes listen on.
    #[must_use]
    pub fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.setup.address.clone()).collect()
    }

    /// The cluster's folder. Tests may keep files there too.
    #[must_use]
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Runs the CLI against any node.
    ///
    /// # Panics
    ///
    /// If the binary is not built.
    #[must_use]
    pub fn cli(&self, arguments: &[&str]) -> Output {
        cli_of(&self.binaries, &self.endpoints(), arguments, Stdio::null())
    }

    /// Like [`Cluster::cli`], with the output parsed as JSON; null if the command failed.
    #[must_use]
    pub fn json(&self, arguments: &[&str]) -> Value {
        serde_json::from_slice(&self.cli(arguments).stdout).unwrap_or_default()
    }

    /// Writes `spec` to a file and applies it, even if its checks fail.
    ///
    /// # Panics
    ///
    /// If it is refused; shows the reason.
    pub fn apply(&self, spec: &str) {
        let output = self.try_apply(spec, &["--yes", "--force"]);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }

    /// Follows an export's feed from the earliest change into a file of JSON lines, until the
    /// process is dropped.
    ///
    /// # Panics
    ///
    /// If the binary is not built.
    #[must_use]
    pub fn follow(&self, export: &str, into: &Path) -> Child {
        let out = std::fs::File::create(into).expect("the file can be created");
        let mut command = tokio::process::Command::new(self.binaries.join("tidegate"));
        command.args(["--endpoint", &self.endpoints(), "feed", "tail", export]);
        command.args(["--from", "earliest", "--format", "json"]);
        command.envs(certificates::environment(&self.endpoints()));
        let process = command.stdout(out).stderr(Stdio::null()).kill_on_drop(true).spawn();
        process.expect("tidegate is built: cargo build --workspace --bins")
    }

    /// Writes `spec` to a file and tries to apply it, with these flags of `apply`.
    ///
    /// # Panics
    ///
    /// If the file cannot be written.
    #[must_use]
    pub fn try_apply(&self, spec: &str, flags: &[&str]) -> Output {
        let path = self.folder.path().join("export.toml");
        std::fs::write(&path, spec).expect("the file can be written");
        let path = path.to_string_lossy();
        self.cli(&[&["apply", "-f", &path], flags].concat())
    }

    /// The shards of an export.
    #[must_use]
    pub fn shards(&self, export: &str) -> Vec<Value> {
        self.json(&["shard", "list", export])["shards"].as_array().cloned().unwrap_or_default()
    }

    /// How many changes of an export have been captured.
    #[must_use]
    pub fn captured(&self, export: &str) -> u64 {
        self.shards(export).iter().map(|shard| sequence(&shard["captured"])).sum()
    }

    /// How many changes of an export a sink has received.
    #[must_use]
    pub fn delivered(&self, export: &str, sink: &str) -> u64 {
        let shards = self.shards(export);
        let sinks = shards.iter().filter_map(|shard| shard["sinks"].as_array()).flatten();
        let own = sinks.filter(|it| it["sink"] == sink);
        own.map(|it| sequence(&it["delivered"])).sum()
    }

    /// The recorded gaps of an export.
    ///
    /// # Panics
    ///
    /// If they cannot be listed.
    #[must_use]
    pub fn gaps(&self, export: &str) -> Vec<Value> {
        self.json(&["gap", "list", export])["gaps"].as_array().cloned().expect("a list of gaps")
    }

    /// The number of the node that reads the most shards of an export.
    ///
    /// # Panics
    ///
    /// If the cluster has no nodes.
    #[must_use]
    pub fn busiest(&self, export: &str) -> usize {
        let shards = self.shards(export);
        let reads = |number: &usize| {
            let name = format!("node{number}");
            shards.iter().filter(|shard| shard["reader"] == name.as_str()).count()
        };
        (0..self.nodes.len()).max_by_key(reads).expect("there are nodes")
    }

    /// Whether `export` has shards, and each has a second copy in sync, so that a kill loses no spool.
    #[must_use]
    pub fn has_copies(&self, export: &str) -> bool {
        let has_two = |shard: &Value| shard["in_sync"].as_array().is_some_and(|it| it.len() >= 2);
        let shards = self.shards(export);
        !shards.is_empty() && shards.iter().all(has_two)
    }

    /// Kills a node, and starts it again once the others have noticed.
    pub async fn crash(&mut self, number: usize) {
        self.kill(number).await;
        self.until("the others notice", |it| it.up() < it.nodes.len()).await;
        self.start_node(number);
    }

    /// Polls until `done` returns true.
    ///
    /// # Panics
    ///
    /// If that takes too long; shows the end of each node's log.
    pub async fn until(&self, what: &str, done: impl Fn(&Self) -> bool) {
        let started = Instant::now();
        while !done(self) {
            assert!(started.elapsed() < TIMEOUT, "timed out waiting until {what}\n{}", self.logs());
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    /// All addresses, in the form that the CLI takes as `--endpoint`.
    #[must_use]
    pub fn endpoints(&self) -> String {
        let scheme = if self.encrypted { "https" } else { "http" };
        let all = self.nodes.iter().map(|node| format!("{scheme}://{}", node.setup.address));
        all.collect::<Vec<_>>().join(",")
    }

    /// How many nodes are up.
    #[must_use]
    pub fn up(&self) -> usize {
        let status = self.json(&["status"]);
        let nodes = status["nodes"].as_array().cloned().unwrap_or_default();
        nodes.iter().filter(|node| node["state"] == "up").count()
    }

    /// The end of each node's log.
    #[must_use]
    pub fn logs(&self) -> String {
        let mut all = String::new();
        for number in 0..self.nodes.len() {
            let text = self.log(number);
            let lines: Vec<_> = text.lines().collect();
            let tail = lines[lines.len().saturating_sub(400)..].join("\n");
            all.push_str(&format!("--- node{number}\n{tail}\n"));
        }
        all
    }
}

/// Runs the CLI against `endpoints`.
///
/// # Panics
///
/// If the binary is not built.
#[must_use]
pub fn cli(endpoints: &str, arguments: &[&str], input: impl Into<Stdio>) -> Output {
    cli_of(&binaries(), endpoints, arguments, input)
}

/// Like [`cli`], with the binaries from a folder.
///
/// # Panics
///
/// If the binary is missing.
#[must_use]
pub fn cli_of(
    binaries: &Path,
    endpoints: &str,
    arguments: &[&str],
    input: impl Into<Stdio>,
) -> Output {
    Command::new(binaries.join("tidegate"))
        .envs(certificates::environment(endpoints))
        .args(["--output", "json", "--endpoint", endpoints])
        .args(arguments)
        .stdin(input)
        .output()
        .expect("tidegate is built: cargo build --workspace --bins")
}

/// The path of a binary of this workspace.
///
/// # Panics
///
/// If the test does not run from a target folder.
#[must_use]
pub fn binary(name: &str) -> PathBuf {
    binaries().join(name)
}

/// The folder of this workspace's binaries, one above the test's own.
///
/// # Panics
///
/// If the test does not run from a target folder.
#[must_use]
pub fn binaries() -> PathBuf {
    let test = std::env::current_exe().expect("the test's own path is known");
    test.ancestors().nth(2).expect("target/debug/deps").to_owned()
}

fn sequence(checkpoint: &Value) -> u64 {
    checkpoint["sequence"].as_u64().unwrap_or(0)
}

fn on_loopback(size: usize) -> Vec<Setup> {
    (0..size).map(|_| Setup::on_loopback()).collect()
}
