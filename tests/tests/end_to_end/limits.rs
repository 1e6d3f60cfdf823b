//! What callers may ask of a node is bounded, refused with the reason, and counted.

use std::net::Ipv4Addr;
use std::time::Duration;

use futures::future::join_all;
use tidegate_proto::v1::PlanRequest;
use tidegate_tests::cluster::{Cluster, binaries, cluster_lock};
use tidegate_tests::setup::Setup;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;

use crate::credential::Credential;
use crate::stage::run_ok;
use crate::tokens::token;

const STATUS: &str = "/tidegate.v1.Admin/Status";

/// Connects from another address than the rest of the test, and sends `bytes`.
async fn begin(address: &str, bytes: &[u8]) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((Ipv4Addr::new(127, 0, 0, 2), 0).into()).unwrap();
    let mut stream = socket.connect(address.parse().unwrap()).await.unwrap();
    stream.write_all(bytes).await.unwrap();
    stream
}

/// What the node sends until it ends the connection.
async fn until_closed(mut stream: TcpStream) -> String {
    let mut answer = Vec::new();
    let read = timeout(Duration::from_secs(60), stream.read_to_end(&mut answer)).await;
    // A reset ends it, too.
    drop(read.expect("the node ends the connection"));
    String::from_utf8_lossy(&answer).into_owned()
}

/// The value of a counter of refusals on a page of metrics.
fn refused(page: &str, what: &str, reason: &str) -> u64 {
    let name = format!("tidegate_refused_{what}_total{{reason=\"{reason}\"}} ");
    page.lines().find_map(|line| line.strip_prefix(&name)?.parse().ok()).unwrap_or(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_that_say_too_little_lose_their_connections_and_keep_nobody_out() {
    let _lock = cluster_lock().await;
    let setup = Setup::on_loopback();
    let (address, metrics) = (setup.address.clone(), setup.metrics.clone());
    let settings = "[limits]\nconnections-per-address = 64\nhandshake-s = 4\n";
    let cluster = Cluster::start_with(&binaries(), vec![setup], settings).await;
    let mut idle = vec![begin(&address, b"PRI *").await, begin(&metrics, b"GET /liv").await];
    for _ in 0..70 {
        idle.push(begin(&address, b"").await);
    }
    run_ok(&cluster, &["status"]);
    join_all(idle.into_iter().map(until_closed)).await;

    // A scraper sends its own token to everybody.
    let get = |token: &str| {
        format!("GET /metrics HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer {token}\r\n\r\n")
    };
    let page = until_closed(begin(&metrics, get("its-own").as_bytes()).await).await;
    assert_eq!(refused(&page, "connections", "limit"), 7, "{page}");
    assert_eq!(refused(&page, "connections", "silent"), 65, "{page}");
    let page = until_closed(begin(&metrics, get("tgt_00").as_bytes()).await).await;
    assert!(page.contains("must not be sent without encryption"), "{page}");
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_logins_and_messages_beyond_their_limits_are_refused() {
    let _lock = cluster_lock().await;
    let setup = Setup::on_loopback();
    let (address, metrics) = (setup.address.clone(), setup.metrics.clone());
    let settings = "[limits]\ncalls-per-second = 20\nfailed-logins-per-minute = 2\n";
    let cluster = Cluster::start_secured_with(&binaries(), vec![setup], settings).await;
    let with = |token| Credential::token(cluster.certificates(), token);
    let [busy, calm] =
        ["busy", "calm"].map(|name| with(token(&cluster, &[name, "--role", "operator"])));

    let answers = join_all((0..200).map(|_| busy.call(&address, STATUS, ()))).await;
    let refusals: Vec<_> = answers.into_iter().filter_map(Result::err).collect();
    assert!((1..=180).contains(&refusals.len()), "{}", refusals.len());
    assert!(refusals.iter().all(|it| it.message().contains("20 calls per second")), "{refusals:?}");
    calm.call(&address, STATUS, ()).await.unwrap();

    // Wrong tokens count wherever they are tried.
    for path in [STATUS, "/tidegate.v1.Raft/Join"] {
        with("tgt_00".to_owned()).call(&address, path, ()).await.unwrap_err();
    }
    let refusal = with("tgt_00".to_owned()).call(&address, STATUS, ()).await.unwrap_err();
    assert!(refusal.message().contains("too many wrong tokens"), "{refusal}");

    for (path, bytes) in
        [("/tidegate.v1.Admin/Plan", 5 << 20), ("/grpc.health.v1.Health/Check", 2000)]
    {
        let refusal = calm.call(&address, path, PlanRequest { spec: " ".repeat(bytes) }).await;
        assert!(refusal.unwrap_err().message().contains("too large"));
    }
    let (_, page) = calm.get(&metrics, "/metrics");
    assert!(refused(&page, "calls", "limit") > refusals.len() as u64, "{page}");
    assert_eq!(refused(&page, "calls", "message size"), 2, "{page}");
}
