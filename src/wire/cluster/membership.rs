//! Request bodies that add, promote and remove the members of a cluster.

use keswick_base::text::json_object::{self as object, Members, is_field};
use serde::Serialize;
use serde::de::MapAccess;

use crate::go_json;
use crate::request::InvalidBody;

/// Request body of `/v1/cluster/join`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct JoinRequest {
    /// Name that the joining node must have.
    pub name: String,
    /// Address on which the joining node listens for other nodes, as `HOST:PORT`.
    pub address: String,
    /// Whether the node stays a learner, without a vote.
    #[cfg_attr(feature = "schemas", schemars(default))]
    pub learner: bool,
}

impl<'de> Members<'de> for JoinRequest {
    fn read<A: MapAccess<'de>>(&mut self, name: &[u8], map: &mut A) -> Result<bool, A::Error> {
        if is_field(name, "name") {
            self.name = object::text(map)?;
        } else if is_field(name, "address") {
            self.address = object::text(map)?;
        } else if is_field(name, "learner") {
            self.learner = map.next_value::<Option<bool>>()?.unwrap_or_default();
        } else {
            return Ok(false);
        }
        Ok(true)
    }
}

/// Encodes the request body of `/v1/cluster/join`.
pub fn join(request: &JoinRequest) -> Vec<u8> {
    go_json::to_go_json(request)
}

/// Parses the request body of `/v1/cluster/join`.
///
/// # Errors
///
/// [`InvalidBody`] if the body is empty, is not JSON, or has a field of the wrong type.
pub fn parse_join(body: &[u8]) -> Result<JoinRequest, InvalidBody> {
    object::parse(body).map_err(|_| InvalidBody)
}

/// Optional request body of `/v1/cluster/promote/`, `/v1/cluster/remove/` and `/v1/cluster/leave`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(default))]
pub struct MemberChangeRequest {
    /// Whether to proceed even if the reachable members would have no quorum afterwards.
    pub force: bool,
}

impl<'de> Members<'de> for MemberChangeRequest {
    fn read<A: MapAccess<'de>>(&mut self, name: &[u8], map: &mut A) -> Result<bool, A::Error> {
        if !is_field(name, "force") {
            return Ok(false);
        }
        self.force = map.next_value::<Option<bool>>()?.unwrap_or_default();
        Ok(true)
    }
}

/// Encodes the request body of a membership change.
pub fn member_change(change: &MemberChangeRequest) -> Vec<u8> {
    go_json::to_go_json(change)
}

/// Parses the request body of a membership change. The body may be empty.
///
/// # Errors
///
/// [`InvalidBody`] if there is a body, and it is not such a request.
pub fn parse_member_change(body: &[u8]) -> Result<MemberChangeRequest, InvalidBody> {
    match body {
        [] => Ok(MemberChangeRequest::default()),
        body => object::parse(body).map_err(|_| InvalidBody),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_join_request_round_trips() {
        let request = JoinRequest {
            name: "node4".to_owned(),
            address: "h:7374".to_owned(),
            learner: true,
        };
        let body = join(&request);
        let expected = b"{\"name\":\"node4\",\"address\":\"h:7374\",\"learner\":true}\n";
        assert_eq!(body, expected);
        assert_eq!(parse_join(&body), Ok(request));

        let voter = parse_join(br#"{"Name":"n","address":null,"learner":null,"x":1}"#);
        let expected = JoinRequest {
            name: "n".to_owned(),
            ..JoinRequest::default()
        };
        assert_eq!(voter, Ok(expected));

        for body in [&b""[..], b"[]", b"{\"learner\":1}"] {
            assert_eq!(parse_join(body), Err(InvalidBody));
        }
    }

    #[test]
    fn only_true_forces_a_change() {
        let change = MemberChangeRequest { force: true };
        let body = member_change(&change);
        assert_eq!(body, b"{\"force\":true}\n");
        assert_eq!(parse_member_change(&body), Ok(change));
        for body in [&b""[..], b"{}"] {
            let unforced = MemberChangeRequest { force: false };
            assert_eq!(parse_member_change(body), Ok(unforced));
        }
        for body in [&b"force"[..], b"{\"force\":\"true\"}", b"[true]"] {
            assert_eq!(parse_member_change(body), Err(InvalidBody));
        }
    }
}
