//! A running node: starts its actors, reloads its configuration and shuts it down.

use std::future::ready;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, Addr};
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};

use super::actor_reply::send_with_reply;
use super::cluster::RunningCluster;
use super::error::NodeError;
use super::keystore::{NextKeystore, create_predefined_keys};
use super::listen::{DEFAULT_ADDRESS, listen_address};
use super::logs::Telemetry;
use super::migration::CurrentMigration;
use super::prepare::PreparedConfig;
use super::sealed::SealedServer;
use super::tls::PreparedTls;
use super::{audit_log, listen, pulse};
use crate::api::{self, Api, DrainSignal, RouteSettingsTable};
use crate::audit::actor::AuditConsoleSettings;
use crate::audit::{AuditLogSettings, AuditSink};
use crate::authz::actor::AuthzActor;
use crate::authz::messages::ReplaceConfiguredPolicies;
use crate::authz::policy_set::PolicySet;
use crate::authz::{Authorizer, ClusterPolicySource};
use crate::base::clock::Timestamp;
use crate::base::exit::ActorExitGuard;
use crate::base::limits::SHUTDOWN_GRACE;
use crate::base::published::Published;
use crate::base::task;
use crate::cache::KeyCache;
use crate::cache::actor::KeyCacheActor;
use crate::cache::messages::ReplaceExpiry;
use crate::cluster::{InMemoryKeyStore, KeyShareCollector};
use crate::gateway::actor::GatewayActor;
use crate::gateway::messages::ReplaceStore;
use crate::gateway::{self, KeystoreHandle};
use crate::ingress::actor::IngressActor;
use crate::ingress::listener::Listeners;
use crate::ingress::messages::{Drain, ReplaceTls};
use crate::ingress::tls::{TlsState, Validity};
use crate::telemetry::metrics::{MetricExport, MetricExportSettings, Metrics};
use crate::telemetry::process::usable_processors;

/// The failure that forces a node to stop.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FatalFailure {
    /// The actor with this name died.
    Actor(&'static str),
    /// The storage failed with this error message.
    Storage(String),
}

/// A running node.
pub struct Node {
    address: SocketAddr,
    telemetry: Telemetry,
    audit_settings: AuditConsoleSettings,
    routes: Published<RouteSettingsTable>,
    gateway: KeystoreHandle,
    metrics: Arc<Metrics>,
    metric_export: Option<MetricExport>,
    authz: Addr<AuthzActor>,
    gateway_actor: Addr<GatewayActor>,
    cache: KeyCache,
    cache_actor: Addr<KeyCacheActor>,
    ingress: Addr<IngressActor>,
    /// Validity period of the certificate that the server presents to clients.
    validity: Published<Validity>,
    draining: DrainSignal,
    deaths: watch::Receiver<Option<&'static str>>,
    audit: AuditSink,
    trail_settings: Option<AuditLogSettings>,
    cluster: Option<RunningCluster>,
    at_start: StartupSettings,
    migration: CurrentMigration,
}

fn configured_address(prepared: &PreparedConfig) -> &str {
    prepared.address.as_deref().unwrap_or(DEFAULT_ADDRESS)
}

/// Settings that a reload doesn't change.
struct StartupSettings {
    cluster: Option<super::cluster::ClusterStartupSettings>,
    /// The configured `address`, or `None` if the command line overrides it.
    address: Option<String>,
    other_addresses: Vec<String>,
}

impl StartupSettings {
    fn new(prepared: &PreparedConfig, address: SocketAddr) -> Self {
        let configured = configured_address(prepared);
        let is_in_use = listen_address(configured).is_ok_and(|listen| listen == address);
        Self {
            cluster: prepared.keystore.store.startup_settings(),
            address: is_in_use.then(|| configured.to_owned()),
            other_addresses: prepared.other_addresses.clone(),
        }
    }

    /// Returns a warning for each configuration change that requires a restart.
    fn warnings(&self, prepared: &PreparedConfig) -> Vec<&'static str> {
        let cluster = prepared.keystore.store.startup_settings();
        let mut warnings = Vec::new();
        if self.cluster.is_some() && cluster.is_some() && self.cluster != cluster {
            warnings.push(
                "changes to 'cluster', except for 'root_key', 'join_secret' and 'migrate', require a restart",
            );
        }
        let configured = configured_address(prepared);
        if self
            .address
            .as_ref()
            .is_some_and(|address| address != configured)
        {
            warnings.push("changes to 'address' require a restart");
        }
        if self.other_addresses != prepared.other_addresses {
            warnings.push("changes to 'transit.address' and 'aws_kms.address' require a restart");
        }
        warnings
    }
}

