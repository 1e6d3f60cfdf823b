//! Durable subscriptions: members share the shards, and take over from each other.

use std::collections::BTreeMap;
use std::fs::File;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::StreamExt as _;
use serde_json::{Value, json};
use tidegate_proto::v1::feed_client::FeedClient;
use tidegate_proto::v1::subscribe_request::Kind;
use tidegate_proto::v1::{SubscribeRequest, SubscribeStart};
use tidegate_tests::cluster::{Cluster, cluster_lock, machine_lock};
use tidegate_tests::documents::Documents;
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

use crate::every_sink::{COLLECTION, EXPORT, Rows, last, of_lines};
use crate::followed::changes;
use crate::stage::{assert_refused, run_ok};
use crate::windows::beside;

const KEYS: u64 = 200;
const SHARDS: u64 = 6;

/// How often a member is killed, and how long after the one before. `make members` sets the minutes.
#[expect(clippy::disallowed_methods, reason = "tests have no other settings")]
fn kills() -> (usize, Duration) {
    match std::env::var("MINUTES") {
        Ok(minutes) => (minutes.parse::<usize>().unwrap() * 3, Duration::from_secs(20)),
        Err(_) => (4, Duration::from_secs(1)),
    }
}

fn spec(store: &Documents, more: &str) -> String {
    let endpoint = store.endpoint();
    format!(
        "name = '{EXPORT}'\n[source]\nkind = 'embedded'\nendpoint = '{endpoint}'\nshards = {SHARDS}\n{more}"
    )
}

/// Writes every key.
async fn write(store: &Documents, round: u64) {
    let document = |number| {
        (
            format!("k{number}"),
            json!({ "round": round, "total": (number + round) % 10 }).to_string(),
        )
    };
    store.write(COLLECTION, (0..KEYS).map(document)).await.unwrap();
}

/// All members append to one file, which so has the order in which they have printed.
fn member(cluster: &Cluster, name: &str, flags: &[&str]) -> Child {
    let append = |name: &str| {
        File::options().create(true).append(true).open(cluster.folder().join(name)).unwrap()
    };
    let mut command = Command::new(cluster.binaries().join("tidegate"));
    command.args(["--endpoint", &cluster.endpoints(), "feed", "tail", EXPORT, "--format", "json"]);
    command.args(["--subscription", name]).args(flags).stdin(Stdio::null());
    command.stdout(append(name)).stderr(append("members.log")).kill_on_drop(true).spawn().unwrap()
}

/// Runs a member until the subscription has all, and returns what all members have printed.
async fn catch_up(cluster: &Cluster, name: &str, flags: &[&str]) -> Vec<Value> {
    let mut member = member(cluster, name, &[flags, &["--until-now"]].concat());
    let ended = timeout(Duration::from_secs(60), member.wait()).await;
    let log = std::fs::read_to_string(cluster.folder().join("members.log")).unwrap();
    assert!(ended.is_ok_and(|it| it.unwrap().success()), "{log}\n{}", cluster.logs());
    changes(&cluster.folder().join(name))
}

fn listed(cluster: &Cluster) -> Value {
    cluster.json(&["subscription", "list", EXPORT])["subscriptions"][0].clone()
}

