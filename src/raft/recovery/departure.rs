//! Detects when this node has been removed or [excluded](keswick_storage::Departure::Excluded) from
//! the cluster, or rejects its leader, and stores that for the next start.
//!
//! The leader notifies a removed node once. That call can be lost, so a node without contact to a
//! quorum also polls the members. Each case is a [kind of departure](keswick_storage::Departure).
//!
//! An excluded node that has never reached the recovered cluster can't know of its exclusion.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use keswick_base::log_throttle::LogThrottle;
use keswick_storage::{Departure, NodeId};
use tokio::time::Instant;

use crate::error::ClusterError;
use crate::limits::{DESCRIBE_TIMEOUT, READ_INDEX_TIMEOUT};
use crate::recovery::Recovery;
use crate::view::MemberView;

/// How often a node that can't reach a quorum asks the other voters whether it was removed.
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How often a failure to write to the data directory is logged.
const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(60);

impl Recovery {
    /// Returns whether the leader or a majority of the other voters has reported that this node is
    /// not a member.
    pub fn is_removed(&self) -> bool {
        self.is_removed.load(Ordering::Relaxed)
    }

    /// Returns whether this node has rejected a leader and has not followed one since, even if it
    /// was restarted.
    pub(crate) fn has_rejected_leader(&self) -> bool {
        self.has_rejected_leader.load(Ordering::Relaxed)
    }

    /// Requests that `member` stop serving clients. Called on the leader after it has removed
    /// `member`. Returns whether a call has reached `member`, so `false` if `member` is this node.
    pub(crate) async fn notify_of_removal(&self, member: &MemberView) -> bool {
        if member.id == self.local.view().node_id {
            self.record_removal("it has committed its own removal");
            return false;
        }

        self.dialer
            .notify_removal(member.id, &member.member, DESCRIBE_TIMEOUT)
            .await
            .is_ok()
    }

    /// Handles the notification of `sender` that it has committed the removal of this node.
    ///
    /// A voter or the leader is trusted without a poll: the other voters may not know of the
    /// removal yet, or be unreachable. Any other sender may be a former member, which must not be
    /// able to stop this node.
    pub(crate) async fn handle_removal_notification(&self, sender: NodeId) {
        let view = self.local.view();
        let is_leader = view.leader.as_ref().is_some_and(|(id, _)| *id == sender);
        if is_leader || view.voters().any(|voter| voter.id == sender) {
            self.record_removal("the leader has reported its removal");
        } else {
            self.detect_removal().await;
        }
    }

    /// Asks the other members whether this node was removed, and records it if that is proven.
    async fn detect_removal(&self) {
        if self.most_voters_deny_membership().await {
            self.record_removal("a majority of the other members does not list it");
            return;
        }

        let view = self.local.view();
        let is_listed = view.members.iter().any(|member| member.id == view.node_id);
        // A node that has not joined yet is unknown to the members too, but was not removed.
        if !is_listed {
            return;
        }

        // Ask the learners too: they may have been promoted, and have replaced all voters that this
        // node knows.
        let learners = view.other_members().filter(|member| !member.is_voter);
        let responses = learners.map(|member| self.denies_membership_with_newer_log(member));
        if join_all(responses).await.contains(&true) {
            self.record_removal("a member with a quorum and a newer log does not list it");
        }
    }

    /// Returns whether `other` has a quorum, is ahead of this node's log, and doesn't list this
    /// node as a member.
    async fn denies_membership_with_newer_log(&self, other: &MemberView) -> bool {
        let last_index = self.local.last_log_id().map(|log_id| log_id.index);
        let status = self
            .dialer
            .describe_member(other.id, &other.member, DESCRIBE_TIMEOUT)
            .await;

        // Check this first, because a member that lags doesn't list a node that has just joined
        // either. An unknown index (`None`) compares as lower than any other.
        let is_up_to_date =
            status.is_ok_and(|status| status.has_quorum && status.applied > last_index);
        if !is_up_to_date {
            return false;
        }

        // A member refuses this call with `NotMember` if it doesn't list the caller.
        let response = self
            .dialer
            .read_index(other.id, &other.member, READ_INDEX_TIMEOUT)
            .await;
        matches!(response, Err(ClusterError::NotMember))
    }

    /// Stops this node from serving clients, and logs that once with `evidence`.
    fn record_removal(&self, evidence: &str) {
        if !self.is_removed.swap(true, Ordering::Relaxed) {
            self.removal_found.notify_one();
            tracing::error!(
                "this node was removed from the cluster: {evidence}. To add it again, stop it, \
                 move its data directory aside with `kes cluster reset`, start it, and run `kes \
                 cluster join`. If nobody removed it, keep its data directory: the other members \
                 may run on older copies of theirs"
            );
        }
    }

