//! Trouble at one sink affects that sink alone: the others, capture and feeds continue.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use serde_json::Value;
use tidegate_tests::cluster::{Cluster, cluster_lock};
use tidegate_tests::documents::Documents;
use tidegate_tests::postgres::Postgres;
use tokio::time::{Instant, sleep};

use crate::stage::{COLLECTION, assert_refused, key, run_ok};

const EXPORT: &str = "orders";
/// Cuts off everything that every sink has, whenever retention runs.
const RETAIN_NOTHING: &str = "[retention]\nhours = 0\nbytes = 1\n";
const REFUSED: i32 = 3;

struct Stage {
    cluster: Cluster,
    documents: Documents,
}

impl Stage {
    async fn new(size: usize) -> Self {
        Self { cluster: Cluster::start(size).await, documents: Documents::start().await }
    }

    fn spec(&self, rest: &str) -> String {
        let endpoint = self.documents.endpoint();
        format!(
            "name = \"{EXPORT}\"\n[source]\nkind = \"embedded\"\nendpoint = \"{endpoint}\"\n\
             shards = 1\n{rest}"
        )
    }

    /// A sink that writes lines to a folder of this name.
    fn lines(&self, name: &str, folder: &str) -> String {
        let path = self.cluster.folder().join(folder);
        format!("[[sink]]\nname = \"{name}\"\nkind = \"jsonl\"\npath = \"{}\"\n", path.display())
    }

    async fn put(&self, numbers: Range<u64>) {
        self.put_with(numbers, |_| "short".to_owned()).await;
    }

    async fn put_with(&self, numbers: Range<u64>, text: impl Fn(u64) -> String) {
        let document =
            |number| (key(number), format!("{{\"n\":{number},\"text\":\"{}\"}}", text(number)));
        self.documents.write(COLLECTION, numbers.map(document)).await.unwrap();
    }

    /// Keeps writing until what every sink has was cut off the log, which retention does every 5
    /// seconds. Returns the next number.
    async fn outlast_retention(&self, mut number: u64) -> u64 {
        let started = Instant::now();
        while started.elapsed() < Duration::from_secs(16) {
            self.put(number..number + 1).await;
            number += 1;
            sleep(Duration::from_millis(500)).await;
        }
        number
    }

    fn delete(&self, number: u64) {
        let nothing = Path::new("/dev/null");
        let output = self.documents.cli(&["docs", "delete", COLLECTION, &key(number)], nothing);
        assert!(output.status.success(), "{output:?}");
    }

    /// The keys of the lines in a folder, and how many lines there are.
    fn keys(&self, folder: &str) -> (BTreeSet<String>, usize) {
        let mut lines: Vec<Value> = Vec::new();
        let entries = std::fs::read_dir(self.cluster.folder().join(folder));
        for entry in entries.into_iter().flatten().flatten() {
            if entry.path().extension().is_some_and(|it| it == "jsonl") {
                let text = std::fs::read_to_string(entry.path()).unwrap();
                // The last one may be incomplete.
                lines.extend(text.lines().filter_map(|line| serde_json::from_str(line).ok()));
            }
        }
        let keys = lines.iter().filter_map(|line| line["key"].as_str().map(str::to_owned));
        (keys.collect(), lines.len())
    }

    async fn has_keys(&self, folder: &str, numbers: Range<u64>) {
        let wanted: BTreeSet<_> = numbers.map(key).collect();
        let what = format!("{folder} has {} keys", wanted.len());
        self.cluster.until(&what, |_| self.keys(folder).0 == wanted).await;
    }
}

fn table(server: &Postgres) -> String {
    format!(
        "[[sink]]\nname = \"pg\"\nkind = \"postgres\"\nurl = \"{}\"\ntls = false\ndelay-ms = 100\n\
         on-refused = \"stop\"\n",
        server.url()
    )
}

