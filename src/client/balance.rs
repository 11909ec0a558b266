//! Selects the server for the next request.
//!
//! A server on this host is preferred. Otherwise each request starts at a random server. A server
//! that failed is skipped for 30 seconds, and then gets one probe request at a time until one
//! succeeds.

use std::sync::Arc;
use std::time::Duration;

use keswick_base::clock::Clock;
use parking_lot::{Mutex, MutexGuard};

use crate::endpoint::Locality;

/// How long a server is skipped after a failure.
const FAILURE_COOLDOWN: Duration = Duration::from_secs(30);

/// Orders the servers and tracks which ones failed recently.
pub(crate) struct Balancer {
    /// Server indices, nearest server first.
    by_nearness: Vec<usize>,
    /// Whether the nearest server is on this host.
    prefers_first: bool,
    states: Mutex<Vec<State>>,
    clock: Arc<dyn Clock>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Healthy,
    SkippedUntil(Duration),
    BeingProbed,
}

/// Permit to send one request to a server. Dropping it without `finish` records neither success nor
/// failure.
pub(crate) struct ServerPermit<'a> {
    balancer: &'a Balancer,
    pub(crate) index: usize,
    is_probe: bool,
}

impl Balancer {
    /// Creates a balancer. `localities` has one entry per server, in index order.
    pub(crate) fn new(localities: &[Locality], clock: Arc<dyn Clock>) -> Self {
        let mut by_nearness: Vec<usize> = (0..localities.len()).collect();
        by_nearness.sort_by_key(|&index| localities[index]);
        Self {
            prefers_first: localities.contains(&Locality::Localhost),
            states: Mutex::new(vec![State::Healthy; localities.len()]),
            by_nearness,
            clock,
        }
    }

    /// Returns the server indices in the order to try them, starting at offset `start`.
    ///
    /// A server on this host is also tried first, so it appears twice.
    pub(crate) fn server_order(&self, start: usize) -> Vec<usize> {
        let count = self.by_nearness.len().max(1);
        let rotation = (0..self.by_nearness.len()).map(|step| (start % count + step) % count);
        let preferred = self.prefers_first.then_some(0);
        preferred
            .into_iter()
            .chain(rotation)
            .map(|position| self.by_nearness[position])
            .collect()
    }

    /// Returns a permit for server `index`, or `None` if the server failed recently or is being
    /// probed.
    pub(crate) fn try_acquire(&self, index: usize) -> Option<ServerPermit<'_>> {
        let now = self.clock.elapsed();
        let mut states = self.lock();
        let is_probe = match states[index] {
            State::Healthy => false,
            State::SkippedUntil(end) if end <= now => true,
            State::SkippedUntil(_) | State::BeingProbed => return None,
        };
        if is_probe {
            states[index] = State::BeingProbed;
        }

        Some(ServerPermit {
            balancer: self,
            index,
            is_probe,
        })
    }

    /// Returns a permit for server `index`, even if the server failed recently.
    pub(crate) fn force_acquire(&self, index: usize) -> ServerPermit<'_> {
        ServerPermit {
            balancer: self,
            index,
            is_probe: false,
        }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<State>> {
        self.states.lock()
    }
}

impl ServerPermit<'_> {
    /// Records the outcome of the request.
    pub(crate) fn finish(mut self, succeeded: bool) {
        let state = if succeeded {
            State::Healthy
        } else {
            State::SkippedUntil(self.balancer.clock.elapsed() + FAILURE_COOLDOWN)
        };
        self.balancer.lock()[self.index] = state;
        self.is_probe = false;
    }
}

impl Drop for ServerPermit<'_> {
    fn drop(&mut self) {
        // The probe was cancelled, so let the next request probe the server immediately.
        if self.is_probe {
            let now = self.balancer.clock.elapsed();
            self.balancer.lock()[self.index] = State::SkippedUntil(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use keswick_base::clock::ManualClock;

    use super::*;

    fn balancer(localities: &[Locality]) -> (Balancer, Arc<ManualClock>) {
        let clock = Arc::new(ManualClock::default());
        let shared: Arc<dyn Clock> = clock.clone();
        (Balancer::new(localities, shared), clock)
    }

    #[test]
    fn the_order_starts_with_a_local_server_or_at_any_position() {
        let (remote, _) = balancer(&[Locality::Remote; 3]);
        assert_eq!(remote.server_order(0), [0, 1, 2]);
        assert_eq!(remote.server_order(2), [2, 0, 1]);
        assert_eq!(remote.server_order(usize::MAX).len(), 3);
        let (mixed, _) = balancer(&[Locality::Remote, Locality::Local, Locality::Localhost]);
        assert_eq!(mixed.server_order(0), [2, 2, 1, 0]);
        assert_eq!(mixed.server_order(1), [2, 1, 0, 2]);
    }

    #[test]
    fn a_failed_server_is_skipped_and_then_probed_once() {
        let (balancer, clock) = balancer(&[Locality::Remote; 2]);
        balancer.try_acquire(0).expect("healthy").finish(false);
        assert!(balancer.try_acquire(0).is_none());
        assert!(balancer.try_acquire(1).is_some());
        clock.advance(FAILURE_COOLDOWN - Duration::from_nanos(1));
        assert!(balancer.try_acquire(0).is_none());
        clock.advance(Duration::from_nanos(1));
        let probe = balancer.try_acquire(0).expect("a probe");
        assert!(balancer.try_acquire(0).is_none(), "one probe at a time");
        probe.finish(false);
        assert!(balancer.try_acquire(0).is_none());
        clock.advance(FAILURE_COOLDOWN);
        balancer.try_acquire(0).expect("a probe").finish(true);
        let permits = (balancer.try_acquire(0), balancer.try_acquire(0));
        assert!(permits.0.is_some() && permits.1.is_some());
    }

    #[test]
    fn a_cancelled_probe_lets_the_next_one_through() {
        let (balancer, clock) = balancer(&[Locality::Remote; 2]);
        balancer.try_acquire(0).expect("healthy").finish(false);
        clock.advance(FAILURE_COOLDOWN);
        drop(balancer.try_acquire(0).expect("a probe"));
        assert!(balancer.try_acquire(0).is_some());
    }

    #[test]
    fn a_forced_permit_ignores_the_cooldown_and_ends_it_on_success() {
        let (balancer, _) = balancer(&[Locality::Remote; 2]);
        balancer.try_acquire(0).expect("healthy").finish(false);
        drop(balancer.force_acquire(0));
        assert!(balancer.try_acquire(0).is_none());
        balancer.force_acquire(0).finish(true);
        assert!(balancer.try_acquire(0).is_some());
    }
}
