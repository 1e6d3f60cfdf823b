//! Secrets are planted wherever one is taken. Then every output, page, log and file of the run is
//! searched for them, and a crash must leave no memory on the disk.

use std::collections::BTreeMap;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::Command;

use serde_json::json;
use tidegate_tests::cluster::{Cluster, binaries, cluster_lock};
use tidegate_tests::dynamodb_local::DynamoDbLocal;
use tidegate_tests::jwt::JwtIssuer;
use tidegate_tests::postgres::Postgres;
use tidegate_tests::redis_server::RedisServer;
use tidegate_tests::setup::Setup;

use crate::credential::Credential;
use crate::dynamodb::{TABLE, client, make_table};

const BY_ENVIRONMENT: &str = "canary-in-the-environment";
const BY_FILE: &str = "canary-in-a-file";
const WRONG: &str = "canary-that-is-wrong";
const IN_PLAIN_TEXT: &str = "canary-in-plain-text";

/// Files that have to contain secrets, by the end of their path.
const HOLDERS: [&str; 3] = [".key", "password.txt", "redis.conf"];

/// The secrets of a run by name, and everything that was printed.
#[derive(Default)]
struct Search {
    secrets: BTreeMap<&'static str, String>,
    outputs: Vec<(String, Vec<u8>)>,
}

impl Search {
    fn plant(&mut self, name: &'static str, secret: &str) {
        self.secrets.insert(name, secret.to_owned());
    }

    /// Runs a command, whose output is searched.
    fn run(&mut self, cluster: &Cluster, arguments: &[&str]) {
        let output = cluster.cli(arguments);
        self.outputs.push((arguments.join(" "), [output.stdout, output.stderr].concat()));
    }

    fn add_files(&mut self, folder: &Path) {
        for entry in std::fs::read_dir(folder).unwrap().map(Result::unwrap) {
            let (path, kind) = (entry.path(), entry.file_type().unwrap());
            let name = path.to_string_lossy().into_owned();
            if kind.is_dir() {
                self.add_files(&path);
            } else if kind.is_file() && !HOLDERS.iter().any(|end| name.ends_with(end)) {
                self.outputs.push((name, std::fs::read(&path).unwrap()));
            }
        }
    }

    /// Where each secret was found.
    fn found(&self) -> Vec<String> {
        let places = |secret: &str| {
            let secret = secret.as_bytes().to_vec();
            let has = move |text: &[u8]| text.windows(secret.len()).any(|part| part == secret);
            self.outputs.iter().filter(move |(_, text)| has(text)).map(|(place, _)| place)
        };
        let all = self.secrets.iter();
        all.flat_map(|(name, secret)| places(secret).map(move |at| format!("{name} in {at}")))
            .collect()
    }
}

fn export(name: &str, server: &RedisServer, password: &str) -> String {
    let endpoint = server.endpoint();
    format!(
        "name = \"{name}\"\n[source]\nkind = \"redis\"\nendpoint = \"{endpoint}\"\n\
         password = \"{password}\"\n"
    )
}

/// Every other setting that takes a secret: those that work, and those that are malformed or refused.
async fn use_other_stores(search: &mut Search, cluster: &Cluster) {
    let (table, database) = tokio::join!(DynamoDbLocal::start(), Postgres::start(&[]));
    let (endpoint, port) = (table.endpoint(), database.port());
    make_table(&client(endpoint)).await;
    let secret = "${env:WRONG_PASSWORD}";
    let postgres = |keys: String| format!("kind = 'postgres'\ntls = false\n{keys}");
    // That server has no buckets.
    let lake = |keys: &str| {
        format!(
            "kind = 'lake'\nendpoint = '{endpoint}'\nallow-http = true\nsecret-key = '{secret}'\n{keys}"
        )
    };
    let sinks = [
        postgres(format!("url = 'postgres://postgres:{secret}@127.0.0.1:{port}/postgres'")),
        postgres(format!("url = 'postgres://nobody:{secret}@127.0.0.1:{port}/postgres'")),
        postgres(format!("url = 'postgres://postgres:{secret}@127.0.0.1:no-port/postgres'")),
        postgres(format!("url = '{secret}'")),
        postgres(format!(
            "host = '127.0.0.1'\nport = {port}\ndatabase = 'none'\nuser = 'postgres'\npassword = '{secret}'"
        )),
        lake("path = 's3://lake'\naccess-key = 'local'"),
        lake("path = 'gs://lake'"),
        lake("path = 'az://lake@account'"),
        format!(
            "kind = 'kafka'\nbrokers = '127.0.0.1:{port}'\nconnect-timeout-ms = 200\n\
             user = 'a'\npassword = '{secret}'\nproperties.ssl.key.password = '{secret}'"
        ),
    ];
    let mut spec = format!(
        "name = 'stores'\n[source]\nkind = 'dynamodb'\ntable = '{TABLE}'\nregion = 'us-east-1'\n\
         endpoint = '{endpoint}'\naccess-key = 'local'\nsecret-key = '{secret}'\n"
    );
    for (number, sink) in sinks.iter().enumerate() {
        spec += &format!("[[sink]]\nname = 'sink{number}'\n{sink}\n");
    }
    cluster.apply(&spec);
    let has_failed = |it: &Cluster| !it.cli(&["status", "--check"]).status.success();
    cluster.until("sinks have failed", has_failed).await;
    for command in [
        &["doctor", "stores"][..],
        &["status"],
        &["export", "show", "stores"],
        &["export", "delete", "stores", "--yes"],
    ] {
        search.run(cluster, command);
    }
}

