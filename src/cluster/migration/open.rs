//! Opens an external keystore together with the background tasks of a migration.

use std::sync::Arc;

use keswick_base::tasks::task;
use keswick_keystore::KeyStore;
use tokio::runtime::Handle;

use super::copier::copy_keys;
use super::progress::MigrationProgress;
use super::roll_back::roll_back_on_request;
use crate::external::coordinated_keystore::CoordinatedKeyStore;
use crate::external::keystore_selector::KeyStoreSelector;
use crate::external::shared_keystore::SharedKeyStore;
use crate::keys::keystore::RaftKeyStore;
use crate::replica::Replica;

impl<R: Replica + Clone> CoordinatedKeyStore<R> {
    /// Opens the keystore like [`Self::open`], with support for migrating keys between `store` and
    /// `records`, the cluster's own keystore.
    ///
    /// During a migration, a background task copies the keys and reports to `progress`. Before a
    /// cut-over, `shared` verifies that all nodes use the same `store`.
    pub fn open_migratable(
        records: RaftKeyStore<R>,
        store: Arc<dyn KeyStore>,
        shared: Option<Arc<SharedKeyStore>>,
        progress: Arc<MigrationProgress>,
        runtime: &Handle,
    ) -> Arc<Self> {
        let selector = Arc::new(KeyStoreSelector::new(records.clone(), store));
        let store = Arc::clone(&selector) as Arc<dyn KeyStore>;
        let coordinated = Self::start(records, store, Some(selector), shared, runtime);

        drop(task::spawn_on(
            runtime,
            roll_back_on_request(Arc::downgrade(&coordinated), Arc::clone(&progress)),
        ));
        drop(task::spawn_on(
            runtime,
            copy_keys(Arc::downgrade(&coordinated), progress),
        ));
        coordinated
    }
}
