//! A node's settings: file, environment and flags.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use serde::Deserialize;
use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_connectors::kit::explain;
use tidegate_transport::Invitation;

use crate::config::identity::Given;
use crate::config::issuer::IssuerConfig;
use crate::config::limits::Limits;
use crate::config::memory;

/// The settings of one node.
///
/// The file may contain all of them; most can also be set in the environment or as
/// flags. Flags override the environment, and both override the file.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[expect(clippy::struct_excessive_bools, reason = "switches, each by itself")]
pub struct NodeConfig {
    /// Unique within the cluster. Default `node`.
    pub name: String,
    /// Folder for all data of the node. Default `./tidegate-data`.
    pub data: PathBuf,
    /// Address of the gRPC endpoint. Default 127.0.0.1:7400.
    pub listen: SocketAddr,
    /// `host:port` at which other nodes reach this one. Default: `listen`.
    pub advertise: Option<String>,
    /// Address of `/metrics`, `/livez` and `/readyz`. Default 127.0.0.1:7500.
    pub metrics_listen: SocketAddr,
    /// Where this node runs; decides which readers and writers it gets. Default `local`.
    pub region: String,
    /// Nodes to ask for admission. First start only.
    pub join: Vec<String>,
    /// Start a new cluster. First start only.
    pub bootstrap: bool,
    /// Join without a vote. First start only.
    pub learner: bool,
    /// Allow addresses other than loopback without a certificate.
    pub insecure: bool,
    /// Folder with the node's certificate and key, `tls.crt` and `tls.key`, and the authorities to
    /// trust, `ca.crt`. Replaced files take effect within seconds. Default: `tls` in the data
    /// folder, if the node was invited.
    pub tls: Option<PathBuf>,
    /// Lets the node join. First start only.
    #[serde(skip)]
    pub invitation: Option<Invitation>,
    /// File with an id of the machine's current boot: after a reboot, what was not
    /// synced counts as lost. Default `/proc/sys/kernel/random/boot_id` (proc(5)).
    pub boot_id: PathBuf,
    /// Bytes of memory for data: batches, caches, and what waits for sinks. May also be text,
    /// such as `"300MiB"`. At least 256 MiB; more than 512 MiB has no effect. Default: a
    /// quarter of the memory of the machine or control group.
    #[serde(deserialize_with = "memory::read")]
    pub memory: Option<u64>,
    /// The `[cluster]` table.
    pub cluster: ClusterConfig,
    /// The `[limits]` table.
    pub limits: Limits,
    /// The `[issuer]` table: accept JWTs of a company's login service.
    pub issuer: Option<IssuerConfig>,
}

impl Default for NodeConfig {
    fn default() -> Self {
        Self {
            name: "node".to_owned(),
            data: PathBuf::from("tidegate-data"),
            listen: SocketAddr::from(([127, 0, 0, 1], 7400)),
            advertise: None,
            metrics_listen: SocketAddr::from(([127, 0, 0, 1], 7500)),
            region: "local".to_owned(),
            join: Vec::new(),
            bootstrap: false,
            learner: false,
            insecure: false,
            tls: None,
            invitation: None,
            boot_id: PathBuf::from("/proc/sys/kernel/random/boot_id"),
            memory: None,
            cluster: ClusterConfig::default(),
            limits: Limits::default(),
            issuer: None,
        }
    }
}

