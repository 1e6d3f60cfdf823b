//! Tests of the postgres sink against a real server: the contract, and its own features.

mod faults;
mod inferred;
mod kills;
mod pooler;
mod proxy;
mod refusals;
#[path = "../../../../../tests/src/postgres.rs"]
#[allow(dead_code, unreachable_pub, reason = "shared with the tests of whole clusters")]
mod server;
mod values;

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use tidegate_proto::v1::Operation;
use tidegate_proto::{BatchBuilder, Draft, Frame, Key, KeyPart, Sequence, document};
use tidegate_transport::{Authority, Files, Subject};

use self::config::Mode;
use self::server::Postgres;
use super::*;
use crate::delivery::test_driver::Trial;
use crate::error::ErrorKind;
use crate::sinks::contract::{self, Target, batch, batch_of, shard};
use crate::sinks::test_kit::{assert_refused, changes, changes_of, put};

/// A separate schema, which the sink creates.
struct Schema {
    server: Arc<Postgres>,
    name: String,
    /// Further settings of the sink.
    settings: &'static str,
}

#[async_trait]
impl Target for Schema {
    async fn open(&self, shard: &SinkShard) -> Result<Opened> {
        self.config(&self.server.url()).open(shard).await
    }

    async fn read(&self, shard: &SinkShard) -> Vec<u64> {
        let table = names::table(&self.config("postgres://h").table, shard, "orders");
        let found = self.query(&format!(
            "SELECT tidegate_sequence FROM \"{table}\" r JOIN tidegate_checkpoint c \
             ON c.id = r.tidegate_shard WHERE c.shard = '{}' ORDER BY 1",
            shard.shard
        ));
        found.lines().map(|line| line.parse().unwrap()).collect()
    }
}

/// Opens a sink behind a delivery.
async fn open(config: &PostgresConfig, shard: &SinkShard) -> Result<Trial> {
    config.open(shard).await.map(Trial::new)
}

impl Schema {
    fn config(&self, url: &str) -> PostgresConfig {
        let text = format!(
            "url = \"{url}\"\ntls = false\nschema = \"{}\"\nstatement-timeout-ms = 20000\n{}",
            self.name, self.settings
        );
        let config: PostgresConfig = parse("[[sink]]", toml::from_str(&text).unwrap()).unwrap();
        config.validate().unwrap();
        config
    }

    fn query(&self, sql: &str) -> String {
        self.server.query(&format!("SET search_path = \"{}\"; {sql}", self.name))
    }
}

/// A server with any number of schemas.
struct Fixture {
    server: Arc<Postgres>,
    schemas: AtomicU32,
}

impl Fixture {
    async fn new() -> Self {
        let server = Arc::new(Postgres::start(&[]).await);
        Self { server, schemas: AtomicU32::new(0) }
    }

    fn schema(&self, settings: &'static str) -> Schema {
        let number = self.schemas.fetch_add(1, Ordering::Relaxed);
        Schema { server: Arc::clone(&self.server), name: format!("Schema {number}"), settings }
    }
}

#[tokio::test]
async fn the_tables_keep_the_contract() {
    let fixture = Fixture::new().await;
    // The suite uses one key in two shards, which no source does.
    let upsert = "table = \"{collection} {shard}\"";
    contract::keeps_the_contract(|| fixture.schema(upsert)).await;
    contract::keeps_the_contract(|| fixture.schema("mode = \"append\"\ntable = \"all of it\""))
        .await;
}

#[tokio::test]
async fn a_keys_row_shows_its_last_change() {
    let fixture = Fixture::new().await;
    let schema = fixture.schema("");
    let mut opened = schema.trial(&shard(1)).await.unwrap();
    let first = [
        ("a", Some("1")),
        ("b", Some("1")),
        ("a", None),
        ("b", Some("{\"n\": 2}")),
        ("c", None),
        ("a", Some("3")),
    ];
    put(&mut opened, &changes(1, &first)).await.unwrap();
    let rows = "SELECT key, document, tidegate_sequence FROM items ORDER BY key";
    assert_eq!(schema.query(rows), "a|3|6\nb|{\"n\": 2}|4");
    put(&mut opened, &changes(7, &[("b", None), ("a", None), ("a", Some("9"))])).await.unwrap();
    assert_eq!(schema.query(rows), "a|9|9");
    let row = "SELECT sequence, records, epoch, export, shard, sink FROM tidegate_checkpoint";
    assert_eq!(schema.query(row), "9|9|1|orders|table/0|out");
    let at = "SELECT extract(epoch FROM tidegate_committed_at) FROM items";
    assert_eq!(schema.query(at), "1700000000.123000");
}

