//! Nodes killed under load, and what a subscriber notices.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use tidegate_tests::cluster::{Cluster, binary, cluster_lock};
use tokio::time::{Instant, sleep, timeout};

use crate::followed::sequences;
use crate::stage::{COLLECTION, Stage, documents, key, run_ok};

const EXPORT: &str = "generated";
const SHARDS: u64 = 6;
/// Changes per second of each shard.
const RATE: u64 = 500;
const KILLS: usize = 6;
/// The export whose shard is split.
const DIVIDED: &str = "divided";
/// The cluster waits no longer than a second for the copies of a missing node.
const SOON_GIVEN_UP: &str = "[cluster]\nawaited-ms = 1000\n";
/// Longer than that, and than it takes to declare a node down.
const AWAY: Duration = Duration::from_secs(4);
/// How long a feed that has an end may take.
const ENDS: Duration = Duration::from_secs(30);

fn spec(lake: &Path) -> String {
    format!(
        "name = \"{EXPORT}\"\n\
         [source]\nkind = \"datagen\"\nshards = {SHARDS}\nkeys = 1000\n\
         document-bytes = 400\nrate-per-second = {RATE}\n\
         [[sink]]\nkind = \"lake\"\npath = \"{}\"\ndelay-ms = 500\n",
        lake.display()
    )
}

/// Every shard makes a change each 2 ms. One node after the other, the leader among them, is killed
/// with SIGKILL and started again. A subscriber must get every sequence of every shard once and in
/// order: with two copies in sync, nothing that was seen is lost, and nothing is read again.
#[tokio::test(flavor = "multi_thread")]
async fn a_subscriber_misses_no_change_when_nodes_are_killed() {
    let _lock = cluster_lock().await;
    let mut cluster = Cluster::start(3).await;
    cluster.apply(&spec(&cluster.folder().join("lake")));
    let followed = cluster.folder().join("feed.jsonl");
    let follower = cluster.follow(EXPORT, &followed);
    cluster.until("all spools have two copies in sync", in_sync).await;
    for kill in 0..KILLS {
        let before = captured(&cluster);
        cluster.until("every shard has new changes", |it| moved(&before, &captured(it))).await;
        cluster.kill(kill % 3).await;
        let before = captured(&cluster);
        cluster
            .until("every shard has new changes without it", |it| moved(&before, &captured(it)))
            .await;
        cluster.start_node(kill % 3);
        cluster.until("all spools have two copies in sync again", in_sync).await;
    }
    let last = captured(&cluster);
    cluster.until("the subscriber has everything", |_| reached(&sequences(&followed), &last)).await;
    drop(follower);
    assert_eq!(cluster.json(&["gap", "list"])["gaps"].as_array().map(Vec::len), Some(0));
    assert_complete(&followed);
}

/// Under the same load, every shard's reader moves to a node that does not read it. Then one node
/// is drained and used again. Each move reports its steps; the subscriber gets every change once.
#[tokio::test(flavor = "multi_thread")]
async fn shards_move_and_a_node_is_drained_without_losing_a_change() {
    let _lock = cluster_lock().await;
    let cluster = Cluster::start(3).await;
    cluster.apply(&spec(&cluster.folder().join("lake")));
    let followed = cluster.folder().join("feed.jsonl");
    let follower = cluster.follow(EXPORT, &followed);
    cluster.until("all spools have two copies in sync", in_sync).await;
    for (at, shard) in cluster.shards(EXPORT).iter().enumerate() {
        let nodes = ["node0", "node1", "node2"];
        let others: Vec<_> = nodes.iter().filter(|node| shard["reader"] != **node).collect();
        let (name, to) = (shard["name"].as_str().unwrap(), others[at % 2]);
        let path = format!("{EXPORT}/{name}");
        let receipt = cluster.json(&["shard", "move", &path, "--reader", to]);
        let steps = receipt["steps"].as_array().unwrap();
        assert!(steps.iter().any(|step| step["step"] == "assigned to the new reader"), "{receipt}");
        assert!(steps.last().unwrap()["epoch"].as_u64() > shard["epoch"].as_u64(), "{receipt}");
        let now = cluster.json(&["shard", "show", EXPORT, name]);
        assert_eq!(now["reader"], **to, "{receipt}");
    }
    let path = format!("{EXPORT}/{}", cluster.shards(EXPORT)[0]["name"].as_str().unwrap());
    let nowhere = cluster.cli(&["shard", "move", &path, "--reader", "elsewhere"]);
    let refusal = String::from_utf8_lossy(&nowhere.stderr).into_owned();
    assert!(refusal.contains("there is no node \"elsewhere\""), "{refusal}");

    let drained = cluster.cli(&["node", "drain", "node1"]);
    assert!(drained.status.success(), "{}", String::from_utf8_lossy(&drained.stderr));
    let text = Value::from(cluster.shards(EXPORT)).to_string();
    assert!(!text.contains("node1"), "nothing is left on it: {text}");
    assert!(cluster.cli(&["node", "uncordon", "node1"]).status.success());
    let before = captured(&cluster);
    cluster.until("every shard has new changes", |it| moved(&before, &captured(it))).await;
    let last = captured(&cluster);
    cluster.until("the subscriber has everything", |_| reached(&sequences(&followed), &last)).await;
    drop(follower);
    assert_complete(&followed);
}

