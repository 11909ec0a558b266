//! Compares the cluster's state with this node's latest snapshot files.
//!
//! A node knows two files: the latest that its schedule has written, and the latest that a client
//! has downloaded. The [`RestoredDigest`] says whether the scheduled file is current. To count the
//! keys that are saved, the node also keeps a *fingerprint* (a hash) of each key in those files.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use keswick_base::tasks::published::Published;
use keswick_base::tasks::task;
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_state_machine::{RestoredDigest, RestoredRevision, State, VersionRecord, VersionStage};

use super::record::BackupRecord;

/// The sorted fingerprints of the keys in a snapshot file.
#[derive(Default)]
pub(crate) struct SavedKeys(Vec<u64>);

impl SavedKeys {
    /// Collects the keys of `state`. Reads every key, so call it on a thread that may block.
    pub(crate) fn of(state: &State) -> Self {
        let mut keys = fingerprints(state).collect::<Vec<_>>();
        keys.sort_unstable();
        Self(keys)
    }

    /// Combines the `parts` of a file that was read in several passes.
    pub(crate) fn union(parts: impl Iterator<Item = Self>) -> Self {
        let mut keys = parts.flat_map(|part| part.0).collect::<Vec<_>>();
        keys.sort_unstable();
        keys.shrink_to_fit();
        Self(keys)
    }

    fn contains(&self, fingerprint: u64) -> bool {
        self.0.binary_search(&fingerprint).is_ok()
    }
}

/// Returns a hash for each key. The hash covers the key's ID, all of its key material, and which
/// material is used for encryption and for HMACs.
fn fingerprints(state: &State) -> impl Iterator<Item = u64> {
    state.keys_from("").map(|(name, record)| {
        let mut hasher = DefaultHasher::new();
        // A rotation first adds a version, and then lets it encrypt. A file from between the two
        // steps has all versions, but restoring it would undo the rotation.
        (name, record.request_id, state.encrypting_version(name)).hash(&mut hasher);
        hash_versions(state.version_records_of(name), &mut hasher);

        for (id, added) in state.added_keys(name, record.request_id) {
            (id, added.provides_hmac_key()).hash(&mut hasher);
            hash_versions(state.removed_versions_of(name, id), &mut hasher);
        }
        hasher.finish()
    })
}

/// Hashes which `versions` a key has, and which of them are removed. A restored cluster would erase
/// a version that is removed in the file, even if the operator has since undone that removal.
fn hash_versions<'a>(
    versions: impl Iterator<Item = (u32, &'a VersionRecord)>,
    hasher: &mut DefaultHasher,
) {
    for (number, version) in versions {
        let is_removed = matches!(
            version.stage,
            VersionStage::Removed { .. } | VersionStage::Erased
        );
        // Disabling the first version gives it a record, which must not change the hash.
        if number != FIRST_VERSION || is_removed {
            (number, version.request_id, is_removed).hash(hasher);
        }
    }
}

/// Counts of the keys that are in a snapshot file with all their versions.
#[derive(Clone, Copy, Default)]
pub(crate) struct CoveredKeys {
    /// Keys in the latest scheduled file, which this node has read back.
    pub(crate) verified: u64,
    /// Other keys in the latest download. The node doesn't know whether the client has stored that
    /// file.
    pub(crate) only_downloaded: u64,
}

/// The content of this node's latest snapshot files. Clones share their state.
#[derive(Clone)]
pub struct BackupCoverage {
    scheduled: Published<SavedKeys>,
    downloaded: Published<SavedKeys>,
    /// The last result of [`Self::digest_of`].
    last_digest: Published<Option<(RestoredRevision, RestoredDigest)>>,
    /// What the node knows about older files, and about backup jobs.
    pub record: BackupRecord,
}

impl Default for BackupCoverage {
    fn default() -> Self {
        Self {
            scheduled: Published::new(SavedKeys::default()),
            downloaded: Published::new(SavedKeys::default()),
            last_digest: Published::new(None),
            record: BackupRecord::default(),
        }
    }
}

impl BackupCoverage {
    /// Records the keys of the latest file in the directory of the scheduled snapshots.
    pub(crate) fn set_scheduled(&self, keys: SavedKeys) {
        self.scheduled.publish(keys);
    }

    /// Records the keys of a file that a client has downloaded completely.
    pub(crate) fn set_downloaded(&self, keys: SavedKeys) {
        self.downloaded.publish(keys);
    }

    /// Returns the digest of `state`, or `None` if the task fails. Reads the state only after a
    /// change of what a restore loads.
    pub(crate) async fn digest_of(&self, state: &State) -> Option<RestoredDigest> {
        let revision = state.restored_revision();
        if let Some((last_revision, digest)) = &*self.last_digest.load_full()
            && *last_revision == revision
        {
            return Some(*digest);
        }

        let state = state.clone();
        let digest = task::spawn_blocking(move || state.restored_digest())
            .await
            .ok()?;
        self.last_digest.publish(Some((revision, digest)));
        Some(digest)
    }

    /// Returns whether `state` has a key or version that this node's latest scheduled file lacks.
    /// Assumes so if the task fails.
    pub(crate) async fn has_unsaved_keys(&self, state: &State) -> bool {
        let saved = self.scheduled.load_full();
        let state = state.clone();
        // Skip the keys that no snapshot would contain, during a migration into the cluster.
        let search = move || fingerprints(&state.for_snapshot()).any(|key| !saved.contains(key));
        task::spawn_blocking(search).await.unwrap_or(true)
    }

    /// Counts the keys of `state` that one of the files has with all versions. Reads every key.
    pub(crate) fn count_in(&self, state: &State) -> CoveredKeys {
        let scheduled = self.scheduled.load_full();
        let downloaded = self.downloaded.load_full();
        let mut count = CoveredKeys::default();
        if scheduled.0.is_empty() && downloaded.0.is_empty() {
            return count;
        }

        // A key that is in both files counts only as verified.
        for key in fingerprints(state) {
            if scheduled.contains(key) {
                count.verified += 1;
            } else {
                count.only_downloaded += u64::from(downloaded.contains(key));
            }
        }
        count
    }
}
