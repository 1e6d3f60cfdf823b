//! Breaks connections and replaces owners at every request of opening and of a transaction, in an
//! order that a seed shuffles. In the end, a consumer must see each change once.

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use tokio::time::timeout;

use super::proxy::{Proxy, Request};
use super::*;
use crate::ports::free_address;
use crate::test_settings::{number, tell};

/// Number of faults in a normal test run. `make kills KILLS=200 SEED=7` sets another number.
const KILLS: u64 = 20;
/// Changes per fault, in two transactions.
const CHANGES: u64 = 10;
const FAULT_TIMEOUT: Duration = Duration::from_secs(120);
/// How many requests of each kind an owner makes at least: to open, and for its first transaction.
const REQUESTS: [(Request, u32); 4] = [
    (Request::InitProducerId, 1),
    (Request::AddPartitions, 4),
    (Request::Produce, 5),
    (Request::EndTransaction, 3),
];

#[derive(Clone, Copy, Debug)]
enum Fault {
    RequestLost,
    AnswerLost,
    /// The owner is suspended before its request arrives, or after; it resumes when another is done.
    SuspendedBefore,
    SuspendedAfter,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_change_is_committed_once_after_any_fault() {
    let (inside, outside) = (free_address(), free_address());
    let listeners = vec![("OTHER", inside.clone(), outside.clone())];
    let broker = Kafka::start(KafkaOptions { listeners, ..KafkaOptions::default() }).await;
    let proxy = Proxy::start(&outside, inside).await;
    let case = || Case::new(&broker, &format!("brokers = '{outside}'"));
    timeout(FAULT_TIMEOUT, a_late_commit_does_not_tear_a_transaction(&case(), &proxy))
        .await
        .unwrap();

    let kinds =
        [Fault::RequestLost, Fault::AnswerLost, Fault::SuspendedBefore, Fault::SuspendedAfter];
    let points =
        REQUESTS.into_iter().flat_map(|(kind, count)| (0..count).map(move |at| (kind, at)));
    let mut faults: Vec<_> = points.flat_map(|point| kinds.map(|kind| (point, kind))).collect();
    let (seed, kills) = (number("SEED").unwrap_or(1), number("KILLS").unwrap_or(KILLS));
    faults.shuffle(&mut StdRng::seed_from_u64(seed));
    let case = case();
    for (round, (point, fault)) in (0..kills).zip(faults.iter().cycle()) {
        let done = timeout(FAULT_TIMEOUT, inject(&case, &proxy, round, *point, *fault)).await;
        assert!(done.is_ok(), "{fault:?} at {point:?} did not finish in time");
    }
    assert_eq!(case.read(&shard(1)).await, Vec::from_iter(1..=kills * CHANGES));
    tell(&format!("seed {seed}: {kills} faults, out of {} different ones", faults.len()));
}

async fn inject(case: &Case<'_>, proxy: &Proxy, round: u64, point: (Request, u32), fault: Fault) {
    let (before, epoch) = (round * CHANGES, 2 * round + 1);
    let frames = vec![batch(before + 1, before + 4), batch(before + 5, before + CHANGES)];
    let own =
        |epoch| tokio::spawn(deliver_patiently(case.config.clone(), shard(epoch), frames.clone()));
    let (held, owner) = (proxy.hold(point.0, point.1), own(epoch));
    let held = held.await.unwrap();
    if matches!(fault, Fault::AnswerLost | Fault::SuspendedAfter) {
        proxy.deliver(&held.bytes).await;
    }
    if matches!(fault, Fault::RequestLost | Fault::AnswerLost) {
        drop(held);
        return owner.await.unwrap().unwrap();
    }
    own(epoch + 1).await.unwrap().unwrap();
    held.resume();
    assert_refused(owner.await.unwrap(), ErrorKind::Fenced, &[]);
}

/// A commit is sent again after a broken connection. The first one arrives when the next transaction
/// has its changes but not its checkpoint, and then the owner is replaced.
async fn a_late_commit_does_not_tear_a_transaction(case: &Case<'_>, proxy: &Proxy) {
    let mut owner = case.deliver(&batch(1, 1)).await.unwrap();
    let (held, second, third) = (proxy.hold(Request::EndTransaction, 0), batch(2, 2), batch(3, 3));
    let (repeated, late) =
        tokio::join!(put(&mut owner, &second), async { held.await.unwrap().bytes });
    repeated.unwrap();
    let (held, config) = (proxy.hold(Request::Produce, 1), case.config.clone());
    let writer = tokio::spawn(async move {
        drop(put(&mut owner, &third).await);
        deliver_patiently(config, shard(1), vec![third]).await
    });
    let held = held.await.unwrap();
    proxy.deliver(&late).await;
    deliver_patiently(case.config.clone(), shard(2), vec![batch(3, 3)]).await.unwrap();
    held.resume();
    assert_refused(writer.await.unwrap(), ErrorKind::Fenced, &[]);
    assert_eq!(case.read(&shard(2)).await, [1, 2, 3]);
}
