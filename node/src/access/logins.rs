//! Bounds how often somebody may try tokens.

use std::collections::HashSet;
use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::access::throttle::Throttle;

/// Beyond this many, all are forgotten.
const KNOWN_MAX: usize = 10_000;

/// Wrong tokens per address and minute, and the tokens that were right.
#[derive(Debug)]
pub(super) struct Logins {
    wrong: Throttle<IpAddr>,
    /// Hashes.
    right: HashSet<Bytes>,
}

impl Logins {
    pub(super) fn new(wrong_per_minute: u32) -> Self {
        let wrong = Throttle::new(wrong_per_minute, Duration::from_secs(60), Instant::now());
        Self { wrong, right: HashSet::new() }
    }

    /// Whether a token from this address may be checked. One that was right may be, as others at the
    /// same address can be to blame for the wrong ones.
    pub(super) fn may_try(&self, address: IpAddr, hash: &Bytes) -> bool {
        self.right.contains(hash) || self.wrong.allows(&address, Instant::now())
    }

    pub(super) fn note(&mut self, address: IpAddr, hash: Bytes, was_right: bool) {
        if !was_right {
            self.right.remove(&hash);
            self.wrong.take(address, Instant::now());
        } else if !self.right.contains(&hash) {
            if self.right.len() >= KNOWN_MAX {
                self.right.clear();
            }
            self.right.insert(hash);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_tokens_shut_out_only_those_that_were_never_right() {
        let mut logins = Logins::new(3);
        let [here, there] = [[10, 0, 0, 1], [10, 0, 0, 2]].map(IpAddr::from);
        let [good, bad, new] = ["good", "bad", "new"].map(|it| Bytes::from_static(it.as_bytes()));
        logins.note(here, good.clone(), true);
        for _ in 0..3 {
            assert!(logins.may_try(here, &bad));
            logins.note(here, bad.clone(), false);
        }
        assert!(!logins.may_try(here, &bad) && !logins.may_try(here, &new));
        assert!(logins.may_try(here, &good) && logins.may_try(there, &new));
        logins.note(here, good.clone(), false);
        assert!(!logins.may_try(here, &good), "it was revoked");
    }
}