/// A shard is to move to a node that hangs. While the move waits for the node's copy, the node is
/// killed. The move ends with the reason, and the shard stays where it was.
#[tokio::test(flavor = "multi_thread")]
async fn a_move_whose_target_is_killed_is_given_up_and_the_shard_stays() {
    let _lock = cluster_lock().await;
    // Long enough to ask for the move while the node hangs.
    let slow = "[cluster]\nlease-ms = 9000\ndown-ms = 10000\n";
    let cluster = Cluster::start_in(&std::env::temp_dir(), 3, slow).await;
    cluster.apply(&spec(&cluster.folder().join("lake")));
    cluster.until("all spools have two copies in sync", in_sync).await;
    let shards = cluster.shards(EXPORT);
    let apart = shards.iter().find(|shard| !shard.to_string().contains("node2"));
    let before = apart.expect("copies are spread");
    let name = before["name"].as_str().unwrap();
    let path = format!("{EXPORT}/{name}");
    cluster.signal(2, "STOP");
    let endpoints = cluster.endpoints();
    let moved = tokio::task::spawn_blocking(move || {
        let mut command = Command::new(binary("tidegate"));
        command.args(["--endpoint", &endpoints, "shard", "move", &path, "--reader", "node2"]);
        command.output().unwrap()
    });
    let show = || cluster.json(&["shard", "show", EXPORT, name]);
    let asked = |_: &Cluster| moved.is_finished() || show()["moving_to"] == "node2";
    cluster.until("the move is under way", asked).await;
    cluster.signal(2, "KILL");
    let moved = moved.await.unwrap();
    assert!(!moved.status.success());
    let steps = String::from_utf8_lossy(&moved.stdout).into_owned();
    assert!(steps.contains("the move is recorded") && !steps.contains("in sync"), "{steps}");
    let why = String::from_utf8_lossy(&moved.stderr).into_owned();
    let reader = before["reader"].as_str().unwrap();
    let reason =
        format!("the move was given up, the shard is read by {reader}: node2 is down; start");
    assert!(why.contains(&reason), "{why}");
    let now = show();
    assert_eq!((&now["reader"], &now["epoch"]), (&before["reader"], &before["epoch"]));
    assert!(now["move_given_up"].as_str().unwrap().contains("node2 is down"), "{now}");
    let before = captured(&cluster);
    cluster.until("every shard has new changes", |it| self::moved(&before, &captured(it))).await;
}

/// A shard is split. Of the two nodes that keep its log, first the one that does not read it is
/// away for longer than the cluster waits, and once it has its copy again, the other one. New
/// changes then arrive, a feed from the earliest change delivers everything there ever was and
/// ends, and the node that reads the ended shard can be drained.
#[tokio::test(flavor = "multi_thread")]
async fn the_log_of_a_split_shard_is_copied_like_any_other() {
    let _lock = cluster_lock().await;
    let mut stage = divided("").await;
    for its_reader in [false, true] {
        let shard = ended(&stage.cluster);
        let keeps = shard["in_sync"].as_array().unwrap();
        let gone = keeps.iter().find(|node| (**node == shard["reader"]) == its_reader);
        let gone = number_of(gone.expect("it has a reader and another copy"));
        take_away(&mut stage.cluster, gone).await;
        let copied = |it: &Cluster| ended(it)["in_sync"].as_array().map(Vec::len) == Some(2);
        stage.cluster.until("the split shard has two copies in sync", copied).await;
    }
    stage.write(20..30).await;
    stage.until_delivered(DIVIDED, 0..30).await;
    assert_eq!(fed(&stage.cluster).await, keys(0..30));
    assert!(stage.cluster.gaps(DIVIDED).is_empty(), "nothing was lost");

    let reader = ended(&stage.cluster)["reader"].as_str().unwrap().to_owned();
    run_ok(&stage.cluster, &["node", "drain", &reader, "--wait", "60"]);
    assert_ne!(ended(&stage.cluster)["reader"], *reader);
    assert_eq!(fed(&stage.cluster).await, keys(0..30));
}

