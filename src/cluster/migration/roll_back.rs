//! Undoes a migration of keys from an external keystore into the cluster.
//!
//! The roll-back deletes the cluster's copies of the keys, so it first looks each one up in the
//! external keystore. A missing key may have been lost in a restore, and must then be written back.
//! But another server may also have deleted it on purpose, or the configuration may now name
//! another keystore. Only the operator knows that, and decides with [`RollBackOptions`].
//!
//! This can outlast the request timeout, so it runs in the background on the node that received the
//! request. The request waits for the result as long as it can.
//!
//! In this file, "the keystore" is the external keystore, which is the source of the migration.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use futures_util::{StreamExt as _, stream};
use keswick_base::limits::{CLAIMS_INTERVAL, KEY_COPY_CONCURRENCY, STORE_CALL_TIMEOUT};
use keswick_base::name::KeyName;
use keswick_keystore::StoreError;
use keswick_keystore::comparison::whole_listing;
use keswick_keystore::migration::conflict::Conflict;
use keswick_keystore::migration::describe_store;
use keswick_keystore::migration::rounds::may_be_key_specific;
use keswick_keystore::quota::QuotaWaiter;
use keswick_raft::request_id;
use keswick_state_machine::{KeyLocation, Op, RequestId, State};
use keswick_wire::cluster::TruncatedKeyList;
use keswick_wire::migration::MigrationReport;
use tokio::sync::watch;
use tokio::time::timeout;

use super::cut_over::join_truncated;
use super::progress::MigrationProgress;
use super::removed_copies::{KEYS_PER_REMOVAL_MAX, remove_copies};
use crate::error::{cluster_unavailable, propose_error};
use crate::external::coordinated_keystore::CoordinatedKeyStore;
use crate::external::migration_pair::{MigrationPair, WriteBack, WriteBackFinding};
use crate::replica::Replica;

/// What a roll-back does with keys that the keystore lacks. By default, it is refused.
#[derive(Clone, Copy, Debug, Default)]
pub struct RollBackOptions {
    /// Whether to write these keys to the keystore.
    pub write_back: bool,
    /// Whether to remove the keys that are not written back. They can be restored for a while.
    pub force: bool,
}

/// Reason why a roll-back was refused. The migration continues, and the cluster has all its keys.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RollBackError {
    /// The keystore lacks keys, and the operator has not said what to do with them.
    #[error(
        "only the cluster has these keys: {}; they are not in {keystore}. If they belong there, as \
         after a restore of that keystore, add --write-back. If they came from another keystore or \
         were deleted on purpose, add --force, which writes nothing and keeps them restorable for \
         30 days",
        join_truncated(.names)
    )]
    Missing {
        /// Kind and location of the keystore.
        keystore: String,
        /// Names of the keys.
        names: Vec<String>,
    },
    /// The cluster and the keystore have different keys with these names.
    #[error(
        "the roll-back would destroy the cluster's keys with these names, because the keystore has \
         other keys with them: {}; to keep both, copy the keystore's keys to another place with \
         'kes migrate', remove them with the keystore's own tools, and roll back again. To give up \
         the cluster's keys, use --force",
        join_truncated(.0)
    )]
    Differs(Vec<String>),
    /// The keystore has deleted these keys, but still reserves their names.
    #[error(
        "the roll-back would destroy the last usable copy of these keys, which are deleted in the \
         keystore: {}; undelete them there, or free their names so that the cluster can write them \
         back, and roll back again. To give up these keys, use --force",
        join_truncated(.0)
    )]
    Deleted(Vec<String>),
    /// The keystore or the cluster has failed.
    #[error(
        "failed to verify that the keystore has all keys of the cluster: {0}; roll back again when \
         the keystore works. If it is lost, the cluster has the last copies: keep them with 'kes \
         cluster migrate cut-over --force', or see operate/migration.md. 'roll-back --force' would \
         remove them"
    )]
    NotVerified(String),
}

/// State of the roll-back that an operator has requested on this node.
#[derive(Default)]
pub(super) struct RollBackRequests(watch::Sender<RollBackState>);

#[derive(Default)]
enum RollBackState {
    #[default]
    None,
    Requested {
        migration: RequestId,
        options: RollBackOptions,
    },
    /// Holds the migration ID and the result.
    Finished(RequestId, Result<MigrationReport, RollBackError>),
}

