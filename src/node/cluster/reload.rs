//! Applies a new configuration to a running node: root keys, join secrets and the external
//! keystore.
//!
//! A reload has two steps. `prepare_reload` checks the new configuration, applies the settings that
//! need no further step, and builds the keystore. `use_secrets` then switches to the new root keys
//! and join secrets.

use std::sync::Arc;

use keswick_cluster::{NotShared, RecordSealer, SealError, SharedKeyStore};
use keswick_crypto::at_rest::{Keyring, RootKeyId};
use keswick_keystore::KeyStore;
use keswick_raft::{StartError, Withdrawal};
use keswick_state_machine::State;

use super::certificate_issuer::AuthorityPlan;
use super::keystore::check_key_location;
use super::{ExternalKeystore, PreparedCluster, RunningCluster, root_key_ids};
use crate::error::NodeError;
use crate::keystore::{KeystoreOpening, ensure_has_keys_of};
use crate::secrets::root_key_file::IN_MEMORY;
use crate::secrets::root_keys::{ConfiguredRootKeys, RequiredKeys};
use crate::secrets::unseal::UnwrapRetry;

impl RunningCluster {
    /// Prepares the keystore and secrets for a configuration reload. The new configuration must
    /// include every root key that the cluster uses. Other cluster settings keep their startup
    /// values.
    ///
    /// # Errors
    ///
    /// [`NodeError::Cluster`] if a root key is missing, or if the cluster's keys are not in the
    /// configured keystore.
    pub(crate) async fn prepare_reload(
        &self,
        prepared: PreparedCluster,
    ) -> Result<(Arc<dyn KeyStore>, ReloadedClusterSecrets), NodeError> {
        let configured_keys = &prepared.root_keys;
        let current_keyring = self.sealer.keyring();
        let next_sealer = self
            .open_root_keys(configured_keys, &current_keyring)
            .await?;
        self.check_fits_cluster_state(&prepared, &next_sealer)
            .await?;

        let removes_root_key = root_key_ids(&current_keyring)
            .iter()
            .any(|id| next_sealer.keyring().get(*id).is_none());
        if removes_root_key {
            self.prepare_root_key_removal(&next_sealer).await?;
        }

        let external = match prepared.external {
            Some(external) => Some(self.prepare_replacement_keystore(external).await?),
            None => None,
        };

        // All checks have passed. The following changes stay in effect even if the rest of the
        // reload fails.

        // Update the file that lets this node fetch its root keys from members after a restart.
        let keyring = next_sealer.keyring();
        self.update_node_key_file(configured_keys, &prepared.join_secrets, keyring)
            .await;

        // Record where a restart would look for the root keys and join secrets, because the
        // background checks look there too.
        self.root_key_source
            .publish(configured_keys.restart_source());
        self.join_secret_file
            .publish(prepared.join_secrets.file.clone());

        // Apply the settings for migrations, snapshots and the external keystore.
        self.can_migrate.publish(prepared.can_migrate);
        self.snapshots.set_schedule(prepared.snapshots);
        self.external.publish(external.clone());

        let store = self.build_keystore(external, prepared.can_migrate);
        let keyring = next_sealer.keyring();
        let authorities = self.issuer.plan(&prepared.join_secrets, &keyring).await;
        Ok((
            store,
            ReloadedClusterSecrets {
                sealer: next_sealer,
                with_shares: configured_keys.ids_with_shares(),
                join_secrets: prepared.join_secrets.ids(),
                authorities: Arc::new(authorities),
            },
        ))
    }

    /// Returns a sealer with all `configured_keys`. Takes those that are already open from
    /// `current_keyring`.
    async fn open_root_keys(
        &self,
        configured_keys: &ConfiguredRootKeys,
        current_keyring: &Keyring,
    ) -> Result<RecordSealer, NodeError> {
        let keyring = configured_keys
            .keyring(
                Some(current_keyring),
                RequiredKeys::All,
                &self.share_collector,
                UnwrapRetry::Once,
            )
            .await
            .map_err(|error| match error {
                NodeError::SharesNeeded(problem) => NodeError::Cluster(format!(
                    "{problem}; enter them with 'kes cluster unseal', and reload this node again"
                )),
                error => error,
            })?;
        Ok(RecordSealer::new(keyring))
    }

    /// Checks that `prepared` has the keystore in which the cluster's keys are, and that
    /// `next_sealer` has every root key that the cluster uses.
    async fn check_fits_cluster_state(
        &self,
        prepared: &PreparedCluster,
        next_sealer: &RecordSealer,
    ) -> Result<(), NodeError> {
        let raft = self.node.handle();
        let is_external = prepared.external.is_some();
        let can_migrate = prepared.can_migrate;
        let check_state = |state: &State| {
            check_key_location(state, is_external, can_migrate)?;
            next_sealer
                .check(state)
                .map_err(|error| self.missing_root_key_error(state, &error))
        };

        if raft.local().with_state(check_state).is_err() {
            // Catch up first, because this node may not have seen a migration or root key rotation
            // finish. Ignore the error: without a quorum, the local state is used.
            let _ = raft.reads().read_barrier().await;
        }
        raft.local().with_state(check_state)
    }

