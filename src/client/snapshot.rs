//! Downloads a cluster snapshot file. The snapshot is encrypted, and the client can't decrypt it.

use std::fmt;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use reqwest::Method;
use tokio::fs::File;
use tokio::io::AsyncReadExt as _;

use super::atomic_file::AtomicFile;
use super::error::ClientError;
use super::transport::{Call, ServerResponse};
use super::{Client, RESPONSE_BYTES_MAX, read};
use crate::base::clock::Timestamp;
use crate::crypto::at_rest::{BACKUP_HEAD_BYTES, BackupHeader};
use crate::wire::cluster::{self, SNAPSHOT_CONTENT_TYPE, SnapshotSummary};

const SNAPSHOT: &str = "/v1/cluster/snapshot";
const LOCAL_SNAPSHOT: &str = "/v1/cluster/snapshot/alone";
const INSPECT: &str = "/v1/cluster/snapshot/inspect";

/// Maximum snapshot file size. Several times what a cluster at its key limit needs.
pub(super) const SNAPSHOT_BYTES_MAX: u64 = 16 << 30;
/// Timeout for the server to start sending the snapshot, including retries.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(2 * 60);
/// Maximum time without data during the download.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Result of saving a snapshot file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SavedSnapshot {
    /// Size of the file in bytes.
    pub bytes: u64,
    /// Summary of the contents, or `None` if the server could not provide one.
    pub summary: Option<SnapshotSummary>,
    /// Set if the snapshot came from a single server's local data, and may therefore lack recent changes.
    pub old: Option<StaleSnapshot>,
}

/// Details of a possibly stale snapshot, taken from a single server's local data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StaleSnapshot {
    /// Why the cluster could not make the snapshot.
    pub reason: String,
    /// The snapshot includes all changes made before this time. `None` if unknown.
    pub complete_until: Option<Timestamp>,
}

impl fmt::Display for StaleSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("saved by a single server without the others, and ")?;
        match self.complete_until {
            Some(time) => write!(f, "changes after {time} may be missing")?,
            None => f.write_str("any change may be missing")?,
        }
        write!(f, " ({})", self.reason)
    }
}

/// Header and summary of a snapshot file.
struct SnapshotInfo {
    header: BackupHeader,
    /// `None` if the server cannot decrypt the snapshot, or is too old to inspect it.
    summary: Option<SnapshotSummary>,
}

/// Passes the body of `answer` to `write`. Returns the size of the snapshot and its first bytes.
async fn download(
    client: &Client,
    mut answer: ServerResponse,
    mut write: impl AsyncFnMut(&[u8]) -> Result<(), ClientError>,
) -> Result<(u64, Vec<u8>), ClientError> {
    let (mut bytes, mut head) = (0, Vec::new());
    while let Some(chunk) = answer.chunk_with_timeout(STALL_TIMEOUT).await? {
        bytes += chunk.len() as u64;
        if bytes > SNAPSHOT_BYTES_MAX {
            let limit = usize::try_from(SNAPSHOT_BYTES_MAX).unwrap_or(usize::MAX);
            return Err(ClientError::ResponseTooLarge { limit });
        }
        let missing = BACKUP_HEAD_BYTES.saturating_sub(head.len());
        head.extend_from_slice(&chunk[..chunk.len().min(missing)]);
        write(&chunk).await?;
        client.count_snapshot_bytes(chunk.len() as u64);
    }
    match bytes {
        0 => Err(ClientError::InvalidResponse("EOF".to_owned())),
        _ => Ok((bytes, head)),
    }
}

/// Returns the file to which the symbolic link at `path` leads, or `path` itself if it is not a link.
async fn link_target(path: &Path) -> Result<PathBuf, ClientError> {
    match tokio::fs::symlink_metadata(path).await {
        Ok(file) if file.is_symlink() => {
            let target = tokio::fs::canonicalize(path).await;
            target.map_err(|source| ClientError::file("open", path, source))
        }
        _ => Ok(path.to_owned()),
    }
}