impl Node {
    /// Binds `address`, creates the predefined keys, starts the actors layer by layer, and begins serving. Must run on
    /// an actix system. The log settings must already be applied.
    ///
    /// # Errors
    ///
    /// [`NodeError`] if an address can't be bound, or the keystore, the cluster or another component can't start.
    pub async fn start(
        prepared: PreparedConfig,
        address: SocketAddr,
        telemetry: Telemetry,
    ) -> Result<Self, NodeError> {
        let at_start = StartupSettings::new(&prepared, address);
        let traces = telemetry.traces.clone();
        if let Some(settings) = prepared.exports.traces {
            traces.start(settings, &Handle::current())?;
        }
        let listener = listen::bind(address)?;
        let address = listen::local_address(&listener)?;
        let (death_sender, deaths) = watch::channel(None);
        let watch = move |actor| death_watch(actor, &death_sender);
        let migration = CurrentMigration::none();
        let (names, creator) = (&prepared.predefined_keys, &prepared.creator);
        let key_holders = KeyShareCollector::default();
        let keystore = prepared.keystore;
        let holders = key_holders.clone();
        let starting = keystore.start(&migration, names, creator, holders, watch.clone());
        let mut starting = Box::pin(starting);
        let started = tokio::select! {
            started = &mut starting => Some(started?),
            () = key_holders.until_shares_needed() => None,
        };
        let audit_settings = AuditConsoleSettings::new();
        audit_settings.configure(prepared.audit_severity, prepared.format);
        let metrics = create_metrics(&telemetry, prepared.metric_keys)?;
        let console = (telemetry.audit_console.clone(), audit_settings.clone());
        let audit = audit_log::start(console, prepared.audit.clone(), &metrics, &watch)?;
        let routes = Published::new(prepared.routes);
        let pulses = pulse::start();
        let (store, cluster) = match started {
            Some(started) => {
                drop(starting);
                started
            }
            None => {
                let context = |cache: KeyCache, draining| api::Context {
                    authorizer: sealed_authorizer(&prepared.policies),
                    gateway: cache.gateway().clone(),
                    cache,
                    cluster: None,
                    key_holders: Some(key_holders.clone()),
                    policies: None,
                    audit: audit.clone(),
                    error_log: telemetry.error_log.clone(),
                    metrics: Arc::clone(&metrics),
                    traces: traces.clone(),
                    routes: routes.clone(),
                    uptime: telemetry.uptime,
                    draining,
                    pulses: pulses.clone(),
                };
                let (tls, watch) = (prepared.tls.clone(), watch("ingress"));
                let sealed = SealedServer::start(&listener, tls, &key_holders, watch, context)?;
                let started = starting.await?;
                sealed.stop().await;
                started
            }
        };
        let (authz, authorizer) = AuthzActor::start_with(prepared.policies, watch("authorization"));
        let policies = match &cluster {
            Some(cluster) => {
                let watch = watch("cluster policy");
                Some(cluster.follow_policies(&authz, &authorizer, watch).await?)
            }
            None => None,
        };
        let gateway = KeystoreHandle::new(store, Handle::current());
        let gateway_actor = GatewayActor::new(gateway.clone(), watch("gateway")).start();
        let cache = match &cluster {
            Some(cluster) => cluster.cache(gateway.clone()),
            None => {
                let cache = KeyCache::new(gateway.clone());
                spawn_memory_store_maintenance(&cache);
                cache
            }
        };
        let cache_actor = KeyCacheActor::new(cache.clone(), prepared.expiry, watch("cache"));
        let cache_actor = cache_actor.start();
        let for_later = cache.clone();
        let (draining, draining_seen) = api::drain_signal();
        let api = Api::new(api::Context {
            authorizer,
            cache,
            gateway: gateway.clone(),
            cluster: cluster.as_ref().map(RunningCluster::admin),
            key_holders: cluster.is_some().then_some(key_holders),
            policies,
            audit: audit.clone(),
            error_log: telemetry.error_log.clone(),
            metrics: Arc::clone(&metrics),
            traces,
            routes: routes.clone(),
            uptime: telemetry.uptime,
            draining: draining_seen,
            pulses,
        });
        let metric_export = match prepared.exports.metrics {
            Some(settings) => Some(export_metrics(settings, &metrics, &api, &telemetry)?),
            None => None,
        };
        let validity = Published::new(prepared.tls.validity().clone());
        let listeners = Listeners {
            main: listener,
            open: prepared
                .other_addresses
                .iter()
                .map(|other| listen::bind(listen_address(other)?))
                .collect::<Result<_, _>>()?,
        };
        let ingress = serve(listeners, api, prepared.tls, watch("ingress"))?;
        for warning in &prepared.warnings {
            tracing::warn!("{warning}");
        }
        Ok(Self {
            address,
            telemetry,
            audit_settings,
            routes,
            gateway,
            metrics,
            metric_export,
            authz,
            gateway_actor,
            cache: for_later,
            cache_actor,
            ingress,
            validity,
            draining,
            deaths,
            audit,
            trail_settings: prepared.audit,
            cluster,
            at_start,
            migration,
        })
    }

