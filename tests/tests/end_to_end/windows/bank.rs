//! Sources with one order: every window is the source at its cut.

use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mongodb::bson::doc;
use serde_json::Value;
use tidegate_tests::cluster::{Cluster, cluster_lock, machine_lock};
use tidegate_tests::documents::Documents;
use tidegate_tests::mongodb_server::{Mongodb, NEWEST};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep};

use super::ledger::{Accounts, Ledger, SUM, newest, sum};
use super::targets::{self, SINKS, Seen, Targets};
use super::{
    COLLECTION, EXPORT, assert_verifies, count, cut, embedded, folder_sink, list, number,
    published, spec,
};
use crate::followed::changes;

/// `make windows` sets it; otherwise the faults come once each.
#[expect(clippy::disallowed_methods, reason = "tests have no other settings")]
fn duration() -> Duration {
    Duration::from_secs(std::env::var("MINUTES").map_or(0, |it| it.parse::<u64>().unwrap() * 60))
}

pub(super) async fn commit(store: &Documents, writes: &Accounts) -> Option<u64> {
    let documents = writes.iter().map(|(key, account)| (key.clone(), account.json()));
    Some(store.write(COLLECTION, Vec::from_iter(documents)).await.unwrap().revision)
}

pub(super) fn follow(cluster: &Cluster) -> Child {
    let mut command = Command::new(cluster.binaries().join("tidegate"));
    command.args(["--endpoint", &cluster.endpoints(), "feed", "tail", EXPORT, "--sealed"]);
    command.args(["--from", "earliest", "--format", "json"]).stderr(Stdio::null());
    let out = std::fs::File::create(cluster.folder().join("feed")).unwrap();
    command.stdout(out).kill_on_drop(true).spawn().unwrap()
}

fn node(name: &Value) -> usize {
    name.as_str().and_then(|it| it.strip_prefix("node")?.parse().ok()).unwrap()
}

fn leader(cluster: &Cluster) -> usize {
    let status = cluster.json(&["status"]);
    node(
        &status["nodes"].as_array().unwrap().iter().find(|it| it["role"] == "leader").unwrap()["name"],
    )
}

/// Waits until two more windows are published, and a kill would lose no spool.
pub(super) async fn recover(cluster: &Cluster, sinks: usize) {
    let before = list(cluster).last().map_or(0, number);
    let is_well = |it: &Cluster| it.up() == 3 && it.has_copies(EXPORT);
    cluster.until("windows go on", |it| published(it, sinks) >= before + 2 && is_well(it)).await;
}

/// The leader cuts, and the first shard's writer publishes.
async fn fault(cluster: &mut Cluster, round: usize) -> &'static str {
    let shards = cluster.shards(EXPORT);
    let live: Vec<_> = shards.iter().filter(|it| it["state"] != "ended").collect();
    let address =
        |index: usize| format!("{EXPORT}/{}", live[index % live.len()]["name"].as_str().unwrap());
    match round % 4 {
        0 => {
            cluster.crash(leader(cluster)).await;
            "kills of the leader"
        }
        1 => {
            for index in round..round + 3 {
                let to = format!("node{}", (node(&live[index % live.len()]["reader"]) + 1) % 3);
                let writers =
                    ["tables", "postgres", "kafka"].map(|sink| format!("--writer={sink}={to}"));
                let mut arguments =
                    ["shard", "move", &address(index), "--reader", &to].map(str::to_owned).to_vec();
                arguments.extend(writers);
                let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
                cluster.until("a shard is moved", |it| it.cli(&arguments).status.success()).await;
            }
            "moves of three shards"
        }
        2 if round == 2 => {
            let split = |it: &Cluster| it.cli(&["shard", "split", &address(5)]).status.success();
            cluster.until("a shard is split", split).await;
            "splits"
        }
        2 => {
            let frozen = round / 4 % 3;
            cluster.signal(frozen, "STOP");
            sleep(Duration::from_secs(8)).await;
            cluster.signal(frozen, "CONT");
            "freezes"
        }
        _ => {
            cluster.crash(node(&shards[0]["sinks"][round / 4 % SINKS]["writer"])).await;
            "kills of a committer"
        }
    }
}