impl RollBackRequests {
    /// Asks this node to roll back. A roll-back that is already running continues.
    pub(super) fn request(&self, migration: RequestId, options: RollBackOptions) {
        self.0
            .send_replace(RollBackState::Requested { migration, options });
    }

    /// Drops the result of an earlier roll-back, and stops one that has not ended the migration.
    pub(super) fn cancel(&self) {
        self.0.send_replace(RollBackState::None);
    }

    /// Returns whether a roll-back of `migration` is requested and has not finished.
    pub(super) fn is_requested(&self, migration: RequestId) -> bool {
        self.options(migration).is_some()
    }

    /// Returns the options of the roll-back of `current`, or `None` if none is requested.
    fn options(&self, current: RequestId) -> Option<RollBackOptions> {
        match *self.0.borrow() {
            RollBackState::Requested { migration, options } if migration == current => {
                Some(options)
            }
            _ => None,
        }
    }

    /// Returns the result of the roll-back of `migration`, or `None` if it has not finished.
    pub(super) fn result(
        &self,
        migration: RequestId,
    ) -> Option<Result<MigrationReport, RollBackError>> {
        match &*self.0.borrow() {
            RollBackState::Finished(id, result) if *id == migration => Some(result.clone()),
            _ => None,
        }
    }

    /// Waits until the roll-back of `migration` is proposed or refused.
    pub(super) async fn wait_for_result(
        &self,
        migration: RequestId,
    ) -> Result<MigrationReport, RollBackError> {
        let mut changes = self.0.subscribe();
        loop {
            if let Some(result) = self.result(migration) {
                return result;
            }
            // Ignore the error: it occurs only after the sender is dropped, which `self` holds.
            let _ = changes.changed().await;
        }
    }
}

/// Handles roll-back requests until `store` is closed or dropped.
pub(crate) async fn roll_back_on_request<R: Replica>(
    store: Weak<CoordinatedKeyStore<R>>,
    progress: Arc<MigrationProgress>,
) {
    loop {
        tokio::time::sleep(CLAIMS_INTERVAL).await;
        let Some(store) = store.upgrade().filter(|store| !store.is_closed()) else {
            return;
        };

        let location = store.claims().replica().with_state(State::key_location);
        let KeyLocation::Migrating(migration) = location else {
            continue;
        };
        if !progress.roll_back.is_requested(migration.id) {
            continue;
        }

        let roll_back = RollBack {
            store: &store,
            progress: &progress,
            migration: migration.id,
            unverified: BTreeSet::new(),
            written: BTreeSet::new(),
        };
        let result = Box::pin(roll_back.run()).await;

        if let Err(reason) = &result {
            // Don't record the failure if the request was withdrawn, or if a configuration reload
            // has closed this keystore object. After a reload, the new object takes over the
            // request.
            if store.is_closed() || !progress.roll_back.is_requested(migration.id) {
                continue;
            }
            tracing::warn!(%reason, "the key migration was not rolled back");
        }
        let finished = RollBackState::Finished(migration.id, result);
        progress.roll_back.0.send_replace(finished);
    }
}

/// A roll-back in progress.
struct RollBack<'a, R: Replica> {
    store: &'a CoordinatedKeyStore<R>,
    progress: &'a MigrationProgress,
    migration: RequestId,
    /// Keys of the cluster that the keystore is not known to have.
    unverified: BTreeSet<String>,
    /// Keys that were written back.
    written: BTreeSet<String>,
}

/// Keys that the keystore lacks after a pass, by the reason.
#[derive(Default)]
struct Obstacles {
    /// Keys that could be written back.
    missing: Vec<String>,
    differing: Vec<String>,
    deleted: Vec<String>,
    /// The first of the other errors that concern a single key.
    failure: Option<RollBackError>,
}

