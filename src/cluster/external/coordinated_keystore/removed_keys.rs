//! Restores [removed keys](keswick_state_machine::RemovedKeyRecord) into the external keystore.
//!
//! A cluster with an external keystore has removed keys only if it has migrated its keys there. It
//! then keeps its own former copies as removed keys, along with the keys that were deleted before
//! the migration ended.

use keswick_base::name::KeyName;
use keswick_keystore::StoreError;
use keswick_keystore::command::{ChangeOutcome, RestoreMode};
use keswick_keystore::versions::versions_unsupported;
use keswick_state_machine::{KeyLocation, RequestId, State};

use super::CoordinatedKeyStore;
use crate::error::{CLUSTER_STORE, unavailable};
use crate::keys::keystore::RaftKeyStore;
use crate::replica::Replica;

impl<R: Replica> CoordinatedKeyStore<R> {
    /// Returns the keystore with the removed keys. If there are no removed keys, fails with the
    /// "unsupported" error that the external keystore would give.
    pub(super) async fn removed_keys(&self) -> Result<&RaftKeyStore<R>, StoreError> {
        let replica = self.claims.replica();
        let is_migration_configured = self.selector.is_some();
        // A migration may have begun or ended without this node knowing yet.
        if is_migration_configured {
            replica.read_barrier().await.map_err(unavailable)?;
        }

        let has_no_removed_keys = |state: &State| {
            state.key_location() == KeyLocation::Elsewhere && state.counts().deleted == 0
        };
        if replica.with_state(has_no_removed_keys) {
            Err(versions_unsupported(self.store.describe().kind))
        } else {
            Ok(&self.removed)
        }
    }

    /// Creates a key with the value of the removed key `id`. The removed key is kept until it
    /// expires, in case the external keystore loses the key again.
    pub(super) async fn restore(
        &self,
        name: KeyName<'_>,
        id: RequestId,
        mode: &RestoreMode,
    ) -> Result<ChangeOutcome, StoreError> {
        let value = self
            .removed_keys()
            .await?
            .removed_key_value(name.as_str(), id)
            .await?;

        let new_name = match mode {
            // An external keystore can't disable a key, so the restored key is always enabled.
            RestoreMode::OriginalName | RestoreMode::Disabled => name,
            RestoreMode::As(other) => KeyName::parse(other).ok_or(StoreError::InvalidName {
                store: CLUSTER_STORE,
            })?,
            RestoreMode::AddToKey { .. } => {
                return Err(StoreError::Refused(
                    "a key in an external keystore cannot include another key; restore the removed \
                     key under another name with --as, or migrate the keys into the cluster first"
                        .to_owned(),
                ));
            }
        };

        // Let the keystore's primary server confirm the value, because a replica may be outdated.
        let must_be_definitive = true;
        let created = match self.create_claimed(new_name, value.clone()).await {
            Err(StoreError::Exists) => match self.read(new_name, must_be_definitive).await {
                // The key already exists with this value, so a repeated restore succeeds.
                Ok(existing) if existing == value => Ok(()),
                Ok(_) => Err(StoreError::Exists),
                Err(error) => Err(error),
            },
            result => result,
        };

        match created {
            Err(StoreError::Deleted { .. }) => Err(StoreError::Refused(
                "the keystore has a deleted entry with this name; undelete or remove that entry \
                 there, or restore the key under another name with --as"
                    .to_owned(),
            )),
            result => result.map(|()| ChangeOutcome::default()),
        }
    }
}