impl Client {
    /// `GET /v1/cluster/snapshot`: writes a snapshot file to `path`, or to its target if it is a symbolic link.
    ///
    /// The file appears only when it is complete, and only its owner can read it. If the cluster cannot make a
    /// snapshot, a single server makes one from its local data.
    ///
    /// An existing file is replaced. This requires `force` if the existing snapshot is from another cluster or has far
    /// more keys, if it has keys that the cluster has lost, or if a single server made the new one.
    ///
    /// # Errors
    ///
    /// [`ClientError::File`] or [`ClientError::NotReplaced`], in addition to the errors of any call. After any error,
    /// the existing file is unchanged.
    pub async fn save_snapshot(
        &self,
        path: &Path,
        force: bool,
    ) -> Result<SavedSnapshot, ClientError> {
        let path = &link_target(path).await?;
        let (answer, old_data) = self.request_snapshot_with_fallback().await?;
        let mut draft = AtomicFile::create(path).await?;
        let (bytes, head) = download(self, answer, async |chunk| draft.write(chunk).await).await?;
        let new = self.inspect(head).await;
        if let Some(new) = new.as_ref().filter(|_| !force)
            && let Some(old) = self.inspect(read_file_head(path).await).await
            && let Some(reason) = match reason_not_to_replace(&old, new, old_data.as_ref()) {
                None => self.keys_only_in(path, &old).await,
                reason => reason,
            }
        {
            let mut instead = path.as_os_str().to_owned();
            instead.push(".new");
            let instead = PathBuf::from(instead);
            draft.set_final_path(instead.clone());
            draft.finish().await?;
            let path = path.to_owned();
            return Err(ClientError::NotReplaced {
                path,
                reason,
                instead,
            });
        }
        draft.finish().await?;
        let summary = new.and_then(|new| new.summary);
        Ok(SavedSnapshot {
            bytes,
            summary,
            old: old_data,
        })
    }

    /// Writes a snapshot to standard output, like [`Self::save_snapshot`] to a file. Blocks while the reader is slow.
    ///
    /// # Errors
    ///
    /// [`ClientError::File`], in addition to the errors of any call. A part of the snapshot may have been written.
    pub async fn print_snapshot(&self) -> Result<SavedSnapshot, ClientError> {
        let (answer, old) = self.request_snapshot_with_fallback().await?;
        let write = async |chunk: &[u8]| {
            let mut stdout = std::io::stdout().lock();
            let written = stdout.write_all(chunk).and_then(|()| stdout.flush());
            written
                .map_err(|source| ClientError::file("write", Path::new("standard output"), source))
        };
        let (bytes, head) = download(self, answer, write).await?;
        let summary = self.inspect(head).await.and_then(|new| new.summary);
        Ok(SavedSnapshot {
            bytes,
            summary,
            old,
        })
    }

    /// Compares the snapshot file at `path` with the cluster. Returns why the file may have the only copy of a key, or
    /// `None` if nothing indicates that.
    async fn keys_only_in(&self, path: &Path, old: &SnapshotInfo) -> Option<String> {
        old.summary
            .as_ref()
            .filter(|summary| summary.keys > 0 && !summary.keys_elsewhere)?;
        match self.merge_snapshot(path, true).await {
            Ok(compared) => compared.lost.then(|| {
                "the old snapshot has keys or versions that the cluster has lost; add them with 'kes cluster snapshot \
                 merge'"
                    .to_owned()
            }),
            // The file is corrupted, or the server is unable to compare it.
            Err(error) if error.status().is_some_and(|status| status != 503) => None,
            Err(error) => Some(format!("failed to compare the old snapshot with the cluster: {error}")),
        }
    }

    /// Requests a snapshot from the cluster, and falls back to a single server's local data on 503.
    async fn request_snapshot_with_fallback(
        &self,
    ) -> Result<(ServerResponse, Option<StaleSnapshot>), ClientError> {
        let reason = match self.request_snapshot(SNAPSHOT).await {
            Err(ClientError::Api {
                status: 503,
                message,
            }) => message,
            other => return other.map(|answer| (answer, None)),
        };
        match self.request_snapshot(LOCAL_SNAPSHOT).await {
            Ok(answer) => {
                let complete_until = answer.last_modified();
                let old = StaleSnapshot {
                    reason,
                    complete_until,
                };
                Ok((answer, Some(old)))
            }
            // Report the first error, which is more informative. An old server may not even support the fallback.
            Err(_) => Err(ClientError::Api {
                status: 503,
                message: reason,
            }),
        }
    }

    /// Parses the snapshot file header in `head`, and asks the server to summarize the snapshot. Returns `None` if the
    /// header is invalid.
    async fn inspect(&self, head: Vec<u8>) -> Option<SnapshotInfo> {
        let header = BackupHeader::read(&mut head.as_slice()).ok()?;
        let call = Call::new(Method::POST, INSPECT).with_body(head);
        let summary = async {
            let answer = self.send(&call).await?;
            read(answer, RESPONSE_BYTES_MAX, cluster::parse_snapshot_summary).await
        };
        // Ignore the error: a missing summary must not prevent saving the snapshot.
        let summary = summary.await.ok();
        Some(SnapshotInfo { header, summary })
    }

