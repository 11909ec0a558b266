//! Limits the memory of all requests in flight: their heads, bodies, parsed forms and responses.
//!
//! Each request holds a [`Reservation`], which is an estimate of its memory, from one shared
//! [`MemoryBudget`]. A request gets memory only while the total of all reservations stays within
//! the limit of its class. Large requests therefore can't crowd out tiny ones, such as an object
//! store's request for a data key.
//!
//! | class | requests                                                 | limit   |
//! |-------|----------------------------------------------------------|---------|
//! | large | those that reserve more than 256 KiB                     | 192 MiB |
//! | small | all others                                               | 240 MiB |
//! | tiny  | of a client with a policy; body and response up to 1 KiB | 288 MiB |
//!
//! The budget is 288 MiB, or less if the process has a memory limit. The manual allows 512 MiB for
//! serving clients. The difference is for the connections, and for memory that the allocator has
//! not yet returned.
//!
//! Hot path: a small request changes one shared counter twice.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use keswick_base::memory::MemoryBudgets;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

/// Reserved memory up to which large requests are accepted.
const LARGE_REQUESTS_LIMIT: usize = 192 << 20;

/// Difference between the limits for large and for small requests, and also between those for small
/// and for tiny requests.
const SMALL_REQUESTS_RESERVE: usize = 48 << 20;

/// Largest reservation of a small request. It has space for the response of `/v1/metrics`.
const SMALL_REQUEST_BYTES_MAX: usize = 256 << 10;

/// Memory for the task of a request, for a body of [`TINY_BODY_BYTES_MAX`], and for its response.
const BASE_BYTES: usize = 16 << 10;

/// Size up to which a body or a response needs no reservation of its own.
pub(super) const TINY_BODY_BYTES_MAX: usize = 1024;

/// Memory for each byte of a body: the body itself, the decoded input, the output and the response.
const BYTES_PER_BODY_BYTE: usize = 4;

/// Memory for each JSON value, however short its text is. The worst case is an empty item in a
/// batch request of the Vault transit API, because each item gets its own result.
const BYTES_PER_VALUE: usize = 512;

/// Cap on the estimated memory for the JSON values of one body. The cap is safe: only a body of the
/// Vault transit API can have enough values to reach it, and that API's parser drops excess values.
const PARSED_BYTES_MAX: usize = 32 << 20;

/// Memory for each header, in addition to its text.
const BYTES_PER_HEADER: usize = 128;

/// Maximum number of large bodies that wait for memory. Each holds at most one flow control window
/// in the meantime.
const WAITING_BODIES_MAX: usize = 64;

/// Largest reservation with which a body may wait for more.
const WAITING_BODY_BYTES_MAX: usize = 1 << 20;

