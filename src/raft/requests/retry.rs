//! Decides when, and for how long, failed cluster requests are retried.

use std::sync::Arc;
use std::time::Duration;

use keswick_base::limits::FORWARD_RETRY_PAUSE;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::election::campaign::CampaignController;
use crate::error::ClusterError;
use crate::limits::{MEMBER_SILENCE_MAX, PROPOSE_TIMEOUT};
use crate::view::{ClusterView, until_view_changes};

/// Retry policy for requests to the leader. Clones share their state.
///
/// A request waits for an election, but fails immediately if no majority is available, so that the
/// client can try another node.
#[derive(Clone)]
pub(crate) struct LeaderRetryPolicy(Arc<Inner>);

struct Inner {
    view: watch::Receiver<Arc<ClusterView>>,
    elections: CampaignController,
    /// Upper bound on how long an election takes. A longer time without a majority means that the
    /// quorum is lost.
    election_duration_max: Duration,
    failures: Mutex<LeaderOutageTracker>,
}

impl LeaderRetryPolicy {
    pub(crate) fn new(
        view: watch::Receiver<Arc<ClusterView>>,
        elections: CampaignController,
        election_duration_max: Duration,
    ) -> Self {
        Self(Arc::new(Inner {
            view,
            elections,
            election_duration_max,
            failures: Mutex::default(),
        }))
    }

    /// Resets the failure tracking. Called after a leader has handled a request.
    pub(crate) fn reset_failures(&self) {
        *self.0.failures.lock() = LeaderOutageTracker::default();
    }

    /// Waits until a request that failed with `error` is worth retrying. Also records a failure to
    /// reach the leader, so that requests fail immediately during a long outage.
    ///
    /// # Errors
    ///
    /// The error to report if no retry could succeed before `deadline`.
    pub(crate) async fn wait_before_retry(
        &self,
        error: ClusterError,
        deadline: Instant,
    ) -> Result<(), ClusterError> {
        if is_leader_unavailable(&error) {
            if let Some(responding_voters) = self
                .0
                .elections
                .quorum_lost_for(self.0.election_duration_max)
            {
                // Reset the failures, so that requests wait for the election once the voters are
                // back.
                self.reset_failures();
                return Err(ClusterError::LostQuorum(responding_voters));
            }

            // `NoQuorum` means that the leader was reached, so it doesn't count as an outage. The
            // leader steps down by itself if the quorum doesn't return.
            let is_reached = matches!(error, ClusterError::NoQuorum);
            let term = self.0.view.borrow().term;
            let silence = self.0.elections.time_since_leader_contact();
            // `record` adds this failure to the current series, and returns whether that is long.
            let is_long_outage =
                !is_reached && self.0.failures.lock().record(term, silence, Instant::now());
            if is_long_outage {
                return Err(error);
            }
        }

        if wait_if_retryable(&self.0.view, &error, deadline).await {
            Ok(())
        } else {
            Err(error)
        }
    }
}

/// Tracks how long this node has failed to reach a leader. Other nodes may still be able to reach
/// it.
#[derive(Default)]
struct LeaderOutageTracker(Option<FailureStreak>);

/// A series of consecutive request failures within one Raft term.
#[derive(Clone, Copy)]
struct FailureStreak {
    term: u64,
    first: Instant,
    last: Instant,
    /// How long the leader had been silent at the time of the last failure.
    silence: Duration,
}

impl LeaderOutageTracker {
    /// Records a failure at `now`, and returns whether requests have failed continuously for longer
    /// than `PROPOSE_TIMEOUT`. Failures from long ago or from an earlier term don't count.
    /// `silence` is the time since this node last heard from a leader.
    fn record(&mut self, term: u64, silence: Duration, now: Instant) -> bool {
        let continues_streak = |streak: &FailureStreak| {
            let since_last_failure = now.duration_since(streak.last);
            // The leader was silent at the last failure, but has been heard from since.
            let is_back = streak.silence > MEMBER_SILENCE_MAX && silence < since_last_failure;
            // After a long time without requests, the leader may have been reachable in between.
            let is_recent = since_last_failure <= 2 * PROPOSE_TIMEOUT;
            streak.term == term && is_recent && !is_back
        };

        let first = self
            .0
            .filter(continues_streak)
            .map_or(now, |streak| streak.first);
        self.0 = Some(FailureStreak {
            term,
            first,
            last: now,
            silence,
        });

        now.duration_since(first) > PROPOSE_TIMEOUT
    }
}

