//! Starts the actors of a node, layer by layer.
//!
//! [`Node::start`] brings up the keystore or cluster, the audit log, authorization, the keystore
//! gateway, the key cache, and last the HTTPS server. The first step can be blocked for a long
//! time, such as by an unavailable keystore or by missing key shares. A temporary server without
//! keys then responds to clients until the keystore is ready.
//!
//! `new_exit_guard` creates the guard for a named component. The guard stops the node if that
//! component dies.

use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::Arc;

use actix::{Actor, Addr};
use keswick_access::audit::AuditSink;
use keswick_access::audit::actor::AuditConsoleSettings;
use keswick_access::authz::Authorizer;
use keswick_access::authz::actor::AuthzActor;
use keswick_access::authz::policy_set::PolicySet;
use keswick_api::ingress::listener::Listeners;
use keswick_api::ingress::tls::TlsState;
use keswick_api::resources::ResourceFacts;
use keswick_api::{
    Api, ConfigHealth, ConfigSummary, Draining, PeriodicCheck, PortApis, Reloader,
    RouteSettingsTable,
};
use keswick_base::tasks::exit::ActorExitGuard;
use keswick_base::tasks::published::Published;
use keswick_base::tasks::pulse::ThreadHeartbeat;
use keswick_base::tasks::task;
use keswick_cluster::{InMemoryKeyStore, KeyShareCollector, PolicyAdmin};
use keswick_keys::cache::KeyCache;
use keswick_keys::cache::actor::KeyCacheActor;
use keswick_keys::gateway::KeystoreHandle;
use keswick_keys::gateway::actor::GatewayActor;
use keswick_keys::predefined_keys::{KeyCreationSettings, ensure_keys_when_possible};
use keswick_keystore::KeyStore;
use keswick_keystore::connecting::ConnectingKeyStore;
use keswick_telemetry::metrics::{MetricExport, MetricExportSettings, Metrics};
use keswick_wire::diagnosis::RestartHistory;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};

use super::{Node, StartupSettings};
use crate::cluster::RunningCluster;
use crate::error::NodeError;
use crate::https_server::serve;
use crate::key_location::{PreparedKeystore, StartedKeystore};
use crate::keystore::migration::CurrentMigration;
use crate::listen::{self, listen_address};
use crate::logins::monitor_issuers;
use crate::logs::Telemetry;
use crate::startup::inaccessible_files::{WrittenFiles, unreadable_keys_warning};
use crate::startup::prepare::{AppliedSettings, PreparedConfig};
use crate::startup::restart_check;
use crate::startup::restarts::RestartRecord;
use crate::startup::server::{BlockedStartup, StartupServer};
use crate::{audit_log, member_history, pulse};

/// The parts of a node that need no keystore. A node whose startup is blocked has them too.
struct CommonParts {
    telemetry: Telemetry,
    audit: AuditSink,
    metrics: Arc<Metrics>,
    routes: Published<RouteSettingsTable>,
    /// Heartbeats that show whether the node's threads are still running.
    pulses: Vec<ThreadHeartbeat>,
    summary: Published<ConfigSummary>,
}

impl CommonParts {
    /// Waits for the blocked `keystore_start`, and responds to clients with a temporary server in
    /// the meantime.
    async fn serve_without_keys_until(
        &self,
        keystore_start: impl Future<Output = Result<StartedKeystore, NodeError>>,
        listener: &TcpListener,
        tls: &Published<TlsState>,
        policies: &PolicySet,
        status: BlockedStartup,
        exit_guard: ActorExitGuard,
    ) -> Result<StartedKeystore, NodeError> {
        let context = |authorizer, cache, draining| self.context(authorizer, cache, draining);
        let server =
            StartupServer::start(listener, tls.clone(), policies, status, exit_guard, context)?;

        let started = keystore_start.await?;
        server.stop().await;
        Ok(started)
    }

