//! Abstracts over Raft for the cluster's keystores, so that tests and the in-memory keystore can
//! substitute their own implementation.

use std::sync::Arc;
use std::time::Duration;

use keswick_base::clock::Timestamp;
use keswick_raft::{
    ClusterError, MemberObjection, MembersTime, MemoryLimit, ProposeError, RaftHandle,
    ReportedMemberStatus, Withdrawal,
};
use keswick_state_machine::{Op, Outcome, Proposal, RequestId, State, UnconfirmedState};
use tokio::time::Instant;

use crate::old_records::members_with_old_records;

/// How long a purge request waits until the key is wiped from the disks of all nodes. This plus
/// `PROPAGATION_TIMEOUT` and `DESCRIBE_TIMEOUT` must stay below `REMOTE_REQUEST_TIMEOUT`, the
/// timeout of an edge server.
const WIPE_TIMEOUT: Duration = Duration::from_secs(4);

/// Interval between checks of whether a purged key is wiped from all disks.
const WIPE_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// One node's copy of the replicated state. Implemented by [`RaftHandle`] and by in-memory
/// substitutes.
///
/// The default methods suit a substitute that is the only member, and so never waits for others.
pub trait Replica: Send + Sync + 'static {
    /// Proposes `op` under `request_id` and returns its outcome. See
    /// [`keswick_raft::Writes::propose_with_id`].
    fn propose(
        &self,
        request_id: RequestId,
        op: Op,
    ) -> impl Future<Output = Result<Outcome, ProposeError>> + Send;

    /// Calls `read` with this node's current state. See [`keswick_raft::LocalNode::with_state`].
    fn with_state<T>(&self, read: impl FnOnce(&State) -> T) -> T;

    /// Runs `work`, whose cost grows with the size of the state, outside the threads of Raft. The
    /// default runs it on the calling thread.
    fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = Result<T, ClusterError>> + Send {
        std::future::ready(Ok(work()))
    }

    /// Returns the index of the last log entry that this node has applied. See
    /// [`keswick_raft::LocalNode::applied_index`].
    fn applied_index(&self) -> u64;

    /// Waits until this node has applied the entry `index`. Returns `false` if it never will. See
    /// [`keswick_raft::LocalNode::wait_for_applied`].
    fn wait_for_applied(&self, index: u64) -> impl Future<Output = bool> + Send;

    /// Returns whether this node is the leader.
    fn is_leader(&self) -> bool;

    /// Waits until this node has applied everything that the leader has committed. See
    /// [`keswick_raft::Reads::read_barrier`].
    fn read_barrier(&self) -> impl Future<Output = Result<(), ClusterError>> + Send;

    /// Returns whether this node has been out of contact with a quorum for too long. See
    /// [`keswick_raft::Reads::is_stale`].
    fn is_stale(&self) -> bool;

    /// Returns the state to decrypt with in the phase `decrypt only`, or `None` in any other phase.
    /// A node enters that phase when it has long been without a quorum. See
    /// [`keswick_raft::ReadsWithoutQuorum::state`].
    fn state_without_quorum(&self) -> Option<Arc<UnconfirmedState>> {
        None
    }

    /// Fails if this node refuses to follow the current leader. See
    /// [`keswick_raft::Recovery::check_leader`].
    fn check_leader(&self) -> Result<(), ClusterError>;

    /// Returns whether this node knows that it was removed from the cluster. See
    /// [`keswick_raft::Recovery::is_removed`].
    fn is_removed(&self) -> bool {
        false
    }

    /// Waits until the key cache reflects this node's state. Returns `false` after a timeout.
    fn until_key_cache_is_current(&self) -> impl Future<Output = bool> + Send {
        std::future::ready(true)
    }

    /// Returns an error if a second cluster with the same ID has been detected. See
    /// [`keswick_raft::Recovery::duplicate_cluster_error`].
    fn duplicate_cluster_error(&self) -> Option<ClusterError> {
        None
    }

    /// Waits, with a timeout, for the other members to catch up with this node. Returns whether all
    /// have. See [`keswick_raft::Peers::until_applied_by_all`].
    fn until_applied_by_all(&self) -> impl Future<Output = bool> + Send {
        std::future::ready(true)
    }

    /// Returns the names of members that may be lagging behind this node. See
    /// [`keswick_raft::Peers::members_behind`].
    fn members_behind(&self) -> impl Future<Output = Vec<String>> + Send {
        std::future::ready(Vec::new())
    }

    /// Returns the names of members that may still serve a removed key or version of `name`. See
    /// [`keswick_raft::Peers::members_unaware_of`].
    fn members_that_may_use(&self, _name: &str) -> impl Future<Output = Vec<String>> + Send {
        self.members_behind()
    }

    /// Returns the longest `cluster.keep_deleted` that another member has reported, in hours.
    fn longest_retention_hours(&self) -> u32 {
        0
    }

    /// Returns the smallest memory limit that a member has reported, if any. See
    /// [`keswick_raft::Peers::smallest_memory_limit`].
    fn smallest_memory_limit(&self) -> Option<MemoryLimit> {
        None
    }

    /// Asks every member whether it objects to a step that can't be undone. See
    /// [`keswick_raft::Recovery::check_objections`].
    fn check_objections(&self) -> impl Future<Output = Result<(), MemberObjection>> + Send {
        std::future::ready(Ok(()))
    }

    /// Returns the longest time for which a member keeps serving cached keys after losing contact
    /// with a quorum. Returns [`Duration::MAX`] if that is unknown.
    fn stale_reads_max(&self) -> Duration {
        Duration::ZERO
    }

    /// Waits, with a timeout, for all members to wipe purged keys from their disks. Returns the
    /// names of members that may still have them.
    fn until_wiped(&self) -> impl Future<Output = Vec<String>> + Send {
        std::future::ready(Vec::new())
    }

    /// Returns the time by the clocks of the members, or `None` if this replica is not part of a
    /// cluster.
    fn time_of_members(&self) -> impl Future<Output = Option<MembersTime>> + Send {
        std::future::ready(None)
    }

    /// Proposes several operations and returns the outcome of each. See
    /// [`keswick_raft::Writes::propose_batch_with_ids`].
    fn propose_batch_with_ids(
        &self,
        proposals: Vec<Proposal>,
    ) -> impl Future<Output = Result<Vec<Outcome>, ProposeError>> + Send {
        async move {
            let mut outcomes = Vec::with_capacity(proposals.len());
            for Proposal { request_id, op } in proposals {
                outcomes.push(match self.propose(request_id, op).await {
                    Err(ProposeError::Rejected(rejection)) => Outcome::Rejected(rejection),
                    outcome => outcome?,
                });
            }
            Ok(outcomes)
        }
    }

    /// Returns the name of this node.
    fn node_name(&self) -> String;

    /// Returns whether the replicated state has a record of this node. Only then does the cluster
    /// remember the node as a former member after removing it.
    fn has_member_record(&self) -> bool {
        false
    }
}

