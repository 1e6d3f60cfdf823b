//! Real nodes, each in a process of its own, controlled over gRPC.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tidegate_proto::v1::admin_client::AdminClient;
use tidegate_proto::v1::{
    ApplyRequest, DeleteExportRequest, ListShardsRequest, Shard, StatusRequest, StatusResponse,
};
use tidegate_tests::certificates;
use tidegate_tests::cluster::binary;
use tidegate_tests::ports::free_address;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use crate::bench::Outcome;
use crate::machine;

/// How long a row waits for anything before it fails.
const TIMEOUT: Duration = Duration::from_secs(240);
/// As large as a node's own.
const WINDOW_BYTES: u32 = 8 << 20;
/// Bytes of an HTTP/2 frame: a batch goes in one, not in pieces of 16 KiB.
const FRAME_BYTES: u32 = 1 << 20;
/// Enough for 10,000 shards in one answer.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// How a node is started.
#[derive(Clone, Debug, Default)]
pub(crate) struct Start {
    /// A list of cores for `taskset`; all cores if empty.
    pub(crate) cores: &'static str,
    /// The address of a node to join; if `None`, the node starts a cluster of its own.
    pub(crate) join: Option<String>,
}

/// A node. Dropping it kills it.
pub(crate) struct Node {
    pub(crate) address: String,
    process: Child,
    admin: AdminClient<Channel>,
    /// Its process id.
    pub(crate) pid: u32,
}

impl Node {
    /// Starts a node and waits until it belongs to a group that has a leader and is up.
    pub(crate) async fn start(folder: &Path, start: Start) -> Outcome<Self> {
        let address = free_address();
        let mut words: Vec<String> = Vec::new();
        if !start.cores.is_empty() {
            words.extend(["taskset", "-c", start.cores].map(str::to_owned));
        }
        words.push(binary("tidegated").to_string_lossy().into_owned());
        let data = folder.join("data");
        let log = std::fs::File::create(folder.join("node.log"))?;
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).args(["run", "--listen", &address, "--name"]).arg(&address);
        command.args(["--metrics-listen", &free_address(), "--data"]).arg(&data);
        match &start.join {
            Some(join) => command.args(["--join", join]),
            None => command.arg("--bootstrap"),
        };
        // Nobody reads its output, so a sink that writes there stalls.
        let process = command.stdout(Stdio::piped()).stderr(log).spawn()?;
        let admin = AdminClient::new(channel(&address)?)
            .max_decoding_message_size(ANSWER_BYTES_MAX)
            .max_encoding_message_size(ANSWER_BYTES_MAX);
        let mut node = Self { address, pid: process.id(), process, admin };
        let wanted = start.join.as_ref().map_or(1, |_| 2);
        let started = Instant::now();
        loop {
            if let Ok(status) = node.status().await
                && status.leader != 0
                && status.nodes.len() >= wanted
                && status.nodes.iter().all(|it| it.state == 2)
            {
                break;
            }
            if started.elapsed() > TIMEOUT {
                return Err(format!("a node did not come up; see {}", folder.display()).into());
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(node)
    }

    /// The node's status.
    pub(crate) async fn status(&mut self) -> Outcome<StatusResponse> {
        Ok(self.admin.status(StatusRequest {}).await?.into_inner())
    }

    /// Declares an export, or changes it.
    pub(crate) async fn apply(&mut self, spec: &str) -> Outcome<()> {
        let request = ApplyRequest { spec: spec.to_owned(), ..ApplyRequest::default() };
        self.admin.apply(request).await?;
        Ok(())
    }

    /// Deletes an export.
    pub(crate) async fn delete(&mut self, export: &str) -> Outcome<()> {
        self.admin.delete_export(DeleteExportRequest { name: export.to_owned() }).await?;
        Ok(())
    }

    /// The shards of an export; of all exports if the name is empty.
    pub(crate) async fn shards(&mut self, export: &str) -> Outcome<Vec<Shard>> {
        let request = ListShardsRequest { export: export.to_owned() };
        Ok(self.admin.list_shards(request).await?.into_inner().shards)
    }

    /// Polls the shards until `done` returns true.
    pub(crate) async fn until(
        &mut self,
        export: &str,
        every: Duration,
        done: impl Fn(&[Shard]) -> bool,
    ) -> Outcome<()> {
        let started = Instant::now();
        loop {
            if done(&self.shards(export).await?) {
                return Ok(());
            }
            if started.elapsed() > TIMEOUT {
                return Err(format!("{export} did not get as far as expected").into());
            }
            tokio::time::sleep(every).await;
        }
    }

    /// Seconds of processor time used so far.
    pub(crate) fn cpu(&self) -> Outcome<f64> {
        machine::cpu_seconds(self.pid)
    }

    /// A line of its `/proc/PID/status`, in bytes.
    pub(crate) fn memory(&self, what: &str) -> Outcome<f64> {
        machine::memory(self.pid, what)
    }

    /// Asks it to exit, and waits until it has.
    pub(crate) async fn stop(mut self) -> Outcome<()> {
        signal(self.pid, "TERM")?;
        let until = Instant::now() + Duration::from_secs(30);
        while self.process.try_wait()?.is_none() && Instant::now() < until {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

/// Sends a signal to one process.
pub(crate) fn signal(pid: u32, name: &str) -> Outcome<()> {
    Command::new("kill").arg(format!("-{name}")).arg(pid.to_string()).status()?;
    Ok(())
}

/// A connection whose windows do not limit it. It connects at its first use: encrypted, if the
/// server has a certificate.
pub(crate) fn channel(address: &str) -> Outcome<Channel> {
    if certificates::environment(address).is_some() {
        return certificates::channel(address, without_limits);
    }
    Ok(without_limits(Endpoint::from_shared(format!("http://{address}"))?).connect_lazy())
}

/// `channel` after its handshakes, so that a short transfer does not measure those.
pub(crate) async fn connected(channel: Channel) -> Channel {
    // A server without this service refuses the call, which does as well.
    drop(HealthClient::new(channel.clone()).check(HealthCheckRequest::default()).await);
    channel
}

pub(crate) fn without_limits(endpoint: Endpoint) -> Endpoint {
    endpoint
        .tcp_nodelay(true)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(2 * WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES)
}

/// An export of generated changes; `more` is appended to its file.
pub(crate) fn generated(name: &str, source: &str, more: &str) -> String {
    format!("name = \"{name}\"\n[source]\nkind = \"datagen\"\n{source}\n{more}\n")
}

/// How many changes `shards` have captured in all.
pub(crate) fn captured(shards: &[Shard]) -> u64 {
    shards.iter().filter_map(|shard| Some(shard.captured.as_ref()?.sequence)).sum()
}

/// How many changes `shards` have delivered to `sink` in all.
pub(crate) fn delivered(shards: &[Shard], sink: &str) -> u64 {
    shards.iter().filter_map(|shard| Some(shard.delivered.get(sink)?.sequence)).sum()
}
