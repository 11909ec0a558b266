//! The trace of a run: faults, requests of clients and the log messages of the nodes.
//!
//! The last events are kept for the report. A digest covers all events and all requests between nodes, so two runs with
//! the same digest did the same.

use std::collections::VecDeque;
use std::fmt::{self, Write as _};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::{LazyLock, Mutex};

use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::layer::{Context, SubscriberExt as _};

use crate::world::timeline;

/// Number of events that the report of a failed run shows.
const EVENTS_KEPT: usize = 60;

#[derive(Default)]
struct Trace {
    digest: DefaultHasher,
    last_events: VecDeque<String>,
    /// Whether every event and message is printed at once.
    is_printed: bool,
}

/// The trace is shared between threads, because another thread reports an endless loop.
static TRACE: LazyLock<Mutex<Trace>> = LazyLock::new(Mutex::default);

fn with_trace<T>(work: impl FnOnce(&mut Trace) -> T) -> T {
    work(&mut TRACE.lock().expect("the trace"))
}

/// Starts recording the log messages of the nodes. With `is_printed`, prints the whole trace to standard error.
pub(crate) fn start(is_printed: bool) {
    with_trace(|trace| trace.is_printed = is_printed);
    let is_recorded = filter_fn(|metadata| {
        metadata.is_event()
            && *metadata.level() <= Level::INFO
            && metadata.target().starts_with("keswick")
    });
    let subscriber = tracing_subscriber::registry()
        .with(is_recorded.with_max_level_hint(Level::INFO))
        .with(NodeLog);
    tracing::subscriber::set_global_default(subscriber).expect("the first subscriber");
}

fn line(text: fmt::Arguments<'_>) -> String {
    let now = timeline::now();
    let source =
        timeline::current().map_or_else(String::new, |process| format!("node{}", process.node));
    format!("{:>5}.{:03} {source:<5} {text}", now / 1000, now % 1000)
}

/// Records an event of the current process, or of the simulation if no process is being executed.
pub(crate) fn event(text: fmt::Arguments<'_>) {
    if timeline::current().is_some_and(|process| !timeline::is_running(process)) {
        return;
    }
    let line = line(text);
    with_trace(|trace| {
        line.hash(&mut trace.digest);
        if trace.is_printed {
            eprintln!("{line}");
        }
        if trace.last_events.len() == EVENTS_KEPT {
            trace.last_events.pop_front();
        }
        trace.last_events.push_back(line);
    });
}

/// Records a request from one node to another.
pub(crate) fn message(from: usize, to: usize, path: &str, body: &[u8]) {
    with_trace(|trace| {
        (timeline::now(), from, to, path, body).hash(&mut trace.digest);
        if trace.is_printed {
            let method = path.rsplit('/').next().unwrap_or(path);
            eprintln!(
                "{}",
                line(format_args!("-> node{to}: {method}, {} bytes", body.len()))
            );
        }
    });
}

/// Returns the digest of the trace, and its last events.
pub(crate) fn finish() -> (String, Vec<String>) {
    with_trace(|trace| {
        (
            format!("{:016x}", trace.digest.finish()),
            trace.last_events.clone().into(),
        )
    })
}

/// Adds the log messages of the nodes to the trace.
struct NodeLog;

impl<S: Subscriber> Layer<S> for NodeLog {
    fn on_event(&self, logged: &Event<'_>, _context: Context<'_, S>) {
        let mut text = logged.metadata().level().to_string();
        logged.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            let written = match field.name() {
                "message" => write!(text, " {value:?}"),
                name => write!(text, " {name}={value:?}"),
            };
            written.expect("text");
        });
        event(format_args!("{text}"));
    }
}
