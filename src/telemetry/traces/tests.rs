//! Tests which spans are created, and which trace they belong to.

use keswick_base::trace::RequestTrace;
use tracing_subscriber::layer::SubscriberExt as _;

use super::*;
use crate::error_log::testing::run_with_subscriber;

const CALLED: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

#[test]
fn spans_are_in_the_trace_of_their_request() {
    let traces = TracingState::default();
    let subscriber = tracing_subscriber::registry().with(traces.layer());
    run_with_subscriber(subscriber, || {
        for header in [None, Some(CALLED)] {
            let request = RequestTrace::begin(header);
            let span = context::start(entry_span!("request"), request.trace, request.parent);
            let place = context_of(&span).expect("a recorded span");
            assert_eq!(place.trace, request.trace);
            assert!(place.is_sampled);
            let _entered = span.enter();
            assert_eq!(current_trace_context(), Some(place));
            let below = context_of(&child_span!("step")).expect("a recorded span");
            assert_eq!(below.trace, request.trace);
            assert_ne!(below.span, place.span);
        }
    });
}

#[test]
fn an_unrecorded_span_has_no_child_spans() {
    let traces = TracingState::default();
    let subscriber = tracing_subscriber::registry().with(traces.layer());
    run_with_subscriber(subscriber, || {
        let built = || panic!("a span is built");
        let request = RequestTrace::begin(Some(CALLED));
        assert!(
            traces.begin(&request, built).is_disabled(),
            "traces are off"
        );
        let unsampled = TraceContext::parse(&CALLED.replace("-01", "-00"));
        assert!(resume(unsampled, built).is_disabled());
        assert!(resume(None, built).is_disabled());
        assert!(child_span!("step").is_disabled());
        assert_eq!(current_trace_context(), None);
    });
}
