//! Changes the descriptions, tags, aliases and deletion protection of the keys in the cluster.
//!
//! Each change first catches up with the leader. A change that makes the state larger also checks
//! that the members have enough memory.

use keswick_base::secret::SecretBytes;
use keswick_keystore::StoreError;
use keswick_keystore::command::AliasChange;
use keswick_raft::{ProposeError, request_id};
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
        self.catch_up().await?;
        self.check_new_attributes(name, edit)?;
        let create = |name, record| Ok(Op::CreateKey { name, record });
        self.create_sealed(name, value, create, Some(edit)).await
    }

    /// Checks the limits for the attributes of a new key in advance. The creation and the edit are
    /// separate operations, so the key would exist even if the state machine rejected the edit.
    pub(crate) fn check_new_attributes(
        &self,
        name: &str,
        edit: &KeyEdit,
    ) -> Result<(), StoreError> {
        let attributes = KeyAttributes::default().edited(edit);
        // The new key has no ID yet. Pass 0, which matches no existing key.
        self.raft
            .with_state(|state| state.check_attribute_limits(name, 0, &attributes))
            .map_err(|rejection| propose_error(ProposeError::Rejected(rejection)))
    }

    /// Checks that the key `name` may lose a version. The state machine protects only whole keys.
    pub(crate) async fn check_unprotected(&self, name: &str) -> Result<(), StoreError> {
        let key = self.current_key_id(name).await?;
        let is_protected = |state: &State| {
            state
                .attributes(name, key)
                .is_some_and(|key| key.is_protected)
        };
        if self.raft.with_state(is_protected) {
            return Err(propose_error(ProposeError::Rejected(Rejection::Protected)));
        }
        Ok(())
    }

    /// Applies `edit` to the attributes of the existing key `name`.
    pub(crate) async fn edit(&self, name: &str, edit: &KeyEdit) -> Result<(), StoreError> {
        self.catch_up().await?;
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

    /// Creates `alias` for the key `name`, moves it there from another key, or deletes it.
    pub(crate) async fn change_alias(
        &self,
        name: &str,
        alias: &str,
        change: &AliasChange,
    ) -> Result<(), StoreError> {
        self.catch_up().await?;

        // `from` is the key that the alias must refer to now, and `to` is the name and ID of the
        // key that it refers to afterwards. `None` means that the alias doesn't exist.
        let op = match change {
            AliasChange::Create => {
                let key = self.current_key_id(name).await?;
                let is_new = |state: &State| state.alias_target(alias).is_none();
                if self.raft.with_state(is_new) {
                    check_memory(&self.raft).await?;
                }
                Op::ChangeAlias {
                    alias: alias.to_owned(),
                    from: None,
                    to: Some((name.to_owned(), key)),
                }
            }
            AliasChange::MoveFrom(other) => {
                let key = self.current_key_id(name).await?;
                self.check_not_key_name(alias)?;
                Op::ChangeAlias {
                    alias: alias.to_owned(),
                    from: Some(other.clone()),
                    to: Some((name.to_owned(), key)),
                }
            }
            AliasChange::Delete => {
                self.check_not_key_name(alias)?;
                Op::ChangeAlias {
                    alias: alias.to_owned(),
                    from: Some(name.to_owned()),
                    to: None,
                }
            }
        };

        match self
            .raft
            .propose(request_id().map_err(propose_error)?, op)
            .await
        {
            // The alias or its key has changed since the client's permissions were checked. Return
            // a temporary error, so that the client repeats the request and is checked again.
            Err(ProposeError::Rejected(rejection @ Rejection::Changed)) => {
                return Err(cluster_unavailable(rejection));
            }
            result => result.map_err(propose_error)?,
        };

        // Wait for the other members, because they resolve aliases in their own state.
        self.raft.until_applied_by_all().await;
        Ok(())
    }

    /// Fails if `alias` is not a stored alias but the name of a key. Clients can use a key's name
    /// like an alias, but can't move or delete it.
    fn check_not_key_name(&self, alias: &str) -> Result<(), StoreError> {
        let is_key_name = self
            .raft
            .with_state(|state| state.alias_target(alias).is_none() && state.key(alias).is_some());
        if is_key_name {
            return Err(StoreError::Refused(format!(
                "'alias/{alias}' is the name of a key, and cannot be changed"
            )));
        }
        Ok(())
    }
}
