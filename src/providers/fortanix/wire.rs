//! JSON request and response bodies of the SDKMS API.

use keswick_http_client::{RemoteResponse, SecretText};
use serde::{Deserialize, Serialize};

/// Request body that creates an object.
#[derive(Serialize)]
pub(super) struct NewObject<'a> {
    obj_type: &'static str,
    name: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    group_id: &'a str,
    key_ops: [&'static str; 2],
    value: &'a str,
    enabled: bool,
}

impl<'a> NewObject<'a> {
    /// Builds the request for an opaque, exportable object. `value` must be in base64.
    pub(super) fn new(name: &'a str, group_id: &'a str, value: &'a str) -> Self {
        Self {
            obj_type: "OPAQUE",
            name,
            group_id,
            key_ops: ["EXPORT", "APPMANAGEABLE"],
            value,
            enabled: true,
        }
    }
}

/// Request body that identifies an object by name.
#[derive(Serialize)]
pub(super) struct ByName<'a> {
    pub(super) name: &'a str,
}

/// Response body of an export. The value is in base64.
#[derive(Deserialize)]
pub(super) struct ExportResponse {
    pub(super) value: SecretText,
    pub(super) enabled: bool,
    pub(super) kid: String,
}

/// An object in a listing.
#[derive(Deserialize)]
pub(super) struct Object {
    pub(super) name: Option<String>,
}

/// Response body of a login. The session is only created to verify the API key.
#[derive(Deserialize)]
pub(super) struct LoginResponse {
    pub(super) access_token: SecretText,
}

/// Extracts the error message from a response: the JSON field `message`, or else the body as text.
pub(super) fn extract_error_message(response: &RemoteResponse) -> Option<String> {
    #[derive(Deserialize)]
    struct Body {
        message: String,
    }

    match response.json::<Body>() {
        Ok(body) => Some(body.message),
        Err(_) => String::from_utf8(response.body.to_vec()).ok(),
    }
}
