//! Implements the [read barrier](crate::Reads::read_barrier).
//!
//! A barrier has three steps. The node asks the leader for the *read index*, up to which entries
//! may have been acknowledged. The leader confirms its leadership with a quorum, and responds. The
//! node then waits until it has applied the log up to that index. Concurrent callers share one
//! execution.
//!
//! Two more steps matter after a start or an interruption. The node waits until it has verified
//! that the leader's log matches its own, and then records its contact with the quorum.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use keswick_base::cluster_error::LocalFailure;
use keswick_base::limits::BARRIER_TIMEOUT;
use keswick_base::tasks::task;
use keswick_storage::{DbError, LogId, StorageHandle, WriteDelay};
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::{LinearizerOption, ReadPolicy};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::error::ClusterError;
use crate::limits::READ_INDEX_TIMEOUT;
use crate::local_node::Raft;
use crate::recovery::log_divergence::LeaderRejectionTracker;
use crate::requests::query_batcher::QueryBatcher;
use crate::requests::retry::LeaderRetryPolicy;
use crate::transport::dial::Dialer;
use crate::view::{ClusterView, QuorumContactTracker};

/// Starts the task that confirms that this node is still the leader. Each round sends one heartbeat
/// to a quorum, and yields the read index.
pub(crate) fn leadership_rounds(
    runtime: &Handle,
    raft: Raft,
    write_delay: WriteDelay,
) -> QueryBatcher<Option<LogId>> {
    QueryBatcher::start(runtime, move || {
        let raft = raft.clone();
        let timeout = read_index_timeout(&write_delay);
        let option = LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(timeout);
        async move {
            // openraft can't keep its own timeout while it waits for the disk.
            match tokio::time::timeout(timeout, raft.get_read_linearizer(option)).await {
                Ok(Ok(linearizer)) => Ok(Some(*linearizer.read_log_id().log_id())),
                Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_)))) => {
                    Err(ClusterError::NotLeader)
                }
                Ok(Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))))
                | Err(_) => Err(ClusterError::NoQuorum),
                Ok(Err(RaftError::Fatal(error))) => Err(ClusterError::raft_stopped(error)),
            }
        }
    })
}

/// Returns how long a leader may take to confirm its leadership. The heartbeats wait behind writes
/// to the disks.
fn read_index_timeout(write_delay: &WriteDelay) -> Duration {
    (READ_INDEX_TIMEOUT + write_delay.extra_timeout()).min(BARRIER_TIMEOUT)
}

/// How often a newly started node checks whether it has verified its leader's log.
const VERIFICATION_PAUSE: Duration = Duration::from_millis(2);

/// Tracks how far the key cache and the active policies have caught up with the Raft log.
#[derive(Default)]
pub(crate) struct CacheCatchUpTracker {
    /// Index of the last log entry that the key cache reflects.
    pub(crate) keys: OnceLock<watch::Receiver<u64>>,
    /// Revision of the active policies.
    pub(crate) policies: OnceLock<watch::Receiver<u64>>,
}

impl CacheCatchUpTracker {
    /// Waits until the key cache has caught up to log entry `index` and the active policies to
    /// `revision`. Skips either one if it has not registered its channel. Returns false if either
    /// has stopped updating.
    async fn until_caught_up(&self, index: u64, revision: u64) -> bool {
        for (progress, wanted) in [(&self.keys, index), (&self.policies, revision)] {
            let Some(mut progress) = progress.get().cloned() else {
                continue;
            };
            if progress
                .wait_for(|reached| *reached >= wanted)
                .await
                .is_err()
            {
                return false;
            }
        }
        true
    }
}

/// The components that a read barrier uses.
#[derive(Clone)]
pub(crate) struct BarrierParts {
    pub(crate) leadership: QueryBatcher<Option<LogId>>,
    pub(crate) dialer: Dialer,
    pub(crate) view: watch::Receiver<Arc<ClusterView>>,
    pub(crate) storage: StorageHandle,
    pub(crate) contact: Arc<QuorumContactTracker>,
    pub(crate) caches: Arc<CacheCatchUpTracker>,
    pub(crate) leader_rejection: Arc<LeaderRejectionTracker>,
    pub(crate) retry_policy: LeaderRetryPolicy,
}

/// Starts the task that runs this node's read barriers. Concurrent callers share a round.
pub(crate) fn barrier_rounds(runtime: &Handle, parts: BarrierParts) -> QueryBatcher<()> {
    QueryBatcher::start(runtime, move || {
        let parts = parts.clone();
        async move { parts.run_barrier().await }
    })
}

impl BarrierParts {
    async fn run_barrier(&self) -> Result<(), ClusterError> {
        self.leader_rejection.check()?;
        let deadline = Instant::now() + BARRIER_TIMEOUT;
        // Take the time and the applied index before the request. The leader's response covers at
        // least what was committed at this moment.
        let began = self.contact.now();
        let applied = self.storage.applied().load().index();

        let read_index = loop {
            match self.read_index().await {
                Ok(read_index) => break read_index,
                Err(error) => self.retry_policy.wait_before_retry(error, deadline).await?,
            }
        };
        self.retry_policy.reset_failures();

        if let Some(log_id) = read_index {
            check_leader_not_behind(applied, log_id.index)?;
            until_applied(&self.storage, log_id.index, deadline).await?;
        }

        self.until_leader_log_is_verified(deadline).await?;
        self.record_contact(began);
        Ok(())
    }

