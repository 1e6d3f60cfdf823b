//! WINDOW: an export with windows of 1 s, compared with one without. Changes count when a reader can see
//! them: with windows, when they are published.
//!
//! The rate is that of a fixed number of changes, from `apply` until all are visible. An endless source would
//! measure how capture and sink share the cores, while the backlog grows.

use std::time::Duration;

use tidegate_proto::v1::windows_client::WindowsClient;
use tidegate_proto::v1::{GetWindowRequest, ListWindowsRequest};
use tidegate_tests::kafka::{Kafka, KafkaOptions};
use tidegate_tests::postgres::Postgres;
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;

use crate::bench::{Bench, Better, Goal, Outcome, float, median, require};
use crate::node::{Node, Start, captured, channel, delivered, generated};

const SINKS: [(&str, Goal, Goal); 4] = [
    (
        "lake",
        rate("WINDOW.lake", "windows of 1 s to none, 1 KB changes to a lake"),
        lag("WINDOW.lake-lag"),
    ),
    ("delta", rate("WINDOW.delta", "the same to a Delta table"), lag("WINDOW.delta-lag")),
    ("kafka", rate("WINDOW.kafka", "the same to Kafka"), lag("WINDOW.kafka-lag")),
    ("postgres", rate("WINDOW.postgres", "the same to PostgreSQL"), lag("WINDOW.postgres-lag")),
];
const SHARDS: u32 = 4;
/// Of each shard while the rate is measured; three times as many for a lake.
const CHANGES: u64 = 100_000;
/// Changes per second of each shard while the lag is measured.
const STEADY: u32 = 500;
const WARM_UP: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(180);
const LAG_TIME: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

const fn rate(id: &'static str, what: &'static str) -> Goal {
    Goal { id, what, goal: 0.95, better: Better::Higher, unit: "changes/s" }
}

const fn lag(id: &'static str) -> Goal {
    let what = "age of the oldest change that it does not show, median at 2,000 changes/s";
    Goal { id, what, goal: 2.0, better: Better::Lower, unit: "ms" }
}

/// One export on a node of its own.
struct Run {
    node: Node,
    name: String,
    kind: &'static str,
    /// `None` without windows.
    windows: Option<WindowsClient<Channel>>,
}

/// Seconds since the start, changes that are captured, and those that are visible.
type Sample = (f64, u64, u64);

pub(crate) async fn run(bench: &mut Bench) -> Outcome<()> {
    for (kind, rate, lag) in &SINKS {
        let (mut rates, mut lags) = ([Vec::new(), Vec::new()], [Vec::new(), Vec::new()]);
        let options = KafkaOptions { optimized: true, newest: true, ..KafkaOptions::default() };
        let broker = if *kind == "kafka" { Some(Kafka::start(options).await) } else { None };
        for round in 0..bench.rounds {
            for side in [round % 2, 1 - round % 2] {
                let mut measure =
                    async |steady| sample(bench, kind, broker.as_ref(), side == 0, steady).await;
                rates[side].push(rate_of(&measure(0).await?)?);
                lags[side].push(lag_of(&measure(STEADY).await?)?);
            }
            bench.round(rate, round, rates[0][round], rates[1][round]);
        }
        bench.line(rate, &rates[0], &rates[1], "4 shards; both with delay-ms = 1000")?;
        bench.line(lag, &lags[0], &lags[1], "")?;
    }
    Ok(())
}

