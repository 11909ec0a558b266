//! Names the scheduled snapshot files of a cluster, and decides which of them are removed. All
//! functions block.
//!
//! A file is named `kes-CLUSTER-20261228T070000Z.snapshot`, and an early file ends with
//! `.early.snapshot`. Files with other names are never touched.

use std::io;
use std::sync::Arc;

use jiff::civil::DateTime;
use jiff::tz::Offset;
use keswick_base::os::os_error;
use keswick_crypto::at_rest::{ClusterId, RootKeyId};
use keswick_keystore::bucket::ObjectEncryption;
use keswick_state_machine::State;
use keswick_wire::diagnosis::{BucketEncryption, SnapshotFile, SnapshotState};

use super::storage::{SnapshotStorage, StorageError, inspect_in_parts};
use crate::root_key::seals::{RecordSealer, SealError};
use crate::snapshot::coverage::SavedKeys;
use crate::snapshot::open::OpenSnapshotError;
use crate::snapshot::restore::loss::{Loss, loss_since};

const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
const SUFFIX: &str = ".snapshot";
const EARLY_SUFFIX: &str = ".early.snapshot";
const LOST_KEYS_REASON: &str =
    "it has keys that the cluster has lost; see 'kes cluster snapshot merge --dry-run'";
const LOST_SETTINGS_REASON: &str = "it has aliases, deletion protections, tags or added keys that \
                                    the cluster has lost; see 'kes cluster snapshot merge \
                                    --dry-run'";
const FORGOTTEN_DELETIONS_REASON: &str =
    "it has keys that the cluster lacks, which may be lost or deleted on purpose";

/// Seconds by which the time of a file may be ahead of this node's clock. A later file was named by
/// a wrong clock, and must not postpone the next one.
pub(super) const CLOCK_TOLERANCE_SECONDS: i64 = 60;

/// Why a scheduled snapshot file can't be written.
#[derive(Debug, thiserror::Error)]
pub(super) enum SnapshotFileError {
    /// The kind and location of the storage, and its error.
    #[error("{0}: {1}")]
    Storage(String, StorageError),
    /// The kind and location of the storage, and the name of the file.
    #[error(
        "{0}: the listing lacks the new snapshot '{1}', so snapshots can be neither found nor \
         removed"
    )]
    NotListed(String, String),
    #[error("{0} does not respond")]
    TimedOut(String),
    #[error("failed to run a thread")]
    NoThread,
}

/// Why a file is written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FileKind {
    /// The interval has passed.
    Regular,
    /// The cluster has new keys or versions, or access has changed. The next file in the same place
    /// replaces this one.
    Early,
}

impl FileKind {
    pub(super) fn of(file: &SnapshotFile) -> Self {
        if file.name.contains(EARLY_SUFFIX) {
            Self::Early
        } else {
            Self::Regular
        }
    }

    fn suffix(self) -> &'static str {
        match self {
            Self::Regular => SUFFIX,
            Self::Early => EARLY_SUFFIX,
        }
    }
}

/// The files of one cluster in a directory or bucket.
#[derive(Clone)]
pub(super) struct ClusterSnapshots {
    pub(super) storage: Arc<dyn SnapshotStorage>,
    pub(super) cluster: ClusterId,
    /// Number of verified regular files to keep.
    pub(super) keep: usize,
}

/// An older file that could not be checked or removed.
pub(super) struct CleanupFailure {
    pub(super) name: String,
    pub(super) message: String,
}

/// What the latest file shows.
#[derive(Default)]
pub(super) struct LatestFile {
    /// The keys in the file, or `None` if this node can't restore it.
    pub(super) keys: Option<SavedKeys>,
    /// The root key that opens the file, or `None` if it needs several.
    pub(super) root_key: Option<RootKeyId>,
    /// Set if the object store may need this cluster to deliver the file.
    pub(super) encryption: Option<BucketEncryption>,
}

/// Returns the ID of the only root key of `state`, or `None` during a rotation.
pub(super) fn sole_root_key(state: &State) -> Option<RootKeyId> {
    match state.roots() {
        [root] => Some(RootKeyId(root.key_id)),
        _ => None,
    }
}

