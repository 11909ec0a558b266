//! Tracks the health of a keystore, based on ordinary calls and status probes.

use std::time::Duration;

use keswick_base::name::{KeyName, OwnedKeyName};
use keswick_base::text::redaction::redact_urls;
use keswick_keystore::StoreError;
use keswick_keystore::command::{Change, Deleted};
use keswick_keystore::unavailable::is_cluster_outage;
use keswick_telemetry::metrics::histogram::{Histogram, HistogramView, LATENCY};
use parking_lot::Mutex;
use tokio::time::Instant;

/// Kind of keystore call. Used as a metric label.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StoreCall {
    /// Creates or imports a key.
    Create,
    /// Reads a key.
    Get,
    /// Deletes a key.
    Delete,
    /// Lists keys.
    List,
    /// Queries the keystore's status.
    Status,
    /// Performs a key operation on a central KES server, which doesn't reveal the key.
    Use,
    /// Adds a version to a key.
    Rotate,
    /// Any other change, such as disabling a key, or restoring or purging a removed key.
    Change,
}

impl StoreCall {
    /// Returns the call type for `change`, and the verb that names its tracing span.
    pub fn of(change: &Change) -> (Self, &'static str) {
        match change {
            Change::Create(..)
            | Change::CreateWith(..)
            | Change::CreateSigning { .. }
            | Change::Import(..) => (Self::Create, "create"),
            Change::Rotate(_) => (Self::Rotate, "rotate"),
            Change::Delete | Change::DeleteRestorably => (Self::Delete, "delete"),
            Change::Restore(Deleted::Key(_), _) => (Self::Change, "restore"),
            Change::Purge(Deleted::Key(_), _) => (Self::Change, "purge"),
            Change::Purge(Deleted::Version(_) | Deleted::AddedVersion(..), _) => {
                (Self::Change, "erase")
            }
            Change::Schedule(_)
            | Change::Edit(_)
            | Change::Alias(..)
            | Change::Disable(_)
            | Change::Enable(_)
            | Change::Remove(_)
            | Change::Restore(Deleted::Version(_) | Deleted::AddedVersion(..), _) => {
                (Self::Change, "change")
            }
        }
    }
}

/// Outcome of a keystore call. Used as a metric label.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CallOutcome {
    /// The call succeeded or had an ordinary negative result, such as "not found".
    Ok,
    /// The keystore is unreachable.
    Unreachable,
    /// The keystore reported that it is temporarily unavailable.
    Unavailable,
    /// Too many calls were in progress, so the call was not sent.
    Overloaded,
    /// The keystore responded with an error.
    Failed,
}

/// The metric label of each operation, in the order of the variants, which serve as indexes.
const OPERATIONS: [(StoreCall, &str); 8] = [
    (StoreCall::Create, "create"),
    (StoreCall::Get, "get"),
    (StoreCall::Delete, "delete"),
    (StoreCall::List, "list"),
    (StoreCall::Status, "status"),
    (StoreCall::Use, "use"),
    (StoreCall::Rotate, "rotate"),
    (StoreCall::Change, "change"),
];

/// The metric label of each outcome, in the order of the variants, which serve as indexes.
const OUTCOMES: [(CallOutcome, &str); 5] = [
    (CallOutcome::Ok, "ok"),
    (CallOutcome::Unreachable, "unreachable"),
    (CallOutcome::Unavailable, "unavailable"),
    (CallOutcome::Overloaded, "overloaded"),
    (CallOutcome::Failed, "failed"),
];

impl CallOutcome {
    /// Classifies `error` by what it shows about the keystore. A rejected request counts as `Ok`,
    /// because the keystore has worked correctly.
    fn of(error: &StoreError) -> Self {
        match error {
            StoreError::Exists
            | StoreError::NotFound
            | StoreError::Deleted { .. }
            | StoreError::InvalidName { .. }
            | StoreError::Refused(_)
            | StoreError::LimitReached(_)
            | StoreError::RejectedByCentral { .. }
            | StoreError::Unsupported { .. } => Self::Ok,
            StoreError::Unreachable { .. } => Self::Unreachable,
            StoreError::Unavailable { .. } | StoreError::Full { .. } => Self::Unavailable,
            StoreError::Overloaded { .. } => Self::Overloaded,
            StoreError::Failed { .. } | StoreError::NotAuthentic { .. } => Self::Failed,
        }
    }

    /// Returns whether the outcome indicates that the keystore is unreachable or unavailable.
    pub(super) fn is_outage(self) -> bool {
        matches!(self, Self::Unreachable | Self::Unavailable)
    }

    /// Returns the label for metrics and spans.
    pub fn as_str(self) -> &'static str {
        OUTCOMES[self as usize].1
    }
}

/// An ongoing keystore failure.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failure {
    /// Outcome of the last failed call.
    pub outcome: CallOutcome,
    /// Error message, without passwords and URL query strings.
    pub text: String,
    /// Time since the last failed call.
    pub age: Duration,
    /// Time since the first of the consecutive failed calls.
    pub since: Duration,
}

