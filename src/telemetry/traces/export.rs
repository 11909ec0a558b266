//! Exports finished spans through a bounded queue and a background task.
//!
//! Spans are dropped and counted if the queue is full, or if the receiver doesn't accept them in
//! time.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use keswick_base::tasks::task;
use opentelemetry::Context;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{Span, SpanData, SpanProcessor};
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, timeout, timeout_at};

use super::exporter::Exporter;
use crate::limits::EXPORT_FLUSH_TIMEOUT;
use crate::metrics::{Counter, MetricFamilyBuilder};
use crate::otlp::ExportFailureLog;

/// Maximum number of spans queued for export, about a kilobyte each. Further spans are dropped and
/// counted.
const TRACE_QUEUE_SPANS: usize = 4096;

/// Maximum number of spans per export.
const TRACE_BATCH_SPANS: usize = 512;

/// Maximum time that a span waits for its batch to fill.
const TRACE_BATCH_DELAY: Duration = Duration::from_secs(1);

/// Counters of exported and dropped spans.
#[derive(Clone, Debug, Default)]
pub struct SpanCounters {
    exported: Arc<Counter>,
    dropped: Arc<Counter>,
}

impl SpanCounters {
    pub(crate) fn add_to(&self, families: &mut MetricFamilyBuilder) {
        families.counter(
            "kes_trace_spans_exported",
            "Number of spans exported to the trace receiver.",
            self.exported.get(),
        );
        families.counter(
            "kes_trace_spans_dropped",
            "Number of spans dropped because the trace receiver was unreachable or too slow.",
            self.dropped.get(),
        );
    }

    fn drop_spans(&self, spans: usize) {
        self.dropped
            .inc_by(u64::try_from(spans).unwrap_or(u64::MAX));
    }
}

/// Queue of finished spans, shared by all clones.
#[derive(Clone, Debug, Default)]
pub(super) struct Queue {
    /// Unset while tracing is off.
    sender: Arc<OnceLock<mpsc::Sender<SpanData>>>,
    /// Wakes the export task when a full batch is queued, instead of for every span.
    batch_ready: Arc<Notify>,
    counters: SpanCounters,
}

impl Queue {
    pub(super) fn counters(&self) -> &SpanCounters {
        &self.counters
    }
}

impl SpanProcessor for Queue {
    fn on_start(&self, _: &mut Span, _: &Context) {}

    fn on_end(&self, span: SpanData) {
        let Some(sender) = self.sender.get() else {
            self.counters.drop_spans(1);
            return;
        };

        let is_queued = sender.try_send(span).is_ok();
        let queue_length = TRACE_QUEUE_SPANS - sender.capacity();
        if queue_length >= TRACE_BATCH_SPANS {
            self.batch_ready.notify_one();
        }
        if !is_queued {
            self.counters.drop_spans(1);
        }
    }

    fn force_flush(&self) -> OTelSdkResult {
        Ok(())
    }

    fn shutdown_with_timeout(&self, _: Duration) -> OTelSdkResult {
        Ok(())
    }
}

/// Handle to the task that exports spans.
pub(super) struct Worker {
    stop_sender: watch::Sender<bool>,
    stopped: watch::Receiver<bool>,
}

impl Worker {
    /// Starts the export task on `runtime`. Does nothing if the queue already has a task.
    pub(super) fn start(
        queue: &Queue,
        exporter: Exporter,
        export_timeout: Duration,
        runtime: &Handle,
    ) -> Self {
        let (sender, spans) = mpsc::channel(TRACE_QUEUE_SPANS);
        let (stop_sender, stop) = watch::channel(false);
        let (stopped_sender, stopped) = watch::channel(false);

        // Don't start a second task: no spans would reach it.
        if queue.sender.set(sender).is_ok() {
            let export = Export {
                spans,
                batch_ready: Arc::clone(&queue.batch_ready),
                batch: Vec::new(),
                exporter,
                export_timeout,
                counters: queue.counters.clone(),
                failures: ExportFailureLog::new("traces"),
            };
            task::spawn_on(runtime, async move {
                export.run(stop).await;
                stopped_sender.send_replace(true);
            });
        }

        Self {
            stop_sender,
            stopped,
        }
    }

