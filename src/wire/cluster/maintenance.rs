//! Response bodies of the routes that unseal a node, erase deleted keys, rotate the root key and
//! raise the feature level.

use serde::{Deserialize, Serialize};

use crate::status::reader;

/// Response body of `/v1/cluster/unseal`, which accepts a key share as text. The node has recovered
/// the root key once `shares` equals `required`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct KeyShareStatus {
    /// ID of the root key that the share belongs to.
    pub root_key: String,
    /// Number of shares submitted to this node for this root key.
    pub shares: u64,
    /// Number of shares needed to recover the root key.
    pub required: u64,
    /// Whether this share had already been submitted.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub repeated: bool,
}

/// Response body of `/v1/cluster/erase`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ErasureSummary {
    /// Names of the members that have not finished yet.
    pub pending: Vec<String>,
    /// Number of key names that have a removed key or version which can still be restored, and
    /// which is therefore not erased.
    pub kept_count: usize,
    /// The first 20 of those names.
    pub kept: Vec<String>,
}

/// Response body of `/v1/cluster/root-key/rotate`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RotationSummary {
    /// Sequence number of the new root key.
    pub epoch: u32,
    /// ID of the new root key, in hex.
    pub key_id: String,
    /// Number of records that were re-encrypted.
    pub resealed: u64,
}

/// Response body of `/v1/cluster/upgrade`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct UpgradeSummary {
    /// Feature level that is now in effect.
    pub level: u64,
}

reader!(parse_erasure_summary -> ErasureSummary, "/v1/cluster/erase");
reader!(parse_upgrade_summary -> UpgradeSummary, "/v1/cluster/upgrade");
reader!(parse_key_share_status -> KeyShareStatus, "/v1/cluster/unseal");
reader!(parse_rotation_summary -> RotationSummary, "/v1/cluster/root-key/rotate");
