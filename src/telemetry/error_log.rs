//! The error log: writes `tracing` events to the console and to the subscribers of `/v1/log/error`.
//!
//! The error log must never contain key material. It writes the fields that callers pass, so no
//! caller may pass a secret.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use keswick_base::clock::Timestamp;
use keswick_base::limits::{LOG_SUBSCRIBER_QUEUE, LOG_SUBSCRIBERS_MAX};
use keswick_base::recent_events::RecentEvents;
use keswick_base::tasks::published::Published;
use keswick_base::text::printable::truncate;
use parking_lot::Mutex;
use tokio::sync::broadcast;
use tracing::field::{Field, Visit};
use tracing::subscriber::Interest;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

use crate::console::Console;
use crate::levels::{EffectiveLevels, Levels, Module, TemporaryLevel};
use crate::request;
use crate::slog::{Format, Record, Severity};
use crate::traces::TracingState;

const MODULE: &str = "module";
const REQUEST_ID: &str = "req.id";
const TRACE_ID: &str = "trace.id";

/// Maximum length of a line that is kept for support bundles.
const KEPT_LINE_BYTES_MAX: usize = 1024;

/// The error log of the process, shared by all clones.
#[derive(Clone)]
pub struct ErrorLog(Arc<Shared>);

struct Shared {
    levels: Published<EffectiveLevels>,
    /// Serializes updates of `levels`.
    writer: Mutex<()>,
    console: Console,
    subscribers: broadcast::Sender<Arc<str>>,
    events: AtomicU64,
    /// The latest lines, for support bundles.
    latest: RecentEvents<String>,
}

impl ErrorLog {
    /// Creates an error log that writes text to `console` at level INFO.
    pub fn new(console: Console) -> Self {
        let (subscribers, _) = broadcast::channel(LOG_SUBSCRIBER_QUEUE);
        Self(Arc::new(Shared {
            levels: Published::new(EffectiveLevels {
                configured: Levels::uniform(Severity::INFO),
                temporary: Vec::new(),
            }),
            writer: Mutex::new(()),
            console,
            subscribers,
            events: AtomicU64::new(0),
            latest: RecentEvents::default(),
        }))
    }

    /// Installs the global `tracing` subscriber, which sends events to this log and spans to
    /// `traces`. Only the first call in a process has an effect.
    pub fn install(&self, traces: &TracingState) {
        let layer = EventLayer {
            log: self.clone(),
            traces: traces.clone(),
        };
        let subscriber = tracing_subscriber::registry()
            .with(traces.layer())
            .with(layer);
        let _ = tracing::subscriber::set_global_default(subscriber);
    }

    /// Sets the log levels and the format, and cancels all temporary level changes.
    pub fn configure(&self, configured: Levels, format: Format) {
        self.replace_levels(|_| EffectiveLevels {
            configured,
            temporary: Vec::new(),
        });
        self.0.console.set_format(format);
    }

    /// Temporarily changes a module's log level. Replaces any earlier temporary level for that
    /// module.
    pub fn change_level(&self, change: TemporaryLevel) {
        self.replace_levels(|levels| levels.with_change(change));
    }

    fn replace_levels(&self, update: impl FnOnce(&EffectiveLevels) -> EffectiveLevels) {
        let _writer = self.0.writer.lock();
        let levels = update(&self.0.levels.load());
        self.0.levels.publish(levels);
    }

    /// Returns the current log levels.
    pub fn levels(&self) -> Arc<EffectiveLevels> {
        self.0.levels.load_full()
    }

    /// Returns the number of records written so far.
    pub fn events(&self) -> u64 {
        self.0.events.load(Ordering::Relaxed)
    }

    /// Returns the latest lines in the text format, oldest first.
    pub fn latest_lines(&self) -> String {
        self.0.latest.within(std::time::Duration::MAX).concat()
    }

    /// Adds `line` to [`Self::latest_lines`] without logging it.
    fn keep_for_bundle(&self, line: &str) {
        self.0
            .latest
            .record(format!("{}\n", truncate(line, KEPT_LINE_BYTES_MAX)));
    }

    /// Subscribes to new error log lines. Returns `None` if there are too many subscribers.
    pub fn subscribe(&self) -> Option<broadcast::Receiver<Arc<str>>> {
        (self.0.subscribers.receiver_count() < LOG_SUBSCRIBERS_MAX)
            .then(|| self.0.subscribers.subscribe())
    }

    fn write(&self, record: &Record) {
        self.0.events.fetch_add(1, Ordering::Relaxed);
        let text = record.to_text();
        self.keep_for_bundle(&text);

        if self.0.subscribers.receiver_count() > 0 {
            // Ignore the error: the last subscriber has just disconnected.
            let _ = self.0.subscribers.send(Arc::from(text.as_str()));
        }

        let line = match self.0.console.format() {
            Format::Json => record.to_json(),
            Format::Text => text,
        };
        self.0.console.write_line(line);
    }

    /// Waits up to `timeout` until the console has written all records so far.
    pub fn flush(&self, timeout: std::time::Duration) {
        self.0.console.flush(timeout);
    }
}

/// Layer that turns `tracing` events into log records, and decides which events and spans are
/// enabled.
struct EventLayer {
    log: ErrorLog,
    traces: TracingState,
}

impl EventLayer {
    fn is_enabled_for(&self, metadata: &Metadata<'_>) -> bool {
        if metadata.is_span() {
            self.traces.is_enabled_for(metadata)
        } else {
            is_loggable(metadata)
        }
    }
}

