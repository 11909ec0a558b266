//! The status and the health of the cluster as this node sees them.

use std::collections::BTreeMap;
use std::sync::Arc;

use keswick_base::absence::Absence;
use keswick_base::clock::Timestamp;
use keswick_base::limits::LAG_ENTRIES_MAX;
use keswick_base::phase::Phase;
use keswick_crypto::at_rest::{ClusterId, Epoch, RootKeyId};
use keswick_keystore::migration::CopyState;
use keswick_raft::{
    ClusterError, ClusterView, FeatureLevelStatus, OtherCopies, ReportedMemberStatus,
};
use keswick_state_machine::{KeyLocation, RecordCounts, Sites, State};
use keswick_storage::NodeId;
use keswick_wire::cluster::SiteLag;

use super::ClusterAdmin;
use crate::full_disks::MemberDisks;
use crate::keys::limit::key_limit_warning;
use crate::keys::memory::memory_shortage;
use crate::old_records::members_with_old_records;
use crate::secrets::secret_limit_warning;

/// Overall health of the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Health {
    /// A quorum is reachable, and no member lags far behind.
    Healthy,
    /// A quorum is reachable, but some member is unreachable, lags far behind, can't serve keys or
    /// reports an error.
    Degraded,
    /// A member's disk is nearly full. If that member is the leader, the cluster can't accept
    /// writes.
    DiskFull,
    /// Too few members are reachable to form a quorum.
    NoQuorum,
    /// This node belongs to no cluster.
    NotAMember,
    /// A snapshot file is being restored.
    Restoring,
}

/// Status of the cluster as this node sees it.
#[derive(Clone, Debug)]
pub struct ClusterStatusView {
    /// ID of the cluster, or `None` until the cluster is bootstrapped.
    pub cluster_id: Option<ClusterId>,
    /// Name of this node.
    pub node: String,
    /// Overall health of the cluster.
    pub health: Health,
    /// Cluster members, with their roles and Raft log indices.
    pub view: Arc<ClusterView>,
    /// Number of stored keys, policies and other records.
    pub counts: RecordCounts,
    /// Number of key-value (KV) secrets. They are stored like keys, so `counts` includes them.
    pub secrets: usize,
    /// Where the keys are stored: in the cluster, in an external keystore, or in both during a
    /// migration.
    pub place: KeyLocation,
    /// Key copying progress, if this node is copying keys for a migration.
    pub copying: Option<CopyState>,
    /// The current root key as `(epoch, id, is_rotating)`, or `None` if the cluster has none yet.
    /// The epoch increases with each rotation. `is_rotating` is true while an older root key is
    /// still in use.
    pub root: Option<(Epoch, RootKeyId, bool)>,
    /// Error message if a root key has been lost, which would prevent this node from restarting.
    pub root_problem: Option<String>,
    /// Names of the members whose disks may still hold purged keys, or records encrypted with an
    /// older root key.
    pub old_records: Vec<String>,
    /// Hours within which the members begin to erase deleted and expired keys from their disks.
    pub erasure_in_hours: Option<u8>,
    /// A log index that covers all changes acknowledged before the status was requested. `None` if
    /// this node could not catch up with a quorum.
    pub read_index: Option<u64>,
    /// Names of the removed members that may still serve clients.
    pub former_members: Vec<String>,
    /// The other members that responded.
    pub reachable: Vec<ReportedMemberStatus>,
    /// The members that didn't respond, each with the reason.
    pub unreachable: Vec<(NodeId, Absence)>,
    /// Whether the disk of this node is nearly full.
    pub is_disk_full: bool,
    /// Whether this node rejects the leader, because it has committed log entries that the leader
    /// lacks.
    pub rejects_leader: bool,
    /// Paths at which the node has copies of keys that an erasure doesn't delete.
    pub other_copies: OtherCopies,
    /// This node's phase, which indicates whether it can serve keys. `None` if not yet known.
    pub phase: Option<Phase>,
    /// The cluster's [feature level](keswick_state_machine::Level).
    pub level: FeatureLevelStatus,
    /// The most important error or warning, if there is one. Examples are blocked key creation (see
    /// [`ClusterAdmin::problem`]), different settings among the members, and a shortage of memory.
    pub problem: Option<String>,
    /// Whether this node's data directory was deleted or moved.
    pub is_directory_lost: bool,
    /// The keys that nodes may encrypt with without a quorum, as `(name, is_withdrawn)`. A key for
    /// which the operator has withdrawn that permission stays listed until all nodes have confirmed
    /// the withdrawal.
    pub essential_keys: Vec<(String, bool)>,
    /// The [sites](keswick_state_machine::Sites) of the members, and the takeover if there is one.
    pub sites: Sites,
    /// How far each other site is behind this node.
    pub site_lags: BTreeMap<String, SiteLag>,
    /// Time up to which this node has all changes, if it has a site and has lost the quorum.
    pub complete_as_of: Option<Timestamp>,
}

