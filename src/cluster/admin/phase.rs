//! Determines the phase of this node: whether it can serve keys, and if not, why.

use keswick_base::phase::Phase;
use keswick_raft::{RaftHandle, is_below_served_level};
use keswick_state_machine::KeyLocation;

use crate::admin::ClusterAdmin;

impl ClusterAdmin {
    /// Returns this node's phase (whether it can serve keys), checking for a quorum if necessary.
    ///
    /// Returns `None` if the keys are in an external keystore or are being migrated. Readiness then
    /// depends on the keystore's status rather than on a quorum.
    pub async fn phase(&self) -> Option<Phase> {
        let raft = self.raft();
        if let Some(phase) = self.phase_without_quorum_check() {
            return Some(phase);
        }
        if self.uses_external_keystore() {
            return None;
        }

        // The read barrier below confirms the quorum by waiting until this node has applied all
        // committed entries. A node that has fallen behind with a full disk can't catch up, so the
        // barrier would only time out.
        if let Some(phase @ (Phase::DiskFull | Phase::DirectoryLost)) = self.local_phase() {
            return Some(phase);
        }

        match raft.reads().read_barrier().await {
            Ok(()) => Some(Phase::Ready),
            Err(_) => Some(no_quorum_phase(raft)),
        }
    }

    /// Returns this node's phase (whether it can serve keys) without contacting other nodes.
    /// Assumes a quorum if the node heard from one within the election timeout, and can connect to
    /// the leader.
    ///
    /// Like [`Self::phase`], returns `None` if the keys are in an external keystore or are being
    /// migrated.
    pub fn local_phase(&self) -> Option<Phase> {
        let raft = self.raft();
        if let Some(phase) = self.phase_without_quorum_check() {
            return Some(phase);
        }
        if self.uses_external_keystore() {
            return None;
        }

        let silence_max = raft.local().settings().election_timeout_max();
        let is_cut_off = raft.local().is_disk_hung() || raft.is_leader_unreachable();
        match raft.local().contact_age() {
            Some(age) if age <= silence_max && !is_cut_off => Some(Phase::Ready),
            _ => Some(no_quorum_phase(raft)),
        }
    }

    /// Returns whether the cluster stores the keys, and this node may use them without the leader.
    pub fn serves_own_keys(&self) -> bool {
        !self.uses_external_keystore() && !self.raft().reads().is_stale()
    }

    /// Registers the callback that tells other nodes whether this node can serve keys. Only the
    /// first call has an effect.
    pub fn set_phase_provider(&self, phase: impl Fn() -> Phase + Send + Sync + 'static) {
        self.raft().set_phase_source(phase);
    }

    /// Returns whether the keys are in an external keystore, or are being migrated.
    pub fn uses_external_keystore(&self) -> bool {
        self.raft()
            .local()
            .with_state(|state| state.key_location() != KeyLocation::InCluster)
    }

    /// Returns this node's phase (whether it can serve keys), or `None` if that depends on a quorum
    /// check.
    fn phase_without_quorum_check(&self) -> Option<Phase> {
        let raft = self.raft();
        let (is_bootstrapped, is_restoring, has_root_keys) = raft.local().with_state(|state| {
            (
                state.cluster_id().is_some(),
                state.restore_in_progress().is_some(),
                self.seals().check(state).is_ok(),
            )
        });

        if raft.recovery().is_excluded() {
            Some(Phase::Excluded)
        } else if raft.recovery().is_removed() {
            Some(Phase::Removed)
        } else if !is_bootstrapped || !raft.local().view().is_member() {
            Some(Phase::Starting)
        } else if is_restoring {
            Some(Phase::Restoring)
        } else if raft.local().is_outdated() {
            Some(Phase::Outdated)
        } else if !has_root_keys {
            Some(Phase::Sealed)
        } else if raft.recovery().refuses_leader() {
            // The node accepts no entries from the leader, so its keys may be outdated.
            Some(Phase::Stale)
        } else if raft.local().with_state(is_below_served_level) {
            if raft.levels().is_upgrade_blocked() {
                Some(Phase::Upgrading)
            } else {
                // The node may only be replaying an old log.
                Some(Phase::Starting)
            }
        } else if raft.without_quorum().state().is_some() {
            Some(Phase::DecryptOnly)
        } else {
            None
        }
    }
}

/// Returns the phase of a node that can't confirm a quorum, which names the most likely cause.
fn no_quorum_phase(raft: &RaftHandle) -> Phase {
    match raft.local().contact_age() {
        // The node has had no contact with a quorum since it started.
        None => Phase::Starting,
        Some(_) if raft.reads().is_stale() => Phase::Stale,
        Some(_) if raft.local().is_disk_hung() => Phase::DiskHung,
        Some(_) if raft.local().is_directory_lost() => Phase::DirectoryLost,
        Some(_) if raft.local().is_disk_full() => Phase::DiskFull,
        Some(_) => Phase::NoQuorum,
    }
}