    /// Records in the data directory that `departure` applies to this node.
    async fn store_departure(&self, departure: Departure) {
        self.write_departure(departure, /* has_left */ true).await;
    }

    /// Records in the data directory that `departure` no longer applies to this node.
    async fn clear_departure(&self, departure: Departure) {
        self.write_departure(departure, /* has_left */ false).await;
    }

    /// Writes whether `departure` applies to this node. Retries until the write succeeds.
    async fn write_departure(&self, departure: Departure, has_left: bool) {
        let storage = &self.local.storage;
        let failures = LogThrottle::default();
        loop {
            let directory = storage.directory().to_owned();
            let store = move || Ok(departure.store_in(&directory, has_left));
            let job = storage
                .blocking()
                .run("store the membership of this node", store)
                .await;
            let error = match job {
                Ok(Ok(())) => return,
                Ok(Err(error)) => error,
                // The job itself has failed, for example because the node is stopping.
                Err(_) => return,
            };

            if failures.allow(FAILURE_LOG_INTERVAL) {
                tracing::error!(%error, "failed to store whether this node has left the cluster; \
                                         will retry");
            }
            tokio::time::sleep(REMOVAL_CHECK_INTERVAL).await;
        }
    }

    /// Returns whether a majority of the other voters responds that this node is not a member.
    ///
    /// The request for a read index only serves as a probe: every member, leader or not, refuses it
    /// with `NotMember` if it doesn't list the caller.
    async fn most_voters_deny_membership(&self) -> bool {
        let view = self.local.view();
        let mut responses: FuturesUnordered<_> = view
            .voters()
            .filter(|voter| voter.id != view.node_id)
            .map(|voter| {
                self.dialer
                    .read_index(voter.id, &voter.member, READ_INDEX_TIMEOUT)
            })
            .collect();

        let voters = responses.len();
        let mut denials = 0;
        while let Some(response) = responses.next().await {
            denials += usize::from(matches!(response, Err(ClusterError::NotMember)));
            if 2 * denials > voters {
                return true;
            }
        }
        false
    }
}

/// Asks the other voters whether this node was removed, whenever it has no contact with a quorum. A
/// removed node counts as a member again only after new contact with a quorum. Never returns.
pub(crate) async fn watch_removal(recovery: Arc<Recovery>) {
    let silence_max = recovery.local.settings().election_timeout_max();
    let has_contact_within = |time| recovery.local.contact_age().is_some_and(|age| age < time);

    loop {
        while !recovery.is_removed() {
            let notification =
                tokio::time::timeout(REMOVAL_CHECK_INTERVAL, recovery.removal_found.notified());
            // The timeout is the pause between two checks. A notification means that the removal is
            // already recorded, so no check is needed.
            let timed_out = notification.await.is_err();
            if timed_out && !has_contact_within(silence_max) {
                recovery.detect_removal().await;
            }
        }

        recovery.store_departure(Departure::Removed).await;

        // Let the leader's last messages arrive, so that they don't count as new contact below.
        tokio::time::sleep(REMOVAL_CHECK_INTERVAL).await;

        // Wait for contact with a quorum that is newer than the removal.
        let removed_at = Instant::now();
        while !has_contact_within(removed_at.elapsed()) {
            tokio::time::sleep(REMOVAL_CHECK_INTERVAL).await;
        }

        recovery.is_removed.store(false, Ordering::Relaxed);
        recovery.clear_departure(Departure::Removed).await;
    }
}

/// Waits until this node knows that the cluster was recovered without it, and stops it from
/// serving, also after a restart.
pub(crate) async fn watch_exclusion(recovery: Arc<Recovery>) {
    if !recovery.is_excluded() {
        recovery.dialer.until_excluded().await;
        tokio::join!(
            recovery.leader_rejection.exclude(),
            recovery.store_departure(Departure::Excluded)
        );
    }
}

/// Stores that this node has rejected a leader, until it has contact with a quorum again. Never
/// returns.
pub(crate) async fn watch_leader_rejection(recovery: Arc<Recovery>) {
    let has_contact_within = |time| recovery.local.contact_age().is_some_and(|age| age < time);
    loop {
        // The flag is already set if the rejection was stored before a restart.
        if !recovery.has_rejected_leader() {
            recovery.leader_rejection.rejection_began.notified().await;
            recovery.has_rejected_leader.store(true, Ordering::Relaxed);
            recovery.store_departure(Departure::RejectedLeader).await;
        }

        // Wait until this node accepts a leader, and has contact with a quorum that is newer than
        // the rejection.
        let rejected_at = Instant::now();
        while recovery.refuses_leader() || !has_contact_within(rejected_at.elapsed()) {
            tokio::time::sleep(REMOVAL_CHECK_INTERVAL).await;
        }

        recovery.has_rejected_leader.store(false, Ordering::Relaxed);
        recovery.clear_departure(Departure::RejectedLeader).await;
    }
}
