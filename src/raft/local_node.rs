//! What this node knows without asking another one: its settings, its applied state and its view of
//! the cluster.

use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use keswick_base::cluster_error::LocalFailure;
use keswick_base::disk_budget::{DiskBudget, DiskUse};
use keswick_state_machine::{MemberRecord, PolicyChanges, State, VersionChanges};
use keswick_storage::{DbError, LogId, NodeId, StateStore, StorageHandle, TypeConfig};
use openraft::async_runtime::WatchReceiver as _;
use tokio::sync::watch;

use crate::error::ClusterError;
use crate::settings::Settings;
use crate::view::{ClusterView, QuorumContactTracker};

pub(crate) type Raft = openraft::Raft<TypeConfig, StateStore>;

/// This node's Raft instance, storage and settings.
pub struct LocalNode {
    pub(crate) raft: Raft,
    pub(crate) storage: StorageHandle,
    pub(crate) settings: Settings,
    /// The members, the leader and the term, as this node currently knows them.
    pub(crate) view: watch::Receiver<Arc<ClusterView>>,
    /// When this node was last in contact with a quorum.
    pub(crate) contact: Arc<QuorumContactTracker>,
}

impl LocalNode {
    /// Returns this node's copy of the replicated state. The copy may lag behind the cluster, so
    /// call `read_barrier` before concluding that a record doesn't exist.
    pub fn state(&self) -> State {
        self.storage.applied().load().state.clone()
    }

    /// Waits until this node's applied state would survive a power cut.
    ///
    /// # Errors
    ///
    /// [`DbError`] if the storage has failed or is closed.
    pub async fn make_state_durable(&self) -> Result<(), DbError> {
        self.storage.make_state_durable().await
    }

    /// Returns the index of the last log entry that this node has applied, or 0 if there is none.
    pub fn applied_index(&self) -> u64 {
        self.storage.applied().load().index()
    }

    /// Returns the ID of the last entry in this node's log, or `None` if the log is empty or Raft
    /// has not loaded it yet.
    pub(crate) fn last_log_id(&self) -> Option<LogId> {
        self.raft.data_metrics().borrow_watched().last_log
    }

    /// Waits until this node has applied the entry at `index`. Returns false if that will never
    /// happen.
    pub async fn wait_for_applied(&self, index: u64) -> bool {
        self.storage.wait_applied(index).await.is_ok()
    }

    /// Returns why this node's storage has failed, or `None` if it works.
    pub fn storage_failure(&self) -> Option<String> {
        self.storage.failure().map(|reason| reason.to_string())
    }

    /// Returns whether this node's data directory was deleted or moved.
    pub fn is_directory_lost(&self) -> bool {
        self.storage.is_directory_lost()
    }

    /// Returns whether this node's disk is too full to accept changes.
    pub fn is_disk_full(&self) -> bool {
        self.storage.is_nearly_full()
    }

    /// Returns whether `purpose` may write to this node's disk, according to the last measurement.
    pub fn has_space_for(&self, purpose: DiskUse) -> bool {
        self.storage.has_space_for(purpose)
    }

    /// Returns the budget of this node's disk, which decides for which purposes there is still
    /// space, according to the last measurement.
    pub fn disk_budget(&self) -> DiskBudget {
        self.storage.disk_budget()
    }

    /// Creates a temporary file in the data directory, which is deleted when dropped. Blocks. See
    /// [`StorageHandle::scratch_file`].
    ///
    /// # Errors
    ///
    /// [`DbError`] if the file can't be created.
    pub fn scratch_file(&self) -> Result<File, DbError> {
        self.storage.scratch_file()
    }

    /// Calls `read` with this node's copy of the replicated state.
    pub fn with_state<R>(&self, read: impl FnOnce(&State) -> R) -> R {
        read(&self.storage.applied().load().state)
    }