/// Timeouts, and how much of the Raft log is kept. Must be the same on all nodes.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct ClusterConfig {
    /// How often nodes send a heartbeat to the leader. Default 100 ms.
    pub heartbeat_ms: u64,
    /// A node whose heartbeats are not answered for this long stops its shards.
    /// Must be below `down-ms`. Default 700 ms.
    pub lease_ms: u64,
    /// A node that is not heard for this long is declared down. Default 1000 ms.
    pub down_ms: u64,
    /// Raft's election timeout: a follower that has not heard from the leader for 1.2
    /// times this stands for election if a majority has not either; at once if the
    /// leader's process is gone. Default 800 ms.
    pub election_ms: u64,
    /// How often checkpoints are gathered into one log entry; sooner if a feed waits for one.
    /// Default 20 ms.
    pub tick_ms: u64,
    /// If all copies in sync of a shard are on nodes that are down, the shard waits this
    /// long for them; then it is read again from its source on another node. Default
    /// 10,000 ms; 1,000 to 3,600,000.
    pub awaited_ms: u64,
    /// A copy that lacks what was appended this long ago is no longer in sync: its shard
    /// continues without it, at the pace of the others, until it has caught up. A copy that
    /// accepts nothing is removed after 1 s. Default 10,000 ms; 1,000 to 600,000.
    pub lag_ms: u64,
    /// A shard's move is cancelled if the new copy is not in sync after this long; the
    /// shard stays where it is. Default 300,000 ms; 1,000 to 86,400,000.
    pub move_ms: u64,
    /// After this many log entries, the state is written to a file and all older entries
    /// but a tenth as many are deleted. A node that was away for longer receives the
    /// file. Default 20,000; 100 to 1,000,000.
    pub log_entries: u64,
    /// Bytes of that file per message; each message may take 30 s. Default 3 MiB; 256 B
    /// to 16 MiB.
    pub state_chunk_bytes: u64,
}

impl Default for ClusterConfig {
    fn default() -> Self {
        Self {
            heartbeat_ms: 100,
            lease_ms: 700,
            down_ms: 1000,
            election_ms: 800,
            tick_ms: 20,
            awaited_ms: 10_000,
            lag_ms: 10_000,
            move_ms: 300_000,
            log_entries: 20_000,
            state_chunk_bytes: 3 << 20,
        }
    }
}

impl ClusterConfig {
    /// [`ClusterConfig::heartbeat_ms`].
    #[must_use]
    pub fn heartbeat(&self) -> Duration {
        Duration::from_millis(self.heartbeat_ms)
    }

    /// [`ClusterConfig::lease_ms`].
    #[must_use]
    pub fn lease(&self) -> Duration {
        Duration::from_millis(self.lease_ms)
    }

    /// After how many milliseconds without a message from its leader a follower may stand
    /// for election.
    #[must_use]
    pub fn silence_ms(&self) -> u64 {
        self.election_ms + self.election_ms / 5
    }

    /// [`ClusterConfig::down_ms`].
    #[must_use]
    pub fn down(&self) -> Duration {
        Duration::from_millis(self.down_ms)
    }

    /// [`ClusterConfig::tick_ms`].
    #[must_use]
    pub fn tick(&self) -> Duration {
        Duration::from_millis(self.tick_ms)
    }

    /// [`ClusterConfig::awaited_ms`].
    #[must_use]
    pub fn awaited(&self) -> Duration {
        Duration::from_millis(self.awaited_ms)
    }

    /// [`ClusterConfig::lag_ms`].
    #[must_use]
    pub fn lag(&self) -> Duration {
        Duration::from_millis(self.lag_ms)
    }

    /// [`ClusterConfig::move_ms`].
    #[must_use]
    pub fn moved(&self) -> Duration {
        Duration::from_millis(self.move_ms)
    }

    fn check(&self) -> Result<()> {
        let refuse = |why: String| Err(Error::new(ErrorKind::Config, why));
        if !(self.heartbeat_ms < self.lease_ms && self.lease_ms < self.down_ms) {
            return refuse(
                "[cluster] needs heartbeat-ms < lease-ms < down-ms: a node must stop its shards \
                 before another may start them"
                    .to_owned(),
            );
        }
        for (key, value, bounds) in [
            ("awaited-ms", self.awaited_ms, 1_000..=3_600_000),
            ("lag-ms", self.lag_ms, 1_000..=600_000),
            ("move-ms", self.move_ms, 1_000..=86_400_000),
            ("log-entries", self.log_entries, 100..=1_000_000),
            ("state-chunk-bytes", self.state_chunk_bytes, 256..=16 << 20),
        ] {
            if !bounds.contains(&value) {
                let (least, most) = bounds.into_inner();
                return refuse(format!("[cluster] {key} must be from {least} to {most}"));
            }
        }
        Ok(())
    }
}

