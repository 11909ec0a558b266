//! What the scheduler of snapshots needs from its node. Tests replace the node with a model.

use keswick_base::clock::Timestamp;
use keswick_base::disk_budget::DiskUse;
use keswick_crypto::at_rest::ClusterId;
use keswick_raft::{RaftHandle, SnapshotStatus};
use keswick_state_machine::State;
use keswick_storage::NodeId;

use crate::snapshot::memory_watch::MemoryWatch;

/// What the scheduler needs from its node.
pub trait SnapshotNode {
    /// Returns the ID of the node.
    fn id(&self) -> NodeId;

    /// Returns the Unix time on the node's clock.
    fn now(&self) -> i64;

    /// Returns the ID of the cluster, or `None` if the node is not part of one.
    fn cluster_id(&self) -> Option<ClusterId>;

    /// Returns the state that the node has applied, which may be outdated.
    fn local_state(&self) -> State;

    /// Returns a state with every acknowledged change, or `None` if the node can't get one now.
    fn confirmed_state(&self) -> impl Future<Output = Option<State>>;

    /// Returns whether the disk of the data directory lacks the space that snapshots must leave.
    fn is_short_of_space(&self) -> bool {
        false
    }

    /// Starts to watch the memory for work on the current state.
    fn watch_memory(&self) -> MemoryWatch {
        MemoryWatch::default()
    }

    /// Sets what the node reports to the other members.
    fn announce(&self, status: Option<SnapshotStatus>);

    /// Returns the announcements of the other members that respond.
    fn others(&self) -> impl Future<Output = Vec<(NodeId, SnapshotStatus)>>;
}

impl SnapshotNode for RaftHandle {
    fn id(&self) -> NodeId {
        self.local().view().node_id
    }

    fn now(&self) -> i64 {
        Timestamp::now().seconds
    }

    fn cluster_id(&self) -> Option<ClusterId> {
        self.local()
            .with_state(State::cluster_id)
            .filter(|_| !self.recovery().is_removed())
    }

    fn local_state(&self) -> State {
        self.local().state()
    }

    async fn confirmed_state(&self) -> Option<State> {
        Some(self.state_with_quorum().await.ok()?.state)
    }

    fn is_short_of_space(&self) -> bool {
        !self.local().has_space_for(DiskUse::ScheduledSnapshot)
    }

    fn watch_memory(&self) -> MemoryWatch {
        MemoryWatch::start(self)
    }

    fn announce(&self, status: Option<SnapshotStatus>) {
        self.peers().set_snapshot_status(status);
    }

    async fn others(&self) -> Vec<(NodeId, SnapshotStatus)> {
        self.peers().snapshot_status_of_members().await
    }
}