/// A table keeps refusing one row. Files next to it get everything that follows, and the node stays
/// ready. Once the table is repaired and the export resumed, the table has everything.
#[tokio::test]
async fn a_row_that_one_sink_refuses_does_not_affect_the_others() {
    let _lock = cluster_lock().await;
    let server = Postgres::start(&["fsync=on"]).await;
    let stage = Stage::new(1).await;
    stage.put(0..3).await;
    stage.cluster.apply(&stage.spec(&(table(&server) + &stage.lines("lines", "lines"))));
    let count = || server.try_query("SELECT count(*) FROM items").unwrap_or_default();
    stage.cluster.until("the table has rows", |_| count() == "3").await;
    server.query("ALTER TABLE items ADD CONSTRAINT small CHECK ((document->>'n')::int <> 3)");
    stage.put(3..4).await;
    let failed = |it: &Cluster| it.log(0).contains("the sink needs an operator");
    stage.cluster.until("the row is refused", failed).await;
    stage.put(4..9).await;
    stage.has_keys("lines", 0..9).await;
    assert_eq!(count(), "3");
    let page = stage.cluster.http_get(0, "/readyz").await.unwrap();
    assert!(page.contains("200 OK") && page.contains("sinks of shards"), "{page}");

    let alarm = "tidegate_failed_shards{export=\"orders\"} 1";
    let deadline = Instant::now() + Duration::from_secs(30);
    while !stage.cluster.http_get(0, "/metrics").await.unwrap().contains(alarm) {
        assert!(Instant::now() < deadline, "the metric shows no failed shard");
        sleep(Duration::from_millis(100)).await;
    }

    server.query("ALTER TABLE items DROP CONSTRAINT small");
    run_ok(&stage.cluster, &["export", "resume", EXPORT]);
    stage.cluster.until("the table has all rows", |_| count() == "9").await;
    let ready = stage.cluster.http_get(0, "/readyz").await.unwrap();
    assert!(!ready.contains("sinks of shards"), "{ready}");
}

/// What was delivered is cut off the spool. Then a sink is added, and the first one gets another
/// folder. Both new folders get every key, and those that were there lose nothing.
#[tokio::test]
async fn a_new_sink_and_one_that_moves_get_what_is_no_longer_in_the_spool() {
    let _lock = cluster_lock().await;
    let stage = Stage::new(1).await;
    stage.put(0..50).await;
    let spec = |sinks: &str| stage.spec(&format!("{sinks}{RETAIN_NOTHING}"));
    stage.cluster.apply(&spec(&stage.lines("one", "one")));
    stage.has_keys("one", 0..50).await;
    let number = stage.outlast_retention(50).await;
    stage.cluster.apply(&spec(&(stage.lines("one", "one") + &stage.lines("two", "two"))));
    stage.has_keys("two", 0..number).await;
    assert!(stage.cluster.log(0).contains("rows bring it"), "the spool did not have all of it");

    let moved = stage.lines("one", "moved") + &stage.lines("two", "two");
    let plan = stage.cluster.try_apply(&spec(&moved), &["--yes"]);
    let text = String::from_utf8_lossy(&plan.stdout).into_owned();
    assert!(plan.status.success() && text.contains("sink one (jsonl) to another place"), "{text}");
    stage.has_keys("moved", 0..number).await;
    stage.put(number..number + 1).await;
    for folder in ["moved", "two"] {
        stage.has_keys(folder, 0..number + 1).await;
    }
    assert_eq!(stage.cluster.gaps(EXPORT).len(), 0, "nothing was lost");
}