#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::print_stdout, reason = "`make members` shows what was checked")]
async fn members_that_are_killed_lose_nothing_and_keep_the_order_of_each_key() {
    let _lock = machine_lock().await;
    let (store, mut cluster) = tokio::join!(Documents::start(), Cluster::start(3));
    write(&store, 0).await;
    cluster.apply(&spec(&store, ""));
    cluster.until("the rows are captured", |it| it.captured(EXPORT) == KEYS).await;
    let mut members = [(); 3].map(|()| member(&cluster, "search", &[]));
    let (stop, (kills, pause)) = (AtomicBool::new(false), kills());
    let load = async || {
        let mut round = 0;
        while !stop.load(Ordering::Relaxed) {
            round += 1;
            write(&store, round).await;
            sleep(Duration::from_millis(50)).await;
        }
        round
    };
    let disturb = async {
        for kill in 0..kills {
            cluster
                .until("three members share", |it| listed(it)["members"] == json!([2, 2, 2]))
                .await;
            sleep(pause).await;
            members[kill % 3].kill().await.unwrap();
            cluster.until("two members share", |it| listed(it)["members"] == json!([3, 3])).await;
            members[kill % 3] = member(&cluster, "search", &[]);
        }
        // That of the first endpoint, which serves them.
        cluster.kill(0).await;
        cluster.until("the others notice", |it| it.up() == 2).await;
    };
    let rounds = beside(load, disturb, &stop);
    let count = (rounds + 1) * KEYS;
    cluster
        .until("all is acknowledged", |it| {
            it.captured(EXPORT) == count && listed(it)["behind"] == 0
        })
        .await;

    let (text, mut next) =
        (std::fs::read_to_string(cluster.folder().join("search")).unwrap(), BTreeMap::new());
    for line in text.lines() {
        // A member may be killed within a line.
        let change: Value = line[line.rfind("{\"export\"").unwrap()..].parse().unwrap();
        let round = change["document"]["round"].as_u64().unwrap();
        let next = next.entry(change["key"].to_string()).or_insert(0);
        assert!(round <= *next, "{change} comes before round {next}");
        *next = round + 1;
    }
    assert!(next.into_values().eq((0..KEYS).map(|_| rounds + 1)));
    let repeats = text.lines().count() as u64 - count;
    println!(
        "{count} changes, {repeats} of them again, through {kills} kills of members and one of their node"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_subscription_begins_with_all_rows_and_its_filter_lets_them_come_and_go() {
    let _lock = cluster_lock().await;
    let (store, cluster) = tokio::join!(Documents::start(), Cluster::start(1));
    write(&store, 0).await;
    cluster.apply(&spec(&store, "[retention]\nhours = 0\nbytes = 1\n"));
    let kept = || cluster.cli(&["feed", "tail", EXPORT, "--until-now"]).stdout;
    for _ in 0..100 {
        sleep(Duration::from_millis(500)).await;
        write(&store, 0).await;
        if !String::from_utf8(kept()).unwrap().contains("snapshot") {
            break;
        }
    }
    assert!(!String::from_utf8(kept()).unwrap().contains("snapshot"), "the spool forgets");
    let passing = |round| -> Rows {
        let row = |number| {
            (format!("k{number}"), json!({ "round": round, "total": (number + round) % 10 }))
        };
        (0..KEYS).map(row).filter(|(_, it)| it["total"].as_u64() > Some(4)).collect()
    };
    let large = ["--where", "total > 4"];
    assert_eq!(last(&of_lines(catch_up(&cluster, "large", &large).await)), passing(0));

    let before = cluster.captured(EXPORT);
    write(&store, 3).await;
    cluster.until("more is captured", |it| it.captured(EXPORT) == before + KEYS).await;
    assert_eq!(listed(&cluster)["behind"], KEYS);
    // This member acknowledges nothing, and must give way.
    let start = SubscribeStart {
        export: EXPORT.to_owned(),
        subscription: "large".to_owned(),
        condition: large[1].to_owned(),
        credit_bytes: 1 << 20,
        acknowledge_ms: 500,
        ..SubscribeStart::default()
    };
    let requests = futures::stream::iter([SubscribeRequest { kind: Some(Kind::Start(start)) }]);
    let mut client = FeedClient::connect(cluster.endpoints()).await.unwrap();
    let responses = client.subscribe(requests.chain(futures::stream::pending())).await.unwrap();
    let responses =
        timeout(Duration::from_secs(30), responses.into_inner().collect::<Vec<_>>()).await.unwrap();
    assert!(responses.iter().flatten().any(|it| !it.frames.is_empty()));
    assert_eq!(responses.last().unwrap().as_ref().unwrap_err().code(), tonic::Code::Aborted);
    let lines = catch_up(&cluster, "large", &large).await;
    assert_eq!(last(&of_lines(lines.clone())), passing(3));
    assert_eq!(catch_up(&cluster, "large", &large).await.len(), lines.len(), "nothing comes again");

    let other = cluster.cli(&["feed", "tail", EXPORT, "--subscription", "large", "--until-now"]);
    assert_refused(&other, 3, &["other filters"]);
    run_ok(&cluster, &["subscription", "reset", EXPORT, "large", "--yes"]);
    let again = catch_up(&cluster, "large", &large).await.split_off(lines.len());
    assert_eq!(last(&of_lines(again)), passing(3));
    run_ok(&cluster, &["subscription", "delete", EXPORT, "large", "--yes"]);
    assert_eq!(listed(&cluster), Value::Null);
}
