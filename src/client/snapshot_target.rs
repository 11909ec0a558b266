//! Decides what happens to an existing file when a snapshot is saved at its path. A file is
//! replaced only if it is known to hold nothing that would be lost.
//!
//! The decision is a [`Verdict`], and has two steps. First, the headers and key counts of the old
//! and the new snapshot are compared. Then the server checks whether the old file has keys that the
//! cluster lacks. Unless the verdict is to replace the file, both snapshots stay on disk, and one
//! of them gets another name.

use std::io;
use std::path::{Path, PathBuf};

use keswick_base::os::os_error;
use keswick_base::os::output_file::{
    OutputFile, existing_start, rename_without_replacing, sync_parent,
};
use keswick_crypto::at_rest::{SNAPSHOT_HEAD_BYTES, SnapshotFormatError, SnapshotHeader};
use keswick_wire::cluster::MergeSummary;

use crate::error::ClientError;
use crate::snapshot::{SnapshotInfo, StaleSnapshot};
use crate::{Client, retry};

/// Maximum number of attempts to compare a file while other jobs use the same server.
const COMPARISON_ATTEMPTS_MAX: usize = 4;

/// An earlier snapshot file that was renamed instead of replaced.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeptSnapshot {
    /// New path of the file.
    pub path: PathBuf,
    /// Why the file may still be needed.
    pub reason: String,
}

/// What to do with the existing file.
#[derive(PartialEq, Eq, Debug)]
enum Verdict {
    /// The file is missing or empty, or the new snapshot has everything that matters.
    Replace,
    /// The file may still be needed, or can't be compared with the cluster. It gets another name,
    /// and the command succeeds.
    Keep(String),
    /// The file is probably better than the new snapshot. It stays, and the command fails.
    Refuse(String),
}

/// A snapshot that has been downloaded, but has no name yet.
pub(crate) struct NewSnapshot<'a> {
    /// `None` if this release can't read the header.
    pub(crate) info: Option<&'a SnapshotInfo>,
    /// Set if a single server has made the snapshot from its local data.
    pub(crate) stale: Option<&'a StaleSnapshot>,
}

/// Returns the start of the snapshot file at `path`, which is empty if the file is missing or
/// empty.
///
/// # Errors
///
/// [`ClientError::NoSnapshot`] if the file is not a snapshot, or can't be read.
pub(crate) fn existing_snapshot_head(path: &Path) -> Result<Vec<u8>, ClientError> {
    let reason = match existing_start(path, SNAPSHOT_HEAD_BYTES) {
        Ok(head) if head.is_empty() => return Ok(head),
        Ok(head) => match SnapshotHeader::read(&mut head.as_slice()) {
            Err(SnapshotFormatError::NotASnapshot | SnapshotFormatError::SavedAsText) => {
                "it is not a snapshot".to_owned()
            }
            _ => return Ok(head),
        },
        Err(error) => format!("it can't be read: {}", os_error::reason(&error)),
    };

    let path = path.to_owned();
    Err(ClientError::NoSnapshot { path, reason })
}

impl Client {
    /// Gives `file` its name without destroying an earlier snapshot that may be needed. Returns
    /// that snapshot if it had to be renamed.
    ///
    /// # Errors
    ///
    /// [`ClientError::NotReplaced`] if the existing file stays. `file` is then saved under another
    /// name.
    pub(crate) async fn place_snapshot(
        &self,
        mut file: OutputFile,
        new: &NewSnapshot<'_>,
    ) -> Result<Option<KeptSnapshot>, ClientError> {
        let path = file.path().to_owned();
        let reason = match self.verdict_for(&path, new).await? {
            Verdict::Replace => return publish(file, None),
            Verdict::Keep(reason) => return publish(file, Some(reason)),
            Verdict::Refuse(reason) => reason,
        };

        // The existing file stays, so save the new snapshot as `PATH.new`. An earlier run may have
        // saved the only copy of a key there, so a file at that path needs a verdict too.
        let mut instead = with_suffix(&path, ".new");
        let reason_to_keep = match self.verdict_for(&instead, new).await {
            Ok(Verdict::Replace) => None,
            Ok(Verdict::Keep(reason) | Verdict::Refuse(reason)) => Some(reason),
            // Leave a file alone that is not a snapshot.
            Err(_) => {
                instead = unique_name(&instead, "snapshot");
                None
            }
        };
        file.set_path(instead.clone());
        let kept = publish(file, reason_to_keep)?;

        let reason = match kept {
            Some(kept) => format!(
                "{reason}; the former {} is now {}",
                instead.display(),
                kept.path.display()
            ),
            None => reason,
        };
        Err(ClientError::NotReplaced {
            path,
            reason,
            instead,
        })
    }