impl ClusterAdmin {
    /// Returns the status of the cluster as this node sees it. Contacts the other members to check
    /// for a quorum.
    pub async fn overview(&self) -> ClusterStatusView {
        // The read barrier waits until this node has applied everything that the leader has
        // committed. Read the index directly after it, and not after the join: an unresponsive
        // member delays the other two futures, and the index would then include later changes.
        let catch_up = async {
            self.raft
                .reads()
                .read_barrier()
                .await
                .map(|()| self.raft.local().applied_index())
        };
        let (read_index, (reachable, unreachable), level) = futures_util::future::join3(
            catch_up,
            self.raft.peers().member_reports(),
            self.raft.levels().level_view(),
        )
        .await;

        let view = self.raft.local().view();
        let is_disk_full = self.raft.local().is_disk_full();
        // `reachable` doesn't include this node.
        let is_any_unreachable = reachable.len() + 1 < view.members.len();

        let phase = self.raft.phase();
        // Members report their phase (readiness state) as text, which is empty if it is unknown.
        // Give this node's phase the same form.
        let own_phase = phase.map_or("", Phase::as_str);
        let mut phases = reachable.iter().map(|member| member.phase.as_str());
        let is_any_not_serving = !can_serve(own_phase) || !phases.all(can_serve);

        let disks = MemberDisks::new(&view, &reachable, own_phase, is_disk_full);
        // A message that names the members that serve no keys for lack of disk space, if there are
        // any.
        let stopped_reads = disks.stopped_reads();

        let state = self.raft.local().state();
        let root = state.current_root().map(|root| {
            let is_rotating = state.roots().len() > 1;
            (root.epoch, RootKeyId(root.key_id), is_rotating)
        });
        let is_restoring = state.restore_in_progress().is_some();

        let root_problem = self.availability.problem();
        let fault = self
            .directory_problem()
            .or_else(|| self.upgrade_wait_reason())
            .or_else(|| self.problem())
            .or_else(|| self.availability.join_secret_problem());

        let old_records = match state.current_root() {
            Some(root) => {
                let own_clean_epoch = self.raft.old_records().clean_epoch();
                members_with_old_records(
                    &view,
                    &reachable,
                    own_clean_epoch,
                    root.epoch,
                    state.purge_count(),
                )
            }
            None => Vec::new(),
        };

        // The read barrier succeeds only with a quorum. The first arm that matches decides.
        let health = match read_index {
            Err(ClusterError::NotMember) => Health::NotAMember,
            _ if !view.is_member() => Health::NotAMember,
            // A node with a full disk accepts no entries, so it can't catch up with the leader even
            // though there is a quorum.
            Err(_) if is_disk_full && view.leader.is_some() => Health::DiskFull,
            Err(_) if disks.block_commits() => Health::DiskFull,
            Err(_) => Health::NoQuorum,
            Ok(_) if disks.is_any_full() => Health::DiskFull,
            Ok(_) if is_restoring => Health::Restoring,
            Ok(_) if is_any_unreachable || is_any_not_serving => Health::Degraded,
            Ok(_) if root_problem.is_some() || fault.is_some() => Health::Degraded,
            Ok(_) if is_any_member_lagging(&view) => Health::Degraded,
            Ok(_) => Health::Healthy,
        };

        let former_members = self.raft.local().serving_former_members();
        ClusterStatusView {
            cluster_id: state.cluster_id(),
            node: self.raft.local().settings().name.clone(),
            health,
            view,
            counts: state.counts(),
            secrets: state.secret_usage().count,
            place: state.key_location(),
            copying: self.migration.status(state.key_location()),
            root,
            root_problem,
            old_records,
            erasure_in_hours: state.hours_until_erasure(),
            read_index: read_index.ok(),
            former_members: former_members
                .into_iter()
                .map(|record| record.name)
                .collect(),
            reachable,
            unreachable,
            is_disk_full,
            rejects_leader: self.raft.recovery().conflicts_with_leader(),
            other_copies: self.raft.old_records().other_copies(),
            phase,
            level,
            essential_keys: state
                .essential_keys()
                .map(|(name, mark)| (name.to_owned(), mark.ended_by.is_some()))
                .collect(),
            is_directory_lost: self.raft.local().is_directory_lost(),
            sites: state.sites().clone(),
            site_lags: self.raft.peers().site_lags(),
            complete_as_of: self.complete_as_of(),
            problem: fault
                .or(stopped_reads)
                .or_else(|| self.first_warning(&state)),
        }
    }

    /// Returns the most important warning, if there is one. A warning doesn't degrade the health,
    /// because it need not be a fault: different settings, for example, also occur during a rolling
    /// restart.
    fn first_warning(&self, state: &State) -> Option<String> {
        self.raft
            .bootstrapper()
            .bootstrap_wait_reason()
            .or_else(|| self.raft.reads().read_deadline_warning())
            .or_else(|| self.raft.peers().settings_difference())
            .or_else(|| memory_shortage(&self.raft))
            .or_else(|| key_limit_warning(state.counts().keys))
            .or_else(|| secret_limit_warning(state))
    }
}

/// Returns whether a member can serve keys, judging by the phase (readiness state) it reports. An
/// empty phase counts as ready.
fn can_serve(phase: &str) -> bool {
    phase.is_empty() || phase == Phase::Ready.as_str()
}

/// Returns whether this node is the leader and a member is far behind. Followers don't know the
/// progress of other members.
fn is_any_member_lagging(view: &ClusterView) -> bool {
    // `matched` is the highest log index that the leader knows the member to have.
    let is_behind = |matched: Option<u64>| {
        matched.is_some_and(|matched| matched.saturating_add(LAG_ENTRIES_MAX) < view.last_log_index)
    };
    view.is_leader()
        && view
            .members
            .iter()
            .any(|member| member.id != view.node_id && is_behind(member.matched))
}