/// Returns the names of the members whose disks may still hold purged keys, according to their
/// `reports`. A member without a report is included.
fn unwiped_members(raft: &RaftHandle, reports: &[ReportedMemberStatus]) -> Vec<String> {
    let (root_key_epoch, purge_count) = raft.local().with_state(|state| {
        let epoch = state.current_root().map_or(0, |root| root.epoch);
        (epoch, state.purge_count())
    });
    let view = raft.local().view();

    // A member with a clean disk reports the epoch of the current root key. When it applies a
    // purge, it reports 0 instead, until it has wiped its disk.
    let own_clean_epoch = raft.old_records().clean_epoch();
    members_with_old_records(&view, reports, own_clean_epoch, root_key_epoch, purge_count)
}

impl Replica for RaftHandle {
    fn duplicate_cluster_error(&self) -> Option<ClusterError> {
        self.recovery().duplicate_cluster_error()
    }

    async fn propose(&self, request_id: RequestId, op: Op) -> Result<Outcome, ProposeError> {
        self.writes().propose_with_id(request_id, op).await
    }

    fn with_state<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        self.local().with_state(read)
    }

    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ClusterError> {
        self.local().run_blocking(work).await
    }

    fn applied_index(&self) -> u64 {
        self.local().applied_index()
    }

    async fn wait_for_applied(&self, index: u64) -> bool {
        self.local().wait_for_applied(index).await
    }

    fn is_leader(&self) -> bool {
        self.local().view().is_leader()
    }

    async fn read_barrier(&self) -> Result<(), ClusterError> {
        self.reads().read_barrier().await
    }

    fn is_stale(&self) -> bool {
        self.reads().is_stale()
    }

    fn state_without_quorum(&self) -> Option<Arc<UnconfirmedState>> {
        self.without_quorum().state()
    }

    fn check_leader(&self) -> Result<(), ClusterError> {
        self.recovery().check_leader()
    }

    fn is_removed(&self) -> bool {
        self.recovery().is_removed()
    }

    async fn until_key_cache_is_current(&self) -> bool {
        self.reads().until_key_cache_is_current().await
    }

    async fn until_applied_by_all(&self) -> bool {
        self.peers().until_applied_by_all().await
    }

    async fn members_behind(&self) -> Vec<String> {
        self.peers().members_behind().await
    }

    async fn members_that_may_use(&self, name: &str) -> Vec<String> {
        self.peers()
            .members_unaware_of(Withdrawal::OfKey(name))
            .await
    }

    fn longest_retention_hours(&self) -> u32 {
        self.peers().longest_retention_hours()
    }

    fn smallest_memory_limit(&self) -> Option<MemoryLimit> {
        self.peers().smallest_memory_limit()
    }

    async fn check_objections(&self) -> Result<(), MemberObjection> {
        self.recovery().check_objections().await
    }

    fn stale_reads_max(&self) -> Duration {
        self.peers().longest_stale_reads()
    }

    async fn time_of_members(&self) -> Option<MembersTime> {
        Some(self.peers().time(Timestamp::now).await)
    }

    async fn until_wiped(&self) -> Vec<String> {
        // The caller has just purged something, so the purge is at or before this log index.
        let purged_at = self.local().applied_index();
        self.peers().until_applied_by_all().await;

        let deadline = Instant::now() + WIPE_TIMEOUT;
        loop {
            let mut reachable = self.peers().reachable_members().await;
            // Drop the reports of members that haven't applied the purge yet, because they don't
            // know that they have keys to wipe. A member without a report counts as not wiped.
            reachable.retain(|member| member.applied.is_some_and(|index| index >= purged_at));

            let unwiped = unwiped_members(self, &reachable);

            if unwiped.is_empty() || Instant::now() >= deadline {
                return unwiped;
            }
            tokio::time::sleep(WIPE_POLL_INTERVAL).await;
        }
    }

    async fn propose_batch_with_ids(
        &self,
        proposals: Vec<Proposal>,
    ) -> Result<Vec<Outcome>, ProposeError> {
        self.writes().propose_batch_with_ids(proposals).await
    }

    fn node_name(&self) -> String {
        self.local().settings().name.clone()
    }

    fn has_member_record(&self) -> bool {
        let node = self.local().view().node_id;
        self.local()
            .with_state(|state| state.member_record(node).is_some())
    }
}
