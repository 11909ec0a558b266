//! Request and response bodies of the routes that describe, list and manage keys.
//! `keswick_state_machine::RemovedStage` explains added keys and their parts, and
//! `keswick_keystore::kes::KesStore` explains edge servers and central servers.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};

use crate::lenient::{or_default, zero_time};
use crate::signing::VersionPublicKey;
use crate::status::reader;
use crate::transit::VaultOrigin;

/// Response body of `/v1/key/describe/`. The fields from `versions` on are only present if the
/// request has the query `versions`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct KeyDescription {
    /// Name of the key.
    #[serde(default)]
    pub name: String,
    /// Key ID, which only MinIO KES servers from before 2023-10 send.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub id: String,
    /// `AES256` or `ChaCha20`, or the type of a signing key, such as `ecdsa-p256`.
    #[serde(
        default = "default_algorithm",
        deserialize_with = "deserialize_algorithm"
    )]
    pub algorithm: String,
    /// Creation time in RFC 3339 format; `0001-01-01T00:00:00Z` if unknown.
    #[serde(default = "zero_time")]
    pub created_at: String,
    /// Identity of the creator; omitted if unknown.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub created_by: String,
    /// All versions of a rotated key, including the first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub versions: Vec<KeyVersionDescription>,
    /// `disabled` if the key is disabled, otherwise omitted.
    #[serde(default, skip_serializing_if = "KeyState::is_enabled")]
    #[cfg_attr(feature = "schemas", schemars(with = "String"))]
    pub state: KeyState,
    /// Hours between two scheduled rotations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rotate_every_hours: Option<u32>,
    /// Hours until the next scheduled rotation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rotate_in_hours: Option<u64>,
    /// Last use of the key, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_use: Option<KeyLastUse>,
    /// Time from which `last_use` includes all uses, in RFC 3339 format; omitted if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uses_recorded_since: Option<String>,
    /// Whole hours from that time until now, by the server's clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uses_recorded_hours: Option<u32>,
    /// Free text that describes the key.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// Tag values by tag name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, String>,
    /// Aliases in the AWS KMS API, without the prefix `alias/`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub aliases: BTreeSet<String>,
    /// Whether requests to delete the key are rejected.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deletion_protected: bool,
    /// Present for an encryption key that was imported from Vault or OpenBao.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub imported: Option<VaultOrigin>,
    /// The public keys of the enabled versions of a signing key, in ascending order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub public_keys: Vec<VersionPublicKey>,
}

impl KeyDescription {
    /// Returns the version with which the key encrypts or signs. Returns `None` if the description
    /// lists no versions, because the key was never rotated.
    pub fn current_version(&self) -> Option<&KeyVersionDescription> {
        self.versions
            .iter()
            .filter(|version| version.state != KeyState::Added)
            .max_by_key(|version| version.version)
    }
}

/// State of a key, or of one of its versions. A whole key is only enabled or disabled.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum KeyState {
    /// The key or version is usable. In JSON, this state is omitted or an empty string.
    #[default]
    Enabled,
    /// The version belongs to a removed key that was added to this key.
    Added,
    /// Requests for the key or version are rejected until it is enabled.
    Disabled,
    /// The version can still be restored.
    Removed,
    /// The version was purged.
    Erased,
    /// A state of a later release, with its name.
    Unknown(String),
}

impl KeyState {
    /// Returns whether this is [`Self::Enabled`].
    pub fn is_enabled(&self) -> bool {
        *self == Self::Enabled
    }

    /// Returns the word for this state in messages and tables.
    pub fn name(&self) -> &str {
        match self {
            Self::Enabled => "enabled",
            Self::Added => "added",
            Self::Disabled => "disabled",
            Self::Removed => "removed",
            Self::Erased => "erased",
            Self::Unknown(name) => name,
        }
    }
}

impl From<String> for KeyState {
    fn from(text: String) -> Self {
        match text.as_str() {
            "" => Self::Enabled,
            "added" => Self::Added,
            "disabled" => Self::Disabled,
            "removed" => Self::Removed,
            "erased" => Self::Erased,
            _ => Self::Unknown(text),
        }
    }
}

impl From<KeyState> for String {
    fn from(state: KeyState) -> Self {
        match state {
            KeyState::Enabled => Self::new(),
            state => state.name().to_owned(),
        }
    }
}

/// Request body of `/v1/key/edit/`. An omitted field changes nothing.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct KeyEditRequest {
    /// New description.
    pub description: Option<String>,
    /// Tags to add or replace.
    pub tags: BTreeMap<String, String>,
    /// Names of the tags to remove.
    pub remove_tags: Vec<String>,
    /// Whether the key may be deleted.
    pub deletion_allowed: Option<bool>,
}

/// Last use of a key or a key version.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct KeyLastUse {
    /// Start of the hour of the last use, in RFC 3339 format.
    pub at: String,
    /// Operations performed in that hour: `encrypt`, `decrypt`, `generate`, `hmac`, `rewrap`,
    /// `sign`, `verify`.
    #[serde(default)]
    pub operations: Vec<String>,
}

