//! Response body of `/v1/reload`, a route that MinIO KES doesn't have.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::status::reader;

/// HTTP status of a [`ReloadReport`] whose result is not [`ReloadResult::Applied`].
pub const NOT_APPLIED_STATUS: u16 = 409;

/// How much of its configuration a server has applied in a reload.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub enum ReloadResult {
    /// All settings are in effect.
    Applied,
    /// The policies and the TLS files are in effect, but the keystore has failed, or a setting
    /// needs a restart.
    Partial,
    /// The server keeps its former settings.
    #[default]
    #[serde(other)]
    Failed,
}

/// Outcome of a reload on one server.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ReloadReport {
    /// How much of the configuration is in effect.
    pub result: ReloadResult,
    /// Why the files were not applied completely. Empty if they were.
    pub message: String,
    /// One message for each changed setting that takes effect only after a restart.
    pub needs_restart: Vec<String>,
    /// Warnings about the configuration.
    pub warnings: Vec<String>,
    /// Host name of the server's machine or container. Empty if unknown.
    pub host: String,
    /// Value of `cluster.name`. Empty for a single server.
    pub node: String,
    /// Node ID in hex. Empty for a single server, and for a node that is still starting.
    pub node_id: String,
    /// Names of the cluster's members, by node ID. Each member needs its own request.
    pub members: BTreeMap<String, String>,
    /// Values in effect of the settings that should be the same on all members.
    pub settings: BTreeMap<String, String>,
}

impl ReloadReport {
    /// Returns the report of a server that has applied nothing, with the reason `message`.
    pub fn failed(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            ..Self::default()
        }
    }
}

reader!(parse_reload_report -> ReloadReport, "/v1/reload");
