//! Lists, restores and purges removed keys. A removed key has been deleted, but can still be restored.

use std::cmp::Reverse;

use super::error::{failed, unavailable};
use super::keystore::{RaftKeyStore, SEAL_ATTEMPTS_MAX};
use super::replica::Replica;
use super::seals::{RecordSealer, SealError};
use super::versions::{check_level, open_version, seal_version};
use crate::base::clock::Timestamp;
use crate::keystore::StoreError;
use crate::keystore::command::{PurgePrecondition, RestoreMode};
use crate::keystore::versions::{DeletedKey, DeletedPage, not_restorable};
use crate::machine::level::KEY_VERSIONS_LEVEL;
use crate::machine::{
    self, DeletedStage, Op, Rejection, RequestId, SealedVersion, State, deleted_id,
};
use crate::raft::{ClusterError, ProposeError, request_id};

impl<R: Replica> RaftKeyStore<R> {
    /// Soft-deletes a key, and fails if it could not be restored afterwards. Returns the retention period in hours.
    pub(super) async fn delete_restorably(&self, name: &str) -> Result<u32, StoreError> {
        let fits = |state: &State| Ok(state.key(name).map(|_| state.can_keep_deleted(name)));
        let fits = self.load(fits, |_| true).await?;
        let (hours, level) = (self.rules.deleted_for, self.raft.with_state(State::level));
        if hours == 0 {
            return Err(not_restorable(
                "`cluster.keep_deleted` is 0s on this node, so removed keys are not kept",
            ));
        }
        if level < KEY_VERSIONS_LEVEL {
            let reason = format!(
                "the cluster has feature level {level}, and removed keys are kept from level {KEY_VERSIONS_LEVEL} on; update all \
                 members, then run 'kes cluster upgrade'"
            );
            return Err(not_restorable(&reason));
        }
        if !fits {
            return Err(not_restorable(
                "the cluster has no space for more removed keys; purge some, or shorten `cluster.keep_deleted`",
            ));
        }
        // The state machine rejects this command while the keys are not in the cluster.
        self.remove(Op::RetireKey {
            name: name.to_owned(),
            deleted_at: Timestamp::now(),
            hours,
        })
        .await?;
        Ok(hours)
    }

    pub(super) async fn deleted_page(
        &self,
        prefix: &str,
        start: Option<&str>,
        limit: usize,
    ) -> Result<DeletedPage, StoreError> {
        self.raft.read_barrier().await.map_err(unavailable)?;
        self.raft.with_state(|state| {
            self.check_key_location(state)?;
            if state.restore_in_progress().is_some() {
                return Err(unavailable(ClusterError::Restoring));
            }
            // Removed keys are sorted by ID, which is the name followed by a dot and a suffix. The listing keeps this
            // order, so `my-key.…` precedes `my.…`, because a hyphen sorts before a dot. Keys whose name equals the
            // prefix are listed first, because a continuation token can't point to them.
            let (mut found, from) = match start {
                Some(start) => (Vec::new(), deleted_id(start, 0)),
                None => (deleted_keys_newest_first(state, prefix), prefix.to_owned()),
            };
            let mut last = prefix;
            for (name, _, _) in state.deleted_keys_from(&from) {
                if !name.starts_with(prefix) {
                    break;
                }
                if name == prefix || name == last {
                    continue;
                }
                if found.len() >= limit {
                    return Ok((found, Some(name.to_owned())));
                }
                found.extend(deleted_keys_newest_first(state, name));
                last = name;
            }
            Ok((found, None))
        })
    }

    pub(super) async fn restore_deleted_key(
        &self,
        name: &str,
        id: RequestId,
        how: &RestoreMode,
    ) -> Result<(), StoreError> {
        self.check_deleted_key_exists(name, id).await?;
        let name = name.to_owned();
        match *how {
            RestoreMode::OriginalName => {
                self.propose_change(Op::ReviveKey { name, key: id }).await?;
            }
            RestoreMode::As(ref to) => self.restore_under_name(&name, id, to).await?,
            RestoreMode::AddToKey { gives_hmac } => {
                let to = self.current_key_id(&name).await?;
                let add = Op::AddDeletedKey {
                    name,
                    key: id,
                    to,
                    gives_hmac,
                };
                self.propose_change(add).await?;
            }
        }
        // Wait for the other members, because a lagging member would reject ciphertexts of the restored key.
        self.raft.until_applied_by_all().await;
        Ok(())
    }

