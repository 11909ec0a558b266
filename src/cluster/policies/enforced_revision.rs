//! Tracks whether this node enforces the latest revision of the cluster's policies.

use std::time::Duration;

use futures_util::future::BoxFuture;
use keswick_access::authz::ClusterPolicySource;
use keswick_base::identity::Identity;
use keswick_raft::{ClusterError, RaftHandle};
use keswick_state_machine::State;
use tokio::sync::watch;

/// Timeout for a committed policy change to take effect on this node.
const POLICIES_IN_FORCE_TIMEOUT: Duration = Duration::from_secs(5);

/// Tracks which policy revision this node currently enforces. Clones share their state.
#[derive(Clone)]
pub struct EnforcedRevisionTracker {
    pub(super) raft: RaftHandle,
    revision: watch::Receiver<u64>,
}

impl EnforcedRevisionTracker {
    /// Creates the tracker. The `revision` channel must report each [`replicated_update`] once it
    /// has taken effect.
    ///
    /// [`replicated_update`]: super::replicated_update
    pub fn new(raft: RaftHandle, revision: watch::Receiver<u64>) -> Self {
        Self { raft, revision }
    }

    /// Returns the revision of the latest policy change that this node has applied.
    fn applied_revision(&self) -> u64 {
        let (_, changes) = self.raft.local().state_of_policies();
        changes.revision()
    }

    /// Waits until every policy change that was committed before this call is in force.
    pub(super) async fn until_committed(&self) -> Result<(), ClusterError> {
        self.raft.reads().read_barrier().await?;
        self.until_applied().await
    }

    /// Waits until every policy change that this node has applied is in force.
    pub(super) async fn until_applied(&self) -> Result<(), ClusterError> {
        let applied = self.applied_revision();

        let mut revision = self.revision.clone();
        let wait = revision.wait_for(|enforced| *enforced >= applied);
        match tokio::time::timeout(POLICIES_IN_FORCE_TIMEOUT, wait).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ClusterError::SHUTTING_DOWN),
            Err(_elapsed) => Err(ClusterError::TimedOut),
        }
    }
}

impl ClusterPolicySource for EnforcedRevisionTracker {
    fn is_outdated(&self) -> bool {
        self.raft.reads().is_stale()
    }

    fn allows_without_quorum(&self, identity: &Identity, policy: &str) -> bool {
        // A node that has long been without a quorum enters the phase `decrypt only`, in which it
        // serves requests from its own copy of the cluster state. In any other phase, `state` is
        // `None`.
        let Some(state) = self.raft.without_quorum().state() else {
            return false;
        };

        let applied = self.applied_revision();
        let is_latest_revision_enforced = *self.revision.borrow() >= applied;
        // The node can't tell whether the last entries in its log are committed. `keeps_rights`
        // therefore denies access if one of them restricts the identity or its policy.
        is_latest_revision_enforced && state.keeps_rights(identity.as_str(), policy)
    }

    fn is_member(&self) -> bool {
        let recovery = self.raft.recovery();
        !recovery.is_removed() && !recovery.is_excluded()
    }

    fn catch_up(&self) -> BoxFuture<'_, bool> {
        Box::pin(async {
            // Replicated policies are not enforced while a snapshot is being restored.
            let is_restoring = |state: &State| state.restore_in_progress().is_some();
            self.until_committed().await.is_ok() && !self.raft.local().with_state(is_restoring)
        })
    }
}
