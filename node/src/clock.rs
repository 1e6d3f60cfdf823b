//! Clocks: wall time, a hybrid logical clock, and values as they were a while ago.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

pub use tidegate_connectors::kit::clock::now_ms;
use tokio::time::Instant;

/// Whether something that ends at `ends_ms`, in milliseconds since 1970, has ended; 0 never does.
pub(crate) fn has_ended(ends_ms: i64) -> bool {
    ends_ms != 0 && ends_ms <= now_ms()
}

/// The low bits of a hybrid clock: a counter within one millisecond.
const COUNTER_BITS: u32 = 16;

/// A hybrid logical clock: 48 bits of milliseconds, 16 of a counter
/// (Kulkarni et al., "Logical Physical Clocks", 2014).
///
/// Never goes back and never repeats within a process; [`Hybrid::observe`]
/// moves it past the stamps of another process.
#[derive(Debug, Default)]
pub struct Hybrid(Mutex<u64>);

impl Hybrid {
    /// Reserves `count` consecutive stamps and returns the first.
    pub fn take(&self, count: u64, wall_ms: i64) -> u64 {
        let wall = u64::try_from(wall_ms).unwrap_or(0) << COUNTER_BITS;
        let mut next = self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let first = wall.max(*next);
        *next = first + count.max(1);
        first
    }

    /// Moves on to `wall_ms` if it is behind that, and returns its time in milliseconds.
    pub(crate) fn advance(&self, wall_ms: i64) -> i64 {
        (self.take(0, wall_ms) >> COUNTER_BITS).cast_signed()
    }

    /// Makes all further stamps later than `clock`.
    pub fn observe(&self, clock: u64) {
        let mut next = self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        *next = (*next).max(clock + 1);
    }
}

/// About how many samples a [`Delayed`] keeps.
const SAMPLES: u32 = 8;

/// A value as it was a while ago, to an eighth of that time.
#[derive(Debug)]
pub(crate) struct Delayed<T> {
    reach: Duration,
    /// Oldest first; at most the first is older than `reach`.
    samples: VecDeque<(Instant, T)>,
}

impl<T: Copy> Delayed<T> {
    /// Looks back by `reach`.
    pub(crate) fn new(reach: Duration) -> Self {
        Self { reach, samples: VecDeque::new() }
    }

    /// How far it looks back.
    pub(crate) fn reach(&self) -> Duration {
        self.reach
    }

    /// Records the value at `now`. Returns the one from [`Delayed::reach`] ago, or the oldest
    /// recorded since.
    pub(crate) fn note(&mut self, now: Instant, value: T) -> T {
        let interval = self.reach / SAMPLES;
        if self.samples.back().is_none_or(|(last, _)| now - *last >= interval) {
            self.samples.push_back((now, value));
        }
        while self.samples.get(1).is_some_and(|(at, _)| now - *at >= self.reach) {
            self.samples.pop_front();
        }
        self.samples.front().map_or(value, |(_, past)| *past)
    }

    /// The value from [`Delayed::reach`] before `now`, if one was recorded that early.
    pub(crate) fn was(&self, now: Instant) -> Option<T> {
        let first = self.samples.front().filter(|(at, _)| now - *at >= self.reach);
        first.map(|(_, past)| *past)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stamps_never_go_back_even_if_the_wall_clock_does() {
        let clock = Hybrid::default();
        let first = clock.take(10, 1_000);
        assert_eq!(first, 1_000 << 16);
        assert_eq!(clock.take(1, 1), first + 10);
        clock.observe(5_000 << 16);
        assert_eq!(clock.take(1, 1_001), (5_000 << 16) + 1);
    }

    #[test]
    fn a_past_value_follows_the_current_one_after_a_delay() {
        let reach = Duration::from_millis(500);
        let (mut past, start) = (Delayed::new(reach), Instant::now());
        assert_eq!(past.note(start, 10), 10);
        assert_eq!(past.was(start), None, "nothing was recorded before");
        assert_eq!(past.note(start + reach / 2, 20), 10);
        assert_eq!(past.note(start + reach, 30), 10);
        assert_eq!(past.was(start + reach), Some(10));
        assert_eq!(past.note(start + reach * 2, 40), 30);
        let mut at = start + reach * 2;
        for value in 41..1000 {
            at += reach / 100;
            past.note(at, value);
        }
        assert!(past.samples.len() <= 10, "{}", past.samples.len());
        let ago = 999 - past.note(at, 999);
        assert!((100..=115).contains(&ago), "{ago} hundredths");
    }
}
