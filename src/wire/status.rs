//! Response bodies of `/version`, `/v1/status` and `/v1/api`.

use serde::{Deserialize, Serialize};

use crate::lenient::{is_false, is_zero, truncated_integer};
use crate::migration::SkippedEntries;

/// Response body of `/version`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct VersionResponse {
    /// Version of the server.
    #[serde(default)]
    pub version: String,
    /// Commit that the server was built from. Servers from before 2022-12 omit it.
    #[serde(default)]
    pub commit: String,
}

/// Response body of `/v1/status`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct StatusResponse {
    /// Version of the server.
    pub version: String,
    /// Operating system, as Go names it: `linux`, `darwin`, `windows`.
    pub os: String,
    /// CPU architecture, as Go names it: `amd64`, `arm64`, `ppc64le`.
    pub arch: String,
    /// Seconds since the start of the server.
    #[serde(deserialize_with = "truncated_integer")]
    pub uptime: u64,
    /// Number of logical CPUs of the host.
    pub num_cpu: u64,
    /// Number of CPUs that the server may use.
    pub num_cpu_used: u64,
    /// Bytes of memory in use on the heap.
    pub mem_heap_used: u64,
    /// Bytes of memory in use by stacks.
    pub mem_stack_used: u64,
    /// Response time of the keystore in milliseconds, at least 1; omitted if it didn't respond.
    #[serde(
        skip_serializing_if = "is_zero",
        deserialize_with = "truncated_integer"
    )]
    pub keystore_latency: u64,
    /// Whether the keystore status check failed. Clients expect this to be true whenever
    /// `keystore_unreachable` is true.
    #[serde(skip_serializing_if = "is_false")]
    pub keystore_unavailable: bool,
    /// Whether the status check failed because the keystore is unreachable.
    #[serde(skip_serializing_if = "is_false")]
    pub keystore_unreachable: bool,
    /// Keystore details. Only sent to authorized clients, and not by MinIO KES.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "Option::deserialize"
    )]
    pub keystore: Option<KeystoreStatus>,
    /// Whether the server can serve requests, and if not, why. Only sent to authorized clients, and
    /// not by MinIO KES.
    ///
    /// One of `ready`, `starting`, `no quorum`, `stale`, `sealed`, `outdated`, `excluded`,
    /// `removed`, `restoring`, `upgrading`, `draining`, `disk full`, `directory lost`, `disk not
    /// responding`, `keystore unreachable`, `keystore unavailable` or `overloaded`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub phase: String,
    /// Further reasons why the server can't serve requests, as names of phases. Only sent to
    /// authorized clients.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub other_phases: Vec<String>,
    /// When the server certificate expires, in RFC 3339 format. Only sent to authorized clients.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub certificate_expires: String,
    /// Cluster node status. Only sent to authorized clients, and not by MinIO KES.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "Option::deserialize"
    )]
    pub cluster: Option<NodeStatus>,
    /// Key cache status. Only sent to authorized clients, and not by MinIO KES.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "Option::deserialize"
    )]
    pub cache: Option<CacheStatus>,
}

/// Status of a cluster node, in the response of `/v1/status`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct NodeStatus {
    /// Name of the node.
    pub node: String,
    /// Raft role: `leader`, `follower`, `candidate`, `learner` or `stopped`.
    pub role: String,
    /// Name of the leader; empty if unknown.
    pub leader: String,
    /// Current Raft term.
    pub term: u64,
    /// Index of the last entry that the node has applied.
    pub applied: u64,
    /// Required operator action, if any. Same as the `problem` field of `/v1/cluster/status`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub problem: String,
    /// Whether the node's data directory was deleted or moved; omitted if not.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub directory_lost: bool,
}

/// Status of the keystore, in the response of `/v1/status`. Times are in RFC 3339 format.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct KeystoreStatus {
    /// Type of the keystore, such as `Filesystem` or `Hashicorp Vault`.
    pub kind: String,
    /// Path or addresses, without passwords; may be empty.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub location: String,
    /// `ok`, `unreachable`, `unavailable` (the keystore reports a temporary failure),
    /// `circuit open` (calls are paused after repeated failures), or `failed` (the keystore
    /// responds with an error).
    pub state: String,
    /// When the keystore stopped being `ok`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub since: String,
    /// Most recent keystore error. Cleared by a successful call.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub error: String,
    /// Time of the last successful call; empty if there was none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub last_success: String,
    /// Migration to another keystore, if one is in progress.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "Option::deserialize"
    )]
    pub migration: Option<KeystoreMigration>,
}

/// Status of a migration to another keystore, in the response of `/v1/status`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct KeystoreMigration {
    /// Type and location of the destination keystore, without passwords.
    pub to: String,
    /// `copying`, or `complete` once the destination has all keys and receives all changes.
    pub step: String,
    /// Number of keys compared in the current migration pass.
    #[serde(deserialize_with = "truncated_integer")]
    pub seen: u64,
    /// Number of compared keys that had to be copied.
    #[serde(deserialize_with = "truncated_integer")]
    pub copied: u64,
    /// Keys that can't be copied, or that exist at the destination but didn't come from this
    /// keystore. A long list is truncated.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub conflicts: Vec<String>,
    /// Error that stopped the last migration pass.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub problem: String,
    /// Entries that were not copied because they hold no usable key.
    #[serde(skip_serializing_if = "SkippedEntries::is_empty")]
    pub skipped: SkippedEntries,
}

/// Status of the key cache, in the response of `/v1/status`. Times are in RFC 3339 format.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct CacheStatus {
    /// Number of cached keys.
    pub keys: u64,
    /// When the keystore went offline, leaving only cached keys to serve; empty while it is online.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub offline_since: String,
    /// When cached keys will be dropped because the keystore is offline; may be in the past. Empty
    /// if normal expiry applies.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub offline_until: String,
}

