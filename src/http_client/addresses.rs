//! Tracks which of the addresses of a service requests try first.
//!
//! Callers count up from the preferred index as they try further addresses, so an index wraps
//! around at the end of the list. A *changing request* is any request that is not a read.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use reqwest::Url;
use tokio::time::Instant;

const NO_ADDRESS: usize = usize::MAX;

/// The addresses of one service, in the configured order.
pub(crate) struct Addresses {
    /// Short name of the keystore, for logs.
    store: &'static str,
    /// At least one address.
    urls: Vec<Url>,
    /// For each address, whether it is a *silent address*: its last attempt was slow and got no
    /// response.
    silent: Vec<AtomicBool>,
    /// Index of the address that requests try first.
    preferred: AtomicUsize,
    /// Index of the address at which the last change has failed, or [`NO_ADDRESS`] if that change
    /// got a result.
    failed_change: AtomicUsize,
    /// Suppresses repeated failover warnings. Set when one is logged, and cleared when any address
    /// responds.
    is_failover_logged: AtomicBool,
    /// When the addresses before the preferred one last failed or were tested.
    tested_at: Mutex<Instant>,
}

impl Addresses {
    /// Returns `None` if `urls` is empty.
    pub(crate) fn new(store: &'static str, urls: Vec<Url>) -> Option<Self> {
        (!urls.is_empty()).then(|| Self {
            store,
            silent: urls.iter().map(|_| AtomicBool::new(false)).collect(),
            urls,
            preferred: AtomicUsize::new(0),
            failed_change: AtomicUsize::new(NO_ADDRESS),
            is_failover_logged: AtomicBool::new(false),
            tested_at: Mutex::new(Instant::now()),
        })
    }

    pub(crate) fn count(&self) -> usize {
        self.urls.len()
    }

    /// Returns the address at `index`, which wraps around at the end of the list.
    pub(crate) fn get(&self, index: usize) -> &Url {
        &self.urls[index % self.urls.len()]
    }

    /// Returns whether the last attempt at the address at `index` has waited without a response.
    pub(crate) fn is_silent(&self, index: usize) -> bool {
        self.silent[index % self.count()].load(Ordering::Relaxed)
    }

    /// Records whether `address` was silent in its last attempt. Ignores an unknown address.
    pub(crate) fn set_silent(&self, address: &Url, is_silent: bool) {
        for (url, silent) in self.urls.iter().zip(&self.silent) {
            if silent.load(Ordering::Relaxed) != is_silent && url == address {
                silent.store(is_silent, Ordering::Relaxed);
            }
        }
    }

    /// Returns the index of the address that requests try first.
    pub(crate) fn preferred(&self) -> usize {
        self.preferred.load(Ordering::Relaxed)
    }

    /// Returns the index of the address that a change tries first. A failed change is not repeated,
    /// so the next change goes to the next address instead.
    pub(crate) fn first_for_change(&self) -> usize {
        match self.failed_change.load(Ordering::Relaxed) {
            NO_ADDRESS => self.preferred(),
            failed => failed + 1,
        }
    }

    /// Records that a change has failed at a server that may still serve reads.
    pub(crate) fn record_failed_change(&self, index: usize) {
        self.failed_change
            .store(index % self.count(), Ordering::Relaxed);
    }

    /// Switches the preferred address from index `failed` to index `next`. Does nothing if another
    /// request has already switched.
    pub(crate) fn fail_over(&self, failed: usize, next: usize) {
        let failed = failed % self.count();
        let next = next % self.count();
        if failed == next || !self.switch(failed, next) {
            return;
        }

        *self.tested_at.lock() = Instant::now();

        if !self.is_failover_logged.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                store = self.store,
                from = origin(self.get(failed)),
                to = origin(self.get(next)),
                "keystore endpoint failed; trying the next endpoint"
            );
        }
    }

    /// Switches the preferred address from index `current` back to the recovered index `earlier`.
    pub(crate) fn fail_back(&self, current: usize, earlier: usize) {
        if self.switch(current, earlier) {
            tracing::info!(
                store = self.store,
                to = origin(self.get(earlier)),
                "keystore endpoint has recovered and is used again"
            );
        }
    }

    /// Records that an address has served a request, so that the next failover is logged.
    pub(crate) fn record_success(&self, is_read: bool) {
        if !is_read {
            self.failed_change.store(NO_ADDRESS, Ordering::Relaxed);
        }
        self.is_failover_logged.store(false, Ordering::Relaxed);
    }

    /// Returns whether the caller should test the addresses before the preferred one now. Returns
    /// `true` at most once within `interval`.
    pub(crate) fn begin_fail_back(&self, interval: Duration) -> bool {
        if self.preferred() == 0 {
            return false;
        }

        let mut tested_at = self.tested_at.lock();
        let is_due = tested_at.elapsed() >= interval;
        if is_due {
            *tested_at = Instant::now();
        }
        is_due
    }

    fn switch(&self, from: usize, to: usize) -> bool {
        let order = Ordering::Relaxed;
        self.preferred
            .compare_exchange(from, to, order, order)
            .is_ok()
    }
}

/// Returns the scheme, host and port of `url`, for messages. Omits the rest, which may contain a
/// password.
pub fn origin(url: &Url) -> String {
    url.origin().ascii_serialization()
}
