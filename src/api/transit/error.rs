//! Maps errors to Vault's error responses. Clients compare both status and text.

use std::borrow::Cow;

use bytes::Bytes;
use keswick_access::Refusal;
use keswick_crypto::cipher::Cipher;
use keswick_crypto::signing::{SignatureError, SigningKeyType};
use keswick_keys::KeyError;
use keswick_wire::transit::error_response;

use super::kv;
use super::route::TransitOperation;
use crate::message::error::ApiError;
use crate::message::error_reply::status_and_message;
use crate::message::reply::Reply;

/// Returns the Vault response for `error`.
pub(super) fn error_reply(call: TransitOperation, error: &ApiError) -> Reply {
    let (status, text) = match (call, status_and_text(call, error)) {
        (TransitOperation::Kv(_), (status, text)) => kv::status_and_text(error, status, &text),
        (_, response) => response,
    };

    Reply {
        status,
        close: matches!(error, ApiError::BodyTimedOut | ApiError::TimedOut),
        ..Reply::with_content_type("application/json", Bytes::from(error_response(&text)))
    }
}

/// Returns the 404 response for an unknown path.
pub(super) fn no_route(path: &str) -> Reply {
    let path = path.strip_prefix("/v1/").unwrap_or(path);
    let text = format!("no handler for route \"{path}\". route entry not found.");
    Reply {
        status: 404,
        ..Reply::with_content_type("application/json", Bytes::from(error_response(&text)))
    }
}

/// Returns the status and the message with which Vault reports `error`.
pub(super) fn status_and_text(
    call: TransitOperation,
    error: &ApiError,
) -> (u16, Cow<'static, str>) {
    let fixed = |status: u16, text: &'static str| (status, Cow::Borrowed(text));

    match error {
        ApiError::Refused(Refusal::NotAuthenticated(_) | Refusal::NotAllowed) => {
            fixed(403, "permission denied")
        }
        ApiError::Key(KeyError::Refused(Refusal::NotAllowed) | KeyError::ClientsKey) => {
            fixed(403, "permission denied")
        }
        ApiError::Key(error) if error.is_forwarded_denial() => fixed(403, "permission denied"),
        ApiError::Key(KeyError::NotAuthentic | KeyError::VersionMissing(_)) => {
            fixed(400, "cipher: message authentication failed")
        }
        ApiError::Key(KeyError::WrongPurpose(algorithm)) => (
            400,
            wrong_purpose_text(call, key_type_name(algorithm)).into(),
        ),
        ApiError::Key(KeyError::Signature(SignatureError::UnknownVersion)) => match call {
            TransitOperation::Sign(_) => fixed(
                400,
                "requested version for signing is higher than the latest key version",
            ),
            _ => fixed(400, "invalid signature: version is too new"),
        },
        ApiError::Key(
            KeyError::VersionDisabled(_) | KeyError::Signature(SignatureError::DisabledVersion),
        ) => fixed(
            400,
            "ciphertext or signature version is disallowed by policy (too old)",
        ),
        ApiError::Key(error) if error.is_not_found() => missing_key_error(call),
        ApiError::MethodNotAllowed { .. } => fixed(405, "unsupported operation"),
        ApiError::InvalidBody => fixed(400, "failed to decode JSON input"),
        error => match (call, status_and_message(error)) {
            // Vault has no status for a conflict with the state of a key, such as its protection
            // against deletion.
            (
                TransitOperation::DeleteKey
                | TransitOperation::Hmac(_)
                | TransitOperation::Verify(_),
                (409, text),
            ) => (400, text),
            (_, response) => response,
        },
    }
}

/// Returns Vault's name for the type of a key with this `algorithm` in the KES API.
pub(super) fn key_type_name(algorithm: &str) -> &'static str {
    match (SigningKeyType::parse(algorithm), Cipher::parse(algorithm)) {
        (Some(key_type), _) => key_type.as_str(),
        (_, Some(Cipher::ChaCha20)) => "chacha20-poly1305",
        _ => "aes256-gcm96",
    }
}

fn wrong_purpose_text(call: TransitOperation, key_type: &str) -> String {
    let unsupported = |what| format!("key type {key_type} does not support {what}");
    match call {
        TransitOperation::Sign(_) => unsupported("signing"),
        TransitOperation::VerifySignature(_) => unsupported("verification"),
        TransitOperation::ExportPublicKey(_) => unsupported("public keys"),
        TransitOperation::Hmac(_) | TransitOperation::Verify(_) => unsupported("HMACs"),
        TransitOperation::Decrypt | TransitOperation::Rewrap => {
            format!("message decryption not supported for key type {key_type}")
        }
        _ => format!("message encryption not supported for key type {key_type}"),
    }
}

/// Returns Vault's status and text for a missing key. Only reading and listing keys respond
/// with 404.
fn missing_key_error(call: TransitOperation) -> (u16, Cow<'static, str>) {
    match call {
        TransitOperation::Sign(_) => (400, "signing key not found".into()),
        TransitOperation::VerifySignature(_) => {
            (400, "signature verification key not found".into())
        }
        TransitOperation::ReadKey
        | TransitOperation::ExportPublicKey(_)
        | TransitOperation::ListKeys => (404, "".into()),
        TransitOperation::RotateKey
        | TransitOperation::ConfigureKey
        | TransitOperation::DeleteKey => (400, "key not found".into()),
        _ => (400, "encryption key not found".into()),
    }
}

#[cfg(test)]
mod tests {
    use keswick_keys::gateway::StoreCall;
    use keswick_keystore::StoreError;

    use super::*;

    #[test]
    fn a_missing_key_is_reported_as_in_vault() {
        let absent = ApiError::from(KeyError::store(StoreCall::Get, StoreError::NotFound));
        assert_eq!(
            status_and_text(TransitOperation::Decrypt, &absent),
            (400, "encryption key not found".into())
        );
        assert_eq!(
            status_and_text(TransitOperation::ReadKey, &absent),
            (404, "".into())
        );
    }

    /// Temporary errors must be 503, because clients treat other statuses as final.
    #[test]
    fn transient_errors_map_to_503() {
        for error in [
            ApiError::Overloaded,
            ApiError::Refused(Refusal::Undecided),
            ApiError::TimedOut,
        ] {
            let (status, _) = status_and_text(TransitOperation::Decrypt, &error);
            assert_eq!(status, 503, "{error:?}");
        }
    }
}
