//! Facts about the root keys and join secrets of a node. Secrets appear only as their IDs.
//! `keswick_crypto::at_rest` explains both kinds of secret, and
//! `keswick_storage::OldRecordLocation` explains old records.

use serde::{Deserialize, Serialize};

/// Keyword in a list of join secrets that makes the root keys count as join secrets. Reports show
/// the keyword instead of an ID.
pub const ROOT_KEY_AS_JOIN_SECRET: &str = "root-key";

/// Remedies for a configured unseal service that has not wrapped the root key.
pub const WRAP_OR_REMOVE_SERVICE: &str = "wrap the key again with 'kes cluster root-key wrap', or \
                                          remove a retired service from `cluster.root_key.unseal`; \
                                          see 'Wrap the key again' in deploy/auto-unseal.md";

/// The root keys and join secrets of a running node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct SecretFacts {
    /// ID of the root key that encrypts new records.
    pub active_root_key: String,
    /// Whether a rotation of the root key has begun and not ended.
    pub rotation_is_unfinished: bool,
    /// Whether this node is running a rotation now.
    pub runs_rotation: bool,
    /// Whether this node has yet to erase records with a former root key, or of purged keys.
    pub has_old_records: bool,
    /// Hours within which the members begin to erase deleted and expired keys from their disks.
    pub erasure_in_hours: Option<u8>,
    /// The root keys that the node has loaded.
    pub root_keys: LoadedSecrets,
    /// The join secrets that the node has loaded.
    pub join_secrets: LoadedSecrets,
}

/// The secrets of one kind that a node has loaded.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct LoadedSecrets {
    /// IDs of the secrets, in their configured order.
    pub loaded: Vec<String>,
    /// IDs of secrets that the node knows to have been replaced.
    pub former: Vec<String>,
}

/// The secrets that a restart would read.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ConfiguredSecrets {
    /// IDs of the root keys, in their configured order.
    pub root_keys: Vec<String>,
    /// IDs of the join secrets, in their configured order.
    pub join_secrets: Vec<String>,
    /// Message that names the unseal services which have not wrapped the active root key, if there
    /// are any.
    pub unable_services: Option<String>,
    /// Message that names the services which have wrapped that key and are not configured, if there
    /// are any.
    pub unconfigured_services: Option<String>,
    /// Message about a root key that is listed on several lines, if there is one.
    pub repetition: Option<String>,
    /// How each root key is protected, in the configured order. Empty if the release doesn't report
    /// it.
    pub protections: Vec<String>,
    /// Message about a file with the plain text of a protected root key, if there is one.
    pub plain_copy: Option<String>,
}
