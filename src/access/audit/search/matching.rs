//! Selects and counts the records that match a query.

use std::collections::HashMap;

use keswick_wire::audit_search::{
    ADMIN_POLICY, Activity, ActivityCount, AuditQuery, RESULT_UNKNOWN, RecordPeriod, SearchPart,
    admin_of_policy,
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

/// Returns the name of the operation with the request path `path`.
pub fn operation_of(path: &str) -> &str {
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
        None => path
            .strip_prefix("/v1/")
            .unwrap_or(path)
            .trim_end_matches('/'),
    }
}

/// Returns whether `wanted` is `operation`, or its leading segments.
pub fn has_operation(operation: &str, wanted: &str) -> bool {
    operation
        .strip_prefix(wanted)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// The matches that have not been sent yet.
pub(super) struct Matcher<'a> {
    query: &'a AuditQuery,
    /// Prefilters: each record about a wanted key contains one of these texts.
    keys: Vec<Finder<'static>>,
    /// Finders for the start and the end of the JSON fields that describe an activity.
    bounds: [Finder<'static>; 2],
    /// The matches for each text of these fields, with the number of uses in one record. Most
    /// records repeat such a text, which is then not parsed again.
    known: HashMap<Vec<u8>, Vec<(u64, ActivityCount)>>,
    records: Vec<String>,
    /// Approximate size of the collected matches.
    bytes: usize,
    /// Whether a record of an older release, which names no policy, might be one of the wanted
    /// client.
    has_unnamed_clients: bool,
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
            bounds: [r#""identity":"#, r#","status":"#].map(Finder::new),
            known: HashMap::new(),
            records: Vec::new(),
            bytes: 0,
            has_unnamed_clients: false,
        }
    }

    /// Collects the record of a request if it matches. Returns `None` if it is damaged.
    pub(super) fn add(&mut self, start: &LineStart<'_>, line: &[u8]) -> Option<()> {
        if !self.keys.is_empty() && self.keys.iter().all(|key| key.find(start.rest).is_none()) {
            return Some(());
        }

        let [start_finder, end_finder] = &self.bounds;
        let fields_start = start_finder.find(start.rest)?;
        let fields_end = end_finder.find(start.rest)?;
        let fields = start.rest.get(fields_start..fields_end)?;

        let known = match self.known.get_mut(fields) {
            Some(known) => known,
            None => {
                let record: Value = serde_json::from_slice(line).ok()?;
                let former_key = record["former_key"].as_str().unwrap_or_default();
                let counts = uses_by_outcome(&record)
                    .into_iter()
                    .filter(|(uses, activity)| *uses > 0 && self.matches(activity, former_key))
                    .map(|(uses, activity)| {
                        let count = ActivityCount {
                            activity,
                            count: 0,
                            period: RecordPeriod::default(),
                        };
                        (uses, count)
                    })
                    .collect::<Vec<_>>();

                self.bytes += fields.len();
                self.known.entry(fields.to_owned()).or_insert(counts)
            }
        };

        if !self.query.records {
            for (uses, total) in known {
                total.count = total.count.saturating_add(*uses);
                total.period.include(start.time);
            }
        } else if !known.is_empty() {
            self.bytes += line.len();
            self.records.push(str::from_utf8(line).ok()?.to_owned());
        }

        Some(())
    }

    /// Returns whether `activity` matches. `former_key` is the key from which it moved an alias.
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

    /// Returns whether `wanted` is the client of `activity`, and notes if the record is too old to
    /// show that.
    fn has_client(&mut self, activity: &Activity, wanted: &str) -> bool {
        let is_identity = wanted.contains(':') || is_start_of_hash(wanted);
        self.has_unnamed_clients |= !is_identity
            && activity.policy.is_empty()
            && !activity.key.is_empty()
            && activity.outcome == "allowed";

        names_client(activity, wanted)
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= PART_BYTES
    }

    pub(super) fn take(&mut self) -> SearchPart {
        self.bytes = 0;
        let counts = self
            .known
            .drain()
            .flat_map(|(_, known)| known)
            .map(|(_, total)| total)
            .filter(|total| total.count > 0);
        SearchPart {
            counts: counts.collect(),
            records: std::mem::take(&mut self.records),
            ..SearchPart::default()
        }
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
        ("remove", "delete") => true,
        // This is the record of `ReEncrypt` in the AWS KMS API.
        ("encrypt" | "rewrap", "decrypt") => !activity.other_key.is_empty(),
        (_, operation) => {
            // The operations on KV secrets also match the words for the same operations on keys.
            let secret_operation = operation.trim_start_matches("cluster/").strip_prefix("kv/");
            let word = if wanted == "remove" { "delete" } else { wanted };
            has_operation(operation, wanted)
                || secret_operation.is_some_and(|operation| has_operation(operation, word))
        }
    }
}

/// Returns whether a filter has no values, or one of them `matches`.
fn accepts(first: &Option<String>, others: &[String], matches: impl FnMut(&str) -> bool) -> bool {
    let mut values = first.iter().chain(others).map(String::as_str).peekable();
    values.peek().is_none() || values.any(matches)
}

fn is_start_of_hash(text: &str) -> bool {
    text.len() >= IDENTITY_PREFIX_MIN && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns whether `wanted`, a value of [`AuditQuery::client`], is the client of `activity`.
pub fn names_client(activity: &Activity, wanted: &str) -> bool {
    let has_identity = activity.identity.strip_prefix(wanted).is_some_and(|rest| {
        let is_mount_or_role =
            matches!(wanted.matches(':').count(), 1 | 2) && rest.starts_with(':');
        rest.is_empty() || is_mount_or_role || wanted.ends_with(':') || is_start_of_hash(wanted)
    });

    has_identity
        || activity.policy == wanted
        || (&*activity.policy, wanted) == (ADMIN_POLICY, "admin")
        || admin_of_policy(&activity.policy).is_some_and(|name| [name, "admin"].contains(&wanted))
}

/// Returns the number of uses that have the outcome of `record`, and that of the failed items of
/// its batch.
fn uses_by_outcome(record: &Value) -> [(u64, Activity); 2] {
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
    let operation = match (operation_of(text("path")), text("effect")) {
        (name, "") => name.to_owned(),
        (name, effect) => format!("{name}/{effect}"),
    };

    Activity {
        policy: if text("method") == "SERVER" {
            "(server)"
        } else {
            text("policy")
        }
        .to_owned(),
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
