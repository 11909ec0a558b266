//! Bodies of the admin's routes for KV secrets, and the paths by which policies allow the KV API.
//! [`crate::transit::kv`] has the bodies of that API.

use std::fmt::Write as _;

use keswick_base::clock::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// Query that makes an import only compare the secret with the stored one, and change nothing.
pub const DRY_RUN: &str = "dry_run";

/// Start of the policy path of each [`SecretRight`].
pub const SECRET_RIGHTS_PATH: &str = "/v1/kv/";

/// An operation on secrets that a policy can allow.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SecretRight {
    /// Reading values and metadata.
    Read,
    /// Listing a folder.
    List,
    /// Adding a version.
    Write,
    /// Deleting, undeleting and destroying versions, and removing a secret.
    Delete,
}

impl SecretRight {
    /// All rights.
    pub const ALL: [Self; 4] = [Self::Read, Self::List, Self::Write, Self::Delete];

    /// Returns the path that policies and audit records see. `MOUNT/PATH` follows it.
    pub const fn path(self) -> &'static str {
        match self {
            Self::Read => "/v1/kv/read/",
            Self::List => "/v1/kv/list/",
            Self::Write => "/v1/kv/write/",
            Self::Delete => "/v1/kv/delete/",
        }
    }
}

/// What a listing contains.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ListingKind {
    /// The current secrets.
    Current,
    /// The removed secrets.
    Removed,
    /// The destroyed versions of current secrets that can still be restored.
    Destroyed,
}

impl ListingKind {
    /// Parses the value of the query parameter `kind`. Returns `None` for an unknown one.
    pub fn parse(text: &str) -> Option<Self> {
        [Self::Current, Self::Removed, Self::Destroyed]
            .into_iter()
            .find(|kind| kind.as_str() == text)
    }

    /// Returns the value of the query parameter `kind`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Current => "current",
            Self::Removed => "removed",
            Self::Destroyed => "destroyed",
        }
    }
}

/// Response body of `/v1/cluster/kv/list`: one page of secrets.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct SecretList {
    /// The secrets or versions. A page may be empty although another one follows.
    pub secrets: Vec<ListedSecret>,
    /// Value of the query parameter `continue_at` for the next page. Empty on the last page.
    pub continue_at: String,
    /// The setting `transit.kv_mount` of the responding node.
    pub mounts: Vec<String>,
}

/// A current or removed secret, or a destroyed version.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ListedSecret {
    /// `MOUNT/PATH` of the secret.
    pub path: String,
    /// Number of the highest version, or of the destroyed version.
    pub version: u32,
    /// `readable`, `deleted` or `destroyed` for that version, or `removed` for a removed secret.
    pub state: String,
    /// Time at which that version was written, in RFC 3339 format.
    pub written_at: String,
    /// ID of a removed secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Number of hours for which a removed secret or a destroyed version can still be restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub purge_in_hours: Option<u64>,
}

/// Request body of `/v1/cluster/kv/restore/` and `/v1/cluster/kv/purge/`. It has one of its fields.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct SecretTargetRequest {
    /// ID of a removed secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Number of a destroyed version of the current secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
}

/// Request body of `/v1/cluster/kv/import/`.
#[derive(Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct SecretImportRequest<'a> {
    /// All versions, starting with version 1.
    #[serde(borrow)]
    versions: Vec<SecretImportVersion<'a>>,
}

/// One version of an imported secret.
#[derive(Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
struct SecretImportVersion<'a> {
    /// Creation time in RFC 3339 format.
    created_at: String,
    /// The value, or `null` if the version is destroyed.
    #[serde(borrow)]
    #[cfg_attr(
        feature = "schemas",
        schemars(with = "Option<serde_json::Map<String, serde_json::Value>>")
    )]
    data: Option<&'a RawValue>,
}

/// The creation time of an imported version, and its JSON object unless it is destroyed.
pub type ImportedVersion<'a> = (Timestamp, Option<&'a str>);

impl<'a> SecretImportRequest<'a> {
    /// Returns the versions in `body`, or `None` if it is invalid.
    pub fn parse(body: &'a [u8]) -> Option<Vec<ImportedVersion<'a>>> {
        let request: Self = serde_json::from_slice(body).ok()?;
        request
            .versions
            .into_iter()
            .map(|version| {
                let time = Timestamp::parse_rfc3339(&version.created_at)?;
                let json = version.data.map(RawValue::get);
                let is_valid = json.is_none_or(|json| json.starts_with('{'));
                is_valid.then_some((time, json))
            })
            .collect()
    }

    /// Encodes a request. The buffer never grows, so no copy of a value is left behind.
    pub fn encode(versions: &[ImportedVersion<'_>]) -> Vec<u8> {
        // The constants leave space for the field names, the punctuation and the time.
        let version_bytes: usize = versions
            .iter()
            .map(|(_, json)| 80 + json.map_or(0, str::len))
            .sum();
        let mut text = String::with_capacity(16 + version_bytes);

        text.push_str(r#"{"versions":["#);
        for (index, (time, json)) in versions.iter().enumerate() {
            let comma = if index == 0 { "" } else { "," };
            let time = time.to_rfc3339();
            let json = json.unwrap_or("null");
            // Writing to a String cannot fail.
            let _ = write!(text, r#"{comma}{{"created_at":"{time}","data":{json}}}"#);
        }
        text.push_str("]}");

        text.into_bytes()
    }
}

/// Response body of `/v1/cluster/kv/import/`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct SecretImportResponse {
    /// Whether the cluster already had the secret, with the same versions.
    pub existed: bool,
}