/// Returns the Unix time of `file`, or `None` if it is ahead of the Unix time `now`.
pub(super) fn plausible_time(file: &SnapshotFile, now: i64) -> Option<i64> {
    (file.time <= now + CLOCK_TOLERANCE_SECONDS).then_some(file.time)
}

/// Returns the Unix time in the `name` of a scheduled snapshot, or `None` if the name has another
/// form.
pub fn scheduled_snapshot_time(name: &str) -> Option<i64> {
    let (stem, _) = split_at_suffix(name)?;
    let (_, time) = stem.rsplit_once('-')?;
    parse_time(time)
}

/// Returns the parts of `name` before and after the suffix of a snapshot, or `None` if it has none.
fn split_at_suffix(name: &str) -> Option<(&str, &str)> {
    name.rsplit_once(EARLY_SUFFIX)
        .or_else(|| name.rsplit_once(SUFFIX))
}

fn parse_time(text: &str) -> Option<i64> {
    let time = DateTime::strptime(TIME_FORMAT, text).ok()?;
    Some(Offset::UTC.to_timestamp(time).ok()?.as_second())
}

/// Returns the newest verified one of `files`. A file from the future is returned only if there is
/// no other.
pub(super) fn newest_verified<'a>(
    files: impl IntoIterator<Item = &'a SnapshotFile>,
    now: i64,
) -> Option<&'a SnapshotFile> {
    files
        .into_iter()
        .filter(|file| file.state == SnapshotState::Verified)
        .max_by_key(|file| (plausible_time(file, now), file.time))
}

/// An older file that the cleanup has to open.
struct Review {
    file: SnapshotFile,
    /// Whether the file was the newest one until now.
    is_previous: bool,
    is_expired: bool,
    /// Whether a refused removal is a failure. A bucket may protect `keep` regular files, and the
    /// early files between them.
    must_be_removable: bool,
}

impl ClusterSnapshots {
    /// Lists the files, newest first.
    pub(super) fn list(&self) -> Result<Vec<SnapshotFile>, SnapshotFileError> {
        let stored = self
            .storage
            .list(&self.prefix())
            .map_err(|error| self.error(error.into()))?;

        let mut files = stored
            .into_iter()
            .filter_map(|file| {
                Some(SnapshotFile {
                    time: self.time_in_name(&file.name, file.state)?,
                    name: file.name,
                    bytes: file.bytes,
                    state: file.state,
                })
            })
            .collect::<Vec<_>>();

        files.sort_by(|left, right| right.name.cmp(&left.name));
        Ok(files)
    }

    /// Writes and verifies a file with `state`, and then removes the oldest files. `now` is the
    /// Unix time. Returns the failure of the removal, if any.
    pub(super) fn add(
        &self,
        kind: FileKind,
        state: &State,
        seals: &RecordSealer,
        now: i64,
    ) -> Result<Option<CleanupFailure>, SnapshotFileError> {
        let mut older = self.list()?;
        let saved = state.for_snapshot();

        let time = jiff::Timestamp::from_second(now).unwrap_or_default();
        let name = format!(
            "{}{}{}",
            self.prefix(),
            time.strftime(TIME_FORMAT),
            kind.suffix()
        );
        if older.iter().any(|file| file.name == name) {
            return Ok(None);
        }

        self.make_space(saved.stored_size().bytes, &mut older, state, seals, now);

        self.storage
            .add(&name, &saved, seals)
            .map_err(|error| self.error(error))?;
        tracing::debug!(
            file = %self.storage.path_of(&name),
            keys = saved.counts().keys,
            "scheduled snapshot written"
        );

        let is_new_file =
            |file: &SnapshotFile| file.name == name && file.state == SnapshotState::Verified;
        if !self.list()?.iter().any(is_new_file) {
            return Err(SnapshotFileError::NotListed(self.storage.to_string(), name));
        }

        Ok(self.clean_up(kind, older, state, seals, now))
    }

