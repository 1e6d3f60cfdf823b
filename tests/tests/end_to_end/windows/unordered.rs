//! Sources without one order: a window is what was captured by its cut.

use std::sync::atomic::AtomicBool;
use std::time::Duration;

use aws_sdk_dynamodb::types::{AttributeValue, Put, TransactWriteItem};
use serde_json::Value;
use tidegate_tests::cluster::{Cluster, cluster_lock};
use tidegate_tests::dynamodb_local::DynamoDbLocal;
use tidegate_tests::ports::free_address;
use tidegate_tests::redis_server::RedisServer;
use tidegate_tests::world::{Proxy, ProxyMode};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, watch};

use super::bank::beside;
use super::ledger::{Accounts, Ledger, SUM, sum};
use super::{EXPORT, count, cut, folder_sink, list, number, published, spec, targets};
use crate::dynamodb::{TABLE, client, make_table};

type Hold = watch::Receiver<Option<String>>;

fn accounts_at(cluster: &Cluster, entry: &Value) -> Accounts {
    targets::jsonl(&cluster.folder().join("files")).remove(&number(entry)).unwrap()
}

/// What holds, under load and through a failover: each key has a value that it had by the cut, none
/// goes back, and a window that is cut when capture has caught up equals the source.
async fn assert_promises(
    cluster: &mut Cluster,
    source: &str,
    ledger: &mut Ledger,
    commit: &(impl AsyncFn(&Accounts) -> Option<u64> + Sync),
) {
    let (stop, sink) = (AtomicBool::new(false), folder_sink(cluster, "files", "jsonl"));
    ledger.transfer(commit).await;
    cluster.apply(&spec(source, Some("every = '1s'"), &sink));
    let disturb = async {
        cluster
            .until("there are windows", |it| published(it, 1) >= 4 && it.has_copies(EXPORT))
            .await;
        let (reader, before) = (cluster.busiest(EXPORT), published(cluster, 1));
        cluster.kill(reader).await;
        cluster.until("windows go on", |it| published(it, 1) >= before + 4).await;
    };
    beside(async || ledger.run(commit, &stop).await, disturb, &stop);
    cluster.until("a window has all", |it| accounts_at(it, &cut(it)) == *ledger.now()).await;
    cluster.apply(&spec(source, Some(""), &sink));
    let (last, mut before) = (number(&cut(cluster)), Accounts::new());
    let seen = targets::jsonl(&cluster.folder().join("files"));
    for entry in list(cluster).iter().filter(|it| number(it) <= last) {
        assert_eq!(entry["window"]["order"], Value::Null);
        for (key, account) in &seen[&number(entry)] {
            let transfer = &ledger.transfers[account.transfer];
            assert_eq!(transfer.writes[key], *account);
            assert!(
                Some(transfer.began_ms) <= entry["window"]["at_ms"].as_i64(),
                "{transfer:?} in {entry}"
            );
            assert!(
                before
                    .insert(key.clone(), *account)
                    .is_none_or(|it| it.transfer <= account.transfer)
            );
        }
    }
}

/// Forwards to Redis. While `hold` has a text, Redis' answers stop where that begins.
async fn relay(listener: TcpListener, server: u16, hold: Hold) {
    while let Ok((node, _)) = listener.accept().await {
        let (mut from_node, to_node) = node.into_split();
        let (from_redis, mut to_redis) =
            TcpStream::connect(("127.0.0.1", server)).await.unwrap().into_split();
        tokio::spawn(async move { tokio::io::copy(&mut from_node, &mut to_redis).await });
        tokio::spawn(answer(from_redis, to_node, hold.clone()));
    }
}

