//! `tidegate export rewind` and `tidegate trace`.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::Value;
use tidegate_node::clock::now_ms;
use tidegate_tests::clock::Clock;
use tidegate_tests::cluster::{Cluster, binaries, cli, cluster_lock, machine_lock};
use tidegate_tests::setup::Setup;

use crate::every_sink::{
    ALL, COLLECTION, EXPORT, EverySink, STATES, TOPIC, delta_history, jsonl, last, of_lines, settle,
};
use crate::shop::{Shop, assert_history, setting};
use crate::stage::{assert_refused, run_ok};
use crate::tamper::Damage;
use crate::verify::assert_equal;
use crate::windows::{beside, cut_of};

/// Notes each write to the table `orders`, and whether that went back to an older version.
const WATCH: &str = "CREATE TABLE writes (key text, is_older boolean);
    CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO public.writes VALUES (NEW.key, (NEW.document->'version') < (OLD.document->'version'));
        RETURN NEW; END $$;
    CREATE TRIGGER note AFTER INSERT OR UPDATE ON orders FOR EACH ROW EXECUTE FUNCTION note()";

/// Three nodes whose clock is behind by so many minutes.
pub(crate) async fn cluster_behind(clock: &Clock, minutes: i64) -> Cluster {
    clock.set(-60 * minutes).unwrap();
    let setup = |_| Setup { environment: clock.environment().unwrap(), ..Setup::on_loopback() };
    Cluster::start_with(&binaries(), (0..3).map(setup).collect(), "").await
}

/// Its library cannot wait under a faked clock.
pub(crate) fn without_kafka(settings: &str) -> &str {
    settings.split_once("[[sink]]\nname = 'kafka'").unwrap().0
}

