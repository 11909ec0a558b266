//! Tests which spans are created, and which trace they belong to.

use keswick_base::trace::RequestTrace;
use tracing_subscriber::layer::SubscriberExt as _;

use super::*;
use crate::error_log::testing::run_with_subscriber;

const SAMPLED_HEADER: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

#[test]
fn spans_are_in_the_trace_of_their_request() {
    let traces = TracingState::default();
    let subscriber = tracing_subscriber::registry().with(traces.layer());
    run_with_subscriber(subscriber, || {
        for header in [None, Some(SAMPLED_HEADER)] {
            let request = RequestTrace::begin(header);
            let span = context::start(entry_span!("request"), request.trace, request.parent);
            let parent = context_of(&span).expect("a recorded span");
            assert_eq!(parent.trace, request.trace);
            assert!(parent.is_sampled);
            let _entered = span.enter();
            assert_eq!(current_trace_context(), Some(parent));
            let child = context_of(&child_span!("step")).expect("a recorded span");
            assert_eq!(child.trace, request.trace);
            assert_ne!(child.span, parent.span);
        }
    });
}

#[test]
fn an_unrecorded_span_has_no_child_spans() {
    let traces = TracingState::default();
    let subscriber = tracing_subscriber::registry().with(traces.layer());
    run_with_subscriber(subscriber, || {
        let must_not_open = || panic!("a span is built");
        let request = RequestTrace::begin(Some(SAMPLED_HEADER));
        assert!(
            traces.begin(&request, must_not_open).is_disabled(),
            "traces are off"
        );
        let unsampled = TraceContext::parse(&SAMPLED_HEADER.replace("-01", "-00"));
        assert!(resume(unsampled, must_not_open).is_disabled());
        assert!(resume(None, must_not_open).is_disabled());
        assert!(child_span!("step").is_disabled());
        assert_eq!(current_trace_context(), None);
    });
}
