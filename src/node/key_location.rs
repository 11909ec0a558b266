//! Sets up a node's keystore: a single keystore, two keystores in a migration, or the cluster.
//!
//! [`PreparedKeyLocation::open`] creates the configured keystores. A starting node then calls
//! [`PreparedKeystore::start`]. A reload instead calls [`PreparedKeystore::ensure_no_keys_lost`]
//! and [`PreparedKeystore::prepare_reload`].

use std::path::PathBuf;
use std::sync::Arc;

use futures_util::TryFutureExt as _;
use keswick_base::tasks::exit::ActorExitGuard;
use keswick_base::tasks::published::Published;
use keswick_cluster::KeyShareCollector;
use keswick_config::{KeystoreConfig, MigrateConfig};
use keswick_keys::predefined_keys::{KeyCreationSettings, ensure_keys};
use keswick_keystore::connecting::ConnectingKeyStore;
use keswick_keystore::migration::{
    LiveMigration, can_serve_alone, checked_at_first_use, checked_for_use, ensure_distinct,
    ensure_pair,
};
use keswick_keystore::{KeyStore, StoreDescription};
use tokio::runtime::Handle;

use super::cluster::{
    ClusterStartupSettings, ExternalKeystore, PreparedCluster, ReloadedClusterSecrets,
    RunningCluster,
};
use super::error::NodeError;
use super::keystore::migration::{CurrentMigration, StoreFingerprints};
use super::keystore::open::UnconnectedKeystore;
use super::keystore::{KeystoreOpening, MIGRATE_FROM, ensure_has_keys_of};
use super::waiting::{SlowStepNotice, connect_in_background, retry_while_unavailable};

/// The configured keystore and its related settings.
pub(crate) struct PreparedKeystore {
    pub(crate) store: PreparedKeyLocation,
    pub(crate) fingerprints: StoreFingerprints,
    pub(crate) opening: KeystoreOpening,
    /// Whether this keystore may replace the current one even if keys would be missing.
    pub(crate) allow_missing_keys: bool,
}

/// Where a prepared configuration stores its keys.
///
/// An [`UnconnectedKeystore`] connects on demand. A starting node does that later, in
/// [`PreparedKeystore::start`]. For a reload, [`Self::open`] has already done it.
pub(crate) enum PreparedKeyLocation {
    /// A single keystore.
    Single(UnconnectedKeystore),
    /// The source and target keystores of a migration.
    Migrating {
        /// The old keystore, which is still authoritative.
        from: UnconnectedKeystore,
        /// The new keystore.
        to: UnconnectedKeystore,
    },
    /// The cluster, which a node opens only once, at startup.
    Cluster(Box<PreparedCluster>),
    /// A reload has failed with this error to reopen the keystore that the node is already using.
    /// The error is kept for later, so that the reload can still apply the other settings.
    Unavailable(Box<NodeError>),
}

/// The keystore to use after a reload.
pub(crate) struct NextKeystore {
    pub(crate) store: Arc<dyn KeyStore>,
    /// New root keys and join secrets, if the node is in a cluster.
    pub(crate) secrets: Option<ReloadedClusterSecrets>,
    /// Set if `store` is a migration between two keystores.
    pub(crate) migration: Option<Arc<LiveMigration>>,
}

impl PreparedKeyLocation {
    /// Sets up the configured keystore. With a `cluster`, the keys are either in the cluster
    /// itself, or in an external keystore whose use the cluster coordinates.
    ///
    /// `names` are the predefined keys. A reload uses them as samples, to check that a replacement
    /// keystore has the keys of the current one.
    ///
    /// # Errors
    ///
    /// [`NodeError`] if the keystore can't be opened or must not be served.
    pub(crate) async fn open(
        cluster: Option<PreparedCluster>,
        keystore: KeystoreConfig,
        migrate: Option<MigrateConfig>,
        names: &[String],
        allow_missing_keys: bool,
        opening: KeystoreOpening,
    ) -> Result<Self, NodeError> {
        let Some(cluster) = cluster else {
            return open_standalone(keystore, migrate.map(|migrate| migrate.from), opening).await;
        };
        if matches!(keystore, KeystoreConfig::Cluster) {
            return Ok(Self::Cluster(Box::new(cluster)));
        }

        let keystore = UnconnectedKeystore::new(keystore).await?;
        let unchecked_store = Arc::clone(&keystore.store);
        let connect = move || connect_for_use(keystore.clone(), allow_missing_keys);
        let store = match connect().await {
            Ok(store) => store,
            // Start the node anyway: the other nodes may need its vote, and during a migration the
            // keys may be in the cluster. The migration markers can't be read now, so check them at
            // the first use.
            Err(error) if error.is_transient() && opening == KeystoreOpening::Start => {
                let guarded_store = checked_at_first_use(unchecked_store, allow_missing_keys);
                connect_in_background(guarded_store, error, move || connect().map_ok(drop))
            }
            Err(error) => return Err(error),
        };

        let external = ExternalKeystore {
            store,
            predefined_keys: names.to_vec(),
            allow_missing_keys,
            opening,
        };
        Ok(Self::Cluster(Box::new(
            cluster.with_external_keystore(external),
        )))
    }

