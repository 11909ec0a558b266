//! Response bodies of `/v1/policy/describe/`, `/v1/policy/read/` and `/v1/policy/list/`.
//!
//! A listing is requested with a pattern. A policy or an admin *matches* if its name fits that
//! pattern. The listing also maps each matching policy name to the login roles that use the name,
//! even if no such policy exists.
//!
//! Rules for KV secrets are *inactive* if the policy was stored before the cluster supported the KV
//! API. They are listed, but grant nothing. An admin activates the rules by writing the policy
//! again.

use std::collections::{BTreeMap, BTreeSet};

use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::lenient::zero_time;
use crate::status::reader;

/// A policy's path patterns. Encoded as a JSON object that maps each pattern to `{}`, in sorted
/// order.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Patterns(
    #[cfg_attr(feature = "schemas", schemars(with = "RuleMap"))] pub BTreeSet<String>,
);

/// JSON form of [`Patterns`]: an object whose keys are the patterns.
#[cfg(feature = "schemas")]
type RuleMap = BTreeMap<String, Rule>;

/// Response body of `/v1/policy/describe/`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct PolicyDescription {
    /// Name of the policy.
    #[serde(default)]
    pub name: String,
    /// Creation time in RFC 3339 format, in the server's time zone.
    #[serde(default = "zero_time")]
    pub created_at: String,
    /// Identity of the admin that created the policy; omitted if empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub created_by: String,
}

/// Response body of `/v1/policy/read/`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct PolicyResponse {
    /// Name of the policy. Servers from before 2023-10 omit it.
    #[serde(default)]
    pub name: String,
    /// Path patterns that are allowed unless also denied; omitted if empty.
    #[serde(default, skip_serializing_if = "Patterns::is_empty")]
    pub allow: Patterns,
    /// Path patterns that are denied; omitted if empty.
    #[serde(default, skip_serializing_if = "Patterns::is_empty")]
    pub deny: Patterns,
    /// Creation time in RFC 3339 format, in the server's time zone.
    #[serde(default = "zero_time")]
    pub created_at: String,
    /// Identity of the admin that created the policy; omitted if empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub created_by: String,
    /// Whether the policy has rules for KV secrets that grant nothing until an admin writes it
    /// again; omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub kv_rules_inactive: bool,
}

/// Response body of `/v1/policy/list/`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct PolicyList {
    /// Policy names, sorted bytewise.
    #[serde(default)]
    pub names: Vec<String>,
    /// Always present and always empty: all policies are returned in one page.
    #[serde(default)]
    pub continue_at: String,
    /// The server's login roles, as `login:MOUNT:ROLE:*`, by the name of their policy, which may be
    /// missing. Omitted if no role names a matching policy.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub login_roles: BTreeMap<String, Vec<String>>,
    /// Identities of the named admins whose names match, by name. Omitted if there are none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub admins: BTreeMap<String, String>,
}

reader!(parse_policy_description -> PolicyDescription, "/v1/policy/describe/");
reader!(parse_policy -> PolicyResponse, "/v1/policy/read/");
reader!(parse_policy_list -> PolicyList, "/v1/policy/list/");

impl Patterns {
    /// Returns whether there are no patterns.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl<T: Into<String>> FromIterator<T> for Patterns {
    fn from_iter<I: IntoIterator<Item = T>>(patterns: I) -> Self {
        Self(patterns.into_iter().map(Into::into).collect())
    }
}

impl Serialize for Patterns {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(self.0.len()))?;
        for pattern in &self.0 {
            map.serialize_entry(pattern, &Rule {})?;
        }
        map.end()
    }
}

impl<'de> Deserialize<'de> for Patterns {
    fn deserialize<D: Deserializer<'de>>(value: D) -> Result<Self, D::Error> {
        // Servers sent an array before 2023-10.
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum Shape {
            Object(BTreeMap<String, serde::de::IgnoredAny>),
            Array(BTreeSet<String>),
        }

        Ok(match Option::deserialize(value)? {
            None => Self::default(),
            Some(Shape::Object(rules)) => rules.into_keys().collect(),
            Some(Shape::Array(patterns)) => Self(patterns),
        })
    }
}

/// The empty object that is the JSON value of each pattern.
#[derive(Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema), schemars(inline))]
struct Rule {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::go_json::to_go_json;

    fn policy() -> PolicyResponse {
        PolicyResponse {
            kv_rules_inactive: false,
            name: "app".to_owned(),
            allow: ["/v1/key/list/*", "/v1/key/create/app*"]
                .into_iter()
                .collect(),
            deny: ["/v1/key/create/app-internal*"].into_iter().collect(),
            created_at: "2024-01-12T11:39:20.886816123+01:00".to_owned(),
            created_by: "3ecf".to_owned(),
        }
    }

    #[test]
    fn a_policy_is_written_as_documented() {
        let expected = "{\"name\":\"app\",\"allow\":{\"/v1/key/create/app*\":{},\"/v1/key/list/*\":{}},\"deny\":{\"/v1/key/create/app-internal*\":{}},\"created_at\":\"2024-01-12T11:39:20.886816123+01:00\",\"created_by\":\"3ecf\"}\n";
        assert_eq!(to_go_json(&policy()), expected.as_bytes());
        assert_eq!(parse_policy(expected.as_bytes()).expect("JSON"), policy());
    }

    #[test]
    fn empty_allow_and_deny_are_omitted() {
        let empty = PolicyResponse {
            allow: Patterns::default(),
            deny: Patterns::default(),
            created_at: "t".to_owned(),
            ..policy()
        };
        let expected = b"{\"name\":\"app\",\"created_at\":\"t\",\"created_by\":\"3ecf\"}\n";
        assert_eq!(to_go_json(&empty), expected);
    }

    #[test]
    fn the_arrays_of_older_servers_are_read() {
        let body = br#"{"allow":["/v1/a","/v1/b"],"deny":null}"#;
        let parsed = parse_policy(body).expect("JSON");
        assert_eq!(parsed.allow, ["/v1/a", "/v1/b"].into_iter().collect());
        assert!(parsed.deny.is_empty());
    }

    #[test]
    fn descriptions_and_lists_are_written_as_documented() {
        let description = PolicyDescription {
            name: "app".to_owned(),
            created_at: "t".to_owned(),
            created_by: "disabled".to_owned(),
        };
        let expected = b"{\"name\":\"app\",\"created_at\":\"t\",\"created_by\":\"disabled\"}\n";
        assert_eq!(to_go_json(&description), expected);
        assert_eq!(
            parse_policy_description(expected).expect("JSON"),
            description
        );
        let list = PolicyList {
            login_roles: BTreeMap::new(),
            admins: BTreeMap::new(),
            names: vec!["app".to_owned()],
            continue_at: String::new(),
        };
        let expected = b"{\"names\":[\"app\"],\"continue_at\":\"\"}\n";
        assert_eq!(to_go_json(&list), expected);
        assert_eq!(parse_policy_list(expected).expect("JSON"), list);
    }
}
