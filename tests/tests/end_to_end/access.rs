//! Who may call a secured cluster, and how a cluster becomes one.

use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use tidegate_proto::v1::Role;
use tidegate_tests::cluster::{Cluster, binary, cluster_lock};

use crate::stage::{assert_refused, run_ok};
use crate::tokens::{expired_token, token};

const FEED: &str =
    "name = \"NAME\"\n[source]\nkind = \"datagen\"\nshards = 1\nrate-per-second = 100\n";

/// A caller with its own credentials.
struct Caller<'a> {
    cluster: &'a Cluster,
    tls: &'a Path,
    token: &'a str,
}

impl Caller<'_> {
    fn run(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new(binary("tidegate"));
        command.args(["--endpoint", &self.cluster.endpoints()]).args(arguments);
        command.env("TIDEGATE_TLS", self.tls).env("TIDEGATE_TOKEN", self.token);
        command.output().unwrap()
    }

    fn succeeds(&self, arguments: &[&str]) {
        let output = self.run(arguments);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }

    /// Runs a command that is refused for a reason with these words.
    fn is_refused(&self, arguments: &[&str], words: &str) {
        let output = self.run(arguments);
        let reason = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(3), "{reason}");
        assert!(reason.contains(words), "{reason}");
    }
}

/// The last file that was applied is that of the export `other`.
fn rows_are_for_readers(operator: &Caller<'_>, reader_of_orders: &Caller<'_>) {
    let file = operator.cluster.folder().join("export.toml");
    let trial = ["transform", "try", "-f", file.to_str().unwrap()];
    operator.succeeds(&["dlq", "list", "other"]);
    let others: [&[&str]; 3] =
        [&["dlq", "show", "other", "1"], &["dlq", "export", "other"], &["trace", "other", "k"]];
    for command in others.into_iter().chain([&trial[..]]) {
        operator.is_refused(command, "may not read the feed");
    }
    reader_of_orders.succeeds(&["dlq", "export", "orders"]);
    reader_of_orders.is_refused(&["dlq", "export", "other"], "may not read the feed");
}

/// Three nodes that were invited. Each kind of caller may do what it was given, and nothing else; a
/// revoked token ends its feed.
#[tokio::test(flavor = "multi_thread")]
async fn callers_may_do_what_they_were_given() {
    let _lock = cluster_lock().await;
    let cluster = Cluster::start_secured(3).await;
    for name in ["orders", "other"] {
        cluster.apply(&FEED.replace("NAME", name));
    }
    cluster.until("there are changes", |it| it.captured("orders") > 0).await;
    let certificates = cluster.certificates();
    let ca = certificates.folder().join("ca.crt");
    let tail = ["feed", "tail", "orders", "--from", "earliest", "--until-now"];

    let nobody = Caller { cluster: &cluster, tls: &ca, token: "" };
    nobody.is_refused(&["status"], "needs to know who calls");
    nobody.is_refused(&tail, "needs to know who calls");
    let reader = token(&cluster, &["reader", "--export", "orders"]);
    let reader = Caller { cluster: &cluster, tls: &ca, token: &reader };
    reader.succeeds(&tail);
    reader.is_refused(&["feed", "tail", "other"], "may not read the feed");
    reader.is_refused(&["status"], "needs the role viewer");

    let viewer = certificates.client("viewer", &["--role", "viewer"]);
    let viewer = Caller { cluster: &cluster, tls: &viewer, token: "" };
    viewer.succeeds(&["status"]);
    viewer.is_refused(&["export", "pause", "orders"], "needs the role operator");
    viewer.is_refused(&tail, "may not read the feed");
    let stranger = certificates.client("stranger", &[]);
    let stranger = Caller { cluster: &cluster, tls: &stranger, token: "" };
    stranger.is_refused(&["status"], "access grant stranger --role viewer");
    run_ok(&cluster, &["access", "grant", "stranger", "--role", "operator"]);
    stranger.succeeds(&["export", "pause", "other"]);
    stranger.is_refused(&["access", "list"], "needs the role admin");
    rows_are_for_readers(&stranger, &reader);
    run_ok(&cluster, &["access", "revoke", "stranger"]);
    stranger.is_refused(&["status"], "was revoked");
    run_ok(&cluster, &["access", "revoke", "viewer"]);
    viewer.is_refused(&["status"], "was revoked");

    let expired = expired_token(&cluster, Role::Viewer).await;
    Caller { token: &expired, ..reader }.is_refused(&["status"], "has expired");
    let mut following = Command::new(binary("tidegate"));
    following.args(["--endpoint", &cluster.endpoints(), "feed", "tail", "orders"]);
    following.env("TIDEGATE_TLS", &ca).env("TIDEGATE_TOKEN", reader.token);
    let following = tokio::task::spawn_blocking(move || following.output().unwrap());
    tokio::time::sleep(Duration::from_secs(1)).await;
    run_ok(&cluster, &["access", "revoke", "--token", "reader"]);
    let ended = tokio::time::timeout(Duration::from_secs(10), following).await.unwrap().unwrap();
    assert!(String::from_utf8_lossy(&ended.stderr).contains("revoked"), "{ended:?}");

    run_ok(&cluster, &["audit", "verify"]);
    let trail = cluster.json(&["audit", "list", "--last", "100"]);
    let entries = trail["entries"].as_array().unwrap();
    let by = |act: &str| {
        let entry = entries.iter().find(|entry| entry["act"] == act);
        entry.map(|entry| entry["name"].as_str().unwrap().to_owned())
    };
    assert_eq!(by("access grant stranger --role operator").as_deref(), Some("tests"), "{trail}");
    assert_eq!(by("export pause other").as_deref(), Some("stranger"), "{trail}");
    assert_eq!(by("call Admin/SetExportState").as_deref(), Some("viewer"), "{trail}");
}

