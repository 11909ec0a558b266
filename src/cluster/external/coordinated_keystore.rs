//! Coordinates writes to an external keystore. The keystore holds the keys, and the cluster decides
//! which node may change each one.
//!
//! A node claims (locks) a key name before changing the key, see [`crate::external::claims`]. Two
//! nodes can therefore never write different keys under one name, even if the keystore's `create`
//! is not atomic:
//!
//! * A creation is acknowledged, or rejected as a duplicate, only once the key is in the keystore.
//!   The keystore is thus authoritative for reads, which need no quorum.
//! * An interrupted creation is finished with the encrypted value stored in its claim. All nodes
//!   that finish it write the same value.
//! * An interrupted deletion is not finished by other nodes. They release its claim when the
//!   keystore responds.
//! * All nodes drop a key from their caches when a claim on its name is released.

mod copies;
mod deletions;
mod removed_keys;
mod spellings;
mod takeover;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use keswick_base::clock::Timestamp;
use keswick_base::effects::untracked;
use keswick_base::limits::{DELETION_POLL_INTERVAL, KEY_COPY_CONCURRENCY, LIVE_COPY_TIMEOUT};
use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_base::tasks::task;
use keswick_http_client::CircuitView;
use keswick_keystore::command::{Change, ChangeOutcome, Deleted, KeyCommand};
use keswick_keystore::fs::AsyncDirectory;
use keswick_keystore::migration::conflict::is_refusal;
use keswick_keystore::remote::WasDeleted;
use keswick_keystore::versions::{DeletedPage, StoredKey};
use keswick_keystore::{
    Extension, Freshness, KeyStore, KeystoreGuarantees, Page, StoreDescription, StoreError,
    StoreFuture, VersionedStore,
};
use keswick_raft::{ClusterError, ProposeError, RaftHandle};
use keswick_state_machine::{
    AliasTarget, ClaimRecord, KeyLocation, PendingKeyChange, Rejection, Sealed, State,
};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use self::deletions::{Deletions, track_deletions};
use crate::error::{KeyLocationMismatch, cluster_unavailable, failed, propose_error, unavailable};
use crate::external::claims::{Claims, HeldClaim, timeout_error};
use crate::external::pending_claims::finish_abandoned_claims;
use crate::external::shared_keystore::SharedKeyStore;
use crate::keys::keystore::RaftKeyStore;
use crate::migration::MigrationProgress;
use crate::migration::copier::copy_keys;
use crate::migration::keystore_selector::{ActiveKeyStores, KeyStoreSelector};
use crate::migration::pair::{KeyCreationOutcome, MigrationPair, MigrationSide};
use crate::migration::roll_back::roll_back_on_request;
use crate::replica::Replica;
use crate::root_key::seals::RecordSealer;

/// How long a request waits for the claim (lock) on a key name. This leaves time to take over
/// another node's claim and finish its operation. This plus `CLAIM_LEASE` must fit into
/// `STORE_CALL_TIMEOUT`.
const CLAIM_WAIT_MAX: Duration = Duration::from_secs(10);

/// How long a create waits for a deletion that this node has not seen. Such a deletion may take
/// weeks, and an edge server waits only 5 s for the response.
const FOREIGN_DELETION_WAIT_MAX: Duration = Duration::from_secs(3);

/// Timeout for releasing a key name lock after a completed change. After a timeout, another node
/// releases the lock.
const CLAIM_RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// Record type label used when encrypting the key value stored in a claim (key name lock).
pub(crate) const CLAIM_KIND: &str = "claim";

/// Maximum number of attempts to lock a name for a new key. An attempt fails if the root key is
/// rotated after the key value was encrypted.
const SEAL_ATTEMPTS_MAX: usize = 3;

/// An external keystore whose changes are serialized by the cluster.
pub struct CoordinatedKeyStore<R: Replica = RaftHandle> {
    store: Arc<dyn KeyStore>,
    /// The `store` field as its concrete type. `None` if key migration is not configured.
    placed: Option<Arc<KeyStoreSelector<R>>>,
    shared: Option<Arc<SharedKeyStore>>,
    /// The removed keys that the cluster has kept from the time when it stored the keys itself.
    removed: RaftKeyStore<R>,
    claims: Arc<Claims<R>>,
    deletions: Arc<Deletions>,
    seals: Arc<RecordSealer>,
    /// Limits how many keys are copied on read at the same time during a migration.
    copies: Semaphore,
    is_closed: AtomicBool,
}

