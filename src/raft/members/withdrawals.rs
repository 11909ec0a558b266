//! Finds the members that may still use a key, a key version or a root key that the cluster has
//! withdrawn.
//!
//! A member no longer uses it if it has applied the change, or if it has been out of contact for
//! longer than its own `cluster.stale_reads`, the time for which it serves keys without a quorum.
//!
//! The replicated state doesn't reliably say when a change was made. This node therefore notes at
//! regular *checkpoints* how far its own state was. A change that a checkpoint includes is at least
//! as old as that checkpoint.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use keswick_crypto::at_rest::Epoch;
use keswick_state_machine::{State, VersionChanges};
use keswick_storage::NodeId;
use tokio::time::Instant;

use crate::members::Members;

/// Time that is added to a member's `cluster.stale_reads`, for messages in flight and clocks that
/// run at different speeds.
const STALE_READS_MARGIN: Duration = Duration::from_secs(10);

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

/// How far this node's state was at one moment.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Progress {
    /// Revision of the last change to key versions and removed keys.
    revision: u64,
    /// Epoch (generation number) of the oldest root key in use. It rises when a rotation of the
    /// root key ends.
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
        // Ignore poisoning: no operation leaves the list half-updated.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Members {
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

        // Former members matter only for a key, with which they may still encrypt. They receive no
        // more log entries, so they never need the old root key to catch up.
        if matches!(withdrawal, Withdrawal::OfKey(_)) {
            let former = self
                .local
                .serving_former_members()
                .into_iter()
                .filter(|record| !self.is_harmless(withdrawal, record.node, false));
            unaware.extend(former.map(|record| format!("{} (a former member)", record.name)));
        }

        unaware
    }

    /// Returns whether `node`, which has not caught up, can no longer use what was withdrawn.
    /// `responds` is whether the node responds to queries.
    ///
    /// There are two proofs: the node's last report shows that it had applied `withdrawal`, or the
    /// node is silent and the withdrawal is older than the node's `cluster.stale_reads`.
    fn is_harmless(&self, withdrawal: Withdrawal<'_>, node: NodeId, responds: bool) -> bool {
        let report = self.last_reports.of(node);
        // Infer how far a silent member must be. If it still serves, it was up to date at some time
        // within its `stale_reads`, so it knows what this node knew before then. A member that
        // responds may be in contact with the leader without applying its log, so nothing can be
        // inferred about it.
        let inferred = match self.stale_reads_of(node) {
            Some(stale_reads) if !responds => self.checkpoints.before(with_margin(stale_reads)),
            _ => None,
        };

        match withdrawal {
            Withdrawal::OfKey(name) => {
                // The revision of a change is the index of its log entry plus one.
                let reported_revision = report
                    .and_then(|report| report.applied)
                    .map(|index| index.saturating_add(1));
                let inferred_revision = inferred.map(|progress| progress.revision);
                let known_revision = reported_revision.into_iter().chain(inferred_revision).max();
                known_revision.is_some_and(|known_revision| {
                    is_unchanged_since(&self.local.version_changes(), known_revision, name)
                })
            }
            Withdrawal::OfRootKey => {
                let epoch = self.local.with_state(oldest_epoch);
                // A member reports an epoch as clean if its disk has no records of older root keys.
                report.is_some_and(|report| report.clean_epoch == epoch)
                    || inferred.is_some_and(|progress| progress.oldest_epoch == epoch)
            }
        }
    }
}

/// Returns the time after which a member with this `cluster.stale_reads` has certainly stopped
/// serving.
pub(super) fn with_margin(stale_reads: Duration) -> Duration {
    stale_reads
        .saturating_add(stale_reads / 100)
        .saturating_add(STALE_READS_MARGIN)
}

fn oldest_epoch(state: &State) -> Option<Epoch> {
    state.roots().first().map(|root| root.epoch)
}

/// Returns whether the versions and removed keys of `name` are known not to have changed after
/// `revision`.
fn is_unchanged_since(changes: &VersionChanges, revision: u64, name: &str) -> bool {
    // The history rejects a revision after its last change, although nothing has changed since.
    changes
        .keys_changed_since(revision.min(changes.revision()))
        .is_some_and(|names| !names.contains(name))
}