/// A shard that has a single copy is split, and the node with that copy is away for longer than the
/// cluster waits. Its log starts again elsewhere, and nothing will ever follow in it. Its sink had
/// everything, so nothing is lost. The changes of its children arrive, and a feed from the earliest
/// change ends.
#[tokio::test(flavor = "multi_thread")]
async fn a_split_shard_whose_log_is_lost_blocks_nothing() {
    let _lock = cluster_lock().await;
    let mut stage = divided("[spool]\ncopies = 1\n").await;
    let reader = number_of(&ended(&stage.cluster)["reader"]);
    take_away(&mut stage.cluster, reader).await;
    assert_ne!(number_of(&ended(&stage.cluster)["reader"]), reader, "its log is elsewhere");
    stage.write(20..30).await;
    stage.until_delivered(DIVIDED, 0..30).await;
    assert!(stage.cluster.gaps(DIVIDED).is_empty(), "{:?}", stage.cluster.gaps(DIVIDED));
    let fed = fed(&stage.cluster).await;
    assert!(fed.is_superset(&keys(20..30)), "{fed:?}");
}

/// The same, but no sink has anything of the shard yet. The loss is recorded, and the rows of its
/// children are read again, so the lake has everything.
#[tokio::test(flavor = "multi_thread")]
async fn what_a_split_shard_lost_before_delivery_is_read_again() {
    let _lock = cluster_lock().await;
    let cluster = Cluster::start_in(&std::env::temp_dir(), 3, SOON_GIVEN_UP).await;
    let mut stage = Stage::new(cluster).await;
    let spec = |delay_ms| format!("{}[spool]\ncopies = 1\n", stage.spec(DIVIDED, delay_ms));
    let (never, soon) = (spec(3_600_000), spec(300));
    stage.write(0..20).await;
    stage.cluster.apply(&never);
    stage.cluster.until("the rows are captured", |it| it.captured(DIVIDED) == 20).await;
    stage.cluster.until("the snapshot is complete", is_complete).await;
    // Not awaited: the command itself would wait for the lake.
    let split = split_of(&stage.cluster).stdout(Stdio::null()).kill_on_drop(true).spawn().unwrap();
    let are_read = |it: &Cluster| {
        let shards = it.shards(DIVIDED);
        shards.len() == 3 && shards[1..].iter().all(|shard| shard["epoch"].as_u64() > Some(0))
    };
    stage.cluster.until("its children are read", are_read).await;
    drop(split);

    let reader = number_of(&ended(&stage.cluster)["reader"]);
    take_away(&mut stage.cluster, reader).await;
    stage.cluster.apply(&soon);
    stage.write(20..30).await;
    stage.until_delivered(DIVIDED, 0..30).await;
    let kinds: BTreeSet<_> =
        stage.cluster.gaps(DIVIDED).iter().map(|gap| gap["kind"].to_string()).collect();
    assert!(kinds.contains("\"trimmed\""), "{kinds:?}");
}

/// A shard with few changes is split, and its children get so many that they keep only the newest.
/// A feed from the earliest change then begins after what was cut off: no key's versions have a
/// hole, whatever is left of the shard before.
#[tokio::test(flavor = "multi_thread")]
async fn a_feed_from_the_earliest_change_has_no_hole_between_a_shard_and_its_children() {
    let _lock = cluster_lock().await;
    let stage = divided("[retention]\nbytes = 10000\n").await;
    let started = Instant::now();
    for version in 1.. {
        let again = |number| (key(number), json!({ "version": version }).to_string());
        stage.documents.write(COLLECTION, (0..20).map(again)).await.unwrap();
        if version % 50 != 0 {
            continue;
        }
        let first = first_versions(&changes(&stage.cluster).await);
        if first.values().all(|version| *version > 1) {
            return;
        }
        assert!(started.elapsed() < ENDS, "it begins with {first:?}");
    }
}

