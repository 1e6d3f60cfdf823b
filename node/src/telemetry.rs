//! Logs and metrics: every metric of the node, by name, in one place.
//!
//! Labels are bounded by configuration: exports and sinks, never keys.
//!
//! Every node reports the same values of the whole cluster: take the `max` over nodes, not the
//! sum. Gauges are set every few seconds; one that no longer is, such as that of a deleted
//! export, disappears.

mod feeds;
mod verified;

use std::collections::BTreeMap;
use std::io::IsTerminal as _;
use std::time::Duration;

use metrics::{
    Unit, counter, describe_counter, describe_gauge, describe_histogram, gauge, histogram,
};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use metrics_util::MetricKindMask;
use tidegate_connectors::error::{Error, ErrorKind, Result};
use tidegate_proto::Told;
use tracing_subscriber::EnvFilter;

pub use self::feeds::{FeedGauge, feed_open};
pub(crate) use self::verified::verified;

/// Changes captured into a spool. Labels: export.
const CAPTURED_CHANGES: &str = "tidegate_captured_changes_total";
/// Those whose novelty is known: new, an update or a duplicate. Labels: export, novelty.
const CHANGES_BY_NOVELTY: &str = "tidegate_changes_by_novelty_total";
/// Bytes of the batches they were captured in. Labels: export.
const CAPTURED_BYTES: &str = "tidegate_captured_bytes_total";
/// Rows read by snapshots. Labels: export.
const SNAPSHOT_ROWS: &str = "tidegate_snapshot_rows_total";
/// Changes confirmed as durable by a sink. Labels: export, sink.
const DELIVERED_CHANGES: &str = "tidegate_delivered_changes_total";
/// Bytes of the batches they came in. Labels: export, sink.
const DELIVERED_BYTES: &str = "tidegate_delivered_bytes_total";
/// Seconds from capture until durable at the sink; of a change that waits, its age so far.
/// Labels: export, sink.
const DELIVERY_LAG: &str = "tidegate_delivery_lag_seconds";
/// Changes that a sink has refused, and its dead letters now. Labels: export, sink.
const PARKED: &str = "tidegate_parked_total";
const DEAD_LETTERS: &str = "tidegate_dead_letters";
/// Labels: export, subscription.
const SUBSCRIPTION_BEHIND: &str = "tidegate_subscription_behind";
/// Seconds from when a window was sealed until a sink had published it. Labels: export, sink.
const PUBLISH_LAG: &str = "tidegate_window_publish_seconds";
/// Until when a sink is verified, in seconds since 1970, and what differs in it. Labels: export, sink.
const VERIFIED: &str = "tidegate_verified_through_timestamp_seconds";
const DIFFERENCES: &str = "tidegate_verify_differences";
/// Bytes sent to feed subscribers. Labels: export.
const FED_BYTES: &str = "tidegate_feed_bytes_total";
/// Bytes of batches that came from another region, as sent. Labels: from.
const REGION_SENT: &str = "tidegate_region_bytes_total";
/// The same batches, uncompressed. Labels: from.
const REGION_RAW: &str = "tidegate_region_raw_bytes_total";
/// Feeds being served right now.
const FEEDS: &str = "tidegate_feeds";
/// 1 while this node leads.
const LEADER: &str = "tidegate_leader";
/// The last entry of the checkpoint log applied here.
const APPLIED: &str = "tidegate_applied_index";
/// Changes captured but not yet delivered. Labels: export, sink.
const BACKLOG: &str = "tidegate_backlog_changes";
/// Shards that need an operator, or have a sink that does. Labels: export.
const FAILED: &str = "tidegate_failed_shards";
/// Recorded losses that are not repaired. Labels: export.
const GAPS: &str = "tidegate_open_gaps";

