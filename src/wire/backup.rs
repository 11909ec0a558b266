//! Bodies of `/v1/cluster/backup/`, with which `kes backup` copies scheduled snapshots.
//!
//! Among the things that a snapshot lacks, and that are therefore lost in a restore, are:
//!
//! * The named admins (`keswick_state_machine::AdminRecord`).
//! * The essential marks (`keswick_state_machine::EssentialMark`). The keys themselves are in the
//!   snapshot.
//!
//! `kes backup` records their names ([`UnsavedNames`]), so that an operator can add them again. It
//! also records the IDs of the nodes. If a list of names becomes empty, those IDs show whether a
//! restore has replaced the cluster, or an operator has emptied the list on purpose.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::diagnosis::SnapshotFile;
use crate::status::reader;

/// Response body of `/v1/cluster/backup/list`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct BackupListing {
    /// ID of the cluster. Empty if the node has no cluster yet.
    pub cluster_id: String,
    /// Why the node doesn't know the current state of the cluster. Empty if it has a quorum.
    pub problem: String,
    /// Whether the cluster has never stored anything, and therefore writes no snapshots.
    pub is_unused: bool,
    /// Whether keys are in an external keystore, which snapshots don't include.
    pub keys_elsewhere: bool,
    /// Names of the things that snapshots don't include, or `None` if there is a `problem`.
    pub names: Option<UnsavedNames>,
    /// Digest of each setting that should be the same on all members.
    pub settings: BTreeMap<String, String>,
    /// The files of each member. The node that responds comes first.
    pub members: Vec<MemberSnapshots>,
}

/// Names of the things that snapshots don't include, so that a restore doesn't bring them back.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct UnsavedNames {
    /// Names of the named admins, sorted.
    pub admins: Vec<String>,
    /// Names of the essential keys, sorted.
    pub essential_keys: Vec<String>,
    /// IDs of the members' data directories. A restored cluster has none of the former ones.
    pub node_ids: Vec<String>,
}

/// The scheduled snapshots in the directory or bucket of one member.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MemberSnapshots {
    /// Name of the member.
    pub name: String,
    /// Whether the member is known to lack the setting `cluster.snapshots`.
    pub has_no_schedule: bool,
    /// Why the member's files are unknown, or why it fails to write new ones. Otherwise empty.
    pub error: String,
    /// The files that were verified by reading them back, newest first.
    pub files: Vec<SnapshotFile>,
    /// How complete the member's newest file is. `None` if that is unknown, or without a quorum.
    pub confirmation: Option<SnapshotConfirmation>,
    /// What the member has found in its present and recent files, oldest finding first.
    pub contents: Vec<SnapshotContent>,
    /// Size of the file system with the member's data directory, or 0 if it is unknown.
    pub disk_bytes: u64,
    /// Space that a job must leave free on that file system.
    pub reserved_bytes: u64,
}

impl MemberSnapshots {
    /// Returns the digest of the content of the unmarked file `name`, if the member knows it.
    pub fn digest_of(&self, name: &str) -> Option<&str> {
        let content = self.contents.iter().find(|content| content.file == name);
        content.map(|content| &*content.digest)
    }
}

/// What a member has found in a snapshot file.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct SnapshotContent {
    /// Name of the file, without a mark.
    pub file: String,
    /// Digest of everything that a restore loads, and of the location of the keys.
    pub digest: String,
    /// Unix time of a later file that differs, and lacks only keys that were deleted on purpose.
    pub superseded_at: Option<i64>,
}

/// States that a restore of a file yields what the cluster had at a recent time.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct SnapshotConfirmation {
    /// Name of the file.
    pub file: String,
    /// Size of the file.
    pub bytes: u64,
    /// Seconds since the file was last known to be complete, rounded up. 0 if it lacks nothing.
    pub lag: u64,
    /// Highest `lag` while snapshots are written as usual: 180, or more in a large cluster.
    pub lag_max: u64,
}

reader!(parse_backup_listing -> BackupListing, "/v1/cluster/backup/list");