/// Query string that asks the server to include key versions in the description.
pub const WITH_VERSIONS: &str = "?versions";

/// Query with which an edge server asks for an [`AliasResolution`] instead of the description of a
/// key.
pub const ALIAS_QUERY: &str = "alias";

/// Like [`ALIAS_QUERY`], but the result must include every acknowledged change of the alias.
pub const CONFIRMED_ALIAS_QUERY: &str = "alias=confirmed";

/// Response to [`ALIAS_QUERY`].
#[derive(Serialize, Deserialize)]
pub struct AliasResolution {
    /// Name of the key that the alias refers to, or empty if it refers to no key. `None` if the
    /// server doesn't know the query, and has described a key instead.
    pub alias_of: Option<String>,
}

/// Request header with which an edge server asks its central server to accept all key names with
/// dots. Without it, the KES API rejects such a name as invalid, unless the key exists.
pub const DOTTED_NAMES_HEADER: &str = "kes-dotted-names";

/// One key version in a [`KeyDescription`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct KeyVersionDescription {
    /// Version number, starting at 1.
    pub version: u32,
    /// `AES256`, `ChaCha20` or the type of a signing key; omitted if the version is erased.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub algorithm: String,
    /// Creation time in RFC 3339 format; `0001-01-01T00:00:00Z` if unknown.
    #[serde(default = "zero_time")]
    pub created_at: String,
    /// Identity of the version's creator; omitted if unknown.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub created_by: String,
    /// `added`, `disabled`, `removed` or `erased`; omitted if the version is usable.
    #[serde(default, skip_serializing_if = "KeyState::is_enabled")]
    #[cfg_attr(feature = "schemas", schemars(with = "String"))]
    pub state: KeyState,
    /// Hours left to restore a removed version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub purge_in_hours: Option<u64>,
    /// Last use of the version, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_use: Option<KeyLastUse>,
}

/// Request body of `/v1/key/schedule/`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct RotationScheduleRequest {
    /// Hours between two rotations. 0 cancels the schedule.
    pub every_hours: u32,
}

/// Request body of `/v1/key/disable/`, `/v1/key/enable/` and `/v1/key/remove/`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct KeyVersionChangeRequest {
    /// Version to change, or `None` for the whole key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
}

/// Request body of `/v1/key/restore/` and `/v1/key/purge/`. Selects a removed version or a removed
/// key.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct RestoreOrPurgeRequest {
    /// Number of the removed version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
    /// ID of the removed key, as listed by `/v1/key/deleted/`. Together with `version`, it selects
    /// a version of a removed key that is part of the current key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// New name under which to restore the key.
    #[serde(default, rename = "as", skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// Whether to make the removed key part of the current key with the same name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub add: bool,
    /// Whether to compute HMACs with the removed key once it is part of the current key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hmac: bool,
    /// Whether to purge the key even if a cluster member has not confirmed its removal. Any data
    /// that this member still encrypts with the key becomes unrecoverable.
    #[serde(
        default,
        deserialize_with = "or_default",
        skip_serializing_if = "std::ops::Not::not"
    )]
    pub skip_member_check: bool,
}

/// Response body of `/v1/key/delete/` if there is a warning. Otherwise the body is empty.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct KeyDeletionResponse {
    /// Explains that an external keystore keeps the deleted key.
    pub warning: String,
}

impl KeyDeletionResponse {
    /// Returns the warning in a response `body`, or an empty text.
    pub fn warning_in(body: &[u8]) -> String {
        serde_json::from_slice::<Self>(body)
            .unwrap_or_default()
            .warning
    }
}

/// Response body of `/v1/key/purge/`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct KeyPurgeResponse {
    /// Names of the nodes whose disks may still have traces of the purged key.
    #[serde(default)]
    pub pending: Vec<String>,
}

/// Response body of `/v1/key/deleted/`: one page of removed keys.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct DeletedKeyList {
    /// Removed keys, sorted by name.
    #[serde(default)]
    pub keys: Vec<DeletedKeyDescription>,
    /// Hours for which a key that is removed now can be restored; 0 if its removal would be final.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_hours: Option<u32>,
    /// Pattern that requests the next page; omitted on the last page.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub continue_at: String,
}

/// One removed key in a [`DeletedKeyList`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct DeletedKeyDescription {
    /// Name of the key.
    pub name: String,
    /// ID that distinguishes the key from others that had the same name.
    pub id: String,
    /// Time of the deletion in RFC 3339 format.
    pub deleted_at: String,
    /// Hours left to restore the key. Omitted if it has become part of the current key with the
    /// same name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub purge_in_hours: Option<u64>,
    /// The disabled and removed versions of a key that has become part of the current key.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub restorable_versions: Vec<RestorableVersion>,
}

/// A disabled or removed version in a [`DeletedKeyDescription`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct RestorableVersion {
    /// Version number.
    pub version: u32,
    /// Hours left to restore the version. Omitted if it is only disabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub purge_in_hours: Option<u64>,
}

/// Response body of `/v1/key/rotate/`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct KeyRotationResponse {
    /// Number of the new version.
    pub version: u32,
}

