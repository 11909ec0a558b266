//! The request pipeline shared by all APIs. It authorizes the request, reads the body and runs the
//! handler with a timeout. It then updates the audit log, metrics and error log.
//!
//! Two quirks of the object store MinIO affect the choice of errors:
//!
//! * When MinIO fails over to another server, it *loses* the request body and sends an empty one.
//!   It repeats the request with the real body only after [`ApiError::LostBody`].
//! * If its first request gets the usual denial, MinIO starts without encryption. If authorization
//!   fails here, the error therefore comes from [`object_store_start`], which prevents that.
//!
//! Hot path: for a cached key, all steps complete without waiting. The timeout is armed only for
//! handlers that wait.

use std::pin::{Pin, pin};
use std::time::{Duration, Instant};

use keswick_access::{Failure, Refusal, Request};
use keswick_telemetry::metrics::Metrics;
use keswick_telemetry::request::for_request;
use keswick_wire::error::NO_EFFECT_HEADER;
use tracing::Instrument as _;

use crate::cluster_id;
use crate::context::Api;
use crate::costly_requests::Turn;
use crate::limits::REQUEST_BODY_TIMEOUT;
use crate::message::error::ApiError;
use crate::message::error_reply::status_and_message;
use crate::message::incoming::{Body, BodyReceiver, RequestHead};
use crate::message::reply::{Reply, ReplyBody};
use crate::request::deadline::with_lazy_timeout;
use crate::request::key_problems::Problem;
use crate::request::routed_request::RoutedRequest;
use crate::request::{key_problems, object_store_start, span};
use crate::route::{CostlyKind, Operation, Route};

/// Time after which a request that has waited for its body is authorized again.
pub(crate) const PERMISSION_AGE_MAX: Duration = Duration::from_millis(100);

/// An operation in the KES, Vault or AWS API.
///
/// Each API maps its requests to a KES route and path, then calls [`dispatch`]. Policies, audit
/// records, metrics and traces therefore work the same way for all APIs.
pub(crate) trait FrontEndOperation: Copy {
    /// Returns the maximum body size of this operation in bytes. `route` is the operation's route.
    fn body_bytes_max(self, route: &Route) -> usize;

    /// Returns whether this operation is available while the node is
    /// [sealed](keswick_base::phase::Phase::Sealed).
    fn is_served_while_sealed(self) -> bool;

    /// Returns whether this operation is available while the cluster's feature level is too low to
    /// serve clients.
    fn is_served_while_upgrading(self) -> bool {
        self.is_served_while_sealed()
    }

    /// Returns the response that reports `error` in this API.
    fn error_reply(self, error: &ApiError) -> Reply;

    /// Serves an authorized request.
    async fn serve(
        self,
        api: &Api,
        request: &RoutedRequest<'_>,
        body: Body,
    ) -> Result<Reply, ApiError>;
}

