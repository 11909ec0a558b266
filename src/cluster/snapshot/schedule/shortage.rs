//! Removes scheduled snapshot files before they expire, when the disk of the data directory is
//! short of space. All functions block.

use std::collections::hash_map::DefaultHasher;
use std::hash::{Hash as _, Hasher as _};

use keswick_state_machine::{State, VersionStage, WholeKey};
use keswick_storage::largest_copy_bytes;
use keswick_wire::diagnosis::{SnapshotFile, SnapshotState};

use super::retention::{ClusterSnapshots, newest_verified};
use super::storage::inspect_in_parts;
use crate::root_key::seals::RecordSealer;

/// What [`ClusterSnapshots::make_space`] frees space for.
#[derive(Clone, Copy)]
pub(super) enum SpaceFor {
    /// Only the node's database.
    Database,
    /// The database, and a new file of this size.
    NewFile { bytes: u64 },
}

/// A file, and the sorted fingerprints of the key versions in it.
struct InspectedFile {
    file: SnapshotFile,
    versions: Vec<u64>,
}

impl InspectedFile {
    fn has_all_versions_of(&self, other: &Self) -> bool {
        other
            .versions
            .iter()
            .all(|version| self.versions.binary_search(version).is_ok())
    }
}

impl ClusterSnapshots {
    /// Removes the oldest of `files` until the disk has space for `purpose`. The database needs
    /// space for the largest growth that one operation on `state` can cause. Returns whether the
    /// disk has that space. `files` are sorted newest first, and `now` is the Unix time.
    ///
    /// A file is removed only if the next newer one has all of its keys and versions. So the newest
    /// file stays, and so does the last one from before a purge. A removed file is also removed
    /// from `files`.
    pub(super) fn make_space(
        &self,
        purpose: SpaceFor,
        files: &mut Vec<SnapshotFile>,
        state: &State,
        seals: &RecordSealer,
        now: i64,
    ) -> bool {
        let new_file_bytes = match purpose {
            SpaceFor::Database => 0,
            SpaceFor::NewFile { bytes } => bytes,
        };
        let database_growth = largest_copy_bytes(state);
        let has_space = || self.storage.missing_bytes(new_file_bytes, database_growth) == 0;

        // This need not be the first of `files`, because files with a time after `now` are passed
        // over.
        let newest = newest_verified(&*files, now).cloned();
        let is_newest = |file: &SnapshotFile| Some(file) == newest.as_ref();
        let mut verified = files.clone();
        verified.retain(|file| file.state == SnapshotState::Verified);

        // Don't give up files for a new one that wouldn't fit anyway.
        let removable_bytes: u64 = verified
            .iter()
            .filter(|file| !is_newest(file))
            .map(|file| file.bytes)
            .sum();
        let could_never_fit = new_file_bytes > 0
            && self
                .storage
                .missing_bytes(new_file_bytes, /* database_growth */ 0)
                > removable_bytes;
        if could_never_fit {
            return false;
        }

        // Go from the oldest file to the newest, and compare each file with the one before it.
        let mut previous: Option<InspectedFile> = None;
        for file in verified.into_iter().rev() {
            if has_space() {
                break;
            }
            let Some(versions) = self.versions_in(&file, state, seals) else {
                continue;
            };
            let newer = InspectedFile { file, versions };

            if let Some(older) = previous.take() {
                // The newest file can be the older one here, if `newer` is from the future.
                let is_redundant = !is_newest(&older.file) && newer.has_all_versions_of(&older);
                if is_redundant && self.storage.remove(&older.file.name).is_ok() {
                    tracing::warn!(
                        file = %self.storage.path_of(&older.file.name),
                        "removed a scheduled snapshot before its time, because disk space is low"
                    );
                    files.retain(|file| *file != older.file);
                }
            }
            previous = Some(newer);
        }

        has_space()
    }

    /// Returns the sorted fingerprints of all key versions in `file`, or `None` if it can't be
    /// read. To save memory, the decoded file reuses the equal records of `live_state`.
    fn versions_in(
        &self,
        file: &SnapshotFile,
        live_state: &State,
        seals: &RecordSealer,
    ) -> Option<Vec<u64>> {
        // A large file is read in parts, with one result for each part.
        let inspect = |part: &State, _encryption: &_| fingerprints(part);
        let versions_by_part =
            inspect_in_parts(&*self.storage, &file.name, live_state, seals, inspect).ok()?;

        let mut versions = versions_by_part.concat();
        versions.sort_unstable();
        Some(versions)
    }
}

