//! Validates a configuration and loads its resources before anything is changed, so that a mistake
//! in it has no effect on a running node. A node also starts from such a prepared configuration.
//!
//! [`PreparedConfig`] is the result. It is built in two steps: [`NonKeystoreConfig`] loads what
//! needs only local files, and then the keystore is opened. For a reload, [`AppliedSettings`]
//! describes the running node.
//!
//! A *development server* runs without a configuration file, and keeps its keys in memory.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use keswick_access::audit::AuditLogSettings;
use keswick_access::authz::policy_set::PolicySet;
use keswick_api::ingress::tls::TlsState;
use keswick_api::{AwsSettings, ConfigSummary, PortApis, RouteSettingsTable};
use keswick_base::clock::Timestamp;
use keswick_base::identity::Identity;
use keswick_base::name::is_valid_name;
use keswick_base::os::support::require_unix;
use keswick_base::os::system;
use keswick_cluster::{InMemoryKeyStore, KeyLifecycleSettings};
use keswick_config::env::process_variable;
use keswick_config::telemetry::telemetry_from_environment;
use keswick_config::{self as config, Config, KeystoreConfig};
use keswick_crypto::tls::pem;
use keswick_keys::cache::ExpirySettings;
use keswick_keys::predefined_keys::KeyCreationSettings;
use keswick_keystore::StoreDescription;
use keswick_login::Logins;
use keswick_telemetry::levels::Levels;
use keswick_telemetry::slog::{Format, Severity};

use crate::cluster::PreparedCluster;
use crate::dev::DevCredentials;
use crate::error::NodeError;
use crate::export::{self, TelemetryExportSettings};
use crate::key_location::{PreparedKeyLocation, PreparedKeystore};
use crate::keystore::KeystoreOpening;
use crate::keystore::known_keys::{awaited_directory, check_mounted, load_note};
use crate::keystore::migration::StoreFingerprints;
use crate::keystore::open::UnconnectedKeystore;
use crate::logs::{Telemetry, error_levels, format};
use crate::secrets::protection::repeated_key_warning;
use crate::secrets::unseal::ConfigFile;
use crate::startup::sidecar;
use crate::tls::TlsSettings;
use crate::waiting::{SlowStepNotice, retry_while_unavailable};
use crate::{audit_log, config_summary, logins, policies, routes};

/// A validated configuration that is ready to be applied.
pub struct PreparedConfig {
    /// The configured listen address, if any.
    pub address: Option<String>,
    /// The admin's identity, for the banner.
    pub admin: String,
    /// Minimum severities for the error log.
    pub error_levels: Levels,
    /// Minimum severity of audit events on the console.
    pub audit_severity: Severity,
    /// Whether scheduled snapshots are on, or `None` for a server without a cluster.
    pub has_snapshots: Option<bool>,
    /// Format of console output.
    pub format: Format,
    /// Warnings about the configuration.
    pub warnings: Vec<String>,
    pub(crate) keystore: PreparedKeystore,
    /// The keystore of a development server, whose keys this node must rotate and purge.
    pub(crate) in_memory: Option<InMemoryKeyStore>,
    /// Settings of the audit log, if it is enabled.
    pub(crate) audit: Option<AuditLogSettings>,
    pub(crate) tls: TlsState,
    /// The settings from which `tls` was loaded. `None` for a development server, which has no TLS
    /// files.
    pub(crate) tls_settings: Option<TlsSettings>,
    pub(crate) policies: PolicySet,
    pub(crate) routes: RouteSettingsTable,
    /// Additional listen addresses, for the Vault transit and AWS KMS APIs.
    pub(crate) other_addresses: Vec<(String, PortApis)>,
    pub(crate) expiry: ExpirySettings,
    pub(crate) predefined_keys: Vec<String>,
    /// Settings with which the predefined keys are created.
    pub(crate) key_creation: KeyCreationSettings,
    pub(crate) exports: TelemetryExportSettings,
    /// Maximum number of keys that get their own usage metrics.
    pub(crate) metric_keys: usize,
    pub(crate) summary: ConfigSummary,
    /// The identity that a [sidecar](keswick_keystore::kes::KesStore) serves. `None` for other
    /// servers.
    pub(crate) sidecar_identity: Option<Identity>,
    /// Path of the configuration file. `None` for a development server, and for a reload.
    pub(crate) path: Option<PathBuf>,
}

