//! Coordinates writes to an external keystore. The keystore holds the keys, and the cluster decides
//! which node may change each one.
//!
//! A node claims a key name before changing the key, see [`crate::external::claims`]. Two nodes can
//! therefore never write different keys under one name, even if the keystore's `create` is not
//! atomic:
//!
//! * A creation is acknowledged, or rejected as a duplicate, only once the key is in the keystore.
//!   The keystore is thus authoritative for reads, which need no quorum.
//! * An interrupted creation is finished with the encrypted value stored in its
//!   [claim](keswick_state_machine::ClaimRecord). All nodes that finish it write the same value.
//! * An interrupted deletion is not finished by other nodes. They release its claim when the
//!   keystore responds.
//! * All nodes drop a key from their caches when a claim on its name is released.
//!
//! During a migration, both the external keystore and the cluster's own storage are in use until
//! the [cut-over](keswick_state_machine::Migration).

mod copies;
mod create;
mod delete;
mod deletions;
mod read;
mod removed_keys;
mod spellings;
mod takeover;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use keswick_base::clock::Timestamp;
use keswick_base::limits::KEY_COPY_CONCURRENCY;
use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_base::tasks::task;
use keswick_http_client::CircuitView;
use keswick_keystore::command::{Change, ChangeOutcome, Deleted, KeyCommand};
use keswick_keystore::fs::AsyncDirectory;
use keswick_keystore::versions::{DeletedPage, StoredKey};
use keswick_keystore::{
    Extension, Freshness, KeyStore, KeystoreGuarantees, Page, StoreDescription, StoreError,
    StoreFuture, VersionedStore,
};
use keswick_raft::{ClusterError, ProposeError, RaftHandle};
use keswick_state_machine::{
    AliasTarget, ClaimRecord, KeyLocation, PendingKeyChange, Rejection, State,
};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use self::deletions::{Deletions, track_deletions};
use crate::error::{
    KeyLocationMismatch, cluster_unavailable, propose_error, timeout_error, unavailable,
};
use crate::external::claims::{Claims, HeldClaim};
use crate::external::keystore_selector::{ActiveKeyStores, KeyStoreSelector};
use crate::external::migration_pair::{MigrationPair, MigrationSide};
use crate::external::pending_claims::finish_abandoned_claims;
use crate::external::shared_keystore::SharedKeyStore;
use crate::keys::keystore::RaftKeyStore;
use crate::replica::Replica;
use crate::root_key::seals::RecordSealer;

/// How long a request waits for the claim on a key name. This leaves time to take over another
/// node's claim and finish its operation. The sum of this time and `CLAIM_LEASE` must fit into
/// `STORE_CALL_TIMEOUT`.
const CLAIM_WAIT_MAX: Duration = Duration::from_secs(10);

/// Timeout for releasing a key name lock after a completed change. After a timeout, another node
/// releases the lock.
const CLAIM_RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// An external keystore whose changes are serialized by the cluster.
pub struct CoordinatedKeyStore<R: Replica = RaftHandle> {
    /// The external keystore or, if key migration is configured, the selector that forwards reads
    /// to the keystore that has the keys.
    store: Arc<dyn KeyStore>,
    /// The `store` field as its concrete type. `None` if key migration is not configured.
    selector: Option<Arc<KeyStoreSelector<R>>>,
    /// Verifies before a cut-over that all nodes use the same external keystore. `None` if key
    /// migration is not configured.
    shared: Option<Arc<SharedKeyStore>>,
    /// Access to the removed keys, which can still be restored: those deleted before or during the
    /// migration to the external keystore, and the cluster's own copies from the cut-over.
    removed: RaftKeyStore<R>,
    claims: Arc<Claims<R>>,
    /// Tracks which keys were deleted recently. Those must be read from the keystore's primary
    /// server, because a replica may still have them.
    deletions: Arc<Deletions>,
    /// Encrypts the key value in the claim of a creation with the root key.
    seals: Arc<RecordSealer>,
    /// During a migration, reading a key also copies it if the target keystore lacks it. This
    /// semaphore limits how many such copies run at the same time.
    copies: Semaphore,
    is_closed: AtomicBool,
}

impl<R: Replica + Clone> CoordinatedKeyStore<R> {
    /// Opens the external keystore `store`, with writes coordinated by the cluster of `records`.
    ///
    /// A background task on `runtime` finishes changes that nodes have abandoned. It runs until the
    /// keystore is closed or dropped.
    pub fn open(records: RaftKeyStore<R>, store: Arc<dyn KeyStore>, runtime: &Handle) -> Arc<Self> {
        Self::start(records, store, None, None, runtime)
    }

