//! Disaster recovery, and the checks that stop a node which no longer belongs to its cluster.
//!
//! A node stops serving keys if it was removed or [excluded](keswick_storage::Departure::Excluded),
//! or if it rejects its leader. Each case is a [`Departure`], which is stored in the data directory
//! so that it outlasts a restart.

pub(crate) mod departure;
pub(crate) mod duplicate;
pub(crate) mod log_divergence;
pub(crate) mod single_node;
pub(crate) mod takeover;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use keswick_storage::Departure;
use tokio::sync::Notify;

use crate::error::ClusterError;
use crate::local_node::LocalNode;
use crate::peers::Peers;
use crate::peers::survey::MemberObjection;
use crate::recovery::duplicate::DuplicateClusters;
use crate::recovery::log_divergence::LeaderRejectionTracker;
use crate::transport::dial::Dialer;

/// Knows whether this node was removed or excluded, rejects its leader, or has seen a second
/// cluster with its ID.
pub struct Recovery {
    local: Arc<LocalNode>,
    peers: Arc<Peers>,
    dialer: Dialer,
    leader_rejection: Arc<LeaderRejectionTracker>,
    /// Whether other members have reported that this node was removed.
    is_removed: AtomicBool,
    /// Notified when this node finds that it was removed.
    removal_found: Notify,
    /// Whether this node has rejected a leader and has not followed one since, even if it was
    /// restarted.
    has_rejected_leader: AtomicBool,
    pub(crate) duplicates: DuplicateClusters,
}

impl Recovery {
    pub(crate) fn new(
        local: &Arc<LocalNode>,
        peers: &Arc<Peers>,
        dialer: Dialer,
        leader_rejection: Arc<LeaderRejectionTracker>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: Arc::clone(local),
            peers: Arc::clone(peers),
            dialer,
            leader_rejection,
            is_removed: AtomicBool::new(Departure::Removed.is_stored_in(local.storage.directory())),
            removal_found: Notify::new(),
            has_rejected_leader: AtomicBool::new(
                Departure::RejectedLeader.is_stored_in(local.storage.directory()),
            ),
            duplicates: DuplicateClusters::default(),
        })
    }

    /// Returns whether a disaster recovery has excluded this node from the cluster. An excluded
    /// node serves no keys.
    pub fn is_excluded(&self) -> bool {
        self.leader_rejection.is_excluded()
    }

    /// Returns whether this node accepts no entries from the leader, and so serves no keys. The
    /// cause is either [`Self::conflicts_with_leader`] or [`Self::is_excluded`].
    pub fn refuses_leader(&self) -> bool {
        self.leader_rejection.rejects_leader()
    }

    /// Returns whether the leader's log diverges from the entries that this node has committed.
    /// Always `false` on an excluded node.
    pub fn conflicts_with_leader(&self) -> bool {
        self.refuses_leader() && !self.is_excluded()
    }

    /// Checks that this node accepts the current leader.
    ///
    /// # Errors
    ///
    /// [`ClusterError::Contradicted`] if the leader's log diverges from this node's log, and
    /// [`ClusterError::Excluded`] if a disaster recovery has excluded this node.
    pub fn check_leader(&self) -> Result<(), ClusterError> {
        self.leader_rejection.check()
    }

    /// Asks every member whether it objects to a step that can't be undone, such as a removal. A
    /// member objects if it rejects the leader, has excluded this node, or has seen a second
    /// cluster with the same ID. A member that doesn't respond has no objection, because lost
    /// members must be removable.
    ///
    /// # Errors
    ///
    /// The [`MemberObjection`] of this node or of another member.
    pub async fn check_objections(&self) -> Result<(), MemberObjection> {
        if let Some(ClusterError::Duplicated(names)) = self.duplicate_cluster_error() {
            return Err(MemberObjection::Duplicated(names));
        }

        match self.peers.survey_members().await.objection() {
            Some(objection) => Err(objection),
            None => Ok(()),
        }
    }
}
