//! P5: a node's feed to one subscriber, compared with bare streams of bytes.
//!
//! The node has a backlog. Servers have one core, clients the other. Rates are bytes on the wire
//! for blobs and raw TCP, and changes for the decoded feed, whose other side sends messages of 1000
//! typed documents.

use std::time::Duration;

use tidegate_connectors::sources::datagen::state_after;

use crate::bare::{self, BareServer};
use crate::bench::{Bench, Better, Goal, Outcome, float, require, timed};
use crate::machine::pinned;
use crate::node::{Node, Start, captured, channel, connected, generated};
use crate::subscriber::{FeedRequest, Processing, Received, follow_over};
use crate::workload;

const BLOBS: Goal = goal("P5.blobs", "feed to bare tonic streaming 64 KiB blobs", 0.85, "MB/s");
const RAW: Goal = goal("P5.raw", "feed to raw TCP", 0.75, "MB/s");
const TYPED: Goal = goal(
    "P5.decoded",
    "feed, decoded, to bare tonic with 1000 typed changes a message",
    0.8,
    "changes/s",
);

const CHANGES: u64 = 1_500_000;
pub(super) const DOCUMENT_BYTES: u64 = 1024;
/// The core of the servers, and that of the clients.
pub(super) const SERVER: &str = "0";
pub(super) const CLIENT: u32 = 1;

const fn goal(id: &'static str, what: &'static str, goal: f64, unit: &'static str) -> Goal {
    Goal { id, what, goal, better: Better::Higher, unit }
}

pub(crate) async fn run(bench: &mut Bench) -> Outcome<()> {
    let folder = bench.folder()?;
    let node = backlog(&folder, CHANGES).await?;
    let feed = Backlog::check(node.address.clone(), CHANGES).await?;
    let rate = async || feed.rate().await;
    let grpc = BareServer::start("grpc", SERVER)?;
    let tcp = BareServer::start("tcp", SERVER)?;
    let bytes = feed.whole.bytes;
    let blobs = async || blobs_rate(&grpc, bytes).await;
    bench.pair(&BLOBS, rate, blobs).await?;
    let raw = async || bare::raw_rate(CLIENT, &tcp.address, bytes).await;
    bench.pair(&RAW, rate, raw).await?;
    let decoded = async || {
        let (seconds, seen) = feed.read(Processing::Decode).await?;
        Ok(float(seen.changes) / seconds)
    };
    let typed = async || {
        let address = grpc.address.clone();
        let read =
            move || timed(async move { bare::read_typed(&address, CHANGES, DOCUMENT_BYTES).await });
        Ok(float(CHANGES) / pinned(CLIENT, read).await?.0)
    };
    bench.pair(&TYPED, decoded, typed).await?;
    node.stop().await
}

/// The feed of an export named `backlog`, which is read again and again.
pub(super) struct Backlog {
    address: String,
    /// What the first run received.
    pub(super) whole: Received,
}

impl Backlog {
    /// The first run checks every document. Later runs must deliver the same frames.
    pub(super) async fn check(address: String, changes: u64) -> Outcome<Self> {
        let whole = measured(request(&address, Processing::Fold)).await?.1;
        let config = workload::generated(usize::try_from(DOCUMENT_BYTES)?, changes);
        let wanted = state_after(&config, 0, changes)?;
        require(whole.state == wanted, "the feed's state is the source's")?;
        Ok(Self { address, whole })
    }

    async fn read(&self, processing: Processing) -> Outcome<(f64, Received)> {
        let (seconds, seen) = measured(request(&self.address, processing)).await?;
        require(seen.digest == self.whole.digest, "the feed delivers the same frames each time")?;
        Ok((seconds, seen))
    }

    /// In MB/s.
    pub(super) async fn rate(&self) -> Outcome<f64> {
        let (seconds, seen) = self.read(Processing::CheckOnly).await?;
        Ok(float(seen.bytes) / 1e6 / seconds)
    }
}

fn request(address: &str, processing: Processing) -> FeedRequest {
    let (address, export) = (address.to_owned(), "backlog".to_owned());
    FeedRequest { address, export, processing, upto: None }
}

/// MB/s at which bare tonic sends so many bytes.
pub(super) async fn blobs_rate(server: &BareServer, bytes: u64) -> Outcome<f64> {
    let address = server.address.clone();
    let read =
        async move || timed(bare::read_blobs(connected(channel(&address)?).await, bytes)).await;
    Ok(float(bytes) / 1e6 / pinned(CLIENT, read).await?.0)
}

/// A node with `changes` captured changes of an export named `backlog`.
pub(super) async fn backlog(folder: &std::path::Path, changes: u64) -> Outcome<Node> {
    let mut node = Node::start(folder, Start { cores: SERVER, ..Start::default() }).await?;
    let source = format!("document-bytes = {DOCUMENT_BYTES}\nchanges = {changes}");
    node.apply(&generated("backlog", &source, "")).await?;
    let done = |shards: &[_]| captured(shards) == changes;
    node.until("backlog", Duration::from_millis(100), done).await?;
    Ok(node)
}

/// One subscriber on the clients' core: how many seconds it took, and what it received.
pub(super) async fn measured(request: FeedRequest) -> Outcome<(f64, Received)> {
    let read = async move || {
        let node = connected(channel(&request.address)?).await;
        timed(follow_over(node, request, |_| Ok(()))).await
    };
    pinned(CLIENT, read).await
}