/// The flags of `tidegated run`; those with a value may also be set in the environment.
#[derive(Clone, Debug, Default, Args)]
#[expect(clippy::struct_excessive_bools, reason = "switches, each by itself")]
pub struct NodeFlags {
    /// Settings file (TOML)
    #[arg(long, env = "TIDEGATE_CONFIG")]
    pub config: Option<PathBuf>,
    /// Name of this node, unique within the cluster
    #[arg(long, env = "TIDEGATE_NAME")]
    pub name: Option<String>,
    /// Folder for all data of this node
    #[arg(long, env = "TIDEGATE_DATA")]
    pub data: Option<PathBuf>,
    /// Address of the gRPC endpoint [default: 127.0.0.1:7400]
    #[arg(long, env = "TIDEGATE_LISTEN")]
    pub listen: Option<SocketAddr>,
    /// host:port at which other nodes reach this one [default: the listen address]
    #[arg(long, env = "TIDEGATE_ADVERTISE")]
    pub advertise: Option<String>,
    /// Address of /metrics, /livez and /readyz [default: 127.0.0.1:7500]
    #[arg(long, env = "TIDEGATE_METRICS_LISTEN")]
    pub metrics_listen: Option<SocketAddr>,
    /// Region this node runs in
    #[arg(long, env = "TIDEGATE_REGION")]
    pub region: Option<String>,
    /// Node to ask for admission, host:port; may be repeated (first start only)
    #[arg(long, env = "TIDEGATE_JOIN", value_delimiter = ',')]
    pub join: Vec<String>,
    /// Memory for data, from 256MiB; over 512MiB has no effect [default: a quarter of the
    /// machine's]
    #[arg(long, env = "TIDEGATE_MEMORY", value_parser = memory::bytes)]
    pub memory: Option<u64>,
    /// File with an id of the machine's current boot
    #[arg(long, env = "TIDEGATE_BOOT_ID", hide = true)]
    pub boot_id: Option<PathBuf>,
    /// Start a new cluster with this node (first start only)
    #[arg(long)]
    pub bootstrap: bool,
    /// Join without a vote: this node runs shards, but does not count for a majority (first
    /// start only; see `tidegate node promote`)
    #[arg(long)]
    pub learner: bool,
    /// Allow addresses other than loopback although nothing is encrypted
    #[arg(long)]
    pub insecure: bool,
    /// Folder with this node's certificate: ca.crt, tls.crt and tls.key. Replaced files take
    /// effect within seconds. See `tidegate cert`
    #[arg(long, env = "TIDEGATE_NODE_TLS")]
    pub tls: Option<PathBuf>,
    /// From `tidegate node invite`, through the environment: other users of a machine can read
    /// arguments.
    #[arg(skip)]
    pub invitation: Option<Invitation>,
}

impl NodeConfig {
    /// Reads the settings file, if the flags name one, applies the flags, and checks the result.
    pub fn load(flags: NodeFlags) -> Result<Self> {
        let (mut config, file) = match &flags.config {
            Some(path) => Self::read_with_keys(path)?,
            None => (Self::default(), toml::Table::new()),
        };
        let given = Given {
            name: flags.name.is_some() || file.contains_key("name"),
            listen: flags.listen.is_some() || file.contains_key("listen"),
            metrics_listen: flags.metrics_listen.is_some() || file.contains_key("metrics-listen"),
        };
        let invitation = flags.invitation.clone();
        config.apply(flags);
        if let Some(invitation) = invitation {
            config.accept(invitation, given)?;
        }
        config.complete(given)?;
        config.check()?;
        Ok(config)
    }

    /// Reads a settings file.
    pub fn read(path: &Path) -> Result<Self> {
        Self::read_with_keys(path).map(|(config, _)| config)
    }

    /// Reads a settings file, and which settings it makes.
    fn read_with_keys(path: &Path) -> Result<(Self, toml::Table)> {
        let file = path.display().to_string();
        let text = std::fs::read_to_string(path).map_err(|error| {
            Error::new(ErrorKind::Config, format!("read the settings file {file}")).because(error)
        })?;
        let config = toml::from_str(&text).map_err(|error| explain(&file, &error))?;
        Ok((config, toml::from_str(&text).unwrap_or_default()))
    }

    /// `host:port` at which other nodes reach this one.
    #[must_use]
    pub fn address(&self) -> String {
        self.advertise.clone().unwrap_or_else(|| self.listen.to_string())
    }

