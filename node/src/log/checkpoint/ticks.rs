//! When the next checkpoints are proposed.

use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

/// Before an early tick, the log rests this many times as long as the last entry took. So early ticks
/// become rare by themselves with many shards, a slow disk or distant nodes.
const REST: u32 = 2;

/// Ticks at an interval, or earlier for somebody who waits.
#[derive(Debug)]
pub(super) struct Ticks {
    interval: Duration,
    due: Instant,
    earliest: Instant,
}

impl Ticks {
    /// The first tick is due at once.
    pub(super) fn new(interval: Duration) -> Self {
        let now = Instant::now();
        Self { interval, due: now, earliest: now }
    }

    /// Runs `work` at the next tick, which comes early if `awaited` is notified.
    pub(super) async fn run(&mut self, awaited: &Notify, work: impl Future<Output = ()>) {
        let early = async {
            awaited.notified().await;
            until(self.earliest).await;
        };
        tokio::select! {
            biased;
            () = early => {}
            () = until(self.due) => {}
        }
        let began = Instant::now();
        work.await;
        self.note(began, Instant::now());
    }

    fn note(&mut self, began: Instant, ended: Instant) {
        self.due = began + self.interval;
        self.earliest = ended + (ended - began) * REST;
    }
}

/// A timer would wait for the next millisecond, even for a time that has just passed.
async fn until(at: Instant) {
    if at > Instant::now() {
        sleep_until(at).await;
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use futures::FutureExt as _;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    #[tokio::test]
    async fn a_tick_comes_early_only_if_it_is_awaited_and_the_log_has_rested() {
        let (mut ticks, awaited) = (Ticks::new(HOUR), Notify::new());
        let comes = |ticks: &mut Ticks| ticks.run(&awaited, ready(())).now_or_never().is_some();
        assert!(comes(&mut ticks), "the first");
        let now = Instant::now();
        ticks.note(now, now);
        assert!(!comes(&mut ticks));
        awaited.notify_one();
        assert!(comes(&mut ticks));

        ticks.note(now, now + HOUR / 10);
        awaited.notify_one();
        assert!(!comes(&mut ticks), "the last entry was slow");
        assert_eq!((ticks.earliest, ticks.due), (now + HOUR * 3 / 10, now + HOUR));
    }
}
