//! VERIFY: verifying a Delta table against the document store, compared with filling it by a snapshot.
//!
//! Both are without a limit, and nothing is written meanwhile. Each round has a new node and table.

use std::time::Duration;

use serde_json::json;
use tidegate_proto::v1::verifications_client::VerificationsClient;
use tidegate_proto::v1::{
    Comparison, GetVerificationRequest, StartVerificationRequest, VerifyOrder,
};
use tidegate_tests::documents::Documents;
use tokio::time::{Instant, sleep};

use crate::bench::{Bench, Better, Goal, Outcome, bytes_below, float, require, short};
use crate::machine;
use crate::node::{Node, Start, channel, delivered};

const GOAL: Goal = Goal {
    id: "VERIFY",
    what: "verifying a Delta table to filling it",
    goal: 0.5,
    better: Better::Higher,
    unit: "keys/s",
};
const KEYS_AT_ONCE: usize = 1000;
/// A round takes minutes.
const ROUNDS_MAX: usize = 3;
const EXPORT: &str = "run";
const TIMEOUT: Duration = Duration::from_secs(1800);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) async fn run(bench: &mut Bench, keys: u64) -> Outcome<()> {
    let store = Documents::start().await;
    for first in (0..keys).step_by(KEYS_AT_ONCE) {
        store.write("orders", (first..keys).take(KEYS_AT_ONCE).map(order)).await?;
    }
    let (mut ours, mut theirs, mut note) = (Vec::new(), Vec::new(), String::new());
    for round in 0..bench.rounds.min(ROUNDS_MAX) {
        let folder = bench.folder()?;
        let (mut node, start) = (Node::start(&folder, Start::default()).await?, Instant::now());
        node.apply(&format!(
            "name = '{EXPORT}'\n[source]\nkind = 'embedded'\nendpoint = '{}'\nshards = 2\n\
             [[sink]]\nkind = 'delta'\ndelay-ms = 5000\npath = {:?}",
            store.endpoint(),
            folder.join("tables")
        ))
        .await?;
        while delivered(&node.shards(EXPORT).await?, "delta") < keys {
            require(start.elapsed() < TIMEOUT, "all rows arrive")?;
            sleep(POLL_INTERVAL).await;
        }
        theirs.push(float(keys) / start.elapsed().as_secs_f64());

        let (start, before) = (Instant::now(), [machine::cpu_seconds(store.pid())?, node.cpu()?]);
        let mut disk = 0;
        // Files come and go meanwhile.
        let watch = || disk = disk.max(bytes_below(&folder.join("data/verify")).unwrap_or(0));
        let found = verify(&node, watch).await?;
        let seconds = start.elapsed().as_secs_f64();
        let equal = Comparison { source_rows: keys, sink_rows: keys, ..Comparison::default() };
        require(found == equal, "all keys are compared, and equal")?;
        ours.push(float(keys) / seconds);
        bench.round(&GOAL, round, ours[round], theirs[round]);
        note = format!(
            "{seconds:.0} s; processor time {:.0} s at the source and {:.0} s at the node; {} MB on its disk",
            machine::cpu_seconds(store.pid())? - before[0],
            node.cpu()? - before[1],
            short(float(disk) / 1e6),
        );
        node.stop().await?;
        std::fs::remove_dir_all(folder)?;
    }
    bench.line(&GOAL, &ours, &theirs, &format!("{keys} documents of 100 B; the last round: {note}"))
}

fn order(number: u64) -> (String, String) {
    let customer = json!({ "id": number % 100_003, "city": "Lisbon" });
    let document =
        json!({ "total": number % 977, "status": "paid", "paid": true, "customer": customer });
    (format!("order-{number:08}"), document.to_string())
}

/// Calls `watch` while it runs.
async fn verify(node: &Node, mut watch: impl FnMut()) -> Outcome<Comparison> {
    let (mut client, start) = (VerificationsClient::new(channel(&node.address)?), Instant::now());
    let order = Some(VerifyOrder { rows_per_second: Some(0), ..VerifyOrder::default() });
    client
        .start_verification(StartVerificationRequest { export: EXPORT.to_owned(), order })
        .await?;
    loop {
        let request = GetVerificationRequest { export: EXPORT.to_owned(), here: false };
        let last = client.get_verification(request).await?.into_inner().verification;
        if let Some(mut last) = last.filter(|it| it.ended_ms != 0) {
            return Ok(last.sinks.remove("delta").ok_or(last.error)?);
        }
        require(start.elapsed() < TIMEOUT, "the verification ends")?;
        watch();
        sleep(POLL_INTERVAL).await;
    }
}