/// The settings of a running node on which the preparation of its next configuration depends.
#[derive(Clone)]
pub struct AppliedSettings {
    /// Start of the process, which is the creation time of the configured policies.
    pub(crate) started_at: Timestamp,
    /// Fingerprints of the keystore settings, which show whether a reload changes them.
    pub(crate) keystore: StoreFingerprints,
    /// The identity that a sidecar serves. `None` for other servers.
    pub(crate) sidecar_identity: Option<Identity>,
    /// `None` for a development server, which has no TLS files.
    pub(crate) tls: Option<TlsSettings>,
    /// The additional addresses that the node listens on.
    pub(crate) other_addresses: Vec<(String, PortApis)>,
}

/// The parts of a configuration other than the keystore. Building them reads files, but opens no
/// keystore or socket.
pub(crate) struct NonKeystoreConfig {
    pub(crate) tls: TlsState,
    pub(crate) policies: PolicySet,
    pub(crate) cluster: Option<PreparedCluster>,
    pub(crate) logins: Logins,
    /// The identity that a sidecar serves. `None` for other servers.
    pub(crate) sidecar_identity: Option<Identity>,
    /// Warnings about the configuration.
    pub(crate) warnings: Vec<String>,
}

impl NonKeystoreConfig {
    /// Builds everything in the configuration except the keystore. Policies get `started_at` as
    /// their creation time.
    ///
    /// # Errors
    ///
    /// [`NodeError`] if the TLS files, policies, logins, predefined key names or cluster settings
    /// are invalid, or if this system can't run the configured server.
    pub(crate) fn from_config(
        config: &Config,
        tls: &TlsSettings,
        started_at: Timestamp,
    ) -> Result<Self, NodeError> {
        if config.cluster.is_some()
            && let Some(refusal) = system::CLUSTER_REFUSAL
        {
            return Err(NodeError::Cluster(refusal.to_owned()));
        }

        if config.audit.is_some() {
            require_unix("an audit log file")?;
        }
        if config.keystore.directory().is_some() {
            require_unix("a keystore of files")?;
        }

        let mut tls = tls.load()?;
        let sidecar_identity = sidecar::identity(config)?;
        if sidecar_identity.is_some() {
            require_unix("the sidecar")?;
            // Don't pick up a replaced certificate, because the application next to the sidecar
            // trusts only the current one while it runs.
            tls.stop_watching_files();
        }

        let policies = policies::from_config(config, started_at)?;
        for name in &config.keys {
            if !is_valid_name(name) {
                return Err(NodeError::PredefinedKeyName(name.clone()));
            }
        }

        let mut warnings = config.warnings.clone();
        warnings.extend(system::SERVER_WARNING.map(str::to_owned));
        warnings.extend_from_slice(&config.telemetry.warnings);
        warnings.extend(policies::unmatched_rule_warnings(&policies));
        warnings.extend(skipped_pem_warnings(config));
        warnings.extend(routes::unmatched_path_warnings(config));
        if tls.is_only_for_clients() {
            warnings.push(
                "the certificate in 'tls.cert' lacks the extended key usage serverAuth, so clients \
                 reject this server"
                    .to_owned(),
            );
        }

        warnings.extend(cluster_setting_warning(config).map(str::to_owned));
        if config.cluster.is_some() {
            warnings.extend(policies::implied_rights_warnings(
                policies.configured_policies(),
            ));
        }

        let cluster = PreparedCluster::load(config)?;
        if let Some(cluster) = &cluster {
            warnings.extend(cluster.check_advertised_address()?);
            warnings.extend(repeated_key_warning(&cluster.root_keys.protections()));
        }

        let root_keys = cluster.as_ref().map(|cluster| cluster.root_keys.ids());
        Ok(Self {
            tls,
            sidecar_identity,
            logins: logins::load(config, &root_keys.unwrap_or_default())?,
            policies,
            cluster,
            warnings,
        })
    }
}