    /// Records that this node is in touch with the leader after its start or an interruption. The
    /// node now has everything that was committed at `began`, a point in time on the clock of the
    /// contact tracker.
    ///
    /// This is recorded only once the key cache and the policies have caught up. Otherwise the node
    /// would count as up to date while it still served a deleted key.
    fn record_contact(&self, began: Duration) {
        // A node that has heard from a quorum recently already counts as up to date.
        if self.contact.is_continuous() {
            return;
        }

        let (index, revision) = {
            let applied = self.storage.applied().load();
            (applied.index(), applied.policies.revision())
        };

        let contact = Arc::clone(&self.contact);
        let caches = Arc::clone(&self.caches);
        // Wait in a detached task, so that the callers of the barrier don't wait for the caches.
        drop(task::spawn(async move {
            if caches.until_caught_up(index, revision).await {
                let age = contact.now().saturating_sub(began);
                contact.record_confirmed(age);
            }
        }));
    }

    /// Waits until the leader is known to have all entries that this node has committed. This takes
    /// a few messages after startup. Until then, the local state may have diverged from the
    /// cluster's history.
    async fn until_leader_log_is_verified(&self, deadline: Instant) -> Result<(), ClusterError> {
        while !self.view.borrow().is_leader() && !self.contact.has_matched_leader() {
            if Instant::now() + VERIFICATION_PAUSE > deadline {
                return Err(ClusterError::TimedOut);
            }
            tokio::time::sleep(VERIFICATION_PAUSE).await;
        }

        self.leader_rejection.check()
    }

    /// Gets the read index from the current leader, which may be this node. Makes one attempt.
    async fn read_index(&self) -> Result<Option<LogId>, ClusterError> {
        let view = Arc::clone(&self.view.borrow());
        match &view.leader {
            Some((id, _)) if *id == view.node_id => self.leadership.next().await,
            Some((id, member)) => {
                let timeout = read_index_timeout(self.storage.write_delay());

                // A silent leader closes no connection, so stop waiting when it has a successor.
                let mut views = self.view.clone();
                let new_leader =
                    views.wait_for(|view| view.leader.as_ref().is_some_and(|(new, _)| new != id));
                tokio::select! {
                    biased;
                    index = self.dialer.read_index(*id, member, timeout) => index,
                    _ = new_leader => Err(ClusterError::NotLeader),
                }
            }
            None if view.is_member() => Err(ClusterError::NoLeader),
            None => Err(ClusterError::NotMember),
        }
    }
}

/// Checks that the leader's commit index is not behind the index that this node had applied before
/// the request.
///
/// Raft guarantees this, unless the leader runs on an older copy of its data directory. The
/// leader's indexes then refer to different entries, so waiting for an index proves nothing. This
/// node rejects such a leader at its first heartbeat, but the response to a request can arrive
/// earlier.
pub(crate) fn check_leader_not_behind(applied: u64, committed: u64) -> Result<(), ClusterError> {
    if committed >= applied {
        return Ok(());
    }

    Err(ClusterError::Contradicted(format!(
        "this node has applied log entry {applied}, but the leader has committed only the entries \
         up to {committed}: the data directory of one of the two nodes is an older copy; see 'An \
         old disk' in repair/recovery.md"
    )))
}

/// Waits until this node has applied the entry at `index`. Fails at `deadline`.
pub(crate) async fn until_applied(
    storage: &StorageHandle,
    index: u64,
    deadline: Instant,
) -> Result<(), ClusterError> {
    let applied = storage.wait_applied(index);
    match tokio::time::timeout_at(deadline, applied).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(DbError::Outdated(required))) => Err(ClusterError::Outdated(required.to_string())),
        Ok(Err(error)) => Err(ClusterError::Local(LocalFailure::Storage(Arc::new(error)))),
        Err(_elapsed) => Err(ClusterError::TimedOut),
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn catching_up_waits_for_both_keys_and_policies() {
        let caches = CacheCatchUpTracker::default();
        assert!(caches.until_caught_up(7, 3).await, "no cache is registered");
        let (keys, policies) = (watch::Sender::new(6), watch::Sender::new(2));
        caches.keys.set(keys.subscribe()).expect("not set before");
        caches
            .policies
            .set(policies.subscribe())
            .expect("not set before");
        let mut catch_up = std::pin::pin!(caches.until_caught_up(7, 3));
        for progress in [&keys, &policies] {
            assert!(catch_up.as_mut().now_or_never().is_none());
            progress.send_modify(|reached| *reached += 1);
        }
        assert!(catch_up.await);
        drop(keys);
        assert!(
            !caches.until_caught_up(8, 3).await,
            "the key cache has stopped"
        );
    }
}
