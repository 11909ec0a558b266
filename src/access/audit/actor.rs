//! The audit actor. It writes audit events to the console in order and forwards them to
//! subscribers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};

use actix::{Actor, Context, StreamHandler};
use futures_util::stream;
use keswick_base::limits::{LOG_SUBSCRIBER_QUEUE, MAILBOX_CAPACITY};
use keswick_base::tasks::exit::ActorExitGuard;
use keswick_telemetry::console::Console;
use keswick_telemetry::metrics::Metrics;
use keswick_telemetry::slog::{Format, Severity};
use tokio::sync::{broadcast, mpsc};

use super::event::AuditEvent;
use super::handle::AuditSink;

/// Console settings of the audit actor, which can be changed while it runs.
#[derive(Clone)]
pub struct AuditConsoleSettings(Arc<Settings>);

struct Settings {
    threshold: AtomicI32,
    json: AtomicBool,
}

impl Default for AuditConsoleSettings {
    fn default() -> Self {
        Self(Arc::new(Settings {
            threshold: AtomicI32::new(Severity::INFO.0),
            json: AtomicBool::new(false),
        }))
    }
}

impl AuditConsoleSettings {
    /// Sets the severity threshold and the format for the console. Audit events have severity INFO.
    pub fn configure(&self, threshold: Severity, format: Format) {
        self.0.threshold.store(threshold.0, Ordering::Relaxed);
        self.0.json.store(format == Format::Json, Ordering::Relaxed);
    }
}

/// Actor that puts audit events in order by processing them one at a time.
pub struct AuditActor {
    console: Console,
    settings: AuditConsoleSettings,
    metrics: Arc<Metrics>,
    subscribers: broadcast::Sender<Arc<AuditEvent>>,
    _exit_guard: ActorExitGuard,
}

impl AuditActor {
    /// Starts the actor on the current actix system.
    pub fn start_with(
        console: Console,
        settings: AuditConsoleSettings,
        metrics: Arc<Metrics>,
        exit_guard: ActorExitGuard,
    ) -> AuditSink {
        let (queue, records) = mpsc::channel(MAILBOX_CAPACITY);
        let (subscribers, _) = broadcast::channel(LOG_SUBSCRIBER_QUEUE);
        let sink = AuditSink::new(queue, subscribers.clone());

        Self::create(|context| {
            let records = stream::unfold(records, |mut records: mpsc::Receiver<_>| async move {
                records.recv().await.map(|record| (record, records))
            });
            Self::add_stream(records, context);
            Self {
                console,
                settings,
                metrics,
                subscribers,
                _exit_guard: exit_guard,
            }
        });

        sink
    }
}

impl Actor for AuditActor {
    type Context = Context<Self>;
}

impl StreamHandler<AuditEvent> for AuditActor {
    fn handle(&mut self, event: AuditEvent, _: &mut Self::Context) {
        self.metrics.count_audit_event();

        // The threshold applies only to the console. Subscribers get every event.
        if Severity::INFO.0 >= self.settings.0.threshold.load(Ordering::Relaxed) {
            let json = self.settings.0.json.load(Ordering::Relaxed);
            let format = if json { Format::Json } else { Format::Text };
            self.console.write_line(event.to_record().to_line(format));
        }

        if self.subscribers.receiver_count() > 0 {
            // Ignore the error: it only means that the last subscriber has just disconnected.
            let _ = self.subscribers.send(Arc::new(event));
        }
    }
}
