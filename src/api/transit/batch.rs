//! Serves Vault transit requests with `batch_input`, which have one result for each item.

use keswick_access::audit::Detail;
use keswick_crypto::signing::SignatureError;
use keswick_keys::{KeyError, offload_if_large};
use keswick_keystore::StoreError;
use keswick_wire::transit::{BatchItem, BatchResult, TransitRequest, batch_response};

use super::error::status_and_text;
use super::route::TransitOperation;
use super::{invalid_request, secret_reply};
use crate::context::Api;
use crate::message::error::ApiError;
use crate::message::reply::Reply;
use crate::request::dispatch::log_failure;
use crate::request::routed_request::RoutedRequest;

/// Number of bytes that take about as long to encrypt as the fixed work for one item.
const ITEM_COST_BYTES: usize = 1024;

/// Amount of work after which a batch lets other tasks run.
const YIELD_AFTER_BYTES: usize = 64 << 10;

/// Calls `run`, which carries out `call`, for each item of the batch in `body`, and responds with
/// all results.
///
/// An invalid item only fails its own result. Any other error, such as a missing key or an
/// unavailable keystore, fails the request, so that the client doesn't take it for the final result
/// of an item.
pub(super) async fn respond(
    api: &Api,
    request: &RoutedRequest<'_>,
    call: TransitOperation,
    mut body: TransitRequest,
    run: impl AsyncFn(TransitRequest) -> Result<BatchResult, ApiError>,
) -> Result<Reply, ApiError> {
    let items = take_items(&mut body)?;
    let partial_status = partial_failure_status(&body)?;

    let record_count = |name, count: usize| {
        request
            .common
            .add_detail(name, Detail::Text(count.to_string()));
    };
    record_count("items", items.len());

    let mut results = Vec::with_capacity(items.len());
    let mut failures = 0;
    let mut bytes = 0;
    let mut yielded_at = 0;
    for item in items {
        let result = match run(item.request).await {
            Err(error) if concerns_only_the_item(&error) => {
                failures += 1;
                log_failure(api, &request.common, &error);
                let text = status_and_text(call, &error).1.into_owned();
                match call {
                    TransitOperation::Decrypt => BatchResult::DecryptionError(text),
                    TransitOperation::VerifySignature(_) => BatchResult::VerificationError(text),
                    _ => BatchResult::Error(text),
                }
            }
            result => result?,
        };

        bytes += ITEM_COST_BYTES + result.bytes() + item.reference.len();
        results.push((result, item.reference));

        // With a cached key, `run` never waits. Let the other connections of this thread continue.
        if bytes - yielded_at > YIELD_AFTER_BYTES {
            yielded_at = bytes;
            tokio::task::yield_now().await;
        }
    }

    record_count("failed_items", failures);

    // Vault reports the failures of other operations only in the results.
    let fails_with_items = matches!(call, TransitOperation::Encrypt | TransitOperation::Decrypt);
    let status = if failures == 0 || !fails_with_items {
        200
    } else if failures == results.len() {
        400
    } else {
        partial_status
    };

    let id = request.common.info.trace.request;
    let write = move || secret_reply(batch_response(&id, &results));
    let reply = offload_if_large(bytes, write).await?;
    Ok(Reply { status, ..reply })
}

fn take_items(body: &mut TransitRequest) -> Result<Vec<BatchItem>, ApiError> {
    // Vault ignores these fields in a batch, although the client expects its ciphertexts to be
    // bound to them.
    if !body.context.is_empty() || !body.associated_data.is_empty() {
        return Err(invalid_request(
            "with batch_input, set context and associated_data in each item",
        ));
    }

    match body.batch.take().unwrap_or_default() {
        items if items.is_empty() => Err(invalid_request("missing batch input to process")),
        items => Ok(items),
    }
}

/// Returns the status for a batch in which only some items fail. It must allow a response body.
fn partial_failure_status(body: &TransitRequest) -> Result<u16, ApiError> {
    let Some(requested) = &body.partial_failure_status else {
        return Ok(400);
    };

    let status = requested.0.and_then(|status| u16::try_from(status).ok());
    status
        .filter(|status| (200..600).contains(status) && ![204, 205, 304].contains(status))
        .ok_or_else(|| {
            invalid_request(
                "partial_failure_response_code must be an HTTP status that allows a body",
            )
        })
}

fn concerns_only_the_item(error: &ApiError) -> bool {
    match error {
        ApiError::Unusable(_)
        | ApiError::Key(
            KeyError::NotAuthentic
            | KeyError::MissingContext
            | KeyError::VersionDisabled(_)
            | KeyError::VersionMissing(_),
        ) => true,
        ApiError::Key(KeyError::Signature(error)) => *error != SignatureError::Failed,
        // The central KES server has rejected the item, for example because of its size.
        ApiError::Key(KeyError::Store(_, error)) => {
            matches!(
                **error,
                StoreError::RejectedByCentral {
                    status: 400 | 413,
                    ..
                }
            )
        }
        _ => false,
    }
}