impl PreparedConfig {
    /// Prepares the configuration at `path` for startup. Unlike [`Self::load`], applies the log
    /// settings to `telemetry` as soon as the file is parsed.
    ///
    /// # Errors
    ///
    /// [`NodeError`] if the configuration is invalid or the keystore can't be opened.
    pub async fn load_to_start(path: &Path, telemetry: &Telemetry) -> Result<Self, NodeError> {
        // The notice logs what the start is waiting for, unless it is dropped within a few seconds.
        let notice = SlowStepNotice::new(format!("the configuration file '{}'", path.display()));
        // Start watching before the read, so that no change of the file is missed.
        let file = ConfigFile::watch(path);
        let config = config::load(path)?;
        drop(notice);
        telemetry.configure(error_levels(&config), format(&config));

        let prepared = Self::from_config(config, path, file, telemetry.started_at, None).await?;
        Ok(Self {
            path: Some(path.to_owned()),
            ..prepared
        })
    }

    /// Reads the configuration file at `path` for a node that runs with `applied`, loads the TLS
    /// files and opens the keystore.
    ///
    /// Reads files on the calling thread. A remote keystore runs its tasks on the current runtime.
    ///
    /// # Errors
    ///
    /// [`NodeError`] if the configuration is invalid, or has another keystore that can't be opened.
    /// Nothing is changed in that case.
    pub async fn load(path: &Path, applied: &AppliedSettings) -> Result<Self, NodeError> {
        let file = ConfigFile::watch(path);
        let config = config::load(path)?;
        Self::from_config(config, path, file, applied.started_at, Some(applied)).await
    }

    /// Prepares `config`. `applied` is `None` at startup, and the settings in use for a reload.
    ///
    /// `file` watches the configuration file. Only a cluster node needs it: while the node waits
    /// for its root key, an operator can correct the services that unwrap that key.
    async fn from_config(
        config: Config,
        path: &Path,
        file: ConfigFile,
        started_at: Timestamp,
        applied: Option<&AppliedSettings>,
    ) -> Result<Self, NodeError> {
        // A notice logs what the start is waiting for, unless it is dropped within a few seconds. A
        // reload needs none.
        let notice_at_start = |awaited| applied.is_none().then(|| SlowStepNotice::new(awaited));
        let notice =
            notice_at_start("the TLS files, the root key or another file of the configuration");

        let other_addresses = routes::checked_addresses(&config)?;
        let tls_settings = tls_settings_for(&config, &other_addresses, applied);
        let error_levels = error_levels(&config);
        let format = format(&config);
        let NonKeystoreConfig {
            tls,
            policies,
            cluster,
            logins,
            mut warnings,
            sidecar_identity,
        } = NonKeystoreConfig::from_config(&config, &tls_settings, started_at)?;
        check_sidecar_identity(sidecar_identity.as_ref(), applied)?;

        let note = Arc::new(load_note(
            &config,
            path,
            /* may_write */ true,
            &mut warnings,
        ));
        let key_creation = KeyCreationSettings {
            note: Arc::clone(&note),
            ..key_creation_settings(&config)
        };
        let summary = ConfigSummary {
            refused_keys: key_creation.refused_keys.clone(),
            ..config_summary::summarize(&config, &logins)
        };
        let mut routes = routes::table(&config);
        routes.logins = logins;
        let fingerprints = StoreFingerprints::from_config(&config);
        let audit = audit_log::settings(&config);

        let has_snapshots = config
            .cluster
            .as_ref()
            .map(|cluster| cluster.snapshots.is_some());
        let node_name = config.cluster.as_ref().map(|cluster| &*cluster.name);
        let metric_keys = config.telemetry.metric_keys;
        let allow_missing_keys = config.allow_missing_keys;
        let key_directory = awaited_directory(&config).map(Path::to_owned);
        let exports = export::settings(config.telemetry, node_name)?;
        drop(notice);

        let _notice = notice_at_start("the keystore");
        let opening = keystore_opening(&fingerprints, applied);
        if let Some(directory) = key_directory.filter(|_| opening == KeystoreOpening::Start) {
            retry_while_unavailable(async || check_mounted(&directory, &note), |_| {}).await?;
        }
        let open_store = PreparedKeyLocation::open(
            cluster.map(|cluster| cluster.with_config_file(file)),
            config.keystore,
            config.migrate,
            &config.keys,
            allow_missing_keys,
            opening,
        );
        let store = defer_error_of_running_keystore(open_store.await, &fingerprints, applied)?;

        let keystore = PreparedKeystore {
            store,
            fingerprints,
            opening,
            allow_missing_keys,
        };

        Ok(Self {
            admin: config.admin.to_string(),
            error_levels,
            audit_severity: Severity(config.log.audit.0),
            has_snapshots,
            format,
            keystore,
            audit,
            tls,
            tls_settings: Some(tls_settings),
            policies,
            routes,
            other_addresses,
            expiry: ExpirySettings {
                any: config.cache.any,
                unused: config.cache.unused,
                offline: config.cache.offline,
            },
            predefined_keys: config.keys,
            key_creation,
            exports,
            metric_keys,
            summary,
            sidecar_identity,
            path: None,
            address: config.address,
            in_memory: None,
            warnings,
        })
    }

