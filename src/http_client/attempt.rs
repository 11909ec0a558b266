//! Makes a single request attempt against one address. Follows at most one redirect, and limits the
//! response time and size.

use std::cell::Cell;
use std::time::Duration;

use http::StatusCode;
use http::header::{CONNECTION, LOCATION};
use keswick_base::effects::Write;
use keswick_base::os::os_error;
use keswick_base::secret;
use keswick_base::trace::TRACEPARENT;
use keswick_crypto::tls::error_text::{cause_text, is_tls_mismatch};
use keswick_resolver::Resolver;
use keswick_telemetry::traces::{child_span, context_of};
use reqwest::{Client, Response, Url};
use tokio::time::{Instant, timeout, timeout_at};
use tracing::field::Empty;
use tracing::{Instrument as _, Span};
use zeroize::Zeroizing;

use crate::addresses::origin;
use crate::client::{HttpClient, Redirects};
use crate::connections::Connection;
use crate::error::{Cause, RemoteError};
use crate::http_proxy;
use crate::request::Request;
use crate::response::RemoteResponse;
use crate::retry;

/// Initial buffer size for a response without a `Content-Length`.
const CAPACITY: usize = 4096;

tokio::task_local! {
    static REQUESTS: Cell<u32>;
}

/// Runs `call`, and also returns how many requests it has sent to services.
pub async fn count_requests<T>(call: impl Future<Output = T>) -> (T, u32) {
    let counted = async { (call.await, REQUESTS.with(Cell::get)) };
    REQUESTS.scope(Cell::new(0), counted).await
}

impl HttpClient {
    /// Sends `request` to `address` once.
    pub(crate) async fn attempt(
        &self,
        request: &Request,
        address: &Url,
        connection: Connection,
        deadline: Instant,
    ) -> Result<RemoteResponse, RemoteError> {
        let limit = if request.takes_long {
            self.settings.request_timeout
        } else {
            self.settings.attempt_timeout
        };
        let began = Instant::now();
        let attempt_deadline = deadline.min(began + limit);

        // Record a write in the task-local `Effects`, from which the caller learns whether a failed
        // change may have taken effect. The write counts as unknown until `settle` is called.
        let write = (!request.is_read()).then(Write::begin);
        let client = self.connections.client(connection, &self.settings);
        let result = timeout_at(attempt_deadline, self.exchange(request, address, &client))
            .await
            .unwrap_or_else(|_elapsed| {
                let origin = origin(address);
                Err(RemoteError::TimedOut { origin, limit })
            });

        // 501 and 507 are server errors, but a service sends them before it begins a change.
        let status = result.as_ref().map(|response| response.status);
        let is_effect_known =
            matches!(status, Ok(501 | 507)) || !retry::may_have_been_done(&result);
        if is_effect_known && let Some(write) = write {
            let took_effect = matches!(status, Ok(200..300));
            write.settle(took_effect);
        }

        if let Err(RemoteError::TimedOut { .. } | RemoteError::Broken { .. }) = result {
            self.connections.discard_pools_after(&client);
        }

        // An address is silent if it has kept the request waiting, and then sent no response.
        let is_silent = result.as_ref().is_err_and(RemoteError::is_transport_error)
            && began.elapsed() > self.hedging.delay();
        self.addresses.set_silent(address, is_silent);
        result
    }

    /// Sends `request` and reads the response. Sends it again after an expired connection or a
    /// redirect.
    async fn exchange(
        &self,
        request: &Request,
        address: &Url,
        client: &Client,
    ) -> Result<RemoteResponse, RemoteError> {
        let base = address.as_str().trim_end_matches('/');
        let url = Url::parse(&format!("{base}{}", request.path))
            .map_err(|error| RemoteError::Unusable(error.to_string()))?;

        // Ignore the error: most callers don't count their requests.
        let _ = REQUESTS.try_with(|count| count.set(count.get() + 1));
        let mut response = self.send_to(&url, request, client).await?;
        if is_connection_expiry(&response) {
            let fresh_client = self.connections.client(Connection::Fresh, &self.settings);
            response = self.send_to(&url, request, &fresh_client).await?;
        }
        if let Some(next) = self.redirection(&response, &url) {
            response = self.send_to(&next, request, client).await?;
        }

        let remote_response = read_response(response, request).await?;
        Ok(RemoteResponse {
            // Some services send a generic status, and report the real cause only in the body.
            status: (self.settings.status_of)(&remote_response),
            request_line: request.label(),
            ..remote_response
        })
    }