/// Waits until a request that failed with `error` is worth retrying. Returns false if the error is
/// not retryable, Raft has stopped, or `deadline` is too close.
pub(crate) async fn wait_if_retryable(
    view: &watch::Receiver<Arc<ClusterView>>,
    error: &ClusterError,
    deadline: Instant,
) -> bool {
    // The error means that the sender of the views is gone, because Raft has stopped.
    let has_stopped = view.has_changed().is_err();
    if has_stopped || !is_retryable(error) || Instant::now() + FORWARD_RETRY_PAUSE > deadline {
        return false;
    }
    until_view_changes(view, FORWARD_RETRY_PAUSE).await;
    true
}

/// Returns whether a retry may succeed shortly. Retrying a change that may have taken effect is
/// safe, because of its request ID.
fn is_retryable(error: &ClusterError) -> bool {
    is_leader_unavailable(error) || matches!(error, ClusterError::TimedOut)
}

/// Returns whether `error` can only be resolved by a new leader or a working connection to it. A
/// timeout doesn't count: the leader may just be slow.
fn is_leader_unavailable(error: &ClusterError) -> bool {
    match error {
        ClusterError::NoLeader
        | ClusterError::NotLeader
        | ClusterError::LeaderUnreachable(_)
        | ClusterError::NoQuorum
        | ClusterError::LostQuorum(_) => true,
        ClusterError::TimedOut
        | ClusterError::Overloaded
        | ClusterError::NotMember
        | ClusterError::Restoring
        | ClusterError::DiskFull(_)
        | ClusterError::DiskFullForRevocation(_)
        | ClusterError::DiskHung(_)
        | ClusterError::DirectoryLost(_)
        | ClusterError::Contradicted(_)
        | ClusterError::Outdated(_)
        | ClusterError::Excluded
        | ClusterError::Duplicated(_)
        | ClusterError::Local(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Retries stop after more than 10 s of failures (`PROPOSE_TIMEOUT`). An interruption of more
    /// than 20 s between two failures starts the count again.
    #[test]
    fn retries_stop_only_after_continuous_failures() {
        let start = Instant::now();
        let after = |seconds| start + Duration::from_secs(seconds);

        let mut failures = LeaderOutageTracker::default();
        for (seconds, should_give_up) in
            [(0, false), (5, false), (10, false), (11, true), (30, true)]
        {
            // This node hears from the leader, but can't call it.
            let result = failures.record(1, Duration::ZERO, after(seconds));
            assert_eq!(result, should_give_up, "{seconds}");
        }

        // No request was made for 30 s, so the leader may have been reachable in between.
        assert!(!failures.record(1, Duration::ZERO, after(60)));
        // The new series has lasted 15 s.
        assert!(failures.record(1, Duration::ZERO, after(75)));
        // A new term starts the count again.
        assert!(
            !failures.record(2, Duration::ZERO, after(76)),
            "an election"
        );

        // The leader is silent from the start.
        let mut failures = LeaderOutageTracker::default();
        for (seconds, should_give_up) in [(0, false), (5, false), (11, true)] {
            let silence = Duration::from_secs(seconds);
            assert_eq!(failures.record(1, silence, after(seconds)), should_give_up);
        }
        // The interruption of 15 s alone would not end the series.
        let short_silence = Duration::from_millis(500);
        assert!(
            !failures.record(1, short_silence, after(26)),
            "the leader was heard from in between"
        );
    }
}
