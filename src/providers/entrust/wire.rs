//! JSON request and response bodies of the KeyControl API.

use keswick_http_client::{RemoteResponse, SecretText};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Request body of a login.
#[derive(Serialize)]
pub(super) struct LogInBody<'a> {
    pub(super) username: &'a str,
    pub(super) password: &'a str,
}

/// Response body of a login or token renewal.
#[derive(Deserialize)]
pub(super) struct TokenGrant {
    pub(super) access_token: SecretText,
    /// Expiry time of the token, in RFC 3339 format.
    pub(super) expires_at: Option<String>,
}

/// Request body that identifies a box.
#[derive(Serialize)]
pub(super) struct BoxBody<'a> {
    pub(super) box_id: &'a str,
}

/// Request body that creates a secret. The data is in base64.
#[derive(Serialize)]
pub(super) struct NewSecret<'a> {
    pub(super) box_id: &'a str,
    pub(super) name: &'a str,
    pub(super) secret_data: &'a str,
    /// Always null, which means that the secret never expires. If the field were omitted, the box's
    /// default would apply.
    pub(super) expires_at: (),
}

/// A secret's expiry time, kept as raw JSON. Null or absent if the secret never expires.
#[derive(Deserialize, Default)]
#[serde(transparent)]
pub(super) struct SecretExpiry(Value);

impl SecretExpiry {
    /// Returns the expiry time as text for messages, or `None` if the secret never expires.
    pub(super) fn time(&self) -> Option<String> {
        match &self.0 {
            Value::Null => None,
            Value::String(time) if time.is_empty() => None,
            Value::String(time) => Some(time.clone()),
            other => Some(other.to_string()),
        }
    }
}

/// Response body of `CreateSecret`.
#[derive(Deserialize)]
pub(super) struct CreateSecretResponse {
    #[serde(default)]
    pub(super) expires_at: SecretExpiry,
}

/// Request body that identifies a secret.
#[derive(Serialize)]
pub(super) struct SecretBody<'a> {
    pub(super) box_id: &'a str,
    pub(super) secret_id: &'a str,
}

/// Response body of `CheckoutSecret`. The data is in base64.
#[derive(Deserialize)]
pub(super) struct Secret {
    pub(super) secret_data: SecretText,
    #[serde(default)]
    pub(super) expires_at: SecretExpiry,
}

/// Request body for one page of a listing.
#[derive(Serialize)]
pub(super) struct ListBody<'a> {
    pub(super) box_id: &'a str,
    pub(super) max_items: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) next_token: Option<&'a str>,
}

/// One page of a listing. The aliases exist because MinIO KES matches field names
/// case-insensitively.
#[derive(Deserialize)]
pub(super) struct Secrets {
    #[serde(alias = "Secrets")]
    pub(super) secrets: Vec<ListedSecret>,
    #[serde(alias = "NextToken", alias = "Next_token")]
    pub(super) next_token: Option<String>,
}

/// A secret in a listing.
#[derive(Deserialize)]
pub(super) struct ListedSecret {
    #[serde(alias = "Name")]
    pub(super) name: String,
    #[serde(alias = "Expired", default)]
    pub(super) expired: bool,
}

/// Extracts the error message from a response, if it has one.
pub(super) fn extract_error_message(response: &RemoteResponse) -> Option<String> {
    #[derive(Deserialize)]
    struct Body {
        error: String,
    }
    response.json::<Body>().ok().map(|body| body.error)
}