    /// Exports the remaining spans and stops, waiting at most [`EXPORT_FLUSH_TIMEOUT`].
    pub(super) async fn stop(&self) {
        self.stop_sender.send_replace(true);
        let mut stopped = self.stopped.clone();
        // Ignore a timeout: the remaining spans are lost.
        let _ = timeout(EXPORT_FLUSH_TIMEOUT, stopped.wait_for(|stopped| *stopped)).await;
    }
}

/// State of the export task.
struct Export {
    spans: mpsc::Receiver<SpanData>,
    batch_ready: Arc<Notify>,
    /// Spans taken from the queue and not exported yet.
    batch: Vec<SpanData>,
    exporter: Exporter,
    export_timeout: Duration,
    counters: SpanCounters,
    failures: ExportFailureLog,
}

impl Export {
    async fn run(mut self, mut stop: watch::Receiver<bool>) {
        loop {
            let is_stopping = tokio::select! {
                () = self.fill() => false,
                _ = stop.wait_for(|stop| *stop) => true,
            };
            if is_stopping {
                break;
            }
            self.export().await;
        }

        self.export_remaining().await;
    }

    /// Closes the queue and exports the spans in it. Spans that end from now on are dropped.
    async fn export_remaining(&mut self) {
        self.spans.close();
        loop {
            self.fill_from_closed_queue().await;
            if self.batch.is_empty() {
                return;
            }
            self.export().await;
        }
    }

    /// Collects spans until the batch is full or the closed queue is empty.
    async fn fill_from_closed_queue(&mut self) {
        while self.batch.len() < TRACE_BATCH_SPANS {
            let free_slots = TRACE_BATCH_SPANS - self.batch.len();
            let received_count = self.spans.recv_many(&mut self.batch, free_slots).await;
            if received_count == 0 {
                return;
            }
        }
    }

    /// Collects spans until the batch is full or the first span has waited `TRACE_BATCH_DELAY`.
    /// Cancel-safe: collected spans stay in the batch.
    async fn fill(&mut self) {
        // Wait for the first span.
        if self.batch.is_empty() {
            self.spans
                .recv_many(&mut self.batch, TRACE_BATCH_SPANS)
                .await;
        }

        let deadline = Instant::now() + TRACE_BATCH_DELAY;
        let mut is_past_deadline = false;
        while self.batch.len() < TRACE_BATCH_SPANS && !is_past_deadline {
            // Sleep until the queue has a full batch, or until the deadline. The notification may
            // be left over from an earlier batch, in which case the loop waits again.
            is_past_deadline = timeout_at(deadline, self.batch_ready.notified())
                .await
                .is_err();
            while self.batch.len() < TRACE_BATCH_SPANS
                && let Ok(span) = self.spans.try_recv()
            {
                self.batch.push(span);
            }
        }
    }

    /// Exports the collected batch.
    async fn export(&mut self) {
        let batch = std::mem::take(&mut self.batch);
        let spans = batch.len();
        if spans == 0 {
            return;
        }

        let result = timeout(self.export_timeout, self.exporter.export(batch))
            .await
            .unwrap_or_else(|_elapsed| Err(format!("no answer within {:?}", self.export_timeout)));

        match result {
            Ok(()) => {
                let spans = u64::try_from(spans).unwrap_or(u64::MAX);
                self.counters.exported.inc_by(spans);
                self.failures.record_success();
            }
            Err(reason) => {
                self.counters.drop_spans(spans);
                self.failures
                    .record_failure(spans, &reason, self.exporter.client.endpoint());
            }
        }
    }
}
