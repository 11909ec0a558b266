//! The parsed `cluster` configuration section, before the data directory and cluster port are
//! opened.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use keswick_cluster::{KeyLifecycleSettings, SnapshotDestination, SnapshotSchedule};
use keswick_config::{ClusterConfig, Config};
use keswick_keystore::{KeyStore, StoreDescription};
use keswick_raft::{Settings, last_active_root_key};

use super::snapshots::schedule;
use crate::error::NodeError;
use crate::keystore::KeystoreOpening;
use crate::listen::listen_address;
use crate::secrets::join_secrets::JoinSecrets;
use crate::secrets::root_keys::ConfiguredRootKeys;
use crate::secrets::unseal::ConfigFile;

/// Cluster configuration whose secrets have been loaded. The data directory and the cluster port
/// are not open yet.
pub(crate) struct PreparedCluster {
    pub(super) settings: Settings,
    pub(super) listen: SocketAddr,
    pub(crate) path: PathBuf,
    pub(crate) root_keys: ConfiguredRootKeys,
    pub(super) join_secrets: JoinSecrets,
    /// External keystore behind the cluster, or `None` if the cluster stores the keys itself.
    pub(super) external: Option<ExternalKeystore>,
    /// Whether keys may migrate between the cluster and the external keystore.
    pub(super) can_migrate: bool,
    pub(super) key_lifecycle: KeyLifecycleSettings,
    pub(super) snapshots: Option<SnapshotSchedule>,
}

/// An open external keystore and its related settings.
pub(crate) struct ExternalKeystore {
    pub(crate) store: Arc<dyn KeyStore>,
    /// Names of the predefined keys, which probably exist in the keystore.
    pub(crate) predefined_keys: Vec<String>,
    /// Whether this keystore may replace the current one even if keys would be missing.
    pub(crate) allow_missing_keys: bool,
    pub(crate) opening: KeystoreOpening,
}

/// Settings of the `cluster` section that apply only at startup, not on reload.
#[derive(PartialEq, Eq)]
pub(crate) struct ClusterStartupSettings {
    settings: Settings,
    listen: SocketAddr,
    path: PathBuf,
    key_lifecycle: KeyLifecycleSettings,
}

impl ClusterStartupSettings {
    /// Returns whether `other` differs at most in `cluster.members` and `cluster.id`. These
    /// settings mainly decide whether a new cluster is bootstrapped. A node that is already a
    /// member needs no restart if they change.
    pub(crate) fn is_same_for_member(&self, other: &Self) -> bool {
        // Copy those two settings from `self` into a copy of `other`, and compare the result.
        let settings = Settings {
            founders: self.settings.founders.clone(),
            cluster_id: self.settings.cluster_id,
            ..other.settings.clone()
        };
        *self
            == Self {
                settings,
                path: other.path.clone(),
                ..*other
            }
    }
}

impl PreparedCluster {
    pub(crate) fn startup_settings(&self) -> ClusterStartupSettings {
        ClusterStartupSettings {
            settings: self.settings.clone(),
            listen: self.listen,
            path: self.path.clone(),
            key_lifecycle: self.key_lifecycle,
        }
    }

    /// Prepares the cluster of `config` and reads its root keys. Returns `None` if no cluster is
    /// configured.
    ///
    /// # Errors
    ///
    /// [`NodeError`] if a root key or join secret can't be read, or an address or the bucket is
    /// invalid.
    pub(crate) fn load(config: &Config) -> Result<Option<Self>, NodeError> {
        let Some(cluster) = &config.cluster else {
            return Ok(None);
        };

        Ok(Some(Self {
            settings: settings(cluster),
            listen: listen_address(&cluster.address)?,
            path: cluster.path.clone(),
            root_keys: ConfiguredRootKeys::load(cluster)?,
            join_secrets: JoinSecrets::load(cluster)?,
            external: None,
            can_migrate: cluster.migrate,
            snapshots: cluster.snapshots.as_ref().map(schedule).transpose()?,
            key_lifecycle: KeyLifecycleSettings {
                deleted_for: cluster.keep_deleted_hours,
                rotate_every: cluster.rotate_every_hours,
            },
        }))
    }