impl<'a, R: Replica> RollBack<'a, R> {
    /// Deals with the keys that the keystore lacks, and then proposes the end of the migration.
    async fn run(mut self) -> Result<MigrationReport, RollBackError> {
        // Every key starts as unverified. A failure here stops even a forced roll-back, which could
        // otherwise not report the keys that it may lose.
        self.unverified = self.cluster_names().await.map_err(not_verified)?;

        if let Err(reason) = self.ensure_keystore_has_all_keys().await {
            if !self.options()?.force {
                return Err(reason);
            }
            tracing::warn!(%reason, "rolling back in spite of a problem, as requested");
        }

        let (removed, lost) = self.remove_unverified().await?;
        self.end().await?;

        Ok(MigrationReport {
            written_back: TruncatedKeyList::of(&self.written),
            removed: TruncatedKeyList::of(&removed),
            may_be_lost: TruncatedKeyList::of(&lost),
            ..MigrationReport::default()
        })
    }

    /// Makes sure that the keystore has every key of the cluster.
    async fn ensure_keystore_has_all_keys(&mut self) -> Result<(), RollBackError> {
        if self.unverified.is_empty() {
            return Ok(());
        }

        // Fail early if the keystore doesn't respond.
        let keystore = self.pair().map_err(not_verified)?.from.store();
        timeout(STORE_CALL_TIMEOUT, keystore.status())
            .await
            .map_err(not_verified)?
            .map_err(not_verified)?;
        self.check_and_write_back().await?;

        // The keystore may have been restored from a backup during a long comparison, and have lost
        // keys again. Repeat the comparison for the keys that its listing lacks now.
        let names = self.cluster_names().await.map_err(not_verified)?;
        let listed = whole_listing(keystore).await.map_err(not_verified)?.names;
        let is_unlisted = |name: &String| listed.binary_search(name).is_err();
        self.unverified
            .extend(names.into_iter().filter(is_unlisted));
        self.check_and_write_back().await
    }

    /// Compares the unverified keys, and writes back the missing ones if that is requested. Unless
    /// the roll-back is forced, it writes nothing if the comparison finds an obstacle.
    async fn check_and_write_back(&mut self) -> Result<(), RollBackError> {
        let mut obstacles = self.write_back_unverified(WriteBack::DryRun).await?;
        let RollBackOptions { write_back, force } = self.options()?;

        if !force {
            if !write_back && !obstacles.missing.is_empty() {
                return Err(RollBackError::Missing {
                    keystore: describe_store(self.pair().map_err(not_verified)?.from.store()),
                    names: obstacles.missing,
                });
            }
            obstacles.check()?;
        }

        if write_back {
            obstacles = self.write_back_unverified(WriteBack::Write).await?;
        }
        if force { Ok(()) } else { obstacles.check() }
    }

    /// Removes the cluster's copies of the unverified keys, which only a forced roll-back may do.
    /// Returns the names of the keys that can be restored, and of those that can't.
    async fn remove_unverified(
        &self,
    ) -> Result<(BTreeSet<String>, BTreeSet<String>), RollBackError> {
        let (mut removed, mut lost) = (BTreeSet::new(), BTreeSet::new());
        let names = self
            .unverified
            .iter()
            .map(String::as_str)
            .collect::<Vec<_>>();

        for batch in names.chunks(KEYS_PER_REMOVAL_MAX) {
            if !self.options()?.force {
                return Err(interrupted());
            }

            let replica = self.store.claims().replica();
            let removal = remove_copies(replica, batch).await.map_err(not_verified)?;
            if !removal.restorable.is_empty() {
                let keys = removal.restorable.join(", ");
                tracing::warn!(
                    keys,
                    "the forced roll-back has removed keys, which can be restored"
                );
            }
            if !removal.not_kept.is_empty() {
                let keys = removal.not_kept.join(", ");
                tracing::warn!(keys, "the forced roll-back may lose keys");
            }
            removed.extend(removal.restorable);
            lost.extend(removal.not_kept);
        }
        Ok((removed, lost))
    }

