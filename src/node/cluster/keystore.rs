//! Builds the keystore of a node.

use std::sync::Arc;

use keswick_cluster::{
    CoordinatedKeyStore, KeyLocationMismatch, MigratableKeyStore, RaftKeyStore, SharedKeyStore,
};
use keswick_keystore::KeyStore;
use keswick_state_machine::{KeyLocation, State};
use tokio::runtime::Handle;

use super::{ExternalKeystore, RunningCluster};
use crate::error::NodeError;

impl RunningCluster {
    /// Wraps the external keystore with a check that all nodes use the same one.
    pub(super) fn shared_keystore(&self, external: ExternalKeystore) -> Arc<SharedKeyStore> {
        let raft = self.node.handle().clone();
        let ExternalKeystore {
            store,
            predefined_keys,
            ..
        } = external;
        SharedKeyStore::new(store, raft, predefined_keys)
    }

    /// Builds this node's keystore. It is backed by the external keystore, by the cluster's own
    /// storage, or by both if keys may migrate between them.
    pub(super) fn build_keystore(
        &self,
        external: Option<Arc<SharedKeyStore>>,
        can_migrate: bool,
    ) -> Arc<dyn KeyStore> {
        let raft = self.node.handle().clone();
        let raft_keystore = self.raft_keystore();
        match external {
            Some(external) if can_migrate => {
                let progress = Arc::clone(&self.migration_progress);
                let coordinated_keystore = CoordinatedKeyStore::open_migratable(
                    raft_keystore.clone(),
                    external.clone(),
                    Some(external),
                    progress,
                    &Handle::current(),
                );
                Arc::new(MigratableKeyStore::new(
                    raft,
                    raft_keystore,
                    coordinated_keystore,
                ))
            }
            Some(external) => {
                CoordinatedKeyStore::open(raft_keystore, external, &Handle::current())
            }
            None => Arc::new(raft_keystore),
        }
    }

    /// Returns the keystore for the keys that the cluster stores itself.
    pub(super) fn raft_keystore(&self) -> RaftKeyStore {
        let raft = self.node.handle().clone();
        let sealer = Arc::clone(&self.sealer);
        RaftKeyStore::new(raft, sealer).with_rules(self.key_lifecycle)
    }
}

/// Checks that the cluster stores its keys where this node's configuration expects them. Always
/// passes before the cluster is bootstrapped.
pub(super) fn check_key_location(
    state: &State,
    is_external: bool,
    can_migrate: bool,
) -> Result<(), NodeError> {
    let mismatch = match (state.key_location(), is_external) {
        _ if can_migrate || state.cluster_id().is_none() => return Ok(()),
        (KeyLocation::InCluster, false) | (KeyLocation::Elsewhere, true) => return Ok(()),
        (KeyLocation::InCluster, true) => KeyLocationMismatch::InCluster,
        (KeyLocation::Elsewhere, false) => KeyLocationMismatch::Elsewhere,
        (KeyLocation::Migrating(_), _) => KeyLocationMismatch::Migrating,
    };
    Err(NodeError::Cluster(mismatch.to_string()))
}
