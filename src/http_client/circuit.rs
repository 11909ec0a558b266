//! Circuit breaker: while a service keeps failing, requests fail immediately instead of waiting for
//! a timeout.
//!
//! * *Closed*: all requests pass. [`CIRCUIT_FAILURES`] consecutive failures open the circuit.
//! * *Open*: all requests fail immediately, until a pause has elapsed.
//! * *Half open*: one probe request passes. Its success closes the circuit, and its failure doubles
//!   the next pause.

use std::time::Duration;

use keswick_base::tasks::backoff::{next_pause, with_jitter};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::error::{Cause, RemoteError};
use crate::limits::{CIRCUIT_FAILURES, CIRCUIT_PAUSE_MAX};

/// Initial time for which an external keystore's circuit breaker stays open, with ±25% jitter. The
/// time doubles up to `CIRCUIT_PAUSE_MAX`.
const CIRCUIT_PAUSE_MIN: Duration = Duration::from_millis(500);

/// State of a circuit breaker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CircuitPhase {
    /// All requests pass.
    Closed,
    /// Requests fail immediately.
    Open,
    /// One probe request passes, to test whether the service has recovered.
    HalfOpen,
}

/// Snapshot of a circuit breaker, for status and metrics.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CircuitView {
    /// Current state.
    pub phase: CircuitPhase,
    /// Number of failed requests since the last success.
    pub failures: u32,
    /// Number of times that the circuit has opened.
    pub opened: u64,
    /// Number of retries. The HTTP client fills this in, because the circuit breaker doesn't see
    /// retries.
    pub retries: u64,
    /// Number of times that a slow read was also sent to another address.
    pub hedges: u64,
    /// Time since the circuit opened, or `None` if it is closed.
    pub open_for: Option<Duration>,
    /// Whether a request would be rejected now. This is false for an open circuit whose pause has
    /// elapsed, because the next request is let through as a probe.
    pub refuses: bool,
    /// Message of the last failure. Cleared when a request succeeds.
    pub last_failure: Option<String>,
}

/// Circuit breaker for one service.
pub(crate) struct Circuit {
    store: &'static str,
    state: Mutex<State>,
}

struct State {
    phase: Phase,
    failures: u32,
    opened: u64,
    /// When the circuit opened. `None` while it is closed.
    opened_at: Option<Instant>,
    last_failure: Option<RemoteError>,
}

enum Phase {
    Closed,
    Open { until: Instant, pause: Duration },
    HalfOpen { pause: Duration },
}

/// Permission to send one request. Dropping it without reporting a result counts as neither success
/// nor failure.
pub(crate) struct Permit<'a> {
    circuit: &'a Circuit,
    is_probe: bool,
}

impl Circuit {
    /// Creates a closed circuit breaker. `store` is the keystore's name for log messages.
    pub(crate) fn new(store: &'static str) -> Self {
        let state = State {
            phase: Phase::Closed,
            failures: 0,
            opened: 0,
            opened_at: None,
            last_failure: None,
        };
        Self {
            store,
            state: Mutex::new(state),
        }
    }

    /// Acquires permission to send a request.
    ///
    /// # Errors
    ///
    /// [`RemoteError::CircuitOpen`] if the circuit is open or a probe request is already in flight.
    pub(crate) fn enter(&self) -> Result<Permit<'_>, RemoteError> {
        let mut state = self.state();
        let is_probe = match state.phase {
            Phase::Closed => false,
            Phase::Open { until, pause } if until <= Instant::now() => {
                state.phase = Phase::HalfOpen { pause };
                true
            }
            Phase::Open { .. } | Phase::HalfOpen { .. } => return Err(state.circuit_open_error()),
        };