    /// Looks up or writes back each unverified key, several at a time. Stops if a keystore fails as
    /// a whole.
    async fn write_back_unverified(&mut self, mode: WriteBack) -> Result<Obstacles, RollBackError> {
        let (store, waiter) = (self.store, self.progress.copying.waiter());
        let mut results = stream::iter(self.unverified.clone())
            .map(|name| async move {
                let result = write_back(store, waiter, &name, mode).await;
                (name, result)
            })
            .buffered(KEY_COPY_CONCURRENCY);

        let mut obstacles = Obstacles::default();
        while let Some((name, result)) = results.next().await {
            match result {
                // The keystore has the key, or the cluster no longer has it.
                Ok(WriteBackFinding::NothingToWrite) => {
                    self.unverified.remove(&name);
                }
                // Only the cluster has the key. It stays unverified until it is written back.
                Ok(WriteBackFinding::OnlyInTarget) if mode == WriteBack::DryRun => {
                    obstacles.missing.push(name);
                }
                Ok(WriteBackFinding::OnlyInTarget) => {
                    tracing::warn!(key = %name, "wrote a key back that only the cluster had");
                    self.unverified.remove(&name);
                    self.written.insert(name);
                }
                Err(StoreError::Deleted { .. }) => obstacles.deleted.push(name),
                Err(error) if Conflict::of(&error).is_some() => obstacles.differing.push(name),
                Err(error) if may_be_key_specific(&error) => {
                    let failure = || not_verified(format!("key '{name}': {error}"));
                    obstacles.failure.get_or_insert_with(failure);
                }
                Err(error) => return Err(not_verified(error)),
            }
        }
        Ok(obstacles)
    }

    /// Proposes the end of the migration. Fails if the request was withdrawn, or if it was repeated
    /// without `--force` while keys are unverified.
    async fn end(&self) -> Result<(), RollBackError> {
        if !self.options()?.force && !self.unverified.is_empty() {
            return Err(interrupted());
        }

        let op = Op::EndMigration {
            id: self.migration,
            cut_over: false,
        };
        let replica = self.store.claims().replica();
        let proposal = async { replica.propose(request_id()?, op).await };
        match proposal.await {
            Ok(_) => Ok(()),
            Err(error) => Err(not_verified(propose_error(error))),
        }
    }

    /// Returns the current options: the operator may repeat the request with others while it runs.
    /// Fails if the request was withdrawn, or a reload has replaced the keystore that was compared.
    fn options(&self) -> Result<RollBackOptions, RollBackError> {
        let options = self.progress.roll_back.options(self.migration);
        options
            .filter(|_| !self.store.is_closed())
            .ok_or_else(interrupted)
    }

    /// Returns the names of all keys that the cluster stores.
    async fn cluster_names(&self) -> Result<BTreeSet<String>, StoreError> {
        // A migration that is still starting has no pair of keystores, and has copied no key.
        let Some(pair) = self.store.migration_pair()? else {
            return Ok(BTreeSet::new());
        };
        Ok(whole_listing(pair.to.store())
            .await?
            .names
            .into_iter()
            .collect())
    }

    fn pair(&self) -> Result<MigrationPair<'a, R>, StoreError> {
        self.store
            .migration_pair()?
            .ok_or_else(|| cluster_unavailable("the migration has ended"))
    }
}

impl Obstacles {
    /// Fails if a key can't be written back.
    fn check(&self) -> Result<(), RollBackError> {
        if !self.differing.is_empty() {
            Err(RollBackError::Differs(self.differing.clone()))
        } else if !self.deleted.is_empty() {
            Err(RollBackError::Deleted(self.deleted.clone()))
        } else {
            self.failure.clone().map_or(Ok(()), Err)
        }
    }
}

/// Returns whether only the cluster had the key `name`, and writes it back if `mode` says so.
/// `waiter` repeats the attempt if the keystore throttles it.
async fn write_back<R: Replica>(
    store: &CoordinatedKeyStore<R>,
    waiter: &QuotaWaiter,
    name: &str,
    mode: WriteBack,
) -> Result<WriteBackFinding, StoreError> {
    let Some(name) = KeyName::parse(name) else {
        // The cluster stores no key under an invalid name.
        return Ok(WriteBackFinding::NothingToWrite);
    };

    // Compare without a lock first, because nearly all keys are the same.
    let attempt = || async move {
        match store.migration_pair()? {
            Some(pair) if pair.has_same_key(name).await? => Ok(WriteBackFinding::NothingToWrite),
            _ => store.write_back(name, mode).await,
        }
    };
    waiter.run(attempt).await
}

fn not_verified(cause: impl ToString) -> RollBackError {
    RollBackError::NotVerified(cause.to_string())
}

fn interrupted() -> RollBackError {
    not_verified("the roll-back was interrupted")
}