    pub(super) async fn purge_key(
        &self,
        name: &str,
        id: RequestId,
        check: PurgePrecondition,
    ) -> Result<Vec<String>, StoreError> {
        self.check_deleted_key_exists(name, id).await?;
        self.check_members(check).await?;
        let purge = Op::PurgeKey {
            name: name.to_owned(),
            key: id,
            wipes: true,
        };
        self.propose_change(purge).await?;
        Ok(self.raft.until_wiped().await)
    }

    /// Checks that the removed key exists. Reports `NotFound` only if this node's state is up to date.
    async fn check_deleted_key_exists(&self, name: &str, id: RequestId) -> Result<(), StoreError> {
        self.raft.with_state(check_level)?;
        let known = |state: &State| Ok(state.deleted_key(name, id).map(drop));
        self.load(known, |()| true).await
    }

    /// Restores a removed key under a new name. The key is re-encrypted, because its ciphertexts are bound to the old
    /// name.
    async fn restore_under_name(
        &self,
        name: &str,
        id: RequestId,
        to: &str,
    ) -> Result<(), StoreError> {
        for _ in 0..SEAL_ATTEMPTS_MAX {
            let sealed = self.raft.with_state(|state| {
                let sealed = reseal_for_name(state, &self.seals, name, id, to);
                sealed.map_err(failed)?.ok_or(StoreError::NotFound)
            });
            let op = Op::MoveDeletedKey {
                name: name.to_owned(),
                key: id,
                to: to.to_owned(),
                sealed: sealed?,
            };
            let request_id = request_id().map_err(super::error::propose_error)?;
            match self.raft.propose(request_id, op).await {
                // Retry, because the root key was rotated before the proposal was applied.
                Err(ProposeError::Rejected(Rejection::WrongEpoch)) => {}
                Err(error) => return Err(super::versions::refusal(error)),
                Ok(_) => return Ok(()),
            }
        }
        Err(unavailable(ClusterError::TimedOut))
    }
}

/// Returns metadata for the removed keys with the given name, most recently removed first.
fn deleted_keys_newest_first(state: &State, name: &str) -> Vec<DeletedKey> {
    let deleted = state.deleted_keys_of(name);
    let described =
        deleted.filter_map(|(id, deleted)| describe_deleted_key(state, name, id, deleted));
    let mut found: Vec<DeletedKey> = described.collect();
    found.sort_by_key(|deleted| Reverse(deleted.deleted_at));
    found
}

/// Returns a removed key's metadata. Returns `None` if it became part of a newer key that has since been deleted too.
fn describe_deleted_key(
    state: &State,
    name: &str,
    id: RequestId,
    deleted: &machine::DeletedKey,
) -> Option<DeletedKey> {
    let hours = match deleted.stage {
        DeletedStage::Kept { until } => Some(until.saturating_sub(state.hours())),
        DeletedStage::Added { to, .. } => match state.key(name) {
            Some(key) if key.request_id == to => None,
            _ => return None,
        },
    };
    Some(DeletedKey {
        name: name.to_owned(),
        id,
        deleted_at: deleted.deleted_at,
        hours,
    })
}

/// Re-encrypts all versions of a removed key, binding them to the new name. Returns `None` if the key doesn't exist.
fn reseal_for_name(
    state: &State,
    seals: &RecordSealer,
    name: &str,
    id: RequestId,
    to: &str,
) -> Result<Option<Vec<SealedVersion>>, SealError> {
    let Some(mut removed) = state.removed_key(name, id) else {
        return Ok(None);
    };
    let mut sealed = Vec::new();
    for (number, secret) in removed.key.secrets_mut() {
        let value = open_version(seals, state, name, number, secret)?;
        sealed.push(SealedVersion {
            version: number,
            sealed: seal_version(seals, state, to, number, &value)?,
        });
    }
    Ok(Some(sealed))
}