impl<R: Replica + Clone> CoordinatedKeyStore<R> {
    /// Opens the keystore like [`Self::open`], with support for migrating keys between `store` and
    /// the cluster.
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
        let placed = Arc::new(KeyStoreSelector::new(records.clone(), store));
        let store = Arc::clone(&placed) as Arc<dyn KeyStore>;
        let fronted = Self::start(records, store, Some(placed), shared, runtime);

        drop(task::spawn_on(
            runtime,
            roll_back_on_request(Arc::downgrade(&fronted), Arc::clone(&progress)),
        ));
        drop(task::spawn_on(
            runtime,
            copy_keys(Arc::downgrade(&fronted), progress),
        ));
        fronted
    }

    /// Opens the external keystore `store`, with writes coordinated by the cluster of `records`.
    ///
    /// A background task on `runtime` finishes changes that nodes have abandoned. It runs until the
    /// keystore is closed or dropped.
    pub fn open(records: RaftKeyStore<R>, store: Arc<dyn KeyStore>, runtime: &Handle) -> Arc<Self> {
        Self::start(records, store, None, None, runtime)
    }

    fn start(
        records: RaftKeyStore<R>,
        store: Arc<dyn KeyStore>,
        placed: Option<Arc<KeyStoreSelector<R>>>,
        shared: Option<Arc<SharedKeyStore>>,
        runtime: &Handle,
    ) -> Arc<Self> {
        let claims = Arc::new(Claims::new(records.raft.clone()));
        let deletions = Arc::new(claims.replica().with_state(Deletions::starting_after));
        let fronted = Arc::new(Self {
            store,
            placed,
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
            finish_abandoned_claims(Arc::downgrade(&fronted)),
        ));
        let followed = track_deletions(claims, deletions, Arc::downgrade(&fronted));
        drop(task::spawn_on(runtime, followed));

        fronted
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

        let place = |state: &State| state.cluster_id().map(|_| state.key_location());
        match self.claims.replica().with_state(place) {
            Some(KeyLocation::Elsewhere) => Ok(()),
            Some(KeyLocation::Migrating(_)) if self.placed.is_some() => Ok(()),
            Some(KeyLocation::Migrating(_)) => {
                Err(cluster_unavailable(KeyLocationMismatch::Migrating))
            }
            Some(KeyLocation::InCluster) => {
                Err(cluster_unavailable(KeyLocationMismatch::InCluster))
            }
            None => Err(unavailable(ClusterError::NotMember)),
        }
    }

    /// Returns the keystore in use, or both keystores during a migration. The result can't change
    /// while a key name is locked.
    fn active_keystores(&self) -> Result<ActiveKeyStores<'_, R>, StoreError> {
        match &self.placed {
            Some(placed) => placed.active_keystores(),
            None => Ok(ActiveKeyStores::One(MigrationSide::External(&*self.store))),
        }
    }

    /// Returns the keystores to use while holding a key name lock.
    ///
    /// Fails with a timeout if the keys have moved since the lock was taken. In that case, other
    /// nodes have already finished the change and released the lock.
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

    /// Reads a key from the keystore.
    ///
    /// A keystore replica may still return a deleted key. The read therefore goes to the primary if
    /// the key may have been deleted recently, or if the caller needs a definitive result
    /// (`is_settling`).
    async fn read(&self, name: KeyName<'_>, is_settling: bool) -> Result<SecretBytes, StoreError> {
        let find = |state: &State| self.deletions.was_deleted(state, name.as_str());
        let was_deleted = self.claims.replica().with_state(find);
        if was_deleted == WasDeleted::Yes {
            return self.store.get_newest(name).await;
        }

        let found = self.store.get(name).await?;
        if was_deleted == WasDeleted::No && !is_settling {
            return Ok(found);
        }

        match self.store.get_newest(name).await {
            // Use the replica's result, so that keys that were not deleted stay usable while the
            // primary is down.
            Err(StoreError::Unavailable { .. } | StoreError::Unreachable { .. }) => Ok(found),
            answer => answer,
        }
    }

    /// Returns the wrapper that verifies that all nodes use the same external keystore. Returns
    /// `None` if key migration is not configured.
    pub(crate) fn shared_keystore(&self) -> Option<&SharedKeyStore> {
        self.shared.as_deref()
    }

    async fn create_claimed(
        &self,
        name: KeyName<'_>,
        value: SecretBytes,
    ) -> Result<(), StoreError> {
        self.check_key_location()?;

        let deadline = Instant::now() + CLAIM_WAIT_MAX;
        let find = |state: &State| self.deletions.was_deleted(state, name.as_str());
        let deletion_deadline = match self.claims.replica().with_state(find) {
            WasDeleted::Yes => deadline,
            _ => Instant::now() + FOREIGN_DELETION_WAIT_MAX,
        };

        loop {
            // Read first, to avoid locking the name if the key exists or the keystore is
            // unreachable.
            match self.read(name, true).await {
                Err(StoreError::NotFound) => {}
                Ok(_) => return Err(StoreError::Exists),
                // The keystore is still deleting an earlier key with this name. Wait before locking
                // the name, or the lock would expire too soon.
                Err(StoreError::Deleted {
                    frees_itself: true, ..
                }) if Instant::now() < deletion_deadline => {
                    tokio::time::sleep(DELETION_POLL_INTERVAL).await;
                    continue;
                }
                Err(error) => return Err(error),
            }

            self.wait_until_other_spellings_unclaimed(name, deadline)
                .await?;
            let claim = with_deadline(deadline, self.claim_creation(name, &value)).await?;
            if let Some(claim) = self
                .extend_claim_to_all_spellings(name, claim, deadline)
                .await?
            {
                return self.create_as_holder(&claim, name, &value).await;
            }

            // Another request is creating or deleting the key. Wait for it and try again.
            self.wait_until_unclaimed(name, deadline).await?;
            if Instant::now() >= deadline {
                return Err(timeout_error());
            }
        }
    }

    async fn create_as_holder(
        &self,
        claim: &HeldClaim,
        name: KeyName<'_>,
        value: &SecretBytes,
    ) -> Result<(), StoreError> {
        let written = match self.write(claim, name, value).await {
            Ok(written) => written,
            Err(error) => {
                // Release the lock only if the keystore definitely rejected the write. After any
                // other error, the write may still succeed.
                if is_refusal(&error) {
                    self.release_best_effort(claim).await;
                }
                return Err(error);
            }
        };

        self.release_best_effort(claim).await;
        match written {
            KeyCreationOutcome::Value => Ok(()),
            KeyCreationOutcome::Other => Err(StoreError::Exists),
        }
    }

    async fn claim_creation(
        &self,
        name: KeyName<'_>,
        value: &SecretBytes,
    ) -> Result<Option<HeldClaim>, StoreError> {
        for _ in 0..SEAL_ATTEMPTS_MAX {
            let sealed = self.claims.replica().with_state(|state| {
                self.seals
                    .seal(state, CLAIM_KIND, name.as_str(), value.expose())
            });
            let change = PendingKeyChange::Create(Sealed::from(sealed.map_err(failed)?));

            match self
                .claims
                .try_claim(name.as_str(), claim_record(change))
                .await
            {
                // Retry, because the root key was rotated before the proposal was applied.
                Err(ProposeError::Rejected(Rejection::WrongEpoch)) => {}
                made => return made.map_err(claim_error),
            }
        }

        Err(unavailable(ClusterError::TimedOut))
    }

    /// Stores the key, unless one with this name already exists.
    async fn write(
        &self,
        claim: &HeldClaim,
        name: KeyName<'_>,
        value: &SecretBytes,
    ) -> Result<KeyCreationOutcome, StoreError> {
        match self.active_keystores_for_holder(claim)? {
            ActiveKeyStores::One(side) => side.write(claim, name, value).await,
            ActiveKeyStores::Both { pair, .. } => pair.create(claim, name, value).await,
        }
    }

    /// Checks that the keystore responds before a deletion of `name` begins or is given up. Both
    /// end with all nodes dropping the key from their caches, which have the only usable copies
    /// during an outage.
    async fn check_reachable(&self, name: KeyName<'_>) -> Result<(), StoreError> {
        // Read the source of a migration directly, because other reads fall back to the target.
        let pair = self.migration_pair()?;
        let store = pair.map_or(&*self.store, |pair| pair.from.store());

        match store.get(name).await {
            Err(error @ (StoreError::Unreachable { .. } | StoreError::Unavailable { .. })) => {
                Err(error)
            }
            _ => Ok(()),
        }
    }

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

    async fn load(&self, name: KeyName<'_>) -> Result<SecretBytes, StoreError> {
        self.check_key_location()?;

        let answer = match self.read(name, false).await {
            // `NotFound` would be correct, because the creation is not acknowledged yet. But the
            // key is about to exist, so wait for it.
            Err(
                StoreError::NotFound
                | StoreError::Deleted {
                    frees_itself: true, ..
                },
            ) if self.is_being_created(name) => {
                self.wait_until_unclaimed(name, Instant::now() + CLAIM_WAIT_MAX)
                    .await?;
                self.read(name, false).await
            }
            answer => answer,
        };

        if answer.is_ok() {
            self.copy_unlisted(name).await;
        }

        // Check again: the keys may have moved during the read, and the result stays cached for a
        // long time.
        self.check_key_location()?;
        answer
    }

    /// Copies a key that was just read to the migration target. The source's listing may omit the
    /// key for hours.
    ///
    /// If the copy fails, the next read tries again. Other nodes release any leftover lock.
    async fn copy_unlisted(&self, name: KeyName<'_>) {
        let Ok(Some(pair)) = self.migration_pair() else {
            return;
        };

        // A case-insensitive source lists only one spelling of each name, but clients may use
        // others.
        let has_spellings = pair.from.store().properties().ignores_case
            && !pair.to.store().properties().ignores_case;
        if pair.from.store().properties().listing_lag.is_zero() && !has_spellings {
            return;
        }

        // Skip the copy if too many are in flight. The leader copies the key once it is listed, or
        // the next read does.
        let Ok(_turn) = self.copies.try_acquire() else {
            return;
        };

        let copied = async {
            let found = pair.to.store().get(name).await;
            if let Err(StoreError::NotFound | StoreError::Deleted { .. }) = found {
                drop(self.copy(name).await);
            }
        };
        drop(tokio::time::timeout(LIVE_COPY_TIMEOUT, copied).await);
    }

    fn is_being_created(&self, name: KeyName<'_>) -> bool {
        self.claims
            .find(name.as_str())
            .is_some_and(|found| found.sealed().is_some())
    }

    async fn delete_claimed(&self, name: KeyName<'_>) -> Result<ChangeOutcome, StoreError> {
        self.check_key_location()?;
        let deadline = Instant::now() + CLAIM_WAIT_MAX;
        self.check_reachable(name).await?;

        loop {
            self.wait_until_other_spellings_unclaimed(name, deadline)
                .await?;
            // The claim alone deletes nothing, because no other node finishes a deletion.
            let claim = untracked(self.claim(name, PendingKeyChange::Delete));
            let claim = with_deadline(deadline, claim).await?;
            if let Some(claim) = self
                .extend_claim_to_all_spellings(name, claim, deadline)
                .await?
            {
                let deleted = self.delete_as_holder(&claim, name, deadline).await;
                if deleted.is_ok() {
                    self.delete_other_copies(name).await;
                }
                return deleted;
            }

            self.wait_until_unclaimed(name, deadline).await?;
            if Instant::now() >= deadline {
                return Err(timeout_error());
            }
        }
    }

    async fn delete_as_holder(
        &self,
        claim: &HeldClaim,
        name: KeyName<'_>,
        deadline: Instant,
    ) -> Result<ChangeOutcome, StoreError> {
        let deleted = match self.active_keystores_for_holder(claim)? {
            ActiveKeyStores::One(side) => side.delete(claim, name).await,
            ActiveKeyStores::Both { pair, .. } => pair.delete(claim, name).await,
        };

        match deleted {
            Ok(_) | Err(StoreError::NotFound) => {
                // Wait until the lock is released, because only then do other nodes drop the key
                // from their caches.
                let deadline = deadline.max(Instant::now() + CLAIM_RELEASE_TIMEOUT);
                if !with_deadline(deadline, self.claims.release(claim)).await? {
                    self.wait_until_unclaimed(name, deadline).await?;
                }
            }
            Err(ref error) if is_refusal(error) => self.release_best_effort(claim).await,
            // Keep the lock, because the keystore may still carry out the deletion.
            Err(_) => {}
        }

        deleted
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
        match &command.change {
            Change::Restore(Deleted::Key(id), how) => {
                return Box::pin(self.restore(command.name(), *id, how));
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
        // Only requests read from this keystore, and `get` reads the newest value where they need
        // it.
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
            // A node claims a name before it deletes the key, so the state then has the claim or
            // its release.
            replica.read_barrier().await.map_err(unavailable)?;

            let is_claimed = |state: &State| {
                state
                    .claims()
                    .any(|(claimed, _)| claimed.eq_ignore_ascii_case(name.as_str()))
            };
            Ok(replica.with_state(is_claimed) || !replica.until_key_cache_is_current().await)
        })
    }

    fn get_all<'a>(&'a self, name: KeyName<'a>, _wanted: u32) -> StoreFuture<'a, StoredKey> {
        Box::pin(async move { self.get(name).await.map(StoredKey::from) })
    }

    fn retention_hours(&self) -> u32 {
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