    /// Returns the address that the node listens on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns when the process started.
    pub fn started_at(&self) -> Timestamp {
        self.telemetry.started_at
    }

    /// Applies a new configuration as a whole. Requests in flight finish with the old configuration.
    ///
    /// A standalone server creates the predefined keys first, and changes nothing if that fails.
    ///
    /// # Errors
    ///
    /// [`NodeError`] if clients would reject the new certificate, a predefined key can't be created, or an actor
    /// doesn't respond.
    pub async fn reload(&self, prepared: PreparedConfig) -> Result<(), NodeError> {
        self.check_certificate(&prepared.tls)?;
        let not_taken_over = self.at_start.warnings(&prepared);
        let (current, names) = (self.gateway.store(), &prepared.predefined_keys);
        let kept = prepared
            .keystore
            .ensure_no_keys_lost(&*current, &self.migration, names);
        kept.await?;
        let prints = prepared.keystore.prints;
        let next = prepared
            .keystore
            .prepare_reload(&self.migration, self.cluster.as_ref());
        let NextKeystore {
            store,
            secrets,
            migration,
        } = next.await?;
        let (names, creator) = (&prepared.predefined_keys, &prepared.creator);
        match (&self.cluster, &secrets) {
            (Some(cluster), Some(secrets)) => {
                cluster.use_secrets(secrets)?;
                // Create the keys only now, because this node may need the new root keys to reach the other nodes.
                RunningCluster::create_keys_when_possible(&store, names.clone(), creator.clone());
            }
            _ => create_predefined_keys(&*store, names, creator).await?,
        }
        let PreparedConfig {
            expiry,
            policies,
            tls,
            ..
        } = prepared;
        let validity = tls.validity().clone();
        // Send all messages before waiting for any reply, so that a slow actor doesn't delay the others.
        let replies = [
            send_with_reply(&self.gateway_actor, "gateway", |reply| ReplaceStore {
                store,
                reply,
            }),
            send_with_reply(&self.cache_actor, "cache", |reply| ReplaceExpiry {
                expiry,
                reply,
            }),
            send_with_reply(&self.authz, "authorization", |reply| {
                ReplaceConfiguredPolicies { policies, reply }
            }),
            send_with_reply(&self.ingress, "ingress", |reply| ReplaceTls { tls, reply }),
        ];
        self.migration.set_current(migration, prints);
        self.validity.publish(validity);
        self.routes.publish(prepared.routes);
        self.metrics.set_max_counted_keys(prepared.metric_keys);
        self.telemetry
            .configure(prepared.error_levels, prepared.format);
        self.audit_settings
            .configure(prepared.audit_severity, prepared.format);
        prepared
            .exports
            .warn_of_changes(&self.telemetry.traces, self.metric_export.as_ref());
        for warning in &prepared.warnings {
            tracing::warn!("{warning}");
        }
        for warning in not_taken_over {
            tracing::warn!("{warning}");
        }
        if prepared.audit != self.trail_settings {
            tracing::warn!("changes to 'audit' require a restart");
        }
        for reply in replies {
            reply?.wait().await?;
        }
        Ok(())
    }

    /// Applies new TLS settings.
    ///
    /// # Errors
    ///
    /// [`NodeError`] if clients would reject the new certificate, or the ingress actor doesn't respond.
    pub async fn reload_tls(&self, prepared: PreparedTls) -> Result<(), NodeError> {
        let tls = prepared.0;
        self.check_certificate(&tls)?;
        let validity = tls.validity().clone();
        let reply = send_with_reply(&self.ingress, "ingress", |reply| ReplaceTls { tls, reply })?;
        self.validity.publish(validity);
        reply.wait().await
    }

    /// Checks that the new certificate is currently valid, so that switching to it won't lock clients out.
    fn check_certificate(&self, next: &TlsState) -> Result<(), NodeError> {
        let current = self.validity.load();
        Ok(next
            .validity()
            .check_can_replace(&current, Timestamp::now())?)
    }

