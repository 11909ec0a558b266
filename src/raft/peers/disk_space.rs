//! Finds out whether a majority has the disk space for a change, before the leader appends it. An
//! entry that waits for space would take effect long after its request has failed.
//!
//! A disk counts as full while it still has a reserve. Only revocations may use that reserve.

use keswick_base::disk_budget::DiskUse;
use keswick_base::limits::APPEND_BYTES_MAX;
use keswick_storage::next_index;

use crate::error::ClusterError;
use crate::limits::APPEND_ENTRIES_MAX;
use crate::messages::NodeDescription;
use crate::peers::Peers;

impl Peers {
    /// Checks on the leader that full disks don't keep a change from being committed. Queries the
    /// members only if their last reports suggest that too many disks are full.
    ///
    /// # Errors
    ///
    /// [`ClusterError::DiskFull`] with the names of the voters that lack the space.
    pub(crate) async fn check_space_of_majority(
        &self,
        is_revocation: bool,
    ) -> Result<(), ClusterError> {
        // A revocation is rare and urgent, so one full disk is reason enough to query the members.
        let must_query = if is_revocation {
            self.local.is_disk_full() || self.count_full_voters() > 0
        } else {
            !self.has_quorum_with_space()
        };
        if !must_query {
            return Ok(());
        }

        // Measure this node's disk again. Without even the reserve, no change fits.
        let storage = &self.local.storage;
        if !storage.measure_space_for(DiskUse::Revocation, 0).await {
            return Err(ClusterError::DiskFull(self.local.settings.name.clone()));
        }

        // Query the members, and also refresh their last reports, which the next check starts from.
        let survey = self.survey_members().await;
        let (voters_with_space, full_voters): (Vec<_>, Vec<_>) = survey
            .present()
            .inspect(|(_, status)| self.last_reports.record(status))
            .filter(|(member, _)| member.is_voter)
            .partition(|(_, status)| {
                !status.is_disk_full || (is_revocation && self.can_use_reserve(status))
            });

        // This node counts towards the majority too.
        if 2 * (voters_with_space.len() + 1) > self.local.view().voters().count() {
            return Ok(());
        }
        // Too few voters have confirmed their space. If no voter has reported a full disk, the
        // missing voters are unreachable. Let the proposal go on, so that it fails with the error
        // for a lost quorum.
        if full_voters.is_empty() {
            return Ok(());
        }

        let names: Vec<_> = full_voters
            .iter()
            .map(|(voter, _)| &*voter.member.name)
            .collect();
        Err(ClusterError::DiskFull(names.join(", ")))
    }

    /// Returns whether the last reports show that a majority can store an entry.
    pub(crate) fn has_quorum_with_space(&self) -> bool {
        2 * self.count_full_voters() < self.local.view().voters().count()
    }

    /// Returns how many other voters had a full disk at their last report.
    fn count_full_voters(&self) -> usize {
        let view = self.local.view();
        view.voters()
            .filter_map(|voter| self.last_reports.of(voter.id))
            .filter(|report| report.is_disk_full)
            .count()
    }

    /// Returns whether a member with `status` would use its reserved disk space for a revocation.
    /// The member must have reserve left, and the revocation must fit into one `AppendEntries` call
    /// together with all entries that the member lacks. An earlier call would contain no
    /// revocation, so the member would refuse its entries.
    fn can_use_reserve(&self, status: &NodeDescription) -> bool {
        let start = next_index(status.last_log_id);
        let end = next_index(self.local.last_log_id());
        let lacking_bytes = self.local.storage.history().sizes().bytes_in(start, end);
        let fits_in_one_call = end.saturating_sub(start) < APPEND_ENTRIES_MAX
            && lacking_bytes.is_some_and(|bytes| bytes <= APPEND_BYTES_MAX as u64);
        let has_reserve_left = status.takes_revocations;

        has_reserve_left && fits_in_one_call
    }
}
