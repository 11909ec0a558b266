//! The interface through which other modules use Raft: read barriers, the applied state and node status. See `propose`
//! for making changes.

use std::fs::File;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use keswick_base::limits::BARRIER_TIMEOUT;
use keswick_base::phase::Phase;
use keswick_base::tasks::published::Published;
use keswick_base::text::duration::display_seconds;
use keswick_crypto::at_rest::RootKeyId;
use keswick_machine::{KeyLocation, PolicyChanges, State, VersionChanges};
use keswick_storage::{DbError, LogId, NodeId, StorageHandle, TypeConfig};
use tokio::sync::{Mutex, watch};

use crate::election::campaign::CampaignController;
use crate::election::log_loss::LogLossTracker;
use crate::error::ClusterError;
use crate::levels::FeatureLevelTracker;
use crate::members::keystore_probe::ProbeHandler;
use crate::members::probes::{ReportedPauses, RoundTrips};
use crate::members::reports::ReportSource;
use crate::members::settings::LastReports;
use crate::members::snapshot_status::BackupStatus;
use crate::members::withdrawals::Checkpoints;
use crate::peers::{NodeDescription, PeerClient};
use crate::recovery::duplicate::DuplicateClusters;
use crate::recovery::log_divergence::LeaderRejectionTracker;
use crate::requests::actor::Proposer;
use crate::requests::barrier::CacheCatchUpTracker;
use crate::requests::query_batcher::QueryBatcher;
use crate::requests::retry::LeaderRetryPolicy;
use crate::root_keys::request::{KeyShareRequestHandler, RootKeyRequestHandler};
use crate::root_keys::used::UsedRootKeys;
use crate::settings::Settings;
use crate::stats::RaftStats;
use crate::transport::dial::Dialer;
use crate::transport::tls::ClusterTls;
use crate::view::{ClusterView, QuorumContactTracker, ReportedMemberStatus};

pub(crate) type Raft = openraft::Raft<TypeConfig>;

/// Handle to this node's Raft instance. Clones share the instance.
#[derive(Clone)]
pub struct RaftHandle {
    pub(crate) shared: Arc<RaftShared>,
}

pub(crate) struct RaftShared {
    pub(crate) raft: Raft,
    pub(crate) storage: StorageHandle,
    pub(crate) proposer: Proposer,
    pub(crate) peers: Arc<dyn PeerClient>,
    pub(crate) settings: Settings,
    /// IDs of the root keys that this node has loaded. Reported to other nodes.
    pub(crate) root_keys: Published<Vec<RootKeyId>>,
    pub(crate) used_root_keys: UsedRootKeys,
    /// Whether this node can take part in a key migration. Reported to other nodes.
    pub(crate) can_migrate: Published<bool>,
    pub(crate) callbacks: NodeCallbacks,
    /// ID of the last node that was refused a root key, to avoid logging every refusal.
    pub(crate) refused_root_key: AtomicU64,
    pub(crate) view: watch::Receiver<Arc<ClusterView>>,
    pub(crate) dialer: Dialer,
    pub(crate) tls: ClusterTls,
    pub(crate) figures: Arc<RaftStats>,
    pub(crate) contact: Arc<QuorumContactTracker>,
    pub(crate) copies: Arc<CacheCatchUpTracker>,
    pub(crate) refused: Arc<LeaderRejectionTracker>,
    pub(crate) elections: CampaignController,
    pub(crate) retry_policy: LeaderRetryPolicy,
    pub(crate) levels: FeatureLevelTracker,
    pub(crate) log_loss: Arc<LogLossTracker>,
    /// Batches the checks with which the leader confirms its leadership.
    pub(crate) leadership: QueryBatcher<Option<LogId>>,
    /// Batches this node's read barriers.
    pub(crate) barriers: QueryBatcher<()>,
    /// Held while this node, as the leader, changes the membership.
    pub(crate) membership: Arc<Mutex<()>>,
    /// Whether this node is rewriting its database to erase purged keys and data encrypted with old root keys. Reported
    /// to other nodes.
    pub(crate) renews_database: AtomicBool,
    /// Whether a majority of the other voters reports that this node is not a member.
    pub(crate) is_removed: AtomicBool,
    pub(crate) duplicates: DuplicateClusters,
    pub(crate) last_reports: LastReports,
    /// This node's part in writing scheduled snapshot files.
    pub(crate) backup_status: Published<Option<BackupStatus>>,
    pub(crate) round_trips: Published<RoundTrips>,
    pub(crate) reported_pauses: Published<ReportedPauses>,
    /// Why this node is not a member yet, or `None` if it is one.
    pub(crate) bootstrap_wait: Published<Option<String>>,
    pub(crate) checkpoints: Checkpoints,
}

