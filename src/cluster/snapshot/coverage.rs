//! Tracks which of the cluster's keys have a backup.
//!
//! A node knows two snapshot files: the latest that its schedule has written, and the latest that a
//! client has downloaded. It keeps a *fingerprint* (a hash) of each key in those files, and counts
//! the cluster's keys that match one. It also notices if the policies and identities (the *access
//! rights*) differ from those in the scheduled file.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use keswick_base::tasks::published::Published;
use keswick_base::tasks::task;
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_raft::RaftHandle;
use keswick_state_machine::{State, VersionRecord, VersionStage};
use tokio::sync::Notify;
use tokio::time::Instant;

/// Shortest pause between two counts, unless there is a new file.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// Longest pause between two counts.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Ratio of the pause after a count to the duration of the count. It keeps the cost low in a large
/// cluster.
const PAUSE_PER_WORK: u32 = 100;

/// The keys and the access rights in a snapshot file.
#[derive(Default)]
pub(crate) struct SavedKeys {
    /// Sorted fingerprints of the keys.
    keys: Vec<u64>,
    /// Fingerprint of all policies and identities, or `None` without a file.
    access: Option<u64>,
}

impl SavedKeys {
    /// Collects the keys of `state`. Reads every key, so call it on a thread that may block.
    pub(crate) fn of(state: &State) -> Self {
        let mut keys = fingerprints(state).collect::<Vec<_>>();
        keys.sort_unstable();
        Self {
            keys,
            access: Some(access_fingerprint(state)),
        }
    }

    /// Combines the `parts` of a file that was read in several passes. Each part has some of the
    /// keys, but all policies and identities, so any part's `access` will do.
    pub(crate) fn union(parts: impl Iterator<Item = Self>) -> Self {
        let mut merged = Self::default();
        for part in parts {
            merged.keys.extend(part.keys);
            merged.access = part.access;
        }

        merged.keys.sort_unstable();
        merged.keys.shrink_to_fit();
        merged
    }

    fn contains(&self, fingerprint: u64) -> bool {
        self.keys.binary_search(&fingerprint).is_ok()
    }

    fn has_keys_of(&self, state: &State) -> bool {
        // Skip the keys that no snapshot would contain: during a migration into the cluster, its
        // keys are only a copy of the external keystore.
        fingerprints(&state.for_snapshot()).all(|key| self.contains(key))
    }

    fn has_access_of(&self, state: &State) -> bool {
        self.access == Some(access_fingerprint(state))
    }

    /// Returns whether the file has every key of `state`, and exactly its policies and identities.
    /// Returns `false` if the comparison task fails.
    pub(crate) async fn covers(self: Arc<Self>, state: State) -> bool {
        let compare = move || self.has_access_of(&state) && self.has_keys_of(&state);
        task::spawn_blocking(compare).await.unwrap_or(false)
    }
}

/// Returns a hash of who may do what. Writing a policy again with the same rules doesn't change it.
fn access_fingerprint(state: &State) -> u64 {
    let mut hasher = DefaultHasher::new();
    for (name, policy) in state.policies() {
        (name, &policy.allow, &policy.deny, policy.grants_secrets()).hash(&mut hasher);
    }
    for (identity, assignment) in state.identities() {
        (identity, &assignment.policy).hash(&mut hasher);
    }
    hasher.finish()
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

        // An added key is a removed key whose ciphertexts this key decrypts.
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

/// The keys in this node's latest snapshot files, and how many of them are current. Clones share
/// their state.
#[derive(Clone)]
pub struct BackupCoverage {
    scheduled: Published<SavedKeys>,
    downloaded: Published<SavedKeys>,
    count: Published<CoveredKeys>,
    file_changed: Arc<Notify>,
}

impl Default for BackupCoverage {
    fn default() -> Self {
        Self {
            scheduled: Published::new(SavedKeys::default()),
            downloaded: Published::new(SavedKeys::default()),
            count: Published::new(CoveredKeys::default()),
            file_changed: Arc::default(),
        }
    }
}

impl BackupCoverage {
    /// Records the keys of the latest file in the directory of the scheduled snapshots.
    pub(crate) fn set_scheduled(&self, keys: SavedKeys) {
        self.scheduled.publish(keys);
        self.file_changed.notify_one();
    }

    /// Returns the keys of the latest file in the directory of the scheduled snapshots.
    pub(crate) fn scheduled(&self) -> Arc<SavedKeys> {
        self.scheduled.load_full()
    }

    /// Records the keys of a file that a client has downloaded completely.
    pub(crate) fn set_downloaded(&self, keys: SavedKeys) {
        self.downloaded.publish(keys);
        self.file_changed.notify_one();
    }

    /// Returns the result of the last count. A key that was created after the count is never
    /// included.
    pub(crate) fn covered_keys(&self) -> CoveredKeys {
        **self.count.load()
    }

    /// Returns whether `state` has a key or version that this node's latest scheduled file lacks.
    pub(crate) async fn has_unsaved_keys(&self, state: &State) -> bool {
        if self.covered_keys().verified >= state.counts().keys as u64 {
            return false;
        }

        // A lower count proves nothing, because it may be older than the file. So compare the keys
        // themselves. If that task fails, assume that a key is unsaved.
        let saved = self.scheduled.load_full();
        let state = state.clone();
        let search = move || !saved.has_keys_of(&state);
        task::spawn_blocking(search).await.unwrap_or(true)
    }

    /// Returns whether the policies or identities of `state` differ in any way from those in this
    /// node's latest scheduled file.
    pub(crate) async fn has_unsaved_access(&self, state: &State) -> bool {
        let saved = self.scheduled.load_full();
        let state = state.clone();
        let compare = move || !saved.has_access_of(&state);
        task::spawn_blocking(compare).await.unwrap_or(true)
    }

    /// Counts again whenever the state of `raft` or a file has changed. Never returns.
    pub async fn run(self, raft: RaftHandle) {
        let mut counted_index = None;
        let mut pause = PAUSE_MIN;
        loop {
            let has_new_file = tokio::time::timeout(pause, self.file_changed.notified())
                .await
                .is_ok();
            let index = Some(raft.local().view().applied_index);
            if !has_new_file && counted_index == index {
                continue;
            }

            let coverage = self.clone();
            let state = raft.local().state();
            let started_at = Instant::now();
            if let Ok(count) = task::spawn_blocking(move || coverage.count_in(&state)).await {
                self.count.publish(count);
            }

            counted_index = index;
            pause = (started_at.elapsed() * PAUSE_PER_WORK).clamp(PAUSE_MIN, PAUSE_MAX);
        }
    }

    /// Counts the keys of `state` that one of the files has with all versions. Reads every key.
    fn count_in(&self, state: &State) -> CoveredKeys {
        let scheduled = self.scheduled.load_full();
        let downloaded = self.downloaded.load_full();
        let mut count = CoveredKeys::default();
        if scheduled.keys.is_empty() && downloaded.keys.is_empty() {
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
