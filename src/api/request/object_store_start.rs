//! Keeps MinIO from starting while it can't use its default key.
//!
//! MinIO's first request is for a data key, and it creates the key if that is missing. Releases
//! before April 2024 begin by creating the key. If either request is denied with the usual error
//! text, MinIO starts without its encrypted configuration, and stores new objects unencrypted until
//! its next start. A denial with any other text makes it exit.
//!
//! This module therefore chooses the error for a rejected request. `refusal.into()` gives the usual
//! text. [`ApiError::ObjectStoreDenied`] and [`ApiError::CreateDenied`] have other texts, and stop
//! MinIO.
//!
//! MinIO decrypts its configuration with the default key. A client that may decrypt with an
//! existing key can therefore start safely, and gets the usual text.

use keswick_access::{KeyPart, Refusal};
use keswick_base::name::KeyName;
use keswick_keys::Operation;

use crate::context::Api;
use crate::limits::REQUEST_BODY_TIMEOUT;
use crate::message::error::ApiError;
use crate::message::incoming::{Body, BodyReceiver, RequestHead};
use crate::request::deadline::with_lazy_timeout;
use crate::request::key_problems;
use crate::request::routed_request::RoutedRequest;

/// Body of MinIO's first request. Its context is `{}`.
const FIRST_BODY: &[u8] = br#"{"context":"e30="}"#;

/// Returns whether a request may be MinIO's first one.
///
/// This check is for a [sidecar](keswick_keystore::kes::KesStore). The sidecar encodes the body
/// again, so the cluster node that denies the request can't compare it with [`FIRST_BODY`].
pub(super) fn may_be_first_request(head: &RequestHead<'_>, body: &Body) -> bool {
    let is_for_data_key = head.path.starts_with(Operation::Generate.path());
    let has_first_body = matches!(body, Body::Complete(bytes) if bytes == FIRST_BODY);
    // MinIO loses the body when it fails over to another server, and sends an empty one instead.
    is_for_data_key && (has_first_body || head.may_have_lost(body))
}

/// Returns the error for a request that was rejected before its body was read.
pub(super) async fn error_before_body(
    api: &Api,
    request: &RoutedRequest<'_>,
    refusal: Refusal,
    receiver: &mut impl BodyReceiver,
) -> ApiError {
    if is_denied_generate_and_decrypt(api, request, refusal) {
        let body = receive_short_body(receiver).await;
        error_after_body(api, request, refusal, &body).await
    } else if is_denied(request, refusal, Operation::Create) {
        error_for_denied_creation(api, request, refusal).await
    } else {
        refusal.into()
    }
}

/// Receives a body that is at most as long as [`FIRST_BODY`].
async fn receive_short_body(receiver: &mut impl BodyReceiver) -> Body {
    let body = receiver
        .receive(FIRST_BODY.len(), REQUEST_BODY_TIMEOUT)
        .await;
    if let Body::TooLarge = body {
        // Discard the rest, so that the connection can be reused.
        receiver.receive(/* limit */ 0, REQUEST_BODY_TIMEOUT).await;
    }
    body
}

/// Returns the error for a rejected request with this `body`.
pub(super) async fn error_after_body(
    api: &Api,
    request: &RoutedRequest<'_>,
    refusal: Refusal,
    body: &Body,
) -> ApiError {
    if is_denied_generate_and_decrypt(api, request, refusal) {
        error_for_denied_data_key(request, refusal, body)
    } else if is_denied(request, refusal, Operation::Create) {
        error_for_denied_creation(api, request, refusal).await
    } else {
        refusal.into()
    }
}

/// Returns the error for a client that may neither generate a data key nor decrypt.
fn error_for_denied_data_key(
    request: &RoutedRequest<'_>,
    refusal: Refusal,
    body: &Body,
) -> ApiError {
    match body {
        Body::Complete(bytes) if bytes == FIRST_BODY => ApiError::ObjectStoreDenied,
        // In the next three cases, the intended body is unknown, so the request may be MinIO's
        // first one. A lost body is the empty one that MinIO sends after a failover.
        Body::Complete(_) if request.head.may_have_lost(body) => ApiError::LostBody,
        Body::Overloaded => ApiError::MemoryLimit,
        Body::TimedOut => ApiError::BodyTimedOut,
        // This is not MinIO's first request, or its client is gone.
        Body::Complete(_) | Body::TooLarge | Body::Aborted => refusal.into(),
    }
}

/// Returns the error for a client that may not create a key.
///
/// The client gets the usual text only if MinIO can start safely. For that, the client must be
/// allowed to decrypt, and the key must exist, be enabled, and be of a type that can generate data
/// keys.
async fn error_for_denied_creation(
    api: &Api,
    request: &RoutedRequest<'_>,
    refusal: Refusal,
) -> ApiError {
    let Some(name) = KeyName::parse(request.resource()) else {
        return ApiError::CreateDenied;
    };
    if !may_decrypt(api, request) {
        return ApiError::CreateDenied;
    }

    let check = api.keys().gives_data_keys(name);
    match with_lazy_timeout(request.settings.timeout, check).await {
        Some(Ok(true)) => refusal.into(),
        Some(Ok(false)) => {
            let (kind, cause) = key_problems::explain_unusable_key(api, name.as_str());
            api.guard()
                .log_key_problem(&request.common, kind, KeyPart::Whole, &cause);
            ApiError::CreateDenied
        }
        Some(Err(_)) | None => ApiError::KeyStateUnknown,
    }
}

/// Returns whether a client of the KES API was denied a data key, and may not decrypt either.
fn is_denied_generate_and_decrypt(
    api: &Api,
    request: &RoutedRequest<'_>,
    refusal: Refusal,
) -> bool {
    is_denied(request, refusal, Operation::Generate) && !may_decrypt(api, request)
}

/// Returns whether a client of the KES API was denied `operation`.
fn is_denied(request: &RoutedRequest<'_>, refusal: Refusal, operation: Operation) -> bool {
    refusal == Refusal::NotAllowed && request.head.path.starts_with(operation.path())
}

fn may_decrypt(api: &Api, request: &RoutedRequest<'_>) -> bool {
    let decrypt = [Operation::Decrypt.path(), request.resource()].concat();
    api.guard().allows(&request.common, &decrypt)
}