    /// Decides whether the `new` snapshot may replace the file at `path`.
    async fn verdict_for(
        &self,
        path: &Path,
        new: &NewSnapshot<'_>,
    ) -> Result<Verdict, ClientError> {
        let head = existing_snapshot_head(path)?;
        if head.is_empty() {
            return Ok(Verdict::Replace);
        }

        let (Some(old), Some(info)) = (self.inspect(head).await, new.info) else {
            let reason = "one of the two snapshots has the format of a later release";
            return Ok(Verdict::Keep(reason.to_owned()));
        };

        Ok(match reason_not_to_replace(&old, info, new.stale) {
            Some(reason) => Verdict::Refuse(reason),
            None => self.compare_with_cluster(path, &old).await,
        })
    }

    /// Looks for keys that only the snapshot file at `path` has, with a dry run of a merge.
    async fn compare_with_cluster(&self, path: &Path, old: &SnapshotInfo) -> Verdict {
        let summary = old.summary.as_ref();
        // The snapshot of a cluster with an external keystore may have no keys to lose.
        if summary.is_some_and(|old| old.keys == 0 && old.keys_elsewhere) {
            return Verdict::Replace;
        }

        // A missing summary means that the server can't decrypt the file, or is too old to inspect
        // it. A retry would not help then.
        let may_retry = summary.is_some();
        match self.dry_run_merge(path, may_retry).await {
            // `lost` means that the cluster lacks keys which were never deleted.
            Ok(comparison) if comparison.lost => Verdict::Refuse(
                "the old snapshot has keys or versions that the cluster has lost; add them with \
                 'kes cluster snapshot merge'"
                    .to_owned(),
            ),
            // No such loss is proven, but the file may have the only copy of a key or a setting.
            Ok(comparison) if comparison.needed != Some(false) => Verdict::Keep(
                "it has keys or settings that the cluster lacks; see 'kes cluster snapshot merge \
                 --dry-run'"
                    .to_owned(),
            ),
            Ok(_) => Verdict::Replace,
            Err(error) => {
                let reason =
                    format!("failed to compare the old snapshot with the cluster: {error}");
                // An unavailable server can compare the file in a later run, so leave a file with
                // keys in place. Other errors may persist, and would then block every backup.
                let is_unavailable = error.status().is_none_or(|status| status == 503);
                let has_keys = summary.is_some_and(|old| old.keys > 0 && !old.keys_elsewhere);
                if is_unavailable && has_keys {
                    Verdict::Refuse(reason)
                } else {
                    Verdict::Keep(reason)
                }
            }
        }
    }

    /// Reports what a merge of the file at `path` would change. With `may_retry`, repeats the
    /// request if another job has interfered.
    async fn dry_run_merge(
        &self,
        path: &Path,
        may_retry: bool,
    ) -> Result<MergeSummary, ClientError> {
        // The prefix keeps a file named `-` from being taken for standard input.
        let path = Path::new(".").join(path);
        let mut comparison = self.merge_snapshot(&path, /* is_trial */ true).await;
        for _ in 1..COMPARISON_ATTEMPTS_MAX {
            // A server compares one file at a time. It responds with 404 or 409 if another job has
            // interfered.
            let status = comparison.as_ref().err().and_then(ClientError::status);
            let has_interfered = matches!(status, Some(404 | 409));
            if !has_interfered || !may_retry {
                break;
            }
            (self.pause)(retry::delay()).await;
            comparison = self.merge_snapshot(&path, /* is_trial */ true).await;
        }
        comparison
    }
}

/// Publishes `file`. With `reason_to_keep`, first gives the existing file a unique name.
fn publish(
    file: OutputFile,
    reason_to_keep: Option<String>,
) -> Result<Option<KeptSnapshot>, ClientError> {
    let path = file.path().to_owned();
    let file_error = |operation| {
        let path = &path;
        move |source: io::Error| ClientError::file(operation, path, source)
    };

    let kept = reason_to_keep.map(|reason| KeptSnapshot {
        path: unique_name(&path, "unverified"),
        reason,
    });
    if let Some(kept) = &kept {
        // Prefer a second link, so that the path has a snapshot at every moment.
        let moved = std::fs::hard_link(&path, &kept.path)
            .or_else(|_| rename_without_replacing(&path, &kept.path));
        moved
            .and_then(|()| sync_parent(&path))
            .map_err(file_error("rename"))?;
    }

    file.finish().map_err(file_error("write"))?;
    Ok(kept)
}

