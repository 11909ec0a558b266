//! JSON messages of the Key Vault secrets API and of the Azure login service.

use std::collections::BTreeMap;

use keswick_http_client::{RemoteResponse, SecretText};
use serde::{Deserialize, Deserializer, Serialize};

/// Request body for storing a secret.
#[derive(Serialize)]
pub(super) struct NewSecret<'a> {
    pub(super) value: &'a str,
}

/// Response to a request that reads a secret.
#[derive(Deserialize)]
pub(super) struct Secret {
    pub(super) value: SecretText,
    #[serde(default)]
    pub(super) attributes: Attributes,
}

/// Response to a request that stores a secret. `id` identifies the new version.
#[derive(Deserialize)]
pub(super) struct SetSecretResponse {
    pub(super) id: String,
}

/// A secret or a secret version in a listing.
#[derive(Deserialize)]
pub(super) struct Item {
    pub(super) id: String,
    #[serde(default)]
    pub(super) attributes: Attributes,
    pub(super) tags: Option<Tags>,
}

type Tags = BTreeMap<String, String>;

/// Request body for replacing the tags of a secret.
#[derive(Serialize)]
pub(super) struct SecretUpdate {
    pub(super) tags: Tags,
}

/// Response to a request that reads a deleted secret.
#[derive(Deserialize)]
pub(super) struct DeletedSecret {
    /// Time of the deletion, in seconds since 1970.
    #[serde(rename = "deletedDate")]
    pub(super) deleted_at: Option<i64>,
    pub(super) tags: Option<Tags>,
}

/// Attributes of a secret. Times are in seconds since 1970.
#[derive(Deserialize, Default)]
pub(super) struct Attributes {
    pub(super) enabled: Option<bool>,
    pub(super) created: Option<i64>,
    #[serde(rename = "nbf")]
    pub(super) not_before: Option<i64>,
    #[serde(rename = "exp")]
    pub(super) expires: Option<i64>,
}

/// One page of a listing.
#[derive(Deserialize)]
pub(super) struct SecretListPage {
    pub(super) value: Vec<Item>,
    #[serde(rename = "nextLink", default)]
    pub(super) next: Option<String>,
}

/// Response body of a login.
#[derive(Deserialize)]
pub(super) struct TokenReply {
    pub(super) access_token: SecretText,
    /// Lifetime of the token in seconds.
    #[serde(default, deserialize_with = "number")]
    pub(super) expires_in: Option<u64>,
    /// Expiry time of the token in seconds since 1970.
    #[serde(default, deserialize_with = "number")]
    pub(super) expires_on: Option<u64>,
}

/// Deserializes a number that may be sent as a string, as the metadata service does. A non-numeric
/// string yields `None`.
fn number<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Number {
        Number(u64),
        Text(String),
    }

    Ok(match Number::deserialize(deserializer)? {
        Number::Number(number) => Some(number),
        Number::Text(text) => text.parse().ok(),
    })
}

/// Error object in a Key Vault response.
#[derive(Deserialize, Default)]
#[serde(default)]
pub(super) struct KeyVaultError {
    pub(super) code: String,
    pub(super) message: String,
    #[serde(rename = "innererror")]
    pub(super) inner: Option<KeyVaultInnerError>,
}

#[derive(Deserialize)]
pub(super) struct KeyVaultInnerError {
    pub(super) code: String,
}

impl KeyVaultError {
    /// Parses the error in `response`. Returns `None` if it is not a Key Vault error.
    pub(super) fn of(response: &RemoteResponse) -> Option<Self> {
        #[derive(Deserialize)]
        struct Body {
            error: KeyVaultError,
        }
        response.json::<Body>().ok().map(|body| body.error)
    }

    /// Returns the more specific code of the inner error, or an empty string if there is no inner
    /// error.
    pub(super) fn inner_code(&self) -> &str {
        self.inner.as_ref().map_or("", |inner| &inner.code)
    }
}

/// Extracts a readable error message from a Key Vault response.
pub(super) fn explain(response: &RemoteResponse) -> Option<String> {
    let problem = KeyVaultError::of(response)?;
    let code = match problem.inner_code() {
        "" => problem.code.as_str(),
        inner => inner,
    };
    Some(format!("{code}: {}", problem.message))
}

/// Extracts a readable error message from a login response.
pub(super) fn explain_login(response: &RemoteResponse) -> Option<String> {
    #[derive(Deserialize)]
    struct Body {
        error: String,
        #[serde(default)]
        error_description: String,
    }

    let body: Body = response.json().ok()?;
    Some(format!("{}: {}", body.error, body.error_description))
}
