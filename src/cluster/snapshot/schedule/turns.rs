//! Decides whether a regular or an early snapshot file is due and whether it is this node's turn to
//! write it, based on the announcements of the members.

use std::cmp::Reverse;

use keswick_raft::SnapshotStatus;
use keswick_state_machine::State;
use keswick_storage::NodeId;

use super::node::SnapshotNode;
use super::retention::{CLOCK_TOLERANCE_SECONDS, FileKind, newest_verified};
use super::{SnapshotScheduler, pause};

/// Maximum number of early files in one place. They accumulate only if they can't be removed.
const EARLY_FILES_MAX: usize = 100;

/// Once a directory or bucket has this many early files, only new keys cause another one.
pub(super) const EARLY_FILES_MAX_WITHOUT_KEYS: usize = EARLY_FILES_MAX / 2;

impl<N: SnapshotNode> SnapshotScheduler<N> {
    /// Sets the clock correction from the median of the members' clocks. Returns whether the
    /// correction has changed.
    pub(super) fn update_clock_correction(&mut self, others: &[(NodeId, SnapshotStatus)]) -> bool {
        let now = self.node.now();
        // A member that is writing may have announced its time minutes ago.
        let idle = others.iter().filter(|(_, status)| !status.is_writing);
        let mut offsets = idle
            .map(|(_, status)| status.checked_at.saturating_sub(now))
            .chain([0])
            .collect::<Vec<_>>();
        if offsets.len().is_multiple_of(2) {
            // The current correction breaks a tie.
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

    /// Returns whether no other candidate has waited longer for its turn.
    pub(super) fn is_first(&self, others: &[(NodeId, SnapshotStatus)]) -> bool {
        others
            .iter()
            .filter(|(_, status)| status.is_candidate)
            .all(|(id, status)| (self.status.latest, self.node.id()) < (status.latest, *id))
    }

    /// Returns whether this node is the candidate with the newest regular file, and the limits
    /// allow another early file.
    pub(super) fn may_write_early(&self, others: &[(NodeId, SnapshotStatus)]) -> bool {
        let Some((_, files)) = &self.listing else {
            return false;
        };

        let own_rank = (self.status.latest, Reverse(self.node.id()));
        let is_responsible = others.iter().all(|(id, status)| {
            !status.is_writing && (!status.is_candidate || (status.latest, Reverse(*id)) < own_rank)
        });

        let now = self.node.now() + self.clock_correction;
        let pause = pause::after(self.write_duration);
        // The listing may lack a file that another member has just written.
        let has_paused = files
            .iter()
            .map(|file| now.abs_diff(file.time))
            .chain(self.youngest_age(others))
            .all(|age| age >= pause.as_secs());

        is_responsible && has_paused && self.early_files() < EARLY_FILES_MAX
    }

    /// Returns whether `state` has changes that must not wait for the next regular file.
    pub(super) async fn needs_early_file(&self, state: &State) -> bool {
        let has_spare_files = self.early_files() < EARLY_FILES_MAX_WITHOUT_KEYS;
        let coverage = &self.coverage;
        coverage.has_unsaved_keys(state).await
            || (has_spare_files
                && (self.is_file_requested() || coverage.has_unsaved_access(state).await))
    }

    /// Returns whether a backup job waits for a newer file than this node has. The job's newest
    /// file may come from a member that has died, and no other member can confirm that file.
    fn is_file_requested(&self) -> bool {
        let now = self.node.now() + self.clock_correction;
        let files = self.listing.iter().flat_map(|(_, files)| files);
        let newest = newest_verified(files, now).map(|file| file.time);
        self.offered
            .requested_after()
            .is_some_and(|time| time < now && newest <= Some(time))
    }

    /// Returns the number of early files in the last listing.
    fn early_files(&self) -> usize {
        self.listing
            .iter()
            .flat_map(|(_, files)| files)
            .filter(|file| FileKind::of(file) == FileKind::Early)
            .count()
    }
}