/// How long a large body waits for memory. The time counts toward the timeout for the body.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// Interval at which a waiting body tries again to get memory. It polls, so that other requests
/// don't have to send a notification when they end.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The memory for all requests of a server.
#[derive(Clone, Copy)]
pub(super) struct MemoryBudget(&'static BudgetState);

struct BudgetState {
    /// Number of bytes that the requests have reserved.
    reserved: AtomicUsize,
    /// Current value of [`LARGE_REQUESTS_LIMIT`].
    large_requests_limit: AtomicUsize,
    /// Current value of [`SMALL_REQUESTS_RESERVE`].
    small_requests_reserve: AtomicUsize,
    /// Reserved memory up to which tiny requests are accepted.
    tiny_requests_limit: AtomicUsize,
    waiting_bodies: Semaphore,
}

/// Decides how full the budget may be for a request to still get memory.
#[derive(Clone, Copy)]
enum RequestClass {
    /// May fill the budget up to the limit for large requests.
    Large,
    /// May also use the reserve for small requests.
    Small,
    /// May also use a second reserve of that size. This class is for a client with a policy, and
    /// covers only a tiny body and response.
    TinyOfKnownClient,
}

/// A *reservation*: the part of the budget that one request holds until this value is dropped.
pub(super) struct Reservation {
    budget: MemoryBudget,
    /// Memory for the request without a large body or response.
    base: usize,
    /// Reserved memory, including `base`.
    held: usize,
}

/// Returns the memory that a parsed header takes.
pub(super) fn header_bytes(name: &str, value: &[u8]) -> usize {
    BYTES_PER_HEADER + name.len() + value.len()
}

impl MemoryBudget {
    pub(super) fn new() -> Self {
        // Leak the counter, so that requests need no reference count. A process creates at most two
        // budgets.
        Self(Box::leak(Box::new(BudgetState {
            reserved: AtomicUsize::new(0),
            large_requests_limit: AtomicUsize::new(LARGE_REQUESTS_LIMIT),
            small_requests_reserve: AtomicUsize::new(SMALL_REQUESTS_RESERVE),
            tiny_requests_limit: AtomicUsize::new(
                LARGE_REQUESTS_LIMIT + 2 * SMALL_REQUESTS_RESERVE,
            ),
            waiting_bodies: Semaphore::new(WAITING_BODIES_MAX),
        })))
    }

    /// Sets the limits to those in `budgets`, but not above their usual values.
    pub(super) fn limit_to(self, budgets: &MemoryBudgets) {
        let large = LARGE_REQUESTS_LIMIT.min(budgets.large_requests);
        let small = SMALL_REQUESTS_RESERVE.min(budgets.small_requests);
        self.0.large_requests_limit.store(large, Ordering::Relaxed);
        self.0
            .small_requests_reserve
            .store(small, Ordering::Relaxed);

        // Requests in flight may hold more than a lower limit. Keep a reserve above them.
        let former = self.0.tiny_requests_limit.load(Ordering::Relaxed);
        let in_use = former.min(self.0.reserved.load(Ordering::Relaxed) + small);
        let tiny = in_use.max(large + 2 * small);
        self.0.tiny_requests_limit.store(tiny, Ordering::Relaxed);
    }

    /// Reserves memory for a request whose head takes `head_bytes`. Returns `None` if the server is
    /// overloaded.
    pub(super) fn admit(
        self,
        head_bytes: usize,
        is_known_client: impl FnOnce() -> bool,
    ) -> Option<Reservation> {
        let base = BASE_BYTES + head_bytes;
        let is_admitted = self.take(base, RequestClass::Small)
            || (is_known_client() && self.take(base, RequestClass::TinyOfKnownClient));

        is_admitted.then(|| Reservation {
            budget: self,
            base,
            held: base,
        })
    }

    /// Adds `bytes` to the reserved memory. Returns `false` instead if the sum would exceed the
    /// limit of `class`.
    fn take(self, bytes: usize, class: RequestClass) -> bool {
        let reserve = self.0.small_requests_reserve.load(Ordering::Relaxed);
        let large_limit = self.0.large_requests_limit.load(Ordering::Relaxed);
        let limit = match class {
            RequestClass::Large => large_limit,
            RequestClass::Small => large_limit + reserve,
            RequestClass::TinyOfKnownClient => self.0.tiny_requests_limit.load(Ordering::Relaxed),
        };

        let add = |used: usize| used.checked_add(bytes).filter(|sum| *sum <= limit);
        self.0
            .reserved
            .try_update(Ordering::Relaxed, Ordering::Relaxed, add)
            .is_ok()
    }
}

impl Reservation {
    /// Reserves memory for handling a body of `bytes` that has at most `values` JSON values.
    /// Returns `false` if the server is overloaded.
    pub(super) fn cover_body(&mut self, bytes: usize, values: usize) -> bool {
        let parsed = values.saturating_mul(BYTES_PER_VALUE).min(PARSED_BYTES_MAX);
        self.resize(bytes * BYTES_PER_BODY_BYTE + parsed)
    }

    /// Repeats [`Self::cover_body`] for a short time. Rejecting a large body is expensive, because
    /// it must be read anyway.
    pub(super) async fn wait_to_cover_body(&mut self, bytes: usize, values: usize) -> bool {
        // Don't wait while holding much memory: such requests would each wait for the memory of
        // the others.
        if self.held > WAITING_BODY_BYTES_MAX {
            return false;
        }
        let Ok(_permit) = self.budget.0.waiting_bodies.try_acquire() else {
            return false;
        };

        let deadline = Instant::now() + WAIT_MAX;
        while Instant::now() < deadline {
            sleep(RETRY_INTERVAL).await;
            if self.cover_body(bytes, values) {
                return true;
            }
        }

        false
    }

    /// Sets the memory that the request holds in addition to its base. Returns `false` if the
    /// server is overloaded.
    pub(super) fn resize(&mut self, extra: usize) -> bool {
        let wanted = self.base + extra;
        let class = if wanted <= SMALL_REQUEST_BYTES_MAX {
            RequestClass::Small
        } else {
            RequestClass::Large
        };

        if wanted > self.held && !self.budget.take(wanted - self.held, class) {
            return false;
        }
        if wanted < self.held {
            self.budget
                .0
                .reserved
                .fetch_sub(self.held - wanted, Ordering::Relaxed);
        }

        self.held = wanted;
        true
    }

    /// Releases the memory for a large body or response. The request keeps its base.
    pub(super) fn keep_only_base(&mut self) {
        self.resize(0);
    }

    /// Moves the memory above the base to `response`, which holds it until its last byte has been
    /// sent or dropped.
    pub(super) fn transfer_to(&mut self, response: Bytes) -> Bytes {
        let held = std::mem::replace(&mut self.held, self.base) - self.base;
        let _reservation = Self {
            budget: self.budget,
            base: 0,
            held,
        };
        Bytes::from_owner(ReservedBytes {
            response,
            _reservation,
        })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget
            .0
            .reserved
            .fetch_sub(self.held, Ordering::Relaxed);
    }
}

struct ReservedBytes {
    response: Bytes,
    _reservation: Reservation,
}

impl AsRef<[u8]> for ReservedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.response
    }
}

