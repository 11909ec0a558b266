//! Sets up a node's keystore: a single keystore, two keystores in a migration, or the cluster.

use std::sync::Arc;

use super::cluster::{
    ClusterStartupSettings, ExternalKeystore, PreparedCluster, ReloadedClusterSecrets,
    RunningCluster,
};
use super::error::NodeError;
use super::migration::{CurrentMigration, StoreFingerprints};
use super::open_keystore;
use crate::base::exit::ActorExitGuard;
use crate::base::name::KeyName;
use crate::cluster::KeyShareCollector;
use crate::config::{KeystoreConfig, MigrateConfig};
use crate::gateway::{KeyCreationSettings, ensure_keys};
use crate::keystore::replacement::ensure_can_replace;
use crate::keystore::{KeyStore, StoreDescription};
use crate::migration::{LiveMigration, ensure_in_use};

/// The configured keystore and its related settings.
pub(super) struct PreparedKeystore {
    pub(super) store: PreparedKeyLocation,
    pub(super) prints: StoreFingerprints,
    /// Whether this keystore may replace the current one even if keys would be missing.
    pub(super) allow_missing_keys: bool,
}

/// Where a prepared configuration stores its keys.
pub(super) enum PreparedKeyLocation {
    /// A single, opened keystore.
    Open(Arc<dyn KeyStore>),
    /// The source and target keystores of a migration, both open.
    Migrating {
        /// The old keystore, which is still authoritative.
        from: Arc<dyn KeyStore>,
        /// The new keystore.
        to: Arc<dyn KeyStore>,
    },
    /// The cluster, which a node opens only once, at startup.
    Cluster(Box<PreparedCluster>),
    /// The keystore that the node is using, which couldn't be opened again because of this error.
    Unavailable(Box<NodeError>),
}

/// The keystore to use after a reload.
pub(super) struct NextKeystore {
    pub(super) store: Arc<dyn KeyStore>,
    /// New root keys and join secrets, if the node is in a cluster.
    pub(super) secrets: Option<ReloadedClusterSecrets>,
    /// Set if `store` is a migration between two keystores.
    pub(super) migration: Option<Arc<LiveMigration>>,
}

impl PreparedKeyLocation {
    /// Opens the configured keystore, behind `cluster` if there is one. `names` are the predefined keys, which probably
    /// exist.
    ///
    /// # Errors
    ///
    /// [`NodeError`] if the keystore can't be opened or must not be served.
    pub(super) async fn open(
        cluster: Option<PreparedCluster>,
        keystore: KeystoreConfig,
        migrate: Option<MigrateConfig>,
        names: &[String],
        allow_missing_keys: bool,
    ) -> Result<Self, NodeError> {
        let Some(cluster) = cluster else {
            return open(keystore, migrate.map(|migrate| migrate.from)).await;
        };
        if matches!(keystore, KeystoreConfig::Cluster) {
            return Ok(Self::Cluster(Box::new(cluster)));
        }
        let store = open_keystore::open(keystore).await?;
        ensure_in_use(&*store, allow_missing_keys).await?;
        let external = ExternalKeystore {
            store,
            predefined_keys: names.to_vec(),
            allow_missing_keys,
        };
        Ok(Self::Cluster(Box::new(
            cluster.with_external_keystore(external),
        )))
    }

    /// Returns the cluster settings that a reload can't change, or `None` without a cluster.
    pub(super) fn startup_settings(&self) -> Option<ClusterStartupSettings> {
        match self {
            Self::Cluster(cluster) => Some(cluster.startup_settings()),
            Self::Open(_) | Self::Migrating { .. } | Self::Unavailable(_) => None,
        }
    }

    /// Returns the kind and location of the keystore, for the startup banner.
    pub(super) fn describe(&self) -> StoreDescription {
        match self {
            Self::Open(store) | Self::Migrating { from: store, .. } => store.describe(),
            Self::Cluster(cluster) => cluster.describe(),
            Self::Unavailable(error) => StoreDescription {
                kind: "Unavailable",
                location: error.to_string(),
            },
        }
    }
}

async fn open(
    keystore: KeystoreConfig,
    migrate_from: Option<KeystoreConfig>,
) -> Result<PreparedKeyLocation, NodeError> {
    let to = open_keystore::open(keystore).await?;
    let Some(from) = migrate_from else {
        return Ok(PreparedKeyLocation::Open(to));
    };
    let from = open_keystore::open_existing(from).await;
    let from = from.map_err(|error| NodeError::OpenStore(format!("migrate.from: {error}")))?;
    Ok(PreparedKeyLocation::Migrating { from, to })
}

