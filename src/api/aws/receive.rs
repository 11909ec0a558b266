//! Reads the body of a request, and finds the operation and the key that it names.

use bytes::Bytes;
use keswick_wire::aws_kms::AwsRequest;
use keswick_wire::diagnosis::ClientProblemKind;

use super::authentication::{authenticate_client, signing_peer};
use super::call::{AwsOperation, Target};
use super::error;
use crate::context::Api;
use crate::limits::REQUEST_BODY_TIMEOUT;
use crate::message::error::ApiError;
use crate::message::incoming::{Body, BodyReceiver, Client, RequestHead};
use crate::message::reply::Reply;
use crate::request::dispatch::FrontEndOperation as _;
use crate::request::key_problems::report_unrouted;

/// Maximum size of a request body without a ciphertext or signature.
const BODY_BYTES_MAX: usize = 64 << 10;

/// The header that names the operation.
const TARGET_HEADER: &str = "x-amz-target";

/// A request whose body has been read.
pub(super) struct ParsedRequest {
    pub(super) aws_operation: AwsOperation,
    pub(super) target: Target,
    /// The raw body, which the signature covers.
    pub(super) bytes: Bytes,
}

/// Reads and parses the body of a request. Returns the error response if the operation is unknown
/// or the body is invalid.
pub(super) async fn receive_request(
    api: &Api,
    head: &RequestHead<'_>,
    client: &Client<'_>,
    receiver: &mut impl BodyReceiver,
) -> Result<ParsedRequest, Reply> {
    let named_operation = head
        .headers
        .text(TARGET_HEADER)
        .and_then(AwsOperation::from_target);
    let limit = named_operation.map_or(BODY_BYTES_MAX, body_limit);
    let body = receiver.receive(limit, REQUEST_BODY_TIMEOUT).await;
    let Some(named_operation) = named_operation else {
        if let Body::Complete(bytes) = body {
            Box::pin(report(api, head, client, &bytes, "is not supported")).await;
        }
        return Err(error::unknown_operation());
    };

    let bytes = complete_body(head, body).map_err(|error| named_operation.error_reply(&error))?;
    let Ok(fields) = serde_json::from_slice::<AwsRequest>(&bytes) else {
        Box::pin(report(api, head, client, &bytes, "has an invalid body")).await;
        return Err(named_operation.error_reply(&ApiError::InvalidBody));
    };

    // `ListAliases` counts as a separate operation if the body names a key.
    let aws_operation = named_operation.for_request(&fields);
    Ok(ParsedRequest {
        aws_operation,
        target: aws_operation.target(fields),
        bytes,
    })
}

/// Reports the `problem` of a request that has no KES path, if a known client has signed it.
async fn report(
    api: &Api,
    head: &RequestHead<'_>,
    client: &Client<'_>,
    body: &[u8],
    problem: &str,
) {
    let signer = authenticate_client(api, head, client, body).await;
    let target = head.headers.text(TARGET_HEADER).unwrap_or_default();
    let message = format!("the AWS request '{target:.100}' {problem}");
    let peer = signing_peer(client, &signer);
    report_unrouted(api, &peer, ClientProblemKind::InvalidRequest, &message);
}

/// Returns the bytes of `body`, or the error for a body that has not arrived completely.
fn complete_body(head: &RequestHead<'_>, body: Body) -> Result<Bytes, ApiError> {
    match body {
        _ if head.may_have_lost(&body) => Err(ApiError::LostBody),
        Body::Complete(bytes) => Ok(bytes),
        Body::TooLarge | Body::Aborted => Err(ApiError::InvalidBody),
        Body::TimedOut => Err(ApiError::BodyTimedOut),
        Body::Overloaded => Err(ApiError::MemoryLimit),
    }
}

/// Returns the maximum body size of `operation`.
///
/// A client must be able to send back every ciphertext or signature that it has received, even if
/// its JSON encoder escapes `+` and `/`. Such requests therefore have higher limits. The factors
/// are rough upper bounds, and don't reflect which of these requests is larger.
pub(super) fn body_limit(operation: AwsOperation) -> usize {
    match operation {
        AwsOperation::ReEncrypt => 3 * BODY_BYTES_MAX,
        AwsOperation::Decrypt | AwsOperation::Verify => 4 * BODY_BYTES_MAX,
        _ => BODY_BYTES_MAX,
    }
}
