//! The events streamed by `/v1/log/audit` and `/v1/log/error`.

use serde::{Deserialize, Serialize};

use crate::go_json::to_go_json;
use crate::lenient::{or_default, zero_time};

/// An audit event: a request and its response.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct AuditEvent {
    /// Time in RFC 3339 format with nanoseconds, in the server's time zone.
    #[serde(default = "zero_time")]
    pub time: String,
    /// The request.
    #[serde(default, deserialize_with = "or_default")]
    pub request: AuditRequest,
    /// The response.
    #[serde(default, deserialize_with = "or_default")]
    pub response: AuditResponse,
    /// Number of events before this one that were dropped, because the client has read too slowly;
    /// omitted if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost: Option<u64>,
}

/// The request in an audit event.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct AuditRequest {
    /// IP address of the client; omitted if empty.
    #[serde(
        deserialize_with = "or_default",
        skip_serializing_if = "String::is_empty"
    )]
    pub ip: String,
    /// Path of the URL, percent-decoded.
    #[serde(deserialize_with = "or_default")]
    pub path: String,
    /// Identity of the client; omitted if empty.
    #[serde(
        deserialize_with = "or_default",
        skip_serializing_if = "String::is_empty"
    )]
    pub identity: String,
}

/// The response in an audit event.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct AuditResponse {
    /// HTTP status.
    #[serde(deserialize_with = "or_default")]
    pub code: u16,
    /// Response time in nanoseconds. MinIO KES writes milliseconds here, but every client reads
    /// nanoseconds.
    #[serde(deserialize_with = "or_default")]
    pub time: u64,
}

/// One line of the error log.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ErrorEvent {
    /// One log record in the console's text format, without a line break.
    #[serde(deserialize_with = "or_default")]
    pub message: String,
    /// Number of events before this one that were dropped, because the client has read too slowly;
    /// omitted if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost: Option<u64>,
}

impl AuditEvent {
    /// Encodes the event as the server streams it: one JSON object and a line break.
    pub fn to_line(&self) -> Vec<u8> {
        to_go_json(self)
    }

    /// Encodes the event as the MinIO KES client prints it. Unlike [`Self::to_line`], this includes
    /// empty fields.
    pub fn to_client_line(&self) -> Vec<u8> {
        #[derive(Serialize)]
        struct Event<'a> {
            time: &'a str,
            request: Request<'a>,
            response: &'a AuditResponse,
            #[serde(skip_serializing_if = "Option::is_none")]
            lost: Option<u64>,
        }

        #[derive(Serialize)]
        struct Request<'a> {
            ip: &'a str,
            path: &'a str,
            identity: &'a str,
        }

        to_go_json(&Event {
            time: &self.time,
            request: Request {
                ip: &self.request.ip,
                path: &self.request.path,
                identity: &self.request.identity,
            },
            response: &self.response,
            lost: self.lost,
        })
    }
}

impl ErrorEvent {
    /// Encodes the event as the server streams it: one JSON object and a line break.
    pub fn to_line(&self) -> Vec<u8> {
        to_go_json(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event() -> AuditEvent {
        AuditEvent {
            time: "2026-11-22T01:15:34.656861938Z".to_owned(),
            request: AuditRequest {
                ip: "192.0.2.7".to_owned(),
                path: "/v1/key/create/my-key".to_owned(),
                identity: "3ecf".to_owned(),
            },
            response: AuditResponse { code: 200, time: 3 },
            lost: None,
        }
    }

    #[test]
    fn an_audit_line_is_written_as_documented() {
        let expected = "{\"time\":\"2026-11-22T01:15:34.656861938Z\",\"request\":{\"ip\":\"192.0.2.7\",\"path\":\"/v1/key/create/my-key\",\"identity\":\"3ecf\"},\"response\":{\"code\":200,\"time\":3}}\n";
        assert_eq!(event().to_line(), expected.as_bytes());
        assert_eq!(event().to_client_line(), expected.as_bytes());
        assert_eq!(
            serde_json::from_str::<AuditEvent>(expected).expect("JSON"),
            event()
        );
    }

    #[test]
    fn empty_client_fields_are_omitted_by_the_server_but_printed_by_the_client() {
        let mut event = event();
        event.time = "t".to_owned();
        event.request = AuditRequest {
            path: "/version".to_owned(),
            ..AuditRequest::default()
        };
        let line = "{\"time\":\"t\",\"request\":{\"path\":\"/version\"},\"response\":{\"code\":200,\"time\":3}}\n";
        assert_eq!(event.to_line(), line.as_bytes());
        let line = "{\"time\":\"t\",\"request\":{\"ip\":\"\",\"path\":\"/version\",\"identity\":\"\"},\"response\":{\"code\":200,\"time\":3}}\n";
        assert_eq!(event.to_client_line(), line.as_bytes());
    }

    #[test]
    fn an_error_line_is_written_as_documented() {
        let event = ErrorEvent {
            lost: None,
            message: "level=INFO msg=\"<x>\"".to_owned(),
        };
        let expected = b"{\"message\":\"level=INFO msg=\\\"\\u003cx\\u003e\\\"\"}\n";
        assert_eq!(event.to_line(), expected);
        assert_eq!(
            serde_json::from_slice::<ErrorEvent>(expected).expect("JSON"),
            event
        );
    }
}
