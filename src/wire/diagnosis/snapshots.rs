//! What a node knows about the scheduled snapshots of its cluster.

use std::fmt;

use serde::{Deserialize, Serialize};

/// State of the scheduled snapshots, as one node sees it. Times are Unix times on that node's
/// clock.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ScheduledSnapshots {
    /// Value of `cluster.snapshots.interval`, in seconds.
    pub interval: u64,
    /// Time of the newest snapshot file that any responding member has, or `None` if there is none.
    pub latest: Option<i64>,
    /// Time at which the node began to follow the schedule.
    pub since: i64,
    /// Value of `cluster.snapshots.directory`, or the URL of the folder in the bucket.
    pub directory: String,
    /// Why the node's last attempt failed, or `None` if it succeeded.
    pub error: Option<String>,
    /// Why an older file could not be checked or removed, if that has happened.
    pub cleanup_error: Option<String>,
    /// Whether the listing has failed or is known to be incomplete.
    pub files_are_unknown: bool,
    /// ID of the cluster whose files are listed. It lags behind a restore for a moment. `None` if
    /// the node runs a release that doesn't report it.
    pub cluster_id: Option<String>,
    /// Number of files in the directory that have keys which the cluster lacked.
    pub files_with_lost_keys: usize,
    /// Number of files that are kept because they can't be compared with the cluster.
    pub unverified_files: usize,
    /// Total size of those files.
    pub unverified_bytes: u64,
    /// The cluster's files in the directory, newest first. A long list is truncated.
    pub files: Vec<SnapshotFile>,
    /// Number of entries that were truncated from `files`.
    pub more_files: usize,
    /// Set if the object store encrypts the latest snapshot with a key that may come from this
    /// cluster.
    pub bucket_encryption: Option<BucketEncryption>,
    /// Path of the latest snapshot of another cluster with the same root key, if this cluster lacks
    /// its content.
    pub predecessor: Option<String>,
}

/// The key with which an object store encrypts a snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct BucketEncryption {
    /// Name of the key if this cluster has it. Without a name, the origin of the key is unknown.
    pub key: Option<String>,
}

impl fmt::Display for BucketEncryption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.key {
            Some(key) => write!(
                f,
                "the object store encrypts snapshots with '{key}', which is a key of this cluster: \
                 they can't be read after the cluster is lost"
            ),
            None => f.write_str(
                "the object store encrypts snapshots: if it gets its keys from this cluster, they \
                 can't be read after the cluster is lost",
            ),
        }
    }
}

/// What is known about a stored snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum SnapshotState {
    /// The snapshot was read back after it was written.
    #[default]
    Verified,
    /// The snapshot has not been read back, or the node has failed to read it.
    NotReadBack,
    /// The snapshot has keys or settings that the cluster has lost.
    LostKeys,
    /// The snapshot can't be compared with the cluster.
    Unverified,
}

impl SnapshotState {
    /// Returns the name of the state, as in JSON and in the names of files and markers.
    pub fn name(self) -> &'static str {
        match self {
            Self::Verified => "verified",
            Self::NotReadBack => "not-read-back",
            Self::LostKeys => "lost-keys",
            Self::Unverified => "unverified",
        }
    }

    /// Returns whether a node never removes a snapshot in this state.
    pub fn is_kept(self) -> bool {
        matches!(self, Self::LostKeys | Self::Unverified)
    }
}

/// A file in the directory or bucket of the scheduled snapshots.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct SnapshotFile {
    /// Name of the file. In a directory, it ends with `.lost-keys` or `.unverified` if the node
    /// never removes the file.
    pub name: String,
    /// Unix time in the name of the file.
    pub time: i64,
    /// Size of the file.
    pub bytes: u64,
    /// Whether the file counts as a backup, or is kept for another reason.
    pub state: SnapshotState,
}

impl ScheduledSnapshots {
    /// Returns the seconds since the latest file was written, or since the schedule began if there
    /// is no file.
    pub fn age(&self, now: i64) -> u64 {
        let start = self.latest.unwrap_or(self.since);
        u64::try_from(now.saturating_sub(start)).unwrap_or(0)
    }
}
