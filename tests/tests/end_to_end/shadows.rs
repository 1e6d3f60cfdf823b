//! Shadows get a sample beside their sink, are compared with it, and take its place.

use tidegate_tests::cluster::{Cluster, cluster_lock};
use tidegate_tests::postgres::Postgres;

use crate::every_sink::{EXPORT, jsonl};
use crate::shop::{Shop, assert_history};
use crate::stage::{assert_refused, run_ok};
use crate::verify::assert_equal;

#[tokio::test(flavor = "multi_thread")]
async fn a_shadow_is_filled_in_its_own_lane_and_promoted() {
    let _lock = cluster_lock().await;
    let (shop, cluster, database) =
        tokio::join!(Shop::start(2000), Cluster::start(1), Postgres::start(&[]));
    let (files, file) = (cluster.folder().join("files"), cluster.folder().join("export.toml"));
    let first = format!(
        "[retention]\nhours = 0\n[[sink]]\nname = 'old' # since May\nkind = 'jsonl'\npath = {files:?}\n"
    );
    let both = |percent| {
        let database = format!("url = '{}'\ntls = false\ndelay-ms = 100", database.url());
        shop.spec(&format!("{first}[[sink]]\nname = 'new'\nkind = 'postgres'\n{database}\nshadow-of = 'old'\npercent = {percent}\n"))
    };
    shop.export(&cluster, &first);
    let is_dropped =
        |it: &Cluster| !it.cli(&["trace", EXPORT, "k1", "--spool-only"]).status.success();
    cluster.until("the spool no longer has the rows", is_dropped).await;
    let resting = || {
        database
            .query("SELECT count(*) FROM orders WHERE key ~ '^k..?$'")
            .trim()
            .parse::<u32>()
            .unwrap()
    };

    shop.under_load(200, async {
        cluster.apply(&both(30));
        cluster
            .until("the shadow is filled", |it| {
                it.json(&["sink", "compare", EXPORT])["state"] == "equal"
            })
            .await;
        assert!((15..45).contains(&resting()), "{} of 100", resting());
        assert_refused(
            &cluster.try_apply(&both(10), &["--yes", "--force"]),
            3,
            &["would go stale"],
        );
        cluster.apply(&both(50));
        assert_equal(&cluster, EXPORT);
        database.query("DELETE FROM orders WHERE key ~ '^k.$'");
        assert_refused(&cluster.cli(&["sink", "compare", EXPORT, "new"]), 1, &["differ"]);
        run_ok(&cluster, &["--yes", "sink", "promote", "new", "-f", file.to_str().unwrap()]);
        assert_eq!(resting(), 100);
    });
    let promoted = both(50).replace("shadow-of = 'old'\npercent = 50\n", "");
    let promoted = promoted.replace(&first, &format!("{first}shadow-of = \"new\"\n"));
    assert_eq!(std::fs::read_to_string(&file).unwrap(), promoted);
    assert_eq!(cluster.json(&["sink", "compare", EXPORT, "old"])["state"], "equal");
    assert_history("old", &jsonl(&files), &shop.history());
}