#[cfg(test)]
mod tests {
    use crate::limits::TRANSIT_DECRYPT_BODY_BYTES_MAX;

    use super::*;

    /// Admits requests that each hold `extra` bytes, until the next one is rejected.
    fn fill(budget: MemoryBudget, extra: usize, is_known: bool) -> Vec<Reservation> {
        let next = || {
            budget
                .admit(0, || is_known)
                .take_if(|request| request.resize(extra))
        };
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn large_requests_and_unknown_clients_leave_memory_for_object_stores() {
        let budget = MemoryBudget::new();
        let large = fill(budget, 1 << 20, true);
        let of_unknown_clients = fill(budget, 0, false);
        let of_known_clients = fill(budget, 0, true);

        // Each reserve of 48 MiB has space for 3072 requests of 16 KiB.
        assert!(of_unknown_clients.len() >= 3000 && of_known_clients.len() >= 3000);
        assert_eq!(
            budget.0.reserved.load(Ordering::Relaxed),
            LARGE_REQUESTS_LIMIT + 2 * SMALL_REQUESTS_RESERVE
        );
        drop((large, of_unknown_clients, of_known_clients));
        assert_eq!(budget.0.reserved.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn object_stores_keep_their_memory_while_the_budget_shrinks() {
        let budget = MemoryBudget::new();
        let large = fill(budget, 1 << 20, true);
        let nearly_full = MemoryBudgets::within(Some(1 << 30), 830 << 20);
        budget.limit_to(&nearly_full);
        assert!(fill(budget, 0, true).len() >= 250);

        drop(large);
        budget.limit_to(&nearly_full);
        assert!(fill(budget, 0, true).len() * BASE_BYTES < 32 << 20);
    }

    #[test]
    fn the_budget_follows_a_memory_limit_in_both_directions() {
        let budget = MemoryBudget::new();

        // With a cluster state of 830 MiB, a limit of 1 GiB leaves less than 20 MiB for large
        // requests.
        budget.limit_to(&MemoryBudgets::within(Some(1 << 30), 830 << 20));
        let large = fill(budget, 1 << 20, true);
        assert!((10..20).contains(&large.len()));
        // The two reserves have at least 4 MiB each, which is space for 512 requests of 16 KiB.
        assert!(fill(budget, 0, true).len() >= 500);

        // Without a limit, large requests get 192 MiB again. `large` still holds a part of that.
        budget.limit_to(&MemoryBudgets::within(None, 830 << 20));
        let more_large = fill(budget, 1 << 20, true);
        assert!((170..192).contains(&more_large.len()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_body_waits_briefly_for_memory() {
        let budget = MemoryBudget::new();
        let others = fill(budget, 1 << 20, true);
        let mut request = budget.admit(0, || true).expect("admitted");
        assert!(!request.wait_to_cover_body(1 << 20, 0).await);
        let release = async {
            sleep(WAIT_MAX / 2).await;
            drop(others);
        };
        assert!(tokio::join!(request.wait_to_cover_body(1 << 20, 0), release).0);
    }

    #[test]
    fn the_largest_body_fits_and_its_response_holds_memory_until_it_is_sent() {
        let budget = MemoryBudget::new();
        let mut request = budget.admit(0, || false).expect("admitted");
        assert!(request.cover_body(TRANSIT_DECRYPT_BODY_BYTES_MAX, usize::MAX));
        assert!(request.resize(5000));
        let rest = request.transfer_to(vec![0; 5000].into()).split_off(4999);
        drop(request);
        assert_eq!(budget.0.reserved.load(Ordering::Relaxed), 5000);
        drop(rest);
        assert_eq!(budget.0.reserved.load(Ordering::Relaxed), 0);
    }
}