/// Callbacks into the layers above Raft, which answer requests of other nodes. Each is set once, after the start.
#[derive(Default)]
pub(crate) struct NodeCallbacks {
    /// Returns this node's readiness.
    phase: OnceLock<Box<dyn Fn() -> Phase + Send + Sync>>,
    /// Returns the facts about this node for a diagnosis.
    pub(crate) report: OnceLock<ReportSource>,
    /// Handles probes with which other nodes check that this node uses the same external keystore.
    pub(crate) keystore_probe: OnceLock<ProbeHandler>,
    /// Returns a root key to a restarted member that previously held it.
    pub(crate) root_key: OnceLock<RootKeyRequestHandler>,
    /// Passes the key shares entered on this node to members that are still sealed.
    pub(crate) key_shares: OnceLock<KeyShareRequestHandler>,
}

impl RaftHandle {
    /// Returns this node's copy of the replicated state. The copy may lag behind the cluster, so call `read_barrier`
    /// before concluding that a record doesn't exist.
    pub fn state(&self) -> State {
        self.shared.storage.applied().load().state.clone()
    }

    /// Sets the callback that reports this node's readiness. Only the first call has an effect.
    pub fn set_phase_source(&self, phase: impl Fn() -> Phase + Send + Sync + 'static) {
        let _ = self.shared.callbacks.phase.set(Box::new(phase));
    }

    /// Returns the readiness that this node reports to other nodes, or `None` before `set_phase_source` is called.
    pub fn phase(&self) -> Option<Phase> {
        self.shared.callbacks.phase.get().map(|phase| phase())
    }

    /// Queries the other members, and returns the status of those that respond.
    pub async fn reachable_members(&self) -> Vec<ReportedMemberStatus> {
        self.member_reports().await.0
    }

    /// Queries the other members. Returns the status of those that respond, and for each other one the reason why it
    /// doesn't.
    pub async fn member_reports(&self) -> (Vec<ReportedMemberStatus>, Vec<(NodeId, String)>) {
        let (mut reachable, mut unreachable) = (Vec::new(), Vec::new());
        for (member, answer) in self.survey_members().await.responses {
            let status = answer.into_status();
            match status.inspect(|status| self.shared.last_reports.record(status)) {
                Ok(answer) => reachable.push(ReportedMemberStatus {
                    id: member.id,
                    is_disk_full: answer.is_disk_full,
                    applied: answer.applied,
                    version: answer.version,
                    phase: answer.phase,
                    level: answer.support.level,
                    clean_epoch: answer.clean_epoch,
                    rejects_leader: answer.rejects_leader,
                }),
                Err(reason) => unreachable.push((member.id, reason)),
            }
        }
        (reachable, unreachable)
    }

    /// Returns the names of the members that can't take part in a key migration. Members that don't respond are included
    /// if `counts_unreachable` is set.
    pub async fn members_that_cannot_migrate(&self, counts_unreachable: bool) -> Vec<String> {
        let asked = self.query_members().await.into_iter();
        let others = asked.filter(|(_, answer)| {
            let cannot_migrate = |answer: &NodeDescription| !answer.can_migrate;
            answer.as_ref().map_or(counts_unreachable, cannot_migrate)
        });
        let own = (!**self.shared.can_migrate.load()).then(|| self.settings().name.clone());
        let others = others.map(|(member, _)| member.member.name);
        own.into_iter().chain(others).collect()
    }

    /// Waits until this node's applied state would survive a power cut.
    ///
    /// # Errors
    ///
    /// [`DbError`] if the storage has failed or is closed.
    pub async fn make_state_durable(&self) -> Result<(), DbError> {
        self.shared.storage.make_state_durable().await
    }

