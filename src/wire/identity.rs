//! Response bodies of `/v1/identity/describe/`, `/v1/identity/self/describe` and
//! `/v1/identity/list/`.

use serde::{Deserialize, Deserializer, Serialize};

use crate::lenient::{is_false, zero_time};
use crate::policy::{Patterns, PolicyResponse};
use crate::status::reader;

/// Response body of `/v1/identity/describe/`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct IdentityDescription {
    /// Whether the identity is an admin; omitted if false.
    #[serde(default, skip_serializing_if = "is_false")]
    pub admin: bool,
    /// Name of the assigned policy, or `(admin:NAME)` for a named admin; omitted if empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub policy: String,
    /// Creation time in RFC 3339 format, in the server's time zone.
    #[serde(default = "zero_time")]
    pub created_at: String,
    /// Identity of the admin that created this identity; omitted if empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub created_by: String,
}

/// Response body of `/v1/identity/self/describe`.
///
/// The parser also accepts two formats of other servers. Instead of the fields `policy`, `allow`
/// and `deny`, they send the policy as an object, with or without its name.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(!from))]
#[serde(from = "SelfDescriptionFormats")]
pub struct SelfDescription {
    /// Identity of the caller.
    pub identity: String,
    /// Whether the caller is an admin; omitted if false.
    #[serde(skip_serializing_if = "is_false")]
    pub admin: bool,
    /// Creation time in RFC 3339 format, in the server's time zone.
    pub created_at: String,
    /// Identity of the admin that created this identity; omitted if empty.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub created_by: String,
    /// Name of the caller's policy; omitted if empty.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub policy: String,
    /// Path patterns that the policy allows; omitted if empty.
    #[serde(skip_serializing_if = "Patterns::is_empty")]
    pub allow: Patterns,
    /// Path patterns that the policy denies; omitted if empty.
    #[serde(skip_serializing_if = "Patterns::is_empty")]
    pub deny: Patterns,
}

/// Response body of `/v1/identity/list/`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct IdentityList {
    /// Identities, sorted bytewise.
    #[serde(default)]
    pub identities: Vec<String>,
    /// Always present and always empty: all identities are returned in one page.
    #[serde(default)]
    pub continue_at: String,
}

reader!(parse_identity_description -> IdentityDescription, "/v1/identity/describe/");
reader!(parse_self_description -> SelfDescription, "/v1/identity/self/describe");
reader!(parse_identity_list -> IdentityList, "/v1/identity/list/");

/// Union of all accepted formats of [`SelfDescription`].
#[derive(Deserialize)]
struct SelfDescriptionFormats {
    #[serde(default)]
    identity: String,
    #[serde(default)]
    admin: bool,
    #[serde(default = "zero_time")]
    created_at: String,
    #[serde(default)]
    created_by: String,
    #[serde(default)]
    policy_name: String,
    #[serde(default, deserialize_with = "deserialize_policy")]
    policy: Option<PolicyNameOrBody>,
    #[serde(default)]
    allow: Patterns,
    #[serde(default)]
    deny: Patterns,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum PolicyNameOrBody {
    Name(String),
    Body(Box<PolicyResponse>),
}

fn deserialize_policy<'de, D: Deserializer<'de>>(
    value: D,
) -> Result<Option<PolicyNameOrBody>, D::Error> {
    Option::deserialize(value)
}

impl From<SelfDescriptionFormats> for SelfDescription {
    fn from(fields: SelfDescriptionFormats) -> Self {
        let (name, allow, deny) = match fields.policy {
            None => (fields.policy_name, fields.allow, fields.deny),
            Some(PolicyNameOrBody::Name(name)) => (name, fields.allow, fields.deny),
            Some(PolicyNameOrBody::Body(policy)) if policy.name.is_empty() => {
                (fields.policy_name, policy.allow, policy.deny)
            }
            Some(PolicyNameOrBody::Body(policy)) => (policy.name, policy.allow, policy.deny),
        };

        Self {
            identity: fields.identity,
            admin: fields.admin,
            created_at: fields.created_at,
            created_by: fields.created_by,
            policy: name,
            allow,
            deny,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::go_json::to_go_json;

    fn app() -> SelfDescription {
        SelfDescription {
            identity: "ea98".to_owned(),
            admin: false,
            created_at: "t".to_owned(),
            created_by: "3ecf".to_owned(),
            policy: "app".to_owned(),
            allow: ["/v1/a"].into_iter().collect(),
            deny: Patterns::default(),
        }
    }

    #[test]
    fn a_description_is_written_as_documented() {
        let admin = IdentityDescription {
            admin: true,
            policy: String::new(),
            created_at: "t".to_owned(),
            created_by: String::new(),
        };
        let expected = b"{\"admin\":true,\"created_at\":\"t\"}\n";
        assert_eq!(to_go_json(&admin), expected);
        assert_eq!(parse_identity_description(expected).expect("JSON"), admin);
        let other = IdentityDescription {
            admin: false,
            policy: "app".to_owned(),
            created_by: "3ecf".to_owned(),
            ..admin
        };
        let expected = b"{\"policy\":\"app\",\"created_at\":\"t\",\"created_by\":\"3ecf\"}\n";
        assert_eq!(to_go_json(&other), expected);
        assert_eq!(parse_identity_description(expected).expect("JSON"), other);
    }

    #[test]
    fn a_self_description_is_written_as_documented() {
        let expected = b"{\"identity\":\"ea98\",\"created_at\":\"t\",\"created_by\":\"3ecf\",\"policy\":\"app\",\"allow\":{\"/v1/a\":{}}}\n";
        assert_eq!(to_go_json(&app()), expected);
        assert_eq!(parse_self_description(expected).expect("JSON"), app());
        let admin = SelfDescription {
            admin: true,
            created_by: String::new(),
            policy: String::new(),
            allow: Patterns::default(),
            ..app()
        };
        let expected = b"{\"identity\":\"ea98\",\"admin\":true,\"created_at\":\"t\"}\n";
        assert_eq!(to_go_json(&admin), expected);
        assert_eq!(parse_self_description(expected).expect("JSON"), admin);
    }

    #[test]
    fn a_self_description_of_another_server_is_read() {
        for body in [
            r#"{"identity":"ea98","created_at":"t","created_by":"3ecf",
                "policy":{"name":"app","allow":{"/v1/a":{}},"created_at":"u"}}"#,
            r#"{"identity":"ea98","created_at":"t","created_by":"3ecf","policy_name":"app",
                "policy":{"allow":["/v1/a"],"created_at":"u"},"ttl":"1h","children":[]}"#,
        ] {
            assert_eq!(parse_self_description(body.as_bytes()).expect(body), app());
        }
    }

    #[test]
    fn a_list_is_written_as_documented() {
        let list = IdentityList {
            identities: vec!["3ecf".to_owned()],
            continue_at: String::new(),
        };
        let expected = b"{\"identities\":[\"3ecf\"],\"continue_at\":\"\"}\n";
        assert_eq!(to_go_json(&list), expected);
        assert_eq!(parse_identity_list(expected).expect("JSON"), list);
    }
}