/// Returns `path` followed by the time, a random number and `extension`.
fn unique_name(path: &Path, extension: &str) -> PathBuf {
    let time = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ");
    with_suffix(
        path,
        &format!(".{time}-{:08x}.{extension}", fastrand::u32(..)),
    )
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Compares the headers and key counts of two snapshots. Returns why the `old` one should not be
/// overwritten, or `None` if they show no reason.
///
/// A regular backup job is blocked only if more than half of the keys are gone, or if the new
/// snapshot may be `stale`.
fn reason_not_to_replace(
    old: &SnapshotInfo,
    new: &SnapshotInfo,
    stale: Option<&StaleSnapshot>,
) -> Option<String> {
    let old_keys = old.summary.as_ref().map(|summary| summary.keys);
    if old_keys == Some(0) {
        return None;
    }

    if old.header.cluster_id != new.header.cluster_id {
        let id = old.header.cluster_id;
        return Some(format!("the old snapshot is of another cluster, {id}"));
    }
    if let Some(stale) = stale {
        return Some(format!("the new snapshot may be older: {stale}"));
    }

    // Without a summary of the new snapshot, there is no count to compare.
    let new_summary = new.summary.as_ref()?;
    let new_keys = new_summary.keys;
    match old_keys {
        Some(old_keys) => {
            let has_lost_most_keys = new_keys < old_keys.div_ceil(2);
            has_lost_most_keys.then(|| {
                format!("the old snapshot has {old_keys} keys, and the new one {new_keys}")
            })
        }
        // The old snapshot is encrypted with a root key that the server no longer has, so its
        // number of keys is unknown.
        None => {
            let lacks_all_keys = new_keys == 0 && !new_summary.keys_elsewhere;
            lacks_all_keys.then(|| "the new snapshot has no keys".to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use keswick_base::clock::Timestamp;
    use keswick_crypto::at_rest::{ClusterId, RootKey, SNAPSHOT_RANDOM_BYTES, Sealer};
    use keswick_wire::cluster::SnapshotSummary;

    use super::*;

    /// Builds test snapshot metadata with the given cluster ID and key count. If `keys` is `None`,
    /// the summary is omitted.
    fn backup(cluster: u8, keys: Option<u64>) -> SnapshotInfo {
        let key = RootKey::generate().expect("a root key");
        let sealer = Sealer::new(&key, ClusterId([cluster; 16]), 1);
        let writer = sealer.seal_snapshot(Vec::new(), &[1; SNAPSHOT_RANDOM_BYTES]);
        let sealed = writer.and_then(|writer| writer.finish()).expect("sealed");
        let summary = |keys| SnapshotSummary {
            keys,
            ..SnapshotSummary::default()
        };
        SnapshotInfo {
            header: SnapshotHeader::read(&mut sealed.as_slice()).expect("a header"),
            summary: keys.map(summary),
        }
    }

    #[test]
    fn replacing_a_backup_is_rejected_only_if_keys_would_be_lost() {
        // Each snapshot is written as (cluster ID, number of keys). The number is `None` if the
        // server can't summarize the snapshot. `expected` is the reason not to replace `old`.
        for (old, new, expected) in [
            ((1, Some(9)), (1, Some(9)), None),
            ((1, Some(9)), (1, Some(5)), None),
            ((1, Some(1)), (1, Some(1)), None),
            ((1, Some(0)), (1, Some(0)), None),
            ((1, Some(0)), (2, Some(0)), None),
            ((1, None), (1, Some(1)), None),
            ((1, Some(9)), (1, None), None),
            (
                (1, Some(9)),
                (1, Some(4)),
                Some("the old snapshot has 9 keys, and the new one 4"),
            ),
            (
                (1, Some(1)),
                (1, Some(0)),
                Some("the old snapshot has 1 keys, and the new one 0"),
            ),
            (
                (1, None),
                (1, Some(0)),
                Some("the new snapshot has no keys"),
            ),
            (
                (1, Some(1)),
                (2, Some(9)),
                Some("the old snapshot is of another cluster, 01010101010101010101010101010101"),
            ),
        ] {
            let found = reason_not_to_replace(&backup(old.0, old.1), &backup(new.0, new.1), None);
            assert_eq!(found.as_deref(), expected, "{old:?} {new:?}");
        }
    }

    #[test]
    fn with_an_external_keystore_an_empty_backup_replaces_an_undecryptable_one() {
        let mut new = backup(1, Some(0));
        if let Some(summary) = &mut new.summary {
            summary.keys_elsewhere = true;
        }
        assert_eq!(reason_not_to_replace(&backup(1, None), &new, None), None);
    }

    #[test]
    fn a_stale_snapshot_does_not_replace_an_existing_file() {
        let stale = StaleSnapshot {
            reason: "no leader".to_owned(),
            complete_until: Timestamp::parse_rfc3339("2026-12-20T23:00:00Z"),
        };
        let found = reason_not_to_replace(&backup(1, Some(1)), &backup(1, Some(9)), Some(&stale));
        let expected = "the new snapshot may be older: saved by a single server without the \
                        others, and changes after 2026-12-20T23:00:00Z may be missing (no leader)";
        assert_eq!(found.as_deref(), Some(expected));
    }
}
