//! Whom the nodes of a secured cluster take for one of them, while its members change.

use std::process::Stdio;

use serde_json::Value;
use tidegate_tests::cluster::{Cluster, binaries, cli, cluster_lock};
use tidegate_tests::setup::Setup;

use crate::credential::{Credential, is_refusal};
use crate::members::voters;
use crate::stage::{assert_refused, run_ok};

const CONSENSUS: [&str; 5] = ["AppendEntries", "Vote", "PreVote", "InstallSnapshot", "Ping"];

/// A field of the node `name`, as the node with the number `by` lists it.
fn listed(cluster: &Cluster, by: usize, name: &str, field: &str) -> Value {
    let endpoint = format!("https://{}", cluster.addresses()[by]);
    let output = cli(&endpoint, &["node", "list"], Stdio::null());
    let list: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let node = list["nodes"].as_array().into_iter().flatten().find(|node| node["name"] == name);
    node.map(|node| node[field].clone()).unwrap_or_default()
}

/// While a node is away, another joins and takes over from the leader, which is removed. The node that
/// was away follows the leader that it has never seen. But neither the removed one nor a stranger gets
/// in, even when there is no leader.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_follows_a_leader_that_others_know_and_nobody_else() {
    let _lock = cluster_lock().await;
    let mut setups: Vec<_> = (0..4).map(|_| Setup::on_loopback()).collect();
    for setup in &mut setups[1..] {
        setup.flags.push("--learner".to_owned());
    }
    let mut cluster = Cluster::start_secured_with(&binaries(), setups, "").await;
    cluster.kill(1).await;
    cluster.kill(3).await;
    *cluster.setup(3) = Setup { data: Some(cluster.folder().join("late")), ..Setup::on_loopback() };
    cluster.start_as(3, "late");
    cluster.until("the new node votes", |it| voters(it) == 2).await;

    assert_refused(&cluster.cli(&["access", "revoke", "node0"]), 3, &["node remove node0"]);
    run_ok(&cluster, &["node", "cordon", "node0"]);
    run_ok(&cluster, &["--yes", "node", "remove", "node0"]);
    cluster.until("the new node leads", |it| listed(it, 2, "late", "role") == "leader").await;
    let is_told = |it: &Cluster| it.log(0).contains("was removed from its cluster");
    cluster.until("the removed node says so", is_told).await;
    cluster.kill(0).await;
    cluster.start_node(1);
    cluster.until("the node is back", |it| listed(it, 3, "node1", "state") == "up").await;

    cluster.kill(3).await;
    let (address, metrics) = (cluster.addresses()[2].clone(), cluster.setup(2).metrics.clone());
    let of = |name| Credential::certificate(cluster.certificates().node(name, "127.0.0.1"));
    cluster.until("the lease has ended", |_| of("late").get(&metrics, "/readyz").0 == 503).await;
    for (name, is_member) in [("late", true), ("node0", false), ("stranger", false)] {
        for method in CONSENSUS {
            let outcome = of(name).call(&address, &format!("/tidegate.v1.Raft/{method}"), ()).await;
            assert_ne!(outcome.as_ref().is_err_and(is_refusal), is_member, "{name}: {outcome:?}");
        }
    }
}

/// An empty state does not say that access is required, which must not let anybody in.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_has_not_received_the_state_lets_no_stranger_in() {
    let _lock = cluster_lock().await;
    let mut cluster = Cluster::start_secured(2).await;
    cluster.kill(0).await;
    cluster.kill(1).await;
    std::fs::remove_dir_all(cluster.data(1).join("raft")).unwrap();
    cluster.start_node(1);
    let (address, metrics) = (cluster.addresses()[1].clone(), cluster.setup(1).metrics.clone());
    let nobody = Credential::token(cluster.certificates(), String::new());
    cluster.until("it is alive", |_| nobody.get(&metrics, "/livez").0 == 200).await;
    assert_eq!(nobody.get(&metrics, "/metrics").0, 503);
    for path in ["/tidegate.v1.Admin/Status", "/tidegate.v1.Admin/CreateToken"] {
        let refusal = nobody.call(&address, path, ()).await.unwrap_err();
        assert!(refusal.message().contains("who may call"), "{refusal}");
    }
    let admin = Credential::certificate(cluster.certificates().folder().join("tests"));
    admin.call(&address, "/tidegate.v1.Admin/Status", ()).await.unwrap();
}
