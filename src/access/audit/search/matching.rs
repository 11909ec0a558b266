//! Selects and counts the records that match a query.
//!
//! A record describes an [`Activity`]: a client, an operation, a key and an outcome. Parsing JSON
//! is the costly step, so it is avoided in two ways. A text search first rejects the records that
//! don't mention a wanted key. And most records repeat an earlier activity, so the result of the
//! filters is cached by the raw text of the fields that describe it.
//!
//! The matches are sent in parts. Each part has either the matching lines, or a count for each
//! activity. "KV secrets" are the values in the server's key-value store, as opposed to its keys.

use std::collections::HashMap;

use keswick_wire::audit_search::{
    ADMIN_POLICY, Activity, ActivityCount, AuditQuery, RESULT_UNKNOWN, RecordPeriod, SearchPart,
    admin_of_policy, former_policy,
};
use keswick_wire::kv::SecretRight;
use keswick_wire::routes;
use memchr::memmem::Finder;
use serde_json::Value;

use super::LineStart;

/// Size in bytes from which the collected matches are sent.
const PART_BYTES: usize = 128 << 10;

/// Fewest characters by which a query can name an identity.
const IDENTITY_PREFIX_MIN: usize = 8;

/// Returns the name of the operation with the request path `path`, such as `decrypt` for
/// `/v1/key/decrypt/my-key`, or `policy/write/app` for `/v1/policy/write/app`.
pub fn operation_of(path: &str) -> &str {
    // If the path is a route for KV secrets, keep only the route. This cuts off the secret's name,
    // which may itself contain slashes.
    let mut secret_routes = SecretRight::ALL.map(SecretRight::path).into_iter().chain([
        routes::CLUSTER_KV_RESTORE,
        routes::CLUSTER_KV_PURGE,
        routes::CLUSTER_KV_IMPORT,
    ]);
    let path = secret_routes
        .find(|route| path.starts_with(route))
        .unwrap_or(path);

    match path.strip_prefix(routes::KEY_PREFIX) {
        Some(rest) => rest.split('/').next().unwrap_or(rest),
        None => path.trim_prefix("/v1/").trim_end_matches('/'),
    }
}

/// Returns whether `wanted` is `operation`, or its leading segments.
pub fn has_operation(operation: &str, wanted: &str) -> bool {
    operation
        .strip_prefix(wanted)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Error for a record that can't be parsed.
pub(super) struct DamagedRecord;

/// The matches that have not been sent yet.
pub(super) struct Matcher<'a> {
    query: &'a AuditQuery,
    /// Prefilters: each record about a wanted key contains one of these texts. They lack the
    /// opening quote of the field name, so they also find `other_key` and `former_key`.
    keys: Vec<Finder<'static>>,
    /// Finds the first of the JSON fields that describe an activity.
    activity_start: Finder<'static>,
    /// Finds the end of those fields. The fields after it differ for each request.
    activity_end: Finder<'static>,
    /// The matching activities for each raw text of those fields. The list is empty if records with
    /// that text don't match.
    known: HashMap<Vec<u8>, Vec<MatchingActivity>>,
    /// The matching lines, if the query asks for records instead of counts.
    records: Vec<String>,
    /// Approximate size of the collected matches.
    bytes: usize,
    /// Whether the query selects a client by its policy, and a record that matches otherwise has no
    /// policy name because an older release wrote it. The result may then be incomplete.
    has_unnamed_clients: bool,
    /// Whether the query selects a client by its policy, and a denial that matches otherwise has an
    /// identity without one.
    has_unknown_clients: bool,
}

/// An activity that matches the query, and its count so far.
struct MatchingActivity {
    /// Number of uses that one record stands for. A batch request has several.
    uses_per_record: u64,
    total: ActivityCount,
}