/// Three nodes of plain text get certificates one by one, while an export runs. Then plain text is
/// refused, and once access is required, so is everybody without a credential.
#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_becomes_encrypted_by_a_rolling_restart() {
    let _lock = cluster_lock().await;
    let mut cluster = Cluster::start(3).await;
    cluster.apply(&FEED.replace("NAME", "orders"));
    let create = ["token", "create", "early", "--role", "admin"];
    assert_refused(&cluster.cli(&create), 3, &["not encrypted"]);
    assert_refused(&cluster.cli(&["access", "require", "--yes"]), 3, &["restart all nodes"]);
    cluster.certify();
    for number in 0..3 {
        let before = cluster.captured("orders");
        cluster.signal(number, "TERM");
        assert!(cluster.wait_for_exit(number).await.success());
        cluster.start_node(number);
        if number == 2 {
            cluster.expect_encryption();
        }
        cluster.until("all are up", |it| it.up() == 3).await;
        cluster.until("changes are captured", |it| it.captured("orders") > before).await;
    }
    let plain = cluster.endpoints().replace("https", "http");
    let refused = |arguments: &[&str]| {
        let mut command = Command::new(binary("tidegate"));
        command.args(["--endpoint", &plain]).args(arguments).env_remove("TIDEGATE_TLS");
        String::from_utf8(command.output().unwrap().stderr).unwrap()
    };
    cluster.until("plain text is refused", |_| refused(&["status"]).contains("use https")).await;

    let ca = cluster.certificates().folder().join("ca.crt");
    let anonymous = Caller { cluster: &cluster, tls: &ca, token: "" };
    anonymous.succeeds(&["status"]);
    anonymous.is_refused(&["access", "require", "--yes"], "as an admin");
    let seen = cluster.json(&["access", "list"]);
    assert_eq!(
        (&seen["required"], seen["anonymous"].as_array().unwrap().is_empty()),
        (&false.into(), false)
    );
    run_ok(&cluster, &["access", "require", "--yes"]);
    cluster
        .until("the node has applied that", |_| !anonymous.run(&["status"]).status.success())
        .await;
    anonymous.is_refused(&["status"], "needs to know who calls");
    assert!(cluster.gaps("orders").is_empty());
}
