//! Names the scheduled snapshot files of a cluster, and decides which of them are removed. All
//! functions block.
//!
//! A regular file is named `kes-CLUSTER-20261228T070000Z.snapshot`. An early file ends with
//! `.early.snapshot`. Files with other names are never touched.
//!
//! Each new file is read back, which makes it verified. A cleanup follows:
//!
//! * All older early files *expire*, and so do the regular files beyond the newest `retain_count`.
//! * Each expired file is compared with the cluster's state, and is removed if the cluster has lost
//!   nothing that the file has. It is then a *superseded file*, which lets `kes backup` prune its
//!   copy.
//! * Otherwise the file is marked as *kept*, and later cleanups skip it. Its state is `LostKeys` if
//!   the file proves a loss, and `Unverified` if the comparison has failed or is inconclusive.

use std::io;
use std::sync::Arc;

use jiff::civil::DateTime;
use jiff::tz::Offset;
use keswick_base::os::os_error;
use keswick_crypto::at_rest::{ClusterId, RootKeyId};
use keswick_keystore::bucket::ObjectEncryption;
use keswick_state_machine::{RestoredDigest, State};
use keswick_wire::diagnosis::{BucketEncryption, SnapshotFile, SnapshotState};

use super::shortage::SpaceFor;
use super::storage::{InspectError, SnapshotStorage, StorageError, inspect_in_parts};
use crate::root_key::seals::{RecordSealer, SealError};
use crate::snapshot::coverage::SavedKeys;
use crate::snapshot::open::OpenSnapshotError;
use crate::snapshot::record::BackupRecord;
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
    /// A *regular file*, which is due once per interval.
    Regular,
    /// An *early file*, which is written between two regular files because what a restore loads has
    /// changed. The next file in the same directory or bucket replaces this one.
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
    /// Number of verified regular files that don't expire.
    pub(super) retain_count: usize,
    /// Receives the files that a cleanup finds to be superseded.
    pub(super) record: BackupRecord,
}

/// The file that was just written, with which a cleanup compares the older ones.
struct NewFile<'a> {
    state: &'a State,
    digest: RestoredDigest,
    /// Unix time in the name of the file.
    time: i64,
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
    /// Digest of the file, or `None` if this node can't restore it.
    pub(super) digest: Option<RestoredDigest>,
    /// The root key that opens the file, or `None` if it needs several.
    pub(super) root_key: Option<RootKeyId>,
    /// Set if the object store may have encrypted the file with a key of this cluster. Such a file
    /// can't be downloaded while the cluster is down.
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
        .max_by_key(|file| (plausible_time(file, now).is_some(), file.time))
}

/// An older file that the cleanup has to compare with the cluster's state.
struct Review {
    file: SnapshotFile,
    /// Whether this is the *previous* file: the newest verified one before the file that was just
    /// written.
    is_previous: bool,
    /// Whether the file is to be removed, unless the comparison shows that it is still needed.
    is_expired: bool,
}

/// What the cleanup does with a file after the comparison.
enum Verdict {
    Leave,
    Remove,
    /// Mark the file, so that it is never removed. `reason` is for the log.
    Keep {
        mark: SnapshotState,
        reason: String,
    },
}

impl Review {
    /// Decides what to do with the file. `comparison` has what the cluster has lost since the file
    /// was written, if anything.
    fn verdict(&self, comparison: Result<Option<Loss>, OpenSnapshotError>) -> Verdict {
        match comparison {
            Ok(None) if self.is_expired => Verdict::Remove,
            Ok(None) => Verdict::Leave,

            // Only the previous file can prove a loss. The missing keys of an older file may have
            // been deleted on purpose: after a restore, the cluster no longer knows the deletions
            // from before the restored snapshot.
            Ok(Some(loss)) if self.is_previous => keep_because_of(loss),
            Ok(Some(_)) => keep_because_of(Loss::Undecided),

            // The file can't be compared. That matters only when it would be removed.
            Err(_) if !self.is_expired => Verdict::Leave,
            Err(OpenSnapshotError::UnknownRootKey { key_id, .. }) => Verdict::Keep {
                mark: SnapshotState::Unverified,
                reason: format!("it needs the former root key {key_id}"),
            },
            Err(error) => Verdict::Keep {
                mark: SnapshotState::Unverified,
                reason: error.to_string(),
            },
        }
    }
}

