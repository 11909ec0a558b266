//! JSON request and response bodies of the Vault API, limited to the fields in use. Secret values
//! are wiped on drop.

use std::collections::HashMap;
use std::fmt;

use keswick_base::secret::SecretString;
use keswick_http_client::{RemoteResponse, SecretText};
use serde::de::{Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Serialize, Serializer};

/// Envelope of a Vault response. The 404 for a missing entry has no data, errors or warnings.
#[derive(Deserialize)]
pub(super) struct Reply<D> {
    pub(super) data: Option<D>,
    pub(super) auth: Option<Auth>,
    #[serde(default)]
    pub(super) errors: Option<Vec<String>>,
    #[serde(default)]
    pub(super) warnings: Option<Vec<String>>,
}

/// Token from a login or renewal.
#[derive(Deserialize)]
pub(super) struct Auth {
    pub(super) client_token: SecretText,
    /// Lifetime of the token in seconds. 0 means unlimited.
    pub(super) lease_duration: u64,
    pub(super) renewable: bool,
}

/// The fields of an entry.
pub(super) type Fields = HashMap<String, Field>;

/// An entry in K/V version 2.
#[derive(Deserialize)]
pub(super) struct VersionedEntry {
    /// Fields of the entry. `None` if this version was soft-deleted.
    pub(super) data: Option<Fields>,
    #[serde(default)]
    pub(super) metadata: Version,
}

/// Version metadata for a K/V version 2 entry. Vault also returns it in response to a write.
#[derive(Deserialize, Default)]
pub(super) struct Version {
    /// Version number, starting at 1.
    pub(super) version: Option<u64>,
    /// When this version was or will be deleted. Empty if no deletion is scheduled.
    #[serde(default)]
    deletion_time: String,
}

impl Version {
    /// Returns when this version was or will be deleted, or `None` if no deletion is scheduled.
    pub(super) fn scheduled_deletion(self) -> Option<String> {
        (!self.deletion_time.is_empty()).then_some(self.deletion_time)
    }
}

/// One field of an entry.
pub(super) enum Field {
    Text(SecretString),
    /// A value that is not a string, and so can't be a key.
    Other,
}

/// Response data of a listing.
#[derive(Deserialize)]
pub(super) struct Names {
    pub(super) keys: Vec<String>,
}

/// Response data of a transit encryption.
#[derive(Deserialize)]
pub(super) struct EncryptResponse {
    pub(super) ciphertext: SecretText,
}

/// Response data of a transit decryption. The plaintext is in base64.
#[derive(Deserialize)]
pub(super) struct DecryptResponse {
    pub(super) plaintext: SecretText,
}

/// Description of a mounted secrets engine.
#[derive(Deserialize)]
pub(super) struct Mount {
    #[serde(rename = "type")]
    pub(super) kind: String,
    pub(super) uuid: Option<String>,
    pub(super) accessor: Option<String>,
    pub(super) options: Option<MountOptions>,
}

/// Options of a K/V engine.
#[derive(Deserialize)]
pub(super) struct MountOptions {
    pub(super) version: Option<String>,
}

/// Response body of `sys/health`.
#[derive(Deserialize)]
pub(super) struct Health {
    pub(super) initialized: bool,
    pub(super) sealed: bool,
    pub(super) cluster_id: Option<String>,
    #[serde(default)]
    standby: bool,
    /// Whether this is a performance standby. OpenBao doesn't send this field.
    performance_standby: Option<bool>,
    #[serde(default)]
    version: String,
}

/// How a Vault node serves reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum NodeRole {
    Active,
    /// A standby that passes all requests on to the active node.
    ForwardingStandby,
    /// A standby that serves reads from its own, possibly stale, data.
    ReadingStandby,
}

impl Health {
    pub(super) fn role(&self) -> NodeRole {
        match self.performance_standby {
            Some(true) => NodeRole::ReadingStandby,
            _ if !self.standby => NodeRole::Active,
            Some(false) => NodeRole::ForwardingStandby,
            None if is_before_2_5(&self.version) => NodeRole::ForwardingStandby,
            None => NodeRole::ReadingStandby,
        }
    }
}

/// Returns whether `version` is older than OpenBao 2.5, the first release whose standbys serve
/// reads themselves.
fn is_before_2_5(version: &str) -> bool {
    let mut numbers = version.split(['.', '-', '+']).map(str::parse::<u32>);
    match (numbers.next(), numbers.next()) {
        (Some(Ok(major)), Some(Ok(minor))) => (major, minor) < (2, 5),
        _ => false,
    }
}

/// Response body of `sys/leader`.
#[derive(Deserialize)]
pub(super) struct Leader {
    pub(super) ha_enabled: bool,
    /// `api_addr` of the active node. Empty if no node is active.
    #[serde(default)]
    pub(super) leader_address: String,
}

/// A borrowed secret for a request body.
pub(super) struct ExposedSecret<'a>(pub(super) &'a str);

impl Serialize for ExposedSecret<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.0)
    }
}

/// An entry to write. Its only field is named after the key.
pub(super) struct Entry<'a> {
    pub(super) name: &'a str,
    pub(super) value: &'a str,
}

