//! Maps errors to AWS KMS error responses. Clients act on the exception type.

use std::borrow::Cow;

use keswick_access::{AuthenticationError, Refusal};
use keswick_crypto::signing::SignatureError;
use keswick_keys::KeyError;
use keswick_keystore::StoreError;
use keswick_wire::aws_kms::AwsError;

use super::call::AwsOperation;
use super::reply::aws_json_reply;
use crate::message::error::ApiError;
use crate::message::error_reply::status_and_message;
use crate::message::reply::Reply;

/// Returns the AWS KMS response for `error`.
pub(super) fn error_reply(error: &ApiError) -> Reply {
    let (kind, status) = kind_and_status(error);
    let text: Cow<'_, str> = match error {
        ApiError::Refused(Refusal::NotAuthenticated(AuthenticationError::UntrustedSecret)) => {
            "the admin cannot sign requests until the key 'aws_kms.clients_key' is replaced; the \
             log of the server says how"
                .into()
        }
        ApiError::Refused(Refusal::NotAuthenticated(AuthenticationError::NoCertificate)) => {
            "this server requires a client certificate in addition to the signature".into()
        }
        ApiError::Refused(Refusal::NotAuthenticated(AuthenticationError::OtherHost)) => {
            "the request is signed for a host that 'aws_kms.hosts' of this server does not list"
                .into()
        }
        ApiError::Refused(Refusal::NotAuthenticated(_)) => {
            "the signature does not match the request, or its time is more than 5 minutes off; a \
             proxy must not change the Host header"
                .into()
        }
        ApiError::Key(KeyError::InvalidPattern(_)) => "Marker is not from a former response".into(),
        error => status_and_message(error).1,
    };
    reply(status, kind, &text)
}

/// Returns the AWS KMS response for an `error` of `operation`.
pub(super) fn operation_error_reply(operation: AwsOperation, error: &ApiError) -> Reply {
    match (operation, error) {
        (AwsOperation::CreateAlias, ApiError::Key(KeyError::InvalidAttribute(reason))) => {
            reply(400, "InvalidAliasNameException", reason)
        }
        _ => error_reply(error),
    }
}

/// Returns the error response for an unsupported operation.
pub(super) fn unknown_operation() -> Reply {
    reply(
        400,
        "UnknownOperationException",
        "this operation is not supported",
    )
}

fn reply(status: u16, kind: &str, message: &str) -> Reply {
    let body = serde_json::to_vec(&AwsError { kind, message });
    Reply {
        status,
        ..aws_json_reply(body.unwrap_or_default().into())
    }
}

fn kind_and_status(error: &ApiError) -> (&'static str, u16) {
    if let Some(kind) = final_exception_type(error) {
        return (kind, 400);
    }
    match status_and_message(error).0 {
        // Clients retry after this exception.
        503 | 408 => ("DependencyTimeoutException", 503),
        500.. => ("KMSInternalException", 500),
        _ => ("ValidationException", 400),
    }
}

/// Returns the AWS exception type for a non-retryable error, or `None` if no specific type applies.
fn final_exception_type(error: &ApiError) -> Option<&'static str> {
    Some(match error {
        ApiError::Refused(Refusal::NotAuthenticated(_)) => "InvalidSignatureException",
        ApiError::Refused(Refusal::NotAllowed)
        | ApiError::Key(KeyError::Refused(Refusal::NotAllowed) | KeyError::ClientsKey) => {
            "AccessDeniedException"
        }
        ApiError::Key(KeyError::NotAuthentic | KeyError::VersionMissing(_)) => {
            "InvalidCiphertextException"
        }
        ApiError::Key(KeyError::Disabled | KeyError::VersionDisabled(_)) => "DisabledException",
        ApiError::Key(KeyError::Store(_, error)) => match &**error {
            StoreError::NotFound | StoreError::Deleted { .. } => "NotFoundException",
            StoreError::Exists => "AlreadyExistsException",
            StoreError::Refused(_) => "KMSInvalidStateException",
            StoreError::LimitReached(_) => "LimitExceededException",
            error if error.is_unsupported() => "UnsupportedOperationException",
            _ => return None,
        },
        ApiError::DisabledForAws(_) => "DisabledException",
        ApiError::Key(KeyError::Signature(SignatureError::Mismatch)) => {
            "KMSInvalidSignatureException"
        }
        ApiError::Key(
            KeyError::WrongPurpose(_) | KeyError::Signature(SignatureError::UnfitAlgorithm),
        ) => "InvalidKeyUsageException",
        // The pattern of a listing is made of its page marker.
        ApiError::Key(KeyError::InvalidPattern(_)) => "InvalidMarkerException",
        ApiError::AliasExists(_) => "AlreadyExistsException",
        ApiError::AliasNotFound(_) => "NotFoundException",
        ApiError::WrongKey => "IncorrectKeyException",
        ApiError::InvalidBody => "SerializationException",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use keswick_keys::gateway::StoreCall;

    use super::*;

    #[test]
    fn only_definite_errors_map_to_final_exceptions() {
        let store = |error| ApiError::from(KeyError::store(StoreCall::Get, error));
        for (error, expected) in [
            (store(StoreError::NotFound), ("NotFoundException", 400)),
            (ApiError::Overloaded, ("DependencyTimeoutException", 503)),
            (
                ApiError::Refused(Refusal::Undecided),
                ("DependencyTimeoutException", 503),
            ),
            (
                ApiError::Key(KeyError::Corrupt(String::new())),
                ("KMSInternalException", 500),
            ),
            (
                ApiError::Key(KeyError::InvalidName(String::new())),
                ("ValidationException", 400),
            ),
        ] {
            assert_eq!(kind_and_status(&error), expected, "{error:?}");
        }
    }
}