/// Health of a keystore at one point in time.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HealthView {
    /// The ongoing failure, or `None` if the keystore is healthy.
    pub failure: Option<Failure>,
    /// Time since the last successful call or probe.
    pub last_success: Option<Duration>,
    /// Latency of the last successful status call.
    pub latency: Option<Duration>,
}

/// Statistics for all keystore calls that share an operation and an outcome.
#[derive(Clone, PartialEq, Debug)]
pub struct CallStatistics {
    /// Label of the operation.
    pub operation: &'static str,
    /// Label of the outcome.
    pub outcome: &'static str,
    /// Histogram of the call durations.
    pub times: HistogramView,
}

/// Tracks the health of one keystore.
#[derive(Default)]
pub(super) struct Health {
    state: Mutex<HealthState>,
}

#[derive(Default)]
struct HealthState {
    failure: Option<OngoingFailure>,
    last_success: Option<Instant>,
    latency: Option<Duration>,
    /// Name of the most recently read key. Probes read this key to test the keystore.
    sample: Option<OwnedKeyName>,
}

struct OngoingFailure {
    /// Whether the cluster has failed, and not an external keystore.
    is_cluster_outage: bool,
    operation: StoreCall,
    outcome: CallOutcome,
    text: String,
    /// Time of the last failed call, which the fields above describe.
    at: Instant,
    /// Time of the first of the consecutive failed calls.
    since: Instant,
}

impl Health {
    /// Records the result of a call and returns its outcome.
    pub(super) fn record_call<T>(
        &self,
        operation: StoreCall,
        result: &Result<T, StoreError>,
        time: Duration,
    ) -> CallOutcome {
        let outcome = match result {
            Ok(_) => CallOutcome::Ok,
            Err(error) => CallOutcome::of(error),
        };

        let mut state = self.state.lock();
        match result {
            Ok(_) => state.record_success(operation, time),
            // An ordinary negative result, such as "not found", shows that the keystore works.
            Err(_) if outcome == CallOutcome::Ok => state.record_success(operation, time),
            // The call was not sent, so it shows nothing about the keystore.
            Err(_) if outcome == CallOutcome::Overloaded => {}
            Err(error) => state.record_failure(operation, outcome, error),
        }
        outcome
    }

    /// Remembers the name of a successfully read key, so that probes can use it to test the
    /// keystore. Clears the name if that key no longer exists.
    pub(super) fn record_key_read<T>(&self, name: KeyName<'_>, result: &Result<T, StoreError>) {
        let mut state = self.state.lock();
        let is_sample = state.sample.as_ref().map(OwnedKeyName::borrowed) == Some(name);
        match result {
            Ok(_) if !is_sample => state.sample = Some(name.into()),
            Err(StoreError::NotFound | StoreError::Deleted { .. }) if is_sample => {
                state.sample = None;
            }
            _ => {}
        }
    }

    /// Returns the name of the most recently read key, which probes read to test the keystore.
    pub(super) fn probe_key(&self) -> Option<OwnedKeyName> {
        self.state.lock().sample.clone()
    }

    /// Returns whether the keystore is reachable but has been responding with errors.
    pub(super) fn is_refusing(&self) -> bool {
        self.state
            .lock()
            .failure
            .as_ref()
            .is_some_and(|failure| failure.outcome == CallOutcome::Failed)
    }

    /// Returns the current health.
    pub(super) fn view(&self) -> HealthView {
        let state = self.state.lock();
        HealthView {
            failure: state.failure.as_ref().map(|failure| Failure {
                outcome: failure.outcome,
                text: failure.text.clone(),
                age: failure.at.elapsed(),
                since: failure.since.elapsed(),
            }),
            last_success: state.last_success.map(|at| at.elapsed()),
            latency: state.latency,
        }
    }
}

impl HealthState {
    fn record_success(&mut self, operation: StoreCall, time: Duration) {
        // A cluster node reads keys from its own state, which doesn't show that the cluster works
        // again.
        if operation == StoreCall::Get
            && self
                .failure
                .as_ref()
                .is_some_and(|failure| failure.is_cluster_outage)
        {
            return;
        }

        self.last_success = Some(Instant::now());
        if operation == StoreCall::Status {
            self.latency = Some(time);
        }

        // Any success ends the failure, with one exception: a successful status call doesn't clear
        // the error response to an ordinary call, because a service may report itself healthy and
        // still reject requests.
        let rejects_ordinary_calls = self.failure.as_ref().is_some_and(|failure| {
            failure.operation != StoreCall::Status && !failure.outcome.is_outage()
        });
        let keeps_failure = operation == StoreCall::Status && rejects_ordinary_calls;
        if !keeps_failure {
            self.failure = None;
        }
    }

    fn record_failure(&mut self, operation: StoreCall, outcome: CallOutcome, error: &StoreError) {
        let now = Instant::now();
        let since = self.failure.as_ref().map_or(now, |failure| failure.since);
        self.failure = Some(OngoingFailure {
            is_cluster_outage: is_cluster_outage(error),
            operation,
            outcome,
            text: redact_urls(&error.to_string()),
            at: now,
            since,
        });
    }
}