    /// Runs `work`, whose cost grows with the state, on the blocking pool. It would otherwise delay
    /// the heartbeats.
    ///
    /// # Errors
    ///
    /// [`ClusterError`] if `work` panics, or the node is stopping.
    pub async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ClusterError> {
        self.storage
            .blocking()
            .run("read the state", || Ok(work()))
            .await
            .map_err(|error| ClusterError::Local(LocalFailure::Storage(Arc::new(error))))
    }

    /// Returns the applied state, together with its recent policy changes.
    pub fn state_of_policies(&self) -> (State, PolicyChanges) {
        let applied = self.storage.applied().load();
        (applied.state.clone(), applied.policies.clone())
    }

    /// Returns the recent changes to key versions in the applied state.
    pub fn version_changes(&self) -> VersionChanges {
        self.storage.applied().load().versions.clone()
    }

    /// Returns a receiver for the policy revision, which changes whenever this node applies a
    /// policy or identity change.
    pub fn watch_policies(&self) -> watch::Receiver<u64> {
        self.storage.watch_policies()
    }

    /// Returns this node's current view of the cluster.
    pub fn view(&self) -> Arc<ClusterView> {
        Arc::clone(&self.view.borrow())
    }

    /// Returns a receiver that is notified when this node's view of the cluster changes.
    pub fn watch_view(&self) -> watch::Receiver<Arc<ClusterView>> {
        self.view.clone()
    }

    /// Returns the openraft instance, so that the simulation can check its metrics and trigger
    /// snapshots.
    pub fn consensus(&self) -> &Raft {
        &self.raft
    }

    /// Returns this node's cluster settings.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Returns the time since this node last had contact with a quorum, or `None` if it has had
    /// none since it started.
    pub fn contact_age(&self) -> Option<Duration> {
        self.contact.age()
    }

    /// Returns whether the cluster has committed an entry that this release doesn't understand. The
    /// node then serves no keys.
    pub fn is_outdated(&self) -> bool {
        self.storage.is_outdated()
    }

    /// Returns the records of the former members that may still serve keys. A former member was
    /// removed, or was excluded by a disaster recovery. The record of an excluded member remains
    /// after it has stopped serving, but has no `stale_reads` then.
    pub fn serving_former_members(&self) -> Vec<MemberRecord> {
        let applied = self.storage.applied().load();
        let view = self.view();
        let is_former = |node| view.members.iter().all(|member| member.id != node);
        applied
            .state
            .member_records()
            .filter(|record| record.stale_reads.is_some() && is_former(record.node))
            .cloned()
            .collect()
    }

    /// Returns the `cluster.stale_reads` in the record of `node`, or `None` if there is no such
    /// record.
    pub(crate) fn recorded_stale_reads(&self, node: NodeId) -> Option<Duration> {
        self.with_state(|state| state.member_record(node)?.stale_reads)
    }

    /// Returns the error that most likely explains why a request timed out.
    pub(crate) fn timeout_error(&self) -> ClusterError {
        let view = self.view.borrow();
        let contact_age = self.contact.age();
        let has_recent_contact =
            contact_age.is_some_and(|age| age <= self.settings.election_timeout_max());

        if view.leader.is_none() {
            ClusterError::NoLeader
        } else if has_recent_contact {
            ClusterError::TimedOut
        } else if self.storage.is_nearly_full() && !view.is_leader() {
            // Only an up-to-date follower records contact. With a full disk it accepts no entries,
            // so it loses contact even if the cluster has a quorum.
            ClusterError::DiskFull(self.settings.name.clone())
        } else {
            ClusterError::NoQuorum
        }
    }

    /// Returns the error that explains why this node knows no leader.
    pub(crate) fn no_leader_error(&self) -> ClusterError {
        let view = self.view.borrow();
        match (&view.failure, view.is_member()) {
            (Some(reason), _) => ClusterError::raft_stopped(reason.clone()),
            (None, false) => ClusterError::NotMember,
            (None, true) => ClusterError::NoLeader,
        }
    }
}
