//! Tables that must not be written to.

use super::*;

/// A table with two commits, and its writer.
async fn written(place: &Place) -> Trial {
    let mut opened = place.trial(&shard(1)).await.unwrap();
    put(&mut opened, &changes(1, &[("a", Some("1")), ("b", Some("1"))])).await.unwrap();
    put(&mut opened, &changes(3, &[("a", Some("2"))])).await.unwrap();
    opened
}

async fn next(opened: &mut Trial) -> Result<()> {
    put(opened, &changes(4, &[("b", Some("2"))])).await
}

#[tokio::test]
async fn a_table_that_was_set_back_is_not_continued() {
    let place = Place::new("");
    let mut opened = written(&place).await;
    std::fs::remove_file(place.path(&names::entry("items/_delta_log", 1))).unwrap();
    let words = ["items was deleted, replaced or set back", "To start over"];
    assert_refused(next(&mut opened).await, ErrorKind::Config, &words);
    assert_refused(place.trial(&shard(2)).await, ErrorKind::Config, &words);
}

#[tokio::test]
async fn a_folder_that_was_moved_away_is_filled_again() {
    let place = Place::new("");
    let mut opened = written(&place).await;
    std::fs::rename(place.path(""), place.folder.path().join("old")).unwrap();
    assert_refused(next(&mut opened).await, ErrorKind::Unknown, &["was deleted"]);
    assert!(place.trial(&shard(1)).await.unwrap().committed.is_none());
}

#[tokio::test]
async fn a_feature_that_another_program_has_turned_on_is_named() {
    let place = Place::new("");
    let mut opened = written(&place).await;
    let entry = r#"{"protocol":{"minReaderVersion":3,"minWriterVersion":7,
        "readerFeatures":["deletionVectors"],"writerFeatures":["deletionVectors","rowTracking"]}}"#;
    std::fs::write(place.path(&names::entry("items/_delta_log", 2)), entry).unwrap();
    assert_refused(next(&mut opened).await, ErrorKind::Config, &["the feature rowTracking"]);
}

#[tokio::test]
async fn damaged_files_are_named() {
    for (end, words) in [(".bin", "checksum is wrong"), ("0000.json", "is damaged")] {
        let place = Place::new("");
        drop(written(&place).await);
        let files =
            ["items", "items/_delta_log"].map(|it| std::fs::read_dir(place.path(it)).unwrap());
        let mut paths = files.into_iter().flatten().map(|it| it.unwrap().path());
        let path = paths.find(|path| path.to_str().unwrap().ends_with(end)).unwrap();
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[13] ^= 1;
        std::fs::write(&path, bytes).unwrap();
        let continued = async { next(&mut place.trial(&shard(2)).await?).await };
        let name = path.file_name().unwrap().to_str().unwrap();
        assert_refused(continued.await, ErrorKind::Corrupt, &[name, words]);
    }
}

#[tokio::test]
async fn tables_keep_their_shape() {
    let mut place = Place::new("");
    drop(written(&place).await);
    place.settings.insert("shape".to_owned(), "changes".into());
    assert_refused(
        place.node().admits(&[shard(2)]).await,
        ErrorKind::Config,
        &["shape = \"current\""],
    );
}

#[tokio::test]
async fn more_rows_than_the_index_may_hold_are_refused_before_they_are_committed() {
    let place = Place::new("index-bytes = 1024");
    let mut opened = written(&place).await;
    let keys: Vec<_> = (0..62).map(|key| key.to_string()).collect();
    let many = changes(4, &Vec::from_iter(keys.iter().map(|key| (key.as_str(), Some("1")))));
    assert_refused(put(&mut opened, &many).await, ErrorKind::Config, &["raise `index-bytes`"]);
    assert_eq!(place.trial(&shard(2)).await.unwrap().committed.unwrap().sequence.0, 3);
}
