//! Tracks recently changed records, so that consumers can update incrementally instead of rereading
//! all records.
//!
//! A consumer remembers the *revision* that it has seen last, which is a position in the Raft log,
//! and asks for the records that have changed since then.

use std::collections::BTreeSet;
use std::marker::PhantomData;

use rpds::RedBlackTreeMapSync;

use crate::record::{RecordId, RecordKind};
use crate::state::Change;

/// Maximum number of changed records that a node remembers. Policies and key versions are counted
/// separately. A consumer that falls further behind must reload all policies or all keys.
const RECENT_CHANGES_MAX: usize = 1024;

/// Recent changes to policies and their assignments.
pub type PolicyChanges = RecentChanges<Policies>;

/// Recent changes to key versions, key settings and removed keys.
pub type VersionChanges = RecentChanges<Versions>;

/// A group of record kinds whose changes are tracked together.
pub trait TrackedKinds {
    /// Returns whether `change` belongs to the group.
    fn includes(change: &Change) -> bool;
}

/// Record kinds for access control: policies, their assignments, and admins.
#[derive(Clone, Copy, Debug, Default)]
pub struct Policies;

impl TrackedKinds for Policies {
    fn includes(change: &Change) -> bool {
        matches!(
            change.id.kind,
            RecordKind::Policy | RecordKind::Identity | RecordKind::Admin
        )
    }
}

/// Record kinds that affect how a key can be used: versions, settings and removed keys. Also
/// includes the release of a [claim](crate::ClaimRecord), which follows each change of a key in an
/// external keystore.
#[derive(Clone, Copy, Debug, Default)]
pub struct Versions;

impl TrackedKinds for Versions {
    fn includes(change: &Change) -> bool {
        match change.id.kind {
            RecordKind::Version
            | RecordKind::Settings
            | RecordKind::Deleted
            | RecordKind::RemovedVersion => true,
            // A change without a value deletes the record, which releases the claim.
            RecordKind::ClaimRecord => change.value.is_none(),
            _ => false,
        }
    }
}

/// Recent changes to the record kinds in `K`. Cheap to clone.
///
/// The revision of a change is the index of its log entry plus one.
#[derive(Clone, Debug, Default)]
pub struct RecentChanges<K> {
    /// Revision of the last tracked change, or the one at which the history started.
    revision: u64,
    /// The history is complete for all changes after this revision.
    complete_after: u64,
    /// IDs of the changed records, by revision.
    changes: RedBlackTreeMapSync<u64, Vec<RecordId>>,
    /// Total number of record IDs in [`Self::changes`].
    count: usize,
    kinds: PhantomData<K>,
}

impl<K: TrackedKinds + Default> RecentChanges<K> {
    /// Creates an empty history that starts at `revision`. Earlier changes are unknown. Used after
    /// a state is loaded, and when a restore starts or ends.
    pub fn unknown_until(revision: u64) -> Self {
        Self {
            revision,
            complete_after: revision,
            ..Self::default()
        }
    }

    /// Returns the revision of the last change.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Adds `changes` to the history at `revision`, skipping record kinds that `K` doesn't track.
    pub fn record_changes(&mut self, revision: u64, changes: &[Change]) {
        let tracked = changes.iter().filter(|change| K::includes(change));
        let ids: Vec<RecordId> = tracked.map(|change| change.id.clone()).collect();
        if ids.is_empty() {
            return;
        }

        self.revision = revision;
        self.count += ids.len();
        self.changes.insert_mut(revision, ids);

        // Drop the oldest revisions until the history is within its limit again.
        while self.count > RECENT_CHANGES_MAX
            && let Some((&oldest, ids)) = self.changes.first()
        {
            self.count -= ids.len();
            self.complete_after = oldest;
            self.changes.remove_mut(&oldest);
        }
    }

    /// Returns the records that changed after `revision`. Returns `None` if the history doesn't
    /// cover `revision`, in which case any record may have changed.
    pub fn since(&self, revision: u64) -> Option<BTreeSet<&RecordId>> {
        if !(self.complete_after..=self.revision).contains(&revision) {
            return None;
        }
        let newer_changes = self.changes.range::<u64, _>(revision.saturating_add(1)..);
        Some(newer_changes.flat_map(|(_, ids)| ids).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changes(kind: RecordKind, names: impl IntoIterator<Item = usize>) -> Vec<Change> {
        let change = |number: usize| Change {
            id: RecordId::new(kind, &format!("name-{number}")),
            value: None,
        };
        names.into_iter().map(change).collect()
    }

    #[test]
    fn each_group_of_record_kinds_is_tracked_separately() {
        let mut versions = VersionChanges::default();
        versions.record_changes(1, &changes(RecordKind::Policy, [1]));
        assert_eq!(versions.revision(), 0);
        versions.record_changes(2, &changes(RecordKind::Version, [1]));
        assert_eq!(versions.since(0).map(|changed| changed.len()), Some(1));
    }

    fn count_since(changes: &PolicyChanges, revision: u64) -> Option<usize> {
        changes.since(revision).map(|changed| changed.len())
    }

    #[test]
    fn changes_since_a_revision_are_known_from_the_start_of_the_history() {
        let mut history = PolicyChanges::unknown_until(5);
        assert_eq!(count_since(&history, 5), Some(0));
        assert_eq!(
            count_since(&history, 4),
            None,
            "revision 4 precedes the history"
        );
        history.record_changes(6, &changes(RecordKind::Key, [1]));
        assert_eq!(history.revision(), 5, "keys are not tracked");
        history.record_changes(7, &changes(RecordKind::Policy, [1, 2]));
        history.record_changes(9, &changes(RecordKind::Policy, [2, 3]));
        assert_eq!(history.revision(), 9);
        assert_eq!(
            count_since(&history, 5),
            Some(3),
            "each record is listed once"
        );
        assert_eq!(count_since(&history, 7), Some(2));
        assert_eq!(count_since(&history, 9), Some(0));
        assert_eq!(
            count_since(&history, 10),
            None,
            "revision 10 is in the future"
        );
    }

    #[test]
    fn only_the_last_changes_are_remembered() {
        let mut history = PolicyChanges::default();
        let count = RECENT_CHANGES_MAX / 2;
        for revision in 1..4_u16 {
            let names = (0..count).map(|number| number + 10_000 * usize::from(revision));
            history.record_changes(u64::from(revision), &changes(RecordKind::Identity, names));
        }
        assert_eq!(count_since(&history, 0), None);
        assert_eq!(count_since(&history, 1), Some(2 * count));
        // One log entry changes more records than the history can hold.
        let all = changes(RecordKind::Identity, 0..=RECENT_CHANGES_MAX);
        history.record_changes(4, &all);
        assert_eq!(count_since(&history, 3), None);
        assert_eq!(count_since(&history, 4), Some(0));
        history.record_changes(5, &changes(RecordKind::Policy, [1]));
        assert_eq!(count_since(&history, 4), Some(1));
    }
}
