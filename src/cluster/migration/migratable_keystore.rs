//! Routes each request to the keystore that currently holds the keys, in a cluster that supports
//! key migration.
//!
//! Before reporting a key as missing, the node runs a
//! [read barrier](keswick_raft::Reads::read_barrier) to confirm that the keys didn't move during
//! the lookup.
//!
//! A creation passes these implementations of `KeyStore`:
//!
//! ```text
//! MigratableKeyStore ──── the keys are in the cluster ───────────────────────┐
//!    │ they are external, or migrate                                         │
//! CoordinatedKeyStore     claims the name, so that it has one writer         │
//!    │                                                                       ▼
//! KeyStoreSelector ────── during a migration, also ──────────────────▶ RaftKeyStore
//!    │
//! SharedKeyStore          has proven that all nodes use the same keystore
//!    ▼
//! the external keystore
//! ```

use std::sync::Arc;
use std::time::Duration;

use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_http_client::CircuitView;
use keswick_keystore::command::{Change, ChangeOutcome, Deleted, KeyCommand};
use keswick_keystore::fs::AsyncDirectory;
use keswick_keystore::versions::{
    DeletedPage, StoredKey, UnconfirmedKey, not_restorable, versions_unsupported,
};
use keswick_keystore::{
    Extension, Freshness, KeyStore, KeystoreGuarantees, Page, StoreDescription, StoreError,
    StoreFuture, VersionedStore,
};
use keswick_raft::RaftHandle;
use keswick_state_machine::{AliasTarget, KeyLocation, State};

use crate::error::{
    CLUSTER_STORE, KeyLocationMismatch, cluster_unavailable, is_wrong_key_location, unavailable,
};
use crate::external::coordinated_keystore::CoordinatedKeyStore;
use crate::keys::keystore::RaftKeyStore;
use crate::keys::memory::check_memory_for_new_key;
use crate::replica::Replica;

/// Maximum number of attempts of a request. An attempt is repeated if the keys moved while it ran.
const LOCATION_ATTEMPTS_MAX: usize = 8;

/// Lets [`MigratableKeyStore::read`] return a successful result without confirming it afterwards.
fn never_confirm<T>(_result: &T) -> bool {
    false
}

/// Makes [`MigratableKeyStore::read`] confirm every result with a read barrier. Listings need that,
/// because clients assume that what a listing omits doesn't exist.
fn always_confirm<T>(_result: &T) -> bool {
    true
}

/// Keystore whose keys are in the cluster, in an external keystore, or migrating between the two.
pub struct MigratableKeyStore<R: Replica = RaftHandle> {
    replica: R,
    /// The cluster's own keystore, which is used while the keys are in the cluster.
    records: RaftKeyStore<R>,
    /// The keystore that is used while the keys are external or are being migrated.
    coordinated: Arc<CoordinatedKeyStore<R>>,
}

impl<R: Replica> MigratableKeyStore<R> {
    /// Creates the keystore. It uses `records` while the keys are stored in the cluster, and
    /// `coordinated` otherwise. All arguments must belong to the same cluster.
    pub fn new(
        replica: R,
        records: RaftKeyStore<R>,
        coordinated: Arc<CoordinatedKeyStore<R>>,
    ) -> Self {
        Self {
            replica,
            records,
            coordinated,
        }
    }

    fn location(&self) -> KeyLocation {
        self.replica.with_state(State::key_location)
    }

    fn store(&self, location: KeyLocation) -> &dyn VersionedStore {
        match location {
            KeyLocation::InCluster => &self.records,
            KeyLocation::Elsewhere | KeyLocation::Migrating(_) => &*self.coordinated,
        }
    }

