//! Bodies and queries for keys that are imported from Vault or OpenBao, called "the source".
//!
//! To import a key, a client finds the source's transit engines ([`parse_mounts`]), and sends the
//! source's backup of the key to `/v1/key/import/` ([`BackupRequest`]). The description of the key
//! then shows its [`VaultOrigin`].
//!
//! Using an imported key needs details that the bodies of the KES API have no fields for. Edge
//! servers and the command line send them as a [`TransitQuery`].

use std::fmt;

use keswick_base::secret::SecretString;
use keswick_base::text::json_object::{self as object, Members, is_field};
use serde::de::MapAccess;
use serde::{Deserialize, Serialize};

use super::weak;
use crate::request::InvalidBody;

/// Returns the transit mounts in a response of `sys/mounts`, without their final slashes.
///
/// # Errors
///
/// [`serde_json::Error`] if the response has another form.
pub fn parse_mounts(body: &[u8]) -> Result<Vec<String>, serde_json::Error> {
    #[derive(Deserialize)]
    struct Mounts {
        data: std::collections::BTreeMap<String, serde_json::Value>,
    }

    let mounts: Mounts = serde_json::from_slice(body)?;
    Ok(mounts
        .data
        .iter()
        .filter(|(_, engine)| engine["type"] == "transit")
        .map(|(mount, _)| mount.trim_end_matches('/').to_owned())
        .collect())
}

/// Query of `/v1/key/import/` for a [`BackupRequest`] that imports the key.
pub const IMPORT_BACKUP_QUERY: &str = "vault=import";

/// Query of `/v1/key/import/` for a [`BackupRequest`] that only compares the backup with the
/// existing key.
pub const COMPARE_BACKUP_QUERY: &str = "vault=compare";

/// Like [`COMPARE_BACKUP_QUERY`], for a signing key. Older servers reject it, because they could
/// not import the key.
pub const COMPARE_SIGNING_BACKUP_QUERY: &str = "vault=compare-signing";

/// Request body with the backup of a transit key.
#[derive(Default)]
pub struct BackupRequest {
    /// The backup, in base64.
    pub backup: Option<SecretString>,
    /// Whether a key with convergent encryption may be imported.
    pub allow_convergent: bool,
    /// Whether an RSA key may be imported, although it won't decrypt.
    pub allow_sign_only: bool,
    /// Whether the source protects the key from deletion. Used only in a comparison without a
    /// backup.
    pub is_protected: bool,
    /// Whether the source has versions that it no longer decrypts with. Used only in a comparison
    /// without a backup.
    pub has_retired_versions: bool,
}

impl BackupRequest {
    /// Parses a request body.
    ///
    /// # Errors
    ///
    /// [`InvalidBody`] if the body is not a JSON object, or a field has the wrong type.
    pub fn parse(body: &[u8]) -> Result<Self, InvalidBody> {
        object::parse(body).map_err(|_| InvalidBody)
    }

    /// Encodes the request body. The caller must wipe it.
    pub fn encode(&self) -> Vec<u8> {
        let start = format!(
            r#"{{"allow_convergent":{},"allow_sign_only":{}"#,
            self.allow_convergent, self.allow_sign_only
        );

        match &self.backup {
            // `concat` allocates once, so no reallocation leaves a copy of the backup behind.
            Some(backup) => [&start, r#","backup":""#, backup.expose(), r#""}"#]
                .concat()
                .into_bytes(),
            None => format!(
                r#"{start},"protected":{},"retired_versions":{}}}"#,
                self.is_protected, self.has_retired_versions
            )
            .into_bytes(),
        }
    }
}

impl<'de> Members<'de> for BackupRequest {
    fn read<A: MapAccess<'de>>(&mut self, name: &[u8], map: &mut A) -> Result<bool, A::Error> {
        if is_field(name, "backup") {
            self.backup = Some(SecretString::new(object::text(map)?));
        } else if is_field(name, "allow_convergent") {
            self.allow_convergent = read_flag(map)?;
        } else if is_field(name, "allow_sign_only") {
            self.allow_sign_only = read_flag(map)?;
        } else if is_field(name, "protected") {
            self.is_protected = read_flag(map)?;
        } else if is_field(name, "retired_versions") {
            self.has_retired_versions = read_flag(map)?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }
}

/// Reads the next value of `map` as a boolean. An invalid value counts as `false`.
fn read_flag<'de, A: MapAccess<'de>>(map: &mut A) -> Result<bool, A::Error> {
    Ok(weak::boolean(&map.next_value()?).unwrap_or(false))
}

/// The parts of a transit request that the body of the equivalent KES request lacks. Only keys from
/// Vault need them.
///
/// They are sent as the query `transit=VERSION,CONTEXT_BYTES`, which MinIO KES and older releases
/// ignore.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct TransitQuery {
    /// The version in the prefix of the ciphertext, or the requested version of an HMAC. 0 if the
    /// request names none.
    pub version: u32,
    /// Length of the transit field `context`. The KES request combines `context` and
    /// `associated_data` into one field, and the server needs this length to separate them.
    pub context_bytes: u32,
}

impl TransitQuery {
    /// Parses a query string. Returns `None` for any other query.
    pub fn parse(query: &str) -> Option<Self> {
        let (version, context_bytes) = query.strip_prefix("transit=")?.split_once(',')?;
        Some(Self {
            version: version.parse().ok()?,
            context_bytes: context_bytes.parse().ok()?,
        })
    }
}

impl fmt::Display for TransitQuery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "transit={},{}", self.version, self.context_bytes)
    }
}

/// Response header with the version of an HMAC that was requested with a [`TransitQuery`]. It is 0
/// if the requested version gives no HMACs.
pub const HMAC_VERSION_HEADER: &str = "kes-hmac-version";

/// Header with the hash function of an HMAC that is requested with a [`TransitQuery`], unless that
/// is SHA-256. The response repeats it, because older releases ignore it.
pub const HMAC_HASH_HEADER: &str = "kes-hmac-hash";

/// Origin of a key that was imported from Vault or OpenBao.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct VaultOrigin {
    /// Key type at the source, such as `aes256-gcm96`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Whether the transit API requires a `context`. If false, that API ignores it.
    pub derived: bool,
    /// Number of the newest imported version.
    pub last_version: u32,
}
