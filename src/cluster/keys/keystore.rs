//! The keystore that stores keys in the cluster itself.
//!
//! It encrypts keys with the root key before they enter the replicated state, and decrypts them on
//! reads. It reports a key as missing only after a
//! [read barrier](keswick_raft::Reads::read_barrier).
//!
//! The layers below `cluster::keys` never see a plaintext key: not in the log, in Raft snapshots,
//! on disk or between nodes.
//!
//! After a [takeover](keswick_state_machine::Sites), the cluster may lack the newest keys until an
//! operator [merges](keswick_state_machine::MergedKey) the data of the lost site into it.

use std::sync::Arc;
use std::time::Duration;

use keswick_base::clock::Timestamp;
use keswick_base::limits::{KEEP_DELETED_HOURS, KEY_VERSIONS_MAX};
use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_http_client::CircuitView;
use keswick_keystore::command::{Change, ChangeOutcome, Deleted, KeyCommand};
use keswick_keystore::fs::AsyncDirectory;
use keswick_keystore::remote::NameLocks;
use keswick_keystore::versions::{DeletedPage, StoredKey, UnconfirmedKey};
use keswick_keystore::{
    Extension, Freshness, KeyStore, KeystoreGuarantees, Page, StoreDescription, StoreError,
    StoreFuture, VersionedStore,
};
use keswick_raft::{ClusterError, ProposeError, RaftHandle, request_id};
use keswick_state_machine::{
    AliasTarget, KeyLocation, Op, Rejection, RequestId, SettingChange, State, VersionChange,
};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::error::{
    KeyLocationMismatch, awaits_merge, cluster_unavailable, propose_error, timeout_error,
    unavailable,
};
use crate::keys::limit::key_limit_error;
use crate::keys::memory::check_memory_for_new_key;
use crate::replica::Replica;
use crate::root_key::seals::RecordSealer;

/// Maximum number of attempts to propose an encrypted record. An attempt fails if the root key is
/// rotated after the record was encrypted.
pub(crate) const SEAL_ATTEMPTS_MAX: usize = 3;

/// Maximum number of purges in progress at a node. Each keeps querying all members for seconds,
/// which takes memory on both sides.
const PURGES_MAX: usize = 64;

/// The replicated keystore. Clones share their state.
#[derive(Clone)]
pub struct RaftKeyStore<R: Replica = RaftHandle> {
    pub(crate) raft: R,
    pub(crate) seals: Arc<RecordSealer>,
    role: Role,
    pub(crate) rules: KeyLifecycleSettings,
    /// Locks by name that serialize this node's rotations of a key, and its competing writes of a
    /// KV secret, which is stored like a key.
    pub(crate) name_locks: Arc<NameLocks>,
    /// One permit for each purge in progress.
    pub(super) purges: Arc<Semaphore>,
}

/// Settings for the retention and automatic rotation of keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeyLifecycleSettings {
    /// Number of hours for which a [removed key](keswick_state_machine::RemovedKeyRecord) can be
    /// restored. With 0, deletion is permanent.
    pub deleted_for: u32,
    /// Interval in hours at which new keys are rotated automatically. 0 disables rotation.
    pub rotate_every: u32,
}

impl Default for KeyLifecycleSettings {
    fn default() -> Self {
        Self {
            deleted_for: KEEP_DELETED_HOURS,
            rotate_every: 0,
        }
    }
}

/// What a [`RaftKeyStore`] is used for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// The cluster is the only keystore.
    Only,
    /// The cluster is the source or target of a migration. Changing a key requires a lock on its
    /// name.
    Migrating,
    /// Only the removed keys are used. They stay in the cluster wherever the current keys are.
    RemovedKeys,
}

impl<R: Replica> RaftKeyStore<R> {
    /// Creates a keystore backed by the Raft cluster. `seals` encrypts the keys with the root key.
    pub fn new(raft: R, seals: Arc<RecordSealer>) -> Self {
        Self {
            raft,
            seals,
            role: Role::Only,
            rules: KeyLifecycleSettings::default(),
            name_locks: Arc::default(),
            purges: Arc::new(Semaphore::new(PURGES_MAX)),
        }
    }

    /// Sets the rules for retention and automatic rotation.
    pub fn with_rules(self, rules: KeyLifecycleSettings) -> Self {
        Self { rules, ..self }
    }

    /// Converts the keystore for use as the source or target of a migration.
    pub(crate) fn for_migration(self) -> Self {
        Self {
            role: Role::Migrating,
            ..self
        }
    }