    /// Returns the index of the last log entry that this node has applied, or 0 if there is none.
    pub fn applied_index(&self) -> u64 {
        self.shared.storage.applied().load().index()
    }

    /// Waits until this node has applied the entry at `index`. Returns false if that will never happen.
    pub async fn wait_for_applied(&self, index: u64) -> bool {
        self.shared.storage.wait_applied(index).await.is_ok()
    }

    /// Returns why this node's storage has failed, or `None` if it works.
    pub fn storage_failure(&self) -> Option<String> {
        let failed = self.shared.storage.failure();
        failed.map(|reason| reason.to_string())
    }

    /// Returns whether this node's disk is too full to accept changes.
    pub fn is_disk_full(&self) -> bool {
        self.shared.storage.is_nearly_full()
    }

    /// Creates a temporary file in the data directory, which is deleted when dropped. Blocks. See
    /// [`StorageHandle::scratch_file`].
    ///
    /// # Errors
    ///
    /// [`DbError`] if the file can't be created.
    pub fn scratch_file(&self) -> Result<File, DbError> {
        self.shared.storage.scratch_file()
    }

    /// Calls `read` with this node's copy of the replicated state.
    pub fn with_state<R>(&self, read: impl FnOnce(&State) -> R) -> R {
        read(&self.shared.storage.applied().load().state)
    }

    /// Returns the applied state, together with its recent policy changes.
    pub fn state_of_policies(&self) -> (State, PolicyChanges) {
        let applied = self.shared.storage.applied().load();
        (applied.state.clone(), applied.policies.clone())
    }

    /// Returns the recent changes to key versions in the applied state.
    pub fn version_changes(&self) -> VersionChanges {
        self.shared.storage.applied().load().versions.clone()
    }

    /// Returns a receiver for the policy revision, which changes whenever this node applies a policy or identity
    /// change.
    pub fn watch_policies(&self) -> watch::Receiver<u64> {
        self.shared.storage.watch_policies()
    }

    /// Registers a channel that reports the last log index that the key cache has processed. Only the first call has an
    /// effect.
    ///
    /// After losing contact with the quorum, this node counts as up to date only when the cache has caught up.
    pub fn register_key_cache_progress(&self, index: watch::Receiver<u64>) {
        let _ = self.shared.copies.keys.set(index);
    }

    /// Registers a channel that reports which policy revision is being enforced.
    ///
    /// After losing contact with the quorum, this node counts as up to date only when the policies have caught up. See
    /// also [`Self::register_key_cache_progress`].
    pub fn register_policy_progress(&self, revision: watch::Receiver<u64>) {
        let _ = self.shared.copies.policies.set(revision);
    }

    /// Returns this node's current view of the cluster.
    pub fn view(&self) -> Arc<ClusterView> {
        Arc::clone(&self.shared.view.borrow())
    }

    /// Returns a receiver that is notified when this node's view of the cluster changes.
    pub fn watch_view(&self) -> watch::Receiver<Arc<ClusterView>> {
        self.shared.view.clone()
    }

    /// Returns the openraft instance, so that the simulation can check its metrics and trigger snapshots.
    pub fn consensus(&self) -> &openraft::Raft<TypeConfig> {
        &self.shared.raft
    }

    /// Returns this node's cluster settings.
    pub fn settings(&self) -> &Settings {
        &self.shared.settings
    }

    /// Returns the time since this node last had contact with a quorum, or `None` if it has had none since it started.
    pub fn contact_age(&self) -> Option<Duration> {
        self.shared.contact.age()
    }

    /// Returns whether the cluster has committed an entry that this release doesn't understand. The node then serves no
    /// keys.
    pub fn is_outdated(&self) -> bool {
        self.shared.storage.is_outdated()
    }

    /// Returns whether a disaster recovery has excluded this node from the cluster. An excluded node serves no keys.
    pub fn is_excluded(&self) -> bool {
        self.shared.refused.is_excluded()
    }