    /// Removes the expired ones of the `older` files after a file of the kind `added_kind` was
    /// written. Returns the last failure, if any.
    fn clean_up(
        &self,
        added_kind: FileKind,
        mut older: Vec<SnapshotFile>,
        state: &State,
        seals: &RecordSealer,
        now: i64,
    ) -> Option<CleanupFailure> {
        older.retain(|file| !file.state.is_kept());
        // Move the files from the future to the end.
        older.sort_by_key(|file| plausible_time(file, now).is_none());

        let regular_files = older
            .iter()
            .filter(|file| FileKind::of(file) == FileKind::Regular);
        let mut newer_regular = usize::from(added_kind == FileKind::Regular);
        let exceeds_keep = regular_files.count() + newer_regular > self.keep;

        let mut has_seen_previous = false;
        let mut previous_early = Vec::new();
        let mut regular = Vec::new();
        let mut early = Vec::new();
        for file in older {
            let is_verified = file.state == SnapshotState::Verified;
            let is_early = FileKind::of(&file) == FileKind::Early;
            let is_expired = is_early || newer_regular >= self.keep;
            // Compare the previous file now, while the cluster still remembers which keys were
            // deleted since.
            let is_previous = is_verified && !has_seen_previous;
            has_seen_previous |= is_verified;
            newer_regular += usize::from(is_verified && !is_early);
            if !is_expired && !is_previous {
                continue;
            }

            let group = match (is_early, is_previous) {
                (true, true) => &mut previous_early,
                (true, false) => &mut early,
                (false, _) => &mut regular,
            };
            group.push(Review {
                file,
                is_previous,
                is_expired,
                must_be_removable: exceeds_keep && !is_early,
            });
        }

        // A bucket may refuse to remove recent files. That must not protect the older ones.
        early.reverse();
        let failures =
            [previous_early, regular, early].map(|group| self.review(group, state, seals));
        failures.into_iter().flatten().next_back()
    }

    /// Removes or keeps each file of `group`, until the storage refuses a change. Returns the last
    /// failure, if any.
    fn review(
        &self,
        group: Vec<Review>,
        state: &State,
        seals: &RecordSealer,
    ) -> Option<CleanupFailure> {
        let mut failure = None;
        for Review {
            file,
            is_previous,
            is_expired,
            must_be_removable,
        } in group
        {
            let loss = |old: &State, _: &_| loss_since(old, state, seals);
            let opened = inspect_in_parts(&*self.storage, &file.name, state, seals, loss);
            let was_read = opened.is_ok();
            let mut is_needed = true;
            let result = opened.and_then(|losses| {
                let reason = losses.and_then(reason_to_keep);
                is_needed = !matches!(reason, Ok(None));
                self.remove_or_keep(&file.name, reason, is_previous, is_expired)
            });

            // Another node that shares the storage may have removed the file.
            if let Err(error) = result
                && error.kind() != io::ErrorKind::NotFound
            {
                if !is_needed && !must_be_removable {
                    break;
                }

                let message = format!(
                    "{}: {}",
                    self.storage.path_of(&file.name),
                    os_error::reason(&error)
                );
                tracing::warn!("this node can't check or remove an older snapshot: {message}");
                failure = Some(CleanupFailure {
                    name: file.name,
                    message,
                });
                // Stop if the storage refuses changes. Otherwise each new snapshot would download
                // all expired ones again.
                if was_read {
                    break;
                }
            }
        }

        failure
    }

    /// Removes an older file if it has expired and there is no `reason` to keep it. `is_previous`
    /// says whether the file was the newest one until now.
    fn remove_or_keep(
        &self,
        name: &str,
        reason: Result<Option<(SnapshotState, &str)>, OpenSnapshotError>,
        is_previous: bool,
        is_expired: bool,
    ) -> io::Result<()> {
        let (kept_state, reason) = match reason {
            Ok(None) if is_expired => return self.storage.remove(name),
            Ok(None) => return Ok(()),
            // A restore makes the cluster forget the deletions before the restored snapshot.
            Ok(Some(_)) if !is_previous => (
                SnapshotState::Unverified,
                FORGOTTEN_DELETIONS_REASON.to_owned(),
            ),
            Ok(Some((kept_state, reason))) => (kept_state, reason.to_owned()),
            Err(_) if !is_expired => return Ok(()),
            Err(OpenSnapshotError::UnknownRootKey { key_id, .. }) => (
                SnapshotState::Unverified,
                format!("it needs the former root key {key_id}"),
            ),
            Err(error) => (SnapshotState::Unverified, error.to_string()),
        };

        let path = self.storage.path_of(&self.storage.keep(name, kept_state)?);
        tracing::warn!(file = %path, "this snapshot is kept until you move it: {reason}");
        Ok(())
    }