    /// Converts the keystore for use with removed keys only.
    pub(crate) fn for_removed_keys(self) -> Self {
        Self {
            role: Role::RemovedKeys,
            ..self
        }
    }

    /// Checks that the cluster currently stores its keys where this keystore expects them.
    /// Otherwise a key that seems to be missing may exist in the external keystore.
    pub(crate) fn check_key_location(&self, state: &State) -> Result<(), StoreError> {
        match (state.key_location(), self.role) {
            (KeyLocation::InCluster, Role::Only)
            | (KeyLocation::Migrating(_), Role::Migrating)
            | (_, Role::RemovedKeys) => Ok(()),
            (KeyLocation::Elsewhere, Role::Only) => {
                Err(cluster_unavailable(KeyLocationMismatch::Elsewhere))
            }
            (KeyLocation::Migrating(_), Role::Only) => {
                Err(cluster_unavailable(KeyLocationMismatch::Migrating))
            }
            (_, Role::Migrating) => Err(cluster_unavailable(KeyLocationMismatch::Moved)),
        }
    }

    /// Executes a key command by proposing the corresponding Raft log entries.
    async fn execute(&self, command: &KeyCommand) -> Result<ChangeOutcome, StoreError> {
        check_memory_for_new_key(&self.raft, self, command).await?;

        let name = command.name().as_str();
        if let Change::Remove(_)
        | Change::Purge(Deleted::Version(_) | Deleted::AddedVersion(..), _) = command.change
        {
            self.check_unprotected(name).await?;
        }

        let change_setting = |change| {
            self.change_key(name, move |name, key| Op::ChangeSetting {
                name,
                key,
                change,
            })
        };
        let change_version = |number, change| {
            self.change_key(name, move |name, key| Op::ChangeVersion {
                name,
                key,
                number,
                change,
            })
        };

        let mut outcome = ChangeOutcome::default();
        match command.change {
            Change::Create(ref value, _) => {
                let create = |name, record| Ok(Op::CreateKey { name, record });
                self.create_sealed(name, value, create, /* edit */ None)
                    .await?;
            }
            Change::CreateWith(ref value, ref edit) => {
                self.create_edited(name, value, edit).await?;
            }
            Change::CreateSigning {
                key_type,
                ref creator,
                ref edit,
            } => self.create_signing(name, key_type, creator, edit).await?,
            Change::Import(ref versions, ref edit) => self.import(name, versions, edit).await?,
            Change::Edit(ref edit) => self.edit(name, edit).await?,
            Change::Alias(ref alias, ref change) => self.change_alias(name, alias, change).await?,
            Change::Rotate(ref value) => {
                outcome.version = self.add_and_activate_version(name, value).await?;
            }
            Change::Delete => self.delete_key(name).await?,
            Change::DeleteRestorably => outcome.kept_hours = self.delete_restorably(name).await?,
            Change::Schedule(every) => change_setting(SettingChange::RotateEvery(every)).await?,
            Change::Disable(None) => change_setting(SettingChange::Disable).await?,
            Change::Enable(None) => change_setting(SettingChange::Enable).await?,
            Change::Disable(Some(number)) => change_version(number, VersionChange::Disable).await?,
            Change::Enable(Some(number)) => change_version(number, VersionChange::Enable).await?,
            Change::Remove(number) => {
                change_version(number, VersionChange::Remove(self.configured_retention())).await?;
            }
            Change::Restore(Deleted::Version(number), _) => {
                // The version may belong to a removed key that was added to the current key.
                match self.added_key_with(name, number).await? {
                    Some(id) => self.restore_added_version(name, id, number).await?,
                    None => change_version(number, VersionChange::Restore).await?,
                }
            }
            Change::Restore(Deleted::AddedVersion(id, number), _) => {
                self.restore_added_version(name, id, number).await?;
            }
            Change::Restore(Deleted::Key(id), ref mode) => {
                self.restore_removed_key(name, id, mode).await?;
            }
            Change::Purge(Deleted::Version(number), check) => {
                let added = self.added_key_with(name, number).await?;
                outcome.unwiped_nodes = self.purge_version(name, added, number, check).await?;
            }
            Change::Purge(Deleted::AddedVersion(id, number), check) => {
                outcome.unwiped_nodes = self.purge_version(name, Some(id), number, check).await?;
            }
            Change::Purge(Deleted::Key(id), check) => {
                outcome.unwiped_nodes = self.purge_key(name, id, check).await?;
            }
        }

        Ok(outcome)
    }