    /// Requests a snapshot and returns the response with its body still unread.
    async fn request_snapshot(&self, path: &str) -> Result<ServerResponse, ClientError> {
        let mut call = Call::new(Method::GET, path);
        call.timeout = None;
        let answer = tokio::time::timeout(PREPARE_TIMEOUT, self.send(&call)).await;
        let Ok(answer) = answer else {
            let first = self.texts.first().map_or("", String::as_str);
            return Err(ClientError::Connection {
                method: "Get".to_owned(),
                url: format!("{first}{path}"),
                cause: format!("no response for {} seconds", PREPARE_TIMEOUT.as_secs()),
                is_timeout: true,
            });
        };
        let answer = answer?.into_success().await?;
        match answer.content_type() {
            // Check the content type, so that a proxy's HTML page isn't saved as a snapshot and noticed only during a
            // restore.
            SNAPSHOT_CONTENT_TYPE => Ok(answer),
            other => Err(ClientError::InvalidResponse(format!(
                "kes: invalid server response: expected a snapshot, not '{other}'"
            ))),
        }
    }
}

/// Returns the first bytes of the file at `path`, or an empty vector if it can't be opened.
async fn read_file_head(path: &Path) -> Vec<u8> {
    let mut head = Vec::new();
    if let Ok(file) = File::open(path).await {
        let mut beginning = file.take(BACKUP_HEAD_BYTES as u64);
        // Ignore the error: an unreadable file is not compared with the new snapshot.
        let _ = beginning.read_to_end(&mut head).await;
    }
    head
}

/// Returns why the existing snapshot file should not be overwritten, or `None` if overwriting is safe.
///
/// A regular backup job is blocked only if many keys were lost, or if the new snapshot may be stale (`old_data`).
fn reason_not_to_replace(
    old: &SnapshotInfo,
    new: &SnapshotInfo,
    old_data: Option<&StaleSnapshot>,
) -> Option<String> {
    let keys = |known: &SnapshotInfo| known.summary.as_ref().map(|summary| summary.keys);
    let (old_keys, new_keys) = (keys(old), keys(new));
    if old_keys == Some(0) {
        return None;
    }
    if old.header.cluster_id != new.header.cluster_id {
        let id = old.header.cluster_id;
        return Some(format!("the old snapshot is of another cluster, {id}"));
    }
    if let Some(old_data) = old_data {
        return Some(format!("the new snapshot may be older: {old_data}"));
    }
    match (old_keys, new_keys?) {
        (Some(old), new) if new < old.div_ceil(2) => Some(format!(
            "the old snapshot has {old} keys, and the new one {new}"
        )),
        (Some(_), _) => None,
        // The old snapshot is encrypted with a root key that the server no longer has.
        (None, 0) if !new.summary.as_ref()?.keys_elsewhere => {
            Some("the new snapshot has no keys".to_owned())
        }
        (None, _) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crypto::at_rest::{BACKUP_RANDOM_BYTES, ClusterId, RootKey, Sealer};

    /// Builds test snapshot metadata with the given cluster ID and key count. If `keys` is `None`, the summary is
    /// omitted.
    fn backup(cluster: u8, keys: Option<u64>) -> SnapshotInfo {
        let key = RootKey::generate().expect("a root key");
        let sealer = Sealer::new(&key, ClusterId([cluster; 16]), 1);
        let writer = sealer.seal_backup(Vec::new(), &[1; BACKUP_RANDOM_BYTES]);
        let sealed = writer.and_then(|writer| writer.finish()).expect("sealed");
        let summary = |keys| SnapshotSummary {
            keys,
            ..SnapshotSummary::default()
        };
        SnapshotInfo {
            header: BackupHeader::read(&mut sealed.as_slice()).expect("a header"),
            summary: keys.map(summary),
        }
    }

    #[test]
    fn replacing_a_backup_is_rejected_only_if_keys_would_be_lost() {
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
        let old_data = StaleSnapshot {
            reason: "no leader".to_owned(),
            complete_until: Timestamp::parse_rfc3339("2026-12-20T23:00:00Z"),
        };
        let found =
            reason_not_to_replace(&backup(1, Some(1)), &backup(1, Some(9)), Some(&old_data));
        let expected = "the new snapshot may be older: saved by a single server without the others, and changes after \
            2026-12-20T23:00:00Z may be missing (no leader)";
        assert_eq!(found.as_deref(), Some(expected));
    }
}
