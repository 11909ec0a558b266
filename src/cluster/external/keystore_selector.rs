//! Selects the active keystores in a cluster that supports key migration. Depending on the
//! replicated state, these are the external keystore, the cluster's own keystore, or both.

use std::sync::Arc;
use std::time::Duration;

use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_http_client::CircuitView;
use keswick_keystore::command::{ChangeOutcome, KeyCommand};
use keswick_keystore::fs::AsyncDirectory;
use keswick_keystore::{
    Extension, KeyStore, KeystoreGuarantees, Page, StoreDescription, StoreError, StoreFuture,
};
use keswick_state_machine::{KeyLocation, MigrationStep, State};

use crate::error::{KeyLocationMismatch, cluster_unavailable};
use crate::external::migration_pair::{MigrationPair, MigrationSide};
use crate::keys::keystore::RaftKeyStore;
use crate::replica::Replica;

/// Chooses between the external keystore and the cluster's own keystore, in a cluster that supports
/// key migration.
pub(crate) struct KeyStoreSelector<R: Replica> {
    replica: R,
    external: Arc<dyn KeyStore>,
    /// The cluster's own keystore.
    records: RaftKeyStore<R>,
}

/// The keystores that are currently in use.
pub(crate) enum ActiveKeyStores<'a, R: Replica> {
    /// Only one keystore is in use.
    One(MigrationSide<'a, R>),
    /// Both keystores are in use until the migration ends. `is_complete` is set once all keys have
    /// been copied.
    Both {
        pair: MigrationPair<'a, R>,
        is_complete: bool,
    },
}

impl<'a, R: Replica> ActiveKeyStores<'a, R> {
    /// Returns the source keystore and the target, or `None` if only one keystore is in use.
    pub(crate) fn pair(self) -> Option<MigrationPair<'a, R>> {
        match self {
            Self::One(_) => None,
            Self::Both { pair, .. } => Some(pair),
        }
    }
}

impl<R: Replica + Clone> KeyStoreSelector<R> {
    pub(crate) fn new(records: RaftKeyStore<R>, external: Arc<dyn KeyStore>) -> Self {
        Self {
            replica: records.raft.clone(),
            records: records.for_migration(),
            external,
        }
    }
}

impl<R: Replica> KeyStoreSelector<R> {
    /// Returns the keystores currently in use. The result can't change while any key name is
    /// locked.
    pub(crate) fn active_keystores(&self) -> Result<ActiveKeyStores<'_, R>, StoreError> {
        let migration = match self.replica.with_state(State::key_location) {
            KeyLocation::Elsewhere => {
                return Ok(ActiveKeyStores::One(MigrationSide::External(
                    &*self.external,
                )));
            }
            // Requests don't go through this selector while the keys are in the cluster, so the
            // keys must have moved since this request began.
            KeyLocation::InCluster => return Err(cluster_unavailable(KeyLocationMismatch::Moved)),
            KeyLocation::Migrating(migration) => migration,
        };

        let external = MigrationSide::External(&*self.external);
        let records = MigrationSide::Cluster(&self.records);
        let (from, to) = if migration.into_cluster {
            (external, records)
        } else {
            (records, external)
        };

        let is_complete = match migration.step {
            // The target is not in use yet, or no longer.
            MigrationStep::Starting | MigrationStep::RollingBack => {
                return Ok(ActiveKeyStores::One(from));
            }
            MigrationStep::Copying => false,
            MigrationStep::Complete | MigrationStep::CuttingOver => true,
        };

        let pair = MigrationPair {
            from,
            to,
            // The cluster had no keys when a migration into it began. An external keystore may have
            // had keys of its own, which only the complete comparison rules out.
            target_has_only_copies: migration.into_cluster || is_complete,
        };
        Ok(ActiveKeyStores::Both { pair, is_complete })
    }

    /// Returns the keystore that has all keys: the only one in use, or the source of the migration.
    fn authoritative_keystore(&self) -> Result<&dyn KeyStore, StoreError> {
        Ok(match self.active_keystores()? {
            ActiveKeyStores::One(side) => side.store(),
            ActiveKeyStores::Both { pair, .. } => pair.from.store(),
        })
    }

    /// Reads a key with `get`, which calls [`KeyStore::get`] or [`KeyStore::get_newest`].
    async fn load<'a>(
        &'a self,
        name: KeyName<'a>,
        get: impl Fn(&'a dyn KeyStore) -> StoreFuture<'a, SecretBytes>,
    ) -> Result<SecretBytes, StoreError> {
        let (pair, is_complete) = match self.active_keystores()? {
            ActiveKeyStores::One(side) => return get(side.store()).await,
            ActiveKeyStores::Both { pair, is_complete } => (pair, is_complete),
        };

        let error = match get(pair.from.store()).await {
            result @ (Ok(_) | Err(StoreError::NotFound | StoreError::Deleted { .. })) => {
                return result;
            }
            Err(error) => error,
        };

        // The source keystore has failed, so fall back to the target. Once copying is complete, the
        // target has the same key, unless the name is claimed (locked) for a change.
        let is_claimed = |state: &State| state.claim_record(name.as_str()).is_some();
        if !is_complete || self.replica.with_state(is_claimed) {
            return Err(error);
        }
        // If the target fails too, report the error of the source keystore, which is authoritative.
        get(pair.to.store()).await.map_err(|_| error)
    }
}

impl<R: Replica> KeyStore for KeyStoreSelector<R> {
    fn describe(&self) -> StoreDescription {
        self.authoritative_keystore()
            .map_or_else(|_| self.records.describe(), KeyStore::describe)
    }

    fn properties(&self) -> KeystoreGuarantees {
        // Listings come from the authoritative keystore, so its lag applies. The other properties
        // are those of the external keystore, because the cluster's own gives every guarantee.
        let store = self.authoritative_keystore();
        KeystoreGuarantees {
            listing_lag: store.map_or(Duration::ZERO, |store| store.properties().listing_lag),
            ..self.external.properties()
        }
    }

    fn status(&self) -> StoreFuture<'_, Duration> {
        Box::pin(async { self.authoritative_keystore()?.status().await })
    }

    fn circuit(&self) -> Option<CircuitView> {
        self.authoritative_keystore().ok()?.circuit()
    }

    fn change<'a>(&'a self, _command: &'a KeyCommand) -> StoreFuture<'a, ChangeOutcome> {
        // Refuse every change, because forwarding it would bypass the lock on the key name. The
        // holder of that lock must get the keystores from `active_keystores`, and change each one
        // directly. The message of `Moved` tells the client to retry.
        Box::pin(async { Err(cluster_unavailable(KeyLocationMismatch::Moved)) })
    }

    fn get<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        Box::pin(self.load(name, move |store| store.get(name)))
    }

    fn get_newest<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        Box::pin(self.load(name, move |store| store.get_newest(name)))
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        start: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, Page> {
        Box::pin(async move {
            self.authoritative_keystore()?
                .list(prefix, start, limit)
                .await
        })
    }

    fn sample(&self, limit: usize) -> StoreFuture<'_, Vec<String>> {
        Box::pin(async move { self.authoritative_keystore()?.sample(limit).await })
    }

    fn close(&self) -> StoreFuture<'_, ()> {
        self.external.close()
    }

    fn extension(&self) -> Extension<'_> {
        Extension::None
    }

    fn files(&self) -> Option<&AsyncDirectory> {
        // The nodes of a cluster learn of deletions from each other, and need not watch the files.
        None
    }
}