    /// Creates the keystore, and spawns the background tasks that it needs even without a
    /// migration.
    pub(crate) fn start(
        records: RaftKeyStore<R>,
        store: Arc<dyn KeyStore>,
        selector: Option<Arc<KeyStoreSelector<R>>>,
        shared: Option<Arc<SharedKeyStore>>,
        runtime: &Handle,
    ) -> Arc<Self> {
        let claims = Arc::new(Claims::new(records.raft.clone()));
        // Track the deletions that come after the current state.
        let deletions = Arc::new(claims.replica().with_state(Deletions::starting_after));
        let coordinated = Arc::new(Self {
            store,
            selector,
            shared,
            claims: Arc::clone(&claims),
            deletions: Arc::clone(&deletions),
            seals: Arc::clone(&records.seals),
            removed: records.for_removed_keys(),
            copies: Semaphore::new(KEY_COPY_CONCURRENCY),
            is_closed: AtomicBool::new(false),
        });

        drop(task::spawn_on(
            runtime,
            finish_abandoned_claims(Arc::downgrade(&coordinated)),
        ));
        drop(task::spawn_on(
            runtime,
            track_deletions(claims, deletions, Arc::downgrade(&coordinated)),
        ));

        coordinated
    }
}

impl<R: Replica> CoordinatedKeyStore<R> {
    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    pub(crate) fn claims(&self) -> &Claims<R> {
        &self.claims
    }

    /// Checks that the cluster is known to use the external keystore.
    ///
    /// Also fails if this node was removed or rejects its leader: such a node receives no changes,
    /// and the leader may use another keystore by now.
    fn check_key_location(&self) -> Result<(), StoreError> {
        if self.claims.replica().is_removed() {
            return Err(unavailable(ClusterError::NotMember));
        }
        self.claims.replica().check_leader().map_err(unavailable)?;

        let location = |state: &State| state.cluster_id().map(|_| state.key_location());
        match self.claims.replica().with_state(location) {
            Some(KeyLocation::Elsewhere) => Ok(()),
            Some(KeyLocation::Migrating(_)) if self.selector.is_some() => Ok(()),
            Some(KeyLocation::Migrating(_)) => {
                Err(cluster_unavailable(KeyLocationMismatch::Migrating))
            }
            Some(KeyLocation::InCluster) => {
                Err(cluster_unavailable(KeyLocationMismatch::InCluster))
            }
            // The state has no cluster ID, so this node has not joined a cluster yet.
            None => Err(unavailable(ClusterError::NotMember)),
        }
    }

    /// Returns the keystore in use, or both keystores during a migration. The keys can't move to
    /// another keystore while any key name is locked.
    ///
    /// Fails if a migration has moved the keys into the cluster since the request began.
    fn active_keystores(&self) -> Result<ActiveKeyStores<'_, R>, StoreError> {
        match &self.selector {
            Some(selector) => selector.active_keystores(),
            None => Ok(ActiveKeyStores::One(MigrationSide::External(&*self.store))),
        }
    }

    /// Returns the keystores to use while holding a key name lock.
    ///
    /// Fails with a timeout if the keys have moved into the cluster. That can only happen after the
    /// caller's lock has expired, and another node has taken it over and released it. The unused
    /// `_holder` only proves that the caller has taken a lock.
    fn active_keystores_for_holder(
        &self,
        _holder: &HeldClaim,
    ) -> Result<ActiveKeyStores<'_, R>, StoreError> {
        self.active_keystores().map_err(|_moved| timeout_error())
    }

    /// Returns the source and target keystores, or `None` if no migration is in progress.
    pub(crate) fn migration_pair(&self) -> Result<Option<MigrationPair<'_, R>>, StoreError> {
        self.active_keystores().map(ActiveKeyStores::pair)
    }

    /// Returns the wrapper that verifies that all nodes use the same external keystore. Returns
    /// `None` if key migration is not configured.
    pub(crate) fn shared_keystore(&self) -> Option<&SharedKeyStore> {
        self.shared.as_deref()
    }

    /// Tries to lock a key name for `change`. Returns `None` if another request holds the lock.
    async fn claim(
        &self,
        name: KeyName<'_>,
        change: PendingKeyChange,
    ) -> Result<Option<HeldClaim>, StoreError> {
        self.claims
            .try_claim(name.as_str(), claim_record(change))
            .await
            .map_err(claim_error)
    }

    /// Releases a key name lock after a completed change. If this fails, another node releases the
    /// lock later.
    async fn release_best_effort(&self, claim: &HeldClaim) {
        let release = self.claims.release(claim);
        let problem = match tokio::time::timeout(CLAIM_RELEASE_TIMEOUT, release).await {
            Ok(Ok(_)) => return,
            Ok(Err(error)) => error,
            Err(_elapsed) => unavailable(ClusterError::TimedOut),
        };
        tracing::debug!(%problem, "failed to release a key claim; another node will release it");
    }
}

/// Runs a keystore operation with a deadline. The operation must be cancel-safe, because other
/// nodes resume it after a timeout.
async fn with_deadline<T>(
    deadline: Instant,
    call: impl Future<Output = Result<T, StoreError>>,
) -> Result<T, StoreError> {
    tokio::time::timeout_at(deadline, call)
        .await
        .unwrap_or_else(|_elapsed| Err(timeout_error()))
}

