//! Keeps MinIO from starting while it has no access to its default key.
//!
//! MinIO's first request is for a data key. If the response is the usual denial, MinIO starts
//! without its encrypted configuration, and stores new objects unencrypted until its next start.
//! A denial with any other text makes it exit.

use keswick_access::Refusal;
use keswick_keys::Operation;

use crate::context::Api;
use crate::limits::REQUEST_BODY_TIMEOUT;
use crate::message::error::ApiError;
use crate::message::incoming::{Body, BodyReceiver, RequestHead};
use crate::request::routed_request::RoutedRequest;

/// Body of MinIO's first request. Its context is `{}`.
const FIRST_BODY: &[u8] = br#"{"context":"e30="}"#;

/// Returns whether a request may be MinIO's first one. A sidecar encodes the `body` again, so the
/// node that denies the request can't tell.
pub(super) fn may_be_first_request(head: &RequestHead<'_>, body: &Body) -> bool {
    (matches!(body, Body::Complete(bytes) if bytes == FIRST_BODY) || head.may_have_lost(body))
        && head.path.starts_with(Operation::Generate.path())
}

/// Returns the error for a request that was rejected before its body was read.
pub(super) async fn error_before_body(
    api: &Api,
    request: &RoutedRequest<'_>,
    refusal: Refusal,
    receiver: &mut impl BodyReceiver,
) -> ApiError {
    if !lacks_access_to_key(api, request, refusal) {
        return refusal.into();
    }

    let body = receiver
        .receive(FIRST_BODY.len(), REQUEST_BODY_TIMEOUT)
        .await;
    if let Body::TooLarge = body {
        // Discard the rest, so that the connection can be reused.
        receiver.receive(0, REQUEST_BODY_TIMEOUT).await;
    }

    error_after_body(api, request, refusal, &body)
}

/// Returns the error for a rejected request with this `body`.
pub(super) fn error_after_body(
    api: &Api,
    request: &RoutedRequest<'_>,
    refusal: Refusal,
    body: &Body,
) -> ApiError {
    match body {
        _ if !lacks_access_to_key(api, request, refusal) => refusal.into(),
        Body::Complete(bytes) if bytes == FIRST_BODY => ApiError::ObjectStoreDenied,
        // In these cases the body is unknown, so the request may be MinIO's first one.
        Body::Complete(_) if request.head.may_have_lost(body) => ApiError::LostBody,
        Body::Overloaded => ApiError::MemoryLimit,
        Body::TimedOut => ApiError::BodyTimedOut,
        Body::Complete(_) | Body::TooLarge | Body::Aborted => refusal.into(),
    }
}

/// Returns whether a client of the KES API was denied a data key, and may not decrypt either.
fn lacks_access_to_key(api: &Api, request: &RoutedRequest<'_>, refusal: Refusal) -> bool {
    if refusal != Refusal::NotAllowed || !request.head.path.starts_with(Operation::Generate.path())
    {
        return false;
    }

    let decrypt = [Operation::Decrypt.path(), request.resource()].concat();
    !api.guard().allows(&request.common, &decrypt)
}