    /// Waits until a component of the node dies. The node must then stop.
    pub async fn until_fatal_failure(&self) -> FatalFailure {
        let mut deaths = self.deaths.clone();
        // Each actor holds a sender, so the channel closes only when all actors are gone.
        let died = deaths.wait_for(Option::is_some).await;
        let part = died.ok().and_then(|died| *died).unwrap_or("last");
        // Prefer reporting a storage failure, because it makes several components die in no fixed order.
        let storage = self
            .cluster
            .as_ref()
            .and_then(RunningCluster::storage_failure);
        storage.map_or(FatalFailure::Actor(part), FatalFailure::Storage)
    }

    /// Shuts the node down: stops accepting connections, gives active requests time to finish, closes the keystore and
    /// flushes the logs.
    pub async fn shut_down(self) {
        self.draining.begin();
        let (reply, drained) = oneshot::channel();
        if self.ingress.try_send(Drain { reply }).is_ok() {
            let limit = SHUTDOWN_GRACE + Duration::from_secs(1);
            let _ = tokio::time::timeout(limit, drained).await;
        }
        audit_log::close(&self.audit).await;
        self.migration.stop().await;
        let closed = gateway::actor::close(&self.gateway_actor, &self.gateway);
        let _ = tokio::time::timeout(SHUTDOWN_GRACE, closed).await;
        if let Some(cluster) = self.cluster {
            cluster.report_key_uses(self.cache.uses()).await;
            cluster.stop().await;
        }
        let metric_export = async {
            if let Some(export) = self.metric_export {
                export.stop().await;
            }
        };
        tokio::join!(self.telemetry.traces.stop(), metric_export);
        self.telemetry.audit_console.flush(SHUTDOWN_GRACE);
        self.telemetry.error_log.flush(SHUTDOWN_GRACE);
    }
}

/// Returns an authorizer for a sealed node. It knows the configured policies, but not the ones stored in the cluster.
fn sealed_authorizer(policies: &PolicySet) -> Authorizer {
    let authorizer = Authorizer::new(Published::new(policies.clone()));
    authorizer.set_policy_source(SealedPolicyPlaceholder);
    authorizer
}

/// Stands in for the cluster's policies while this node is sealed.
struct SealedPolicyPlaceholder;

impl ClusterPolicySource for SealedPolicyPlaceholder {
    fn is_outdated(&self) -> bool {
        true
    }

    fn catch_up(&self) -> BoxFuture<'_, bool> {
        Box::pin(ready(false))
    }
}

/// If the keystore is in memory, spawns the task that rotates and purges its keys when they are due.
fn spawn_memory_store_maintenance(cache: &KeyCache) {
    let store = cache.gateway().store();
    if let Some(memory) = InMemoryKeyStore::downcast(&*store) {
        let (uses, forgets) = (Arc::clone(cache.uses()), cache.clone());
        let kept = memory.run_key_maintenance(uses, move |name: &str| forgets.invalidate(name));
        drop(task::spawn(kept));
    }
}

/// Creates the node's metrics, with separate usage counters for up to `keys` keys.
fn create_metrics(telemetry: &Telemetry, keys: usize) -> Result<Arc<Metrics>, NodeError> {
    let metrics = Metrics::new(telemetry.uptime, api::measured_routes())?;
    metrics.register_span_counters(telemetry.traces.counters())?;
    metrics.set_max_counted_keys(keys);
    Ok(Arc::new(metrics))
}

fn export_metrics(
    settings: MetricExportSettings,
    metrics: &Arc<Metrics>,
    api: &Api,
    telemetry: &Telemetry,
) -> Result<MetricExport, NodeError> {
    let (metrics, since) = (Arc::clone(metrics), telemetry.started_at);
    let runtime = Handle::current();
    Ok(MetricExport::start(
        settings,
        metrics,
        since,
        api.metrics_snapshot_fn(),
        &runtime,
    )?)
}

pub(super) fn serve(
    listeners: Listeners,
    api: Api,
    tls: TlsState,
    watch: ActorExitGuard,
) -> Result<Addr<IngressActor>, NodeError> {
    let started = IngressActor::start_with(listeners, usable_processors(), api, tls, watch);
    started.map_err(|source| NodeError::System {
        what: "the HTTPS server",
        source,
    })
}

fn death_watch(
    actor: &'static str,
    deaths: &watch::Sender<Option<&'static str>>,
) -> ActorExitGuard {
    let deaths = deaths.clone();
    ActorExitGuard::new(actor, move |actor| {
        // Report only the first actor that dies, because later failures are a consequence of it.
        deaths.send_if_modified(|died| died.replace(actor).is_none());
    })
}