/// Seconds until the source deletes what is to be read next, if nothing more is read: of the
/// shard with the least time left. Labels: export.
const HEADROOM: &str = "tidegate_headroom_seconds";
/// Bytes left on the spool's disk.
const DISK_FREE: &str = "tidegate_disk_free_bytes";
/// Bytes of data in memory. Labels: holder (captures, spool, sinks, feeds).
const MEMORY: &str = "tidegate_memory_bytes";
/// Bytes of the spool on this node's disk.
const SPOOL: &str = "tidegate_spool_bytes";
/// Age of the oldest change that a sink lacks; 0 if it has all. Labels: export, sink.
const UNDELIVERED: &str = "tidegate_undelivered_age_seconds";
/// Time since the last delivery to a sink. Labels: export, sink.
const LAST_DELIVERY: &str = "tidegate_last_delivery_age_seconds";
/// Sinks of shards that need an operator. Labels: export.
const FAILED_SINKS: &str = "tidegate_failed_sinks";
/// Shards and sinks that have work but make no progress. Labels: export.
const STALLED: &str = "tidegate_stalled_shards";
const STALLED_SINKS: &str = "tidegate_stalled_sinks";
/// Errors of sinks, by what they require. Labels: export, sink, kind.
const SINK_ERRORS: &str = "tidegate_sink_errors_total";
/// Nodes that the cluster counts as down.
const NODES_DOWN: &str = "tidegate_nodes_down";
/// Copies of spools that are not in sync. Labels: export.
const COPIES_BEHIND: &str = "tidegate_copies_out_of_sync";
/// The part of the latest snapshot that is captured, from 0 to 1. Labels: export.
const SNAPSHOT: &str = "tidegate_snapshot_ratio";
/// Changes that the slowest feed of this node lacks. Labels: export.
const FEED_LAG: &str = "tidegate_feed_lag_changes";

/// Connections that were not accepted. Labels: reason.
const REFUSED_CONNECTIONS: &str = "tidegate_refused_connections_total";
/// Calls that were refused. Labels: reason.
const REFUSED_CALLS: &str = "tidegate_refused_calls_total";
/// Seconds until this node's certificate ends.
const CERTIFICATE: &str = "tidegate_certificate_remaining_seconds";

/// A gauge that was not set for this long disappears.
const GAUGE_TTL: Duration = Duration::from_secs(20);
/// Ends the descriptions of metrics that are the same on every node.
const CLUSTER: &str = "of the whole cluster, reported by every node: take the max, not the sum";

/// Starts logging to standard error, filtered by `RUST_LOG` or at level info.
pub fn start_logging() {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| {
        // openraft logs every lost heartbeat as an error, and rustls every failed handshake; we log
        // what matters of these ourselves. Spans of ractor repeat ours.
        EnvFilter::new("info,openraft=off,rustls=off,ractor=warn,h2=warn,hyper=warn,tower=warn")
    });
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal())
        .with_target(false);
    // Fails if logging has already started, as in tests.
    drop(subscriber.try_init());
}

/// Starts collecting metrics for this process.
pub fn start_metrics() -> Result<PrometheusHandle> {
    let builder = PrometheusBuilder::new().idle_timeout(MetricKindMask::GAUGE, Some(GAUGE_TTL));
    let handle = builder.install_recorder().map_err(|error| {
        Error::new(ErrorKind::Config, "start collecting metrics").because(error)
    })?;
    describe();
    Ok(handle)
}

/// A connection was not accepted.
pub(crate) fn refused_connection(reason: &'static str) {
    counter!(REFUSED_CONNECTIONS, "reason" => reason).increment(1);
}

/// A call was refused.
pub(crate) fn refused_call(reason: &'static str) {
    counter!(REFUSED_CALLS, "reason" => reason).increment(1);
}

/// How long this node's certificate is still valid.
pub(crate) fn certificate_left(left: Duration) {
    gauge!(CERTIFICATE).set(left.as_secs_f64());
}

