//! Keeping the place in stream and snapshot, and losing it.

use super::server::SHORT_OPLOG;
use super::*;
use crate::kit::clock;

#[tokio::test]
async fn a_refused_token_is_replaced_by_its_time_on_record() {
    let server = Deployment::start(NEWEST, 1, "").await;
    let mut export = Export::start(&server.url, SHOP).await;
    let mut session = server.client.start_session().await.unwrap();
    session.start_transaction().await.unwrap();
    for (name, id) in [("a", 1), ("x", 2), ("a", 3)] {
        server.collection(name).insert_one(doc! { "_id": id }).session(&mut session).await.unwrap();
    }
    session.commit_transaction().await.unwrap();
    assert_eq!(summary(&export.next_change().await), ["insert a 1"]);
    assert_eq!(summary(&export.next_change().await), ["insert x 2"]);

    // The token's event is no longer in the stream.
    export.source = open(&server.url, &format!("{SHOP}\nexclude = ['x']")).await.unwrap();
    assert_eq!(summary(&export.changes().await.unwrap()), ["insert a 3"]);
    let [(_, token), (_, patterns)] = &export.losses[..] else { panic!("{:?}", export.losses) };
    assert!(token.detail.contains("error 280") && token.mended.is_empty(), "{token:?}");
    assert!(patterns.detail.contains("`exclude`") && patterns.mended.is_empty(), "{patterns:?}");

    // With and without splitting.
    refuse(&server.servers[0].address, 2, 260).await;
    server.collection("a").insert_one(doc! { "_id": 4 }).await.unwrap();
    assert_eq!(summary(&export.changes().await.unwrap()), ["insert a 4"]);
    assert_has(&format!("{:?}", export.losses[2]), &["error 260", "went on from its cluster time"]);
}

#[tokio::test]
async fn an_idle_stream_moves_on_and_one_that_waits_too_long_is_gone() {
    let options = format!("{SHORT_OPLOG} --setParameter minSnapshotHistoryWindowInSeconds=1");
    let server = Deployment::start(NEWEST, 1, &options).await;
    server.collection("a").insert_one(doc! { "_id": 1 }).await.unwrap();
    let mut idle = Export::start(&server.url, SHOP).await;
    let mut late = Export::start(&server.url, SHOP).await;
    let mut stream = idle.source.stream(&idle.shard, &idle.position).await.unwrap();
    let mut rows = late.source.chunk(&late.shard, 0, &[]).await.unwrap();
    let mut stalled =
        open(&server.url, SHOP).await.unwrap().stream(&late.shard, &late.position).await.unwrap();
    assert!(stream.kept_until_ms() > Some(clock::now_ms()));
    let mut out = BatchBuilder::default();
    let follow = async {
        loop {
            idle.position = stream.read(&mut out, 1, TIMEOUT).await.unwrap().position;
        }
    };
    let forget = async {
        for _ in 0..3 {
            server.forget().await;
        }
    };
    tokio::select! { () = follow => {} () = Box::pin(forget) => {} }
    server.collection("a").insert_one(doc! { "_id": 2 }).await.unwrap();
    assert_eq!(summary(&idle.changes().await.unwrap()), ["insert a 2"]);

    // The state at its time is gone, too, so it reads the present one.
    rows.page(&mut out, 1 << 20).await.unwrap();
    assert_eq!(out.len(), 2);
    assert_eq!(late.changes().await.unwrap_err().kind(), ErrorKind::Gone);
    let mut reads = Vec::new();
    for _ in 0..3 {
        reads.push(stalled.read(&mut out, 1, TIMEOUT).await.map_err(|error| error.kind()));
    }
    assert!(reads.iter().any(|read| matches!(read, Err(ErrorKind::Gone))), "{reads:?}");

    let another = Deployment::start(NEWEST, 1, "").await;
    idle.source = open(&another.url, SHOP).await.unwrap();
    assert_eq!(idle.changes().await.unwrap_err().kind(), ErrorKind::Gone);
}

#[tokio::test]
async fn a_chunk_and_the_stream_continue_through_elections() {
    let mut server = Deployment::start(NEWEST, 3, "").await;
    let orders = server.collection("orders");
    // A secondary that lacked them would give an anchor before them.
    let everywhere = mongodb::options::WriteConcern::nodes(3);
    let documents = (0..300).map(|id| doc! { "_id": id });
    orders.insert_many(documents).write_concern(everywhere).await.unwrap();
    let mut export = Export::start(&server.url, SHOP).await;
    let mut secondary =
        Export::start(&format!("{}&readPreference=secondary", server.url), SHOP).await;
    assert_eq!(secondary.rows("").await.len(), 300);
    // Only the primary's oplog counts as too short.
    let hello = server.run("admin", doc! { "hello": 1 }).await;
    let primary = hello.get_str("primary").unwrap();
    for member in server.servers.iter().filter(|it| it.address != primary) {
        refuse(&member.address, 9, 286).await;
    }
    assert_eq!(secondary.changes().await.unwrap().len(), 0);
    for member in &server.servers {
        refuse(&member.address, 0, 286).await;
    }
    let mut chunk = export.source.chunk(&export.shard, 0, &[]).await.unwrap();
    let (mut out, end) = (BatchBuilder::default(), Instant::now() + TIMEOUT);
    chunk.page(&mut out, 1 << 20).await.unwrap();

    server.run("admin", doc! { "replSetStepDown": 11, "secondaryCatchUpPeriodSecs": 10 }).await;
    orders.insert_one(doc! { "_id": -1 }).await.unwrap();
    let hello = server.run("admin", doc! { "hello": 1 }).await;
    let primary = hello.get_str("primary").unwrap();
    assert_eq!(summary(&export.changes().await.unwrap()), ["insert orders -1"]);
    let primary = server.servers.iter_mut().find(|it| it.address == primary).unwrap();
    let mut stream = export.source.stream(&export.shard, &export.position).await.unwrap();
    stream.read(&mut out, 1, TIMEOUT).await.unwrap();
    primary.freeze();
    while stream.read(&mut out, 1, TIMEOUT).await.is_ok() {
        assert!(Instant::now() < end, "a silent server is not given up before timeout-ms");
    }
    primary.kill();
    loop {
        match chunk.page(&mut out, 1 << 20).await {
            Ok(page) if page.done => break,
            Ok(_) => {}
            Err(it) => assert!(it.kind() == ErrorKind::Unavailable && Instant::now() < end, "{it}"),
        }
    }
    let all = (0..300).map(|id| format!("snapshot orders {id}"));
    assert_eq!(summary(&described(&out)), Vec::from_iter(all));
    orders.insert_one(doc! { "_id": -2 }).await.unwrap();
    assert_eq!(summary(&export.changes().await.unwrap()), ["insert orders -2"]);
    assert!(summary(&secondary.changes().await.unwrap()).contains(&"insert orders -1"));
    assert_eq!(export.losses, []);
}