    async fn send_to(
        &self,
        url: &Url,
        request: &Request,
        client: &Client,
    ) -> Result<Response, RemoteError> {
        let span = client_span(request, url);
        let mut builder = client
            .request(request.method.clone(), url.clone())
            .headers(request.headers.clone());
        if let Some(trace_context) = context_of(&span) {
            builder = builder.header(TRACEPARENT, trace_context.to_string());
        }
        if let Some(body) = &request.body {
            builder = builder.body(body.clone());
        }

        let response = builder.send().instrument(span.clone()).await;
        let status = response.as_ref().ok().map(|response| response.status());
        record_status(&span, status);

        response.map_err(|error| match convert_reqwest_error(url, &error) {
            RemoteError::Connect { origin, mut reason } => {
                reason.text = Resolver::system().explain(&self.dialed_host(url), reason.text);
                if self.settings.uses_proxy {
                    reason.text.insert_str(0, &http_proxy::error_prefix(url));
                }
                RemoteError::Connect { origin, reason }
            }
            error => error,
        })
    }

    /// Looks up the hosts of `addresses` before the timeout of a request begins. This includes the
    /// unused addresses, so that a failover still works during a DNS outage.
    pub(crate) async fn prefetch(&self, addresses: &[Url]) {
        let hosts = addresses
            .iter()
            .map(|url| self.dialed_host(url))
            .collect::<Vec<_>>();
        Resolver::system().prefetch(&hosts).await;
    }

    /// Returns the host that a request for `url` connects to, which may be a proxy.
    fn dialed_host(&self, url: &Url) -> String {
        if self.settings.uses_proxy {
            http_proxy::dialed_host(url)
        } else {
            url.host_str().unwrap_or_default().to_owned()
        }
    }

    /// Returns the redirect target to follow, if any. Never follows a redirect from HTTPS to HTTP.
    fn redirection(&self, response: &Response, from: &Url) -> Option<Url> {
        let redirects = matches!(
            response.status(),
            StatusCode::MOVED_PERMANENTLY
                | StatusCode::FOUND
                | StatusCode::TEMPORARY_REDIRECT
                | StatusCode::PERMANENT_REDIRECT
        );
        if !redirects {
            return None;
        }

        let location = response.headers().get(LOCATION)?.to_str().ok()?;
        let to = from.join(location).ok()?;
        let is_safe = match self.settings.redirects {
            Redirects::Never => false,
            Redirects::SameOrigin => to.origin() == from.origin(),
            Redirects::AnyHost => {
                to.scheme() == "https" || (from.scheme() == "http" && to.scheme() == "http")
            }
        };
        is_safe.then_some(to)
    }
}

/// Returns whether `response` is the 408 with which a server closed an idle connection before the
/// request arrived. This happens if a pool opens a connection and doesn't use it for some seconds.
/// The request had no effect.
pub fn is_connection_expiry(response: &Response) -> bool {
    let is_close = |value: &http::HeaderValue| value.as_bytes().eq_ignore_ascii_case(b"close");
    response.status() == StatusCode::REQUEST_TIMEOUT
        && response.content_length() == Some(0)
        && response.headers().get(CONNECTION).is_some_and(is_close)
}