    /// Returns the data directory, or `None` without a cluster.
    pub(crate) fn data_directory(&self) -> Option<PathBuf> {
        match self {
            Self::Cluster(cluster) => Some(cluster.path.clone()),
            Self::Single(_) | Self::Migrating { .. } | Self::Unavailable(_) => None,
        }
    }

    /// Returns the cluster settings that a reload can't change, or `None` without a cluster.
    pub(crate) fn startup_settings(&self) -> Option<ClusterStartupSettings> {
        match self {
            Self::Cluster(cluster) => Some(cluster.startup_settings()),
            Self::Single(_) | Self::Migrating { .. } | Self::Unavailable(_) => None,
        }
    }

    /// Returns the authoritative keystore of a server without a cluster.
    pub(crate) fn standalone_keystore(&self) -> Option<&Arc<dyn KeyStore>> {
        match self {
            Self::Single(keystore) | Self::Migrating { from: keystore, .. } => {
                Some(&keystore.store)
            }
            Self::Cluster(_) | Self::Unavailable(_) => None,
        }
    }

    /// Returns the kind and location of the keystore, for the startup banner.
    pub(crate) fn describe(&self) -> StoreDescription {
        match self {
            Self::Single(keystore) | Self::Migrating { from: keystore, .. } => {
                keystore.store.describe()
            }
            Self::Cluster(cluster) => cluster.describe(),
            Self::Unavailable(error) => StoreDescription::new("Unavailable", error.to_string()),
        }
    }
}

/// Opens the keystore of a server without a cluster, or both keystores of its migration.
async fn open_standalone(
    keystore: KeystoreConfig,
    migrate_from: Option<KeystoreConfig>,
    opening: KeystoreOpening,
) -> Result<PreparedKeyLocation, NodeError> {
    // A starting node connects later, when it can respond to health checks while it waits.
    let connects_now = opening != KeystoreOpening::Start;
    // `to` is the only keystore, or the new keystore of a migration.
    let to = UnconnectedKeystore::new(keystore).await?;
    if connects_now {
        to.connect().await?;
    }

    let Some(from) = migrate_from else {
        return Ok(PreparedKeyLocation::Single(to));
    };

    let in_section = |error: NodeError| error.in_section(MIGRATE_FROM);
    let from = UnconnectedKeystore::existing(from)
        .await
        .map_err(in_section)?;
    if connects_now {
        from.connect().await.map_err(in_section)?;
    }

    Ok(PreparedKeyLocation::Migrating { from, to })
}

/// Connects to a keystore, and checks that no migration has marked it as incomplete or moved.
/// Returns the keystore to serve.
async fn connect_for_use(
    keystore: UnconnectedKeystore,
    allow_missing_keys: bool,
) -> Result<Arc<dyn KeyStore>, NodeError> {
    keystore.connect().await?;
    Ok(checked_for_use(keystore.store, allow_missing_keys).await?)
}

/// Connects to the new keystore of a migration, and checks that it forms a valid pair with the old
/// one. The check can be repeated, and clones share its results.
#[derive(Clone)]
struct PairCheck {
    from: Arc<dyn KeyStore>,
    to: UnconnectedKeystore,
    allow_missing_keys: bool,
    /// Error of the last attempt, or `None` if that has succeeded.
    problem: Published<Option<String>>,
    /// Whether the old keystore may serve its keys. Cleared if the pair turns out to be invalid.
    is_old_usable: Published<bool>,
}