#[tokio::test]
async fn a_full_unit_is_written_while_the_next_one_is_filled() {
    let fixture = Fixture::new().await;
    let schema = fixture.schema("batch-changes = 10");
    let mut opened = schema.trial(&shard(1)).await.unwrap();
    for (first, last) in [(1, 9), (10, 10), (11, 15), (16, 22)] {
        assert_eq!(opened.sink.write(&batch(first, last)).await.unwrap(), None);
    }
    // Two units are full, so the next one waits for the first.
    assert_eq!(opened.sink.write(&batch(23, 24)).await.unwrap(), Some(10));
    assert_eq!(opened.sink.flush().await.unwrap(), Some(24));
    assert_eq!(schema.read(&shard(1)).await, (1..=24).collect::<Vec<_>>());
    assert_eq!(schema.query("SELECT records FROM tidegate_checkpoint"), "24");
}

#[tokio::test]
async fn a_shard_created_by_a_split_updates_the_rows_of_its_parent() {
    let fixture = Fixture::new().await;
    let schema = fixture.schema("");
    let child = SinkShard { shard: "table/0-1".into(), ..shard(1) };
    let mut parent = schema.trial(&shard(1)).await.unwrap();
    let rows = [("a", Some("1")), ("b", Some("1")), ("c", Some("1")), ("a", Some("2"))];
    put(&mut parent, &changes(1, &rows)).await.unwrap();
    // Its sequences start again, lower than those of the rows.
    let mut child = schema.trial(&child).await.unwrap();
    put(&mut child, &changes(1, &[("a", Some("3")), ("b", None)])).await.unwrap();
    assert_eq!(schema.query("SELECT key, document FROM items ORDER BY key"), "a|3\nc|1");
}

#[tokio::test]
async fn a_restored_database_that_lacks_changes_is_refused() {
    let fixture = Fixture::new().await;
    let schema = fixture.schema("");
    let mut opened = schema.trial(&shard(1)).await.unwrap();
    put(&mut opened, &changes(1, &[("a", Some("1")), ("b", Some("1"))])).await.unwrap();
    // Simulates a restored backup that is older than what was delivered.
    schema.query("UPDATE tidegate_checkpoint SET sequence = 1");
    let mut opened = Trial::starting_after(schema.open(&shard(2)).await.unwrap(), 2);
    let result = opened.sink.write(&changes(3, &[("c", Some("1"))])).await;
    assert_refused(result, ErrorKind::Config, &["changes 2 to 2", "was set back", "restore it"]);
    // A row of the table is newer than the checkpoint. It must not be overwritten.
    let mut opened = schema.trial(&shard(2)).await.unwrap();
    let again = changes(2, &[("b", Some("0"))]);
    assert_refused(
        put(&mut opened, &again).await,
        ErrorKind::Config,
        &["newer than its checkpoint row"],
    );
    assert_eq!(schema.query("SELECT document FROM items WHERE key = 'b'"), "1");
    // To start over, delete the checkpoint row. Then existing rows are overwritten.
    schema.query("DELETE FROM tidegate_checkpoint");
    let mut opened = schema.trial(&shard(3)).await.unwrap();
    assert!(opened.committed.is_none());
    put(&mut opened, &changes(1, &[("a", Some("5"))])).await.unwrap();
    assert_eq!(schema.query("SELECT document FROM items WHERE key = 'a'"), "5");
}

