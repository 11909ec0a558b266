//! Helpers that run a state-changing request and write its audit record. They delegate to
//! [`Guard`](keswick_access::Guard).

use std::future::Future;

use crate::context::Api;
use crate::message::error::ApiError;
use crate::message::reply::Reply;
use crate::request::routed_request::RoutedRequest;

/// Runs `change`, emits an audit event with `message`, and returns an empty response.
pub(crate) async fn run_audited(
    api: &Api,
    request: &RoutedRequest<'_>,
    message: String,
    change: impl Future<Output = Result<(), ApiError>> + Send + 'static,
) -> Result<Reply, ApiError> {
    run_audited_with(api, request, |()| message, change).await?;
    Ok(Reply::empty())
}

/// Runs `work`, and emits an audit event with the text that `message` builds from the result.
pub(crate) async fn run_audited_with<T: Send + 'static>(
    api: &Api,
    request: &RoutedRequest<'_>,
    message: impl FnOnce(&T) -> String + Send + 'static,
    work: impl Future<Output = Result<T, ApiError>> + Send + 'static,
) -> Result<T, ApiError> {
    api.guard()
        .run_audited(&request.common, message, work)
        .await
}

/// Runs `work` and writes the request's audit record, but emits no audit event.
pub(crate) async fn run_recorded<T: Send + 'static>(
    api: &Api,
    request: &RoutedRequest<'_>,
    work: impl Future<Output = Result<T, ApiError>> + Send + 'static,
) -> Result<T, ApiError> {
    api.guard().run_recorded(&request.common, work).await
}
