//! Collections that are selected, appear and disappear.

use super::*;

async fn insert_into(server: &Deployment, names: &[&str]) {
    for (database, collection) in names.iter().filter_map(|name| name.split_once('.')) {
        server.run(database, doc! { "insert": collection, "documents": [{ "_id": 1 }] }).await;
    }
}

#[tokio::test]
async fn patterns_select_the_same_for_rows_and_changes() {
    let server = Deployment::start(NEWEST, 1, "").await;
    let some = format!("{SHOP}\ncollections = ['a+é', 'cart*']\nexclude = ['*.old']");
    let mut exports = Vec::new();
    for (settings, names) in [
        (some.as_str(), "a+é cart carts"),
        ("collections = ['*.c*s']", "eu.carts shop.carts"),
        ("collections = ['eu.carts', 'shop.cart.old']", "eu.carts shop.cart.old"),
        ("exclude = ['shop.*']", "eu.carts"),
    ] {
        exports.push((Export::start(&server.url, settings).await, names));
    }
    let all = ["eu.carts", "shop.a+é", "shop.aaé", "shop.cart", "shop.cart.old", "shop.carts"];
    insert_into(&server, &all).await;
    server.run("shop", doc! { "create": "cart-view", "viewOn": "cart", "pipeline": [] }).await;
    server.run("shop", doc! { "create": "cart-log", "timeseries": { "timeField": "at" } }).await;
    server.collection("cart-log").insert_one(doc! { "at": DateTime::now() }).await.unwrap();
    for (mut export, names) in exports {
        let each = |what| Vec::from_iter(names.split(' ').map(|name| format!("{what} {name} 1")));
        assert_eq!(summary(&export.changes().await.unwrap()), each("insert"));
        assert_eq!(summary(&export.rows("").await), each("snapshot"));
    }
    assert_has(&checked(&server.url, &some).await, &["cart-view (view)", "cart-log (timeseries)"]);
    let named = |name| format!("{SHOP}\ncollections = ['{name}']");
    assert_has(&checked(&server.url, &named("cart-log")).await, &["FAILED", "is a timeseries"]);
    assert_has(&checked(&server.url, &named("crat")).await, &["\"crat\" matches nothing"]);
}

#[tokio::test]
async fn a_drop_or_a_rename_is_a_loss_of_its_collection() {
    let (names, patterns) = ("collections = ['a', 'b', 'c', 'd']", "exclude = ['x']");
    for (version, selected) in [(NEWEST, names), (NEWEST, patterns), (OLDEST, patterns)] {
        let server = Deployment::start(version, 1, "").await;
        let mut export = Export::start(&server.url, &format!("{SHOP}\n{selected}")).await;
        insert_into(&server, &["shop.a", "shop.x", "eu.a"]).await;
        server.rename("shop.a", "shop.b").await;
        server.rename("shop.x", "shop.b").await;
        server.rename("eu.a", "shop.b").await;
        server.collection("b").aggregate([doc! { "$out": "c" }]).await.unwrap();
        server.collection("b").drop().await.unwrap();
        server.run("shop", doc! { "dropDatabase": 1 }).await;
        assert_eq!(summary(&export.changes().await.unwrap()), ["insert a 1"]);
        insert_into(&server, &["shop.d"]).await;
        assert_eq!(summary(&export.changes().await.unwrap()), ["insert d 1"]);
        let losses = export.losses.iter().map(|(name, loss)| format!("{name} {:?}, ", loss.kind));
        assert_eq!(
            String::from_iter(losses),
            "a Vanished, b Recreated, b Recreated, b Recreated, c Recreated, b Vanished, c Vanished, "
        );
    }
}

#[tokio::test]
async fn a_chunk_leaves_later_inserts_to_the_stream() {
    let server = Deployment::start(NEWEST, 1, "").await;
    insert_into(&server, &["shop.a"]).await;
    let mut export = Export::start(&server.url, SHOP).await;
    let mut chunk = export.source.chunk(&export.shard, 0, &[]).await.unwrap();
    let mut out = BatchBuilder::default();
    chunk.page(&mut out, 1 << 20).await.unwrap();
    server.collection("a").insert_one(doc! { "_id": 2 }).await.unwrap();
    assert_eq!(summary(&export.changes().await.unwrap()), ["insert a 2"]);
    assert!(chunk.page(&mut out, 1 << 20).await.unwrap().done);
    assert_eq!(summary(&described(&out)), ["snapshot a 1"]);
    for (only, rows) in [("a", 2), ("dropped", 0)] {
        assert_eq!(
            export.source.anchor_of(&export.shard, only).await.unwrap().rows_estimated,
            rows
        );
    }
}

#[tokio::test]
async fn a_clustered_collection_is_read_whole_and_looked_up_without_a_scan() {
    let server = Deployment::start(NEWEST, 1, "").await;
    let index = doc! { "key": { "_id": 1 }, "unique": true };
    server.run("shop", doc! { "create": "a", "clusteredIndex": index }).await;
    let (collection, ids) = (server.collection("a"), ids_of_all_types());
    collection.insert_many(ids.iter().map(|id| doc! { "_id": id })).await.unwrap();
    let mut export = Export::start(&server.url, &format!("{SHOP}\nchunk-bytes = 1024")).await;
    let rows = export.rows("").await;
    assert_eq!([rows.len(), state(&rows).len()], [ids.len(); 2]);

    let far_apart = doc! { "_id": { "$in": [1, true] } };
    collection.update_many(far_apart, doc! { "$set": { "b": 1 } }).await.unwrap();
    server.run("shop", doc! { "profile": 2 }).await;
    assert_eq!(export.changes().await.unwrap().len(), 2);
    let profile = server.collection("system.profile");
    let short = doc! { "command.find": "a", "docsExamined": { "$lt": 5 } };
    assert_eq!(profile.count_documents(short).await.unwrap(), 2);
}