/// A table is away while more is written than may be kept for it, and a third of its rows are
/// deleted. The log is cut past it. When it is back it has what the source has, and a gap says
/// which changes it did not get.
#[tokio::test]
async fn a_sink_that_was_set_aside_is_filled_again_deletes_included() {
    let _lock = cluster_lock().await;
    let mut server = Postgres::start(&["fsync=on"]).await;
    let stage = Stage::new(2).await;
    stage.put(0..300).await;
    let retention = format!("{RETAIN_NOTHING}behind-bytes = 1048576\n");
    let sinks = table(&server) + &stage.lines("lines", "lines");
    stage.cluster.apply(&stage.spec(&(sinks + &retention)));
    let count =
        |server: &Postgres| server.try_query("SELECT count(*) FROM items").unwrap_or_default();
    stage.cluster.until("the table has rows", |_| count(&server) == "300").await;
    server.stop();
    (0..300).step_by(3).for_each(|number| stage.delete(number));
    let aside = |it: &Cluster| (0..2).any(|node| it.log(node).contains("the sink is set aside"));
    let mut number = 300;
    while !aside(&stage.cluster) {
        stage.put_with(number..number + 50, noise).await;
        number += 50;
        assert!(number < 20_000, "{}", stage.cluster.logs());
        sleep(Duration::from_millis(100)).await;
    }
    let number = stage.outlast_retention(number).await;
    stage.delete(number - 1);
    server.resume().await;
    let wanted = (number - 101).to_string();
    stage.cluster.until("the table equals the source", |_| count(&server) == wanted).await;
    let left = "SELECT count(*) FROM items WHERE (document->>'n')::int < 300 \
                AND (document->>'n')::int % 3 = 0";
    assert_eq!(server.query(left), "0");
    let gaps = stage.cluster.gaps(EXPORT);
    assert_eq!((gaps.len(), &gaps[0]["kind"]), (1, &Value::from("sink-lacks")), "{gaps:?}");
    let repaired =
        |it: &Cluster| it.gaps(EXPORT)[0]["repair"].as_str().unwrap().contains("was deleted there");
    stage.cluster.until("the gap is repaired", repaired).await;
}

/// A kilobyte that does not compress.
fn noise(seed: u64) -> String {
    let mut random = StdRng::seed_from_u64(seed);
    (0..1000).map(|_| char::from(random.random_range(b'a'..=b'z'))).collect()
}

/// What `apply` would refuse, `plan` refuses too. If an export is created again under a name that
/// its sinks know, the plan says so before it starts.
#[tokio::test]
async fn a_plan_says_what_would_not_work() {
    let _lock = cluster_lock().await;
    let stage = Stage::new(1).await;
    stage.put(0..3).await;
    let spec = stage.spec(&stage.lines("lines", "lines"));
    stage.cluster.apply(&spec);
    stage.has_keys("lines", 0..3).await;
    let other = spec.replace("\"embedded\"", "\"datagen\"").replace("endpoint = ", "# ");
    assert_refused(&stage.cluster.try_apply(&other, &["--yes"]), REFUSED, &["reads from embedded"]);
    run_ok(&stage.cluster, &["export", "delete", EXPORT, "--yes"]);
    let words = ["what another export", "take its files away, or give the sink another `path`"];
    let again = stage.cluster.try_apply(&spec, &["--yes"]);
    assert!(!again.status.success());
    let text = String::from_utf8_lossy(&again.stdout) + String::from_utf8_lossy(&again.stderr);
    words.iter().for_each(|word| assert!(text.contains(word), "{word} is missing in: {text}"));
}

/// Each writer that starts has the waiting checkpoints recorded, beside the node's own tick. One that
/// overtook another would have that refused, and its changes would be missing from the totals.
#[tokio::test(flavor = "multi_thread")]
async fn writers_that_start_do_not_reorder_checkpoints() {
    let _lock = cluster_lock().await;
    let cluster = Cluster::start_in(&std::env::temp_dir(), 3, "[cluster]\ntick-ms = 2\n").await;
    cluster.apply(&format!(
        "name = 'many'\n[source]\nkind = 'datagen'\nshards = 24\nrate-per-second = 200\n\
         [[sink]]\nkind = 'jsonl'\npath = {:?}\n",
        cluster.folder().join("lines")
    ));
    for _ in 0..8 {
        let before = cluster.delivered("many", "jsonl");
        cluster.until("more is delivered", |it| it.delivered("many", "jsonl") > before).await;
        run_ok(&cluster, &["export", "pause", "many"]);
        run_ok(&cluster, &["export", "resume", "many"]);
    }
    for log in (0..3).map(|node| cluster.log(node)) {
        assert_eq!(log.lines().find(|line| line.contains("checkpoint refused")), None);
    }
}