/// Tokens of every kind are created and used, also in places where they do not belong.
fn use_tokens(search: &mut Search, cluster: &Cluster) {
    let created = cluster.json(&["token", "create", "ci", "--role", "operator"]);
    let token = created["token"].as_str().unwrap();
    search.plant("token", &token["tgt_".len()..]);
    search.run(cluster, &["token", "revoke", token]);
    search.run(cluster, &["access", "grant", token, "--role", "viewer"]);
    let authority = cluster.certificates().folder().to_string_lossy().into_owned();
    let invited = cluster.json(&["node", "invite", "later", "127.0.0.1", "--dir", &authority]);
    search.plant("invitation", invited["invitation"].as_str().unwrap());
    let jwt = JwtIssuer::new("1").sign(&json!({"sub": "sam"}));
    search.plant("JWT", jwt.rsplit('.').next().unwrap());
    for (name, value) in [("TIDEGATE_TOKEN", token), ("TIDEGATE_TOKEN", &jwt)] {
        let mut command = Command::new(binaries().join("tidegate"));
        command.args(["--endpoint", &cluster.endpoints(), "status"]).env(name, value);
        let output = command.env("TIDEGATE_TLS", format!("{authority}/ca.crt")).output().unwrap();
        search.outputs.push(("status".to_owned(), [output.stdout, output.stderr].concat()));
    }
}

/// Reads the node's pages with its own certificate, whose key is a secret, too.
fn use_certificate(search: &mut Search, cluster: &mut Cluster) {
    let folder = cluster.certificates().folder().join("node0");
    let key = std::fs::read_to_string(folder.join("tls.key")).unwrap();
    search.plant("private key", key.lines().nth(1).unwrap());
    let node = Credential::certificate(folder);
    for path in ["/metrics", "/readyz"] {
        let (_, page) = node.get(&cluster.setup(0).metrics, path);
        search.outputs.push((path.to_owned(), page.into_bytes()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_secret_leaves_its_place() {
    let _lock = cluster_lock().await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("password.txt");
    std::fs::write(&file, BY_FILE).unwrap();
    let prefix = ["prlimit", "--core=1000000000"].map(str::to_owned).into();
    let mut setup = Setup { prefix, ..Setup::on_loopback() };
    setup.environment.push(("REDIS_PASSWORD".to_owned(), BY_ENVIRONMENT.into()));
    setup.environment.push(("WRONG_PASSWORD".to_owned(), WRONG.into()));
    setup.environment.push(("RUST_LOG".to_owned(), "debug".into()));
    let mut cluster = Cluster::start_secured_with(&binaries(), vec![setup], "").await;
    let mut search = Search::default();
    for (name, secret) in
        [("environment", BY_ENVIRONMENT), ("file", BY_FILE), ("wrong password", WRONG)]
    {
        search.plant(name, secret);
    }
    use_other_stores(&mut search, &cluster).await;
    let one = RedisServer::start(&["--requirepass", BY_ENVIRONMENT]).await;
    let two = RedisServer::start(&["--requirepass", BY_FILE]).await;
    cluster.apply(&export("one", &one, "${env:REDIS_PASSWORD}"));
    cluster.apply(&export("two", &two, &format!("${{file:{}}}", file.display())));
    for server in [&one, &two] {
        let mut client = server.client().await;
        let password = if std::ptr::eq(server, &one) { BY_ENVIRONMENT } else { BY_FILE };
        client.say(&format!("AUTH {password}")).await;
        client.say("SET key 1").await;
    }
    for export in ["one", "two"] {
        cluster.until("the right passwords are used", |it| it.captured(export) > 0).await;
    }
    drop(cluster.try_apply(&export("three", &one, "${env:WRONG_PASSWORD}"), &["--yes", "--force"]));
    use_tokens(&mut search, &cluster);
    for command in [
        &["status"][..],
        &["doctor"],
        &["export", "list"],
        &["export", "show", "one"],
        &["export", "show", "two"],
        &["access", "list"],
        &["audit", "list", "--last", "100"],
        &["shard", "list"],
        &["plan", "-f", &cluster.folder().join("export.toml").to_string_lossy()],
    ] {
        search.run(&cluster, command);
    }
    use_certificate(&mut search, &mut cluster);
    is_hidden_from_viewers(&cluster, &one);
    cluster.signal(0, "ABRT");
    let status = cluster.wait_for_exit(0).await;
    assert!(status.signal().is_some() && !status.core_dumped(), "{status:?}");
    search.add_files(cluster.folder());
    assert!(search.outputs.len() > 30 && search.secrets.len() == 7);
    assert_eq!(search.found(), [] as [String; 0]);
    // What is searched for would be found.
    search.outputs.push(("here".to_owned(), format!("x{WRONG}y").into_bytes()));
    assert_eq!(search.found(), ["wrong password in here"]);
}

/// A secret that somebody wrote into the export file itself is shown to those who may write there.
fn is_hidden_from_viewers(cluster: &Cluster, server: &RedisServer) {
    drop(cluster.try_apply(&export("plain", server, IN_PLAIN_TEXT), &["--yes", "--force"]));
    let viewer = cluster.certificates().client("viewer", &["--role", "viewer"]);
    let show = |tls: &Path| {
        let mut command = Command::new(binaries().join("tidegate"));
        command.args(["--endpoint", &cluster.endpoints(), "export", "show", "plain"]);
        String::from_utf8(command.env("TIDEGATE_TLS", tls).output().unwrap().stdout).unwrap()
    };
    assert!(show(&cluster.certificates().folder().join("tests")).contains(IN_PLAIN_TEXT));
    let shown = show(&viewer);
    assert!(shown.contains("***") && !shown.contains(IN_PLAIN_TEXT), "{shown}");
}
