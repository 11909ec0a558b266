//! In-memory keystore for development: a cluster with a single replica and no disk.
//!
//! Keys behave as in a real cluster, but are lost when the process ends.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use keswick_access::audit::OwnChangeRecorder;
use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_crypto::at_rest::{Keyring, RootKey, RootKeyError};
use keswick_http_client::CircuitView;
use keswick_keystore::command::{ChangeOutcome, KeyCommand};
use keswick_keystore::fs::AsyncDirectory;
use keswick_keystore::recent_uses::UnreportedKeyUses;
use keswick_keystore::versions::{DeletedPage, StoredKey};
use keswick_keystore::{
    Extension, Freshness, KeyStore, KeystoreGuarantees, Page, StoreDescription, StoreFuture,
    VersionedStore,
};
use keswick_raft::{ClusterError, ProposeError, request_id};
use keswick_state_machine::level::supported;
use keswick_state_machine::{AliasTarget, Command, Op, Outcome, Proposal, RequestId, State};
use parking_lot::{Mutex, MutexGuard};

use crate::keys::keystore::{KeyLifecycleSettings, RaftKeyStore};
use crate::keys::maintenance::{ClusterHourDuration, run_key_maintenance};
use crate::replica::Replica;
use crate::root_key::seals::RecordSealer;

/// Fixed latency that this keystore reports in its status.
const LATENCY: Duration = Duration::from_millis(1);

/// A keystore that keeps its keys only in memory.
#[derive(Clone)]
pub struct InMemoryKeyStore(RaftKeyStore<SingleReplica>);

/// The only replica of an in-memory cluster. It applies proposals directly, without Raft.
#[derive(Clone, Default)]
struct SingleReplica(Arc<Mutex<State>>);

/// The in-memory keystore cannot be created.
#[derive(Debug, thiserror::Error)]
pub enum InMemoryError {
    /// The root key cannot be generated.
    #[error(transparent)]
    RootKey(#[from] RootKeyError),
    /// The random number generator of the operating system failed.
    #[error(transparent)]
    Random(#[from] keswick_crypto::random::RandomError),
    /// The state machine rejected the command that initializes the cluster.
    #[error(transparent)]
    Begin(#[from] ProposeError),
}

impl InMemoryKeyStore {
    /// Creates an empty keystore.
    ///
    /// # Errors
    ///
    /// [`InMemoryError`] if the random number generator of the operating system fails.
    pub fn new(rules: KeyLifecycleSettings) -> Result<Self, InMemoryError> {
        let seals = RecordSealer::new(Keyring::new(vec![RootKey::generate()?])?);
        let replica = SingleReplica::default();
        // Initialize the cluster, and enable all features of this release.
        let level = supported();
        let keys_elsewhere = false;
        for op in [
            seals.bootstrap_op(keys_elsewhere)?,
            Op::RaiseLevel { level },
        ] {
            replica.apply(request_id()?, op)?;
        }

        let store = RaftKeyStore::new(replica, Arc::new(seals));
        Ok(Self(store.with_rules(rules)))
    }
}

impl InMemoryKeyStore {
    /// Returns a future that advances the cluster clock and runs scheduled key changes. See
    /// [`run_key_maintenance`].
    pub fn run_key_maintenance<F: Fn(&str) + Send + Sync + 'static>(
        &self,
        uses: Arc<UnreportedKeyUses>,
        recorder: OwnChangeRecorder,
        drop_from_cache: F,
    ) -> impl Future<Output = ()> + Send + use<F> {
        run_key_maintenance(
            self.0.clone(),
            ClusterHourDuration::default(),
            uses,
            recorder,
            drop_from_cache,
        )
    }
}

impl SingleReplica {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    fn apply(&self, request_id: RequestId, op: Op) -> Result<Outcome, ProposeError> {
        let proposals = vec![Proposal { request_id, op }];
        let (outcomes, _) = self.state().apply(&Command { proposals });
        match outcomes.into_iter().next() {
            Some(Outcome::Rejected(rejection)) => Err(ProposeError::Rejected(rejection)),
            Some(outcome) => Ok(outcome),
            None => Err(ProposeError::InvalidResponse(
                "an outcome is missing".to_owned(),
            )),
        }
    }
}

impl Replica for SingleReplica {
    async fn propose(&self, request_id: RequestId, op: Op) -> Result<Outcome, ProposeError> {
        self.apply(request_id, op)
    }

    fn with_state<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.state())
    }

    fn applied_index(&self) -> u64 {
        // There is no log, so the index never advances, and a wait for an entry always fails.
        0
    }

    async fn wait_for_applied(&self, _index: u64) -> bool {
        false
    }

    fn is_leader(&self) -> bool {
        true
    }

    async fn read_barrier(&self) -> Result<(), ClusterError> {
        Ok(())
    }

    fn is_stale(&self) -> bool {
        false
    }

    fn check_leader(&self) -> Result<(), ClusterError> {
        Ok(())
    }

    fn node_name(&self) -> String {
        String::new()
    }
}

impl KeyStore for InMemoryKeyStore {
    fn describe(&self) -> StoreDescription {
        StoreDescription::new(StoreDescription::MEMORY, String::new())
    }

    fn properties(&self) -> KeystoreGuarantees {
        self.0.properties()
    }

    fn status(&self) -> StoreFuture<'_, Duration> {
        Box::pin(async { Ok(LATENCY) })
    }

    fn change<'a>(&'a self, command: &'a KeyCommand) -> StoreFuture<'a, ChangeOutcome> {
        self.0.change(command)
    }

    fn get<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        self.0.get(name)
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        start: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, Page> {
        self.0.list(prefix, start, limit)
    }

    fn close(&self) -> StoreFuture<'_, ()> {
        self.0.close()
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

impl VersionedStore for InMemoryKeyStore {
    fn has_versions(&self) -> bool {
        true
    }

    fn may_have_unseen_deletion<'a>(&'a self, _name: KeyName<'a>) -> StoreFuture<'a, bool> {
        // There is no other node that could have deleted the key.
        Box::pin(async { Ok(false) })
    }

    fn get_all<'a>(&'a self, name: KeyName<'a>, wanted: u32) -> StoreFuture<'a, StoredKey> {
        self.0.get_all(name, wanted)
    }

    fn retention_hours(&self) -> u32 {
        self.0.retention_hours()
    }

    fn list_deleted<'a>(
        &'a self,
        prefix: &'a str,
        start: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, DeletedPage> {
        self.0.list_deleted(prefix, start, limit)
    }

    fn find_alias<'a>(
        &'a self,
        alias: &'a str,
        freshness: Freshness,
    ) -> StoreFuture<'a, Option<AliasTarget>> {
        self.0.find_alias(alias, freshness)
    }

    fn list_aliases<'a>(
        &'a self,
        start: &'a str,
        limit: usize,
    ) -> StoreFuture<'a, Vec<(String, AliasTarget)>> {
        self.0.list_aliases(start, limit)
    }
}

#[cfg(test)]
mod tests;