    /// Returns whether this node rejects the leader, because their logs conflict or a disaster recovery has excluded
    /// this node. If so, the node serves no keys.
    pub fn refuses_leader(&self) -> bool {
        self.shared.refused.is_refused()
    }

    /// Returns whether this node rejects the leader because their logs conflict, and not because it was excluded.
    pub fn conflicts_with_leader(&self) -> bool {
        self.refuses_leader() && !self.is_excluded()
    }

    /// Checks that this node accepts the current leader.
    ///
    /// # Errors
    ///
    /// [`ClusterError::Contradicted`] or `Excluded` while [`Self::refuses_leader`] is true.
    pub fn check_leader(&self) -> Result<(), ClusterError> {
        self.shared.refused.check()
    }

    /// Returns whether this node's copy of the state may be stale. If so, every read must first catch up with the
    /// leader.
    pub fn is_stale(&self) -> bool {
        self.shared.refused.is_refused() || self.has_lost_contact()
    }

    /// Returns whether this node has not heard from a quorum for longer than `cluster.stale_reads`, or knows that it
    /// was removed.
    ///
    /// Hot path: two atomic loads and one clock read.
    pub fn has_lost_contact(&self) -> bool {
        let age = self.contact_age();
        self.is_removed() || age.is_none_or(|age| age > self.shared.settings.stale_reads_max)
    }

    /// Returns the time until this node stops serving keys. Returns `None` if it has a quorum or has never had one, or if
    /// the keys are in an external keystore.
    pub fn reads_left(&self) -> Option<Duration> {
        let (age, settings) = (self.contact_age()?, self.settings());
        let needs_quorum = self.with_state(State::key_location) != KeyLocation::Elsewhere;
        (needs_quorum && age > settings.election_timeout_max())
            .then(|| settings.stale_reads_max.saturating_sub(age))
    }

    /// Describes when this node will stop serving keys. Returns `None` if that is not ahead.
    pub fn read_deadline_warning(&self) -> Option<String> {
        let left = display_seconds(self.reads_left().filter(|_| !self.is_stale())?.as_secs());
        Some(format!(
            "this node is not in sync with a quorum, and stops serving keys in {left} (`cluster.stale_reads`)"
        ))
    }

    /// Waits until this node has applied every change that any node acknowledged before this call. Afterwards, a record
    /// that is missing locally doesn't exist.
    ///
    /// # Errors
    ///
    /// [`ClusterError`] if this can't be confirmed within [`BARRIER_TIMEOUT`].
    pub async fn read_barrier(&self) -> Result<(), ClusterError> {
        if self.is_removed() {
            return Err(ClusterError::NotMember);
        }
        match tokio::time::timeout(BARRIER_TIMEOUT, self.shared.barriers.next()).await {
            Ok(answer) => answer,
            Err(_elapsed) => Err(self.shared.timeout_error()),
        }
    }

    /// Returns the log ID that a node must have applied before it can serve a linearizable read. Fails unless this node
    /// is the leader.
    pub(crate) async fn read_index_as_leader(&self) -> Result<Option<LogId>, ClusterError> {
        self.shared.leadership.next().await
    }
}

impl RaftShared {
    /// Returns the error that most likely explains why a request timed out.
    pub(crate) fn timeout_error(&self) -> ClusterError {
        let view = self.view.borrow();
        let heard = self.contact.age();
        let is_alone = heard.is_none_or(|age| age > self.settings.election_timeout_max());
        match (&view.leader, is_alone) {
            (None, _) => ClusterError::NoLeader,
            // A follower with a full disk accepts no entries, so it can't catch up even though there is a quorum.
            (Some(_), true) if self.storage.is_nearly_full() && !view.is_leader() => {
                ClusterError::DiskFull(self.settings.name.clone())
            }
            (Some(_), true) => ClusterError::NoQuorum,
            (Some(_), false) => ClusterError::TimedOut,
        }
    }

    pub(crate) fn no_leader_error(&self) -> ClusterError {
        let view = self.view.borrow();
        match (&view.failure, view.is_member()) {
            (Some(reason), _) => ClusterError::Stopped(reason.clone()),
            (None, false) => ClusterError::NotMember,
            (None, true) => ClusterError::NoLeader,
        }
    }
}
