//! Finds the members that may still use a key, a key version or a root key that the cluster has
//! withdrawn.
//!
//! A member that lags may still encrypt with a withdrawn key, and may still need the old root key
//! to catch up with the log. Neither is the case if the member has applied the change, or if it has
//! been out of contact for longer than its own `cluster.stale_reads`, the time for which it serves
//! keys without a quorum.
//!
//! The replicated state doesn't reliably say when a change was made. This node therefore notes at
//! regular *checkpoints* which changes it has applied. A change that a checkpoint includes is at
//! least as old as that checkpoint.
//!
//! The checkpoints are kept in memory, so after a restart no time counts as passed. A member whose
//! `cluster.stale_reads` is unknown counts as serving for ever, which prevents a purge until it has
//! applied the change.

use std::collections::VecDeque;
use std::time::Duration;

use keswick_crypto::at_rest::Epoch;
use keswick_state_machine::{State, VersionChanges};
use keswick_storage::NodeId;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::peers::Peers;
use crate::peers::settings::LastReport;

/// Time that is added to a member's `cluster.stale_reads` for messages in flight.
const STALE_READS_MARGIN: Duration = Duration::from_secs(10);

/// Clocks of two nodes are assumed to differ in speed by at most one part in this many.
const CLOCK_DRIFT_DIVISOR: u32 = 100;

/// Maximum number of checkpoints. A new one is only added after a change.
const CHECKPOINTS_MAX: usize = 1024;

/// A change after which something must no longer be used.
#[derive(Clone, Copy)]
pub enum Withdrawal<'a> {
    /// The removal of a key with this name, or of one of its versions.
    OfKey(&'a str),
    /// The end of the last rotation of the root key.
    OfRootKey,
}

/// Which changes this node had applied at one moment.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Progress {
    /// Revision of the last change to key versions and removed keys.
    revision: u64,
    /// Epoch of the oldest root key in use. It rises when a rotation of the root key ends.
    oldest_epoch: Option<Epoch>,
}

/// The progress of this node's state over time, oldest first.
#[derive(Default)]
pub(crate) struct Checkpoints(Mutex<VecDeque<(Instant, Progress)>>);

impl Checkpoints {
    /// Returns a progress that this node had reached at least `age` ago, or `None` if there is no
    /// checkpoint that old.
    fn before(&self, age: Duration) -> Option<Progress> {
        let checkpoints = self.lock();
        checkpoints
            .iter()
            .rfind(|(at, _)| at.elapsed() >= age)
            .map(|(_, progress)| *progress)
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<(Instant, Progress)>> {
        self.0.lock()
    }
}

impl Peers {
    /// Adds a checkpoint if the state has progressed since the last one.
    pub(crate) fn record_checkpoint(&self) {
        let progress = self.progress();
        let mut checkpoints = self.checkpoints.lock();
        if checkpoints.back().is_none_or(|(_, last)| *last != progress) {
            if checkpoints.len() >= CHECKPOINTS_MAX {
                checkpoints.pop_front();
            }
            checkpoints.push_back((Instant::now(), progress));
        }
    }

    fn progress(&self) -> Progress {
        Progress {
            revision: self.local.version_changes().revision(),
            oldest_epoch: self.local.with_state(oldest_epoch),
        }
    }

    /// Returns the names of the members that may not know of `withdrawal` and may still serve
    /// clients. Call this after a read barrier, so that this node has applied the withdrawal
    /// itself.
    pub async fn members_unaware_of(&self, withdrawal: Withdrawal<'_>) -> Vec<String> {
        let mut unaware = Vec::new();
        for (member, responds) in self.unconfirmed_members().await {
            if !self.is_harmless(withdrawal, member.id, responds) {
                unaware.push(member.member.name);
            }
        }

        // A former member may still encrypt with a withdrawn key. It doesn't need the old root key,
        // because it receives no more log entries.
        if matches!(withdrawal, Withdrawal::OfKey(_)) {
            let former = self
                .local
                .serving_former_members()
                .into_iter()
                .filter(|record| {
                    !self.is_harmless(withdrawal, record.node, /* responds */ false)
                });
            unaware.extend(former.map(|record| format!("{} (a former member)", record.name)));
        }

        unaware
    }