impl PairCheck {
    /// Makes one attempt, and publishes its result.
    async fn run(self) -> Result<(), NodeError> {
        let result = self.connect_and_compare().await;

        // Only a permanent refusal of the migration stops the old keystore. An outage of the new
        // keystore doesn't.
        let is_invalid_pair = result.as_ref().is_err_and(|error| {
            matches!(error, NodeError::MigrationNotStarted(_)) && !error.is_transient()
        });
        if is_invalid_pair {
            self.is_old_usable.publish(false);
        }
        self.problem
            .publish(result.as_ref().err().map(ToString::to_string));
        result
    }

    async fn connect_and_compare(&self) -> Result<(), NodeError> {
        self.to.connect().await?;
        ensure_distinct(&*self.from, &self.to.store).await?;
        ensure_pair(&*self.from, &*self.to.store, self.allow_missing_keys).await?;
        Ok(())
    }
}

/// The keystores of a migration at startup.
struct KeystorePair {
    old: Arc<dyn KeyStore>,
    new: Arc<dyn KeyStore>,
}

/// Connects to both keystores of a migration at startup.
///
/// If only the new keystore is unavailable, the node can start with the old one. That requires that
/// the old keystore has keys, and no marker which says that the new one may have been in use.
///
/// The new keystore may still have more keys. Until the two have been compared, the old one
/// therefore accepts no changes, and never reports a key as not found.
async fn connect_pair(
    from: &UnconnectedKeystore,
    to: &UnconnectedKeystore,
    allow_missing_keys: bool,
) -> Result<KeystorePair, NodeError> {
    from.connect()
        .await
        .map_err(|error| error.in_section(MIGRATE_FROM))?;

    let check = PairCheck {
        from: Arc::clone(&from.store),
        to: to.clone(),
        allow_missing_keys,
        problem: Published::new(None),
        is_old_usable: Published::new(true),
    };
    let problem = check.problem.clone();
    let is_old_usable = check.is_old_usable.clone();
    let run_check = move || check.clone().run();

    let old = Arc::clone(&from.store);
    let new = Arc::clone(&to.store);
    match run_check().await {
        Ok(()) => Ok(KeystorePair { old, new }),
        Err(error) if error.is_transient() && can_serve_alone(&*old).await? => {
            // The wrapper allows only reads of existing keys while `problem` is set, and none once
            // `is_old_usable` is cleared. The check updates both, and is repeated in the
            // background.
            let restricted_old =
                ConnectingKeyStore::new(old, problem).serving_existing_keys(is_old_usable);
            Ok(KeystorePair {
                old: Arc::new(restricted_old),
                new: connect_in_background(new, error, run_check),
            })
        }
        Err(error) => Err(error),
    }
}

/// A keystore that is ready for use.
pub(crate) struct StartedKeystore {
    pub(crate) store: Arc<dyn KeyStore>,
    pub(crate) cluster: Option<RunningCluster>,
    /// Whether all predefined keys are known to exist.
    pub(crate) has_created_predefined_keys: bool,
}

