//! How many connections a listener has, in total and from each address.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

use rustix::process::{Resource, getrlimit};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::config::Limits;

/// Room for one connection, until it is dropped.
#[derive(Debug)]
pub(super) struct Slot {
    _total: OwnedSemaphorePermit,
    pub(super) address: IpAddr,
    taken: Arc<Mutex<HashMap<IpAddr, usize>>>,
}

/// Room for connections, in total and for each address.
#[derive(Debug)]
pub(super) struct Slots {
    total: Arc<Semaphore>,
    per_address: usize,
    taken: Arc<Mutex<HashMap<IpAddr, usize>>>,
}

impl Slots {
    pub(super) fn new(limits: &Limits) -> Self {
        // A node has two listeners, and must still be able to open its own files.
        let files = getrlimit(Resource::Nofile).current.and_then(|most| usize::try_from(most).ok());
        let total =
            Arc::new(Semaphore::new(limits.connections.min(files.unwrap_or(usize::MAX) / 3)));
        Self { total, per_address: limits.connections_per_address, taken: Arc::default() }
    }

    /// `None` if there is none left for this address.
    pub(super) fn take(&self, address: IpAddr) -> Option<Slot> {
        let total = Arc::clone(&self.total).try_acquire_owned().ok()?;
        let mut taken = self.taken.lock().unwrap_or_else(PoisonError::into_inner);
        let count = taken.entry(address).or_default();
        if *count >= self.per_address {
            return None;
        }
        *count += 1;
        Some(Slot { _total: total, address, taken: Arc::clone(&self.taken) })
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut taken = self.taken.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(count) = taken.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                taken.remove(&self.address);
            }
        }
    }
}