    /// Returns a warning if this node advertises an address that stands for all interfaces.
    ///
    /// # Errors
    ///
    /// [`NodeError::Cluster`] instead of the warning if the node is new, and would found or join a
    /// cluster with other nodes.
    pub(crate) fn check_advertised_address(&self) -> Result<Option<String>, NodeError> {
        let Err(wildcard) = self.settings.check_advertised_address() else {
            return Ok(None);
        };

        let is_only_founder =
            matches!(&self.settings.founders[..], [(name, _)] if *name == self.settings.name);
        // A node is new if its data directory has no `node.json` yet.
        match self.path.join("node.json").try_exists() {
            Ok(false) if !is_only_founder => Err(NodeError::Cluster(wildcard.to_string())),
            _ => Ok(Some(wildcard.to_string())),
        }
    }

    /// Lets the node reread the configuration `file` while it waits for its root key. An operator
    /// can then correct the settings of the unseal services, which decrypt that key, without a
    /// restart.
    pub(crate) fn with_config_file(mut self, file: ConfigFile) -> Self {
        self.root_keys.set_config_file(file);
        self
    }

    /// Sets the external keystore that stores the cluster's keys.
    pub(crate) fn with_external_keystore(self, external: ExternalKeystore) -> Self {
        Self {
            external: Some(external),
            ..self
        }
    }

    /// Returns where scheduled snapshots are written, or `None` without a schedule.
    pub(crate) fn snapshot_destination(&self) -> Option<SnapshotDestination> {
        Some(self.snapshots.as_ref()?.destination.clone())
    }

    /// Returns the data directory, the root keys, the join secrets and the Raft settings.
    pub(crate) fn into_recovery_parts(
        self,
    ) -> (PathBuf, ConfiguredRootKeys, JoinSecrets, Settings) {
        (self.path, self.root_keys, self.join_secrets, self.settings)
    }

    /// Checks that the root keys can be obtained. Returns the data directory, and warnings about
    /// the services that unwrap root keys.
    ///
    /// # Errors
    ///
    /// [`NodeError::Cluster`] if there is no root key, or one can't be unwrapped.
    pub(crate) async fn check_root_keys(self) -> Result<(PathBuf, Vec<String>), NodeError> {
        let mut warnings = self.root_keys.check().await?;

        // Only warn, because the stored ID of the last active root key lags behind a rotation by
        // some seconds.
        let missing_key =
            last_active_root_key(&self.path).filter(|id| !self.root_keys.ids().contains(id));
        warnings.extend(missing_key.map(|id| {
            format!(
                "this node has last used root key {id}, which `cluster.root_key` lacks. \
                 It will not start, unless a rotation has just replaced that key"
            )
        }));

        Ok((self.path, warnings))
    }

    /// Describes the keystore for the startup banner.
    pub(crate) fn describe(&self) -> StoreDescription {
        if let Some(external) = &self.external {
            return external.store.describe();
        }

        StoreDescription::new(
            StoreDescription::CLUSTER,
            format!("{} ({})", self.settings.name, self.path.display()),
        )
    }
}

/// Returns the Raft settings.
///
/// The pattern names every field, so that a new setting doesn't compile until it is classified. A
/// setting that needs a restart must be part of [`ClusterStartupSettings`], as all Raft settings
/// are. Otherwise a reload ignores its change without a warning.
fn settings(cluster: &ClusterConfig) -> Settings {
    let ClusterConfig {
        name,
        advertise,
        api,
        id,
        members,
        routes,
        heartbeat,
        election,
        stale_reads,
        decrypts_without_quorum,
        enforces_memory_limit,
        site,
        keep_deleted_hours,
        rotate_every_hours,
        raise_level_after,
        // These have their own fields in `ClusterStartupSettings`.
        address: _,
        path: _,
        // `super::reload` applies these without a restart.
        root_keys: _,
        join_secrets: _,
        unseal: _,
        migrate: _,
        snapshots: _,
    } = cluster;

    Settings {
        name: name.clone(),
        cluster_address: advertise.clone(),
        api_address: api.clone().unwrap_or_default(),
        cluster_id: *id,
        founders: members.clone(),
        routes: routes.clone(),
        heartbeat: *heartbeat,
        election_timeout: *election,
        // The node looks for a former data directory when it starts.
        former_directory: None,
        stale_reads_max: *stale_reads,
        decrypts_without_quorum: *decrypts_without_quorum,
        enforces_memory_limit: *enforces_memory_limit,
        site: site.clone(),
        keep_deleted_hours: *keep_deleted_hours,
        rotate_every_hours: *rotate_every_hours,
        // The real value is read when the data directory is opened.
        level_age: Duration::ZERO,
        raise_level_after: *raise_level_after,
    }
}
