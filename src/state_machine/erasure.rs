//! Decides when the nodes erase deleted keys from their disks.
//!
//! A deleted record stays in a node's database files and log until the node rewrites them. A purge
//! requests that rewrite at once. All other deletions share one rewrite a day.
//!
//! The rewrite is called an *erasure*. Nodes start one whenever the purge count in the state's
//! header increases.

use crate::apply::Batch;
use crate::level::ERASURE_LEVEL;
use crate::record::Header;
use crate::state::State;

/// Hours of the cluster clock from a deletion to its erasure, including the current hour.
const ERASURE_HOURS: u8 = 24;

impl State {
    /// Returns whether older snapshots may have keys that were deleted for good. A restored cluster
    /// doesn't know the deletions of its predecessor.
    pub fn may_have_deleted_keys(&self) -> bool {
        self.purge_count() > 0 || self.hours_until_erasure().is_some() || self.is_restored()
    }

    /// Returns whether the cluster has begun with the restore of a snapshot file.
    pub fn is_restored(&self) -> bool {
        self.header.restored.is_some()
    }

    /// Returns within how many hours the nodes begin to erase deleted keys, or `None` if no erasure
    /// is scheduled.
    pub fn hours_until_erasure(&self) -> Option<u8> {
        match self.header.hours_until_erasure {
            0 => None,
            hours => Some(hours),
        }
    }
}

impl Batch<'_> {
    /// Makes all nodes erase deleted keys now. This replaces a scheduled erasure.
    pub(crate) fn erase_now(&mut self) {
        let mut header = Header::clone(&self.state.header);
        header.purges = header.purges.saturating_add(1);
        header.hours_until_erasure = 0;
        self.set_header(header);
    }

    /// Makes all nodes erase deleted keys within a day, if the feature level allows it.
    pub(crate) fn schedule_erasure(&mut self) {
        if self.state.level() >= ERASURE_LEVEL && self.state.hours_until_erasure().is_none() {
            self.set_hours_until_erasure(ERASURE_HOURS);
        }
    }

    /// Runs `change`, and schedules an erasure if it has deleted a current or removed key without
    /// requesting one.
    pub(crate) fn with_erasure<T>(&mut self, change: impl FnOnce(&mut Self) -> T) -> T {
        let count_keys = |state: &State| state.keys.size() + state.deleted.size();
        let keys_before = count_keys(self.state);
        let purges_before = self.state.purge_count();

        let result = change(self);
        if count_keys(self.state) < keys_before && self.state.purge_count() == purges_before {
            self.schedule_erasure();
        }
        result
    }

    /// Moves a scheduled erasure one hour closer.
    pub(crate) fn advance_erasure(&mut self) {
        match self.state.hours_until_erasure() {
            None => {}
            Some(1) => self.erase_now(),
            Some(hours) => self.set_hours_until_erasure(hours - 1),
        }
    }

    fn set_hours_until_erasure(&mut self, hours: u8) {
        let mut header = Header::clone(&self.state.header);
        header.hours_until_erasure = hours;
        self.set_header(header);
    }
}

#[cfg(test)]
mod tests {
    use keswick_base::clock::Timestamp;

    use super::*;
    use crate::Op;
    use crate::level::Level;
    use crate::test_samples::{apply_ops, new_key, rotated_key};

    fn state_at(level: Level) -> State {
        let (mut state, _) = rotated_key();
        apply_ops(&mut state, [Op::RaiseLevel { level }]);
        state
    }

    fn create_and_delete(state: &mut State) {
        let name = "brief".to_owned();
        apply_ops(state, [new_key(&name), Op::DeleteKey { name }]);
    }

    fn pass_hour(state: &mut State) {
        let hour = state.hours();
        // The second operation is a duplicate, which must not count as another hour.
        apply_ops(state, [Op::PassHour { hour }, Op::PassHour { hour }]);
    }

    #[test]
    fn hourly_deletions_cause_one_rewrite_a_day() {
        let mut state = state_at(ERASURE_LEVEL);
        for hour in 1..=72 {
            create_and_delete(&mut state);
            pass_hour(&mut state);
            assert_eq!(state.purge_count(), hour / 24);
        }
        assert_eq!(state.hours_until_erasure(), None);
    }

    #[test]
    fn a_key_that_can_be_restored_causes_no_rewrite() {
        let mut state = state_at(ERASURE_LEVEL);
        let removal = Op::RemoveKey {
            name: "kept".to_owned(),
            deleted_at: Timestamp::ZERO,
            hours: 1,
        };
        apply_ops(&mut state, [new_key("kept"), removal]);

        assert_eq!(state.removed_keys_of("kept").count(), 1);
        assert_eq!(state.hours_until_erasure(), None);
    }

    #[test]
    fn deletions_at_a_lower_level_are_erased_after_the_upgrade() {
        let mut state = state_at(ERASURE_LEVEL - 1);
        create_and_delete(&mut state);
        assert_eq!(state.hours_until_erasure(), None);

        let level = ERASURE_LEVEL;
        apply_ops(&mut state, [Op::RaiseLevel { level }]);
        assert_eq!(state.hours_until_erasure(), Some(ERASURE_HOURS));
    }

    #[test]
    fn the_schedule_is_stored_in_the_database_but_not_in_snapshot_files() {
        let mut state = state_at(ERASURE_LEVEL);
        create_and_delete(&mut state);

        let stored = state.header.encode().expect("an encoded header");
        let header = Header::decode(&stored).expect("a header");
        assert_eq!(header.hours_until_erasure, ERASURE_HOURS);
        assert_eq!(state.for_snapshot().hours_until_erasure(), None);
    }
}