fn describe() {
    describe_counter!(REFUSED_CONNECTIONS, "connections that were not accepted, by reason");
    describe_counter!(REFUSED_CALLS, "calls that were refused, by reason");
    describe_gauge!(CERTIFICATE, Unit::Seconds, "until this node's certificate ends");
    describe_counter!(CAPTURED_CHANGES, "changes captured into a spool");
    describe_counter!(CHANGES_BY_NOVELTY, "changes captured: new, updates and duplicates");
    describe_counter!(CAPTURED_BYTES, Unit::Bytes, "bytes of the batches captured");
    describe_counter!(SNAPSHOT_ROWS, "rows read by snapshots");
    describe_counter!(DELIVERED_CHANGES, "changes confirmed as durable by a sink");
    describe_counter!(DELIVERED_BYTES, Unit::Bytes, "bytes of the batches delivered");
    describe_histogram!(
        DELIVERY_LAG,
        Unit::Seconds,
        "from capture until durable at the sink; of changes that wait, their age so far"
    );
    describe_counter!(PARKED, "changes that were refused and parked");
    describe_gauge!(DEAD_LETTERS, "changes that are parked, or wait behind one that is");
    describe_gauge!(SUBSCRIPTION_BEHIND, "changes that are captured and not acknowledged");
    describe_histogram!(PUBLISH_LAG, Unit::Seconds, "from sealing a window until it is published");
    describe_counter!(FED_BYTES, Unit::Bytes, "bytes sent to feed subscribers");
    describe_counter!(REGION_SENT, Unit::Bytes, "batches from another region, as sent");
    describe_counter!(REGION_RAW, Unit::Bytes, "batches from another region, uncompressed");
    describe_gauge!(FEEDS, "feeds being served");
    describe_gauge!(LEADER, "1 while this node leads");
    describe_gauge!(APPLIED, "the last entry of the checkpoint log applied here");
    describe_gauge!(DISK_FREE, Unit::Bytes, "free space on the spool's disk");
    describe_gauge!(MEMORY, Unit::Bytes, "data in this node's memory, by holder");
    describe_gauge!(SPOOL, Unit::Bytes, "size of the spool on this node's disk");
    describe_gauge!(FEED_LAG, "changes that the slowest feed of this node lacks");
    describe_counter!(SINK_ERRORS, "errors of sinks, by kind; unavailable is retried");
    describe_cluster();
}

fn describe_cluster() {
    let all = |what: &str| format!("{what}; {CLUSTER}");
    describe_gauge!(BACKLOG, all("changes captured but not yet delivered"));
    describe_gauge!(FAILED, all("shards that need an operator, or have a sink that does"));
    describe_gauge!(FAILED_SINKS, all("sinks of shards that need an operator"));
    describe_gauge!(STALLED, all("shards that have not failed but are not being read"));
    describe_gauge!(STALLED_SINKS, all("sinks of shards that lack changes and get none"));
    describe_gauge!(GAPS, all("recorded losses that are not repaired"));
    describe_gauge!(COPIES_BEHIND, all("copies of spools that are not in sync"));
    describe_gauge!(SNAPSHOT, all("captured part of the latest snapshot, from 0 to 1"));
    describe_gauge!(VERIFIED, Unit::Seconds, all("until when all shards of a sink are verified"));
    describe_gauge!(
        DIFFERENCES,
        all("keys and files that the last verification has left different")
    );
    describe_gauge!(NODES_DOWN, all("nodes that are down"));
    describe_gauge!(UNDELIVERED, Unit::Seconds, all("age of the oldest change that a sink lacks"));
    describe_gauge!(LAST_DELIVERY, Unit::Seconds, all("time since the last delivery to a sink"));
    describe_gauge!(HEADROOM, Unit::Seconds, all("until a source deletes what is to be read next"));
}

/// Counts the changes of a batch by their novelty, where it is known.
pub fn told(export: &str, changes: &[Told]) {
    let mut counts = BTreeMap::new();
    for novelty in changes.iter().filter_map(Told::word) {
        *counts.entry(novelty).or_insert(0) += 1;
    }
    for (novelty, count) in counts {
        counter!(CHANGES_BY_NOVELTY, "export" => export.to_owned(), "novelty" => novelty)
            .increment(count);
    }
}

