//! The state that all request handlers share.

use std::ops::Deref;
use std::sync::{Arc, Weak};

use keswick_access::audit::AuditSink;
use keswick_access::authz::Authorizer;
use keswick_access::{ClientProblems, Guard};
use keswick_base::tasks::published::Published;
use keswick_base::tasks::pulse::ThreadHeartbeat;
use keswick_cluster::{ClusterAdmin, KeyShareCollector, NodeSealed, PolicyAdmin};
use keswick_keys::Keys;
use keswick_keys::cache::KeyCache;
use keswick_keys::gateway::KeystoreHandle;
use keswick_telemetry::error_log::ErrorLog;
use keswick_telemetry::metrics::Metrics;
use keswick_telemetry::process::Uptime;
use keswick_telemetry::traces::TracingState;
use keswick_wire::audit_search::MemberHistory;
use keswick_wire::diagnosis::RestartHistory;

use crate::client_certificates::ClientCertificates;
use crate::config_summary::{ConfigHealth, ConfigSummary, PeriodicCheck};
use crate::costly_requests::CostlyRequests;
use crate::drain::Draining;
use crate::message::error::ApiError;
use crate::reloader::Reloader;
use crate::resources::ResourceFacts;
use crate::route::RouteSettingsTable;

/// The API of a node. Clones share their state.
#[derive(Clone)]
pub struct Api(Arc<ApiState>);

/// A weak reference to an `Api`.
pub(crate) struct WeakApi(Weak<ApiState>);

struct ApiState {
    context: Context,
    guard: Guard,
    keys: Keys,
    costly_requests: CostlyRequests,
}

/// Shared components used by request handlers.
pub struct Context {
    /// Checks requests against the policies.
    pub authorizer: Authorizer,
    /// Cache of decrypted keys.
    pub cache: KeyCache,
    /// Access to the keystore.
    pub gateway: KeystoreHandle,
    /// Cluster handle. `None` on a standalone server, or while the node is waiting for key shares.
    pub cluster: Option<ClusterAdmin>,
    /// Collects root key shares. `None` on a standalone server.
    pub share_collector: Option<KeyShareCollector>,
    /// Changes the policies that are stored in the cluster.
    pub policies: Option<PolicyAdmin>,
    /// Destination of audit records and audit events.
    pub audit: AuditSink,
    /// The error log.
    pub error_log: ErrorLog,
    /// The server's metrics.
    pub metrics: Arc<Metrics>,
    /// Decides which requests are traced.
    pub traces: TracingState,
    /// The routes, with the overrides from the configuration.
    pub routes: Published<RouteSettingsTable>,
    /// Uptime of the process.
    pub uptime: Uptime,
    /// Whether the node is shutting down.
    pub draining: Draining,
    /// Heartbeats from background threads, for the liveness check.
    pub pulses: Vec<ThreadHeartbeat>,
    /// The parts of the configuration that a diagnosis reports.
    pub config: Published<ConfigSummary>,
    /// State of the configuration files. `None` for a development server, and while the startup is
    /// blocked.
    pub config_health: Option<Arc<ConfigHealth>>,
    /// State of the certificate files and folders. It is only updated if there is a
    /// `config_health`.
    pub resources: Arc<PeriodicCheck<ResourceFacts>>,
    /// The verified certificates of clients with rights.
    pub client_certificates: Arc<ClientCertificates>,
    /// Destination of requests to reload the configuration.
    pub reloader: Reloader,
    /// Earlier runs of this node. Empty on a standalone server.
    pub restarts: RestartHistory,
    /// The members that this node has seen. `None` while the startup is blocked.
    pub member_history: Option<Published<MemberHistory>>,
}

impl Api {
    pub(crate) fn from_context(context: Context) -> Self {
        let runtime = context.gateway.runtime().clone();
        let guard = Guard::new(context.authorizer.clone(), context.audit.clone(), runtime);

        let gateway = context.gateway.clone();
        let guard = guard.with_ignore_case_check(move || gateway.ignores_case());

        let gateway = context.gateway.clone();
        let routes = context.routes.clone();
        let is_reserved = move |name: &str| {
            routes
                .load()
                .is_admin_only_key(name, gateway.ignores_case())
        };
        let guard = guard.with_reserved_key_check(is_reserved);

        let metrics = Arc::clone(&context.metrics);
        let keys = Keys::new(context.cache.clone(), guard.clone(), metrics);
        Self(Arc::new(ApiState {
            context,
            guard,
            keys,
            costly_requests: CostlyRequests::default(),
        }))
    }

    pub(crate) fn downgrade(&self) -> WeakApi {
        WeakApi(Arc::downgrade(&self.0))
    }

    /// Returns whether the node belongs to a cluster, even if it still waits for key shares.
    pub(crate) fn is_clustered(&self) -> bool {
        self.share_collector.is_some()
    }

    /// Returns the unseal status if the node waits for key shares, otherwise `None`.
    pub(crate) fn seal_status(&self) -> Option<NodeSealed> {
        match self.cluster {
            Some(_) => None,
            None => self.share_collector.as_ref().map(KeyShareCollector::sealed),
        }
    }

    /// Returns what the node waits for, if its cluster's feature level is too low to serve clients.
    pub(crate) fn upgrade_wait_reason(&self) -> Option<String> {
        self.cluster.as_ref()?.upgrade_wait_reason()
    }

    /// Returns the error to report when a request needs the cluster but this node is standalone or
    /// still sealed.
    pub(crate) fn no_cluster_error(&self) -> ApiError {
        self.seal_status()
            .map_or(ApiError::NotAvailable, ApiError::Sealed)
    }

    /// Returns the guard that authorizes requests.
    pub(crate) fn guard(&self) -> &Guard {
        &self.0.guard
    }

    /// Returns the recent problems of all clients.
    pub fn client_problems(&self) -> &ClientProblems {
        self.0.guard.client_problems()
    }

    /// Returns the queues of the clients' costly requests.
    pub(crate) fn costly_requests(&self) -> &CostlyRequests {
        &self.0.costly_requests
    }

    /// Returns the service that performs key operations.
    pub(crate) fn keys(&self) -> &Keys {
        &self.0.keys
    }
}

impl WeakApi {
    pub(crate) fn upgrade(&self) -> Option<Api> {
        self.0.upgrade().map(Api)
    }
}

impl Deref for Api {
    type Target = Context;

    fn deref(&self) -> &Context {
        &self.0.context
    }
}