#[tokio::test]
async fn missing_tables_and_columns_are_created_and_those_of_others_refused() {
    let fixture = Fixture::new().await;
    let mut schema = fixture.schema("");
    let mut opened = schema.trial(&shard(1)).await.unwrap();
    put(&mut opened, &changes(1, &[("a", Some("{\"n\": 1}"))])).await.unwrap();
    schema.settings = "columns = [{ name = \"n\", type = \"bigint\" }]";
    let mut opened = schema.trial(&shard(1)).await.unwrap();
    put(&mut opened, &changes(2, &[("b", Some("{\"n\": 2}"))])).await.unwrap();
    assert_eq!(schema.query("SELECT key, n FROM items ORDER BY key"), "a|\nb|2");
    // The column, and then the table, is dropped while the sink is open.
    for (sequence, drop, left) in
        [(3, "ALTER TABLE items DROP COLUMN n", "a|\nb|\nc|3"), (4, "DROP TABLE items", "c|3")]
    {
        schema.query(drop);
        let again = changes(sequence, &[("c", Some("{\"n\": 3}"))]);
        assert_refused(put(&mut opened, &again).await, ErrorKind::Unavailable, &["42"]);
        opened.sink.flush().await.unwrap();
        assert_eq!(schema.query("SELECT key, n FROM items ORDER BY key"), left);
    }
    // The column is altered. Values must not be rounded to fit it.
    schema.query("ALTER TABLE items ALTER COLUMN n TYPE smallint");
    let small = changes(5, &[("c", Some("{\"n\": 4}"))]);
    assert_refused(
        put(&mut opened, &small).await,
        ErrorKind::Unavailable,
        &["\"n\"", "was altered"],
    );
    let still = opened.sink.flush().await;
    assert_refused(
        still,
        ErrorKind::Config,
        &["column \"n\"", "is smallint, and should be bigint"],
    );
    schema.query("ALTER TABLE items ALTER COLUMN n TYPE bigint");
    assert_eq!(schema.query("SELECT key, n FROM items"), "c|3");
    schema.settings = "columns = [{ name = \"n\", type = \"text\" }]";
    let mut opened = schema.trial(&shard(1)).await.unwrap();
    let other = put(&mut opened, &changes(5, &[("d", Some("1"))])).await;
    assert_refused(other, ErrorKind::Config, &["column \"n\"", "is bigint, and should be text"]);
    let foreign = fixture.schema("");
    drop(foreign.trial(&shard(1)).await.unwrap());
    foreign.query("CREATE TABLE items (key text, document jsonb)");
    let mut opened = foreign.trial(&shard(1)).await.unwrap();
    let other = put(&mut opened, &changes(1, &[("d", Some("1"))])).await;
    assert_refused(other, ErrorKind::Config, &["is there already", "tidegate_key"]);
}

#[tokio::test]
async fn a_table_belongs_to_one_export() {
    let fixture = Fixture::new().await;
    let mut schema = fixture.schema("");
    let others = [
        SinkShard { export: "it's another".into(), ..shard(1) },
        SinkShard { sink: "second".into(), ..shard(1) },
    ];
    let rows = changes(1, &[("a", Some("1"))]);
    put(&mut schema.trial(&shard(1)).await.unwrap(), &rows).await.unwrap();
    for other in &others {
        let mut opened = schema.trial(other).await.unwrap();
        let mixed = put(&mut opened, &changes(1, &[("a", None)])).await;
        assert_refused(mixed, ErrorKind::Config, &["export \"orders\", sink \"out\"", "{export}"]);
    }
    assert_eq!(schema.query("SELECT key FROM items"), "a");
    schema.settings = "table = \"{export} {collection}\"";
    put(&mut schema.trial(&others[0]).await.unwrap(), &rows).await.unwrap();
    assert_eq!(schema.query("SELECT key FROM \"it's another items\""), "a");
    schema.settings = "mode = \"append\"\ntable = \"all\"";
    for (other, first) in others.iter().zip([2, 1]) {
        let again = changes(first, &[("a", Some("2"))]);
        put(&mut schema.trial(other).await.unwrap(), &again).await.unwrap();
    }
    assert_eq!(schema.query("SELECT count(*) FROM \"all\""), "2");
}

#[tokio::test]
async fn a_checkpoint_table_of_an_older_version_is_upgraded() {
    let fixture = Fixture::new().await;
    let schema = fixture.schema("");
    let mut opened = schema.trial(&shard(1)).await.unwrap();
    put(&mut opened, &changes(1, &[("a", Some("1"))])).await.unwrap();
    schema.query("ALTER TABLE tidegate_checkpoint DROP COLUMN uid");
    for epoch in 2..5 {
        let committed = schema.trial(&shard(epoch)).await.unwrap().committed.unwrap();
        assert_eq!(committed.sequence, Sequence(1));
    }
    // Finding an existing row does not use up an id.
    let next = SinkShard { shard: "table/1".into(), ..shard(1) };
    drop(schema.trial(&next).await.unwrap());
    let rows = schema.query("SELECT id, uid FROM tidegate_checkpoint ORDER BY id");
    assert_eq!(rows, "1|c/1\n2|c/1");
    // Another export of the same name is refused, even with another shard name.
    let other = SinkShard { uid: "c/2".into(), shard: "cluster".into(), ..shard(1) };
    let error = schema.trial(&other).await.map(drop).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config);
    assert!(error.to_string().contains("DELETE FROM"), "{error}");
}