impl Serialize for Entry<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map([(self.name, self.value)])
    }
}

/// Request body that writes a K/V version 2 entry only if it doesn't exist yet (`cas: 0`).
#[derive(Serialize)]
pub(super) struct FirstVersion<'a> {
    options: CheckAndSet,
    data: Entry<'a>,
}

#[derive(Serialize)]
struct CheckAndSet {
    cas: u32,
}

impl<'a> FirstVersion<'a> {
    pub(super) fn new(data: Entry<'a>) -> Self {
        Self {
            options: CheckAndSet { cas: 0 },
            data,
        }
    }
}

/// Returns the effective HTTP status of a Vault response. Errors caused by a lagging node or a
/// missing active node map to statuses that trigger a retry or failover.
pub(super) fn status_of(response: &RemoteResponse) -> u16 {
    let has_no_leader = || {
        let message = extract_error_message(response).unwrap_or_default();
        message.contains("active cluster node not found")
    };

    match response.status {
        // A Vault Enterprise node doesn't know a new token yet. The request had no effect.
        412 => 429,
        500 if has_no_leader() => 503,
        status => status,
    }
}

/// Extracts the errors and warnings from a response, for messages.
pub(super) fn extract_error_message(response: &RemoteResponse) -> Option<String> {
    let reply: Reply<IgnoredAny> = response.json().ok()?;
    let errors = reply.errors.unwrap_or_default();
    let messages: Vec<&str> = errors
        .iter()
        .chain(reply.warnings.iter().flatten())
        // Strip the prefix that Vault puts before a single error.
        .map(|text| {
            text.trim_start_matches("1 error occurred:\n\t* ")
                .trim_end()
        })
        .collect();
    Some(messages.join("; "))
}

impl<'de> Deserialize<'de> for Field {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(FieldVisitor)
    }
}

struct FieldVisitor;

impl<'de> Visitor<'de> for FieldVisitor {
    type Value = Field;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("anything")
    }

    fn visit_str<E>(self, text: &str) -> Result<Field, E> {
        Ok(Field::Text(SecretString::new(text.to_owned())))
    }

    fn visit_string<E>(self, text: String) -> Result<Field, E> {
        Ok(Field::Text(SecretString::new(text)))
    }

    fn visit_bool<E>(self, _: bool) -> Result<Field, E> {
        Ok(Field::Other)
    }

    fn visit_i64<E>(self, _: i64) -> Result<Field, E> {
        Ok(Field::Other)
    }

    fn visit_u64<E>(self, _: u64) -> Result<Field, E> {
        Ok(Field::Other)
    }

    fn visit_f64<E>(self, _: f64) -> Result<Field, E> {
        Ok(Field::Other)
    }

    fn visit_unit<E>(self) -> Result<Field, E> {
        Ok(Field::Other)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Field, A::Error> {
        while items.next_element::<IgnoredAny>()?.is_some() {}
        Ok(Field::Other)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Field, A::Error> {
        while entries.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
        Ok(Field::Other)
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;
    use zeroize::Zeroizing;

    use super::*;

    #[test]
    fn a_single_error_is_reported_without_the_list_prefix() {
        let body = br#"{"errors":["1 error occurred:\n\t* permission denied\n\n"]}"#;
        let response = RemoteResponse {
            status: 403,
            headers: HeaderMap::new(),
            body: Zeroizing::new(body.to_vec()),
            request_line: String::new(),
            may_have_been_done: false,
        };
        assert_eq!(
            extract_error_message(&response).as_deref(),
            Some("permission denied")
        );
    }

    #[test]
    fn the_health_response_shows_which_nodes_may_be_stale() {
        let role_of = |json: &str| {
            let health: Health = serde_json::from_str(json).expect("a state");
            health.role()
        };

        let state = r#""initialized": true, "sealed": false"#;
        for (more_fields, expected) in [
            ("", NodeRole::Active),
            (
                r#", "standby": false, "version": "2.7.2""#,
                NodeRole::Active,
            ),
            (
                r#", "standby": true, "version": "2.4.4""#,
                NodeRole::ForwardingStandby,
            ),
            (
                r#", "standby": true, "version": "2.5.0""#,
                NodeRole::ReadingStandby,
            ),
            (
                r#", "standby": true, "version": "2.10.1""#,
                NodeRole::ReadingStandby,
            ),
            (
                r#", "standby": true, "version": "3""#,
                NodeRole::ReadingStandby,
            ),
            (
                r#", "standby": true, "performance_standby": false, "version": "1.21.0""#,
                NodeRole::ForwardingStandby,
            ),
            (
                r#", "standby": true, "performance_standby": true, "version": "1.21.0+ent""#,
                NodeRole::ReadingStandby,
            ),
            (
                r#", "standby": false, "performance_standby": false, "version": "1.21.0+ent""#,
                NodeRole::Active,
            ),
        ] {
            assert_eq!(
                role_of(&format!("{{{state}{more_fields}}}")),
                expected,
                "{more_fields}"
            );
        }
    }
}