/// Each window has the sum, and all transfers that were committed before its cut and no others.
fn assert_exact(ledger: &Ledger, windows: &[Value], (sink, seen): (&str, &Seen)) {
    for entry in windows {
        let (number, window) = (number(entry), &entry["window"]);
        let accounts = seen.get(&number).unwrap_or_else(|| panic!("{sink} lacks {entry}"));
        assert_eq!(sum(accounts), SUM, "{sink} at {entry}");
        let (last, at_ms) = (newest(accounts), window["at_ms"].as_i64().unwrap());
        assert!(*accounts == ledger.after(last), "{sink} is not the source at {entry}");
        let (last, next) = (&ledger.transfers[last], ledger.transfers.get(last + 1));
        assert!(last.began_ms <= at_ms, "{sink} has {last:?} at {entry}");
        if last.order.is_some() {
            assert_eq!(last.order, window["order"].as_u64(), "{sink} at {entry}");
            assert!(next.is_none_or(|it| it.ended_ms >= at_ms), "{sink} lacks {next:?} at {entry}");
        }
        assert_eq!(window["caveats"], Value::Array(Vec::new()));
    }
    assert!(seen[&number(windows.last().unwrap())] == *ledger.now(), "{sink} lacks the end");
}

/// Asks for the sum as any client would, until `stop`; returns how often.
async fn watch_sum(targets: &Targets, stop: &AtomicBool) -> u32 {
    let mut reads = 0;
    while !stop.load(Ordering::Relaxed) {
        let sum =
            targets.database.try_query("SELECT sum((document->'balance')::int) FROM accounts");
        for sum in sum.iter().filter(|it| !it.trim().is_empty()) {
            assert_eq!(sum.trim(), SUM.to_string(), "a client sees half a window");
            reads += 1;
        }
        sleep(Duration::from_millis(300)).await;
    }
    reads
}

/// Runs `work` on a thread of its own, as the cluster's commands block.
pub(crate) fn beside<T: Send>(
    work: impl AsyncFnOnce() -> T + Send,
    main: impl Future<Output = ()>,
    stop: &AtomicBool,
) -> T {
    /// Also when `main` panics.
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let runtime = tokio::runtime::Handle::current();
    tokio::task::block_in_place(|| {
        std::thread::scope(|scope| {
            let (thread, stop) = (scope.spawn(|| runtime.block_on(work())), Stop(stop));
            runtime.block_on(main);
            drop(stop);
            thread.join().unwrap()
        })
    })
}

#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::print_stdout, reason = "`make windows` shows what was checked")]
async fn every_window_in_every_sink_is_the_source_at_its_cut() {
    let _lock = machine_lock().await;
    let (store, mut cluster, targets) =
        tokio::join!(Documents::start(), Cluster::start(3), Targets::start());
    let (mut ledger, stop) = (Ledger::default(), AtomicBool::new(false));
    let commit = async |writes: &Accounts| commit(&store, writes).await;
    ledger.transfer(&commit).await;
    cluster.apply(&spec(&embedded(&store, 16), Some("every = '2s'"), &targets.settings(&cluster)));
    let (_follower, mut faults) = (follow(&cluster), std::collections::BTreeMap::<_, u32>::new());
    let disturb = async {
        let end = Instant::now() + duration();
        recover(&cluster, SINKS).await;
        for round in (0..10_000).take_while(|round| *round < 4 || Instant::now() < end) {
            *faults.entry(fault(&mut cluster, round).await).or_default() += 1;
            recover(&cluster, SINKS).await;
        }
    };
    let work = async || tokio::join!(ledger.run(&commit, &stop), watch_sum(&targets, &stop)).1;
    assert!(beside(work, disturb, &stop) > 10);

    let (last, feed) = (number(&cut(&cluster)), cluster.folder().join("feed"));
    cluster.until("the feed has it", |_| targets::feed(&changes(&feed)).contains_key(&last)).await;
    let mut windows = list(&cluster);
    windows.retain(|it| number(it) <= last);
    assert!(windows.iter().map(number).eq(1..=last));
    for (sink, seen) in
        targets.read(&cluster).into_iter().chain([("the feed", targets::feed(&changes(&feed)))])
    {
        assert_exact(&ledger, &windows, (sink, &seen));
    }
    assert_eq!(windows.iter().map(|it| count(it, "late")).sum::<u64>(), 0);
    for number in (1..=last).step_by(5) {
        assert_verifies(&cluster, number);
    }
    println!(
        "{last} windows of {} transfers in {SINKS} sinks and a feed, with {faults:?}",
        ledger.transfers.len()
    );
}

