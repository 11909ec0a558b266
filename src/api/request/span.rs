//! The tracing span of a request. It follows the OpenTelemetry semantic conventions for HTTP
//! servers: <https://opentelemetry.io/docs/specs/semconv/http/http-spans/>. Custom attributes start
//! with `kes.`.
//!
//! No attribute contains data from a body or a header. Paths contain names of keys, policies and
//! identities, but no secrets.

use keswick_access::{Peer, Request};
use keswick_base::text::redaction::redact_name;
use keswick_base::trace::RequestTrace;
use keswick_telemetry::traces::{TracingState, entry_span};
use tracing::Span;
use tracing::field::Empty;

use crate::message::incoming::RequestHead;
use crate::route::{Operation, Route};

/// Starts the span of a request for `route` with the decoded `path`. Returns a disabled span if the
/// request is not traced.
pub(crate) fn begin(
    traces: &TracingState,
    trace: &RequestTrace,
    head: &RequestHead<'_>,
    peer: &Peer,
    route: &Route,
    path: &str,
) -> Span {
    traces.begin(trace, || {
        let path = &*redact_name(path);
        let pattern = route.path;
        let resource = if pattern.ends_with('/') { "{name}" } else { "" };
        let key = match route.operation {
            Operation::Key(_) => path.get(pattern.len()..),
            _ => None,
        };

        let route = format!("{pattern}{resource}");
        let method = match head.method {
            standard @ ("GET" | "POST" | "PUT" | "DELETE" | "HEAD" | "PATCH" | "OPTIONS") => {
                standard
            }
            _ => "_OTHER",
        };
        let name = format!("{method} {route}");

        entry_span!(
            "request",
            otel.name = name,
            otel.kind = "server",
            otel.status_code = Empty,
            error.type = Empty,
            http.request.method = method,
            http.route = route,
            http.response.status_code = Empty,
            url.scheme = "https",
            url.path = path,
            network.protocol.name = "http",
            network.protocol.version = head.version,
            client.address = peer.ip.map(tracing::field::display),
            kes.request.id = %trace.request,
            kes.identity = Empty,
            kes.key.name = key,
        )
    })
}

/// Adds the client's identity to the span, if it is known.
pub(crate) fn identify(request: &Request<'_>) {
    if !request.info.span.is_disabled() && !request.identity().is_unknown() {
        request
            .info
            .span
            .record("kes.identity", request.identity().as_str());
    }
}

/// Adds the response status to the span. The span itself ends when its last handle is dropped.
pub(crate) fn end(request: &Request<'_>, status: u16) {
    let span = &request.info.span;
    if span.is_disabled() {
        return;
    }

    span.record("http.response.status_code", i64::from(status));
    // The OpenTelemetry conventions don't count client errors (4xx) as errors of a server span.
    if status >= 500 {
        span.record("otel.status_code", "ERROR");
        span.record("error.type", status.to_string());
    }
}