/// The operation of the storage that has failed during a [`Review`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum FailedStep {
    Read,
    Remove,
    MarkAsKept,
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

        // The names differ first in their times, so they sort by time.
        files.sort_by(|left, right| right.name.cmp(&left.name));
        Ok(files)
    }

    /// Writes and verifies a file with `state`, and then removes the expired files. `now` is the
    /// Unix time. Returns the failure of that cleanup, if any.
    ///
    /// If disk space is low, older files may also be removed before the new one is written.
    pub(super) fn add(
        &self,
        kind: FileKind,
        state: &State,
        seals: &RecordSealer,
        now: i64,
    ) -> Result<Option<CleanupFailure>, SnapshotFileError> {
        let mut older = self.list()?;
        // A file leaves out what a restore doesn't need, such as the feature level. The older files
        // are compared with the full `state`.
        let saved = state.for_snapshot();

        let time = jiff::Timestamp::from_second(now).unwrap_or_default();
        let name = format!(
            "{}{}{}",
            self.prefix(),
            time.strftime(TIME_FORMAT),
            kind.suffix()
        );
        // A file of this kind was already written in this second, so don't write another.
        if older.iter().any(|file| file.name == name) {
            return Ok(None);
        }

        // Continue even if space is still missing. `storage.add` decides whether the file can be
        // written.
        let purpose = SpaceFor::NewFile {
            bytes: saved.stored_size().bytes,
        };
        let _has_space = self.make_space(purpose, &mut older, state, seals, now);

        self.storage
            .add(&name, &saved, seals)
            .map_err(|error| self.error(error))?;
        tracing::debug!(
            file = %self.storage.path_of(&name),
            keys = saved.counts().keys,
            "scheduled snapshot written"
        );

        // Check that the listing shows the new file. Files that it omits would never be found or
        // removed.
        let is_new_file =
            |file: &SnapshotFile| file.name == name && file.state == SnapshotState::Verified;
        if !self.list()?.iter().any(is_new_file) {
            return Err(SnapshotFileError::NotListed(self.storage.to_string(), name));
        }

        let new = NewFile {
            state,
            digest: state.restored_digest(),
            time: now,
        };
        Ok(self.clean_up(kind, older, &new, seals))
    }

    /// Removes the expired ones of the `older` files after a file of the kind `added_kind` was
    /// written. Returns the last failure, if any.
    fn clean_up(
        &self,
        added_kind: FileKind,
        older: Vec<SnapshotFile>,
        new: &NewFile<'_>,
        seals: &RecordSealer,
    ) -> Option<CleanupFailure> {
        let reviews = self.select_for_review(added_kind, older, new.time);
        let failures = group_for_review(reviews).map(|group| self.review_group(group, new, seals));
        failures.into_iter().flatten().next_back()
    }

    /// Returns the `older` files that must be compared with the cluster's state, newest first.
    fn select_for_review(
        &self,
        added_kind: FileKind,
        mut older: Vec<SnapshotFile>,
        now: i64,
    ) -> Vec<Review> {
        older.retain(|file| !file.state.is_kept());
        // Move the files from the future to the end, so that they count as the oldest ones.
        older.sort_by_key(|file| plausible_time(file, now).is_none());
        let previous_index = older
            .iter()
            .position(|file| file.state == SnapshotState::Verified);

        // Go from the newest file to the oldest, and count the verified regular files on the way.
        let mut newer_regular_files = usize::from(added_kind == FileKind::Regular);
        let mut reviews = Vec::new();
        for (index, file) in older.into_iter().enumerate() {
            let is_early = FileKind::of(&file) == FileKind::Early;
            let is_expired = is_early || newer_regular_files >= self.retain_count;
            if !is_early && file.state == SnapshotState::Verified {
                newer_regular_files += 1;
            }

            // Compare the previous file even if it has not expired. The cluster still remembers
            // which keys were deleted since that file, so it can tell them from lost keys.
            let is_previous = previous_index == Some(index);
            if is_expired || is_previous {
                reviews.push(Review {
                    file,
                    is_previous,
                    is_expired,
                });
            }
        }
        reviews
    }

    /// Reviews each file of `group`, until the storage refuses a change. Returns the last failure,
    /// if any.
    fn review_group(
        &self,
        group: Vec<Review>,
        new: &NewFile<'_>,
        seals: &RecordSealer,
    ) -> Option<CleanupFailure> {
        let mut failure = None;
        for review in group {
            let Err((step, error)) = self.remove_or_keep(&review, new, seals) else {
                continue;
            };
            // Another node that shares the storage may have removed the file.
            if error.kind() == io::ErrorKind::NotFound {
                continue;
            }
            // An early file expires soon after it was written, when a bucket may still protect it
            // from removal. That is no failure.
            if step == FailedStep::Remove && FileKind::of(&review.file) == FileKind::Early {
                break;
            }

            let name = review.file.name;
            let message = format!(
                "{}: {}",
                self.storage.path_of(&name),
                os_error::reason(&error)
            );
            tracing::warn!("this node can't check or remove an older snapshot: {message}");
            failure = Some(CleanupFailure { name, message });

            // Stop if the storage refuses changes. Otherwise each new snapshot would download all
            // expired ones again.
            if step != FailedStep::Read {
                break;
            }
        }

        failure
    }

    /// Compares an older file with the `new` one. Marks the file as kept if it may still be
    /// needed, and otherwise removes it if it has expired.
    fn remove_or_keep(
        &self,
        review: &Review,
        new: &NewFile<'_>,
        seals: &RecordSealer,
    ) -> Result<(), (FailedStep, io::Error)> {
        let name = &review.file.name;
        let compare = |old: &State, _encryption: &_| {
            (loss_since(old, new.state, seals), old.restored_digest())
        };
        let mut digest = RestoredDigest::default();
        let comparison = match inspect_in_parts(&*self.storage, name, new.state, seals, compare) {
            Ok(parts) => {
                let (losses, digests): (Vec<_>, Vec<_>) = parts.into_iter().unzip();
                digest = digest_of_parts(digests);
                most_serious_loss(losses)
            }
            Err(InspectError::NotOpened(error)) => Err(error),
            Err(InspectError::NotDelivered(error)) => return Err((FailedStep::Read, error)),
        };

        // An equal file supersedes nothing, because a backup job doesn't copy it.
        if matches!(comparison, Ok(None)) {
            let superseded_at = (digest != new.digest).then_some(new.time);
            self.record.add_content(name, digest, superseded_at);
        }

        match review.verdict(comparison) {
            Verdict::Leave => Ok(()),
            Verdict::Remove => self
                .storage
                .remove(name)
                .map_err(|error| (FailedStep::Remove, error)),
            Verdict::Keep { mark, reason } => {
                let kept_name = self
                    .storage
                    .keep(name, mark)
                    .map_err(|error| (FailedStep::MarkAsKept, error))?;
                let path = self.storage.path_of(&kept_name);
                tracing::warn!(file = %path, "this snapshot is kept until you move it: {reason}");
                Ok(())
            }
        }
    }

    /// Reads the latest file, which is called `name`. To save memory, the decoded file reuses the
    /// equal records of `similar`, which is the node's own state.
    pub(super) fn inspect_latest(
        &self,
        name: &str,
        similar: &State,
        seals: &RecordSealer,
    ) -> LatestFile {
        let inspect = |part: &State, encryption: &ObjectEncryption| LatestFile {
            keys: Some(SavedKeys::of(part)),
            digest: Some(part.restored_digest()),
            root_key: sole_root_key(part),
            encryption: encryption_warning(part, encryption.clone()),
        };
        let parts = inspect_in_parts(&*self.storage, name, similar, seals, inspect);

        match parts.map_err(InspectError::into_open_error) {
            // A large file may have been read in several parts. Merge their results.
            Ok(parts) => LatestFile {
                digest: Some(digest_of_parts(parts.iter().filter_map(|part| part.digest))),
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
        // The name of a kept file may end with its state, as in `.snapshot.lost-keys`.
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

/// Splits `reviews`, which are sorted newest first, into groups that are reviewed independently.
///
/// The review of a group stops at the first refused removal, and a bucket may refuse to remove
/// recent files. In a single group, a recent early file would thus shield all older files.
fn group_for_review(reviews: Vec<Review>) -> [Vec<Review>; 3] {
    let (early, regular): (Vec<_>, Vec<_>) = reviews
        .into_iter()
        .partition(|review| FileKind::of(&review.file) == FileKind::Early);
    let (previous_early, mut other_early): (Vec<_>, Vec<_>) =
        early.into_iter().partition(|review| review.is_previous);
    // Begin with the oldest early file, which is the least likely to be protected.
    other_early.reverse();
    [previous_early, regular, other_early]
}

/// Returns a warning if an object store may have encrypted a file with a key of the cluster with
/// `state`. The warning names the key only if the cluster is known to have it.
fn encryption_warning(state: &State, encryption: ObjectEncryption) -> Option<BucketEncryption> {
    let has_key = |name: &str| state.key(name).is_some() || state.alias_target(name).is_some();
    match encryption {
        ObjectEncryption::Independent => None,
        ObjectEncryption::Key(name) if has_key(&name) => Some(BucketEncryption { key: Some(name) }),
        // `state` doesn't list the keys of an external keystore, so this may be one of them.
        ObjectEncryption::Key(_) if state.keys_elsewhere() => Some(BucketEncryption { key: None }),
        ObjectEncryption::Key(_) => None,
        ObjectEncryption::UnknownKey => Some(BucketEncryption { key: None }),
    }
}

fn digest_of_parts(parts: impl IntoIterator<Item = RestoredDigest>) -> RestoredDigest {
    let mut digest = RestoredDigest::default();
    for part in parts {
        digest.add_part(part);
    }
    digest
}

/// Returns the most serious of the `losses` in the parts of a file, or `None` if there is no loss.
fn most_serious_loss(
    losses: Vec<Result<Option<Loss>, SealError>>,
) -> Result<Option<Loss>, OpenSnapshotError> {
    let losses: Vec<_> = losses.into_iter().collect::<Result<_, _>>()?;
    // The most serious loss sorts first.
    Ok(losses.into_iter().flatten().min())
}

/// Returns the verdict for a file that is kept because of `loss`.
fn keep_because_of(loss: Loss) -> Verdict {
    let (mark, reason) = match loss {
        Loss::Keys => (SnapshotState::LostKeys, LOST_KEYS_REASON),
        Loss::Settings => (SnapshotState::LostKeys, LOST_SETTINGS_REASON),
        Loss::Undecided => (SnapshotState::Unverified, FORGOTTEN_DELETIONS_REASON),
    };
    Verdict::Keep {
        mark,
        reason: reason.to_owned(),
    }
}
