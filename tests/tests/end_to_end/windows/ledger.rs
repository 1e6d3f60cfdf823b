//! A bank whose accounts always have the same sum, and what it held at each moment.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use serde_json::{Value, json};
use tidegate_connectors::kit::clock::now_ms;

const ACCOUNTS: usize = 160;
const OPENING_BALANCE: i64 = 1_000;
pub(super) const SUM: i64 = ACCOUNTS as i64 * OPENING_BALANCE;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Account {
    pub(super) balance: i64,
    /// The number of the last transfer that has changed it; 0 for none.
    pub(super) transfer: usize,
}

/// By key.
pub(super) type Accounts = BTreeMap<String, Account>;

/// One transaction of the source.
#[derive(Debug)]
pub(super) struct Transfer {
    pub(super) writes: Accounts,
    /// It was committed between these two.
    pub(super) began_ms: i64,
    pub(super) ended_ms: i64,
    /// Its place in the source's order, if the source tells that.
    pub(super) order: Option<u64>,
}

/// The first transfer opens all accounts.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    pub(super) transfers: Vec<Transfer>,
    accounts: Accounts,
}

impl Account {
    pub(super) fn json(self) -> String {
        json!({ "balance": self.balance, "transfer": self.transfer }).to_string()
    }

    pub(super) fn read(document: &Value) -> Self {
        let (balance, transfer) = (document["balance"].as_i64(), document["transfer"].as_u64());
        Self { balance: balance.unwrap(), transfer: transfer.unwrap().try_into().unwrap() }
    }
}

impl Ledger {
    /// Makes the next transfer; `commit` writes accounts in one transaction.
    pub(super) async fn transfer(&mut self, commit: &impl AsyncFn(&Accounts) -> Option<u64>) {
        let (writes, began_ms) = (self.next(), now_ms());
        let order = commit(&writes).await;
        self.accounts.extend(writes.clone());
        self.transfers.push(Transfer { writes, began_ms, ended_ms: now_ms(), order });
    }

    /// Makes transfers until `stop`.
    pub(super) async fn run(
        &mut self,
        commit: &impl AsyncFn(&Accounts) -> Option<u64>,
        stop: &AtomicBool,
    ) {
        while !stop.load(Ordering::Relaxed) {
            self.transfer(commit).await;
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Between two to six accounts.
    fn next(&self) -> Accounts {
        let (transfer, key) = (self.transfers.len(), |number| format!("account-{number:03}"));
        if transfer == 0 {
            let opened = Account { balance: OPENING_BALANCE, transfer };
            return (0..ACCOUNTS).map(|number| (key(number), opened)).collect();
        }
        let (mut random, mut writes) = (StdRng::seed_from_u64(transfer as u64), Accounts::new());
        for _ in 0..random.random_range(1..=3) {
            let (amount, from) = (random.random_range(1..100), random.random_range(0..ACCOUNTS));
            let to = (from + random.random_range(1..ACCOUNTS)) % ACCOUNTS;
            for (key, amount) in [(key(from), -amount), (key(to), amount)] {
                let balance = writes.get(&key).unwrap_or(&self.accounts[&key]).balance + amount;
                writes.insert(key, Account { balance, transfer });
            }
        }
        writes
    }

    pub(super) fn now(&self) -> &Accounts {
        &self.accounts
    }

    /// The accounts after the transfer with this number.
    pub(super) fn after(&self, number: usize) -> Accounts {
        let writes = self.transfers[..=number].iter().flat_map(|it| &it.writes);
        let last: BTreeMap<_, _> = writes.collect();
        last.into_iter().map(|(key, account)| (key.clone(), *account)).collect()
    }
}

pub(super) fn sum(accounts: &Accounts) -> i64 {
    accounts.values().map(|it| it.balance).sum()
}

/// The number of the newest transfer that any of them shows.
pub(super) fn newest(accounts: &Accounts) -> usize {
    accounts.values().map(|it| it.transfer).max().unwrap()
}