#[tokio::test]
async fn only_one_of_two_exports_without_deliveries_can_write() {
    let fixture = Fixture::new().await;
    let schema = fixture.schema("");
    let mut one = schema.trial(&shard(1)).await.unwrap();
    let other = SinkShard { uid: "c/2".into(), shard: "cluster".into(), ..shard(1) };
    let mut two = schema.trial(&other).await.unwrap();
    let late = put(&mut one, &changes(1, &[("a", Some("1"))])).await;
    assert_refused(late, ErrorKind::Unknown, &["reopen the postgres sink"]);
    put(&mut two, &changes(1, &[("b", Some("1"))])).await.unwrap();
    let late = schema.trial(&shard(1)).await.map(drop).unwrap_err();
    assert_eq!(late.kind(), ErrorKind::Config, "{late}");
    assert_eq!(schema.query("SELECT key FROM items"), "b");
}

#[tokio::test]
async fn an_unresponsive_host_does_not_block_the_next_one() {
    let fixture = Fixture::new().await;
    let unresponsive = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let schema = fixture.schema("connect-timeout-ms = 100");
    let ports = [unresponsive.local_addr().unwrap().port(), fixture.server.port()];
    let hosts = ports.map(|port| format!("127.0.0.1:{port}")).join(",");
    let url = fixture.server.url().replace(&format!("127.0.0.1:{}", ports[1]), &hosts);
    assert!(url.contains(','), "{url}");
    let mut opened = open(&schema.config(&url), &shard(1)).await.unwrap();
    put(&mut opened, &changes(1, &[("a", Some("1"))])).await.unwrap();
    assert_eq!(schema.query("SELECT key FROM items"), "a");
}

/// Waits until `done` returns true; fails after a minute.
async fn wait_until(done: impl Fn() -> bool) {
    for _ in 0..1200 {
        if done() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("the condition was not met");
}

#[tokio::test]
async fn a_server_must_have_a_trusted_certificate() {
    let server = Postgres::start_tls().await;
    let config = |rest: &str| {
        let text = format!("url = \"{}\"\n{rest}", server.url());
        parse::<PostgresConfig>("[[sink]]", toml::from_str(&text).unwrap()).unwrap()
    };
    let trusted = config(&format!("ca-file = {:?}", server.authority()));
    let mut opened = open(&trusted, &shard(1)).await.unwrap();
    put(&mut opened, &changes(1, &[("a", Some("1"))])).await.unwrap();
    let encrypted = "SELECT ssl FROM pg_stat_ssl JOIN tidegate_checkpoint ON pid = backend";
    assert_eq!(server.query(encrypted), "t");
    assert_refused(open(&config(""), &shard(1)).await, ErrorKind::Unavailable, &["UnknownIssuer"]);
    let named = server.url().replace("127.0.0.1", "localhost");
    let text = format!("url = \"{named}\"\nca-file = {:?}", server.authority());
    let elsewhere: PostgresConfig = parse("[[sink]]", toml::from_str(&text).unwrap()).unwrap();
    assert_refused(open(&elsewhere, &shard(1)).await, ErrorKind::Unavailable, &["certificate"]);
}

#[tokio::test]
async fn a_role_can_log_in_with_a_certificate() {
    let server = Postgres::start_tls().await;
    let ca = server.authority();
    let folder = ca.parent().unwrap();
    let read = |name| std::fs::read_to_string(folder.join(name)).unwrap();
    let authority = Authority::open(&read("ca.crt"), &read("ca.key")).unwrap();
    let role = Subject::Client { name: "postgres".to_owned(), role: None };
    let own = tempfile::tempdir().unwrap();
    authority.issue(&role).unwrap().save(authority.certificate(), own.path()).unwrap();
    server.query("ALTER SYSTEM SET ssl_ca_file = '../ca.crt'");
    let rules = "hostssl all all 127.0.0.1/32 cert\nhostnossl all all 127.0.0.1/32 trust\n";
    std::fs::write(folder.join("data/pg_hba.conf"), rules).unwrap();
    server.query("SELECT pg_reload_conf()");

    let url = server.url().replace("127.0.0.1", "localhost");
    let config = |rest: &str| {
        let text =
            format!("url = \"{url}\"\nca-file = {ca:?}\nserver-name = \"127.0.0.1\"\n{rest}");
        parse::<PostgresConfig>("[[sink]]", toml::from_str(&text).unwrap()).unwrap()
    };
    let (certificate, key) = (own.path().join(Files::CERTIFICATE), own.path().join(Files::KEY));
    let with = config(&format!("certificate-file = {certificate:?}\nkey-file = {key:?}"));
    let mut opened = open(&with, &shard(1)).await.unwrap();
    put(&mut opened, &changes(1, &[("a", Some("1"))])).await.unwrap();
    let refused = open(&config(""), &shard(1)).await;
    assert_refused(refused, ErrorKind::Config, &["requires a valid client certificate"]);
}