/// The first version of each key. Fails unless each key's versions are consecutive.
fn first_versions(changes: &[Value]) -> BTreeMap<String, u64> {
    let (mut first, mut last) = (BTreeMap::new(), BTreeMap::new());
    for change in changes {
        let key = change["key"].to_string();
        // The row from before the first version has none.
        let version = change["document"]["version"].as_u64().unwrap_or(0);
        let before: Option<u64> = last.insert(key.clone(), version);
        assert!(before.is_none_or(|it| it + 1 == version), "{key}: {version} after {before:?}");
        first.entry(key).or_insert(version);
    }
    first
}

/// Exports twenty documents, and then splits their only shard.
async fn divided(settings: &str) -> Stage {
    let cluster = Cluster::start_in(&std::env::temp_dir(), 3, SOON_GIVEN_UP).await;
    let stage = Stage::new(cluster).await;
    stage.write(0..20).await;
    stage.cluster.apply(&format!("{}{settings}", stage.spec(DIVIDED, 300)));
    stage.until_delivered(DIVIDED, 0..20).await;
    stage.cluster.until("the snapshot is complete", is_complete).await;
    let split = split_of(&stage.cluster).output().await.unwrap();
    assert!(split.status.success(), "{}", String::from_utf8_lossy(&split.stderr));
    stage
}

fn is_complete(cluster: &Cluster) -> bool {
    cluster.json(&["snapshot", "show", DIVIDED])["state"] == "complete"
}

/// The command that splits the only shard.
fn split_of(cluster: &Cluster) -> tokio::process::Command {
    let name = cluster.shards(DIVIDED)[0]["name"].as_str().unwrap().to_owned();
    let mut command = tokio::process::Command::new(binary("tidegate"));
    command.args(["--endpoint", &cluster.endpoints(), "shard", "split"]);
    command.arg(format!("{DIVIDED}/{name}"));
    command
}

/// The shard that was split, which is the first.
fn ended(cluster: &Cluster) -> Value {
    cluster.shards(DIVIDED).into_iter().next().unwrap_or_default()
}

fn number_of(node: &Value) -> usize {
    node.as_str().unwrap().strip_prefix("node").unwrap().parse().unwrap()
}

async fn take_away(cluster: &mut Cluster, number: usize) {
    cluster.kill(number).await;
    sleep(AWAY).await;
    cluster.start_node(number);
    cluster.until("all nodes are up", |it| it.up() == 3).await;
}

/// The keys in a feed from the earliest change until now.
async fn fed(cluster: &Cluster) -> BTreeSet<String> {
    changes(cluster).await.iter().map(|change| change["key"].to_string()).collect()
}

/// The changes in a feed from the earliest change until now.
async fn changes(cluster: &Cluster) -> Vec<Value> {
    let mut command = tokio::process::Command::new(binary("tidegate"));
    command.args(["--endpoint", &cluster.endpoints(), "feed", "tail", DIVIDED]);
    command.args(["--from", "earliest", "--until-now", "--format", "json"]).kill_on_drop(true);
    let output = timeout(ENDS, command.output()).await.expect("the feed ends").unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let changes = String::from_utf8(output.stdout).unwrap();
    let changes = changes.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    changes.filter(|change| change["operation"] != "gap").collect()
}

fn keys(numbers: std::ops::Range<u64>) -> BTreeSet<String> {
    documents(numbers).into_keys().collect()
}

fn in_sync(cluster: &Cluster) -> bool {
    cluster.shards(EXPORT).len() as u64 == SHARDS && cluster.has_copies(EXPORT)
}

fn captured(cluster: &Cluster) -> BTreeMap<String, u64> {
    let shards = cluster.shards(EXPORT);
    let at = |shard: &Value| shard["captured"]["sequence"].as_u64().unwrap_or(0);
    shards.iter().map(|shard| (shard["name"].to_string(), at(shard))).collect()
}

fn moved(before: &BTreeMap<String, u64>, now: &BTreeMap<String, u64>) -> bool {
    let enough = |name: &String, at: u64| now.get(name).is_some_and(|now| *now > at + RATE / 2);
    now.len() as u64 == SHARDS && before.iter().all(|(name, at)| enough(name, *at))
}

fn reached(seen: &BTreeMap<String, Vec<u64>>, last: &BTreeMap<String, u64>) -> bool {
    last.iter().all(|(name, at)| seen.get(name).and_then(|all| all.last()) >= Some(at))
}

fn assert_complete(followed: &Path) {
    for (shard, sequences) in sequences(followed) {
        let expected: Vec<u64> = (1..=sequences.len() as u64).collect();
        let off = sequences.iter().zip(&expected).find(|(found, wanted)| found != wanted);
        assert_eq!(off, None, "shard {shard}: every change once and in order");
    }
}