/// One sink is behind when the only copy of a spool is lost, so it cannot have some windows whole.
#[tokio::test(flavor = "multi_thread")]
async fn after_a_lost_spool_a_sink_skips_windows_and_publishes_no_wrong_one() {
    let _lock = machine_lock().await;
    let (store, mut cluster, targets) =
        tokio::join!(Documents::start(), Cluster::start(3), Targets::start());
    let (mut ledger, stop) = (Ledger::default(), AtomicBool::new(false));
    let commit = async |writes: &Accounts| commit(&store, writes).await;
    ledger.transfer(&commit).await;
    let sinks = format!("[spool]\ncopies = 1\n{}", targets.settings(&cluster));
    cluster.apply(&spec(&embedded(&store, 3), Some("every = '1s'"), &sinks));
    let disturb = async {
        cluster.until("there are windows", |it| published(it, SINKS) >= 3).await;
        targets.broker.signal("STOP");
        let before = published(&cluster, SINKS);
        cluster.until("the others go on", |it| published(it, SINKS - 1) >= before + 4).await;
        let reader = cluster.busiest(EXPORT);
        cluster.kill(reader).await;
        targets.broker.signal("CONT");
        cluster.until("the loss is on record", |it| !it.gaps(EXPORT).is_empty()).await;
        let before = list(&cluster).last().map_or(0, number);
        cluster.until("windows go on", |it| published(it, SINKS) >= before + 3).await;
    };
    beside(async || ledger.run(&commit, &stop).await, disturb, &stop);
    let (last, all) = (number(&cut(&cluster)), list(&cluster));
    for (sink, seen) in targets.read(&cluster) {
        let (whole, skipped): (Vec<_>, Vec<_>) = all
            .iter()
            .filter(|it| number(it) <= last)
            .cloned()
            .partition(|it| it["sinks"][sink]["skipped"] == "");
        assert_exact(&ledger, &whole, (sink, &seen));
        assert!(skipped.iter().all(|it| !seen.contains_key(&number(it))), "{sink}");
        assert!(sink != "kafka" || !skipped.is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_window_parts_a_transaction_of_mongodb() {
    let _lock = cluster_lock().await;
    let (server, mut cluster) = tokio::join!(Mongodb::start(NEWEST, 1, ""), Cluster::start(3));
    let accounts = server.collection_with_images(COLLECTION).await;
    let commit = async |writes: &Accounts| {
        let mut session = server.client.start_session().await.unwrap();
        session.start_transaction().await.unwrap();
        for (key, account) in writes {
            let set = doc! { "$set": { "balance": account.balance, "transfer": i64::try_from(account.transfer).unwrap() } };
            accounts
                .update_one(doc! { "_id": key }, set)
                .upsert(true)
                .session(&mut session)
                .await
                .unwrap();
        }
        session.commit_transaction().await.map(|()| None).unwrap()
    };
    let (mut ledger, stop) = (Ledger::default(), AtomicBool::new(false));
    ledger.transfer(&commit).await;
    let source = format!("kind = 'mongodb'\ndatabase = 'shop'\nurl = '{}'", server.url);
    cluster.apply(&spec(&source, Some("every = '1s'"), &folder_sink(&cluster, "files", "jsonl")));
    let disturb = async {
        cluster.until("there are windows", |it| published(it, 1) >= 5).await;
        recover(&cluster, 1).await;
        let reader = cluster.busiest(EXPORT);
        cluster.crash(reader).await;
        recover(&cluster, 1).await;
    };
    beside(async || ledger.run(&commit, &stop).await, disturb, &stop);
    let last = number(&cut(&cluster));
    let windows: Vec<_> = list(&cluster).into_iter().filter(|it| number(it) <= last).collect();
    assert_exact(&ledger, &windows, ("files", &targets::jsonl(&cluster.folder().join("files"))));
    assert!(windows.is_sorted_by_key(|it| it["window"]["order"].as_u64().unwrap()));
}
