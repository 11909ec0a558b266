//! Facts about the data that a node had before it rejoined its cluster after a takeover
//! (`keswick_state_machine::Sites`).
//!
//! The members of the lost site may have keys that the cluster never received. When they rejoin,
//! their former data is saved as snapshots, which are compared with the cluster to show what a
//! merge would add.

use serde::{Deserialize, Serialize};

/// The data that a node had before it rejoined, and how it compares with the cluster's data.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct FormerData {
    /// Index of the last log entry that the comparisons include.
    pub applied: u64,
    /// Former data directories that have no snapshot, and so were not compared.
    pub unsaved: Vec<String>,
    /// The snapshots that `kes cluster site rejoin` has saved. During a takeover, also the newest
    /// scheduled one in a directory.
    pub snapshots: Vec<FormerSnapshot>,
    /// Whether the node has scheduled snapshots, but had not yet tried to list them when it made
    /// the comparisons.
    pub awaits_listing: bool,
}

/// The comparison of a snapshot of former data with the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct FormerSnapshot {
    /// Path of the file.
    pub file: String,
    /// Why the file could not be compared, or `None` if it was.
    pub error: Option<String>,
    /// Number of keys to which a merge of the file would add something.
    pub missing: usize,
    /// Number of keys that a merge could not add, because they conflict with keys of the cluster.
    pub conflicts: usize,
    /// Number of KV secrets that a merge leaves unreadable or with other values than in the file.
    pub differing_secrets: usize,
    /// Descriptions of the differences that a merge leaves as they are. A long list is truncated.
    pub differences: Vec<String>,
}
