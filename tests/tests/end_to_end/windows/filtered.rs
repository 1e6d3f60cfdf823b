//! A filter whose rows come and go: every window has the source's rows that pass.

use std::sync::atomic::AtomicBool;

use tidegate_tests::cluster::{Cluster, machine_lock};
use tidegate_tests::documents::Documents;

use super::bank::{commit, follow, recover};
use super::ledger::{Accounts, Ledger};
use super::targets::{self, SINKS, Targets};
use super::{EXPORT, assert_verifies, beside, count, cut, embedded, list, number, spec};
use crate::followed::changes;

#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::print_stdout, reason = "it shows what was checked")]
async fn every_window_in_every_sink_has_the_rows_that_pass() {
    let _lock = machine_lock().await;
    let (store, mut cluster, targets) =
        tokio::join!(Documents::start(), Cluster::start(3), Targets::start());
    let (mut ledger, stop) = (Ledger::default(), AtomicBool::new(false));
    let commit = async |writes: &Accounts| commit(&store, writes).await;
    ledger.transfer(&commit).await;
    let sinks = format!("[[transform]]\nwhere = 'balance >= 1000'\n{}", targets.settings(&cluster));
    cluster.apply(&spec(&embedded(&store, 4), Some("every = '1s'"), &sinks));
    let _follower = follow(&cluster);
    let disturb = async {
        recover(&cluster, SINKS).await;
        let busiest = cluster.busiest(EXPORT);
        cluster.crash(busiest).await;
        recover(&cluster, SINKS).await;
    };
    beside(async || ledger.run(&commit, &stop).await, disturb, &stop);

    let (last, feed) = (number(&cut(&cluster)), cluster.folder().join("feed"));
    cluster.until("the feed has it", |_| targets::feed(&changes(&feed)).contains_key(&last)).await;
    let windows: Vec<_> = list(&cluster).into_iter().filter(|it| number(it) <= last).collect();
    let passing = |mut accounts: Accounts| {
        accounts.retain(|_, account| account.balance >= 1000);
        accounts
    };
    for (sink, seen) in
        targets.read(&cluster).into_iter().chain([("the feed", targets::feed(&changes(&feed)))])
    {
        for entry in &windows {
            let order = entry["window"]["order"].as_u64();
            let transfer = ledger.transfers.iter().position(|it| it.order == order).unwrap();
            assert_eq!(seen[&number(entry)], passing(ledger.after(transfer)), "{sink} at {entry}");
        }
        assert_eq!(seen[&last], passing(ledger.now().clone()), "{sink}");
    }
    assert_verifies(&cluster, last - 1);
    let deletes = windows.iter().map(|it| count(it, "deletes")).sum::<u64>();
    assert!(deletes > 20);
    println!("{last} windows of {} transfers, with {deletes} deletes", ledger.transfers.len());
}
