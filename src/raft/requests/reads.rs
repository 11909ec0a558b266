//! Decides whether this node may serve reads from its own state, and catches up with the leader on
//! request.
//!
//! A node without contact to a quorum keeps serving for the time `cluster.stale_reads`. The leader
//! writes each member's setting to the replicated state, in a
//! [member record](keswick_state_machine::MemberRecord), so that the others know when that member
//! has certainly stopped serving. A node therefore never serves for longer than its record says,
//! even if its setting has been raised since.

use std::sync::Arc;
use std::time::Duration;

use keswick_base::limits::BARRIER_TIMEOUT;
use keswick_base::text::duration::display_seconds;
use keswick_state_machine::{KeyLocation, State};
use keswick_storage::LogId;
use tokio::sync::watch;

use crate::error::ClusterError;
use crate::limits::PROPAGATION_TIMEOUT;
use crate::local_node::LocalNode;
use crate::recovery::Recovery;
use crate::requests::barrier::CacheCatchUpTracker;
use crate::requests::query_batcher::QueryBatcher;

/// How long a node may serve keys without a quorum, whatever its member record says. The other
/// members allow for this time.
const UNRECORDED_STALE_READS: Duration = Duration::from_secs(2);

/// Read barriers, and the age of this node's state.
pub struct Reads {
    local: Arc<LocalNode>,
    recovery: Arc<Recovery>,
    /// Batches the checks with which the leader confirms its leadership.
    leadership: QueryBatcher<Option<LogId>>,
    /// Batches this node's read barriers.
    barriers: QueryBatcher<()>,
    caches: Arc<CacheCatchUpTracker>,
}

impl Reads {
    pub(crate) fn new(
        local: &Arc<LocalNode>,
        recovery: &Arc<Recovery>,
        leadership: QueryBatcher<Option<LogId>>,
        barriers: QueryBatcher<()>,
        caches: Arc<CacheCatchUpTracker>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: Arc::clone(local),
            recovery: Arc::clone(recovery),
            leadership,
            barriers,
            caches,
        })
    }

    /// Returns whether this node's copy of the state may be stale. If so, every read must first
    /// catch up with the leader.
    pub fn is_stale(&self) -> bool {
        // A node refuses the leader's entries if their logs diverge, or if a disaster recovery has
        // excluded it. Its state then receives no more changes.
        self.recovery.refuses_leader() || self.has_lost_contact()
    }

    /// Returns whether this node has not heard from a quorum since its start or for longer than
    /// `cluster.stale_reads`, or knows that it was removed.
    ///
    /// Hot path: two atomic loads and one clock read, while the node has a quorum.
    pub fn has_lost_contact(&self) -> bool {
        let Some(age) = self.local.contact_age() else {
            return true;
        };
        if self.recovery.is_removed() || age > self.local.settings.stale_reads_max {
            return true;
        }

        // This node's member record may allow less time than its setting. Reading the record is
        // slower, so skip it for an age that is always allowed.
        age > UNRECORDED_STALE_READS && age > self.effective_stale_reads()
    }

    /// Returns this node's `cluster.stale_reads`, or the time that the other members expect if that
    /// is shorter.
    fn effective_stale_reads(&self) -> Duration {
        let configured = self.local.settings.stale_reads_max;
        // Without a record, only the time that is always allowed remains.
        let recorded = self
            .local
            .recorded_stale_reads(self.local.storage.node_id())
            .unwrap_or_default();
        configured.min(recorded.max(UNRECORDED_STALE_READS))
    }

    /// Returns the time until this node stops serving keys. Returns `None` if it has a quorum or
    /// has never had one, or if the keys are in an external keystore.
    pub fn reads_left(&self) -> Option<Duration> {
        let age = self.local.contact_age()?;
        let settings = self.local.settings();
        let needs_quorum = self.local.with_state(State::key_location) != KeyLocation::Elsewhere;
        let has_lost_quorum = age > settings.election_timeout_max();
        let time_left = || self.effective_stale_reads().saturating_sub(age);
        (needs_quorum && has_lost_quorum).then(time_left)
    }

    /// Describes when this node will stop serving keys. Returns `None` if it has no such deadline,
    /// or has already stopped.
    pub fn read_deadline_warning(&self) -> Option<String> {
        let left = display_seconds(self.reads_left()?.as_secs());
        if self.is_stale() {
            return None;
        }

        let effect = if self.local.settings.decrypts_without_quorum {
            "will only decrypt"
        } else {
            "stops serving keys"
        };
        Some(format!(
            "this node is not in sync with a quorum, and {effect} in {left} (`cluster.stale_reads`)"
        ))
    }

    /// Runs a *read barrier*: waits until this node has applied every change that any node
    /// acknowledged before this call. Afterwards, a record that is missing locally doesn't exist.
    ///
    /// # Errors
    ///
    /// [`ClusterError`] if this can't be confirmed within [`BARRIER_TIMEOUT`].
    pub async fn read_barrier(&self) -> Result<(), ClusterError> {
        if self.recovery.is_removed() {
            return Err(ClusterError::NotMember);
        }
        self.local.check_disk()?;

        // After a start, first wait until this node has looked for a second cluster with its ID.
        self.recovery.until_duplicates_are_known().await;
        match tokio::time::timeout(BARRIER_TIMEOUT, self.barriers.next()).await {
            Ok(result) => result,
            Err(_elapsed) => Err(self.local.timeout_error()),
        }
    }

    /// Returns the log ID that a node must have applied before it can serve a linearizable read.
    /// Fails unless this node is the leader.
    pub(crate) async fn read_index_as_leader(&self) -> Result<Option<LogId>, ClusterError> {
        self.leadership.next().await
    }

    /// Registers a channel that reports the last log index that the key cache has processed. Only
    /// the first call has an effect.
    ///
    /// After losing contact with the quorum, this node counts as up to date only when the cache has
    /// caught up.
    pub fn register_key_cache_progress(&self, index: watch::Receiver<u64>) {
        let _ = self.caches.keys.set(index);
    }

    /// Registers a channel that reports which policy revision is being enforced.
    ///
    /// After losing contact with the quorum, this node counts as up to date only when the policies
    /// have caught up. See also [`Self::register_key_cache_progress`].
    pub fn register_policy_progress(&self, revision: watch::Receiver<u64>) {
        let _ = self.caches.policies.set(revision);
    }

    /// Waits until the key cache of this node reflects all entries that the node has applied.
    /// Returns `false` if that takes longer than [`PROPAGATION_TIMEOUT`], or the cache has stopped.
    /// Returns `true` at once if no cache is registered.
    pub async fn until_key_cache_is_current(&self) -> bool {
        let index = self.local.applied_index();
        let Some(mut progress) = self.caches.keys.get().cloned() else {
            return true;
        };

        let catch_up = progress.wait_for(|cache_index| *cache_index >= index);
        matches!(
            tokio::time::timeout(PROPAGATION_TIMEOUT, catch_up).await,
            Ok(Ok(_))
        )
    }
}