/// Returns whether an event is eligible for the error log. Events from libraries are eligible only
/// if they are errors.
fn is_loggable(metadata: &Metadata<'_>) -> bool {
    let is_own = metadata.target().starts_with("keswick") && *metadata.level() != Level::TRACE;
    let is_error = *metadata.level() == Level::ERROR && !is_routine(metadata.target());
    metadata.is_event() && (is_own || is_error)
}

/// Returns whether errors from `target` are routine noise. openraft repeatedly logs an error for
/// every unreachable node; its callers log the failures that matter.
fn is_routine(target: &str) -> bool {
    target.starts_with("openraft")
}

fn severity_of(level: Level) -> Severity {
    match level {
        Level::ERROR => Severity::ERROR,
        Level::WARN => Severity::WARN,
        Level::INFO => Severity::INFO,
        Level::DEBUG | Level::TRACE => Severity::DEBUG,
    }
}

/// Returns the name of the module or library that an event comes from.
fn source_of(target: &str) -> &str {
    match Module::of_target(target) {
        Some(module) => module.name(),
        None => target.split("::").next().unwrap_or(target),
    }
}

impl<S: Subscriber> Layer<S> for EventLayer {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if self.is_enabled_for(metadata) {
            Interest::always()
        } else {
            Interest::never()
        }
    }

    fn enabled(&self, metadata: &Metadata<'_>, _: Context<'_, S>) -> bool {
        self.is_enabled_for(metadata)
    }

    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let severity = severity_of(*event.metadata().level());
        let target = event.metadata().target();
        let levels = self.log.0.levels.load();
        if severity < levels.threshold(Module::of_target(target)) {
            return;
        }

        let mut fields = Fields::default();
        event.record(&mut fields);
        fields.add_request();
        fields.add(MODULE, source_of(target).to_owned());

        self.log.write(&Record {
            time: Timestamp::now(),
            severity,
            message: fields.message,
            fields: fields.named,
        });
    }
}

#[derive(Default)]
struct Fields {
    message: String,
    named: Vec<(Cow<'static, str>, String)>,
}

impl Fields {
    fn add(&mut self, name: &'static str, value: String) {
        self.named.push((Cow::Borrowed(name), value));
    }

    /// Adds the current request ID and trace ID, unless the event already has a request ID.
    fn add_request(&mut self) {
        let has_request_id = self.named.iter().any(|(name, _)| name == REQUEST_ID);
        if !has_request_id && let Some(request) = request::current() {
            self.add(REQUEST_ID, request.request.to_string());
            self.add(TRACE_ID, request.trace.to_string());
        }
    }
}

impl Visit for Fields {
    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "message" => value.clone_into(&mut self.message),
            name => self.named.push((Cow::Borrowed(name), value.to_owned())),
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}

#[cfg(any(test, feature = "test-util"))]
pub mod testing;

#[cfg(test)]
mod tests {
    use super::testing::*;
    use super::*;

    #[test]
    fn an_event_is_logged_even_if_a_thread_without_a_subscriber_hit_it_first() {
        let event = || tracing::error!("it broke");
        let lines = capture_log_lines(|_| {
            std::thread::spawn(event).join().expect("the other thread");
            event();
        });
        assert_eq!(lines.len(), 1, "{lines:?}");
    }

    #[test]
    fn events_reach_subscribers_and_respect_the_threshold() {
        let lines = capture_log_lines(|log| {
            tracing::debug!("too detailed");
            tracing::error!(req.method = %"PUT", "it broke");
            log.configure(Levels::uniform(Severity(9)), Format::Text);
            tracing::error!("below the threshold");
        });
        let [line] = lines.as_slice() else {
            panic!("{lines:?}");
        };
        let end = "level=ERROR msg=\"it broke\" req.method=PUT module=telemetry";
        assert!(line.ends_with(end), "{line}");
    }

    #[test]
    fn levels_apply_per_module_and_a_reload_cancels_temporary_changes() {
        let telemetry = Module::parse("telemetry").expect("a module");
        let change = TemporaryLevel {
            module: telemetry,
            severity: Severity::DEBUG,
            until: std::time::Instant::now() + std::time::Duration::from_secs(60),
        };
        let lines = capture_log_lines(|log| {
            log.change_level(change);
            tracing::debug!("first");
            tracing::debug!(target: "keswick_raft::actor", "from another module");
            log.configure(Levels::uniform(Severity::INFO), Format::Text);
            tracing::debug!("too detailed again");
            tracing::warn!(target: "h2::server", "of a library");
            tracing::error!(target: "h2::server", "a failure of a library");
            tracing::error!(target: "openraft::core", "a routine failure");
        });
        let ends = ["msg=first module=telemetry", "library\" module=h2"];
        assert_eq!(lines.len(), ends.len(), "{lines:?}");
        for (line, end) in lines.iter().zip(ends) {
            assert!(line.ends_with(end), "{line}");
        }
    }

    #[test]
    fn a_record_names_its_request_once() {
        use futures_util::FutureExt as _;
        let request = keswick_base::trace::RequestTrace::begin(None);
        let lines = capture_log_lines(|_| {
            let work = request::for_request(request, async {
                tracing::error!("deep within");
                tracing::error!(req.id = "7", "with its own request ID");
            });
            work.now_or_never().expect("nothing to wait for");
        });
        let [implicit_id, explicit_id] = lines.as_slice() else {
            panic!("{lines:?}");
        };
        let (id, trace) = (request.request, request.trace);
        let end = format!("msg=\"deep within\" req.id={id} trace.id={trace} module=telemetry");
        assert!(implicit_id.ends_with(&end), "{implicit_id}");
        assert!(
            explicit_id.ends_with("req.id=7 module=telemetry"),
            "{explicit_id}"
        );
    }
}