/// Authorizes `request`, reads its body and serves it.
///
/// Steps that rarely wait are boxed, so that they don't enlarge the future of every request.
pub(crate) async fn dispatch(
    api: &Api,
    call: impl FrontEndOperation,
    request: &mut RoutedRequest<'_>,
    receiver: &mut impl BodyReceiver,
) -> Reply {
    // Authorize the client.
    let access = request.settings.access;
    let authorized_at = match api.guard().check(&mut request.common, access) {
        Ok(()) => request.head.received,
        Err(refusal) => match Box::pin(resolve_refusal(api, request, refusal, receiver)).await {
            Ok(authorized_at) => authorized_at,
            Err(error) => return refuse(api, call, request, &error),
        },
    };
    span::identify(&request.common);

    // Read the body.
    let timeout = request.settings.timeout;
    let bytes_max = call.body_bytes_max(request.route);
    let body_limit = declared_body_bytes(request.head).min(bytes_max);
    let body = receiver.receive(body_limit, body_timeout(timeout)).await;
    let body_facts = BodyFacts::of(request.head, &body, bytes_max);

    // Queue a costly request, such as a listing, behind the others of its client. The request holds
    // its turn until this function returns.
    let _turn = match request.route.operation.costly_kind() {
        Some(kind) => match Box::pin(wait_for_turn(api, request, kind)).await {
            Some(turn) => Some(turn),
            None => return refuse(api, call, request, &ApiError::Overloaded),
        },
        None => None,
    };

    // Count the request in the metrics until this function returns.
    let mut active = ActiveRequest::start(&api.metrics, request);

    // The permission may have been revoked while the request was waiting.
    let permission_age = active.started.duration_since(authorized_at);
    if permission_age > PERMISSION_AGE_MAX
        && let Err(error) = Box::pin(authorize_again(api, request, &body)).await
    {
        let reply = refuse(api, call, request, &error);
        active.status = Some(reply.status);
        return reply;
    }

    // Run the handler. Pin it here: moving it would cost more than running it.
    let request = &*request;
    let handler_result = if let Some(error) = reason_not_to_serve(api, call, request, &body) {
        Err(error)
    } else {
        let info = &request.common.info;
        let handler = pin!(for_request(info.trace, call.serve(api, request, body)));
        run_handler(handler, timeout, &info.span).await
    };

    // Record a success. It turns into an error if there is no memory for the response, or if a
    // mandatory audit record can't be written.
    let result = match handler_result {
        Ok(reply) if !reserve_memory(receiver, &reply) => Err(ApiError::MemoryLimit),
        Ok(reply) => match request.common.succeeded(reply.status).await {
            Ok(()) => Ok(reply),
            Err(unwritable) => Err(unwritable.into()),
        },
        Err(error) => Err(body_facts.adjust_error(error)),
    };

    // Respond.
    let reply = match result {
        Ok(mut reply) => {
            cluster_id::report_required_root_keys(api, request.head, &mut reply);
            span::end(&request.common, reply.status);
            reply
        }
        Err(error) => log_and_refuse(api, call, request, &error, body_facts),
    };
    active.status = Some(reply.status);
    reply
}

/// Runs `handler` for at most `timeout`, within `trace_span` if the request is traced.
async fn run_handler(
    handler: Pin<&mut impl Future<Output = Result<Reply, ApiError>>>,
    timeout: Duration,
    trace_span: &tracing::Span,
) -> Result<Reply, ApiError> {
    let result = if trace_span.is_disabled() {
        with_lazy_timeout(timeout, handler).await
    } else {
        with_lazy_timeout(timeout, handler)
            .instrument(trace_span.clone())
            .await
    };
    result.unwrap_or(Err(ApiError::TimedOut))
}

/// Handles the `refusal` of a request whose body is unread. If this node's policies may be
/// outdated, checks the request again with those of the leader. Returns the time at which the
/// request was authorized after all, or the error for the client.
async fn resolve_refusal(
    api: &Api,
    request: &mut RoutedRequest<'_>,
    mut refusal: Refusal,
    receiver: &mut impl BodyReceiver,
) -> Result<Instant, ApiError> {
    if refusal == Refusal::Undecided {
        if let Some(sealed) = api.seal_status() {
            return Err(ApiError::Sealed(sealed));
        }

        let access = request.settings.access;
        match api.guard().check_again(&mut request.common, access).await {
            Ok(()) => return Ok(Instant::now()),
            Err(final_refusal) => refusal = final_refusal,
        }
    }

    Err(object_store_start::error_before_body(api, request, refusal, receiver).await)
}

/// Authorizes a request again after it has waited. Returns the error for the client if it has lost
/// its permission.
async fn authorize_again(
    api: &Api,
    request: &mut RoutedRequest<'_>,
    body: &Body,
) -> Result<(), ApiError> {
    let guard = api.guard();
    let access = request.settings.access;
    match guard.check_after_delay(&mut request.common, access).await {
        Ok(()) => Ok(()),
        Err(refusal) => {
            Err(object_store_start::error_after_body(api, request, refusal, body).await)
        }
    }
}

