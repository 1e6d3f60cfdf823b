//! Tables in the buckets of each service.

use super::*;
use crate::sinks::store::test_server::Bucket;

#[tokio::test]
async fn tables_keep_the_contract_on_s3() {
    keep_the_contract_in(&Bucket::s3().await).await;
}

#[tokio::test]
async fn tables_keep_the_contract_on_google() {
    keep_the_contract_in(&Bucket::google().await).await;
}

#[tokio::test]
async fn tables_keep_the_contract_on_azure() {
    keep_the_contract_in(&Bucket::azure().await).await;
}

/// Also replaces a row after each of two failovers, and cleans the table.
async fn keep_the_contract_in(bucket: &Bucket) {
    let place = || Place { settings: bucket.place(), ..Place::new("") };
    keeps_the_contract(place).await;
    let place = place();
    let first = changes(1, &[("a", Some("1")), ("b", Some("2"))]);
    let later = [3, 4].map(|sequence| changes(sequence, &[("a", Some("3"))]));
    for (epoch, batch) in (1..).zip([first].into_iter().chain(later)) {
        put(&mut place.trial(&shard(epoch)).await.unwrap(), &batch).await.unwrap();
    }
    assert!(place.node().tables("orders").await.unwrap()[0].published);

    let (store, paths) = (place.node().store().unwrap(), Paths::new("orders", "items"));
    let first_entry = names::entry(&paths.log, 0);
    assert!(store.exists(&first_entry).await.unwrap());
    clean_table(place.settings.clone(), "orders", "items", i64::MAX / 2).await.unwrap();
    assert!(!store.exists(&first_entry).await.unwrap());
    assert_eq!(place.documents("items").await, pairs(&[("a", "3"), ("b", "2")]));
}