/// A batch of `records` changes, `bytes` long, was spooled.
pub fn captured(export: &str, records: u64, bytes: u64) {
    counter!(CAPTURED_CHANGES, "export" => export.to_owned()).increment(records);
    counter!(CAPTURED_BYTES, "export" => export.to_owned()).increment(bytes);
}

/// A snapshot has read `rows` rows.
pub fn snapshot_rows(export: &str, rows: u64) {
    counter!(SNAPSHOT_ROWS, "export" => export.to_owned()).increment(rows);
}

/// A sink has confirmed `records` changes as durable; the newest was captured
/// `lag_ms` ago.
pub fn delivered(export: &str, sink: &str, records: u64, bytes: u64, lag_ms: i64) {
    let labels = [("export", export.to_owned()), ("sink", sink.to_owned())];
    counter!(DELIVERED_CHANGES, &labels).increment(records);
    counter!(DELIVERED_BYTES, &labels).increment(bytes);
    let lag_ms = u32::try_from(lag_ms.max(0)).unwrap_or(u32::MAX);
    histogram!(DELIVERY_LAG, &labels).record(f64::from(lag_ms) / 1000.0);
}

pub(crate) fn parked(export: &str, sink: &str, count: u64) {
    counter!(PARKED, "export" => export.to_owned(), "sink" => sink.to_owned()).increment(count);
}

pub(crate) fn dead_letters(export: &str, sink: &str, count: usize) {
    gauge!(DEAD_LETTERS, "export" => export.to_owned(), "sink" => sink.to_owned())
        .set(count as f64);
}

pub(crate) fn subscription_behind(export: &str, name: &str, changes: u64) {
    gauge!(SUBSCRIPTION_BEHIND, "export" => export.to_owned(), "subscription" => name.to_owned())
        .set(changes as f64);
}

pub(crate) fn published(export: &str, sink: &str, lag_ms: i64) {
    let lag = Duration::from_millis(lag_ms.max(0).cast_unsigned());
    histogram!(PUBLISH_LAG, "export" => export.to_owned(), "sink" => sink.to_owned()).record(lag);
}

/// The source of `export` will delete what is to be read next in `left`.
pub fn headroom(export: &str, left: Duration) {
    gauge!(HEADROOM, "export" => export.to_owned()).set(left.as_secs_f64());
}

/// The disk of the spool has `bytes` left.
#[expect(clippy::cast_precision_loss, reason = "a gauge is a float")]
pub fn disk_free(bytes: u64) {
    gauge!(DISK_FREE).set(bytes as f64);
}

/// `bytes` were sent to a subscriber of `export`.
pub fn fed(export: &str, bytes: u64) {
    counter!(FED_BYTES, "export" => export.to_owned()).increment(bytes);
}

/// Batches came from another region: `sent` bytes, which decompress to `raw`.
pub fn crossed(from: &str, sent: u64, raw: u64) {
    counter!(REGION_SENT, "from" => from.to_owned()).increment(sent);
    counter!(REGION_RAW, "from" => from.to_owned()).increment(raw);
}

/// This node's role and progress in the Raft group.
#[expect(clippy::cast_precision_loss, reason = "a gauge is a float; 2^53 entries are far off")]
pub fn group(leads: bool, applied: u64) {
    gauge!(LEADER).set(f64::from(u8::from(leads)));
    gauge!(APPLIED).set(applied as f64);
    feeds::served(|_| {});
}

/// How far one sink of an export is behind, over all its shards.
#[expect(clippy::cast_precision_loss, reason = "a gauge is a float")]
pub fn backlog(export: &str, sink: &str, changes: u64) {
    gauge!(BACKLOG, "export" => export.to_owned(), "sink" => sink.to_owned()).set(changes as f64);
}