    /// Returns whether the audit log is on.
    pub fn has_audit_log(&self) -> bool {
        self.audit.is_some()
    }

    /// Prepares a development server, which keeps keys in memory and admits only the admin.
    ///
    /// # Errors
    ///
    /// [`NodeError`] if the certificate is not usable.
    pub fn development(dev: DevCredentials, started_at: Timestamp) -> Result<Self, NodeError> {
        let admin = dev.api_key.identity();
        let telemetry = telemetry_from_environment(&process_variable)?;
        let store = InMemoryKeyStore::new(KeyLifecycleSettings::default())
            .map_err(|error| NodeError::OpenStore(error.to_string()))?;

        Ok(Self {
            address: None,
            in_memory: Some(store.clone()),
            admin: admin.to_string(),
            error_levels: Levels::uniform(Severity::INFO),
            audit_severity: Severity::INFO,
            has_snapshots: None,
            format: Format::Text,
            warnings: telemetry.warnings.clone(),
            keystore: PreparedKeystore {
                store: PreparedKeyLocation::Single(UnconnectedKeystore::ready(store)),
                opening: KeystoreOpening::Start,
                fingerprints: StoreFingerprints::default(),
                allow_missing_keys: true,
            },
            audit: None,
            tls: TlsState::development(vec![dev.certificate], dev.key)?,
            tls_settings: None,
            sidecar_identity: None,
            policies: PolicySet::new(admin.clone(), started_at, std::iter::empty())?,
            routes: RouteSettingsTable::new(&[], None, AwsSettings::default()),
            other_addresses: Vec::new(),
            expiry: ExpirySettings {
                any: std::time::Duration::from_secs(300),
                unused: std::time::Duration::from_secs(30),
                offline: std::time::Duration::ZERO,
            },
            predefined_keys: Vec::new(),
            key_creation: KeyCreationSettings {
                admin: admin.to_string(),
                clients_key: AwsSettings::default().clients_key,
                ..KeyCreationSettings::default()
            },
            metric_keys: 0,
            summary: ConfigSummary::default(),
            path: None,
            exports: export::settings(telemetry, None)?,
        })
    }

    /// Returns the kind and location of the keystore, for the startup banner.
    pub fn store_description(&self) -> StoreDescription {
        self.keystore.store.describe()
    }
}