/// Response body of `/v1/key/list/`: one page of key names.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct KeyList {
    /// Key names, sorted bytewise.
    #[serde(default)]
    pub names: Vec<String>,
    /// Pattern that requests the next page; omitted on the last page.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub continue_at: String,
}

reader!(parse_key_description -> KeyDescription, "/v1/key/describe/");
reader!(parse_key_list -> KeyList, "/v1/key/list/");
reader!(parse_key_rotation -> KeyRotationResponse, "/v1/key/rotate/");
reader!(parse_key_purge -> KeyPurgeResponse, "/v1/key/purge/");
reader!(parse_deleted_keys -> DeletedKeyList, "/v1/key/deleted/");

fn default_algorithm() -> String {
    "AES256".to_owned()
}

/// Reads the name of a cipher, and converts older spellings to the current ones.
fn deserialize_algorithm<'de, D: Deserializer<'de>>(value: D) -> Result<String, D::Error> {
    let name: String = or_default(value)?;
    match name.as_str() {
        "" => Err(D::Error::custom("kes: invalid key algorithm ''")),
        "AES256-GCM_SHA256" => Ok(default_algorithm()),
        "XCHACHA20-POLY1305" => Ok("ChaCha20".to_owned()),
        _ => Ok(name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::go_json::to_go_json;

    #[test]
    fn each_state_keeps_its_text_even_if_it_is_unknown() {
        for text in ["", "added", "disabled", "removed", "erased", "frozen"] {
            let state: KeyState = serde_json::from_value(text.into()).expect("a state");
            assert_eq!(state.is_enabled(), text.is_empty());
            assert_eq!(matches!(state, KeyState::Unknown(_)), text == "frozen");
            assert_eq!(serde_json::to_value(state).expect("JSON"), text);
        }
    }

    #[test]
    fn a_description_is_written_as_documented() {
        let mut key = KeyDescription {
            name: "my-key".to_owned(),
            id: String::new(),
            algorithm: "AES256".to_owned(),
            created_at: "2026-11-22T01:07:05.984083583Z".to_owned(),
            created_by: "3ecf".to_owned(),
            ..KeyDescription::default()
        };

        let expected = b"{\"name\":\"my-key\",\"algorithm\":\"AES256\",\"created_at\":\"2026-11-22T01:07:05.984083583Z\",\"created_by\":\"3ecf\"}\n";
        assert_eq!(to_go_json(&key), expected);
        assert_eq!(parse_key_description(expected).expect("JSON"), key);

        key.created_by.clear();
        assert!(!to_go_json(&key).ends_with(b"\"created_by\":\"\"}\n"));

        key.versions.push(KeyVersionDescription {
            version: 2,
            algorithm: "ChaCha20".to_owned(),
            created_at: "2026-11-23T01:07:05Z".to_owned(),
            created_by: String::new(),
            state: KeyState::Enabled,
            purge_in_hours: None,
            last_use: None,
        });
        let json = to_go_json(&key);
        let expected = b",\"versions\":[{\"version\":2,\"algorithm\":\"ChaCha20\",\"created_at\":\"2026-11-23T01:07:05Z\"}]}\n";
        assert!(json.ends_with(expected));
        assert_eq!(parse_key_description(&json).expect("JSON"), key);
    }

    #[test]
    fn algorithms_have_two_spellings_and_a_default() {
        let algorithm_of =
            |body: &str| Some(parse_key_description(body.as_bytes()).ok()?.algorithm);
        for (body, expected) in [
            (r#"{"algorithm":"AES256-GCM_SHA256"}"#, Some("AES256")),
            (r#"{"algorithm":"XCHACHA20-POLY1305"}"#, Some("ChaCha20")),
            (r#"{"algorithm":"ChaCha20"}"#, Some("ChaCha20")),
            (r#"{}"#, Some("AES256")),
            (r#"{"algorithm":""}"#, None),
        ] {
            assert_eq!(algorithm_of(body).as_deref(), expected, "{body}");
        }
    }

    #[test]
    fn a_missing_time_is_the_zero_time() {
        let key = parse_key_description(b"{}").expect("JSON");
        assert_eq!(key.created_at, "0001-01-01T00:00:00Z");
    }

    #[test]
    fn the_last_page_has_no_continuation() {
        let mut list = KeyList {
            names: vec!["a".to_owned(), "b".to_owned()],
            continue_at: String::new(),
        };
        assert_eq!(to_go_json(&list), b"{\"names\":[\"a\",\"b\"]}\n");
        list.continue_at.push_str("my*c");
        let expected = b"{\"names\":[\"a\",\"b\"],\"continue_at\":\"my*c\"}\n";
        assert_eq!(to_go_json(&list), expected);
        assert_eq!(parse_key_list(expected).expect("JSON"), list);
        let null = parse_key_list(br#"{"names":null,"continue_at":null}"#).expect("JSON");
        assert_eq!(null, KeyList::default());
    }

    #[test]
    fn null_does_not_skip_the_member_check() {
        let request: RestoreOrPurgeRequest =
            serde_json::from_str(r#"{"skip_member_check":null}"#).expect("valid");
        assert!(!request.skip_member_check);
    }
}
