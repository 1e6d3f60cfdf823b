//! What encryption costs: a feed and the exchange between nodes, compared with bare tonic over the same
//! TLS; and capturing with a copy on another node, compared with the same over plain text.
//!
//! Bare tonic sends from memory. So does a node to those who keep up; a backlog it reads from its
//! spool and verifies, on the same one core that encrypts. Both are measured.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tidegate_proto::Frame;
use tidegate_proto::v1::admin_client::AdminClient;
use tidegate_proto::v1::exchange_client::ExchangeClient;
use tidegate_proto::v1::fetch_request::Kind;
use tidegate_proto::v1::{FetchOpen, FetchRequest, ListShardsRequest, Shard, StatusRequest};
use tidegate_tests::cluster::{Cluster, binaries};
use tidegate_tests::setup::Setup;
use tidegate_transport::{Connector, Files, Plain, Tls};
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint};

use super::feed::{Backlog, CLIENT, DOCUMENT_BYTES, SERVER, blobs_rate};
use crate::bare::BareServer;
use crate::bench::{Bench, Better, Goal, Outcome, float, require, timed};
use crate::machine::pinned;
use crate::node::{captured, channel, connected, generated, without_limits};

const BACKLOG: Transfer = Transfer {
    feed: goal("TLS.feed", "feed of a backlog to bare tonic, both over TLS", "MB/s"),
    exchange: goal("TLS.exchange", "fetch of a backlog to bare tonic, both over TLS", "MB/s"),
    changes: 1_000_000,
    repeats: 3,
    settings: "",
};
const RECENT: Transfer = Transfer {
    feed: goal("TLS.feed-new", "feed from memory to bare tonic, both over TLS", "MB/s"),
    exchange: goal("TLS.exchange-new", "fetch from memory to bare tonic, both over TLS", "MB/s"),
    // No more fit into the memory that a node has for recent batches.
    changes: 60_000,
    repeats: 45,
    settings: "[limits]\nrecent-bytes = 33554432\n",
};
const CAPTURE: Goal = goal(
    "TLS.capture",
    "capturing with a copy on another node, over TLS to plain text",
    "changes/s",
);

const CAPTURED: u64 = 500_000;
/// Bytes that may be on their way to the node that fetches.
const CREDIT: u64 = 64 << 20;
const MESSAGE_BYTES: usize = 64 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const TIMEOUT: Duration = Duration::from_secs(120);

/// Changes that are captured once, and sent `repeats` times in a round.
struct Transfer {
    feed: Goal,
    exchange: Goal,
    changes: u64,
    repeats: u32,
    /// Of the node.
    settings: &'static str,
}

impl Transfer {
    /// The rate of all repeats together.
    async fn rate(&self, once: impl AsyncFn() -> Outcome<f64>) -> Outcome<f64> {
        let mut time = 0.0;
        for _ in 0..self.repeats {
            time += 1.0 / once().await?;
        }
        Ok(f64::from(self.repeats) / time)
    }
}

const fn goal(id: &'static str, what: &'static str, unit: &'static str) -> Goal {
    Goal { id, what, goal: 0.85, better: Better::Higher, unit }
}

pub(crate) async fn run(bench: &mut Bench) -> Outcome<()> {
    transfers(bench, &RECENT).await?;
    transfers(bench, &BACKLOG).await?;
    capture(bench).await
}

async fn transfers(bench: &mut Bench, transfer: &Transfer) -> Outcome<()> {
    let changes = transfer.changes;
    let prefix = ["taskset", "-c", SERVER].map(str::to_owned).into();
    let setup = Setup { prefix, ..Setup::on_loopback() };
    let cluster = Cluster::start_secured_with(&binaries(), vec![setup], transfer.settings).await;
    let address = cluster.addresses()[0].clone();
    capture_all(&cluster, "backlog", changes).await?;
    let identity = cluster.certificates().folder().join("node0");
    let server = BareServer::start_encrypted(&identity, SERVER)?;
    cluster.certificates().use_for(&server.address);

    let feed = Backlog::check(address.clone(), changes).await?;
    let bytes = feed.whole.bytes;
    let blobs = async || transfer.rate(async || blobs_rate(&server, bytes).await).await;
    bench
        .pair(&transfer.feed, async || transfer.rate(async || feed.rate().await).await, blobs)
        .await?;

    let exchange = async || {
        let (address, identity) = (address.clone(), identity.clone());
        let open = opening(&address).await?;
        let read = async move || {
            timed(fetch(connected(channel_of_node(&address, &identity)?).await, open, changes))
                .await
        };
        let (seconds, fetched) = pinned(CLIENT, read).await?;
        require(fetched == bytes, "a fetch delivers the same frames as a feed")?;
        Ok(float(bytes) / 1e6 / seconds)
    };
    bench.pair(&transfer.exchange, async || transfer.rate(&exchange).await, blobs).await
}