/// Creates the tracing span of an outgoing request. It records the server but not the path, which
/// may contain secrets.
fn client_span(request: &Request, url: &Url) -> Span {
    let method = request.method.as_str();
    child_span!(
        "request",
        otel.name = method,
        otel.kind = "client",
        otel.status_code = Empty,
        error.type = Empty,
        http.request.method = method,
        http.response.status_code = Empty,
        server.address = url.host_str(),
        server.port = url.port_or_known_default().map(i64::from),
    )
}

fn record_status(span: &Span, status: Option<StatusCode>) {
    if span.is_disabled() {
        return;
    }

    if let Some(status) = status {
        span.record("http.response.status_code", i64::from(status.as_u16()));
    }

    // The OpenTelemetry conventions treat any status from 400 up as an error in a client span.
    if status.is_none_or(|status| status.as_u16() >= 400) {
        span.record("otel.status_code", "ERROR");
        let kind = status.map(|status| status.as_str().to_owned());
        span.record("error.type", kind.as_deref().unwrap_or("no_answer"));
    }
}

/// Reads the body of `response`, within the limits that `request` sets.
async fn read_response(
    mut response: Response,
    request: &Request,
) -> Result<RemoteResponse, RemoteError> {
    let limit = request.response_bytes_max;
    let content_length = response
        .content_length()
        .and_then(|length| usize::try_from(length).ok());
    let mut body = Zeroizing::new(Vec::with_capacity(
        content_length.unwrap_or(CAPACITY).min(limit),
    ));

    if let Some(read_time) = request.partial_read {
        read_partial_body(&mut response, &mut body, limit, read_time).await?;
    } else if content_length.is_some_and(|length| length > limit) {
        return Err(too_large(&response, limit));
    } else {
        let is_complete = read_body(&mut response, &mut body, limit).await?;
        if !is_complete {
            return Err(too_large(&response, limit));
        }
    }

    Ok(RemoteResponse {
        status: response.status().as_u16(),
        headers: std::mem::take(response.headers_mut()),
        body,
        request_line: String::new(),
        may_have_been_done: false,
    })
}

fn too_large(response: &Response, limit: usize) -> RemoteError {
    let origin = origin(response.url());
    RemoteError::TooLarge { origin, limit }
}

/// Appends to `body` what arrives within `read_time`, up to `limit` bytes. A longer or slower
/// response is not an error.
async fn read_partial_body(
    response: &mut Response,
    body: &mut Zeroizing<Vec<u8>>,
    limit: usize,
    read_time: Duration,
) -> Result<(), RemoteError> {
    match timeout(read_time, read_body(response, body, limit)).await {
        Ok(result) => result.map(drop),
        Err(_elapsed) => Ok(()),
    }
}

/// Appends up to `limit` bytes of the response to `body`. Returns whether that was all of them.
async fn read_body(
    response: &mut Response,
    body: &mut Zeroizing<Vec<u8>>,
    limit: usize,
) -> Result<bool, RemoteError> {
    loop {
        let chunk = response
            .chunk()
            .await
            .map_err(|error| convert_reqwest_error(response.url(), &error))?;
        let Some(chunk) = chunk else {
            return Ok(true);
        };

        let fitting = chunk.len().min(limit - body.len());
        secret::append(body, &chunk[..fitting]);
        if fitting < chunk.len() {
            return Ok(false);
        }
    }
}

/// Converts a reqwest error, using the message of its root cause. The outer errors only repeat the
/// URL.
fn convert_reqwest_error(url: &Url, error: &reqwest::Error) -> RemoteError {
    let text = match os_error::root_cause(error) {
        Some(cause) => os_error::strip_error_number(&cause_text(cause)),
        None if error.is_builder() => "failed to build the request".to_owned(),
        None => "unknown reason".to_owned(),
    };
    let reason = Cause {
        text,
        is_tls_mismatch: os_error::root_cause(error).is_some_and(is_tls_mismatch),
    };

    let origin = origin(url);
    if error.is_connect() {
        RemoteError::Connect { origin, reason }
    } else if error.is_builder() {
        RemoteError::Unusable(format!("{origin}: {reason}"))
    } else {
        RemoteError::Broken { origin, reason }
    }
}