/// Each shard generates `steady` changes per second; with 0, as many as it can.
async fn sample(
    bench: &mut Bench,
    kind: &'static str,
    broker: Option<&Kafka>,
    has_windows: bool,
    steady: u32,
) -> Outcome<Vec<Sample>> {
    let (folder, name) = (bench.folder()?, format!("run-{}", rand::random::<u32>()));
    let database = if kind == "postgres" { Some(Postgres::start(&[]).await) } else { None };
    let place = match (&database, broker) {
        (Some(database), _) => format!("url = '{}'\ntls = false", database.url()),
        (_, Some(broker)) => format!("brokers = '{}'", broker.address()),
        (None, None) => format!("path = {:?}", folder.join("sink")),
    };
    let mut node = Node::start(&folder, Start::default()).await?;
    let changes = if kind == "lake" { 3 * CHANGES } else { CHANGES };
    let source = format!(
        "shards = {SHARDS}\ndocument-bytes = 1024\nchanges = {changes}\nrate-per-second = {steady}"
    );
    let window = if has_windows { "[window]\nevery = '1s'" } else { "" };
    let more = format!("{window}\n[[sink]]\nkind = '{kind}'\ndelay-ms = 1000\n{place}");
    node.apply(&generated(&name, &source, &more)).await?;
    let windows = has_windows.then(|| channel(&node.address)).transpose()?.map(WindowsClient::new);
    let mut run = Run { node, name, kind, windows };
    let samples = match steady {
        0 => vec![run.finish(changes * u64::from(SHARDS)).await?],
        _ => run.watch(LAG_TIME).await?,
    };
    run.node.stop().await?;
    if let Some(broker) = broker {
        broker.delete_topic(&format!("{}.orders", run.name)).await;
    }
    std::fs::remove_dir_all(folder)?;
    Ok(samples)
}

impl Run {
    async fn finish(&mut self, changes: u64) -> Outcome<Sample> {
        let start = Instant::now();
        while self.look().await?.1 < changes {
            require(start.elapsed() < TIMEOUT, "all changes arrive")?;
            sleep(POLL_INTERVAL).await;
        }
        Ok((start.elapsed().as_secs_f64(), changes, changes))
    }

    /// From one increase of the visible changes to another, at least `time` later.
    async fn watch(&mut self, time: Duration) -> Outcome<Vec<Sample>> {
        sleep(WARM_UP).await;
        let (start, mut samples, mut before) =
            (Instant::now(), Vec::<Sample>::new(), self.look().await?.1);
        loop {
            require(start.elapsed() < TIMEOUT, "the sink makes progress")?;
            sleep(POLL_INTERVAL).await;
            let ((captured, visible), now) = (self.look().await?, start.elapsed().as_secs_f64());
            let has_grown = std::mem::replace(&mut before, visible) < visible;
            if has_grown || !samples.is_empty() {
                samples.push((now, captured, visible));
            }
            if has_grown && now - samples[0].0 >= time.as_secs_f64() {
                return Ok(samples);
            }
        }
    }

    async fn look(&mut self) -> Outcome<(u64, u64)> {
        let (shards, export) = (self.node.shards(&self.name).await?, self.name.clone());
        let Some(client) = &mut self.windows else {
            return Ok((captured(&shards), delivered(&shards, self.kind)));
        };
        let listed =
            client.list_windows(ListWindowsRequest { export: export.clone(), limit: 1 }).await?;
        let sinks = listed.into_inner().windowing.unwrap_or_default().sinks;
        let Some(number) = sinks.get(self.kind).map(|it| it.published).filter(|it| *it > 0) else {
            return Ok((captured(&shards), 0));
        };
        let window =
            client.get_window(GetWindowRequest { export, number }).await?.into_inner().window;
        Ok((captured(&shards), window.unwrap_or_default().shards.iter().map(|it| it.upto).sum()))
    }
}

fn rate_of(samples: &[Sample]) -> Outcome<f64> {
    let (seconds, _, visible) = samples.last().ok_or("there are no samples")?;
    Ok(float(*visible) / seconds)
}

fn lag_of(samples: &[Sample]) -> Outcome<f64> {
    let per_ms = f64::from(SHARDS * STEADY) / 1000.0;
    median(&Vec::from_iter(samples.iter().map(|it| float(it.1.saturating_sub(it.2)) / per_ms)))
}