/// Returns the declared length of the body, or `usize::MAX` if the client has declared none.
fn declared_body_bytes(head: &RequestHead<'_>) -> usize {
    usize::try_from(head.body_bytes.unwrap_or(u64::MAX)).unwrap_or(usize::MAX)
}

/// Facts about a request body that decide how a failure is reported. They are collected before the
/// handler consumes the body.
#[derive(Clone, Copy)]
struct BodyFacts {
    /// Whether the client may have lost the body when it failed over to this server.
    may_be_lost: bool,
    /// Whether the request may be the first one of a starting MinIO.
    may_be_first_of_minio: bool,
    /// Whether the declared length exceeds the operation's limit, or is unknown.
    may_be_oversized: bool,
}

impl BodyFacts {
    fn of(head: &RequestHead<'_>, body: &Body, bytes_max: usize) -> Self {
        Self {
            may_be_lost: bytes_max > 0 && head.may_have_lost(body),
            may_be_first_of_minio: object_store_start::may_be_first_request(head, body),
            may_be_oversized: declared_body_bytes(head) > bytes_max,
        }
    }

    /// Replaces an `error` to which MinIO would react wrongly. A *forwarded denial* comes from the
    /// cluster to which this server has passed the request on.
    fn adjust_error(self, error: ApiError) -> ApiError {
        match error {
            error if self.may_be_lost && error.is_about_body() => ApiError::LostBody,
            ApiError::Key(error) if self.may_be_first_of_minio && error.is_forwarded_denial() => {
                ApiError::ObjectStoreDenied
            }
            error => error,
        }
    }
}

/// Returns why an authorized request can't be passed to its handler, or `None` if it can.
fn reason_not_to_serve(
    api: &Api,
    call: impl FrontEndOperation,
    request: &RoutedRequest<'_>,
    body: &Body,
) -> Option<ApiError> {
    match (body, api.seal_status()) {
        (Body::TimedOut, _) => Some(ApiError::BodyTimedOut),
        // An orchestrator must not restart a server because it is overloaded.
        (Body::Overloaded, _) if request.route.operation != Operation::Live => {
            Some(ApiError::MemoryLimit)
        }
        (_, Some(sealed)) if !call.is_served_while_sealed() => Some(ApiError::Sealed(sealed)),
        _ if call.is_served_while_upgrading() => None,
        _ => api.upgrade_wait_reason().map(ApiError::Upgrading),
    }
}

/// Reserves memory for the body of `reply`. Returns `false` if there is not enough.
fn reserve_memory(receiver: &mut impl BodyReceiver, reply: &Reply) -> bool {
    match &reply.body {
        ReplyBody::Bytes(bytes) => receiver.reserve_response(bytes.len()),
        ReplyBody::Empty | ReplyBody::Stream(_) => true,
    }
}

/// Logs the failure of an authorized request, and returns the error response.
fn log_and_refuse(
    api: &Api,
    call: impl FrontEndOperation,
    request: &RoutedRequest<'_>,
    error: &ApiError,
    body_facts: BodyFacts,
) -> Reply {
    let span = &request.common.info.span;
    span.in_scope(|| log_failure(api, &request.common, error));

    let mut reply = refuse(api, call, request, error);
    // Close the connection, because the unread rest of an oversized body would be parsed as the
    // next request.
    reply.close |= body_facts.may_be_oversized
        && matches!(
            error,
            ApiError::InvalidBody | ApiError::InvalidImportBody | ApiError::BodyTooLarge(_)
        );
    reply
}

/// Waits until the costly `request` may be served. Returns `None`, and records the client for a
/// diagnosis, if the client has too many such requests in progress.
async fn wait_for_turn(api: &Api, request: &RoutedRequest<'_>, kind: CostlyKind) -> Option<Turn> {
    let turn = api
        .costly_requests()
        .wait_for_turn(&request.common, kind)
        .await;
    if turn.is_none() {
        api.guard()
            .log_busy_client(&request.common, request.route.path);
    }
    turn
}

