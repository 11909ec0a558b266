//! Decides when a node decrypts without a quorum (`cluster.without_quorum`), and which state it
//! uses for that.
//!
//! The end of an isolated node's log may hold entries that the node has not applied, but that the
//! cluster has committed, such as the deletion of a key. A background task reads those entries into
//! an [`UnconfirmedState`]: the applied state without whatever those entries remove or restrict.
//! Requests use that state only while the log is unchanged.

use std::sync::Arc;

use keswick_base::tasks::published::Published;
use keswick_state_machine::{LoggedCommand, UnconfirmedState};
use keswick_storage::{LogId, LogReader};
use openraft::{EntryPayload, RaftLogReader as _};

use crate::election::campaign::CampaignController;
use crate::limits::VIEW_INTERVAL;
use crate::local_node::LocalNode;
use crate::recovery::Recovery;
use crate::requests::reads::Reads;

/// IDs of the last applied entry and of the last entry in the log.
type LogPosition = (LogId, LogId);

/// The result of reading the unapplied end of the log.
struct LogInspection {
    position: LogPosition,
    /// `None` if the entries forbid any use of the applied state.
    state: Option<Arc<UnconfirmedState>>,
}

/// Provides the state that a node uses while it has neither a quorum nor a leader.
pub struct ReadsWithoutQuorum {
    local: Arc<LocalNode>,
    recovery: Arc<Recovery>,
    reads: Arc<Reads>,
    campaigns: CampaignController,
    /// The latest result of the background task. `None` while this node is not isolated, or if the
    /// log couldn't be read.
    inspection: Published<Option<LogInspection>>,
}

impl ReadsWithoutQuorum {
    pub(crate) fn new(
        local: &Arc<LocalNode>,
        recovery: &Arc<Recovery>,
        reads: &Arc<Reads>,
        campaigns: CampaignController,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: Arc::clone(local),
            recovery: Arc::clone(recovery),
            reads: Arc::clone(reads),
            campaigns,
            inspection: Published::new(None),
        })
    }

    /// Returns the state to decrypt with, or `None` unless this node is in the phase
    /// `decrypt only`. Never waits.
    pub fn state(&self) -> Option<Arc<UnconfirmedState>> {
        let position = self.position_if_isolated()?;
        let inspection = self.inspection.load();
        let inspection = Option::as_ref(&inspection)?;
        if inspection.position != position {
            return None;
        }
        inspection.state.clone()
    }

    /// Returns the position of the log if this node may decrypt without a quorum, as far as it
    /// knows without reading the log.
    fn position_if_isolated(&self) -> Option<LogPosition> {
        let local = &self.local;
        let may_decrypt = local.settings.decrypts_without_quorum
            && self.is_isolated()
            && self.may_trust_own_state();
        if !may_decrypt {
            return None;
        }

        local
            .storage
            .applied()
            .load()
            .last_applied
            .zip(local.last_log_id())
    }

    /// Returns whether this node has neither a quorum nor a leader. A node that hears from a leader
    /// is not isolated: it is known to miss changes, and must catch up.
    fn is_isolated(&self) -> bool {
        let local = &self.local;
        let election_duration = local.settings.election_duration_max();

        // Normal reads have stopped, because `cluster.stale_reads` has passed.
        self.reads.has_lost_contact()
            // That setting may be so short that the outage is just a change of the leader.
            && local.contact_age().is_none_or(|age| age > election_duration)
            && self.campaigns.is_leaderless()
            && !local.view().is_leader()
    }

    /// Returns whether this node knows of nothing, apart from the outage, that makes its state
    /// unfit for use.
    fn may_trust_own_state(&self) -> bool {
        self.local.view().is_member()
            // No committed entry needs a newer release.
            && !self.local.storage.is_outdated()
            && !self.recovery.is_removed()
            // The leader's log doesn't contradict this node's, and no disaster recovery has
            // excluded this node.
            && !self.recovery.refuses_leader()
            // No earlier contradiction, even from before a restart, is still unresolved.
            && !self.recovery.has_rejected_leader()
    }

    /// Reads the log after the applied state. Returns `None` if the read fails, or the log has
    /// changed in the meantime.
    async fn inspect(&self, log: &mut LogReader, position: LogPosition) -> Option<LogInspection> {
        let applied = self.local.storage.applied().load_full();
        let (mut last_read, last) = position;
        if applied.last_applied != Some(last_read) {
            return None;
        }

        let mut state = UnconfirmedState::new(applied.state.clone());
        let mut knows_all_commands = true;
        while last_read.index < last.index {
            let entries = log
                .limited_get_log_entries(last_read.index + 1, last.index + 1)
                .await
                .ok()?;
            // A hole means that the log was changed while it was being read.
            if entries.first()?.log_id.index != last_read.index + 1 {
                return None;
            }

            for entry in entries {
                last_read = entry.log_id;
                match entry.payload {
                    EntryPayload::Normal(LoggedCommand::Known(command)) => {
                        state.add_unapplied(&command);
                    }
                    // The command needs a newer release, so its effect is unknown.
                    EntryPayload::Normal(LoggedCommand::Newer(_)) => knows_all_commands = false,
                    EntryPayload::Blank | EntryPayload::Membership(_) => {}
                }
            }
        }

        let state = (knows_all_commands && state.is_usable()).then(|| Arc::new(state));
        (last_read == last).then_some(LogInspection { position, state })
    }
}

/// Reads the unapplied end of the log whenever this node is isolated. Returns at once if the node
/// doesn't decrypt without a quorum.
pub(crate) async fn inspect_log_without_quorum(reads: Arc<ReadsWithoutQuorum>, mut log: LogReader) {
    if !reads.local.settings.decrypts_without_quorum {
        return;
    }

    let mut inspected_position = None;
    loop {
        let position = reads.position_if_isolated();
        if position != inspected_position {
            let inspection = match position {
                Some(position) => reads.inspect(&mut log, position).await,
                None => None,
            };
            if inspection
                .as_ref()
                .is_some_and(|found| found.state.is_some())
            {
                tracing::error!(
                    "this node has no quorum and only decrypts (`cluster.without_quorum`); it \
                     misses changes to keys and rights until it has contact again"
                );
            }

            // A failed inspection leaves this `None`, so that the next round tries again.
            inspected_position = inspection.as_ref().map(|inspection| inspection.position);
            reads.inspection.publish(inspection);
        }

        tokio::time::sleep(VIEW_INTERVAL).await;
    }
}