    /// Sends `command` to the keystore that currently holds the keys. Retries if the command had no
    /// effect because the keys moved.
    async fn change_at_current_location(
        &self,
        command: &KeyCommand,
    ) -> Result<ChangeOutcome, StoreError> {
        for _ in 0..LOCATION_ATTEMPTS_MAX {
            let location = self.location();
            // During a migration, a new key is written to both keystores. Check the cluster's
            // memory now, so that it doesn't refuse a key that the other keystore already has.
            if matches!(location, KeyLocation::Migrating(_)) {
                check_memory_for_new_key(&self.replica, self, command).await?;
            }

            match self.store(location).change(command).await {
                // Retry: this node has already applied the log entry that moved the keys.
                Err(error) if is_wrong_key_location(&error) => {}
                // This node may be lagging, and have found the key in a keystore that is no longer
                // in use.
                Err(StoreError::Exists) => {
                    self.replica.read_barrier().await.map_err(unavailable)?;
                    if self.location() == location {
                        return Err(StoreError::Exists);
                    }
                }
                result => return result,
            }
        }

        Err(cluster_unavailable(KeyLocationMismatch::Moved))
    }

    /// Runs `read` on the keystore that currently holds the keys, and retries if the keys moved in
    /// the meantime.
    ///
    /// A `NotFound` error is returned only after a read barrier has confirmed that the keys didn't
    /// move. `needs_confirmation` selects the successful results that need the same check.
    async fn read<'a, T>(
        &'a self,
        read: impl Fn(&'a dyn VersionedStore) -> StoreFuture<'a, T>,
        needs_confirmation: impl Fn(&T) -> bool,
    ) -> Result<T, StoreError> {
        for _ in 0..LOCATION_ATTEMPTS_MAX {
            // A node that has been out of contact with a quorum for too long may have missed a
            // migration.
            if self.replica.is_stale() {
                self.replica.read_barrier().await.map_err(unavailable)?;
            }

            let location = self.location();
            let result = read(self.store(location)).await;
            match &result {
                Ok(value) if !needs_confirmation(value) => return result,
                Ok(_) | Err(StoreError::NotFound | StoreError::Deleted { .. }) => {
                    self.replica.read_barrier().await.map_err(unavailable)?;
                }
                Err(_) => {}
            }

            if self.location() == location {
                return result;
            }
        }

        Err(cluster_unavailable(KeyLocationMismatch::Moved))
    }
}

impl<R: Replica> KeyStore for MigratableKeyStore<R> {
    fn describe(&self) -> StoreDescription {
        self.store(self.location()).describe()
    }

    fn has_secrets(&self) -> bool {
        self.store(self.location()).has_secrets()
    }

    fn properties(&self) -> KeystoreGuarantees {
        KeystoreGuarantees {
            // The cluster serializes creations, wherever the keys are.
            has_atomic_create: true,
            // Use the external keystore's case sensitivity even while the keys are in the cluster:
            // a request that is validated now may run after they have moved.
            ignores_case: self.coordinated.properties().ignores_case,
            ..self.store(self.location()).properties()
        }
    }

    fn status(&self) -> StoreFuture<'_, Duration> {
        Box::pin(self.read(KeyStore::status, never_confirm))
    }

    fn circuit(&self) -> Option<CircuitView> {
        self.store(self.location()).circuit()
    }

    fn change<'a>(&'a self, command: &'a KeyCommand) -> StoreFuture<'a, ChangeOutcome> {
        Box::pin(async move {
            // Commands that create a key or affect a whole key go to wherever the keys are. All
            // others need features that only the cluster's own keystore has.
            match command.change {
                Change::Create(..)
                | Change::Delete
                | Change::CreateWith(..)
                | Change::CreateSigning { .. }
                | Change::Import(..)
                | Change::Restore(Deleted::Key(_), _)
                | Change::Purge(Deleted::Key(_), _) => {
                    self.change_at_current_location(command).await
                }
                Change::DeleteRestorably
                    if matches!(self.location(), KeyLocation::Migrating(_)) =>
                {
                    Err(not_restorable(
                        "keys are being migrated; retry when the migration has ended",
                    ))
                }
                Change::Rotate(_)
                | Change::DeleteRestorably
                | Change::Schedule(_)
                | Change::Edit(_)
                | Change::Alias(..)
                | Change::Disable(_)
                | Change::Enable(_)
                | Change::Remove(_)
                | Change::Restore(..)
                | Change::Purge(..) => self.records().await?.change(command).await,
            }
        })
    }

    fn get<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        Box::pin(self.read(move |store| store.get(name), never_confirm))
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        start: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, Page> {
        Box::pin(self.read(
            move |store| store.list(prefix, start, limit),
            always_confirm,
        ))
    }

    fn sample(&self, limit: usize) -> StoreFuture<'_, Vec<String>> {
        Box::pin(self.read(move |store| store.sample(limit), always_confirm))
    }

    fn close(&self) -> StoreFuture<'_, ()> {
        self.coordinated.close()
    }

    fn extension(&self) -> Extension<'_> {
        Extension::Versioned(self)
    }

    fn files(&self) -> Option<&AsyncDirectory> {
        // The nodes of a cluster learn of deletions from each other, and need not watch the files.
        None
    }

    fn get_newest<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        // `get_newest` must not return a deleted key from a lagging replica of an external
        // keystore. Both wrapped keystores implement it as `get`, which already guards against
        // that.
        self.get(name)
    }
}