    /// Creates a key during a migration. `holder` must hold the lock on the key name.
    pub(crate) async fn create_as_holder(
        &self,
        holder: RequestId,
        name: KeyName<'_>,
        value: &SecretBytes,
    ) -> Result<(), StoreError> {
        let create = |name: String, record| {
            Ok(Op::CreateCopy {
                holder,
                name,
                record,
            })
        };
        self.create_sealed(name.as_str(), value, create, /* edit */ None)
            .await
    }

    /// Deletes a key during a migration. `holder` must hold the lock on the key name.
    pub(crate) async fn delete_as_holder(
        &self,
        holder: RequestId,
        name: KeyName<'_>,
    ) -> Result<(), StoreError> {
        let name = name.as_str().to_owned();
        let op = match self.retention_hours_during_migration() {
            0 => Op::DeleteCopy { holder, name },
            hours => Op::RemoveCopy {
                holder,
                name,
                deleted_at: Timestamp::now(),
                hours,
            },
        };
        self.remove(op).await
    }

    /// Returns for how many hours a key that is removed during a migration out of the cluster can
    /// be restored. Returns 0 if no such migration is in progress.
    pub(crate) fn retention_hours_during_migration(&self) -> u32 {
        let keeps_keys = |state: &State| {
            matches!(
                state.key_location(),
                KeyLocation::Migrating(migration) if !migration.into_cluster
            )
        };
        if self.raft.with_state(keeps_keys) {
            self.configured_retention()
        } else {
            0
        }
    }

    /// Returns the longest `cluster.keep_deleted` of all members, in hours. A wrong setting on one
    /// member then loses no key.
    pub(crate) fn configured_retention(&self) -> u32 {
        self.rules
            .deleted_for
            .max(self.raft.longest_retention_hours())
    }

    /// Checks that the cluster has been initialized, catching up with the leader if necessary.
    /// Encryption needs the cluster ID, which is assigned at initialization.
    pub(crate) async fn until_bootstrapped(&self) -> Result<(), StoreError> {
        if self.raft.with_state(|state| state.cluster_id().is_some()) {
            return Ok(());
        }

        self.raft.read_barrier().await.map_err(unavailable)?;
        if self.raft.with_state(|state| state.cluster_id().is_some()) {
            return Ok(());
        }

        Err(unavailable(ClusterError::NotMember))
    }

    /// Proposes `op`, which deletes or removes a key, after checking that the keys are in the
    /// cluster.
    pub(crate) async fn remove(&self, op: Op) -> Result<(), StoreError> {
        self.until_bootstrapped().await?;
        self.raft
            .with_state(|state| self.check_key_location(state))?;

        let request_id = request_id().map_err(propose_error)?;
        match self.raft.propose(request_id, op).await {
            Ok(_) => Ok(()),
            Err(error) => Err(self.change_error(error)),
        }
    }

    /// Converts the error of a proposal that creates or deletes a key.
    pub(super) fn change_error(&self, error: ProposeError) -> StoreError {
        match (self.role, error) {
            // The state machine reports `Changed` if this node no longer holds the lock on the key
            // name. Its lease has run out and another node has taken over, so the client must
            // retry, as after a timeout.
            (Role::Migrating, ProposeError::Rejected(Rejection::Changed)) => timeout_error(),
            (_, ProposeError::Rejected(Rejection::TooMany)) => key_limit_error(),
            (_, error) => propose_error(error),
        }
    }
}

impl<R: Replica> KeyStore for RaftKeyStore<R> {
    fn describe(&self) -> StoreDescription {
        StoreDescription::new(StoreDescription::CLUSTER, self.raft.node_name())
    }

    fn has_secrets(&self) -> bool {
        self.raft.with_state(|state| state.secret_usage().count > 0)
    }

    fn properties(&self) -> KeystoreGuarantees {
        KeystoreGuarantees::STRICT
    }

