//! Distributed tracing: one tree of spans per sampled request, across nodes, exported to an
//! OpenTelemetry receiver.
//!
//! Only `tracing` spans with the target [`SPAN_TARGET`] are recorded. Sampling is decided before
//! the first span of a request is built ([`TracingState::begin`]), and `child_span!` builds no
//! spans for unsampled requests. While tracing is off, all span callsites are disabled and cost
//! only the load of a flag.
//!
//! Finished spans go into a bounded queue, from which a background task (`export`) sends them.
//! Requests never wait for the export.

mod context;
mod export;
mod exporter;
mod ids;
mod sampling;
#[cfg(test)]
mod tests;

use std::sync::{Arc, OnceLock};

use keswick_base::trace::{RequestTrace, TraceContext};
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_sdk::trace::{Sampler, SdkTracer, SdkTracerProvider};
use tokio::runtime::Handle;
use tracing::{Metadata, Span, Subscriber};
use tracing_opentelemetry::OpenTelemetryLayer;
use tracing_subscriber::registry::LookupSpan;

use crate::otlp::{ExportSettings, ExportSettingsError};
pub use context::context_of;
pub use export::SpanCounters;
use export::{Queue, Worker};
use ids::TraceIdGenerator;
pub use sampling::Sampling;

/// `tracing` target of all spans.
pub const SPAN_TARGET: &str = "keswick::span";

/// Creates a child of the current span, or a disabled span if the current span is not recorded.
/// Takes the same arguments as `tracing::info_span!`, without the target.
#[macro_export]
macro_rules! child_span {
    ($($arguments:tt)*) => {
        if tracing::span_enabled!(target: $crate::traces::SPAN_TARGET, tracing::Level::INFO)
            && !tracing::Span::current().is_disabled()
        {
            tracing::info_span!(target: $crate::traces::SPAN_TARGET, $($arguments)*)
        } else {
            tracing::Span::none()
        }
    };
}
pub use child_span;

/// Creates a span without a parent, which [`TracingState::begin`] or `resume` then attaches to its
/// trace.
#[macro_export]
macro_rules! entry_span {
    ($($arguments:tt)*) => {
        tracing::info_span!(
            target: $crate::traces::SPAN_TARGET,
            parent: None,
            $($arguments)*
        )
    };
}
pub use entry_span;

/// Settings for distributed tracing.
#[derive(Clone, PartialEq)]
pub struct TraceSettings {
    /// Which requests are traced.
    pub sampling: Sampling,
    /// Connection settings of the receiver.
    pub export: ExportSettings,
}

/// Tracing state of the process, shared by all clones.
#[derive(Clone)]
pub struct TracingState(Arc<Shared>);

struct Shared {
    tracer: SdkTracer,
    /// Kept alive because dropping it shuts down the span processors.
    _provider: SdkTracerProvider,
    queue: Queue,
    running: OnceLock<ActiveTracing>,
}

/// State that exists only while tracing is on.
struct ActiveTracing {
    settings: TraceSettings,
    worker: Worker,
}

impl Default for TracingState {
    /// Creates the state with tracing turned off.
    fn default() -> Self {
        let queue = Queue::default();
        let provider = SdkTracerProvider::builder()
            // Sampling is decided earlier: unsampled requests create no spans.
            .with_sampler(Sampler::AlwaysOn)
            .with_id_generator(TraceIdGenerator)
            .with_span_processor(queue.clone())
            .build();

        Self(Arc::new(Shared {
            tracer: provider.tracer("keswick"),
            _provider: provider,
            queue,
            running: OnceLock::new(),
        }))
    }
}

impl TracingState {
    /// Turns tracing on for the lifetime of the process, with the export running on `runtime`. A
    /// second call has no effect.
    ///
    /// # Errors
    ///
    /// [`ExportSettingsError`] if the settings are invalid. Doesn't check that the receiver is
    /// reachable.
    pub fn start(
        &self,
        settings: TraceSettings,
        runtime: &Handle,
    ) -> Result<(), ExportSettingsError> {
        if self.0.running.get().is_some() {
            return Ok(());
        }

        let exporter = {
            let _entered = runtime.enter();
            exporter::Exporter::new(&settings.export)?
        };
        let timeout = settings.export.timeout;
        let worker = Worker::start(&self.0.queue, exporter, timeout, runtime);

        let started = self.0.running.set(ActiveTracing { settings, worker });
        if started.is_ok() {
            tracing::callsite::rebuild_interest_cache();
        }

        Ok(())
    }

    /// Returns whether tracing is running with these settings. Pass `None` to check that tracing is
    /// off. Settings can't change once tracing has started.
    pub fn runs_with(&self, settings: Option<&TraceSettings>) -> bool {
        self.0.running.get().map(|running| &running.settings) == settings
    }

    /// Returns whether tracing is on.
    ///
    /// Hot path: one atomic load.
    pub fn is_on(&self) -> bool {
        self.0.running.get().is_some()
    }

    /// Starts the span for a client request. The closure `open` creates the span, which is then
    /// attached to the request's trace. Returns a disabled span if the request is not sampled.
    pub fn begin(&self, trace: &RequestTrace, open: impl FnOnce() -> Span) -> Span {
        match self.0.running.get() {
            Some(running) if running.settings.sampling.should_sample(trace) => {
                context::start(open(), trace.trace, trace.parent)
            }
            _ => Span::none(),
        }
    }

    /// Returns the counters of exported and dropped spans.
    pub fn counters(&self) -> &SpanCounters {
        self.0.queue.counters()
    }

    /// Exports the finished spans and stops exporting, waiting at most [`EXPORT_FLUSH_TIMEOUT`].
    ///
    /// [`EXPORT_FLUSH_TIMEOUT`]: crate::limits::EXPORT_FLUSH_TIMEOUT
    pub async fn stop(&self) {
        if let Some(running) = self.0.running.get() {
            running.worker.stop().await;
        }
    }

    /// Returns whether tracing is on and the callsite's target is `SPAN_TARGET`.
    pub(crate) fn is_enabled_for(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == SPAN_TARGET && self.is_on()
    }

    /// Returns the subscriber layer that records spans.
    pub(crate) fn layer<S>(&self) -> OpenTelemetryLayer<S, SdkTracer>
    where
        S: Subscriber + for<'a> LookupSpan<'a>,
    {
        tracing_opentelemetry::layer()
            .with_tracer(self.0.tracer.clone())
            // Threads and source lines are the same for every request.
            .with_threads(false)
            .with_location(false)
            .with_level(false)
            .with_target(false)
            .with_tracked_inactivity(false)
            .with_context_activation(false)
            .with_error_events_to_status(false)
            .with_error_events_to_exceptions(false)
    }
}

/// Continues a trace from another node or an earlier step.
///
/// The closure `open` creates the span, which becomes a child of `parent`. Returns a disabled span
/// if tracing is off, or if the parent is missing or not sampled.
pub fn resume(parent: Option<TraceContext>, open: impl FnOnce() -> Span) -> Span {
    match parent {
        Some(parent) if parent.is_sampled && is_enabled() => {
            context::start(open(), parent.trace, Some(parent))
        }
        _ => Span::none(),
    }
}

/// Returns whether tracing is on, for callers that have no [`TracingState`].
pub fn is_enabled() -> bool {
    tracing::span_enabled!(target: SPAN_TARGET, tracing::Level::INFO)
}

/// Returns the trace context of the current span for outgoing calls, or `None` if the span is not
/// recorded.
pub fn current_trace_context() -> Option<TraceContext> {
    if !is_enabled() {
        return None;
    }
    context_of(&Span::current())
}
