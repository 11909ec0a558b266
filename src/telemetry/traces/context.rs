//! Converts between this crate's trace context and that of OpenTelemetry.

use keswick_base::trace::{SpanId, TraceContext, TraceId};
use opentelemetry::Context;
use opentelemetry::trace::{self, SpanContext, TraceContextExt as _, TraceFlags, TraceState};
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt as _;

use super::ids;

/// Starts `span` as a child of `parent`. Without a parent, it becomes the root span of `trace`.
pub(super) fn start(span: Span, trace: TraceId, parent: Option<TraceContext>) -> Span {
    match parent {
        Some(parent) => {
            // Ignore the error: the span is not being recorded.
            let _ = span.set_parent(remote_context(parent));
            assign_ids(&span);
        }
        None => ids::in_trace(trace, || assign_ids(&span)),
    }
    span
}

/// Makes `span` get its trace ID and span ID now, so that they can be propagated.
/// `tracing_opentelemetry` generates them only when the span's context is first requested.
fn assign_ids(span: &Span) {
    drop(span.context());
}

/// Returns the trace context of `span` for outgoing calls, or `None` if the span is not recorded.
pub fn context_of(span: &Span) -> Option<TraceContext> {
    if span.is_disabled() {
        return None;
    }

    let context = span.context();
    let span = context.span();
    let span_context = span.span_context();
    Some(TraceContext {
        trace: TraceId::from_bytes(span_context.trace_id().to_bytes())?,
        span: SpanId::from_bytes(span_context.span_id().to_bytes())?,
        is_sampled: span_context.is_sampled(),
    })
}

/// Returns the OpenTelemetry context of a `parent` span that is not open in this task.
fn remote_context(parent: TraceContext) -> Context {
    let is_remote = true;
    Context::new().with_remote_span_context(SpanContext::new(
        trace::TraceId::from_bytes(parent.trace.to_bytes()),
        trace::SpanId::from_bytes(parent.span.to_bytes()),
        TraceFlags::default().with_sampled(parent.is_sampled),
        is_remote,
        TraceState::NONE,
    ))
}
