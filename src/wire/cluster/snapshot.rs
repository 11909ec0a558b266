//! Response bodies and limits of the routes that save, inspect, restore and merge
//! (`keswick_state_machine::MergedKey`) snapshot files.
//!
//! In the [`MergeSummary`] of a merge:
//!
//! * `missing` lists keys of the file that the cluster lacks.
//! * `lost` is set if the file has keys or versions in use that the cluster lacks, and the cluster
//!   is sure that they were never deleted.
//! * `needed` says whether the file must be kept.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::status::reader;

/// Content type of the response of `/v1/cluster/snapshot`.
pub const SNAPSHOT_CONTENT_TYPE: &str = "application/octet-stream";

/// Maximum chunk size when uploading a snapshot file to `/v1/cluster/restore/data/`.
pub const RESTORE_CHUNK_BYTES_MAX: usize = 512 << 10;

/// Response body of `/v1/cluster/restore/begin`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RestoreBeginResponse {
    /// ID that identifies this restore in later requests.
    pub id: String,
}

/// Response body of `/v1/cluster/restore/commit/`. Summarizes the restored data.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RestoreSummary {
    /// Number of keys.
    pub keys: u64,
    /// Number of policies.
    pub policies: u64,
    /// Number of identities.
    pub identities: u64,
}

/// Response body of `/v1/cluster/merge/compare/` and `/v1/cluster/merge/commit/`. Compares a
/// snapshot file's keys with the cluster's.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MergeSummary {
    /// Keys in the snapshot file that were missing from the cluster.
    pub missing: TruncatedKeyList,
    /// Keys that stay deleted, because the key or one of its versions was deleted in the cluster.
    pub deleted: TruncatedKeyList,
    /// Keys that can't be fully merged, for example because the cluster has a different key with
    /// the same name.
    pub conflicts: TruncatedKeyList,
    /// Number of keys that both the snapshot file and the cluster have.
    pub same: u64,
    /// Deleted but restorable keys in the snapshot file that were missing from the cluster.
    pub removed: TruncatedKeyList,
    /// The reasons for the conflicts.
    pub reasons: Vec<String>,
}

/// A count of keys, with a truncated list of their names.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct TruncatedKeyList {
    /// Total number of keys.
    pub count: u64,
    /// The first 10 000 names.
    pub names: Vec<String>,
}

impl TruncatedKeyList {
    /// Returns whether the count is 0.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Counts `names` and keeps the first `MERGED_NAMES_MAX`.
    pub fn of(names: &BTreeSet<String>) -> Self {
        Self {
            count: names.len() as u64,
            names: names.iter().take(MERGED_NAMES_MAX).cloned().collect(),
        }
    }
}

/// Maximum number of key names per category in a [`MergeSummary`].
const MERGED_NAMES_MAX: usize = 10_000;

/// Response body of `/v1/cluster/snapshot/inspect`. Summarizes a snapshot file.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct SnapshotSummary {
    /// ID of the cluster that the snapshot file was saved from, in hex.
    pub cluster_id: String,
    /// ID of the root key that decrypts the snapshot file, in hex.
    pub root_key_id: String,
    /// Number of keys.
    pub keys: u64,
    /// Number of policies.
    pub policies: u64,
    /// Number of identities.
    pub identities: u64,
    /// Whether the snapshot file comes from this cluster and the cluster keeps its keys in an
    /// external keystore.
    pub keys_elsewhere: bool,
    /// Reason why restoring the snapshot file may fail; omitted if none is known.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub problem: String,
}

reader!(parse_restore_begun -> RestoreBeginResponse, "/v1/cluster/restore/begin");
reader!(parse_restore_summary -> RestoreSummary, "/v1/cluster/restore/commit/");
reader!(parse_merge_summary -> MergeSummary, "/v1/cluster/merge/commit/");
reader!(parse_snapshot_summary -> SnapshotSummary, "/v1/cluster/snapshot/inspect");