    /// Returns a basic context for the API, without a cluster, reloads or periodic checks. The
    /// temporary server starts from it, and the full server overrides those fields.
    fn context(
        &self,
        authorizer: Authorizer,
        cache: KeyCache,
        draining: Draining,
    ) -> keswick_api::Context {
        keswick_api::Context {
            authorizer,
            gateway: cache.gateway().clone(),
            cache,
            cluster: None,
            share_collector: None,
            policies: None,
            audit: self.audit.clone(),
            error_log: self.telemetry.error_log.clone(),
            metrics: Arc::clone(&self.metrics),
            traces: self.telemetry.traces.clone(),
            routes: self.routes.clone(),
            uptime: self.telemetry.uptime,
            draining,
            pulses: self.pulses.clone(),
            config: self.summary.clone(),
            config_health: None,
            resources: Arc::default(),
            client_certificates: Arc::default(),
            reloader: Reloader::Starting,
            restarts: RestartHistory::default(),
            member_history: None,
        }
    }
}

/// Tracks what the start of the keystore is waiting for.
struct StartupWait {
    /// Receives the key shares that operators enter. A cluster node also reports to it whether and
    /// why its start is blocked.
    share_collector: KeyShareCollector,
    /// Last error of an unavailable keystore.
    problem: Published<Option<String>>,
    /// Notified each time that the keystore is found to be unavailable.
    unavailable_signal: Notify,
}

impl StartupWait {
    fn new() -> Self {
        Self {
            share_collector: KeyShareCollector::default(),
            problem: Published::new(None),
            unavailable_signal: Notify::new(),
        }
    }

    /// Returns a live view of the start of `keystore`. If the start is blocked later, the temporary
    /// server reads the reason from this view.
    fn status_view(&self, keystore: &PreparedKeystore) -> BlockedStartup {
        match keystore.store.standalone_keystore() {
            Some(store) => BlockedStartup::Keystore(Arc::new(ConnectingKeyStore::new(
                Arc::clone(store),
                self.problem.clone(),
            ))),
            None => BlockedStartup::Cluster(self.share_collector.clone()),
        }
    }

    fn record(&self, error: &NodeError) {
        self.problem.publish(Some(error.to_string()));
        self.unavailable_signal.notify_one();
    }

    /// Returns the result of `keystore_start`, or `None` as soon as the start is blocked. The
    /// caller passes the future by reference, so that it can continue to wait for it.
    async fn unless_blocked<T>(&self, keystore_start: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            started = keystore_start => Some(started),
            () = self.share_collector.until_startup_is_blocked() => None,
            () = self.unavailable_signal.notified() => None,
        }
    }
}

impl Node {
    /// Binds `address`, creates the predefined keys, starts the actors layer by layer, and begins
    /// serving. Must run on an actix system. The log settings must already be applied.
    ///
    /// # Errors
    ///
    /// [`NodeError`] if an address can't be bound, or the keystore, the cluster or another
    /// component can't start.
    pub async fn start(
        prepared: PreparedConfig,
        address: SocketAddr,
        telemetry: Telemetry,
        reloader: Reloader,
    ) -> Result<Self, NodeError> {
        let files = WrittenFiles {
            data: prepared.keystore.store.data_directory(),
            audit_log: prepared.audit.as_ref().map(|audit| audit.file.path.clone()),
        };

        match Self::start_components(prepared, address, telemetry, reloader).await {
            Ok(node) => Ok(node),
            Err(error) => Err(files.explain(error).await),
        }
    }

