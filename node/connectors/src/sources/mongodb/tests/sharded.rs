//! A sharded cluster.

use super::*;

#[tokio::test]
async fn documents_that_move_between_shards_are_neither_lost_nor_repeated() {
    let server = Box::pin(Deployment::start_sharded()).await;
    let (orders, name) = (server.collection("orders"), "shop.orders");
    server.run("admin", doc! { "enableSharding": "shop", "primaryShard": "a" }).await;
    server.run("admin", doc! { "shardCollection": name, "key": { "region": 1 } }).await;
    server.run("admin", doc! { "split": name, "middle": { "region": 1 } }).await;
    let ids = ids_of_all_types();
    let all = (0..).zip(&ids).map(|(n, id)| doc! { "_id": id, "region": n % 2, "n": n });
    orders.insert_many(all).await.unwrap();
    let mut export = Export::start(&server.url, &format!("{SHOP}\nchunk-bytes = 4096")).await;
    assert!(!checked(&server.url, SHOP).await.contains("FAILED"));

    // Copies stay behind on the first shard.
    server.run("admin", doc! { "moveChunk": name, "find": { "region": 1 }, "to": "b" }).await;
    assert_eq!(export.changes().await.unwrap().len(), 0);
    let mut changes = export.rows("").await;
    assert_eq!(changes.len(), ids.len());

    orders.insert_one(doc! { "_id": "nowhere", "n": 1000 }).await.unwrap();
    changes.extend(export.changes().await.unwrap());
    for (filter, resumes) in
        [(doc! { "region": 0, "n": 12 }, true), (doc! { "region": null }, false)]
    {
        // The delete follows other writes on its shard and the insert none, so that often comes first.
        let mut session = server.client.start_session().await.unwrap();
        session.start_transaction().await.unwrap();
        let others = orders.update_many(doc! { "region": 0 }, doc! { "$inc": { "a": 1 } });
        others.session(&mut session).await.unwrap();
        let moving = orders.update_one(filter, doc! { "$set": { "region": 1 } });
        moving.session(&mut session).await.unwrap();
        session.commit_transaction().await.unwrap();
        // The shards may commit after the answer. A write waits for them.
        orders.delete_many(doc! { "never": 1 }).await.unwrap();
        if resumes {
            changes.extend([export.next_change().await, export.next_change().await].concat());
        }
        changes.extend(export.changes().await.unwrap());
        assert_eq!(state(&changes).len(), ids.len() + 1, "the document that has moved is there");
    }
    a_delete_outside_a_transaction_stays_one(&server, &mut export).await;

    let reshard = doc! { "reshardCollection": name, "key": { "n": 1 }, "numInitialChunks": 2 };
    server.run("admin", reshard).await;
    orders.update_many(doc! { "n": { "$gt": 400 } }, doc! { "$set": { "b": 1 } }).await.unwrap();
    orders.delete_many(doc! { "n": { "$lt": 5 } }).await.unwrap();
    changes.extend(export.changes().await.unwrap());
    assert_eq!(state(&changes).len(), ids.len() + 1 - 5);
    assert!(state(&changes) == state(&export.rows("").await));
    assert_eq!(export.losses, []);
}

async fn a_delete_outside_a_transaction_stays_one(server: &Deployment, export: &mut Export) {
    let (orders, document) =
        (server.collection("orders"), doc! { "_id": "nowhere", "n": 1000, "region": 1 });
    orders.delete_one(document.clone()).await.unwrap();
    orders.insert_one(document).await.unwrap();
    let wanted = [r#"delete orders "nowhere""#, r#"insert orders "nowhere""#];
    assert_eq!(summary(&export.changes().await.unwrap()), wanted);
}
