//! Rejects a leader whose log diverges from the entries that this node has committed.
//!
//! Raft rules this out, unless this node or a majority runs on older copies of their data
//! directories. This node accepts no entries from such a leader, because it may hold the last copy
//! of the newest keys. It also serves no keys, because other nodes may hold different ones.
//!
//! A leader is identified by its [`Vote`], which consists of its term and its node ID. This module
//! also tracks whether a disaster recovery has [excluded](keswick_storage::Departure::Excluded)
//! this node. An excluded node rejects every leader for good.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use keswick_storage::{Contradiction, Vote};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::election::campaign::CampaignController;
use crate::error::ClusterError;

/// How often the rejection of a leader is logged again.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Tracks whether this node has rejected its leader because their logs diverge, and whether it was
/// excluded from the cluster.
pub(crate) struct LeaderRejectionTracker {
    campaigns: CampaignController,
    /// Whether a leader is rejected or this node is excluded. Readable without locking
    /// `rejected_leader`.
    rejects_leader: AtomicBool,
    /// Whether the cluster was recovered without this node. If so, the node no longer follows any
    /// leader.
    is_excluded: AtomicBool,
    rejected_leader: Mutex<Option<RejectedLeader>>,
    /// Notified when this node begins to reject a leader.
    pub(super) rejection_began: Notify,
}

/// The leader that this node currently rejects.
struct RejectedLeader {
    vote: Vote,
    /// Name of the leader.
    leader: String,
    /// The entry in which the two logs differ.
    contradiction: Contradiction,
    logged_at: Instant,
}

impl RejectedLeader {
    fn error(&self) -> ClusterError {
        ClusterError::Contradicted(format!(
            "the log of the leader {} diverges from the log of this node from entry {} on: the \
             data directory of one of the two nodes is an older copy; see 'An old disk' in \
             repair/recovery.md",
            self.leader, self.contradiction.own.index
        ))
    }

    fn log_rejection(&mut self) {
        self.logged_at = Instant::now();
        let leader = &self.leader;
        let contradiction = &self.contradiction;
        tracing::error!(
            own = %contradiction.own,
            theirs = %contradiction.theirs,
            "this node rejects the leader {leader} and serves no keys: log entry {} was committed \
             on this node, but {leader} has a different entry. A data directory was replaced by an \
             older copy, most likely on {leader} and the nodes that elected it. Keep the data \
             directory of this node: it is unchanged, and may be the only one with the newest \
             keys. For the next steps see 'An old disk' in repair/recovery.md",
            contradiction.own.index
        );
    }
}

impl LeaderRejectionTracker {
    pub(crate) fn new(campaigns: CampaignController) -> Self {
        Self {
            campaigns,
            rejects_leader: AtomicBool::new(false),
            is_excluded: AtomicBool::new(false),
            rejected_leader: Mutex::new(None),
            rejection_began: Notify::new(),
        }
    }

    /// Starts rejecting the leader identified by `vote`, whose name is `leader`, and stops this
    /// node from campaigning against it. Does nothing if that leader is already rejected.
    pub(crate) fn reject(&self, vote: Vote, leader: String, contradiction: Contradiction) {
        let mut rejected_leader = self.rejected_leader.lock();
        if rejected_leader
            .as_ref()
            .is_some_and(|rejected| rejected.vote == vote)
        {
            return;
        }

        let mut rejected = RejectedLeader {
            vote,
            leader,
            contradiction,
            logged_at: Instant::now(),
        };
        rejected.log_rejection();
        *rejected_leader = Some(rejected);
        drop(rejected_leader);

        self.rejects_leader.store(true, Ordering::Release);
        self.campaigns.set_campaign_ban(true);
        self.rejection_began.notify_one();
    }

    /// Records that the cluster was recovered without this node. From now on, the node accepts no
    /// entries and serves no keys.
    pub(crate) async fn exclude(&self) {
        tracing::error!(
            "the cluster was recovered without this node, which no longer serves keys. Do not \
             delete its data directory until it is certain that no key is missing. For the next \
             steps see 'An excluded node' in repair/recovery.md"
        );

        self.is_excluded.store(true, Ordering::Release);
        self.rejects_leader.store(true, Ordering::Release);
        self.campaigns.retire().await;
    }

    /// Returns whether the cluster was recovered without this node, see [`Self::exclude`].
    pub(crate) fn is_excluded(&self) -> bool {
        self.is_excluded.load(Ordering::Acquire)
    }

    /// Stops rejecting leaders, because the leader identified by `vote` has all entries that this
    /// node has committed. Only takes effect if `vote` is newer than the rejected vote.
    pub(crate) fn accept(&self, vote: &Vote) {
        if !self.rejects_leader() || self.is_excluded() {
            return;
        }

        let mut rejected_leader = self.rejected_leader.lock();
        if rejected_leader
            .as_ref()
            .is_some_and(|rejected| *vote <= rejected.vote)
        {
            return;
        }

        *rejected_leader = None;
        drop(rejected_leader);
        self.rejects_leader.store(false, Ordering::Release);
        self.campaigns.set_campaign_ban(false);

        tracing::warn!(
            "this node follows a leader again: the leader has all entries that were committed on \
             this node"
        );
    }

    /// Checks that this node accepts the leader identified by `vote`. While that leader is
    /// rejected, also logs the rejection again every [`LOG_INTERVAL`].
    ///
    /// # Errors
    ///
    /// [`ClusterError::Contradicted`] if that leader's log diverges from this node's log, or
    /// `Excluded` if this node is excluded.
    pub(crate) fn check_leader(&self, vote: &Vote) -> Result<(), ClusterError> {
        if !self.rejects_leader() {
            return Ok(());
        }
        if self.is_excluded() {
            return Err(ClusterError::Excluded);
        }

        match &mut *self.rejected_leader.lock() {
            Some(rejected_leader) if rejected_leader.vote == *vote => {
                if rejected_leader.logged_at.elapsed() >= LOG_INTERVAL {
                    rejected_leader.log_rejection();
                }
                Err(rejected_leader.error())
            }
            // Only the rejected leader is known to diverge. Another one may have the right log.
            _ => Ok(()),
        }
    }

    /// Returns whether this node rejects a leader or is excluded. Costs one atomic load.
    pub(crate) fn rejects_leader(&self) -> bool {
        self.rejects_leader.load(Ordering::Acquire)
    }

    /// Checks that this node doesn't reject any leader.
    ///
    /// # Errors
    ///
    /// [`ClusterError::Contradicted`] if a leader's log diverges from this node's log, or
    /// `Excluded` if this node is excluded.
    pub(crate) fn check(&self) -> Result<(), ClusterError> {
        if !self.rejects_leader() {
            return Ok(());
        }
        if self.is_excluded() {
            return Err(ClusterError::Excluded);
        }

        match &*self.rejected_leader.lock() {
            Some(rejected_leader) => Err(rejected_leader.error()),
            None => Ok(()),
        }
    }
}
