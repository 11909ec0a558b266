//! JSON request and response bodies of the CipherTrust Manager API.

use keswick_http_client::{RemoteResponse, SecretText};
use serde::{Deserialize, Serialize};

/// Request body of a login.
#[derive(Serialize)]
pub(super) struct LogInBody<'a> {
    pub(super) grant_type: &'static str,
    pub(super) refresh_token: &'a str,
    /// Domain to log in to. Sent even if empty.
    pub(super) domain: &'a str,
}

/// Response body of a login.
#[derive(Deserialize)]
pub(super) struct TokenGrant {
    pub(super) token_type: String,
    pub(super) jwt: SecretText,
    /// Lifetime of the token in seconds.
    pub(super) duration: u64,
}

/// Request body that creates a secret.
#[derive(Serialize)]
pub(super) struct NewSecret<'a> {
    #[serde(rename = "dataType")]
    data_type: &'static str,
    material: &'a str,
    name: &'a str,
}

impl<'a> NewSecret<'a> {
    pub(super) fn new(name: &'a str, material: &'a str) -> Self {
        Self {
            data_type: "seed",
            material,
            name,
        }
    }
}

/// Response body of an export.
#[derive(Deserialize)]
pub(super) struct Secret {
    pub(super) material: SecretText,
}

/// One page of a listing.
#[derive(Deserialize)]
pub(super) struct Secrets {
    pub(super) skip: usize,
    pub(super) total: usize,
    /// The secrets, or `None` if the server has sent `null` for an empty page.
    #[serde(deserialize_with = "Option::deserialize")]
    pub(super) resources: Option<Vec<ListedSecret>>,
}

/// A secret in a listing.
#[derive(Deserialize)]
pub(super) struct ListedSecret {
    pub(super) name: String,
}

#[derive(Deserialize)]
struct ErrorBody {
    code: i64,
    #[serde(rename = "codeDesc")]
    description: String,
}

/// Returns whether the response is an error from CipherTrust Manager itself, rather than from a
/// proxy.
pub(super) fn is_service_error(response: &RemoteResponse) -> bool {
    response.json::<ErrorBody>().is_ok()
}

/// Extracts the error message from a response, if it has one.
pub(super) fn extract_error_message(response: &RemoteResponse) -> Option<String> {
    let problem: ErrorBody = response.json().ok()?;
    Some(format!("{} ({})", problem.description, problem.code))
}