/// Counts keystore calls. The counts are kept when the keystore is replaced.
pub(super) struct CallCounters {
    cells: [[Histogram; OUTCOMES.len()]; OPERATIONS.len()],
}

impl Default for CallCounters {
    fn default() -> Self {
        let row = |_| std::array::from_fn(|_| Histogram::new(&LATENCY));
        Self {
            cells: std::array::from_fn(row),
        }
    }
}

impl CallCounters {
    pub(super) fn count(&self, operation: StoreCall, outcome: CallOutcome, time: Duration) {
        self.cells[operation as usize][outcome as usize].observe_time(time);
    }

    /// Returns the statistics for each operation and outcome that has occurred at least once.
    pub(super) fn view(&self) -> Vec<CallStatistics> {
        let rows = OPERATIONS.iter().zip(&self.cells);
        let cells = rows.flat_map(|((_, operation), row)| {
            let row = OUTCOMES.iter().zip(row);
            row.map(move |((_, outcome), cell)| CallStatistics {
                operation,
                outcome,
                times: cell.view(),
            })
        });
        cells
            .filter(|statistics| statistics.times.count() > 0)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unreachable() -> Result<(), StoreError> {
        Err(StoreError::Unreachable {
            store: "test",
            source: "https://me:geheim@host/x?token=geheim: refused".into(),
        })
    }

    fn refused() -> Result<(), StoreError> {
        Err(StoreError::Failed {
            store: "test",
            source: "HTTP 403".into(),
        })
    }

    /// Returns the error for a key that was encrypted with a different master key.
    fn not_authentic() -> Result<(), StoreError> {
        Err(StoreError::NotAuthentic {
            store: "test",
            source: "it does not open".into(),
        })
    }

    #[test]
    fn labels_are_in_the_order_of_the_kinds() {
        for (index, (operation, _)) in OPERATIONS.iter().enumerate() {
            assert_eq!(*operation as usize, index);
        }
        for (index, (outcome, _)) in OUTCOMES.iter().enumerate() {
            assert_eq!(*outcome as usize, index);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_lasts_until_a_call_succeeds() {
        let health = Health::default();
        let second = Duration::from_secs(1);
        health.record_call(StoreCall::Get, &unreachable(), second);
        tokio::time::advance(second * 5).await;
        health.record_call(StoreCall::List, &unreachable(), second);
        tokio::time::advance(second).await;
        let failure = health.view().failure.expect("a failure");
        assert_eq!((failure.since, failure.age), (second * 6, second));
        assert_eq!(failure.outcome.as_str(), "unreachable");
        assert!(!failure.text.contains("geheim"), "{}", failure.text);
        assert!(failure.text.contains("refused"), "{}", failure.text);
        assert_eq!(health.view().last_success, None);
        let absent: Result<(), _> = Err(StoreError::NotFound);
        health.record_call(StoreCall::Get, &absent, second);
        assert_eq!(health.view().failure, None);
        assert_eq!(health.view().last_success, Some(Duration::ZERO));
    }

    #[test]
    fn a_healthy_status_does_not_clear_the_failure_of_other_calls() {
        for failed in [refused(), not_authentic()] {
            let health = Health::default();
            health.record_call(StoreCall::Get, &failed, Duration::ZERO);
            health.record_call(StoreCall::Status, &Ok(()), Duration::from_millis(3));
            let view = health.view();
            assert_eq!(
                view.failure.map(|failure| failure.outcome),
                Some(CallOutcome::Failed)
            );
            assert_eq!(view.latency, Some(Duration::from_millis(3)));
            health.record_call(StoreCall::Get, &Ok(()), Duration::ZERO);
            assert_eq!(health.view().failure, None);
        }
    }

    #[test]
    fn calls_are_counted_by_operation_and_outcome() {
        let counters = CallCounters::default();
        for _ in 0..2 {
            counters.count(
                StoreCall::Get,
                CallOutcome::Unreachable,
                Duration::from_millis(2),
            );
        }
        let times = Histogram::new(&LATENCY);
        (0..2).for_each(|_| times.observe_time(Duration::from_millis(2)));
        let expected = CallStatistics {
            operation: "get",
            outcome: "unreachable",
            times: times.view(),
        };
        assert_eq!(counters.view(), [expected]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_local_read_does_not_end_an_outage_of_the_cluster() {
        let (health, minute) = (Health::default(), Duration::from_secs(60));
        let no_quorum = keswick_keystore::unavailable::cluster_unavailable("no quorum");
        health.record_call::<()>(StoreCall::Status, &Err(no_quorum), Duration::ZERO);
        tokio::time::advance(minute).await;
        health.record_call(StoreCall::Get, &Ok(()), Duration::ZERO);
        assert_eq!(health.view().failure.expect("a failure").since, minute);
        assert_eq!(health.view().last_success, None);
        health.record_call(StoreCall::Status, &Ok(()), Duration::ZERO);
        assert_eq!(health.view().failure, None);
    }
}