fn rewind(cluster: &Cluster, flags: &str) -> Value {
    let output = cluster
        .cli(&Vec::from_iter(["export", "rewind", EXPORT].into_iter().chain(flags.split(' '))));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

/// By sink other than `postgres`, the age in milliseconds of the newest change that it has of its slowest shard.
/// Under a steady load, no lag is longer. Empty if no node answers.
fn lags_of_others(endpoints: &str) -> BTreeMap<String, i64> {
    let output = cli(endpoints, &["shard", "list", EXPORT], Stdio::null());
    let (shown, now_ms) = (serde_json::from_slice::<Value>(&output.stdout), now_ms());
    let (shown, mut lags) = (shown.unwrap_or_default(), BTreeMap::new());
    let shards = shown["shards"].as_array().into_iter().flatten();
    for sink in shards.flat_map(|it| it["sinks"].as_array().unwrap()) {
        let lag = lags.entry(sink["sink"].as_str().unwrap().to_owned()).or_default();
        *lag = (now_ms - sink["delivered"]["committed_ms"].as_i64().unwrap_or(0)).max(*lag);
    }
    lags.remove("postgres");
    lags
}

/// Whether all of them have a change that was committed after this time.
fn others_have(endpoints: &str, time_ms: i64) -> bool {
    let waited_ms = now_ms() - time_ms;
    lags_of_others(endpoints).values().max().is_some_and(|lag| *lag < waited_ms)
}

/// Runs `main`, and says what [`lags_of_others`] were meanwhile.
fn lags_during(endpoints: &str, main: impl Future<Output = ()>) -> String {
    let stop = AtomicBool::new(false);
    let sample = async || {
        let mut all = BTreeMap::<_, Vec<_>>::new();
        while !stop.load(Ordering::Relaxed) {
            for (sink, lag) in lags_of_others(endpoints) {
                all.entry(sink).or_default().push(lag);
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        all
    };
    let shown = beside(sample, main, &stop).into_iter().map(|(sink, mut lags)| {
        lags.sort_unstable();
        format!("{sink} {}/{}", lags[lags.len() / 2], lags[lags.len() - 1])
    });
    Vec::from_iter(shown).join(", ")
}

/// Of the keys that begin with `k1`, 10 to 14 were last written before the hour, and 15 to 19 within it.
#[expect(clippy::print_stdout, reason = "it shows what was checked")]
async fn one_table_by_an_hour(cluster: &mut Cluster, sinks: &EverySink) {
    let query = |sql: &str| sinks.database.query(sql).trim().to_owned();
    query(&format!(
        "UPDATE {COLLECTION} SET document = document || '{{\"total\": 0}}' WHERE key ~ '^k[12].$'; {WATCH}"
    ));
    let (endpoints, began_ms) = (cluster.endpoints(), now_ms());
    cluster.until("the load arrives", |_| others_have(&endpoints, began_ms + 1000)).await;
    let before = lags_during(&endpoints, tokio::time::sleep(Duration::from_secs(3)));
    rewind(cluster, "--to 1h --sink postgres --keys k1 --changes-per-second 25 --no-wait");
    assert_refused(
        &cluster.cli(&["export", "rewind", EXPORT, "--to", "5m"]),
        3,
        &["being rewound"],
    );
    let changes =
        |it: &Cluster| rewind(it, "--show --no-wait")["sinks"][0]["changes"].as_u64().unwrap();
    let during = lags_during(&endpoints, cluster.until("it is under way", |it| changes(it) >= 150));
    let killed = lags_during(&endpoints, async {
        for _ in 0..2 {
            cluster
                .until("a kill loses no spool", |it| it.up() == 3 && it.has_copies(EXPORT))
                .await;
            assert_eq!(rewind(cluster, "--show --no-wait")["state"], "running");
            cluster.crash(cluster.busiest(EXPORT)).await;
            let killed_ms = now_ms();
            cluster.until("the others go on", |_| others_have(&endpoints, killed_ms)).await;
        }
        rewind(cluster, "--show");
    });
    let done = rewind(cluster, "--show");
    let mended = "SELECT string_agg(key, ' ' ORDER BY key) FROM orders WHERE key ~ '^k[12].$' AND document->'total' <> '0'";
    assert_eq!(query(mended), "k15 k16 k17 k18 k19");
    assert_eq!(
        query("SELECT count(*) FROM writes WHERE key ~ '^k..?$'"),
        "5",
        "each was written once"
    );
    let changes = &done["sinks"][0]["changes"];
    println!("{changes} changes again. Lag of the other sinks in ms, median/maximum:");
    println!("  before: {before}\n  during the rewind: {during}\n  through 2 kills: {killed}");
}

/// Each change of the topic is there again, in order, and says so.
fn assert_topic(sinks: &EverySink, shop: &Shop) {
    let (again, first): (Vec<_>, Vec<_>) = sinks
        .broker
        .read(TOPIC)
        .into_iter()
        .partition(|it| it.headers.contains_key("tidegate.rewind"));
    assert!(again.iter().all(|it| it.headers["tidegate.rewind"] == "2"));
    let [again, first] = [again, first]
        .map(|all| of_lines(all.iter().filter_map(|it| it.value.as_ref()?.parse().ok())));
    let mut expected = shop.history();
    assert_history("kafka", &first, &expected);
    expected.retain(|key, _| key.starts_with("k2"));
    assert_history("kafka", &again, &expected);
}

fn assert_trace(cluster: &Cluster) {
    let trace = cluster.json(&["trace", EXPORT, "k25"]);
    let all = |list: &Value, name: &str| {
        Vec::from_iter(list.as_array().unwrap().iter().map(|it| it[name].clone()))
    };
    let (from, sequences) = (all(&trace["changes"], "from"), all(&trace["changes"], "sequence"));
    assert_eq!(from[..3], ["snapshot", "stream", "stream"], "{trace:#}");
    assert!(from.len() > 3 && from[3..].iter().all(|it| it == "rewind"), "{trace:#}");
    assert_eq!(
        BTreeSet::from_iter(all(&trace["changes"], "position")[..3].iter().map(Value::to_string))
            .len(),
        3
    );
    assert!(
        trace["changes"][0]["schema"] == 1 && trace["changes"][0]["sinks"]["lake"] == "delivered"
    );
    for sink in trace["sinks"].as_array().unwrap() {
        let (name, commits) = (sink["sink"].as_str().unwrap(), all(&sink["rows"], "commit"));
        assert!(!commits.is_empty() && commits.iter().all(|it| it != ""), "{sink:#}");
        if STATES.contains(&name) {
            assert_eq!(commits.len(), 1, "{sink:#}");
        } else {
            assert_eq!(all(&sink["rows"], "sequence")[..3], sequences[..3], "{sink:#}");
        }
    }
    assert_refused(
        &cluster.cli(&["trace", EXPORT, "nobody", "--spool-only"]),
        1,
        &["nothing has this key"],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rewind_writes_again_through_kills_and_shows_no_older_state() {
    let (_lock, folder) = (machine_lock().await, tempfile::tempdir().unwrap());
    let clock = Clock(folder.path().join("clock"));
    let (shop, mut cluster, sinks) =
        tokio::join!(Shop::start(2000), cluster_behind(&clock, 70), EverySink::start());
    let settings = sinks.settings_of(&cluster, &ALL, 100);
    shop.export(&cluster, without_kafka(&settings));
    for (minutes, numbers) in
        [(50, Vec::from_iter(10..30)), (0, Vec::from_iter((15..30).chain(1000..2000)))]
    {
        let captured = cluster.captured(EXPORT) + numbers.len() as u64;
        shop.write(numbers).await;
        cluster.until("they are captured", |it| it.captured(EXPORT) >= captured).await;
        clock.set(-60 * minutes).unwrap();
        tokio::time::sleep(Duration::from_millis(2100)).await;
    }
    shop.export(&cluster, &settings);
    shop.under_load(setting("RATE", 200), one_table_by_an_hour(&mut cluster, &sinks));

    cluster.until("all nodes are up", |it| it.up() == 3).await;
    assert_refused(
        &cluster.cli(&["export", "rewind", EXPORT, "--to", "1h", "--sink", "lake"]),
        3,
        &["never change"],
    );
    assert_refused(
        &cluster.cli(&["export", "rewind", EXPORT, "--to", "soon"]),
        3,
        &["window:NUMBER"],
    );
    sinks.database.query("DELETE FROM log WHERE key ~ '^k2' AND tidegate_sequence % 2 = 0");
    assert_eq!(rewind(&cluster, "--to earliest --keys k2")["state"], "done");
    run_ok(
        &cluster,
        &["export", "rewind", EXPORT, "--to", "2h", "--sink", "postgres", "--sink", "log"],
    );
    assert_equal(&cluster, EXPORT);
    assert_eq!(sinks.database.query("SELECT count(*) FROM writes WHERE is_older").trim(), "0");
    let expected = shop.history();
    for sink in ["lake", "files", "history", "log"] {
        assert_history(sink, &sinks.history(&cluster, sink), &expected);
    }
    assert!(sinks.rows(&cluster, "tables") == last(&expected));
    assert_topic(&sinks, &shop);
    assert_trace(&cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn histories_get_what_they_lack_and_a_rewind_begins_at_a_window_or_is_canceled() {
    let _lock = cluster_lock().await;
    let (shop, cluster) = tokio::join!(Shop::start(300), Cluster::start(1));
    let folder = |sink: &str| cluster.folder().join(sink);
    let sink = |name: &str, more: &str| {
        format!("[[sink]]\nname = '{name}'\npath = {:?}\n{more}\n", folder(name))
    };
    let sinks = sink("files", "kind = 'jsonl'\nrotate-bytes = 65536\ndelay-ms = 100")
        + &sink("history", "kind = 'delta'\nshape = 'changes'\ndelay-ms = 100")
        + &sink("tables", "kind = 'delta'\ndelay-ms = 100");
    shop.export(&cluster, &sinks);
    for numbers in std::iter::once(0..20).chain(std::iter::repeat_n(100..300, 6)) {
        shop.write(numbers).await;
        assert_equal(&cluster, EXPORT);
    }
    run_ok(&cluster, &["export", "pause", EXPORT]);
    tokio::time::sleep(Duration::from_secs(1)).await;
    let (damage, table) = (
        Damage { deleted: "k11", ..Damage::default() },
        folder("history").join(EXPORT).join(COLLECTION),
    );
    damage.lines(&folder("files"));
    damage.parquet("delta", &table);
    assert!(
        !jsonl(&folder("files")).contains_key("k11") && !delta_history(&table).contains_key("k11")
    );
    run_ok(&cluster, &["export", "resume", EXPORT]);
    for changes in [2, 0] {
        let done = rewind(&cluster, "--to earliest --sink files --sink history");
        assert_eq!([&done["sinks"][0]["changes"], &done["sinks"][1]["changes"]], [changes; 2]);
        settle(&cluster).await;
        assert_history("files", &jsonl(&folder("files")), &shop.history());
        assert_history("history", &delta_history(&table), &shop.history());
    }

    shop.export(&cluster, &format!("[window]\nevery = '2s'\n{sinks}"));
    shop.write(0..50).await;
    cut_of(&cluster, EXPORT);
    let next = cut_of(&cluster, EXPORT)["window"]["number"].as_u64().unwrap();
    shop.write(40..47).await;
    cut_of(&cluster, EXPORT);
    let done = rewind(&cluster, &format!("--to window:{next} --sink tables"));
    assert_eq!(done["sinks"][0]["changes"], 7, "{done:#}");

    rewind(&cluster, "--to earliest --sink tables --changes-per-second 1 --no-wait");
    assert_eq!(rewind(&cluster, "--cancel")["state"], "canceled");
    assert_equal(&cluster, EXPORT);
}
