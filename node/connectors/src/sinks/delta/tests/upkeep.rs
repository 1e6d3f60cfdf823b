//! Merges, checkpoints and the vacuum.

use super::*;
use crate::kit::clock;

const WEEK_MS: i64 = 7 * 86_400_000;

/// Each commit adds a key and updates an earlier one.
async fn commit_often(opened: &mut Trial, commits: std::ops::Range<u64>) {
    for number in commits {
        let (new, old, json) =
            (format!("k{number}"), format!("k{}", number / 2), number.to_string());
        put(opened, &changes(1 + 2 * number, &[(&new, Some(&json)), (&old, Some(&json))]))
            .await
            .unwrap();
    }
}

fn files_in(place: &Place, folder: &str) -> Vec<String> {
    let entries = std::fs::read_dir(place.path(folder)).unwrap().map(|it| it.unwrap().file_name());
    entries.map(|name| name.into_string().unwrap()).filter(|name| name.contains('.')).collect()
}

async fn clean(place: &Place, now_ms: i64) {
    clean_table(place.settings.clone(), "orders", "items", now_ms).await.unwrap();
}

#[tokio::test]
async fn small_files_are_merged_and_old_versions_stay_for_their_retention() {
    let place = Place::new("");
    let mut opened = place.trial(&shard(1)).await.unwrap();
    commit_often(&mut opened, 0..30).await;
    let (old, old_rows) = (place.log("items").await, place.rows("items").await.len());
    commit_often(&mut opened, 30..100).await;
    let is_merged = async || place.log("items").await.state().unwrap().files.len() < 16;
    until("small files are merged", is_merged).await;
    until("there is a checkpoint", async || {
        place.path("items/_delta_log/_last_checkpoint").exists()
    })
    .await;
    drop(opened);
    let documents = place.documents("items").await;
    assert_eq!((documents.len(), documents["k7"].as_str()), (100, "15"));

    // Only tombstones protect files that are this old, and only those of a checkpoint.
    for name in files_in(&place, "items") {
        let file = std::fs::File::open(place.path("items").join(name)).unwrap();
        file.set_modified(std::time::UNIX_EPOCH).unwrap();
    }
    clean(&place, clock::now_ms() + WEEK_MS - 600_000).await;
    let log = place.log("items").await;
    assert!(log.state().unwrap().removed_since(0).len() <= files_in(&place, "items").len());
    assert_eq!(place.rows_at("items", old.state().unwrap()).await.len(), old_rows);
    assert!(place.path(&names::entry("items/_delta_log", 0)).exists());

    clean(&place, clock::now_ms() + WEEK_MS + 1000).await;
    assert_eq!(place.documents("items").await, documents);
    let log = place.log("items").await;
    let data = files_in(&place, "items").into_iter().filter(|name| name.ends_with(".parquet"));
    assert_eq!(data.count(), log.state().unwrap().files.len());
    assert_eq!(files_in(&place, "items/_delta_log").len(), 2, "a checkpoint and its entry");
    commit_often(&mut place.trial(&shard(2)).await.unwrap(), 100..101).await;
    assert_eq!(place.documents("items").await.len(), 101);
}

#[tokio::test]
async fn a_writer_whose_last_entry_was_cleaned_away_commits_at_the_end_of_the_log() {
    let place = Place::new("");
    let mut idle = place.trial(&named("idle", 1)).await.unwrap();
    put(&mut idle, &changes(1, &[("x", Some("1"))])).await.unwrap();
    commit_often(&mut place.trial(&shard(1)).await.unwrap(), 0..5).await;
    clean(&place, clock::now_ms() + 2 * WEEK_MS).await;
    put(&mut idle, &changes(2, &[("x", Some("2"))])).await.unwrap();
    assert_eq!(place.documents("items").await["x"], "2");
}

#[tokio::test]
async fn a_file_that_only_the_journal_lists_outlives_the_retention() {
    let place = Place::new("");
    let mut opened = place.trial(&shard(1)).await.unwrap();
    put(&mut opened, &changes(1, &[("a", Some("1"))])).await.unwrap();
    let obstacle = place.path(&names::entry("items/_delta_log", 1));
    std::fs::create_dir(&obstacle).unwrap();
    put(&mut opened, &changes(2, &[("a", None), ("b", Some("1"))])).await.unwrap_err();
    std::fs::remove_dir(obstacle).unwrap();
    clean(&place, clock::now_ms() + 2 * WEEK_MS).await;
    drop(place.trial(&shard(2)).await.unwrap());
    assert_eq!(place.documents("items").await, pairs(&[("b", "1")]));
}

#[tokio::test]
async fn a_file_with_many_dead_rows_is_rewritten() {
    let place = Place::new("");
    let mut opened = place.trial(&shard(1)).await.unwrap();
    let keys: Vec<_> = (0..3000).map(|key| key.to_string()).collect();
    let all = |json| Vec::from_iter(keys.iter().map(|key| (key.as_str(), json)));
    put(&mut opened, &changes(1, &all(Some("1")))).await.unwrap();
    put(&mut opened, &changes(3001, &all(None)[..1500])).await.unwrap();
    let rows =
        async || place.log("items").await.state().unwrap().files.values().next().unwrap().rows();
    until("the file is rewritten", async || rows().await == Some(1500)).await;
    put(&mut opened, &changes(4501, &[("2999", None)])).await.unwrap();
    let documents = place.documents("items").await;
    assert!(documents.len() == 1499 && !documents.contains_key("2999"));
}
