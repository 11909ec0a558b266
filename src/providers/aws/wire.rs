//! The subset of the Secrets Manager protocol (AWS JSON 1.1) that the keystore needs.

use keswick_base::secret::SecretBytes;
use keswick_base::text::base64;
use keswick_http_client::{RemoteResponse, SecretText, as_base64};
use serde::{Deserialize, Serialize};

/// Maximum number of secrets that the service returns per page.
pub(super) const PAGE_MAX: u32 = 100;

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct CreateSecret<'a> {
    pub(super) name: &'a str,
    #[serde(flatten)]
    pub(super) value: NewValue<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) kms_key_id: Option<&'a str>,
    pub(super) client_request_token: &'a str,
}

/// The value of a new secret, as a string or as binary.
#[derive(Serialize)]
pub(super) enum NewValue<'a> {
    #[serde(rename = "SecretString")]
    Text(&'a str),
    #[serde(rename = "SecretBinary", serialize_with = "as_base64")]
    Binary(&'a [u8]),
}

impl<'a> NewValue<'a> {
    pub(super) fn of(value: &'a [u8]) -> Self {
        match std::str::from_utf8(value) {
            Ok(text) => Self::Text(text),
            Err(_) => Self::Binary(value),
        }
    }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct GetSecretValue<'a> {
    pub(super) secret_id: &'a str,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct DeleteSecret<'a> {
    pub(super) secret_id: &'a str,
    pub(super) force_delete_without_recovery: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ListSecrets<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) next_token: Option<&'a str>,
    pub(super) max_results: u32,
}

/// Response body of `GetSecretValue`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct SecretValue {
    pub(super) name: String,
    secret_string: Option<SecretText>,
    secret_binary: Option<SecretText>,
}

impl SecretValue {
    /// Returns the secret's string or binary content. Returns `None` if it has neither, or if the
    /// binary content is not base64.
    pub(super) fn into_bytes(self) -> Option<SecretBytes> {
        if let Some(text) = self.secret_string {
            return Some(SecretBytes::new(text.0.expose().as_bytes().to_vec()));
        }

        let encoded = self.secret_binary?;
        let bytes = base64::decode(encoded.0.expose().as_bytes()).ok()?;
        Some(SecretBytes::new(bytes))
    }
}

/// Response body of `ListSecrets`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct SecretList {
    secret_list: Vec<SecretEntry>,
    next_token: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SecretEntry {
    name: String,
}

impl SecretList {
    /// Returns the secret names and the token of the next page.
    pub(super) fn into_names(self) -> (Vec<String>, Option<String>) {
        let names = self.secret_list.into_iter().map(|entry| entry.name);
        let next = self.next_token.filter(|token| !token.is_empty());
        (names.collect(), next)
    }
}

/// The service errors that the keystore distinguishes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum AwsErrorCode {
    Exists,
    NotFound,
    /// The request is invalid in the secret's current state.
    InvalidRequest,
    /// The request rate is too high.
    Throttled,
    /// The credentials are invalid or expired.
    Credentials,
    /// The request signature is invalid. A wrong region or clock skew can also cause this.
    Signature,
    Permission,
    /// The KMS key cannot be used.
    Encryption,
}

#[derive(Deserialize)]
struct AwsErrorBody {
    #[serde(rename = "__type")]
    kind: Option<String>,
    message: Option<String>,
    /// Some services use this spelling of `message`, and some send both.
    #[serde(rename = "Message")]
    capitalized_message: Option<String>,
}

fn parse_error_body(response: &RemoteResponse) -> Option<AwsErrorBody> {
    // A response that isn't JSON comes from an intermediary, not from the service.
    let failure: AwsErrorBody = response.json().ok()?;
    let header = response.headers.get("x-amzn-errortype");
    let kind = failure
        .kind
        .or_else(|| Some(header?.to_str().ok()?.to_owned()))?;

    // The error type can have the form `namespace#Code` or `Code:address`.
    let code = kind.rsplit('#').next().unwrap_or_default();
    let code = code.split(':').next().unwrap_or_default().to_owned();
    Some(AwsErrorBody {
        kind: Some(code),
        message: failure.message.or(failure.capitalized_message),
        capitalized_message: None,
    })
}

