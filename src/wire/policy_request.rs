//! Request bodies of `/v1/policy/write/` and `/v1/policy/assign/`: parsers for the server and
//! encoders for the client. The parsers are as lenient as those of [`crate::request`], because
//! clients from before 2023-10 capitalize field names.

use keswick_base::text::json_object::{self as object, Members, is_field};
use serde::Serialize;
use serde::de::MapAccess;

use crate::go_json::to_go_json;
use crate::policy::Patterns;
use crate::request::InvalidBody;

/// Query parameter of `/v1/policy/delete/` that makes the deletion fail if the policy is still
/// assigned to an identity.
pub const ONLY_UNUSED: &str = "unused";

/// Request body of `/v1/policy/write/`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct WritePolicyRequest {
    /// Path patterns that are allowed unless also denied.
    pub allow: Patterns,
    /// Path patterns that are denied.
    pub deny: Patterns,
}

/// Request body of `/v1/policy/assign/`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct AssignRequest {
    /// Identity to assign the policy to; empty if missing.
    pub identity: String,
}

/// Parses the request body of `/v1/policy/write/`. The patterns may be an array, or the keys of an
/// object.
///
/// # Errors
///
/// [`InvalidBody`] if the body is empty, is not JSON, or has a field of the wrong type.
pub fn parse_policy_request(body: &[u8]) -> Result<WritePolicyRequest, InvalidBody> {
    object::parse(body).map_err(|_| InvalidBody)
}

/// Parses the request body of `/v1/policy/assign/`.
///
/// # Errors
///
/// [`InvalidBody`] if the body is empty, is not JSON, or has a field of the wrong type.
pub fn parse_assign_request(body: &[u8]) -> Result<AssignRequest, InvalidBody> {
    object::parse(body).map_err(|_| InvalidBody)
}

/// Encodes the request body of `/v1/policy/write/`. Uses arrays, which every server with this route
/// accepts.
pub fn policy_request(request: &WritePolicyRequest) -> Vec<u8> {
    #[derive(Serialize)]
    struct Body<'a> {
        allow: Vec<&'a String>,
        deny: Vec<&'a String>,
    }

    to_go_json(&Body {
        allow: request.allow.0.iter().collect(),
        deny: request.deny.0.iter().collect(),
    })
}

/// Encodes the request body of `/v1/policy/assign/`.
pub fn assign_request(identity: &str) -> Vec<u8> {
    #[derive(Serialize)]
    struct Body<'a> {
        identity: &'a str,
    }
    to_go_json(&Body { identity })
}

impl<'de> Members<'de> for WritePolicyRequest {
    fn read<A: MapAccess<'de>>(&mut self, name: &[u8], map: &mut A) -> Result<bool, A::Error> {
        if is_field(name, "allow") {
            self.allow = map.next_value()?;
        } else if is_field(name, "deny") {
            self.deny = map.next_value()?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }
}

impl<'de> Members<'de> for AssignRequest {
    fn read<A: MapAccess<'de>>(&mut self, name: &[u8], map: &mut A) -> Result<bool, A::Error> {
        let is_known = is_field(name, "identity");
        if is_known {
            self.identity = object::text(map)?;
        }
        Ok(is_known)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(allow: &[&str], deny: &[&str]) -> WritePolicyRequest {
        WritePolicyRequest {
            allow: allow.iter().copied().collect(),
            deny: deny.iter().copied().collect(),
        }
    }

    #[test]
    fn every_shape_of_a_policy_is_read() {
        let expected = request(&["/v1/a", "/v1/b"], &[]);
        for body in [
            r#"{"allow":["/v1/b","/v1/a"],"deny":[]}"#,
            r#"{"allow":{"/v1/a":{},"/v1/b":{}}}"#,
            r#"{"Allow":["/v1/a","/v1/b"],"Deny":null,"Info":{"name":"","created_at":"0001-01-01T00:00:00Z"}}"#,
            r#"{"ALLOW":["/v1/c"],"allow":["/v1/a","/v1/b","/v1/a"]} trailing"#,
        ] {
            let parsed = parse_policy_request(body.as_bytes()).expect(body);
            assert_eq!(parsed, expected, "{body}");
        }
        for body in ["null", "{}", r#"{"allow":null}"#] {
            let parsed = parse_policy_request(body.as_bytes()).expect(body);
            assert_eq!(parsed, WritePolicyRequest::default(), "{body}");
        }
    }

    #[test]
    fn an_invalid_policy_body_is_rejected() {
        for body in [
            "",
            "[]",
            "\"x\"",
            "{",
            r#"{"allow":"/v1/a"}"#,
            r#"{"allow":[1]}"#,
            r#"{"deny":7}"#,
        ] {
            assert_eq!(
                parse_policy_request(body.as_bytes()),
                Err(InvalidBody),
                "{body}"
            );
        }
    }

    #[test]
    fn an_assignment_names_an_identity() {
        let parse =
            |body: &str| parse_assign_request(body.as_bytes()).map(|request| request.identity);
        assert_eq!(parse(r#"{"Identity":"ab"}"#).as_deref(), Ok("ab"));
        assert_eq!(parse("{}").as_deref(), Ok(""));
        assert_eq!(parse(r#"{"identity":null}"#).as_deref(), Ok(""));
        assert_eq!(parse(r#"{"identity":["ab"]}"#), Err(InvalidBody));
        assert_eq!(parse(""), Err(InvalidBody));
    }

    #[test]
    fn the_requests_of_the_client_round_trip() {
        let json = policy_request(&request(&["/v1/<a>"], &["/v1/b"]));
        let expected = "{\"allow\":[\"/v1/\\u003ca\\u003e\"],\"deny\":[\"/v1/b\"]}\n";
        assert_eq!(json, expected.as_bytes());
        assert_eq!(
            parse_policy_request(&json),
            Ok(request(&["/v1/<a>"], &["/v1/b"]))
        );
        assert_eq!(assign_request("ab"), b"{\"identity\":\"ab\"}\n");
    }
}
