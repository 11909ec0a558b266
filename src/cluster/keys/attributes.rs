//! Changes the descriptions, tags, aliases and deletion protection of the keys in the cluster.

use keswick_base::secret::SecretBytes;
use keswick_keystore::StoreError;
use keswick_keystore::command::AliasChange;
use keswick_raft::{ProposeError, request_id};
use keswick_state_machine::level::KEY_ATTRIBUTES_LEVEL;
use keswick_state_machine::{KeyAttributes, KeyEdit, Op, Rejection, State};

use crate::error::{cluster_unavailable, propose_error};
use crate::keys::keystore::RaftKeyStore;
use crate::keys::memory::check_memory;
use crate::replica::Replica;

impl<R: Replica> RaftKeyStore<R> {
    /// Creates a key and applies `edit` to it, in one log entry.
    pub(crate) async fn create_edited(
        &self,
        name: &str,
        value: &SecretBytes,
        edit: &KeyEdit,
    ) -> Result<(), StoreError> {
        self.catch_up_to_level(KEY_ATTRIBUTES_LEVEL).await?;
        self.check_new_attributes(name, edit)?;
        let create = |name, record| Ok(Op::CreateKey { name, record });
        self.create_sealed(name, value, create, Some(edit)).await
    }

    /// Checks the limits for the attributes of a new key in advance, because a rejected edit
    /// doesn't undo the creation.
    pub(crate) fn check_new_attributes(
        &self,
        name: &str,
        edit: &KeyEdit,
    ) -> Result<(), StoreError> {
        let attributes = KeyAttributes::default().edited(edit);
        // No key has the ID 0.
        self.raft
            .with_state(|state| state.check_attribute_limits(name, 0, &attributes))
            .map_err(|rejection| propose_error(ProposeError::Rejected(rejection)))
    }

    pub(crate) async fn edit(&self, name: &str, edit: &KeyEdit) -> Result<(), StoreError> {
        self.catch_up_to_level(KEY_ATTRIBUTES_LEVEL).await?;
        if self
            .raft
            .with_state(|state| state.is_enlarged_by(name, edit))
        {
            check_memory(&self.raft).await?;
        }

        let edit = edit.clone();
        self.change_key(name, |name, key| Op::EditKey { name, key, edit })
            .await
    }

    pub(crate) async fn change_alias(
        &self,
        name: &str,
        alias: &str,
        change: &AliasChange,
    ) -> Result<(), StoreError> {
        self.catch_up_to_level(KEY_ATTRIBUTES_LEVEL).await?;

        let (from, key) = match change {
            AliasChange::Create => (None, Some(self.current_key_id(name).await?)),
            AliasChange::MoveFrom(other) => {
                (Some(other.clone()), Some(self.current_key_id(name).await?))
            }
            AliasChange::Delete => (Some(name.to_owned()), None),
        };

        let is_key_name = self
            .raft
            .with_state(|state| state.alias_target(alias).is_none() && state.key(alias).is_some());
        if from.is_some() && is_key_name {
            return Err(StoreError::Refused(format!(
                "'alias/{alias}' is the name of a key, and cannot be changed"
            )));
        }

        let is_new = |state: &State| state.alias_target(alias).is_none();
        if from.is_none() && self.raft.with_state(is_new) {
            check_memory(&self.raft).await?;
        }

        let op = Op::ChangeAlias {
            alias: alias.to_owned(),
            from,
            to: key.map(|key| (name.to_owned(), key)),
        };
        match self
            .raft
            .propose(request_id().map_err(propose_error)?, op)
            .await
        {
            // The client must repeat the request, because its permissions were checked for other
            // keys.
            Err(ProposeError::Rejected(rejection @ Rejection::Changed)) => {
                return Err(cluster_unavailable(rejection));
            }
            result => result.map_err(propose_error)?,
        };

        // Wait for the other members, because they resolve aliases in their own state.
        self.raft.until_applied_by_all().await;
        Ok(())
    }
}