    /// Ensures that neither another member nor this node's next start needs a root key that
    /// `next_sealer` lacks.
    async fn prepare_root_key_removal(&self, next_sealer: &RecordSealer) -> Result<(), NodeError> {
        self.check_former_keys_unused(next_sealer).await?;

        // The next start checks the root keys against the state on disk, which may still use the
        // removed key. Write the current state to disk, so that this check passes.
        let raft = self.node.handle();
        raft.local()
            .make_state_durable()
            .await
            .map_err(|error| NodeError::ClusterComponent(error.into()))?;
        Ok(())
    }

    /// Checks that no member still needs a former root key that `next_sealer` lacks.
    async fn check_former_keys_unused(&self, next_sealer: &RecordSealer) -> Result<(), NodeError> {
        let raft = self.node.handle();
        let current_keyring = self.sealer.keyring();
        let next_keyring = next_sealer.keyring();

        let is_dropped =
            |id: &RootKeyId| current_keyring.get(*id).is_some() && next_keyring.get(*id).is_none();
        let Some(former_key) = raft
            .root_keys()
            .used_root_keys()
            .into_iter()
            .find(is_dropped)
        else {
            return Ok(());
        };

        // A rotation has replaced `former_key`. A member that has not learned of that may still use
        // it.
        let names = raft
            .peers()
            .members_unaware_of(Withdrawal::OfRootKey)
            .await
            .join(", ");
        if names.is_empty() {
            return Ok(());
        }

        Err(NodeError::Cluster(format!(
            "root key {former_key} may still be in use on: {names}, which did not confirm the end \
             of the rotation. Keep the key in `cluster.root_key`; start these members, wait for \
             their `cluster.stale_reads`, or remove them with 'kes cluster remove', and try again"
        )))
    }

    /// Prepares `external` to replace the current external keystore. Unless missing keys are
    /// allowed, checks that it has the current keys and that the other nodes use the same keystore.
    async fn prepare_replacement_keystore(
        &self,
        external: ExternalKeystore,
    ) -> Result<Arc<SharedKeyStore>, NodeError> {
        let names = external.predefined_keys.clone();
        let opening = external.opening;
        // The check is pointless while the cluster itself stores the keys, as before a migration.
        let are_keys_external = || self.node.handle().local().with_state(State::keys_elsewhere);
        let must_have_same_keys = !external.allow_missing_keys && are_keys_external();

        let next = self.shared_keystore(external);
        // A node serves keys only after other members have confirmed that they see the same
        // keystore. With unchanged settings, `next` inherits that confirmation from `current`, so
        // that a reload during an outage doesn't stop this node from serving keys.
        if let Some(current) = &*self.external.load_full()
            && opening == KeystoreOpening::Unchanged
        {
            next.inherit_proof_from(current);
        }

        if !must_have_same_keys {
            return Ok(next);
        }

        // Fail only if other nodes are known to see a different keystore. If too few nodes respond
        // to tell, the reload continues.
        if let Err(problem @ NotShared::Apart { .. }) = next.verify_shared().await {
            return Err(NodeError::Cluster(problem.to_string()));
        }
        if let Some(current) = &*self.external.load_full() {
            ensure_has_keys_of(&**current.store(), next.store(), &names, opening).await?;
        }

        Ok(next)
    }

    /// Builds the error for a root key that the cluster uses but the new configuration lacks. Warns
    /// against a restart if this node still has the key in memory, because it may be the last copy.
    fn missing_root_key_error(&self, state: &State, error: &SealError) -> NodeError {
        let is_in_memory = self.sealer.check(state).is_ok();
        NodeError::Cluster(match error {
            SealError::UnknownRootKey { .. } if is_in_memory => format!(
                "{error}. To replace that key, run 'kes cluster root-key rotate' before you remove \
                 it. If that key is lost, do not restart this node, which still has it; write \
                 '{IN_MEMORY}' in place of the key, and rotate to the new one"
            ),
            error => error.to_string(),
        })
    }

    /// Switches to the reloaded root keys and join secrets.
    ///
    /// # Errors
    ///
    /// [`NodeError::ClusterComponent`] if TLS can't use the new secrets. The former ones stay in
    /// use in that case.
    pub(crate) fn use_secrets(&self, next: &ReloadedClusterSecrets) -> Result<(), NodeError> {
        // This node's TLS certificate proves to the other members which root keys it has, and is
        // issued from a join secret. Update it first, because only that step can fail.
        self.node
            .handle()
            .root_keys()
            .prove_root_keys(&next.sealer.keyring())
            .map_err(StartError::from)
            .and_then(|()| self.issuer.apply(&next.authorities))
            .map_err(|error| NodeError::ClusterComponent(error.into()))?;

        self.sealer.replace(&next.sealer);
        let ids = root_key_ids(&next.sealer.keyring());
        // Forget the key shares of root keys that are no longer configured with shares.
        self.share_collector
            .retain(|id| next.with_shares.contains(&id));
        self.root_key_availability
            .record_join_secrets(next.join_secrets.clone());
        self.root_keys.publish(ids);
        Ok(())
    }
}

/// Root keys and join secrets that a reload installs.
pub(crate) struct ReloadedClusterSecrets {
    sealer: RecordSealer,
    /// IDs of the root keys that [key shares](keswick_crypto::at_rest::KeyShare) can open.
    with_shares: Vec<RootKeyId>,
    /// IDs of the join secrets.
    join_secrets: Vec<String>,
    /// The certificate authorities that nodes use to authenticate each other.
    authorities: Arc<AuthorityPlan>,
}