/// Returns the time within which the body must arrive on a route with this `timeout`.
pub(crate) fn body_timeout(timeout: Duration) -> Duration {
    match timeout {
        Duration::ZERO => REQUEST_BODY_TIMEOUT,
        timeout => timeout.min(REQUEST_BODY_TIMEOUT),
    }
}

/// Fails a request and returns the error response. Also updates the metrics, ends the span and
/// writes the audit record.
pub(crate) fn refuse(
    api: &Api,
    call: impl FrontEndOperation,
    request: &RoutedRequest<'_>,
    error: &ApiError,
) -> Reply {
    if let Some(rejection) = error.rejection() {
        api.metrics.count_rejection(rejection);
    }

    let mut reply = call.error_reply(error);
    if reply.status >= 500 {
        report_effect(call, &request.common, error, &mut reply);
    }

    span::identify(&request.common);
    span::end(&request.common, reply.status);
    request.common.failed(&ErrorWithStatus(error, reply.status));
    reply
}

/// Adds to the 5xx `reply` whether the request may have changed something.
fn report_effect(
    call: impl FrontEndOperation,
    request: &Request<'_>,
    error: &ApiError,
    reply: &mut Reply,
) {
    if request.is_result_unknown(reply.status) {
        let (status, message) = status_and_message(error);
        reply.body = call
            .error_reply(&ApiError::ResultUnknown(status, message))
            .body;
    } else {
        reply.headers.push((NO_EFFECT_HEADER, "true".to_owned()));
    }
}

/// An error and its HTTP status in the API that the client called.
struct ErrorWithStatus<'a>(&'a ApiError, u16);

impl Failure for ErrorWithStatus<'_> {
    fn status(&self) -> u16 {
        self.1
    }

    fn is_denied(&self) -> bool {
        self.0.is_denied()
    }
}

/// Reports a client's problem with a key, or else logs the error's internal cause, if it has one.
/// The client never sees the cause.
pub(crate) fn log_failure(api: &Api, request: &Request<'_>, error: &ApiError) {
    if let Some(Problem { kind, part, cause }) = key_problems::explain(api, request, error) {
        return api.guard().log_key_problem(request, kind, part, &cause);
    }
    if let ApiError::Key(error) = error {
        return api.keys().log_failure(request, error);
    }

    let Some(cause) = error.cause() else { return };
    let should_log = match error {
        // Rate-limit the logging of errors that can affect every request, so that they don't flood
        // the log. Each `record_` call counts the error, and returns whether to log it.
        ApiError::Overloaded
        | ApiError::MemoryLimit
        | ApiError::TimedOut
        | ApiError::NoClientsKey(_) => api.gateway.record_refusal(&cause),
        ApiError::InvalidBody | ApiError::InvalidImportBody => {
            api.guard().record_invalid_body(request, &cause)
        }
        _ => true,
    };

    if should_log {
        request.log_failure(&cause);
    }
}

/// Counts a request in the metrics. A cancelled request is counted without a status.
struct ActiveRequest<'a> {
    metrics: &'a Metrics,
    route: usize,
    /// Whether the request is included in the MinIO KES request metrics.
    counted: bool,
    started: Instant,
    status: Option<u16>,
}

impl<'a> ActiveRequest<'a> {
    fn start(metrics: &'a Metrics, request: &RoutedRequest<'_>) -> Self {
        let counted = request.route.counted;
        if counted {
            metrics.request_started();
        }

        Self {
            metrics,
            route: request.route_index,
            counted,
            started: Instant::now(),
            status: None,
        }
    }
}

impl Drop for ActiveRequest<'_> {
    fn drop(&mut self) {
        if self.counted {
            self.metrics.request_ended(self.status);
        }

        if let Some(status) = self.status {
            self.metrics
                .record_response(self.route, status, self.started.elapsed());
        }
    }
}