impl PreparedKeystore {
    /// Starts the keystore, and the cluster if there is one. Also creates any predefined keys
    /// (`names`) that don't exist yet, unless that needs other nodes.
    ///
    /// `share_collector` receives the parts of a split root key that operators enter, if a cluster
    /// needs them. `new_exit_guard` creates the guards that stop the node if a component dies.
    /// While the keystore is unavailable, this function waits, and passes each error to `on_wait`.
    ///
    /// # Errors
    ///
    /// [`NodeError`] if the keystore must not be served, the cluster can't start, or a key can't be
    /// created.
    pub(crate) async fn start(
        self,
        migration: &CurrentMigration,
        names: &[String],
        creation_settings: &KeyCreationSettings,
        share_collector: KeyShareCollector,
        new_exit_guard: impl Fn(&'static str) -> ActorExitGuard + Clone + Send + 'static,
        on_wait: impl Fn(&NodeError),
    ) -> Result<StartedKeystore, NodeError> {
        let allow_missing_keys = self.allow_missing_keys;
        let is_standalone = self.store.standalone_keystore().is_some();
        let _notice = is_standalone.then(|| SlowStepNotice::new("the keystore"));

        let store: Arc<dyn KeyStore> = match self.store {
            PreparedKeyLocation::Single(keystore) => {
                let connect = async || connect_for_use(keystore.clone(), allow_missing_keys).await;
                retry_while_unavailable(connect, &on_wait).await?
            }
            PreparedKeyLocation::Migrating { from, to } => {
                let connect = async || connect_pair(&from, &to, allow_missing_keys).await;
                let KeystorePair { old, new } = retry_while_unavailable(connect, &on_wait).await?;
                let store = LiveMigration::open(old, new, &Handle::current());
                migration.set_current(Some(Arc::clone(&store)), self.fingerprints);
                store
            }
            PreparedKeyLocation::Cluster(cluster) => {
                let (cluster, store) =
                    RunningCluster::start(*cluster, share_collector, new_exit_guard).await?;

                // Only a single node can create keys without waiting for other nodes. Keys that are
                // not created now are created in the background later.
                let mut has_created_predefined_keys = false;
                if cluster.is_ready_single_node() {
                    match ensure_keys(&*store, names, creation_settings).await {
                        Ok(()) => has_created_predefined_keys = true,
                        Err(error) if error.is_transient() => {}
                        Err(error) => return Err(error.into()),
                    }
                }
                return Ok(StartedKeystore {
                    store,
                    cluster: Some(cluster),
                    has_created_predefined_keys,
                });
            }
            PreparedKeyLocation::Unavailable(error) => return Err(*error),
        };

        let create = async || Ok(ensure_keys(&*store, names, creation_settings).await?);
        retry_while_unavailable(create, &on_wait).await?;
        Ok(StartedKeystore {
            store,
            cluster: None,
            has_created_predefined_keys: true,
        })
    }

    /// Checks that no keys would be lost by switching from the `current` keystore to this one.
    /// `names` lists the predefined keys, which are looked up as samples.
    ///
    /// # Errors
    ///
    /// [`NodeError::LosesKeys`] if keys are missing and the configuration doesn't allow that.
    pub(crate) async fn ensure_no_keys_lost(
        &self,
        current: &dyn KeyStore,
        migration: &CurrentMigration,
        names: &[String],
    ) -> Result<(), NodeError> {
        let next = match &self.store {
            PreparedKeyLocation::Single(keystore)
            | PreparedKeyLocation::Migrating { from: keystore, .. } => &keystore.store,
            // For a cluster, `RunningCluster::prepare_reload` does this check.
            PreparedKeyLocation::Cluster(_) | PreparedKeyLocation::Unavailable(_) => return Ok(()),
        };

        // The cut-over of a migration compares all keys anyway.
        if migration.is_in_progress() {
            return Ok(());
        }

        match ensure_has_keys_of(current, next, names, self.opening).await {
            Err(problem) if self.allow_missing_keys => {
                let description = problem.problem_description();
                tracing::warn!(
                    "replacing the keystore, as `allow_missing_keys` permits: {description}"
                );
                Ok(())
            }
            result => Ok(result?),
        }
    }

    /// Returns the keystore to use after a reload, given the current `migration` and `cluster`.
    ///
    /// # Errors
    ///
    /// [`NodeError`] if keys would be missing, or the node would enter or leave a cluster.
    pub(crate) async fn prepare_reload(
        self,
        migration: &CurrentMigration,
        cluster: Option<&RunningCluster>,
    ) -> Result<NextKeystore, NodeError> {
        match (self.store, cluster) {
            (PreparedKeyLocation::Single(keystore), None) => {
                // Removing the section `migrate` ends a running migration. Without one, this call
                // returns the keystore unchanged.
                let store = migration
                    .cut_over_to(keystore.store, &self.fingerprints)
                    .await?;
                let store = checked_for_use(store, self.allow_missing_keys).await?;
                Ok(NextKeystore {
                    store,
                    secrets: None,
                    migration: None,
                })
            }
            (PreparedKeyLocation::Migrating { from, to }, None) => {
                let migration = migration
                    .resume_or_start(
                        from.store,
                        to.store,
                        &self.fingerprints,
                        self.allow_missing_keys,
                    )
                    .await?;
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