    /// Returns whether `node` can no longer use what was withdrawn, although it has not confirmed
    /// that it has caught up. `responds` is whether the node responds to queries.
    fn is_harmless(&self, withdrawal: Withdrawal<'_>, node: NodeId, responds: bool) -> bool {
        let report = self.last_reports.of(node);
        let inferred = self.inferred_progress(node, responds);
        match withdrawal {
            Withdrawal::OfKey(name) => self.knows_key_state(name, report, inferred),
            Withdrawal::OfRootKey => self.knows_rotation_end(report, inferred),
        }
    }

    /// Returns a progress that a silent `node` can be assumed to have reached. There are two cases:
    ///
    /// - The node still serves. Then it was up to date at most `cluster.stale_reads` ago, so it has
    ///   every change that is older than that.
    /// - The node has stopped serving. Then it uses no keys, so any assumption is safe.
    ///
    /// Returns `None` if the node `responds`, because it may then be in contact with the leader
    /// without applying its log. Also returns `None` if its setting is unknown, or no checkpoint is
    /// old enough.
    fn inferred_progress(&self, node: NodeId, responds: bool) -> Option<Progress> {
        let stale_reads = self.stale_reads_of(node)?;
        if responds {
            return None;
        }
        self.checkpoints.before(with_margin(stale_reads))
    }

    /// Returns whether a member's last `report` or its `inferred` progress shows that it has
    /// applied every change to the versions of the key `name`.
    fn knows_key_state(
        &self,
        name: &str,
        report: Option<LastReport>,
        inferred: Option<Progress>,
    ) -> bool {
        // The revision of a change is the index of its log entry plus one.
        let reported_revision = report
            .and_then(|report| report.applied)
            .map(|index| index.saturating_add(1));
        let inferred_revision = inferred.map(|progress| progress.revision);

        // The member has reached both revisions, so use the later one. `None` orders first.
        reported_revision
            .max(inferred_revision)
            .is_some_and(|revision| {
                is_unchanged_since(&self.local.version_changes(), revision, name)
            })
    }

    /// Returns whether a member's last `report` or its `inferred` progress shows that it has
    /// applied the end of the last rotation of the root key.
    fn knows_rotation_end(&self, report: Option<LastReport>, inferred: Option<Progress>) -> bool {
        let epoch = self.local.with_state(oldest_epoch);
        // A member reports an epoch as clean once nothing on its disk is encrypted with an older
        // root key.
        let has_reported_end = report.is_some_and(|report| report.clean_epoch == epoch);
        has_reported_end || inferred.is_some_and(|progress| progress.oldest_epoch == epoch)
    }
}

/// Returns the time after which a member with this `cluster.stale_reads` has certainly stopped
/// serving.
pub(crate) fn with_margin(stale_reads: Duration) -> Duration {
    let clock_drift = stale_reads / CLOCK_DRIFT_DIVISOR;
    stale_reads
        .saturating_add(clock_drift)
        .saturating_add(STALE_READS_MARGIN)
}

fn oldest_epoch(state: &State) -> Option<Epoch> {
    state.roots().first().map(|root| root.epoch)
}

/// Returns whether the versions and removed keys of `name` are known not to have changed after
/// `revision`.
fn is_unchanged_since(changes: &VersionChanges, revision: u64, name: &str) -> bool {
    // `keys_changed_since` returns `None` for a revision beyond the newest change, so clamp it.
    changes
        .keys_changed_since(revision.min(changes.revision()))
        .is_some_and(|names| !names.contains(name))
}