async fn answer(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    mut hold: Hold,
) -> std::io::Result<()> {
    let mut buffer = vec![0; 1 << 16];
    while let length @ 1.. = from.read(&mut buffer).await? {
        let (text, bytes) = (hold.borrow().clone(), &buffer[..length]);
        let at =
            text.and_then(|text| bytes.windows(text.len()).position(|it| it == text.as_bytes()));
        let (head, tail) = bytes.split_at(at.unwrap_or(length));
        to.write_all(head).await?;
        drop(hold.wait_for(|it| it.is_none() || tail.is_empty()).await);
        to.write_all(tail).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_window_of_redis_has_nothing_later_but_may_part_a_transaction() {
    let _lock = cluster_lock().await;
    let (server, mut cluster) = tokio::join!(RedisServer::start(&[]), Cluster::start(3));
    let (address, (hold, held)) = (free_address(), watch::channel(None));
    tokio::spawn(relay(TcpListener::bind(&address).await.unwrap(), server.port(), held));
    let (client, parts) = (Mutex::new(server.client().await), std::sync::OnceLock::new());
    let commit = async |writes: &Accounts| {
        let mut client = client.lock().await;
        hold.send_replace(parts.get().and(writes.keys().nth(1).cloned()));
        client.say("MULTI").await;
        for (key, account) in writes {
            client.call(&[b"SET", key.as_bytes(), account.json().as_bytes()]).await;
        }
        client.say("EXEC").await;
        None
    };
    let (mut ledger, source) =
        (Ledger::default(), format!("kind = 'redis'\nendpoint = 'redis://{address}'"));
    assert_promises(&mut cluster, &source, &mut ledger, &commit).await;

    let before = cluster.captured(EXPORT);
    parts.set(()).unwrap();
    ledger.transfer(&commit).await;
    cluster.until("its first write is captured", |it| it.captured(EXPORT) > before).await;
    assert_ne!(sum(&accounts_at(&cluster, &cut(&cluster))), SUM);
    hold.send_replace(None);
    cluster
        .until("a later window has the rest", |it| accounts_at(it, &cut(it)) == *ledger.now())
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_window_of_dynamodb_has_nothing_later_but_may_lack_earlier_changes() {
    let _lock = cluster_lock().await;
    let (server, mut cluster) = tokio::join!(DynamoDbLocal::start(), Cluster::start(3));
    let (client, address) = (client(server.endpoint()), free_address());
    let behind = server.endpoint().trim_start_matches("http://").parse().unwrap();
    let link = Proxy::start(address.parse().unwrap(), behind).await.unwrap();
    make_table(&client).await;
    let commit = async |writes: &Accounts| {
        let puts = Vec::from_iter(writes.iter().map(|(key, account)| {
            let put = Put::builder().table_name(TABLE).item("pk", AttributeValue::S(key.clone()));
            let numbers = [
                ("sk", "0".to_owned()),
                ("balance", account.balance.to_string()),
                ("transfer", account.transfer.to_string()),
            ];
            let put = numbers
                .into_iter()
                .fold(put, |put, (name, it)| put.item(name, AttributeValue::N(it)));
            TransactWriteItem::builder().put(put.build().unwrap()).build()
        }));
        for some in puts.chunks(100) {
            client
                .transact_write_items()
                .set_transact_items(Some(some.to_vec()))
                .send()
                .await
                .unwrap();
        }
        None
    };
    let source = format!(
        "kind = 'dynamodb'\ntable = '{TABLE}'\nregion = 'us-east-1'\nendpoint = 'http://{address}'\n\
         access-key = 'local'\nsecret-key = 'local'"
    );
    let mut ledger = Ledger::default();
    assert_promises(&mut cluster, &source, &mut ledger, &commit).await;

    let (before, last) = (ledger.now().clone(), published(&cluster, 1));
    link.set(ProxyMode::Gone);
    ledger.transfer(&commit).await;
    let mend = async || {
        tokio::time::sleep(Duration::from_secs(5)).await;
        link.set(ProxyMode::Normal);
    };
    let lacks_it = async { assert!(accounts_at(&cluster, &cut(&cluster)) == before) };
    beside(mend, lacks_it, &AtomicBool::default());
    cluster.until("a later window has it", |it| accounts_at(it, &cut(it)) == *ledger.now()).await;
    let late: u64 =
        list(&cluster).iter().filter(|it| number(it) > last).map(|it| count(it, "late")).sum();
    assert_eq!(late, ledger.transfers.last().unwrap().writes.len() as u64);
}
