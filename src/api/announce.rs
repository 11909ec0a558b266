//! Reports this node's readiness to the other nodes, and provides metrics to exporters.

use keswick_base::phase::Phase;
use keswick_telemetry::metrics::MetricsSnapshot;

use crate::context::{Api, Context};
use crate::diagnosis::own_report;
use crate::phase;
use crate::store_view::metric_values;

impl Api {
    /// Creates the API, and starts reporting this node's readiness to the other cluster nodes.
    pub fn new(context: Context) -> Self {
        let api = Self::from_context(context);
        if let Some(cluster) = &api.cluster {
            // Use a weak reference to avoid a cycle: the API holds the cluster, which holds this
            // closure.
            let weak = api.downgrade();
            cluster.set_phase_provider(move || match weak.upgrade() {
                Some(api) => phase::last_known(&api),
                None => Phase::Draining,
            });

            let weak = api.downgrade();
            cluster.set_report_source(move |scope| Some(own_report(&weak.upgrade()?, scope)));
        }

        api
    }

    /// Returns a function that takes a snapshot of the metrics that `/v1/metrics` reports.
    pub fn metrics_snapshot_fn(&self) -> impl Fn() -> MetricsSnapshot + Send + 'static {
        let api = self.clone();
        move || api.metrics.snapshot(&metric_values(&api))
    }
}