    async fn start_components(
        prepared: PreparedConfig,
        address: SocketAddr,
        telemetry: Telemetry,
        reloader: Reloader,
    ) -> Result<Self, NodeError> {
        let startup_settings = StartupSettings::new(&prepared, address);
        let applied_settings = Published::new(applied_settings(&prepared, &telemetry));

        if let Some(settings) = prepared.exports.traces {
            telemetry.traces.start(settings, &Handle::current())?;
        }

        let listener = listen::bind(address)?;
        let address = listen::local_address(&listener)?;

        let (death_sender, deaths) = watch::channel(None);
        let new_exit_guard = move |actor| reporting_exit_guard(actor, &death_sender);

        // Start the keystore or cluster, and wait until it is ready or blocked. If it is blocked,
        // `ready_keystore` is `None`, and `keystore_start` is resumed below, once the parts exist
        // that the temporary server needs.
        let migration = CurrentMigration::none();
        let data_directory = prepared.keystore.store.data_directory();
        let startup_wait = StartupWait::new();
        let startup_status = startup_wait.status_view(&prepared.keystore);
        let mut keystore_start = Box::pin(prepared.keystore.start(
            &migration,
            &prepared.predefined_keys,
            &prepared.key_creation,
            startup_wait.share_collector.clone(),
            new_exit_guard.clone(),
            |error: &NodeError| startup_wait.record(error),
        ));
        let ready_keystore = startup_wait
            .unless_blocked(&mut keystore_start)
            .await
            .transpose()?;

        // Start the parts that need no keystore.
        let audit_settings = AuditConsoleSettings::default();
        audit_settings.configure(prepared.audit_severity, prepared.format);
        let metrics = create_metrics(&telemetry, prepared.metric_keys);
        let console = (telemetry.audit_console.clone(), audit_settings.clone());
        let common = CommonParts {
            audit: audit_log::start(
                console,
                prepared.audit.clone(),
                data_directory.as_deref(),
                &metrics,
                &new_exit_guard,
            )
            .await?,
            telemetry,
            metrics,
            routes: Published::new(prepared.routes),
            pulses: pulse::start(),
            summary: Published::new(prepared.summary),
        };
        // The keystore may already have created predefined keys, whose audit records are buffered
        // in `recorder`. Connect it to the audit log, which writes those records and all later
        // ones.
        prepared
            .key_creation
            .recorder
            .connect(common.audit.audit_log());

        // If the keystore is blocked, continue to wait for it.
        let tls = Published::new(prepared.tls);
        let StartedKeystore {
            store,
            cluster,
            has_created_predefined_keys,
        } = match ready_keystore {
            Some(keystore) => keystore,
            None => {
                common
                    .serve_without_keys_until(
                        keystore_start.as_mut(),
                        &listener,
                        &tls,
                        &prepared.policies,
                        startup_status,
                        new_exit_guard("ingress"),
                    )
                    .await?
            }
        };
        // End the borrows of the finished future, so that `migration` and `startup_wait` can be
        // moved below.
        drop(keystore_start);
        audit_log::begin_run(&common.audit, data_directory.as_deref()).await;

        // Start authorization, the gateway to the keystore, and the key cache.
        let (authz, authorizer) =
            AuthzActor::start_with(prepared.policies, new_exit_guard("authorization"));
        let (restarts, policy_admin) =
            attach_cluster(cluster.as_ref(), &authz, &authorizer, &new_exit_guard).await?;

        warn_of_unreadable_keys(&*store);
        let pending_keys = (!has_created_predefined_keys).then(|| prepared.predefined_keys.clone());
        let (gateway, gateway_actor) =
            start_gateway(store, pending_keys, &prepared.key_creation, &new_exit_guard);

        let cache = create_cache(
            gateway.clone(),
            cluster.as_ref(),
            prepared.in_memory,
            &common.audit,
        );
        let cache_actor =
            KeyCacheActor::new(cache.clone(), prepared.expiry, new_exit_guard("cache")).start();

        // Start the periodic checks, and serve the API.
        let (draining, drain_receiver) = keswick_api::drain_signal();
        let config_health = prepared
            .path
            .map(|path| monitor_config(path, cluster.as_ref()));
        let resources = monitor_resources(&common);
        drop(task::spawn(monitor_issuers(common.routes.clone())));

        let api = Api::new(keswick_api::Context {
            config_health: config_health.clone(),
            resources,
            reloader,
            member_history: Some(member_history::follow(cluster.as_ref()).await),
            cluster: cluster.as_ref().map(RunningCluster::admin),
            share_collector: cluster.is_some().then_some(startup_wait.share_collector),
            policies: policy_admin,
            restarts: restart_history(restarts.as_ref()),
            ..common.context(authorizer, cache.clone(), drain_receiver)
        });

        let export = |settings| export_metrics(settings, &common, &api);
        let metric_export = prepared.exports.metrics.map(export).transpose()?;

        let listeners = bind_other_addresses(listener, &prepared.other_addresses)?;
        let ingress = serve(listeners, api, tls.clone(), new_exit_guard("ingress"))?;

        for warning in &prepared.warnings {
            tracing::warn!("{warning}");
        }

        Ok(Self {
            address,
            telemetry: common.telemetry,
            audit_settings,
            routes: common.routes,
            gateway,
            metrics: common.metrics,
            metric_export,
            authz,
            gateway_actor,
            cache,
            cache_actor,
            ingress,
            tls,
            draining,
            deaths,
            audit: common.audit,
            audit_log_settings: prepared.audit,
            cluster,
            startup_settings,
            applied: applied_settings,
            migration,
            summary: common.summary,
            config_health,
            restarts,
        })
    }
}

