//! Generates trace and span IDs, reusing the trace ID that a request already has.
//!
//! The OpenTelemetry SDK takes the trace ID of a root span from its [`IdGenerator`], whose methods
//! have no arguments. [`in_trace`] therefore passes the request's ID in a thread-local variable.

use std::cell::Cell;

use keswick_base::trace;
use opentelemetry::trace::{SpanId, TraceId};
use opentelemetry_sdk::trace::IdGenerator;

thread_local! {
    /// Trace ID for the next root span that this thread starts.
    static NEXT: Cell<Option<trace::TraceId>> = const { Cell::new(None) };
}

/// Runs the closure `start`, and assigns the given trace ID to the root span that it creates.
pub(super) fn in_trace(trace: trace::TraceId, start: impl FnOnce()) {
    NEXT.set(Some(trace));
    start();
    NEXT.set(None);
}

/// Generates IDs with `base::trace`, which needs no system call.
#[derive(Debug)]
pub(super) struct TraceIdGenerator;

impl IdGenerator for TraceIdGenerator {
    fn new_trace_id(&self) -> TraceId {
        let trace = NEXT.take().unwrap_or_else(trace::TraceId::random);
        TraceId::from_bytes(trace.to_bytes())
    }

    fn new_span_id(&self) -> SpanId {
        SpanId::from_bytes(trace::SpanId::random().to_bytes())
    }
}
