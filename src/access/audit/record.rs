//! The audit record for a single request.

use std::borrow::Cow;
use std::net::IpAddr;
use std::time::Duration;

use keswick_base::clock::Timestamp;
use keswick_base::trace::RequestTrace;

/// The outcome of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RequestOutcome {
    /// The request was allowed and succeeded.
    Allowed,
    /// The client is unauthenticated or lacks the permission.
    Denied,
    /// The request failed for a reason other than a denial. If it may have made its change all the
    /// same, `RequestRecord::details` has an entry `result` with the value `unknown`.
    Failed,
}

impl RequestOutcome {
    /// Returns the value of the `outcome` field in a record.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Allowed => "allowed",
            Self::Denied => "denied",
            Self::Failed => "failed",
        }
    }
}

/// Whether the client got the response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ResponseDelivery {
    /// The response was passed to the connection.
    Sent,
    /// The client had disconnected, or the request had timed out.
    Lost,
    /// The client received a 503 instead of the response, because the audit record could not be
    /// written in time.
    Withheld,
}

/// Status recorded if the client disconnected before the response. nginx logs the same code.
pub const CLIENT_CLOSED_REQUEST: u16 = 499;

/// A fact about a request that its path doesn't show, such as the identity to which a policy is
/// assigned.
#[derive(Clone, Debug)]
pub enum Detail {
    /// One name or identity.
    Text(String),
    /// Several names or rules.
    List(Vec<String>),
}

impl Detail {
    /// Creates a [`Detail::Text`].
    pub fn text(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

/// Audit record for a request that reached the authentication step. It never contains the query,
/// key material, plaintexts or ciphertexts.
#[derive(Clone, Debug)]
pub struct RequestRecord<'a> {
    /// When the request ended.
    pub time: Timestamp,
    /// Identity of the client, or empty if it has none.
    pub identity: Cow<'a, str>,
    /// Name of the policy that the client had when it was checked, if any.
    pub policy: Option<Cow<'a, str>>,
    /// HTTP method.
    pub method: Cow<'a, str>,
    /// Percent-decoded path.
    pub path: Cow<'a, str>,
    /// Byte offset of the key name in `path`, or `None` if the path has no key name.
    pub key_at: Option<usize>,
    /// Additional fields of the record, with their names. Empty for most requests.
    pub details: Vec<(&'static str, Detail)>,
    /// Outcome of the request.
    pub outcome: RequestOutcome,
    /// HTTP status of the response, or [`CLIENT_CLOSED_REQUEST`] if there was no response.
    pub status: u16,
    /// Whether the client got the response.
    pub answer: ResponseDelivery,
    /// Time from the request's arrival to its end.
    pub latency: Duration,
    /// IP address of the client, if known.
    pub remote: Option<IpAddr>,
    /// Request ID and trace ID.
    pub trace: RequestTrace,
}

impl RequestRecord<'_> {
    /// Converts the record to an owned one, for a task that outlives the request.
    pub fn into_owned(self) -> RequestRecord<'static> {
        RequestRecord {
            identity: Cow::Owned(self.identity.into_owned()),
            policy: self.policy.map(|policy| Cow::Owned(policy.into_owned())),
            method: Cow::Owned(self.method.into_owned()),
            path: Cow::Owned(self.path.into_owned()),
            time: self.time,
            key_at: self.key_at,
            details: self.details,
            outcome: self.outcome,
            status: self.status,
            answer: self.answer,
            latency: self.latency,
            remote: self.remote,
            trace: self.trace,
        }
    }
}
