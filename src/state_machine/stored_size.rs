//! Estimates how many bytes the records of the state take on a disk. The estimates never decide the
//! outcome of a command.

use crate::command::Op;
use crate::record::VersionRecord;
use crate::state::State;

/// Number and total size of encoded records, with their IDs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StoredSize {
    /// Number of records.
    pub records: u64,
    /// Estimated size, which is usually a little too high.
    pub bytes: u64,
}

/// Size of the ID and the fixed fields of a key version.
const VERSION_OVERHEAD_BYTES: usize = 128;

impl State {
    /// Returns the size of all records, except for the header and the records of members, essential
    /// keys, sites and admins. A Raft snapshot and a snapshot file have about that size.
    pub fn stored_size(&self) -> StoredSize {
        let Self {
            header: _,
            policies,
            identities,
            assignees: _,
            keys,
            claims,
            answers,
            versions,
            settings,
            uses,
            deleted,
            removed_versions,
            attributes,
            members: _,
            essential: _,
            sites: _,
            admins: _,
            aliases: _,
            attribute_bytes: _,
            secret_usage: _,
        } = self;

        let maps = [
            policies.stored_size(),
            identities.stored_size(),
            keys.stored_size(),
            claims.stored_size(),
            answers.stored_size(),
            versions.stored_size(),
            settings.stored_size(),
            uses.stored_size(),
            deleted.stored_size(),
            removed_versions.stored_size(),
            attributes.stored_size(),
        ];
        StoredSize {
            records: maps.iter().map(|size| size.records).sum(),
            bytes: maps.iter().map(|size| size.bytes).sum(),
        }
    }

    /// Returns the size of the key versions that `op` moves or deletes. Removing a key, or
    /// restoring a removed key, moves each version to a record with another ID. Such an operation
    /// is small in the log, but can change many megabytes of records.
    pub fn bytes_moved_by(&self, op: &Op) -> usize {
        let size = |(_, version)| version_bytes(version);
        if let Op::DeleteKey { name }
        | Op::RemoveKey { name, .. }
        | Op::RemoveKeyRestorably { name, .. } = op
        {
            self.versions_of(name).map(size).sum()
        } else if let Op::RestoreKey { name, key }
        | Op::RestoreKeyDisabled { name, key }
        | Op::PurgeKey { name, key, .. } = op
        {
            self.removed_versions_of(name, *key).map(size).sum()
        } else {
            0
        }
    }

    /// Returns the most bytes that one operation can move or delete. Reads all key versions.
    pub fn largest_key_bytes(&self) -> usize {
        // The empty string sorts before every ID, so both iterators yield all versions.
        let current = self
            .versions_from("")
            .map(|(name, _, version)| ((name, None), version));
        let removed = self
            .removed_versions_from("")
            .map(|(name, key, _, version)| ((name, Some(key)), version));

        // Each item is a key and one of its versions. The key is identified by its name and, if it
        // is removed, by its ID. The versions of a key are adjacent, so one running sum is enough.
        let mut previous = None;
        let mut sum = 0;
        let mut largest = 0;
        for (key, version) in current.chain(removed) {
            if previous != Some(key) {
                previous = Some(key);
                sum = 0;
            }
            sum += version_bytes(version);
            largest = largest.max(sum);
        }
        largest
    }
}

fn version_bytes(version: &VersionRecord) -> usize {
    VERSION_OVERHEAD_BYTES + version.sealed.len()
}
