//! A running node: reloads its configuration and shuts down.
//!
//! A reload reads all files, opens the keystore and, on a standalone server, creates the predefined
//! keys before it sends the first message to an actor. `Node` is no actor itself, because no other
//! task reads its state.

mod start;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use actix::Addr;
use keswick_access::audit::actor::AuditConsoleSettings;
use keswick_access::audit::{AuditLogSettings, AuditSink};
use keswick_access::authz::actor::AuthzActor;
use keswick_access::authz::messages::ReplaceConfiguredPolicies;
use keswick_api::ingress::actor::IngressActor;
use keswick_api::ingress::messages::{Drain, ReplaceTls};
use keswick_api::ingress::tls::TlsState;
use keswick_api::{
    CertificateChain, ConfigHealth, ConfigSummary, DrainSignal, PortApis, RouteSettingsTable,
};
use keswick_base::limits::SHUTDOWN_GRACE;
use keswick_base::tasks::published::Published;
use keswick_base::tasks::supervision;
use keswick_keys::cache::KeyCache;
use keswick_keys::cache::actor::KeyCacheActor;
use keswick_keys::cache::messages::ReplaceExpiry;
use keswick_keys::gateway::actor::GatewayActor;
use keswick_keys::gateway::messages::ReplaceStore;
use keswick_keys::gateway::{self, KeystoreHandle};
use keswick_keys::predefined_keys::{
    KeyCreationSettings, check_reload, ensure_keys, ensure_keys_when_possible,
};
use keswick_telemetry::metrics::{MetricExport, Metrics};
use tokio::sync::{oneshot, watch};

use super::actor_reply::send_with_reply;
use super::audit_log;
use super::cluster::{ClusterStartupSettings, RunningCluster};
use super::config_summary::after_reload;
use super::error::NodeError;
use super::key_location::{NextKeystore, PreparedKeystore};
use super::keystore::migration::CurrentMigration;
use super::listen::{DEFAULT_ADDRESS, listen_address};
use super::logs::Telemetry;
use super::startup::prepare::{AppliedSettings, PreparedConfig};
use super::startup::restarts::RestartRecord;

/// The failure that forces a node to stop.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FatalFailure {
    /// The actor with this name died.
    Actor(&'static str),
    /// A background task or thread panicked.
    Panic,
    /// The storage failed with this error message.
    Storage(String),
}

/// Outcome of a reload that has applied at least the policies and the TLS files.
pub struct AppliedReload {
    /// [`NodeError::KeystoreNotReloaded`] if the unchanged keystore has failed.
    pub keystore_error: Option<NodeError>,
    /// One message for each changed setting that takes effect only after a restart.
    pub needs_restart: Vec<&'static str>,
    /// Warnings about the configuration.
    pub warnings: Vec<String>,
}

/// Whether a reload has succeeded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReloadOutcome {
    /// The configuration was applied.
    Succeeded,
    /// The configuration, or a part of it, was not applied.
    Failed,
}

/// A running node.
pub struct Node {
    address: SocketAddr,
    telemetry: Telemetry,
    /// Settings for the audit events on the console, which a reload can change.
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
    /// The TLS settings in use, which only the ingress actor replaces.
    tls: Published<TlsState>,
    draining: DrainSignal,
    /// Name of the first actor that has died, if any.
    deaths: watch::Receiver<Option<&'static str>>,
    audit: AuditSink,
    /// Settings with which the audit log was started, or `None` without one.
    audit_log_settings: Option<AuditLogSettings>,
    cluster: Option<RunningCluster>,
    startup_settings: StartupSettings,
    applied: Published<AppliedSettings>,
    migration: CurrentMigration,
    summary: Published<ConfigSummary>,
    /// `None` for a development server, which has no configuration file.
    config_health: Option<Arc<ConfigHealth>>,
    /// `None` for a standalone server, which has no data directory.
    restarts: Option<RestartRecord>,
}

fn configured_address(prepared: &PreparedConfig) -> &str {
    prepared.address.as_deref().unwrap_or(DEFAULT_ADDRESS)
}

/// Settings that a reload doesn't change.
struct StartupSettings {
    cluster: Option<ClusterStartupSettings>,
    /// The configured `address`, or `None` if the command line overrides it.
    address: Option<String>,
    other_addresses: Vec<(String, PortApis)>,
}

impl StartupSettings {
    fn new(prepared: &PreparedConfig, address: SocketAddr) -> Self {
        let configured = configured_address(prepared);
        // `address` is the one that the node binds. It differs from the configured one only if the
        // command line overrides that.
        let is_in_use = listen_address(configured).is_ok_and(|listen| listen == address);
        Self {
            cluster: prepared.keystore.store.startup_settings(),
            address: is_in_use.then(|| configured.to_owned()),
            other_addresses: prepared.other_addresses.clone(),
        }
    }

    /// Returns a message for each configuration change that requires a restart. `is_member` is
    /// whether the node is a member of a cluster.
    fn changes_needing_restart(
        &self,
        prepared: &PreparedConfig,
        is_member: bool,
    ) -> Vec<&'static str> {
        let cluster = prepared.keystore.store.startup_settings();
        let mut warnings = Vec::new();

