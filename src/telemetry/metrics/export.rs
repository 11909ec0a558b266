//! Periodically sends metrics to an OpenTelemetry receiver. A background task does so, with at most
//! one export in flight.

use std::sync::Arc;
use std::time::Duration;

use keswick_base::clock::Timestamp;
use keswick_base::tasks::task;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::{Metrics, MetricsSnapshot, otlp};
use crate::limits::EXPORT_FLUSH_TIMEOUT;
use crate::otlp::{ExportFailureLog, ExportSettings, ExportSettingsError, OtlpClient};

/// Destination and interval of the metrics export.
#[derive(Clone, PartialEq)]
pub struct MetricExportSettings {
    /// Connection settings of the receiver.
    pub export: ExportSettings,
    /// Time between two exports.
    pub interval: Duration,
}

/// Handle to the task that exports metrics.
pub struct MetricExport {
    settings: MetricExportSettings,
    stop_sender: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl MetricExport {
    /// Starts the export task on `runtime`.
    ///
    /// The task calls `take_snapshot` for each export, and counts export outcomes in `metrics`.
    /// `started_at` is the start time for cumulative counters.
    ///
    /// # Errors
    ///
    /// [`ExportSettingsError`] if the settings are invalid. Doesn't check that the receiver is
    /// reachable.
    pub fn start(
        settings: MetricExportSettings,
        metrics: Arc<Metrics>,
        started_at: Timestamp,
        take_snapshot: impl Fn() -> MetricsSnapshot + Send + 'static,
        runtime: &Handle,
    ) -> Result<Self, ExportSettingsError> {
        let client = {
            let _entered = runtime.enter();
            OtlpClient::new(&settings.export)?
        };

        let (stop_sender, stop_receiver) = watch::channel(false);
        let mut export = Export {
            client,
            export_timeout: settings.export.timeout,
            resource: settings.export.resource.clone(),
            started_at,
            take_snapshot,
            metrics,
            failures: ExportFailureLog::new("metrics"),
        };

        let period = settings.interval;
        let task = task::spawn_on(
            runtime,
            async move { export.run(period, stop_receiver).await },
        );
        Ok(Self {
            settings,
            stop_sender,
            task,
        })
    }

    /// Returns the settings, which stay in effect until the process exits.
    pub fn settings(&self) -> &MetricExportSettings {
        &self.settings
    }

    /// Exports one last time and stops, waiting at most [`EXPORT_FLUSH_TIMEOUT`].
    pub async fn stop(mut self) {
        self.stop_sender.send_replace(true);
        // On timeout, give up: the values of the last interval are lost.
        if timeout(EXPORT_FLUSH_TIMEOUT, &mut self.task).await.is_err() {
            self.task.abort();
        }
    }
}

struct Export<T> {
    client: OtlpClient,
    export_timeout: Duration,
    resource: Vec<(String, String)>,
    started_at: Timestamp,
    take_snapshot: T,
    metrics: Arc<Metrics>,
    failures: ExportFailureLog,
}

impl<T: Fn() -> MetricsSnapshot> Export<T> {
    async fn run(&mut self, period: Duration, mut stop: watch::Receiver<bool>) {
        let mut ticks = interval(period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // Skip the first tick, which fires immediately, when there is nothing to report.
        ticks.tick().await;

        loop {
            let is_stopping = tokio::select! {
                _ = ticks.tick() => false,
                _ = stop.wait_for(|stop| *stop) => true,
            };
            self.export().await;
            if is_stopping {
                return;
            }
        }
    }

    async fn export(&mut self) {
        let message = {
            let time_range = otlp::TimeRange {
                start: nanos(self.started_at),
                end: nanos(Timestamp::now()),
            };
            otlp::export_request(&(self.take_snapshot)(), &self.resource, time_range)
        };

        let result = match timeout(self.export_timeout, self.client.send_metrics(message)).await {
            Ok(result) => result,
            Err(_elapsed) => Err(format!("no answer within {:?}", self.export_timeout)),
        };

        self.metrics.count_export(result.is_ok());
        match result {
            Ok(()) => self.failures.record_success(),
            Err(reason) => self
                .failures
                .record_failure(1, &reason, self.client.endpoint()),
        }
    }
}

/// Converts `time` to nanoseconds since 1970, as OTLP requires.
fn nanos(time: Timestamp) -> u64 {
    let seconds = u64::try_from(time.seconds).unwrap_or_default();
    seconds
        .saturating_mul(1_000_000_000)
        .saturating_add(time.nanos.into())
}