impl PreparedKeystore {
    /// Starts the keystore, and the cluster if there is one. Also creates any predefined keys (`names`) that don't
    /// exist yet.
    ///
    /// `key_holders` receives key shares, if the root keys need them. `watch` creates the guards that stop the node if
    /// a component dies.
    ///
    /// # Errors
    ///
    /// [`NodeError`] if the keystore must not be served, the cluster can't start, or a key can't be created.
    pub(super) async fn start(
        self,
        migration: &CurrentMigration,
        names: &[String],
        creator: &KeyCreationSettings,
        key_holders: KeyShareCollector,
        watch: impl Fn(&'static str) -> ActorExitGuard + Clone + Send + 'static,
    ) -> Result<(Arc<dyn KeyStore>, Option<RunningCluster>), NodeError> {
        let store: Arc<dyn KeyStore> = match self.store {
            PreparedKeyLocation::Open(store) => {
                ensure_in_use(&*store, self.allow_missing_keys).await?;
                store
            }
            PreparedKeyLocation::Migrating { from, to } => {
                let next =
                    migration.resume_or_start(from, to, &self.prints, self.allow_missing_keys);
                let store = next.await?;
                migration.set_current(Some(Arc::clone(&store)), self.prints);
                store
            }
            PreparedKeyLocation::Cluster(cluster) => {
                let (cluster, store) = RunningCluster::start(*cluster, key_holders, watch).await?;
                if cluster.is_ready_single_node() {
                    create_predefined_keys(&*store, names, creator).await?;
                } else {
                    let (names, creator) = (names.to_vec(), creator.clone());
                    RunningCluster::create_keys_when_possible(&store, names, creator);
                }
                return Ok((store, Some(cluster)));
            }
            PreparedKeyLocation::Unavailable(error) => return Err(*error),
        };
        create_predefined_keys(&*store, names, creator).await?;
        Ok((store, None))
    }

    /// Checks that no keys would be lost by switching from the `current` keystore to this one. `names` lists the
    /// predefined keys, which probably exist.
    ///
    /// # Errors
    ///
    /// [`NodeError::LosesKeys`] if keys are missing and the configuration doesn't allow that.
    pub(super) async fn ensure_no_keys_lost(
        &self,
        current: &dyn KeyStore,
        migration: &CurrentMigration,
        names: &[String],
    ) -> Result<(), NodeError> {
        let next = match &self.store {
            PreparedKeyLocation::Open(store)
            | PreparedKeyLocation::Migrating { from: store, .. } => store,
            // For a cluster, `RunningCluster::prepare_reload` does this check.
            PreparedKeyLocation::Cluster(_) | PreparedKeyLocation::Unavailable(_) => return Ok(()),
        };
        // The cut-over of a migration compares all keys anyway.
        if migration.is_in_progress() {
            return Ok(());
        }
        match ensure_can_replace(current, &**next, &parse_key_names(names)).await {
            Err(problem) if self.allow_missing_keys => {
                let fact = problem.problem_description();
                tracing::warn!("replacing the keystore, as `allow_missing_keys` permits: {fact}");
                Ok(())
            }
            checked => Ok(checked?),
        }
    }

    /// Returns the keystore to use after a reload, given the current `migration` and `cluster`.
    ///
    /// # Errors
    ///
    /// [`NodeError`] if keys would be missing, or the node would enter or leave a cluster.
    pub(super) async fn prepare_reload(
        self,
        migration: &CurrentMigration,
        cluster: Option<&RunningCluster>,
    ) -> Result<NextKeystore, NodeError> {
        match (self.store, cluster) {
            (PreparedKeyLocation::Open(store), None) => {
                let store = migration.cut_over_to(store, &self.prints).await?;
                ensure_in_use(&*store, self.allow_missing_keys).await?;
                Ok(NextKeystore {
                    store,
                    secrets: None,
                    migration: None,
                })
            }
            (PreparedKeyLocation::Migrating { from, to }, None) => {
                let next =
                    migration.resume_or_start(from, to, &self.prints, self.allow_missing_keys);
                let migration = next.await?;
                Ok(NextKeystore {
                    store: Arc::clone(&migration) as Arc<dyn KeyStore>,
                    secrets: None,
                    migration: Some(migration),
                })
            }
            (PreparedKeyLocation::Cluster(prepared), Some(cluster)) => {
                let (store, secrets) = cluster.prepare_reload(*prepared).await?;
                Ok(NextKeystore {
                    store,
                    secrets: Some(secrets),
                    migration: None,
                })
            }
            (PreparedKeyLocation::Unavailable(error), _) => Err(*error),
            _ => Err(NodeError::Cluster(
                "adding or removing the 'cluster' section requires a restart".to_owned(),
            )),
        }
    }
}

/// Creates any of the named keys that don't exist in `store` yet, recording `creator` as their creator.
///
/// # Errors
///
/// [`NodeError::PredefinedKey`] for the first key that can't be created.
pub(super) async fn create_predefined_keys(
    store: &dyn KeyStore,
    names: &[String],
    creator: &KeyCreationSettings,
) -> Result<(), NodeError> {
    Ok(ensure_keys(store, &parse_key_names(names), creator).await?)
}

/// Parses the names of the predefined keys, which have already been validated.
pub(super) fn parse_key_names(names: &[String]) -> Vec<KeyName<'_>> {
    let names = names.iter().filter_map(|name| KeyName::parse(name));
    names.collect()
}