fn applied_settings(prepared: &PreparedConfig, telemetry: &Telemetry) -> AppliedSettings {
    AppliedSettings {
        started_at: telemetry.started_at,
        keystore: prepared.keystore.fingerprints,
        sidecar_identity: prepared.sidecar_identity.clone(),
        tls: prepared.tls_settings.clone(),
        other_addresses: prepared.other_addresses.clone(),
    }
}

/// Records this start in the data directory, and applies the cluster's policies. Both results are
/// `None` without a cluster.
async fn attach_cluster(
    cluster: Option<&RunningCluster>,
    authz: &Addr<AuthzActor>,
    authorizer: &Authorizer,
    new_exit_guard: impl Fn(&'static str) -> ActorExitGuard,
) -> Result<(Option<RestartRecord>, Option<PolicyAdmin>), NodeError> {
    let Some(cluster) = cluster else {
        return Ok((None, None));
    };

    let restarts = RestartRecord::record_start(cluster.data_directory()).await;

    let exit_guard = new_exit_guard("cluster policy");
    let policy_admin = cluster
        .follow_policies(authz, authorizer, exit_guard)
        .await?;
    Ok((Some(restarts), Some(policy_admin)))
}

/// Returns the history of restarts, which is empty for a server without a data directory.
fn restart_history(record: Option<&RestartRecord>) -> RestartHistory {
    record
        .map(|record| record.history.clone())
        .unwrap_or_default()
}

/// Searches a keystore directory in the background for key files that this user can't read.
fn warn_of_unreadable_keys(store: &dyn KeyStore) {
    if let Some(directory) = store.files().map(|files| files.path().to_owned()) {
        drop(task::spawn(async move {
            let search = task::spawn_blocking(move || unreadable_keys_warning(&directory));
            if let Ok(Some(warning)) = search.await {
                tracing::warn!("keystore: {warning}");
            }
        }));
    }
}

/// Spawns the periodic check that the node could restart with the configuration file at `path`.
fn monitor_config(path: PathBuf, cluster: Option<&RunningCluster>) -> Arc<ConfigHealth> {
    let raft = cluster.map(RunningCluster::raft);
    let health = Arc::default();
    drop(task::spawn(restart_check::monitor(
        path,
        raft,
        Arc::clone(&health),
    )));
    health
}

/// Spawns the periodic check of the node's resources, and returns a handle to its results.
fn monitor_resources(common: &CommonParts) -> Arc<PeriodicCheck<ResourceFacts>> {
    let results = Arc::default();
    let monitor = crate::resources::monitor(
        common.summary.clone(),
        common.audit.clone(),
        Arc::clone(&results),
    );
    drop(task::spawn(monitor));
    results
}

/// Starts the gateway to `store`. It creates the predefined `pending_keys` as soon as it can.
fn start_gateway(
    store: Arc<dyn KeyStore>,
    pending_keys: Option<Vec<String>>,
    key_creation: &KeyCreationSettings,
    new_exit_guard: impl Fn(&'static str) -> ActorExitGuard,
) -> (KeystoreHandle, Addr<GatewayActor>) {
    let gateway = KeystoreHandle::new(store, Handle::current());
    gateway.use_note(&key_creation.note);
    if let Some(names) = pending_keys {
        ensure_keys_when_possible(&gateway, &gateway.store(), names, key_creation.clone());
    }

    let actor = GatewayActor::new(gateway.clone(), new_exit_guard("gateway")).start();
    (gateway, actor)
}

/// Creates the key cache. If the keystore is in memory, also spawns the task that rotates and
/// purges its keys.
fn create_cache(
    gateway: KeystoreHandle,
    cluster: Option<&RunningCluster>,
    in_memory: Option<InMemoryKeyStore>,
    audit: &AuditSink,
) -> KeyCache {
    let recorder = audit.own_changes().clone();
    if let Some(cluster) = cluster {
        return cluster.cache(gateway, recorder);
    }

    let cache = KeyCache::new(gateway);
    if let Some(memory) = in_memory {
        let uses = Arc::clone(cache.uses());
        let cache = cache.clone();
        let invalidate = move |name: &str| cache.invalidate(name);
        drop(task::spawn(
            memory.run_key_maintenance(uses, recorder, invalidate),
        ));
    }

    cache
}

/// Binds the separate addresses of the Vault transit and AWS KMS APIs, and returns their sockets
/// together with `main`.
fn bind_other_addresses(
    main: TcpListener,
    others: &[(String, PortApis)],
) -> Result<Listeners, NodeError> {
    let bind = |(address, apis): &(String, _)| Ok((listen::bind(listen_address(address)?)?, *apis));
    let other_sockets = others.iter().map(bind).collect::<Result<_, NodeError>>()?;
    Ok(Listeners {
        main,
        open: other_sockets,
    })
}

/// Creates the node's metrics, with separate usage counters for up to `keys` keys. Starts measuring
/// pauses.
fn create_metrics(telemetry: &Telemetry, keys: usize) -> Arc<Metrics> {
    let metrics = Metrics::new(telemetry.uptime, keswick_api::measured_routes())
        .with_span_counters(telemetry.traces.counters().clone());
    metrics.set_max_counted_keys(keys);
    let metrics = Arc::new(metrics);

    let task_metrics = Arc::clone(&metrics);
    drop(task::spawn(
        async move { task_metrics.pauses().watch().await },
    ));
    metrics
}

fn export_metrics(
    settings: MetricExportSettings,
    common: &CommonParts,
    api: &Api,
) -> Result<MetricExport, NodeError> {
    let metrics = Arc::clone(&common.metrics);
    let since = common.telemetry.started_at;
    let runtime = Handle::current();
    Ok(MetricExport::start(
        settings,
        metrics,
        since,
        api.metrics_snapshot_fn(),
        &runtime,
    )?)
}

/// Returns a guard that sends the name `actor` to `deaths` if that component dies.
fn reporting_exit_guard(
    actor: &'static str,
    deaths: &watch::Sender<Option<&'static str>>,
) -> ActorExitGuard {
    let deaths = deaths.clone();
    ActorExitGuard::new(actor, move |actor| {
        // Report only the first actor that dies, because later failures are a consequence of it.
        deaths.send_if_modified(|dead_actor| {
            let is_first = dead_actor.is_none();
            dead_actor.get_or_insert(actor);
            is_first
        });
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_actor_that_dies_is_reported() {
        let deaths = watch::Sender::new(None);
        drop(reporting_exit_guard("cache", &deaths));
        drop(reporting_exit_guard("ingress", &deaths));
        assert_eq!(*deaths.borrow(), Some("cache"));
    }
}