        Ok(Permit {
            circuit: self,
            is_probe,
        })
    }

    /// Returns a snapshot of the current state.
    pub(crate) fn view(&self) -> CircuitView {
        let state = self.state();
        CircuitView {
            phase: match state.phase {
                Phase::Closed => CircuitPhase::Closed,
                Phase::Open { .. } => CircuitPhase::Open,
                Phase::HalfOpen { .. } => CircuitPhase::HalfOpen,
            },
            failures: state.failures,
            opened: state.opened,
            retries: 0,
            hedges: 0,
            refuses: match state.phase {
                Phase::Closed => false,
                Phase::Open { until, .. } => until > Instant::now(),
                Phase::HalfOpen { .. } => true,
            },
            open_for: state.opened_at.map(|at| at.elapsed()),
            last_failure: state.last_failure.as_ref().map(ToString::to_string),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl State {
    fn circuit_open_error(&self) -> RemoteError {
        let last = self.last_failure.as_ref();
        RemoteError::CircuitOpen {
            cause: Cause {
                text: last.map_or_else(String::new, ToString::to_string),
                is_tls_mismatch: last.is_some_and(RemoteError::is_tls_mismatch),
            },
            is_unreachable: !matches!(last, Some(RemoteError::Refused { .. })),
        }
    }

    fn open(&mut self, pause: Duration) {
        let until = Instant::now() + with_jitter(pause, 0.25);
        self.phase = Phase::Open { until, pause };
    }
}

impl Permit<'_> {
    /// Returns whether this request is the probe of a half-open circuit. A probe needs only one
    /// attempt per address.
    pub(crate) fn is_probe(&self) -> bool {
        self.is_probe
    }

    /// Reports that the request succeeded, which closes the circuit.
    pub(crate) fn succeed(mut self) {
        self.is_probe = false;
        let mut state = self.circuit.state();
        if !matches!(state.phase, Phase::Closed) {
            tracing::info!(
                store = self.circuit.store,
                "keystore circuit breaker closed"
            );
        }

        state.phase = Phase::Closed;
        state.failures = 0;
        state.opened_at = None;
        state.last_failure = None;
    }

    /// Reports that the request failed, which may open the circuit.
    pub(crate) fn fail(mut self, error: &RemoteError) {
        let is_probe = std::mem::take(&mut self.is_probe);
        let mut state = self.circuit.state();
        state.failures = state.failures.saturating_add(1);
        state.last_failure = Some(error.clone());

        match state.phase {
            Phase::HalfOpen { pause } if is_probe => {
                state.open(next_pause(pause, CIRCUIT_PAUSE_MAX));
            }
            Phase::Closed if state.failures >= CIRCUIT_FAILURES => {
                tracing::warn!(
                    store = self.circuit.store,
                    %error,
                    "keystore circuit breaker opened after repeated failures"
                );
                state.opened += 1;
                state.opened_at = Some(Instant::now());
                state.open(CIRCUIT_PAUSE_MIN);
            }
            // Either the threshold is not reached yet, or the request was sent before the circuit
            // opened.
            Phase::Closed | Phase::Open { .. } | Phase::HalfOpen { .. } => {}
        }
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        // The probe was cancelled, so let the next request probe immediately.
        if self.is_probe {
            let mut state = self.circuit.state();
            if let Phase::HalfOpen { pause } = state.phase {
                let until = Instant::now();
                state.phase = Phase::Open { until, pause };
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure() -> RemoteError {
        RemoteError::Connect {
            origin: "http://store".to_owned(),
            reason: "refused".into(),
        }
    }

    fn fail_until_open(circuit: &Circuit) {
        for _ in 0..CIRCUIT_FAILURES {
            circuit.enter().expect("closed").fail(&failure());
        }
        assert_eq!(circuit.view().phase, CircuitPhase::Open);
    }

    #[tokio::test(start_paused = true)]
    async fn opens_after_failures_in_a_row_only() {
        let circuit = Circuit::new("test");
        for _ in 0..20 {
            for _ in 1..CIRCUIT_FAILURES {
                circuit.enter().expect("closed").fail(&failure());
            }
            circuit.enter().expect("closed").succeed();
        }
        assert_eq!(circuit.view().opened, 0);
        fail_until_open(&circuit);
        let refused = circuit.enter().err().expect("open");
        assert!(matches!(
            &refused,
            RemoteError::CircuitOpen {
                is_unreachable: true,
                ..
            }
        ));
        assert!(refused.to_string().contains("http://store"), "{refused}");
        assert!(circuit.view().refuses);
        tokio::time::advance(CIRCUIT_PAUSE_MIN * 5 / 4).await;
        let view = circuit.view();
        assert_eq!((view.refuses, view.phase), (false, CircuitPhase::Open));
        assert_eq!(circuit.view().opened, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn one_probe_request_tests_whether_the_service_has_recovered() {
        let circuit = Circuit::new("test");
        fail_until_open(&circuit);
        for _ in 0..5 {
            tokio::time::advance(CIRCUIT_PAUSE_MAX * 5 / 4).await;
            let probe = circuit.enter().expect("half open");
            assert!(probe.is_probe());
            assert!(circuit.enter().is_err(), "there is one probe");
            probe.fail(&failure());
            assert!(circuit.enter().is_err(), "open again");
        }
        let open_for = circuit.view().open_for;
        assert_eq!(
            open_for,
            Some(CIRCUIT_PAUSE_MAX * 5 / 4 * 5),
            "counted from the first opening"
        );
        tokio::time::advance(CIRCUIT_PAUSE_MAX * 5 / 4).await;
        circuit.enter().expect("half open").succeed();
        let view = circuit.view();
        assert_eq!((view.phase, view.failures), (CircuitPhase::Closed, 0));
        assert_eq!(view.open_for, None);
        assert_eq!(view.last_failure, None);
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_cancelled_probe_the_next_request_probes() {
        let circuit = Circuit::new("test");
        fail_until_open(&circuit);
        tokio::time::advance(CIRCUIT_PAUSE_MAX).await;
        drop(circuit.enter().expect("half open"));
        assert!(circuit.enter().expect("half open").is_probe());
    }

    #[tokio::test(start_paused = true)]
    async fn failures_of_earlier_requests_do_not_prolong_an_open_circuit() {
        let circuit = Circuit::new("test");
        let early = circuit.enter().expect("closed");
        let late = circuit.enter().expect("closed");
        fail_until_open(&circuit);
        early.fail(&failure());
        tokio::time::advance(CIRCUIT_PAUSE_MIN * 5 / 4).await;
        let probe = circuit.enter().expect("half open");
        late.succeed();
        assert_eq!(circuit.view().phase, CircuitPhase::Closed);
        drop(probe);
        assert_eq!(circuit.view().phase, CircuitPhase::Closed);
    }
}