    fn status(&self) -> StoreFuture<'_, Duration> {
        Box::pin(async {
            let started_at = Instant::now();
            self.raft.read_barrier().await.map_err(unavailable)?;
            Ok(started_at.elapsed())
        })
    }

    fn change<'a>(&'a self, command: &'a KeyCommand) -> StoreFuture<'a, ChangeOutcome> {
        Box::pin(self.execute(command))
    }

    fn get<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        let name = name.as_str();
        // Every key has a first version, so any key that is found is sufficient.
        let is_sufficient = |_: &SecretBytes| true;
        Box::pin(self.load(
            move |state| self.open_first_version(state, name),
            is_sufficient,
        ))
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        start: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, Page> {
        Box::pin(self.page(prefix, start, limit))
    }

    fn close(&self) -> StoreFuture<'_, ()> {
        // Do nothing: the node owns the Raft instance, and a configuration reload must not stop it.
        Box::pin(async { Ok(()) })
    }

    fn extension(&self) -> Extension<'_> {
        Extension::Versioned(self)
    }

    fn files(&self) -> Option<&AsyncDirectory> {
        None
    }

    fn circuit(&self) -> Option<CircuitView> {
        None
    }

    fn get_newest<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        self.get(name)
    }
}

impl<R: Replica> VersionedStore for RaftKeyStore<R> {
    fn has_versions(&self) -> bool {
        true
    }

    /// Always returns `true`. The cache calls this function when a cached key is missing from the
    /// keystore, to tell a deletion from a loss. The cluster loses no keys, so it was a deletion.
    fn may_have_unseen_deletion<'a>(&'a self, _name: KeyName<'a>) -> StoreFuture<'a, bool> {
        Box::pin(async { Ok(true) })
    }

    fn get_all<'a>(&'a self, name: KeyName<'a>, wanted: u32) -> StoreFuture<'a, StoredKey> {
        let has_version = move |key: &StoredKey| key.has_version(wanted);
        let open = move |state: &State| self.open_all_versions(state, name.as_str());
        Box::pin(async move {
            let key = self.load(open, has_version).await?;

            // A caller that only wants the latest state asks for a number that no version can have.
            // Any other missing version may still exist at a lost site.
            let wants_real_version = (1..=KEY_VERSIONS_MAX).contains(&wanted);
            if wants_real_version && !has_version(&key) {
                self.check_complete()?;
            }
            Ok(key)
        })
    }

    fn get_first<'a>(
        &'a self,
        name: KeyName<'a>,
        freshness: Freshness,
    ) -> StoreFuture<'a, Option<StoredKey>> {
        let name = name.as_str();
        Box::pin(self.read_state(freshness, move |state| {
            let has_added_keys = state
                .added_keys(name, state.key(name)?.request_id)
                .next()
                .is_some();
            let value = self.open_first_version(state, name).ok()??;
            (!has_added_keys).then(|| StoredKey::from(value))
        }))
    }

    fn catch_up(&self) -> Option<StoreFuture<'_, u64>> {
        Some(Box::pin(async {
            self.raft.read_barrier().await.map_err(unavailable)?;
            Ok(self.raft.applied_index())
        }))
    }

    /// Fails with a retryable error while the cluster may lack keys: after a takeover, until the
    /// data of the lost site is merged.
    fn check_complete(&self) -> Result<(), StoreError> {
        if self.raft.with_state(State::awaits_merge) {
            Err(awaits_merge())
        } else {
            Ok(())
        }
    }

    fn get_without_quorum(&self, name: KeyName<'_>) -> Option<Result<UnconfirmedKey, StoreError>> {
        let state = self.raft.state_without_quorum()?;
        Some(self.open_unconfirmed(&state, name.as_str()))
    }

    fn retention_hours(&self) -> u32 {
        self.configured_retention()
    }

    fn list_deleted<'a>(
        &'a self,
        prefix: &'a str,
        start: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, DeletedPage> {
        Box::pin(self.deleted_page(prefix, start, limit))
    }

    fn find_alias<'a>(
        &'a self,
        alias: &'a str,
        freshness: Freshness,
    ) -> StoreFuture<'a, Option<AliasTarget>> {
        // A node that decrypts without a quorum can't catch up with a leader, so it resolves the
        // alias in the state that it has.
        if freshness == Freshness::Local
            && let Some(state) = self.raft.state_without_quorum()
        {
            return Box::pin(std::future::ready(Ok(state.applied().alias_target(alias))));
        }

        Box::pin(self.read_state(freshness, |state| state.alias_target(alias)))
    }

    fn list_aliases<'a>(
        &'a self,
        start: &'a str,
        limit: usize,
    ) -> StoreFuture<'a, Vec<(String, AliasTarget)>> {
        let start = start.to_owned();
        Box::pin(self.list_state(limit, move |state| {
            state
                .aliases_from(&start)
                .take(limit)
                .map(|(alias, target)| (alias.to_owned(), target))
                .collect()
        }))
    }
}

#[cfg(test)]
mod tests;