/// How many shards of an export need an operator, and how many gaps are open.
#[expect(clippy::cast_precision_loss, reason = "a gauge is a float")]
pub fn troubles(export: &str, failed: u64, gaps: u64) {
    gauge!(FAILED, "export" => export.to_owned()).set(failed as f64);
    gauge!(GAPS, "export" => export.to_owned()).set(gaps as f64);
}

/// What keeps an export from making progress, and how far its snapshot is.
#[derive(Clone, Copy, Debug, Default)]
pub struct Trouble {
    /// Copies of its shards' spools that are not in sync.
    pub copies_behind: u64,
    /// Shards that have not failed but are not being read.
    pub shards_still: u64,
    /// Sinks of shards that need an operator.
    pub sinks_failed: u64,
    /// Sinks of shards that lack changes and get none.
    pub sinks_still: u64,
    /// The captured part of the latest snapshot, from 0 to 1.
    pub snapshot: f64,
}

/// Reports what keeps `export` from making progress.
#[expect(clippy::cast_precision_loss, reason = "a gauge is a float")]
pub fn trouble(export: &str, trouble: &Trouble) {
    let set =
        |name: &'static str, value: f64| gauge!(name, "export" => export.to_owned()).set(value);
    set(COPIES_BEHIND, trouble.copies_behind as f64);
    set(STALLED, trouble.shards_still as f64);
    set(FAILED_SINKS, trouble.sinks_failed as f64);
    set(STALLED_SINKS, trouble.sinks_still as f64);
    set(SNAPSHOT, trouble.snapshot);
}

/// How far a sink is, over all shards of its export.
#[derive(Clone, Copy, Debug, Default)]
pub struct Delivery {
    /// Age of the oldest change that it lacks; zero if it has all.
    pub oldest: Duration,
    /// Time since the last delivery; `None` if there was none.
    pub last: Option<Duration>,
}

/// Reports how far a sink of `export` is.
pub fn delivery(export: &str, sink: &str, delivery: &Delivery) {
    let labels = [("export", export.to_owned()), ("sink", sink.to_owned())];
    gauge!(UNDELIVERED, &labels).set(delivery.oldest.as_secs_f64());
    if let Some(last) = delivery.last {
        gauge!(LAST_DELIVERY, &labels).set(last.as_secs_f64());
    }
}

/// A sink that this node writes to has lacked a change for `age` so far.
pub fn held_back(export: &str, sink: &str, age: Duration) {
    let labels = [("export", export.to_owned()), ("sink", sink.to_owned())];
    histogram!(DELIVERY_LAG, &labels).record(age.as_secs_f64());
}

/// A call to a sink has failed.
pub fn sink_error(export: &str, sink: &str, kind: ErrorKind) {
    let kind = match kind {
        ErrorKind::Unavailable => "unavailable",
        ErrorKind::Unknown => "unknown",
        ErrorKind::Rejected => "rejected",
        ErrorKind::Gone => "gone",
        ErrorKind::Config => "config",
        ErrorKind::Corrupt => "corrupt",
        // Not an error of the sink: another node owns the shard.
        ErrorKind::Fenced => return,
    };
    let labels =
        [("export", export.to_owned()), ("sink", sink.to_owned()), ("kind", kind.to_owned())];
    counter!(SINK_ERRORS, &labels).increment(1);
}

/// This many nodes are down.
#[expect(clippy::cast_precision_loss, reason = "a gauge is a float")]
pub fn nodes_down(nodes: u64) {
    gauge!(NODES_DOWN).set(nodes as f64);
}

/// `holder` keeps `bytes` of data in memory.
#[expect(clippy::cast_precision_loss, reason = "a gauge is a float")]
pub fn memory(holder: &'static str, bytes: u64) {
    gauge!(MEMORY, "holder" => holder).set(bytes as f64);
}

/// The spool takes `bytes` of this node's disk.
#[expect(clippy::cast_precision_loss, reason = "a gauge is a float")]
pub fn spool_bytes(bytes: u64) {
    gauge!(SPOOL).set(bytes as f64);
}