        if let (Some(running), Some(next)) = (&self.cluster, &cluster)
            && cluster_change_needs_restart(running, next, is_member)
        {
            warnings.push(
                "changes to 'cluster', except for 'root_key', 'join_secret' and 'migrate', require \
                 a restart",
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

/// Returns whether the `next` cluster settings differ from the `running` ones in a way that only a
/// restart applies.
fn cluster_change_needs_restart(
    running: &ClusterStartupSettings,
    next: &ClusterStartupSettings,
    is_member: bool,
) -> bool {
    // A member is not asked to restart for `cluster.members` and `cluster.id`, which mainly matter
    // for a new cluster.
    let is_change_ignored = is_member && running.is_same_for_member(next);
    running != next && !is_change_ignored
}

impl Node {
    /// Returns the address that the node listens on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the settings on which the preparation of the next configuration depends.
    pub fn applied_settings(&self) -> Arc<AppliedSettings> {
        self.applied.load_full()
    }

    /// Records for the diagnosis and the metrics whether the last reload has failed.
    pub fn record_reload(&self, outcome: ReloadOutcome) {
        if let Some(health) = &self.config_health {
            health.update(|facts| facts.reload_failed = outcome == ReloadOutcome::Failed);
        }
    }

    /// Applies a new configuration. Requests in flight finish with the old configuration.
    ///
    /// Changes nothing if the configuration has another keystore that can't be used. If the
    /// unchanged keystore fails, the other settings are applied, so that an outage doesn't prevent
    /// the withdrawal of a right.
    ///
    /// # Errors
    ///
    /// [`NodeError`] if clients would reject the new certificate, a new keystore can't be used, or
    /// an actor doesn't respond.
    pub async fn reload(&self, prepared: PreparedConfig) -> Result<AppliedReload, NodeError> {
        self.check_certificate(&prepared.tls)?;
        let needs_restart = self.changes_needing_restart(&prepared);

        let applied = self.applied.load_full();
        let fingerprints = prepared.keystore.fingerprints;
        let next_keystore = self.prepare_keystore(
            prepared.keystore,
            &prepared.predefined_keys,
            &prepared.key_creation,
        );

        // The actors' replies are awaited only at the end, so that a slow actor doesn't delay the
        // messages to the others.
        let mut replies = Vec::new();

        // Switch to the new keystore.
        let mut keystore_error = None;
        let mut migration_warning = None;
        match next_keystore.await {
            Ok(NextKeystore {
                store, migration, ..
            }) => {
                replies.push(send_with_reply(&self.gateway_actor, "gateway", |reply| {
                    ReplaceStore { store, reply }
                }));
                // If the switch ends a migration, warn of the entries that it has not copied.
                migration_warning = self.migration.cut_over_warning();
                self.migration.set_current(migration, fingerprints);
            }
            // The settings of the keystore are unchanged. Keep the keystore in use, and apply the
            // rest of the configuration.
            Err(error) if applied.keystore == fingerprints => {
                keystore_error = Some(NodeError::KeystoreNotReloaded(Box::new(error)));
            }
            Err(error) => return Err(error),
        }

        let PreparedConfig {
            expiry,
            policies,
            tls,
            mut routes,
            mut warnings,
            ..
        } = prepared;
        warnings.extend(migration_warning);
        warnings.extend(crate::routes::lost_access_warnings(
            &self.routes.load(),
            &routes,
        ));

        // Keep the cached keys of the token issuers, so that logins survive a reload during an
        // issuer's outage. Then publish the routes, which include the login roles, before the
        // policies. Otherwise a token that was issued for a role before its change could get the
        // new policy.
        routes.logins.inherit(&self.routes.load().logins);
        self.routes.publish(routes);

        // Send the new settings to the other actors.
        // New settings empty the cache, which may have the only usable keys of a failed keystore.
        if keystore_error.is_none() {
            replies.push(send_with_reply(&self.cache_actor, "cache", |reply| {
                ReplaceExpiry { expiry, reply }
            }));
        }
        replies.extend([
            send_with_reply(&self.authz, "authorization", |reply| {
                ReplaceConfiguredPolicies { policies, reply }
            }),
            send_with_reply(&self.ingress, "ingress", |reply| ReplaceTls { tls, reply }),
        ]);

        // Apply the settings that need no actor.
        self.applied.publish(AppliedSettings {
            keystore: fingerprints,
            tls: prepared.tls_settings,
            ..(*applied).clone()
        });
        self.summary
            .publish(after_reload(&self.summary.load(), prepared.summary));
        self.metrics.set_max_counted_keys(prepared.metric_keys);
        self.telemetry
            .configure(prepared.error_levels, prepared.format);
        self.audit_settings
            .configure(prepared.audit_severity, prepared.format);

        for warning in &warnings {
            tracing::warn!("{warning}");
        }
        for change in &needs_restart {
            tracing::warn!("{change}");
        }

        for reply in replies {
            reply?.wait().await?;
        }

        Ok(AppliedReload {
            keystore_error,
            needs_restart,
            warnings,
        })
    }

    /// Checks that an admin with the certificate `chains` can still connect, if `prepared` turns on
    /// `tls.auth`.
    ///
    /// # Errors
    ///
    /// [`NodeError::AdminLockedOut`] if the new settings reject a chain.
    pub fn check_admin_keeps_access(
        &self,
        prepared: &PreparedConfig,
        chains: &[CertificateChain],
    ) -> Result<(), NodeError> {
        let is_accepted = |chain: &CertificateChain| prepared.tls.accepts(chain);
        // If `tls.auth` is on already, this reload doesn't turn it on, and there is nothing to
        // check.
        if self.tls.load().verifies_clients() || chains.iter().all(is_accepted) {
            Ok(())
        } else {
            Err(NodeError::AdminLockedOut)
        }
    }

    /// Returns a message for each setting in `prepared` that takes effect only after a restart.
    fn changes_needing_restart(&self, prepared: &PreparedConfig) -> Vec<&'static str> {
        let cluster = self.cluster.as_ref();
        let is_member = cluster.is_some_and(|cluster| cluster.raft().local().view().is_member());
        let mut changes = self
            .startup_settings
            .changes_needing_restart(prepared, is_member);

        let traces = &self.telemetry.traces;
        let metrics = self.metric_export.as_ref();
        changes.extend(prepared.exports.changes_needing_restart(traces, metrics));
        if prepared.audit != self.audit_log_settings {
            changes.push("changes to 'audit' require a restart");
        }

        changes
    }

    /// Checks that `keystore` can replace the current one, and switches to the new secrets of a
    /// cluster. A standalone server also creates the predefined keys `names`.
    async fn prepare_keystore(
        &self,
        keystore: PreparedKeystore,
        names: &[String],
        key_creation: &KeyCreationSettings,
    ) -> Result<NextKeystore, NodeError> {
        let current = self.gateway.store();
        keystore
            .ensure_no_keys_lost(&*current, &self.migration, names)
            .await?;

        let allows_missing_keys = keystore.allow_missing_keys;
        let next = keystore
            .prepare_reload(&self.migration, self.cluster.as_ref())
            .await?;
        if !allows_missing_keys {
            check_reload(&self.cache, &*next.store, names).await?;
        }

        // Make the keys that are created below appear in the audit log.
        key_creation.recorder.connect(self.audit.audit_log());
        match (&self.cluster, &next.secrets) {
            (Some(cluster), Some(secrets)) => {
                cluster.use_secrets(secrets)?;
                // Create the keys only now, because this node may need the new root keys to reach
                // the other nodes.
                let settings = key_creation.clone();
                ensure_keys_when_possible(&self.gateway, &next.store, names.to_vec(), settings);
            }
            _ => ensure_keys(&*next.store, names, key_creation).await?,
        }

        self.gateway.use_note(&key_creation.note);
        Ok(next)
    }

    /// Checks that switching to the new certificate won't lock clients out.
    fn check_certificate(&self, next: &TlsState) -> Result<(), NodeError> {
        Ok(next.check_can_replace(&self.tls.load())?)
    }

    /// Waits until a component of the node dies. The node must then stop.
    pub async fn until_fatal_failure(&self) -> FatalFailure {
        let mut deaths = self.deaths.clone();
        let failure = tokio::select! {
            biased;
            () = supervision::until_panic() => FatalFailure::Panic,
            // Each actor holds a sender, so the channel closes only when all actors are gone. No
            // name is known in that case, and "last" takes its place.
            dead_actor = deaths.wait_for(Option::is_some) => {
                FatalFailure::Actor(dead_actor.ok().and_then(|name| *name).unwrap_or("last"))
            }
        };

        // Prefer reporting a storage failure, because it makes several components die in no fixed
        // order.
        match self
            .cluster
            .as_ref()
            .and_then(RunningCluster::storage_failure)
        {
            Some(message) => FatalFailure::Storage(message),
            None => failure,
        }
    }

    /// Shuts the node down: stops accepting connections, gives active requests time to finish,
    /// closes the keystore and flushes the logs.
    pub async fn shut_down(self) {
        self.draining.begin();
        let has_failed = self.deaths.borrow().is_some() || supervision::has_panicked();

        let (reply, drained) = oneshot::channel();
        if self.ingress.try_send(Drain { reply }).is_ok() {
            let limit = SHUTDOWN_GRACE + Duration::from_secs(1);
            let _ = tokio::time::timeout(limit, drained).await;
        }

        let data = self.cluster.as_ref().map(RunningCluster::data_directory);
        audit_log::close(&self.audit, data).await;
        self.migration.stop().await;
        let close_keystore = gateway::actor::close(&self.gateway_actor, &self.gateway);
        let _ = tokio::time::timeout(SHUTDOWN_GRACE, close_keystore).await;

        // Record only a shutdown on request, so that the next start can tell it from a failure.
        if !has_failed && let Some(restarts) = self.restarts {
            restarts.record_shutdown().await;
        }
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
