//! What travels with a change, and documents at the limits.

use mongodb::bson::{RawDocumentBuf, rawdoc};

use super::*;
use crate::bson::tests::garbled;

#[tokio::test]
async fn an_update_has_its_images_or_is_looked_up() {
    let server = Deployment::start(NEWEST, 1, "").await;
    let mut export = Export::start(&server.url, SHOP).await;
    for collection in [server.collection_with_images("kept").await, server.collection("plain")] {
        collection.insert_many([1, 2].map(|id| doc! { "_id": id, "old": 0 })).await.unwrap();
        let update = doc! { "$set": { "n": 1 }, "$unset": { "old": 1 } };
        collection.update_many(doc! {}, update).await.unwrap();
        collection.replace_one(doc! { "_id": 1 }, doc! { "n": 2 }).await.unwrap();
        collection.delete_one(doc! { "_id": 2 }).await.unwrap();
    }
    let changes = export.changes().await.unwrap();
    let (kept, plain) = (&changes[2..6], &changes[8..]);
    assert_eq!(summary(kept), ["update kept 1", "update kept 2", "update kept 1", "delete kept 2"]);
    assert_eq!(summary(plain), ["update plain 1", "update plain 1", "delete plain 2"]);
    let parts = |it: &Value| json!([it["before"], it["document"], it["looked_up"]]);
    assert_eq!(parts(&kept[0]), json!([{ "_id": 1, "old": 0 }, { "_id": 1, "n": 1 }, false]));
    assert_eq!(parts(&kept[3]), json!([{ "_id": 2, "n": 1 }, null, false]));
    assert_eq!(parts(&plain[0]), json!([null, { "_id": 1, "n": 2 }, true]));
    let update =
        json!({ "updatedFields": { "n": 1 }, "removedFields": ["old"], "truncatedArrays": [] });
    assert_eq!([&kept[0]["update"], &plain[0]["update"]], [&update; 2]);

    let odd = server.collection("odd");
    let invalid = garbled(rawdoc! { "_id": 1, "a": "~" });
    odd.clone_with_type::<RawDocumentBuf>().insert_one(invalid).await.unwrap();
    odd.update_one(doc! {}, doc! { "$set": { "b": 1 } }).await.unwrap();
    let expected = json!({ "_id": 1, "a": { "$binary": "/w==" }, "b": 1 });
    assert_eq!(export.changes().await.unwrap()[1]["document"], expected);
    assert_eq!(export.rows("odd").await[0]["document"], expected);
}

#[tokio::test]
async fn the_largest_documents_and_events_arrive() {
    let server = Deployment::start(NEWEST, 1, "").await;
    let mut export = Export::start(&server.url, SHOP).await;
    let kept = server.collection_with_images("kept").await;
    // The second document has 16 MiB exactly.
    for (id, bytes, shortened) in [(1, 9 << 20, false), (2, (16 << 20) - 22, true)] {
        let [old, new] = ["x", "y"].map(|letter| letter.repeat(bytes));
        kept.insert_one(doc! { "_id": id, "a": &old }).await.unwrap();
        kept.update_one(doc! { "_id": id }, doc! { "$set": { "a": &new } }).await.unwrap();
        let change = &export.changes().await.unwrap()[1];
        assert!(change["before"]["a"] == old && change["document"]["a"] == new);
        assert_eq!(change["shortened"], shortened);
        assert!(shortened || change["update"]["updatedFields"]["a"] == new);
    }

    kept.replace_one(doc! { "_id": 1 }, doc! { "a": "z".repeat(9 << 20) }).await.unwrap();
    kept.insert_one(doc! { "_id": 3 }).await.unwrap();
    assert_eq!(summary(&export.next_change().await), ["update kept 1"]);
    assert_eq!(summary(&export.changes().await.unwrap()), ["insert kept 3"]);
    assert_eq!(export.losses, [], "the token of a fragment is a position");

    // No reply has room for all that are looked up.
    let plain = server.collection("plain");
    plain.insert_many((0..5).map(|id| doc! { "_id": id, "a": "x".repeat(7 << 20) })).await.unwrap();
    plain.update_many(doc! {}, doc! { "$set": { "b": 1 } }).await.unwrap();
    let changes = export.changes().await.unwrap();
    assert_eq!(changes.len(), 10);
    assert!(state(&changes) == state(&export.rows("plain").await));
}

#[tokio::test]
async fn images_return_after_an_event_that_the_server_cannot_split() {
    let server = Deployment::start(NEWEST, 1, "").await;
    let kept = server.collection_with_images("kept").await;
    kept.insert_one(doc! { "_id": 1 }).await.unwrap();
    let export = Export::start(&server.url, SHOP).await;
    refuse(&server.servers[0].address, 2, errors::TOO_LARGE).await;
    let mut stream = export.source.stream(&export.shard, &export.position).await.unwrap();
    let end = Instant::now() + TIMEOUT;
    for looked_up in [true, false] {
        kept.update_one(doc! {}, doc! { "$inc": { "n": 1 } }).await.unwrap();
        let mut out = BatchBuilder::default();
        while out.is_empty() && Instant::now() < end {
            stream.read(&mut out, 1 << 20, TIMEOUT).await.unwrap();
        }
        // Without events: the stream has caught up.
        stream.read(&mut out, 1 << 20, TIMEOUT).await.unwrap();
        assert_eq!(described(&out)[0]["looked_up"], looked_up);
    }
}