    /// Bytes of memory for data.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        self.memory.unwrap_or_else(memory::default)
    }

    fn apply(&mut self, flags: NodeFlags) {
        fn put<T>(setting: &mut T, flag: Option<T>) {
            if let Some(value) = flag {
                *setting = value;
            }
        }
        put(&mut self.name, flags.name);
        put(&mut self.data, flags.data);
        put(&mut self.listen, flags.listen);
        put(&mut self.metrics_listen, flags.metrics_listen);
        put(&mut self.region, flags.region);
        put(&mut self.boot_id, flags.boot_id);
        if flags.advertise.is_some() {
            self.advertise = flags.advertise;
        }
        if !flags.join.is_empty() {
            self.join = flags.join;
        }
        self.memory = flags.memory.or(self.memory);
        self.tls = flags.tls.or(self.tls.take());
        self.bootstrap |= flags.bootstrap;
        self.learner |= flags.learner;
        self.insecure |= flags.insecure;
    }

    fn check(&self) -> Result<()> {
        let refuse = |why: &str| Err(Error::new(ErrorKind::Config, why));
        let open = self.insecure || self.tls.is_some();
        check_loopback("listen", self.listen, open)?;
        check_loopback("metrics-listen", self.metrics_listen, open)?;
        if self.bootstrap && !self.join.is_empty() {
            return refuse("bootstrap starts a new cluster, join enters an existing one; use one");
        }
        if self.bootstrap && self.learner {
            return refuse("the first node of a cluster must vote; remove learner");
        }
        self.cluster.check()?;
        self.issuer.as_ref().map_or(Ok(()), IssuerConfig::check)?;
        self.limits.check()
    }
}

/// Refuses other addresses than loopback unless they are allowed. An error names the `setting`.
pub(crate) fn check_loopback(setting: &str, address: SocketAddr, allowed: bool) -> Result<()> {
    if address.ip().is_loopback() || allowed {
        return Ok(());
    }
    let why = format!(
        "{setting} = {address} is not a loopback address, and without a certificate nothing is \
         encrypted; add --tls (see `tidegate cert --help`), or --insecure if you trust everyone on \
         the network"
    );
    Err(Error::new(ErrorKind::Config, why))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_override_the_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "name = \"a\"\nregion = \"eu\"\n").unwrap();
        let flags = NodeFlags {
            config: Some(file.path().to_owned()),
            name: Some("b".to_owned()),
            ..NodeFlags::default()
        };
        let config = NodeConfig::load(flags).unwrap();
        assert_eq!((config.name.as_str(), config.region.as_str()), ("b", "eu"));
    }

    #[test]
    fn a_public_address_needs_the_insecure_flag() {
        let listen: SocketAddr = "0.0.0.0:7400".parse().unwrap();
        let open = NodeFlags { listen: Some(listen), ..NodeFlags::default() };
        let error = NodeConfig::load(open.clone()).unwrap_err().to_string();
        assert!(error.contains("--insecure"), "{error}");
        assert!(NodeConfig::load(NodeFlags { insecure: true, ..open }).is_ok());
    }

    #[test]
    fn a_lease_must_be_shorter_than_the_time_to_declare_a_node_down() {
        let cluster = ClusterConfig { lease_ms: 2000, ..ClusterConfig::default() };
        let config = NodeConfig { cluster, ..NodeConfig::default() };
        assert!(config.check().unwrap_err().to_string().contains("lease-ms"));
    }

    #[test]
    fn a_setting_out_of_bounds_is_refused_with_its_bounds() {
        let wrong = |text: &str| {
            let cluster = toml::from_str(text).unwrap();
            let config = NodeConfig { cluster, ..NodeConfig::default() };
            config.check().unwrap_err().to_string()
        };
        let awaited = wrong("awaited-ms = 999");
        assert_eq!(awaited, "[cluster] awaited-ms must be from 1000 to 3600000");
        assert!(wrong("lag-ms = 600001").contains("lag-ms must be from 1000 to 600000"));
        assert!(wrong("log-entries = 99").contains("log-entries must be from 100 to"));
        let chunk = wrong("state-chunk-bytes = 16777217");
        assert!(chunk.ends_with("from 256 to 16777216"), "{chunk}");
    }

    #[test]
    fn an_unknown_key_suggests_a_similar_one() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "metrics-liste = \"127.0.0.1:1\"\n").unwrap();
        let error = NodeConfig::read(file.path()).unwrap_err().to_string();
        assert!(error.contains("did you mean `metrics-listen`?"), "{error}");
    }
}