/// Asks for the only shard, from its beginning.
async fn opening(address: &str) -> Outcome<FetchOpen> {
    let mut admin = AdminClient::new(channel(address)?);
    let cluster_id = admin.status(StatusRequest {}).await?.into_inner().cluster_id;
    let shards = admin.list_shards(ListShardsRequest::default()).await?.into_inner().shards;
    let shard = shards.first().ok_or("there is no shard")?;
    Ok(FetchOpen {
        cluster_id,
        shard: shard.id,
        epoch: shard.epoch,
        credit_bytes: CREDIT,
        ..FetchOpen::default()
    })
}

/// Fetches all `changes` as another node does, and returns their size.
async fn fetch(node: Channel, open: FetchOpen, changes: u64) -> Outcome<u64> {
    let (requests, outbound) = tokio::sync::mpsc::channel(64);
    requests.send(FetchRequest { kind: Some(Kind::Open(open)) }).await?;
    let client = ExchangeClient::new(node);
    let mut client = client.max_decoding_message_size(MESSAGE_BYTES);
    let mut responses = client.fetch(ReceiverStream::new(outbound)).await?.into_inner();
    let (mut bytes, mut owed, mut last) = (0, 0, 0);
    while last < changes {
        let response = responses.message().await?.ok_or("the fetch ended early")?;
        for frame in response.frames {
            let frame = Frame::parse(frame)?;
            last = frame.last().0;
            owed += u64::try_from(frame.bytes().len())?;
        }
        if owed >= CREDIT / 4 || last == changes {
            bytes += owed;
            requests.send(FetchRequest { kind: Some(Kind::CreditBytes(owed)) }).await?;
            owed = 0;
        }
    }
    Ok(bytes)
}

fn channel_of_node(address: &str, identity: &Path) -> Outcome<Channel> {
    let tls = Arc::new(Tls::open(Files::at(identity)?)?);
    let endpoint = without_limits(Endpoint::from_shared(format!("https://{address}"))?);
    Ok(endpoint.connect_with_connector_lazy(Connector::new(Some(tls), Plain::ByScheme)))
}

async fn capture(bench: &mut Bench) -> Outcome<()> {
    let plain = Cluster::start(2).await;
    let encrypted = Cluster::start_secured(2).await;
    let rate = async |cluster: &Cluster| {
        let (seconds, ()) = timed(capture_all(cluster, "capture", CAPTURED)).await?;
        let deleted = cluster.cli(&["export", "delete", "capture", "--yes"]);
        require(deleted.status.success(), "the export is deleted")?;
        Ok(float(CAPTURED) / seconds)
    };
    bench.pair(&CAPTURE, async || rate(&encrypted).await, async || rate(&plain).await).await
}

/// Applies an export with so many changes, and waits until all are captured.
async fn capture_all(cluster: &Cluster, export: &str, changes: u64) -> Outcome<()> {
    let source = format!("document-bytes = {DOCUMENT_BYTES}\nchanges = {changes}");
    cluster.apply(&generated(export, &source, ""));
    let mut admin = AdminClient::new(channel(&cluster.addresses()[0])?);
    let end = Instant::now() + TIMEOUT;
    loop {
        let request = ListShardsRequest { export: export.to_owned() };
        let shards: Vec<Shard> = admin.list_shards(request).await?.into_inner().shards;
        if captured(&shards) == changes {
            return Ok(());
        }
        require(Instant::now() < end, "everything is captured in time")?;
        sleep(POLL_INTERVAL).await;
    }
}