    /// Reads the latest file, which is called `name`. To save memory, it shares equal records with
    /// the state `similar`.
    pub(super) fn inspect_latest(
        &self,
        name: &str,
        similar: &State,
        seals: &RecordSealer,
    ) -> LatestFile {
        let inspect = |part: &State, encryption: &ObjectEncryption| LatestFile {
            keys: Some(SavedKeys::of(part)),
            root_key: sole_root_key(part),
            encryption: dependency_on(part, encryption.clone()),
        };
        let parts = inspect_in_parts(&*self.storage, name, similar, seals, inspect);

        match parts.unwrap_or_else(|error| Err(OpenSnapshotError::Io(error))) {
            Ok(parts) => LatestFile {
                root_key: parts.iter().find_map(|part| part.root_key),
                encryption: parts.iter().find_map(|part| part.encryption.clone()),
                keys: Some(SavedKeys::union(
                    parts.into_iter().filter_map(|part| part.keys),
                )),
            },
            Err(error) => {
                tracing::warn!(file = %self.storage.path_of(name), "the latest scheduled snapshot \
                                                                    does not count as a backup: \
                                                                    {error}");
                LatestFile::default()
            }
        }
    }

    fn prefix(&self) -> String {
        format!("kes-{}-", self.cluster)
    }

    /// Returns the Unix time in the `name` of a file with `state`, or `None` if the file is not one
    /// of this cluster.
    fn time_in_name(&self, name: &str, state: SnapshotState) -> Option<i64> {
        let (time, rest) = split_at_suffix(name.strip_prefix(&self.prefix())?)?;
        let has_state_suffix = state.is_kept() && rest.strip_prefix('.') == Some(state.name());
        if rest.is_empty() || has_state_suffix {
            parse_time(time)
        } else {
            None
        }
    }

    fn error(&self, error: StorageError) -> SnapshotFileError {
        SnapshotFileError::Storage(self.storage.to_string(), error)
    }
}

/// Returns what is known about the key of an object store, or `None` if it is not a key of the
/// cluster with `state`.
fn dependency_on(state: &State, encryption: ObjectEncryption) -> Option<BucketEncryption> {
    let has_key = |name: &str| state.key(name).is_some() || state.alias_target(name).is_some();
    match encryption {
        ObjectEncryption::Independent => None,
        ObjectEncryption::Key(name) if has_key(&name) => Some(BucketEncryption { key: Some(name) }),
        ObjectEncryption::Key(_) if !state.keys_elsewhere() => None,
        ObjectEncryption::Key(_) | ObjectEncryption::UnknownKey => {
            Some(BucketEncryption { key: None })
        }
    }
}

/// Returns the state and the reason with which a file must be kept, given the `losses` in each of
/// its parts. Returns `None` if the file may be removed.
fn reason_to_keep(
    losses: Vec<Result<Option<Loss>, SealError>>,
) -> Result<Option<(SnapshotState, &'static str)>, OpenSnapshotError> {
    let losses: Vec<_> = losses.into_iter().collect::<Result<_, _>>()?;
    Ok(losses.into_iter().flatten().min().map(|loss| match loss {
        Loss::Keys => (SnapshotState::LostKeys, LOST_KEYS_REASON),
        Loss::Settings => (SnapshotState::LostKeys, LOST_SETTINGS_REASON),
        Loss::Undecided => (SnapshotState::Unverified, FORGOTTEN_DELETIONS_REASON),
    }))
}