/// Returns a hash for each version that has not been erased, of all current and removed keys and KV
/// secrets.
fn fingerprints(state: &State) -> Vec<u64> {
    let mut hashes = Vec::new();
    for name in state.key_names() {
        let keys = state.named_keys(name);
        let removed = keys.removed.iter().map(|removed| &removed.key);
        for key in keys.current.iter().chain(removed) {
            hashes.extend(version_fingerprints(key));
        }
    }
    hashes
}

/// Returns a hash for each version of `key` that has not been erased.
///
/// The hash covers the key's ID and the version number. For a version after the first, it also
/// covers the ID of the request that added the version.
fn version_fingerprints(key: &WholeKey) -> impl Iterator<Item = u64> {
    // The key's own record holds its first version, as a list with one element. `key.versions` has
    // the records of the later versions.
    let first = key
        .record
        .versions
        .iter()
        .map(|first| (first.version, None));
    // Skip the records without key material, such as one that only says that the first version is
    // disabled.
    let later = key
        .versions
        .iter()
        .filter(|(_, version)| !version.sealed.is_empty())
        .map(|(number, version)| (*number, Some(version.request_id)));
    let is_erased = |number| {
        key.version(number)
            .is_some_and(|version| version.stage == VersionStage::Erased)
    };

    first
        .chain(later)
        .filter(move |(number, _)| !is_erased(*number))
        .map(|version| {
            let mut hasher = DefaultHasher::new();
            (key.id(), version).hash(&mut hasher);
            hasher.finish()
        })
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::sync::Arc;

    use keswick_base::disk_budget::DATABASE_DIR;
    use keswick_state_machine::Op;

    use super::super::directory::SnapshotDirectory;
    use super::super::retention::FileKind;
    use super::*;
    use crate::snapshot::memory_watch::MemoryWatch;
    use crate::snapshot::record::BackupRecord;
    use crate::test_samples::{apply, cluster, record_sealer};

    #[test]
    fn the_newest_file_and_the_last_copy_of_a_deleted_key_stay() {
        let [folder, data] = [(); 2].map(|()| tempfile::tempdir().expect("a folder"));
        let (root_key_seed, key_count, key_bytes) = (1, 3, 100);
        let seals = record_sealer(&[root_key_seed]);
        let mut state = cluster(&seals, key_count, key_bytes);
        let snapshots = ClusterSnapshots {
            storage: Arc::new(SnapshotDirectory {
                path: folder.path().to_owned(),
                data: data.path().to_owned(),
                node: 1,
                watch: MemoryWatch::default(),
            }),
            cluster: state.cluster_id().expect("an ID"),
            retain_count: 10,
            record: BackupRecord::default(),
        };
        let add = |state: &State, now| snapshots.add(FileKind::Regular, state, &seals, now);
        let files = || snapshots.list().expect("listed");
        let times = || files().iter().map(|file| file.time).collect::<Vec<_>>();

        // Write files at the times 1 to 5. File 3 is the last one with the deleted key.
        for now in 1..=5 {
            if now == 4 {
                let name = state.keys_from("").next().expect("a key").0.to_owned();
                let unused_request_id = 1 << 64;
                apply(&mut state, unused_request_id, Op::DeleteKey { name });
            }
            add(&state, now).expect("written");
        }
        assert!(snapshots.make_space(SpaceFor::Database, &mut files(), &state, &seals, 6));

        // A sparse file makes the database larger than any disk.
        let database = data.path().join(DATABASE_DIR);
        fs::create_dir(&database).expect("created");
        let huge = File::create(database.join("huge")).expect("created");
        huge.set_len(1 << 43).expect("sparse");

        // No file is given up for a new one that would not fit anyway.
        assert!(add(&state, 6).is_err());
        assert_eq!(times(), [5, 4, 3, 2, 1]);

        // To free space for the database, all redundant files are removed.
        assert!(!snapshots.make_space(SpaceFor::Database, &mut files(), &state, &seals, 6));
        assert_eq!(times(), [5, 3]);
    }
}