/// One route in the `/v1/api` response.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ApiRoute {
    /// HTTP method.
    pub method: String,
    /// Path, or its prefix if it ends in a slash.
    pub path: String,
    /// Maximum size of the request body in bytes.
    #[serde(deserialize_with = "truncated_integer")]
    pub max_body: u64,
    /// Request timeout in seconds; 0 means no timeout.
    #[serde(deserialize_with = "truncated_integer")]
    pub timeout: u64,
}

/// Defines the function `$name`, which parses the response body of `$route` for a client.
macro_rules! reader {
    ($name:ident -> $response:ty, $route:literal) => {
        #[doc = concat!("Parses the answer of `", $route, "`.")]
        ///
        /// # Errors
        ///
        /// If `body` does not begin with JSON of that shape.
        pub fn $name(body: &[u8]) -> Result<$response, serde_json::Error> {
            crate::lenient::read_without_nulls(body)
        }
    };
}
pub(crate) use reader;

reader!(parse_version -> VersionResponse, "/version");
reader!(parse_status -> StatusResponse, "/v1/status");
reader!(parse_api_routes -> Vec<ApiRoute>, "/v1/api");

#[cfg(test)]
mod tests {
    use super::*;
    use crate::go_json::to_go_json;

    fn text(value: &impl Serialize) -> String {
        String::from_utf8(to_go_json(value)).expect("UTF-8")
    }

    fn status() -> StatusResponse {
        StatusResponse {
            other_phases: Vec::new(),
            certificate_expires: String::new(),
            version: "2025-03-12T09-35-18Z".to_owned(),
            os: "linux".to_owned(),
            arch: "amd64".to_owned(),
            uptime: 12,
            num_cpu: 2,
            num_cpu_used: 2,
            mem_heap_used: 1_098_808,
            mem_stack_used: 360_448,
            keystore_latency: 1,
            keystore_unavailable: false,
            keystore_unreachable: false,
            keystore: None,
            phase: String::new(),
            cluster: None,
            cache: None,
        }
    }

    #[test]
    fn a_version_is_written_as_documented() {
        let version = VersionResponse {
            version: "<unknown>".to_owned(),
            commit: "c".to_owned(),
        };
        let expected = "{\"version\":\"\\u003cunknown\\u003e\",\"commit\":\"c\"}\n";
        assert_eq!(text(&version), expected);
        assert_eq!(parse_version(expected.as_bytes()).expect("JSON"), version);
        let old = parse_version(br#"{"version":"0.13.0"}"#).expect("JSON");
        assert_eq!((&*old.version, &*old.commit), ("0.13.0", ""));
    }

    #[test]
    fn a_status_is_written_as_documented() {
        assert_eq!(
            text(&status()),
            "{\"version\":\"2025-03-12T09-35-18Z\",\"os\":\"linux\",\"arch\":\"amd64\",\"uptime\":12,\"num_cpu\":2,\"num_cpu_used\":2,\"mem_heap_used\":1098808,\"mem_stack_used\":360448,\"keystore_latency\":1}\n"
        );
        let unreachable = StatusResponse {
            keystore_latency: 0,
            keystore_unavailable: true,
            keystore_unreachable: true,
            ..status()
        };
        let json = text(&unreachable);
        let expected = "\"mem_stack_used\":360448,\"keystore_unavailable\":true,\"keystore_unreachable\":true}\n";
        assert!(json.ends_with(expected), "{json}");
        assert_eq!(parse_status(json.as_bytes()).expect("JSON"), unreachable);
    }

    #[test]
    fn keystore_details_come_after_the_fields_of_minio_kes() {
        let detailed = StatusResponse {
            keystore: Some(KeystoreStatus {
                kind: "Filesystem".to_owned(),
                location: "/keys".to_owned(),
                state: "ok".to_owned(),
                ..KeystoreStatus::default()
            }),
            cache: Some(CacheStatus {
                keys: 3,
                ..CacheStatus::default()
            }),
            ..status()
        };
        let json = text(&detailed);
        let expected = "\"keystore_latency\":1,\"keystore\":{\"kind\":\"Filesystem\",\"location\":\"/keys\",\"state\":\"ok\"},\"cache\":{\"keys\":3}}\n";
        assert!(json.ends_with(expected), "{json}");
        assert_eq!(parse_status(json.as_bytes()).expect("JSON"), detailed);
        let null = parse_status(br#"{"keystore":null,"cache":{"keys":null}}"#).expect("JSON");
        assert_eq!(
            (null.keystore, null.cache),
            (None, Some(CacheStatus::default()))
        );
    }

    #[test]
    fn a_status_of_another_server_is_tolerated() {
        let body = br#"{"version":"v","uptime":12.9,"os":null,"keystore_unreachable":true,"x":{}}"#;
        let parsed = parse_status(body).expect("JSON");
        assert_eq!(
            (&*parsed.version, parsed.uptime, &*parsed.os),
            ("v", 12, "")
        );
        assert!(parsed.keystore_unreachable && !parsed.keystore_unavailable);
        assert!(parse_status(b"").is_err());
        assert!(parse_status(br#"{"uptime":-1.5}"#).is_err());
    }

    #[test]
    fn routes_are_written_as_documented() {
        let route = ApiRoute {
            method: "PUT".to_owned(),
            path: "/v1/key/create/".to_owned(),
            max_body: 0,
            timeout: 15,
        };
        let expected =
            "[{\"method\":\"PUT\",\"path\":\"/v1/key/create/\",\"max_body\":0,\"timeout\":15}]\n";
        assert_eq!(text(&[&route]), expected);
        assert_eq!(
            parse_api_routes(expected.as_bytes()).expect("JSON"),
            [route]
        );
    }
}
