//! Request and response of `/v1/log/search`, a route that MinIO KES doesn't have.
//!
//! The route searches one server's audit log. The response is a series of [`SearchPart`]s, with
//! either the matching records or their counts per [`Activity`]. It also reports "gaps": reasons
//! why requests may be missing, for example because old log files were deleted.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Value of `policy` in the records of the admin. No policy can have this name.
pub const ADMIN_POLICY: &str = "(admin)";

/// Value of `result` in the record of a failed change that may have been made.
pub const RESULT_UNKNOWN: &str = "unknown";

/// Returns the value of `policy` for the named admin `name`. No policy can have such a name.
pub fn policy_of_admin(name: &str) -> String {
    format!("(admin:{name})")
}

/// Returns the name in a result of [`policy_of_admin`], or `None` for any other `policy`.
pub fn admin_of_policy(policy: &str) -> Option<&str> {
    policy.strip_prefix("(admin:")?.strip_suffix(')')
}

/// Returns the value of `policy` in the records of an identity that has lost its `former` policy.
pub fn policy_of_revoked(former: &str) -> String {
    format!("(revoked:{former})")
}

/// Returns the name in a result of [`policy_of_revoked`], or `None` for any other `policy`.
pub fn former_policy(policy: &str) -> Option<&str> {
    policy.strip_prefix("(revoked:")?.strip_suffix(')')
}

/// Conditions that a record must meet. An omitted field matches every record.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct AuditQuery {
    /// Name of a key, which is compared with `key` and `other_key` of each activity. A final `*` is
    /// a wildcard.
    pub key: Option<String>,
    /// The client: the name of its policy, its identity, at least eight leading digits of its
    /// identity, or `login:MOUNT:ROLE`. A value that ends with `:` matches all login identities
    /// that start with it.
    pub client: Option<String>,
    /// Operation on a key, such as `decrypt`, or the leading segments of another path below `/v1/`.
    pub operation: Option<String>,
    /// `allowed`, `denied` or `failed`. `unknown` selects the failed changes that may have been
    /// made.
    pub outcome: Option<String>,
    /// Alternatives to `key`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub or_keys: Vec<String>,
    /// Alternatives to `client`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub or_clients: Vec<String>,
    /// Alternatives to `operation`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub or_operations: Vec<String>,
    /// Alternatives to `outcome`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub or_outcomes: Vec<String>,
    /// First second of the period, in Unix time.
    pub since: Option<i64>,
    /// Last second of the period, in Unix time.
    pub until: Option<i64>,
    /// Whether to return the matching records instead of counting them.
    pub records: bool,
}

/// A part of the result of a search. The result is incomplete unless its last part has `covered`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct SearchPart {
    /// The server that has searched its log. Only the first part has it.
    pub server: Option<SearchedServer>,
    /// Matching lines of the log.
    pub records: Vec<String>,
    /// Counts of the matching requests, by activity. The same activity can occur several times.
    pub counts: Vec<ActivityCount>,
    /// Reasons why matching requests may be missing from the result.
    pub gaps: Vec<String>,
    /// Whether the first entry of `gaps` reports that the period begins before the oldest file of
    /// the audit log. Only the last part has this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_gap_is_retention: Option<bool>,
    /// Other facts about the period.
    pub notes: Vec<String>,
    /// Names of the members that were removed through this server after the period began.
    pub removed_members: Vec<String>,
    /// ID of the audit log's hash chain. A copy of the log has the same ID. Only the last part has
    /// it.
    pub chain: String,
    /// The period that the whole audit log covers. Only the last part has it.
    pub covered: Option<RecordPeriod>,
}

impl SearchPart {
    /// Returns the index of the entry in `gaps` which reports that the searched period begins
    /// before the oldest file of the audit log. Returns `None` if there is no such entry.
    pub fn retention_gap(&self) -> Option<usize> {
        (self.first_gap_is_retention == Some(true) && !self.gaps.is_empty()).then_some(0)
    }
}

/// The server that has searched its log.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct SearchedServer {
    /// Value of `cluster.name`. Empty for a single server.
    pub node: String,
    /// ID of the node. Empty for a single server, and while the node starts.
    pub node_id: String,
    /// Names of the members by their IDs.
    pub members: BTreeMap<String, String>,
    /// The members that the node has ever had. Empty for a single server, and absent while a node
    /// starts.
    pub history: Option<MemberHistory>,
    /// Random ID of the open log, which shows whether two addresses lead to one server. Empty
    /// without a log.
    pub log_id: String,
    /// Path of the log. Empty without a log.
    pub file: String,
    /// Other logs of the period that servers with the same `audit.file.path` have written.
    pub other_files: Vec<String>,
}

/// The current and former members that one node has seen.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct MemberHistory {
    /// Unix time at which the node began this history.
    pub since: i64,
    /// Whether an earlier history was unreadable, so that members before `since` are unknown.
    pub was_lost: bool,
    /// Whether the cluster has begun with a restore, so that other nodes have served before.
    #[serde(default)]
    pub is_restored: bool,
    /// The members by their IDs.
    pub members: BTreeMap<String, SeenMember>,
}

/// A current or former member.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct SeenMember {
    /// Name of the member.
    pub name: String,
    /// Unix time by which the member had left and stopped serving. Absent while it may serve.
    pub until: Option<i64>,
}

/// What a client has requested, and with which outcome.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Activity {
    /// Name of the client's policy, `(admin)`, `(admin:NAME)`, `(server)`, or empty.
    pub policy: String,
    /// Identity of the client, or empty.
    pub identity: String,
    /// Name of the key, or empty.
    pub key: String,
    /// Name of a second key or alias, or empty.
    pub other_key: String,
    /// Operation on the key, with `/vN` for a single version, or the path below `/v1/`.
    pub operation: String,
    /// `allowed`, `denied` or `failed`.
    pub outcome: String,
    /// Whether a failed change may have been made; omitted if not.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_result_unknown: bool,
}

/// How often an activity has occurred.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ActivityCount {
    /// The activity that was counted.
    pub activity: Activity,
    /// Number of uses. Each item of a batch is one use.
    pub count: u64,
    /// Period in which the activity has occurred.
    pub period: RecordPeriod,
}

/// Times of the earliest and the latest of some records. Both are empty without records.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct RecordPeriod {
    /// Earliest time, as `YYYY-MM-DDTHH:MM:SS` in UTC.
    pub first: String,
    /// Latest time, in the same format.
    pub last: String,
}

impl RecordPeriod {
    /// Extends the period so that it includes `time`.
    pub fn include(&mut self, time: &str) {
        // Times in this format sort chronologically as text, and after the empty text.
        if self.first.is_empty() || time < &*self.first {
            time.clone_into(&mut self.first);
        }
        if time > &*self.last {
            time.clone_into(&mut self.last);
        }
    }
}