impl<R: Replica> VersionedStore for MigratableKeyStore<R> {
    fn has_versions(&self) -> bool {
        true
    }

    fn may_have_unseen_deletion<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, bool> {
        self.store(self.location()).may_have_unseen_deletion(name)
    }

    fn deletion_count(&self) -> u64 {
        self.coordinated.deletion_count()
    }

    fn get_all<'a>(&'a self, name: KeyName<'a>, wanted: u32) -> StoreFuture<'a, StoredKey> {
        // Treat a missing version like a missing key: a lagging node may still read the former
        // keystore, which lacks later versions.
        let lacks_version = move |key: &StoredKey| !key.has_version(wanted);
        Box::pin(self.read(move |store| store.get_all(name, wanted), lacks_version))
    }

    fn get_without_quorum(&self, name: KeyName<'_>) -> Option<Result<UnconfirmedKey, StoreError>> {
        self.store(self.location()).get_without_quorum(name)
    }

    fn check_complete(&self) -> Result<(), StoreError> {
        self.store(self.location()).check_complete()
    }

    fn retention_hours(&self) -> u32 {
        self.store(self.location()).retention_hours()
    }

    fn list_deleted<'a>(
        &'a self,
        prefix: &'a str,
        start: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, DeletedPage> {
        Box::pin(self.read(
            move |store| store.list_deleted(prefix, start, limit),
            always_confirm,
        ))
    }

    fn find_alias<'a>(
        &'a self,
        alias: &'a str,
        freshness: Freshness,
    ) -> StoreFuture<'a, Option<AliasTarget>> {
        // A node that decrypts without a quorum bypasses `read`, whose read barrier would fail.
        if self.replica.state_without_quorum().is_some() {
            return self.store(self.location()).find_alias(alias, freshness);
        }

        Box::pin(self.read(
            move |store| store.find_alias(alias, freshness),
            // If the caller wants a confirmed result, check any result like a missing key.
            move |_| freshness == Freshness::Confirmed,
        ))
    }

    fn list_aliases<'a>(
        &'a self,
        start: &'a str,
        limit: usize,
    ) -> StoreFuture<'a, Vec<(String, AliasTarget)>> {
        Box::pin(self.read(
            move |store| store.list_aliases(start, limit),
            always_confirm,
        ))
    }
}

impl<R: Replica> MigratableKeyStore<R> {
    /// Returns the cluster's own keystore, or an error if the keys are stored elsewhere. If the
    /// keys move after this call, the state machine rejects the caller's change.
    async fn records(&self) -> Result<&RaftKeyStore<R>, StoreError> {
        match self.location() {
            KeyLocation::InCluster => Ok(&self.records),
            // The keys may have moved into the cluster without this node knowing yet.
            KeyLocation::Elsewhere => {
                self.replica.read_barrier().await.map_err(unavailable)?;
                match self.location() {
                    KeyLocation::Elsewhere => Err(versions_unsupported(CLUSTER_STORE)),
                    // The location has changed. This error is temporary, so the client retries.
                    KeyLocation::InCluster | KeyLocation::Migrating(_) => {
                        Err(cluster_unavailable(KeyLocationMismatch::Moved))
                    }
                }
            }
            KeyLocation::Migrating(_) => Err(cluster_unavailable(
                "keys cannot be rotated or disabled while they are being migrated",
            )),
        }
    }
}