/// Builds the record to propose for a new claim. Both IDs are placeholders, which the state machine
/// replaces with the request ID of the proposal.
fn claim_record(change: PendingKeyChange) -> ClaimRecord {
    ClaimRecord {
        request_id: 0,
        holder: 0,
        change,
        created_at: Timestamp::now(),
    }
}

fn claim_error(error: ProposeError) -> StoreError {
    match error {
        // The lock was granted, but another node released it before this node learned of the grant.
        ProposeError::Rejected(Rejection::Changed) => timeout_error(),
        error => propose_error(error),
    }
}

impl<R: Replica> KeyStore for CoordinatedKeyStore<R> {
    fn describe(&self) -> StoreDescription {
        self.store.describe()
    }

    fn properties(&self) -> KeystoreGuarantees {
        KeystoreGuarantees {
            // Claims make creations atomic, even if those of the external keystore are not.
            has_atomic_create: true,
            ..self.store.properties()
        }
    }

    fn status(&self) -> StoreFuture<'_, Duration> {
        Box::pin(async {
            self.check_key_location()?;
            self.store.status().await
        })
    }

    fn circuit(&self) -> Option<CircuitView> {
        self.store.circuit()
    }

    fn change<'a>(&'a self, command: &'a KeyCommand) -> StoreFuture<'a, ChangeOutcome> {
        // Removed keys are in the cluster, so restoring and purging them needs its own code. Of all
        // other changes, an external keystore supports only creation and deletion.
        match &command.change {
            Change::Restore(Deleted::Key(id), mode) => {
                return Box::pin(self.restore(command.name(), *id, mode));
            }
            Change::Purge(Deleted::Key(_), _) => {
                return Box::pin(async { self.removed_keys().await?.change(command).await });
            }
            _ => {}
        }

        let create = |name, value| self.create_claimed(name, value);
        command.create_or_delete(self, create, |name| self.delete_claimed(name))
    }

    fn get<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        Box::pin(self.load(name))
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        start: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, Page> {
        Box::pin(async move {
            self.check_key_location()?;
            self.store.list(prefix, start, limit).await
        })
    }

    fn sample(&self, limit: usize) -> StoreFuture<'_, Vec<String>> {
        Box::pin(async move {
            self.check_key_location()?;
            self.store.sample(limit).await
        })
    }

    fn close(&self) -> StoreFuture<'_, ()> {
        self.is_closed.store(true, Ordering::Release);
        self.store.close()
    }

    fn extension(&self) -> Extension<'_> {
        Extension::Versioned(self)
    }

    fn files(&self) -> Option<&AsyncDirectory> {
        // The nodes of a cluster learn of deletions from each other, and need not watch the files.
        None
    }

    fn get_newest<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        // `get_newest` must not return a deleted key that a replica of the external keystore still
        // has. `get` already guards against that: it queries the primary server for every key that
        // may have been deleted recently.
        self.get(name)
    }
}

impl<R: Replica> VersionedStore for CoordinatedKeyStore<R> {
    fn has_versions(&self) -> bool {
        false
    }

    fn may_have_unseen_deletion<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, bool> {
        Box::pin(async move {
            let replica = self.claims.replica();
            // Catch up with the leader. A node claims a name before it deletes the key, so this
            // node then sees either that claim or its release.
            replica.read_barrier().await.map_err(unavailable)?;

            let is_claimed = |state: &State| {
                state
                    .claims()
                    .any(|(claimed_name, _)| claimed_name.eq_ignore_ascii_case(name.as_str()))
            };
            if replica.with_state(is_claimed) {
                // A deletion may be in progress.
                return Ok(true);
            }

            // Any deletion has ended, but a cache that lags behind the state may still have the
            // key.
            let is_cache_current = replica.until_key_cache_is_current().await;
            Ok(!is_cache_current)
        })
    }

    fn deletion_count(&self) -> u64 {
        self.claims.replica().with_state(State::delete_epoch)
    }

    fn get_all<'a>(&'a self, name: KeyName<'a>, _wanted: u32) -> StoreFuture<'a, StoredKey> {
        Box::pin(async move { self.get(name).await.map(StoredKey::from) })
    }

    fn retention_hours(&self) -> u32 {
        // An external keystore deletes keys for good. Only during a migration out of the cluster
        // does the cluster keep a deleted key. At all other times, this is 0.
        self.removed.retention_hours_during_migration()
    }

    fn list_deleted<'a>(
        &'a self,
        prefix: &'a str,
        start: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, DeletedPage> {
        Box::pin(async move {
            self.removed_keys()
                .await?
                .list_deleted(prefix, start, limit)
                .await
        })
    }

    fn find_alias<'a>(
        &'a self,
        _alias: &'a str,
        _freshness: Freshness,
    ) -> StoreFuture<'a, Option<AliasTarget>> {
        // An external keystore has no aliases.
        Box::pin(async { Ok(None) })
    }

    fn list_aliases<'a>(
        &'a self,
        _start: &'a str,
        _limit: usize,
    ) -> StoreFuture<'a, Vec<(String, AliasTarget)>> {
        Box::pin(async { Ok(Vec::new()) })
    }
}

#[cfg(test)]
mod tests;
