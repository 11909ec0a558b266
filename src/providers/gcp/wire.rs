//! JSON request and response bodies of the Secret Manager REST API, limited to the fields in use.

use std::time::Duration;

use keswick_base::clock::Timestamp;
use keswick_base::secret::SecretBytes;
use keswick_base::text::base64;
use keswick_http_client::{RemoteResponse, SecretText, as_base64};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// Returns the request body that creates a secret in `locations`, or with automatic replication if
/// there are none.
pub(super) fn new_secret(locations: &[String]) -> Value {
    let replicas = locations
        .iter()
        .map(|name| json!({ "location": name }))
        .collect::<Vec<_>>();
    if replicas.is_empty() {
        json!({ "replication": { "automatic": {} } })
    } else {
        json!({ "replication": { "userManaged": { "replicas": replicas } } })
    }
}

/// Request body of `addVersion`.
#[derive(Serialize)]
pub(super) struct NewPayload<'a> {
    payload: NewData<'a>,
}

#[derive(Serialize)]
struct NewData<'a> {
    #[serde(serialize_with = "as_base64")]
    data: &'a [u8],
}

impl<'a> NewPayload<'a> {
    pub(super) fn of(data: &'a [u8]) -> Self {
        Self {
            payload: NewData { data },
        }
    }
}

/// Response body of `addVersion`.
#[derive(Deserialize)]
pub(super) struct AddedVersion {
    name: String,
}

impl AddedVersion {
    pub(super) fn is_first(&self) -> bool {
        self.name.ends_with("/versions/1")
    }
}

/// Response body of `access`.
#[derive(Deserialize)]
pub(super) struct AccessedVersion {
    pub(super) name: String,
    payload: Payload,
}

#[derive(Deserialize)]
struct Payload {
    data: Option<SecretText>,
}

impl AccessedVersion {
    /// Returns the payload, or `None` if it is missing or not valid base64.
    pub(super) fn into_bytes(self) -> Option<SecretBytes> {
        let data = self.payload.data?;
        let bytes = base64::decode(data.0.expose().as_bytes()).ok()?;
        Some(SecretBytes::new(bytes))
    }
}

/// The creation time from a secret's metadata.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct SecretCreationTime {
    create_time: String,
}

impl SecretCreationTime {
    /// Returns the secret's age, using the response's `Date` header as the current time. Returns
    /// `None` if either timestamp is missing or invalid.
    pub(super) fn age_at(&self, response: &RemoteResponse) -> Option<Duration> {
        let created = Timestamp::parse_rfc3339(&self.create_time)?;
        let date = response.headers.get(http::header::DATE)?.to_str().ok()?;
        let date = jiff::fmt::rfc2822::parse(date).ok()?.timestamp();
        let age = date.as_second().checked_sub(created.seconds)?;
        u64::try_from(age).ok().map(Duration::from_secs)
    }
}

/// One page of a listing. An empty page has no `secrets` field.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct SecretList {
    #[serde(default)]
    secrets: Vec<SecretEntry>,
    next_page_token: Option<String>,
}

#[derive(Deserialize)]
struct SecretEntry {
    name: String,
}

impl SecretList {
    /// Returns the secret names and the token of the next page, or `None` if a resource name is
    /// malformed.
    pub(super) fn into_names(self) -> Option<(Vec<String>, Option<String>)> {
        let last_segment = |entry: SecretEntry| {
            let (_, name) = entry.name.rsplit_once('/')?;
            Some(name.to_owned())
        };
        let names: Option<Vec<String>> = self.secrets.into_iter().map(last_segment).collect();
        let next = self.next_page_token.filter(|token| !token.is_empty());
        Some((names?, next))
    }
}

/// GCP error statuses that the keystore distinguishes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Status {
    AlreadyExists,
    NotFound,
    PermissionDenied,
    Unauthenticated,
}

#[derive(Deserialize)]
struct Failure {
    error: FailureDetails,
}

#[derive(Deserialize)]
struct FailureDetails {
    status: Option<String>,
    message: Option<String>,
}

fn failure(response: &RemoteResponse) -> Option<FailureDetails> {
    response.json::<Failure>().ok().map(|failure| failure.error)
}

/// Returns the status of a GCP error response. Returns `None` for statuses that need no special
/// handling, and for all other responses.
pub(super) fn status(response: &RemoteResponse) -> Option<Status> {
    if response.status < 400 {
        return None;
    }

    let failure = failure(response)?;
    let message = failure.message.unwrap_or_default();
    Some(match failure.status?.as_str() {
        "ALREADY_EXISTS" => Status::AlreadyExists,
        // A missing project must not be reported as a missing secret.
        "NOT_FOUND" if message.contains("Project") && !message.contains("/secrets/") => {
            Status::PermissionDenied
        }
        "NOT_FOUND" => Status::NotFound,
        "PERMISSION_DENIED" => Status::PermissionDenied,
        "UNAUTHENTICATED" => Status::Unauthenticated,
        _ => return None,
    })
}

/// Extracts the status and message from a GCP error response.
pub(super) fn extract_error_message(response: &RemoteResponse) -> Option<String> {
    let failure = failure(response)?;
    Some(match (failure.status, failure.message) {
        (Some(status), Some(message)) => format!("{status}: {message}"),
        (status, message) => status.or(message)?,
    })
}