/// Classifies an error response by its error type, because the HTTP status is unreliable. Returns
/// `None` for other error types and for responses that are not AWS errors.
pub(super) fn code(response: &RemoteResponse) -> Option<AwsErrorCode> {
    if response.status < 400 {
        return None;
    }

    let kind = parse_error_body(response)?.kind?;
    Some(match kind.as_str() {
        "ResourceExistsException" => AwsErrorCode::Exists,
        "ResourceNotFoundException" => AwsErrorCode::NotFound,
        "InvalidRequestException" => AwsErrorCode::InvalidRequest,
        "ThrottlingException"
        | "Throttling"
        | "TooManyRequestsException"
        | "RequestLimitExceeded"
        | "RequestThrottled"
        | "RequestThrottledException" => AwsErrorCode::Throttled,
        "ExpiredTokenException"
        | "ExpiredToken"
        | "UnrecognizedClientException"
        | "InvalidClientTokenId"
        | "MissingAuthenticationToken"
        | "MissingAuthenticationTokenException" => AwsErrorCode::Credentials,
        "InvalidSignatureException"
        | "SignatureDoesNotMatch"
        | "IncompleteSignature"
        | "IncompleteSignatureException"
        | "RequestExpired" => AwsErrorCode::Signature,
        "AccessDeniedException" | "AccessDenied" | "NotAuthorized" => AwsErrorCode::Permission,
        "EncryptionFailure" | "DecryptionFailure" => AwsErrorCode::Encryption,
        _ => return None,
    })
}

/// Returns the HTTP status of `response`. Maps throttling errors, which AWS reports as 400, to 429.
pub(super) fn status_of(response: &RemoteResponse) -> u16 {
    match code(response) {
        Some(AwsErrorCode::Throttled) => 429,
        _ => response.status,
    }
}

/// Returns whether the error says that the secret is being deleted, now or at the end of its
/// recovery window.
pub(super) fn is_being_deleted(response: &RemoteResponse) -> bool {
    let message = parse_error_body(response).and_then(|failure| failure.message);
    message.is_some_and(|message| {
        let message = message.to_lowercase();
        let texts = [
            "scheduled for deletion",
            "marked for deletion",
            "marked deleted",
            "was deleted",
        ];
        texts.iter().any(|text| message.contains(text))
    })
}

/// Returns the code and message of an error response.
pub(super) fn explain(response: &RemoteResponse) -> Option<String> {
    let failure = parse_error_body(response)?;
    Some(match (failure.kind, failure.message) {
        (Some(kind), Some(message)) => format!("{kind}: {message}"),
        (kind, message) => kind.or(message)?,
    })
}

/// Returns the setting under `keystore.aws.secretsmanager` that probably caused an error.
pub(super) fn hint(response: &RemoteResponse) -> Option<&'static str> {
    Some(match code(response)? {
        AwsErrorCode::Credentials => "credentials",
        AwsErrorCode::Signature => "region, credentials and the clock of this host",
        AwsErrorCode::Permission => "credentials: they lack the permission",
        AwsErrorCode::Encryption => "kmskey",
        AwsErrorCode::Exists
        | AwsErrorCode::NotFound
        | AwsErrorCode::InvalidRequest
        | AwsErrorCode::Throttled => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_message_can_have_either_or_both_spellings() {
        for fields in [
            r#""message":"off""#,
            r#""Message":"off""#,
            r#""message":"off","Message":"off""#,
        ] {
            let response = RemoteResponse {
                status: 400,
                headers: http::HeaderMap::new(),
                body: format!(r#"{{"__type":"DisabledException",{fields}}}"#)
                    .into_bytes()
                    .into(),
                request_line: String::new(),
                may_have_been_done: false,
            };
            assert_eq!(
                explain(&response).as_deref(),
                Some("DisabledException: off"),
                "{fields}"
            );
        }
    }
}
