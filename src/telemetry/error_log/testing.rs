//! Captures the events of the error log in tests.

#![allow(clippy::expect_used, reason = "all of this is test code")]

use std::sync::OnceLock;

use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, Subscriber};
use tracing_subscriber::layer::SubscriberExt as _;

use super::{Console, ErrorLog, EventLayer, TracingState};

/// Runs `run` with its events and spans going to `subscriber`.
///
/// `tracing` caches for each callsite whether it is enabled. With only one subscriber registered,
/// it asks the first thread that reaches the callsite. That may be another test's thread without a
/// subscriber, which would disable the callsite. This function therefore keeps extra subscribers
/// registered.
pub fn run_with_subscriber<T>(
    subscriber: impl Subscriber + Send + Sync + 'static,
    run: impl FnOnce() -> T,
) -> T {
    static EXTRA_SUBSCRIBERS: OnceLock<[Dispatch; 2]> = OnceLock::new();
    EXTRA_SUBSCRIBERS.get_or_init(|| [(); 2].map(|()| Dispatch::new(NoSubscriber::new())));
    tracing::subscriber::with_default(subscriber, run)
}

/// Returns the lines that `run` logs.
pub fn capture_log_lines(run: impl FnOnce(&ErrorLog)) -> Vec<String> {
    let log = ErrorLog::new(Console::start("test", std::io::sink()).expect("a thread"));
    let mut lines = log.subscribe().expect("a subscription");
    let subscriber = tracing_subscriber::registry().with(EventLayer {
        log: log.clone(),
        traces: TracingState::default(),
    });
    run_with_subscriber(subscriber, || run(&log));
    let texts: Vec<String> = std::iter::from_fn(|| lines.try_recv().ok())
        .map(|line| line.to_string())
        .collect();
    assert_eq!(log.events(), texts.len() as u64);
    texts
}