impl<'a> Matcher<'a> {
    pub(super) fn new(query: &'a AuditQuery) -> Self {
        let keys = query
            .key
            .iter()
            .chain(&query.or_keys)
            .map(|key| match key.strip_suffix('*') {
                Some(start) => format!(r#"key":"{start}"#),
                None => format!(r#"key":"{key}""#),
            });

        Self {
            query,
            keys: keys.map(|text| Finder::new(&text).into_owned()).collect(),
            activity_start: Finder::new(r#""identity":"#),
            activity_end: Finder::new(r#","status":"#),
            known: HashMap::new(),
            records: Vec::new(),
            bytes: 0,
            has_unnamed_clients: false,
            has_unknown_clients: false,
        }
    }

    /// Collects `line`, the record of a request, if it matches the query.
    pub(super) fn add(&mut self, start: &LineStart<'_>, line: &[u8]) -> Result<(), DamagedRecord> {
        let text = start.text_from_time;
        let lacks_wanted_key =
            !self.keys.is_empty() && self.keys.iter().all(|key| key.find(text).is_none());
        if lacks_wanted_key {
            return Ok(());
        }

        let fields_start = self.activity_start.find(text).ok_or(DamagedRecord)?;
        let fields_end = self.activity_end.find(text).ok_or(DamagedRecord)?;
        let fields = text.get(fields_start..fields_end).ok_or(DamagedRecord)?;

        let activities = match self.known.get_mut(fields) {
            Some(activities) => activities,
            None => {
                let record: Value = serde_json::from_slice(line).map_err(|_| DamagedRecord)?;
                let activities = self.matching_activities(&record);
                self.bytes += fields.len();
                self.known.entry(fields.to_owned()).or_insert(activities)
            }
        };

        // Count the uses, or collect the line itself if the query asks for records.
        if !self.query.records {
            for MatchingActivity {
                uses_per_record,
                total,
            } in activities
            {
                total.count = total.count.saturating_add(*uses_per_record);
                total.period.include(start.time);
            }
        } else if !activities.is_empty() {
            self.bytes += line.len();
            let record = str::from_utf8(line).map_err(|_| DamagedRecord)?;
            self.records.push(record.to_owned());
        }

        Ok(())
    }

    /// Returns the activities in `record` that match the query, each with a count of zero.
    fn matching_activities(&mut self, record: &Value) -> Vec<MatchingActivity> {
        let former_key = record["former_key"].as_str().unwrap_or_default();
        uses_by_outcome(record)
            .into_iter()
            .filter(|(uses, activity)| *uses > 0 && self.matches(activity, former_key))
            .map(|(uses_per_record, activity)| MatchingActivity {
                uses_per_record,
                total: ActivityCount {
                    activity,
                    count: 0,
                    period: RecordPeriod::default(),
                },
            })
            .collect()
    }

    /// Returns whether `activity` passes all filters of the query. If the request has moved an
    /// alias from one key to another, `former_key` is the key that lost the alias. Otherwise it is
    /// empty. May set `has_unnamed_clients`.
    fn matches(&mut self, activity: &Activity, former_key: &str) -> bool {
        let query = self.query;
        let has_key = |wanted: &str| {
            let names = [&*activity.key, &*activity.other_key, former_key];
            names.into_iter().any(|name| {
                wanted
                    .strip_suffix('*')
                    .map_or(name == wanted, |start| name.starts_with(start))
            })
        };

        // Check the client last, so that `has_client` only sees records that match otherwise.
        accepts(&query.key, &query.or_keys, has_key)
            && accepts(&query.operation, &query.or_operations, |wanted| {
                performs(activity, wanted)
            })
            && accepts(&query.outcome, &query.or_outcomes, |wanted| {
                activity.outcome == wanted
                    || (activity.is_result_unknown && wanted == RESULT_UNKNOWN)
            })
            && accepts(&query.client, &query.or_clients, |wanted| {
                self.has_client(activity, wanted)
            })
    }

    /// Returns whether `wanted` is the client of `activity`. Sets `has_unnamed_clients` if `wanted`
    /// is a policy name and the record is too old to have one.
    fn has_client(&mut self, activity: &Activity, wanted: &str) -> bool {
        // A client can only use a key if it has a policy or is an admin. A record of such a use
        // without a policy name therefore comes from a release that didn't record the name.
        let lacks_policy_name =
            activity.policy.is_empty() && !activity.key.is_empty() && activity.outcome == "allowed";
        let is_identity = wanted.contains(':') || is_start_of_hash(wanted);
        if lacks_policy_name && !is_identity {
            self.has_unnamed_clients = true;
        }

        let is_unknown = activity.policy.is_empty() && !activity.identity.is_empty();
        self.has_unknown_clients |= is_unknown && activity.outcome == "denied" && !is_identity;

        names_client(activity, wanted)
    }

    /// Returns whether enough matches were collected to send them as a part.
    pub(super) fn is_full(&self) -> bool {
        self.bytes >= PART_BYTES
    }

    /// Takes the collected matches as a part of the result. This also empties the cache `known`,
    /// which holds the counts, and so limits the memory of a search.
    pub(super) fn take(&mut self) -> SearchPart {
        self.bytes = 0;
        let counts = self
            .known
            .drain()
            .flat_map(|(_, activities)| activities)
            .map(|activity| activity.total)
            .filter(|total| total.count > 0);
        SearchPart {
            counts: counts.collect(),
            records: std::mem::take(&mut self.records),
            ..SearchPart::default()
        }
    }

    /// Returns a note if denials without a policy name may belong to a wanted client.
    pub(super) fn note(&self) -> Option<String> {
        self.has_unknown_clients.then(|| {
            "identities without a policy were denied too, which may have been revoked before a \
             restart; search with '--outcome denied', and without '--client'"
                .to_owned()
        })
    }

    /// Returns why matching records may have been left out.
    pub(super) fn gap(&self) -> Option<String> {
        self.has_unnamed_clients.then(|| {
            "records of an older release name no policy; give '--client' the identity".to_owned()
        })
    }
}

/// Returns whether `activity` is the operation `wanted`, or includes it.
fn performs(activity: &Activity, wanted: &str) -> bool {
    match (wanted, &*activity.operation) {
        // A key can be taken away with either of two routes, `remove` and `delete`. A search for
        // `remove` finds both.
        ("remove", "delete") => true,
        // `ReEncrypt` of the AWS KMS API is recorded as a decryption with a second key.
        ("encrypt" | "rewrap", "decrypt") => !activity.other_key.is_empty(),
        (_, operation) => {
            has_operation(operation, wanted) || matches_secret_operation(operation, wanted)
        }
    }
}

/// Returns whether `operation` does to a KV secret what `wanted` does to a key. For example, a
/// search for `delete` or for `remove` finds `kv/delete`.
fn matches_secret_operation(operation: &str, wanted: &str) -> bool {
    let Some(action) = operation.trim_start_matches("cluster/").strip_prefix("kv/") else {
        return false;
    };
    match wanted {
        "remove" => has_operation(action, "delete"),
        _ => has_operation(action, wanted),
    }
}

/// Returns whether a filter has no values, or one of them `matches`. A query has the first value of
/// each filter in one field, and the alternatives in another.
fn accepts(first: &Option<String>, others: &[String], matches: impl FnMut(&str) -> bool) -> bool {
    let mut values = first.iter().chain(others).map(String::as_str).peekable();
    values.peek().is_none() || values.any(matches)
}

/// Returns whether `text` can be an abbreviation of an identity that is a hexadecimal hash.
fn is_start_of_hash(text: &str) -> bool {
    text.len() >= IDENTITY_PREFIX_MIN && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns whether `wanted`, a value of [`AuditQuery::client`], is the client of `activity`.
pub fn names_client(activity: &Activity, wanted: &str) -> bool {
    names_identity(&activity.identity, wanted) || names_policy(&activity.policy, wanted)
}

/// Returns whether `wanted` is `identity`, or an accepted abbreviation of it. An identity is the
/// hash of a client's public key, or `login:MOUNT:ROLE:SUBJECT` for a client that has logged in.
fn names_identity(identity: &str, wanted: &str) -> bool {
    let Some(rest) = identity.strip_prefix(wanted) else {
        return false;
    };

    // `login:MOUNT` and `login:MOUNT:ROLE` select all their logins, but must match whole segments.
    // A prefix that extends into the subject is only accepted if it ends with a colon.
    let is_mount_or_role = matches!(wanted.matches(':').count(), 1 | 2) && rest.starts_with(':');
    rest.is_empty() || is_mount_or_role || wanted.ends_with(':') || is_start_of_hash(wanted)
}

/// Returns whether `wanted` selects the clients whose records name `policy`. The word `admin`
/// selects all admins. An admin that the cluster stores under a name has the policy `(admin:NAME)`,
/// and is also selected by `NAME`. A revoked identity is selected by its former policy.
fn names_policy(policy: &str, wanted: &str) -> bool {
    let policy = former_policy(policy).unwrap_or(policy);
    let admin_name = admin_of_policy(policy);
    let is_admin = policy == ADMIN_POLICY || admin_name.is_some();
    policy == wanted || admin_name == Some(wanted) || (is_admin && wanted == "admin")
}

/// Splits `record` into two activities, each with its number of uses: the items that have the
/// record's outcome, and the items of a batch that have failed. A request without a batch is one
/// item.
fn uses_by_outcome(record: &Value) -> [(u64, Activity); 2] {
    // Only the record of a batch has these fields. Their numbers are JSON strings.
    let number = |name: &str| record[name].as_str()?.parse::<u64>().ok();
    let items = number("items").unwrap_or(1);
    let failures = number("failed_items").unwrap_or(0);

    let activity = activity_of(record);
    let failed = Activity {
        outcome: "failed".to_owned(),
        ..activity.clone()
    };
    [
        (items.saturating_sub(failures), activity),
        (failures, failed),
    ]
}

/// Returns what the `record` of a request describes.
pub fn activity_of(record: &Value) -> Activity {
    let text = |name: &str| record[name].as_str().unwrap_or_default();
    // Some routes can do several things, and `effect` says which one the request did. For example,
    // `kv/delete` can have the effect `undeleted` or `destroyed`.
    let operation = match (operation_of(text("path")), text("effect")) {
        (name, "") => name.to_owned(),
        (name, effect) => format!("{name}/{effect}"),
    };

    // The server records its own changes, such as scheduled rotations, with this method.
    let policy = match text("method") {
        "SERVER" => "(server)",
        _ => text("policy"),
    };

    Activity {
        policy: policy.to_owned(),
        identity: text("identity").to_owned(),
        key: text("key").to_owned(),
        other_key: text("other_key").to_owned(),
        operation: match text("version") {
            "" => operation,
            number => format!("{operation}/v{number}"),
        },
        outcome: text("outcome").to_owned(),
        is_result_unknown: text("result") == RESULT_UNKNOWN,
    }
}