/// Returns the TLS settings of `config`, whose additional listen addresses are `other_addresses`.
///
/// Clients without a certificate are admitted at an additional address if their API has one, and
/// otherwise at the main port. The TLS settings therefore depend on these addresses.
fn tls_settings_for(
    config: &Config,
    other_addresses: &[(String, PortApis)],
    applied: Option<&AppliedSettings>,
) -> TlsSettings {
    let mut settings = TlsSettings::from_config(config);
    // Changed addresses take effect only at the next start. Until then, the ports in use must keep
    // admitting those clients.
    if let Some(applied) = applied
        && applied.other_addresses != other_addresses
        && let Some(applied_tls) = &applied.tls
    {
        settings.keep_ports_open(applied_tls);
    }
    settings
}

/// Fails if a reload would switch a running sidecar to another identity, `next`.
fn check_sidecar_identity(
    next: Option<&Identity>,
    applied: Option<&AppliedSettings>,
) -> Result<(), NodeError> {
    let served = applied.and_then(|applied| applied.sidecar_identity.as_ref());
    match (served, next) {
        (Some(served), Some(next)) if served != next => Err(NodeError::OtherSidecarIdentity),
        _ => Ok(()),
    }
}

/// Returns whether this is a start, or a reload that keeps or replaces the keystore. During a
/// migration, only the old keystore counts, because it still serves the keys.
fn keystore_opening(
    fingerprints: &StoreFingerprints,
    applied: Option<&AppliedSettings>,
) -> KeystoreOpening {
    match applied {
        None => KeystoreOpening::Start,
        Some(applied) if applied.keystore.has_same_authoritative_store(fingerprints) => {
            KeystoreOpening::Unchanged
        }
        Some(_) => KeystoreOpening::Replacement,
    }
}

/// Turns the error in `result` into [`PreparedKeyLocation::Unavailable`] if a reload has changed no
/// keystore setting at all, not even the target of a migration.
///
/// The node already runs with these settings, so the error doesn't make the configuration invalid.
/// The reload applies the other settings, and then reports the error.
fn defer_error_of_running_keystore(
    result: Result<PreparedKeyLocation, NodeError>,
    fingerprints: &StoreFingerprints,
    applied: Option<&AppliedSettings>,
) -> Result<PreparedKeyLocation, NodeError> {
    let has_same_settings = applied.is_some_and(|applied| applied.keystore == *fingerprints);
    match result {
        Err(error) if has_same_settings => Ok(PreparedKeyLocation::Unavailable(Box::new(error))),
        result => result,
    }
}

/// Returns a warning if the `cluster` section has a setting that should be removed.
fn cluster_setting_warning(config: &Config) -> Option<&'static str> {
    let cluster = config.cluster.as_ref()?;
    let has_external_keystore = !matches!(config.keystore, KeystoreConfig::Cluster);
    if cluster.migrate {
        Some(
            "remove `cluster.migrate` when the migration has ended: with it, a node that has had \
             no quorum for `cluster.stale_reads` reads no keys from the external keystore",
        )
    } else if cluster.decrypts_without_quorum && has_external_keystore {
        Some(
            "`cluster.without_quorum` has no effect with an external keystore, whose keys need no \
             quorum",
        )
    } else {
        None
    }
}

/// Returns a warning for each PEM file of `config` that is used only in part.
fn skipped_pem_warnings(config: &Config) -> Vec<String> {
    let paths = config
        .certificate_files
        .iter()
        .map(|(_, path)| path.clone())
        .chain(logins::files(config))
        .chain([config.tls.key.clone()])
        .collect::<BTreeSet<_>>();

    paths
        .iter()
        .flat_map(|path| pem::files_at(path))
        .filter_map(|(file, content)| {
            Some(format!(
                "{}: {}",
                file.display(),
                pem::skipped_parts(&content)?
            ))
        })
        .collect()
}

/// Returns the settings with which the predefined keys are created.
pub(crate) fn key_creation_settings(config: &Config) -> KeyCreationSettings {
    KeyCreationSettings {
        admin: config.admin.to_string(),
        clients_key: config.aws_kms.clients_key.clone(),
        has_aws_clients: config.aws_kms.is_enabled,
        ..KeyCreationSettings::default()
    }
}
