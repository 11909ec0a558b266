//! Decides whether a regular or an
//! [early snapshot file](crate::snapshot::schedule::retention::FileKind) is due and whether it is
//! this node's turn to write it, based on the announcements of the members.
//!
//! Each member announces a [`SnapshotStatus`] with the time of its latest regular file, and whether
//! it is a *candidate*, which means that it expects to be able to write a file. The candidate whose
//! latest file is the oldest writes the next regular file, and the candidate with the newest one
//! writes the early files. In both cases, the lower node ID wins a tie.

use std::cmp::Ordering;

use keswick_raft::SnapshotStatus;
use keswick_state_machine::State;
use keswick_storage::NodeId;

use super::node::SnapshotNode;
use super::retention::{CLOCK_TOLERANCE_SECONDS, FileKind, newest_verified};
use super::{SnapshotScheduler, pause};

/// Maximum number of early files in one directory or bucket. They accumulate only if they can't be
/// removed.
const EARLY_FILES_MAX: usize = 100;

/// Once a directory or bucket has this many early files, only new keys cause another one.
pub(super) const EARLY_FILES_MAX_WITHOUT_KEYS: usize = EARLY_FILES_MAX / 2;

impl<N: SnapshotNode> SnapshotScheduler<N> {
    /// Sets the clock correction, which is the offset from this node's clock to the median of all
    /// members' clocks. Small offsets and small changes are ignored. Returns whether the correction
    /// has changed.
    pub(super) fn update_clock_correction(&mut self, others: &[(NodeId, SnapshotStatus)]) -> bool {
        let now = self.node.now();
        // A member that is writing may have announced its time minutes ago.
        let idle = others.iter().filter(|(_, status)| !status.is_writing);
        let mut offsets = idle
            .map(|(_, status)| status.checked_at.saturating_sub(now))
            .collect::<Vec<_>>();
        // This node's own clock has no offset.
        offsets.push(0);
        if offsets.len().is_multiple_of(2) {
            // An even number of offsets has no middle one. Add the current correction, which breaks
            // the tie.
            offsets.push(self.clock_correction);
        }
        offsets.sort_unstable();

        let is_small = |seconds: i64| seconds.abs() <= CLOCK_TOLERANCE_SECONDS / 2;
        let median = offsets[offsets.len() / 2];
        let has_changed = !is_small(median - self.clock_correction);
        if has_changed {
            self.clock_correction = if is_small(median) { 0 } else { median };
        }
        has_changed
    }

    /// Returns the age of the cluster's latest file in seconds, or `None` if no responding member
    /// has a file.
    pub(super) fn youngest_age(&self, others: &[(NodeId, SnapshotStatus)]) -> Option<u64> {
        others
            .iter()
            .filter_map(|(_, status)| status.age())
            .chain(self.status.age())
            .min()
    }

    /// Returns whether the cluster needs a file that no other member is writing. The shortest
    /// interval of all members applies.
    pub(super) fn is_due(&self, others: &[(NodeId, SnapshotStatus)]) -> bool {
        let interval = others
            .iter()
            .map(|(_, status)| status.interval_seconds)
            .fold(self.status.interval_seconds, u64::min);
        self.youngest_age(others).is_none_or(|age| age >= interval)
            && !others.iter().any(|(_, status)| status.is_writing)
    }

    /// Returns whether it is this node's turn to write a regular file, because no other candidate
    /// has waited longer. A candidate without a file (`None`) sorts first, so it has waited
    /// longest.
    pub(super) fn is_own_turn(&self, others: &[(NodeId, SnapshotStatus)]) -> bool {
        others
            .iter()
            .filter(|(_, status)| status.is_candidate)
            .all(|(id, status)| (self.status.latest, self.node.id()) < (status.latest, *id))
    }

    /// Returns whether this node has a newer regular file than every other candidate. Any file is
    /// newer than none.
    fn has_newest_regular_file(&self, others: &[(NodeId, SnapshotStatus)]) -> bool {
        others
            .iter()
            .filter(|(_, status)| status.is_candidate)
            .all(
                |(id, status)| match self.status.latest.cmp(&status.latest) {
                    Ordering::Greater => true,
                    Ordering::Equal => self.node.id() < *id,
                    Ordering::Less => false,
                },
            )
    }

    /// Returns whether this node is responsible for early files, and the limits allow another one.
    /// Returns `false` without a current listing, because the limits can't be checked then.
    pub(super) fn may_write_early(&self, others: &[(NodeId, SnapshotStatus)]) -> bool {
        let Some(listing) = &self.listing else {
            return false;
        };

        let is_other_writing = others.iter().any(|(_, status)| status.is_writing);
        let is_responsible = !is_other_writing && self.has_newest_regular_file(others);

        // Every file must have a minimum age before an early file may follow it. Include the
        // announced age, because the listing may lack a file that another member has just written.
        let now = self.node.now() + self.clock_correction;
        let age_min = pause::after(&self.node.local_state()).as_secs();
        let are_files_old_enough = listing
            .files
            .iter()
            .map(|file| now.abs_diff(file.time))
            .chain(self.youngest_age(others))
            .all(|age| age >= age_min);

        is_responsible && are_files_old_enough && self.early_files() < EARLY_FILES_MAX
    }

    /// Returns whether `state` has changes that must not wait for the next regular file.
    pub(super) async fn needs_early_file(&self, state: &State) -> bool {
        let is_current = self.coverage.digest_of(state).await == self.covered_file.digest;
        if self.early_files() >= EARLY_FILES_MAX_WITHOUT_KEYS {
            return !is_current && self.coverage.has_unsaved_keys(state).await;
        }
        !is_current || self.is_file_requested()
    }

    /// Returns whether a backup job waits for a newer file than this node has.
    ///
    /// A backup job copies snapshot files from the members. The member that has a file confirms to
    /// the job that the file is current. If that member has died, no other one
    /// can confirm it, so the job requests a newer file.
    fn is_file_requested(&self) -> bool {
        let now = self.node.now() + self.clock_correction;
        let Some(requested_after) = self.offered.requested_after() else {
            return false;
        };

        let files = self.listing.iter().flat_map(|listing| &listing.files);
        let has_newer_file =
            newest_verified(files, now).is_some_and(|file| file.time > requested_after);
        let would_be_newer = now > requested_after;
        !has_newer_file && would_be_newer
    }

    /// Returns the number of early files in the last listing.
    fn early_files(&self) -> usize {
        self.listing
            .iter()
            .flat_map(|listing| &listing.files)
            .filter(|file| FileKind::of(file) == FileKind::Early)
            .count()
    }
}
