//! P15: MongoDB to files, compared with Debezium's engine, with the Java driver writing to a file, and with
//! a driver that only counts the events, whose rate is that of the server.
//!
//! Each catches up with the same inserts, alone: the processes are frozen while these are made and
//! while another reads.

use std::fs::File;
use std::io::Read as _;
use std::time::Duration;

use futures::TryStreamExt as _;
use mongodb::bson::{DateTime, Document, doc};
use tidegate_tests::debezium;
use tidegate_tests::mongodb_server::{Mongodb, OPTIMIZED};
use tokio::process::Child;
use tokio::time::{sleep, timeout};

use crate::bench::{Bench, Better, Goal, Outcome, float, require, timed};
use crate::machine::{cpu_seconds, memory};
use crate::node::{Node, Start, delivered, signal};

const GOALS: [Goal; 4] = [
    rate("P15.rate", "MongoDB to files, to the Java driver writing to a file"),
    rate("P15.server", "MongoDB to files, to a driver that only counts"),
    sixth("P15.cpu", "MongoDB to files, CPU to Debezium's", "s per million"),
    sixth("P15.memory", "MongoDB to files, peak memory to Debezium's", "MiB"),
];
/// Of about 200 bytes, in each round.
const DOCUMENTS: u64 = 1_000_000;
const INSERTED_AT_ONCE: u64 = 5_000;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const TIMEOUT: Duration = Duration::from_secs(600);
/// Its fastest that we know of.
const DEBEZIUM: [&str; 6] = [
    "topic.prefix=shop",
    "converter.schemas.enable=false",
    "cursor.pipeline.order=user_only",
    "max.batch.size=8192",
    "max.queue.size=32768",
    "poll.interval.ms=10",
];

const fn rate(id: &'static str, what: &'static str) -> Goal {
    Goal { id, what, goal: 0.9, better: Better::Higher, unit: "changes/s" }
}

const fn sixth(id: &'static str, what: &'static str, unit: &'static str) -> Goal {
    Goal { id, what, goal: 0.167, better: Better::Lower, unit }
}

pub(crate) async fn run(bench: &mut Bench) -> Outcome<()> {
    let (server, folder) = (Mongodb::start(OPTIMIZED, 1, "").await, bench.folder()?);
    server.collection("orders").insert_one(order(0)).await?;
    let [records, events] = ["records", "events"].map(|name| folder.join(name));
    let mut engine = (debezium::start(&server.url, &DEBEZIUM, &records)?, File::open(records)?);
    let mut driver = (debezium::start_driver(&server.url, &events)?, File::open(events)?);
    let mut node = Node::start(&folder, Start::default()).await?;
    node.apply(&format!(
        "name = 'shop'\n[source]\nkind = 'mongodb'\nurl = '{}'\ndatabase = 'shop'\n\
         [[sink]]\nkind = 'jsonl'\npath = '{}/lines'",
        server.url,
        folder.display()
    ))
    .await?;
    let (pid, mut total) = (node.pid, 1);
    let mut deliver =
        async |total| node.until("shop", POLL_INTERVAL, |it| delivered(it, "jsonl") == total).await;
    released(pid, deliver(total)).await?;
    let_write(&mut engine, 1).await?;
    let_write(&mut driver, 1).await?;
    let mut rounds = Vec::new();
    for round in 0..bench.rounds {
        let counted = Box::pin(insert_and_count(&server)).await?;
        total += DOCUMENTS;
        let [rate, cpu, peak] = released(pid, deliver(total)).await?;
        let [bare, ..] = let_write(&mut driver, DOCUMENTS).await?;
        let [_, their_cpu, their_peak] = let_write(&mut engine, DOCUMENTS).await?;
        bench.round(&GOALS[0], round, rate, bare);
        rounds.push(([rate, rate, cpu, peak], [bare, counted, their_cpu, their_peak]));
    }
    for (at, goal) in GOALS.iter().enumerate() {
        let (ours, theirs): (Vec<_>, Vec<_>) = rounds.iter().map(|it| (it.0[at], it.1[at])).unzip();
        bench.line(goal, &ours, &theirs, "")?;
    }
    Ok(())
}

/// Lets a peer run until its output has so many more lines.
async fn let_write((peer, output): &mut (Child, File), lines: u64) -> Outcome<[f64; 3]> {
    released(peer.id().ok_or("Java has ended")?, read_lines(output, lines)).await
}

/// Lets a process run until `done`. Returns its rate, its CPU time and its peak memory.
async fn released(pid: u32, done: impl Future<Output = Outcome<()>>) -> Outcome<[f64; 3]> {
    let before = cpu_seconds(pid)?;
    signal(pid, "CONT")?;
    let (seconds, ()) = timeout(TIMEOUT, timed(done)).await??;
    signal(pid, "STOP")?;
    let cpu = (cpu_seconds(pid)? - before) * 1e6 / float(DOCUMENTS);
    Ok([float(DOCUMENTS) / seconds, cpu, memory(pid, "VmHWM")? / float(1 << 20)])
}

/// Returns the rate at which the events are counted.
async fn insert_and_count(server: &Mongodb) -> Outcome<f64> {
    let database = server.client.database("shop");
    let mut replies = database.aggregate([doc! { "$changeStream": {} }]).batch().await?;
    for _ in 0..DOCUMENTS / INSERTED_AT_ONCE {
        server.collection("orders").insert_many((0..INSERTED_AT_ONCE).map(order)).await?;
    }
    let count = async {
        let mut events = 0;
        while events < DOCUMENTS {
            let reply = replies.try_next().await?.ok_or("the stream has ended")?;
            events += reply.doc_slices()?.into_iter().count() as u64;
        }
        Ok(())
    };
    Ok(float(DOCUMENTS) / timeout(TIMEOUT, timed(count)).await??.0)
}

async fn read_lines(file: &mut File, wanted: u64) -> Outcome<()> {
    let (mut lines, mut new) = (0, Vec::new());
    while lines < wanted {
        sleep(POLL_INTERVAL).await;
        file.read_to_end(&mut new)?;
        lines += new.drain(..).filter(|byte| *byte == b'\n').count() as u64;
    }
    require(lines == wanted, "a peer writes each change once")
}

fn order(number: u64) -> Document {
    doc! {
        "reference": format!("web-{number:010}"),
        "placed": DateTime::now(),
        "amount": float(number) / 4.0,
        "status": "confirmed",
        "gift": false,
        "shipping": { "country": "PT", "street": format!("{number} Harbour Road"), "days": 3 },
    }
}
