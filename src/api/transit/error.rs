//! Maps errors to Vault's error responses. Clients compare both status and text.

use std::borrow::Cow;

use bytes::Bytes;
use keswick_access::Refusal;
use keswick_cluster::SecretError;
use keswick_crypto::cipher::Cipher;
use keswick_crypto::signing::{SignatureError, SigningKeyType};
use keswick_keys::KeyError;
use keswick_wire::transit::error_response;

use super::route::TransitOperation;
use crate::message::error::ApiError;
use crate::message::error_reply::status_and_message;
use crate::message::reply::Reply;
use crate::route::Operation;

/// Returns the Vault response for `error`.
pub(super) fn error_reply(call: TransitOperation, error: &ApiError) -> Reply {
    let (status, text) = status_and_text(call, error);
    let (status, text) = match call.operation() {
        Operation::Key(_) => (status, text),
        Operation::Secret(_) if matches!(error, ApiError::Secret(SecretError::Absent)) => {
            (404, "".into())
        }
        // The KV API responds with 400 to every request that exceeds a limit, also a size limit.
        Operation::Secret(_) if status == 413 => (400, text),
        // The remaining arms cover all other errors that a KV client can get, also from logins and
        // mounts. Such a client replaces its key if it believes that its secret is missing, so
        // neither the status nor the text may suggest that.
        _ if status == 404 => (503, reword_not_found(&text)),
        _ => (status, reword_not_found(&text)),
    };

    Reply {
        status,
        close: matches!(error, ApiError::BodyTimedOut | ApiError::TimedOut),
        ..Reply::with_content_type("application/json", Bytes::from(error_response(&text)))
    }
}

/// Replaces the phrases "not found" and "does not exist", which may come from a lower layer or from
/// the request. NooBaa, a KV client, treats any error with these phrases as a missing secret, even
/// the error of a login.
fn reword_not_found(text: &str) -> Cow<'static, str> {
    let text = text.replace("not found", "missing");
    text.replace("does not exist", "is missing").into()
}

/// Returns the 404 response for an unknown path.
pub(super) fn no_route(path: &str) -> Reply {
    let path = path.trim_prefix("/v1/");
    let text = reword_not_found(&format!("no handler for route \"{path}\""));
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
    let unsupported = |feature| format!("key type {key_type} does not support {feature}");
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
    use keswick_base::phase::Phase;
    use keswick_keys::gateway::StoreCall;
    use keswick_keystore::StoreError;

    use super::*;
    use crate::message::reply::ReplyBody;
    use crate::transit::kv::route::KV_ROUTES;
    use crate::transit::route::SERVER_ROUTES;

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

    #[test]
    fn no_other_error_of_a_kv_client_looks_like_a_missing_secret() {
        const ABSENCE_TEXT: &str = "file not found: the folder does not exist";

        let mut errors = Vec::from(Phase::ALL.map(ApiError::NotReady));
        errors.extend([
            ApiError::Refused(Refusal::NotAllowed),
            ApiError::Refused(Refusal::Undecided),
            ApiError::Unusable(ABSENCE_TEXT.into()),
            ApiError::Secret(SecretError::Limit(ABSENCE_TEXT.into())),
            ApiError::Secret(SecretError::Conflict(ABSENCE_TEXT.into())),
            ApiError::Secret(SecretError::CasMismatch),
            ApiError::Secret(SecretError::unsupported()),
            ApiError::Secret(SecretError::Store(StoreError::NotFound)),
            ApiError::Key(KeyError::store(StoreCall::Get, StoreError::NotFound)),
            ApiError::PolicyNotFound,
            ApiError::IdentityNotFound,
            ApiError::LoginRejected(403),
            ApiError::LoginUnavailable,
            ApiError::InvalidBody,
            ApiError::LostBody,
            ApiError::BodyTooLarge(1),
            ApiError::BodyTimedOut,
            ApiError::TimedOut,
            ApiError::Overloaded,
            ApiError::MemoryLimit,
            ApiError::WrongPort,
            ApiError::OtherCluster,
            ApiError::OutdatedConnection,
            ApiError::NoForwardedCertificate,
            ApiError::SeveralForwardedCertificates,
            ApiError::InvalidForwardedCertificate,
            ApiError::UntrustedForwardedCertificate,
        ]);

        let mut calls = Vec::from(SERVER_ROUTES.map(|(.., call)| call));
        calls.extend(KV_ROUTES.map(|(.., call)| TransitOperation::Kv(call)));
        calls.extend([
            TransitOperation::LogInByJwt,
            TransitOperation::ReadMount,
            TransitOperation::ReadKvConfig,
            TransitOperation::Unsupported,
        ]);

        for call in calls {
            for error in &errors {
                let reply = error_reply(call, error);
                let ReplyBody::Bytes(body) = &reply.body else {
                    panic!("no text")
                };
                let text = String::from_utf8_lossy(body);
                let suggests_absence =
                    text.contains("not found") || text.contains("does not exist");
                assert!(
                    reply.status != 404 && !suggests_absence,
                    "{call:?}: {error:?}: {text}"
                );
            }
        }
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
