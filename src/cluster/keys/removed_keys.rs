//! Deletes keys, and lists, restores and purges
//! [removed keys](keswick_state_machine::RemovedKeyRecord).

use std::cmp::Reverse;

use keswick_base::clock::Timestamp;
use keswick_base::limits::{ENCODED_BYTES_MAX, KEY_REMOVED_MAX};
use keswick_base::secret::SecretBytes;
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_keystore::StoreError;
use keswick_keystore::command::{PurgePrecondition, RestoreMode};
use keswick_keystore::versions::{DeletedPage, RemovedKeySummary, not_restorable};
use keswick_raft::{ClusterError, ProposeError, request_id};
use keswick_state_machine::{
    ADDED_KEYS_MAX, Op, Rejection, RemovedStage, RequestId, SealedVersion, State,
};

use crate::error::{failed, propose_error, unavailable};
use crate::keys::added_versions::restorable_versions;
use crate::keys::keystore::{RaftKeyStore, SEAL_ATTEMPTS_MAX};
use crate::keys::versions::first_version;
use crate::replica::Replica;
use crate::root_key::records::{open_version, seal_version};
use crate::root_key::seals::{RecordSealer, SealError};

impl<R: Replica> RaftKeyStore<R> {
    /// Deletes a key. The key stays restorable if the retention settings allow it.
    ///
    /// Without a retention period, the deletion has two steps, because a member that doesn't know
    /// of it may still encrypt with the key. The key is first removed for 0 hours, and is purged
    /// once all members have applied that. If the second step fails, `super::maintenance` purges
    /// the key later.
    pub(crate) async fn delete_key(&self, name: &str) -> Result<(), StoreError> {
        let hours = self.configured_retention();
        self.remove(Op::RemoveKey {
            name: name.to_owned(),
            deleted_at: Timestamp::now(),
            hours,
        })
        .await?;

        if hours > 0 {
            return Ok(());
        }

        // Second step: purge the key that was just removed for 0 hours.
        let expiring = self.raft.with_state(|state| state.expiring_keys_of(name));
        let is_known_to_all = self.raft.until_applied_by_all().await;
        if is_known_to_all {
            for key in expiring {
                // Ignore the error: the key is already removed, and the maintenance purges it.
                let _ = self
                    .propose_change(Op::CompleteDeletion {
                        name: name.to_owned(),
                        key,
                    })
                    .await;
            }
        }

        Ok(())
    }

    /// Soft-deletes a key, and fails if it could not be restored afterwards. Returns the retention
    /// period in hours.
    pub(crate) async fn delete_restorably(&self, name: &str) -> Result<u32, StoreError> {
        self.current_key_id(name).await?;

        let hours = self.configured_retention();
        if hours == 0 {
            return Err(not_restorable(
                "`cluster.keep_deleted` is 0s, so removed keys are not kept",
            ));
        }

        let no_space_error = || {
            not_restorable(&format!(
                "the name has {KEY_REMOVED_MAX} removed keys, or the cluster has no space for \
                 more; keep a snapshot, and purge some, or shorten `cluster.keep_deleted`"
            ))
        };

        // The state machine rejects this operation if it has no space to keep the key.
        let op = Op::RemoveKeyRestorably {
            name: name.to_owned(),
            deleted_at: Timestamp::now(),
            hours,
        };

        // The state machine rejects the operation if the keys are in an external keystore, or are
        // being moved there.
        let request_id = request_id().map_err(propose_error)?;
        match self.raft.propose(request_id, op).await {
            Ok(_) => Ok(hours),
            Err(ProposeError::Rejected(Rejection::TooMany)) => Err(no_space_error()),
            Err(error) => Err(propose_error(error)),
        }
    }

    /// Lists the removed keys whose names begin with `prefix`, and returns the name at which the
    /// next page starts. The keys of one name stay on one page, which can therefore exceed `limit`.
    pub(crate) async fn deleted_page(
        &self,
        prefix: &str,
        start: Option<&str>,
        limit: usize,
    ) -> Result<DeletedPage, StoreError> {
        let prefix = prefix.to_owned();
        let start = start.map(str::to_owned);
        self.list_state(limit, move |state| {
            let prefix = prefix.as_str();
            let start = start.as_deref();

            // `removed_names` sorts by record ID, which is the name, a dot and a suffix. The name
            // that equals `prefix` thus need not come first: `my-key.1` precedes `my.1`.
            //
            // But clients get only the part of a name after `prefix` to continue with, and that
            // part can't be empty. So no later page can start with `prefix` itself. List it first.
            let mut summaries = match start {
                Some(_) => Vec::new(),
                None => removed_keys_newest_first(state, prefix),
            };

            // `removed_names` repeats a name for each of its removed keys. List each name once.
            let mut last_name = prefix;
            for name in state.removed_names(prefix, start) {
                if name == prefix || name == last_name {
                    continue;
                }
                if summaries.len() >= limit {
                    return (summaries, Some(name.to_owned()));
                }
                summaries.extend(removed_keys_newest_first(state, name));
                last_name = name;
            }

            (summaries, None)
        })
        .await
    }

    /// Restores the removed key `id`. Depending on `mode`, it gets its former name or a new one, or
    /// becomes a part of the current key `name`.
    pub(crate) async fn restore_removed_key(
        &self,
        name: &str,
        id: RequestId,
        mode: &RestoreMode,
    ) -> Result<(), StoreError> {
        self.check_removed_key_exists(name, id).await?;

        let name = name.to_owned();
        match *mode {
            RestoreMode::Disabled => {
                self.propose_change(Op::RestoreKeyDisabled { name, key: id })
                    .await?;
            }
            RestoreMode::OriginalName => {
                self.propose_change(Op::RestoreKey { name, key: id })
                    .await?;
            }
            RestoreMode::As(ref to) => self.restore_under_name(&name, id, to).await?,
            RestoreMode::AddToKey { gives_hmac } => {
                let to = self.current_key_id(&name).await?;
                self.raft
                    .with_state(|state| check_both_encrypt(state, &name, id, to))?;

                let add = Op::AddRemovedKey {
                    name,
                    key: id,
                    to,
                    gives_hmac,
                };
                let request_id = request_id().map_err(propose_error)?;
                match self.raft.propose(request_id, add).await {
                    Err(ProposeError::Rejected(Rejection::TooMany)) => {
                        return Err(StoreError::Refused(format!(
                            "a key can include {ADDED_KEYS_MAX} removed keys at most, counting \
                             those that they include; restore the removed key under another name \
                             with --as"
                        )));
                    }
                    result => result.map_err(crate::keys::changes::refusal)?,
                };
            }
        }

        // Wait for the other members, because a lagging member would reject ciphertexts of the
        // restored key.
        self.raft.until_applied_by_all().await;
        Ok(())
    }

    /// Returns the value of a removed key, to restore it in an external keystore.
    pub(crate) async fn removed_key_value(
        &self,
        name: &str,
        id: RequestId,
    ) -> Result<SecretBytes, StoreError> {
        self.check_removed_key_exists(name, id).await?;
        self.raft.with_state(|state| {
            let removed_keys = state.named_keys(name).removed;
            let found = removed_keys
                .iter()
                .find(|removed| removed.key.id() == id && removed.stage.added_to().is_none());
            let key = &found.ok_or(StoreError::NotFound)?.key;

            // An external keystore stores one plain value for each key, and nothing else.
            let fits_external_keystore = key.fits_one_value(&removed_keys);
            match first_version(&key.record) {
                Ok(first) if fits_external_keystore => {
                    open_version(&self.seals, state, name, FIRST_VERSION, &first.sealed)
                        .map_err(failed)
                }
                _ => Err(StoreError::Refused(
                    "the removed key is a signing key, is disabled, or has versions or aliases, \
                     which an external keystore cannot store; migrate the keys into the cluster \
                     first"
                        .to_owned(),
                )),
            }
        })
    }

    /// Destroys the removed key `id`, after checking that no member can still encrypt with it,
    /// unless `check` skips that. Returns the names of the nodes whose disks may still hold the
    /// key.
    pub(crate) async fn purge_key(
        &self,
        name: &str,
        id: RequestId,
        check: PurgePrecondition,
    ) -> Result<Vec<String>, StoreError> {
        let _permit = self.begin_purge()?;
        self.check_removed_key_exists(name, id).await?;
        self.check_members(name, check).await?;

        let purge = Op::PurgeKey {
            name: name.to_owned(),
            key: id,
            wipes: true,
        };
        self.propose_change(purge).await?;
        Ok(self.raft.until_wiped().await)
    }

    /// Checks that the removed key exists. Reports `NotFound` only if this node's state is up to
    /// date.
    async fn check_removed_key_exists(&self, name: &str, id: RequestId) -> Result<(), StoreError> {
        self.catch_up().await?;
        let find_record = |state: &State| Ok(state.removed_record(name, id).map(drop));
        self.load_or_not_found(find_record).await
    }

    /// Restores a removed key under the name `to`. The key is re-encrypted with the root key,
    /// because the encryption of its stored versions is bound to the old name.
    async fn restore_under_name(
        &self,
        name: &str,
        id: RequestId,
        to: &str,
    ) -> Result<(), StoreError> {
        for _ in 0..SEAL_ATTEMPTS_MAX {
            let op = self
                .raft
                .with_state(|state| move_op(state, &self.seals, name, id, to))
                .map_err(failed)?;
            // The operation must fit into one log entry, with 1 KiB left for the entry's own
            // fields.
            if op.size_hint() > ENCODED_BYTES_MAX - 1024 {
                let reason = "the key has too many versions to get another name; restore it under \
                              its own name";
                return Err(StoreError::Refused(reason.to_owned()));
            }

            let request_id = request_id().map_err(propose_error)?;
            match self.raft.propose(request_id, op).await {
                // Retry, because the root key was rotated before the proposal was applied.
                Err(ProposeError::Rejected(Rejection::WrongEpoch)) => {}
                Err(error) => return Err(crate::keys::changes::refusal(error)),
                Ok(_) => return Ok(()),
            }
        }

        Err(unavailable(ClusterError::TimedOut))
    }
}

/// Checks that neither of two keys is a signing key, before the removed one is added to the current
/// one. An [added key](keswick_state_machine::RemovedStage::Added) can't sign, and verifiers may
/// trust only its public key.
fn check_both_encrypt(
    state: &State,
    name: &str,
    removed_id: RequestId,
    current_id: RequestId,
) -> Result<(), StoreError> {
    let current = state
        .key(name)
        .filter(|key| key.request_id == current_id)
        .ok_or(StoreError::NotFound)?;
    let removed = state
        .removed_record(name, removed_id)
        .ok_or(StoreError::NotFound)?;

    let has_signing_key = current.signing_type().is_some() || removed.key.signing_type().is_some();
    if has_signing_key {
        return Err(StoreError::Refused(
            "a signing key cannot be combined with another key; restore the removed key under \
             another name with --as, or remove the current key and restore the other with --id"
                .to_owned(),
        ));
    }
    Ok(())
}

/// Returns metadata for the removed keys with the given name, most recently removed first.
pub(crate) fn removed_keys_newest_first(state: &State, name: &str) -> Vec<RemovedKeySummary> {
    let mut found: Vec<RemovedKeySummary> = state
        .removed_keys_of(name)
        .filter_map(|(id, deleted)| describe_removed_key(state, name, id, deleted))
        .collect();
    found.sort_by_key(|deleted| Reverse(deleted.deleted_at));
    found
}

/// Returns a removed key's metadata. Returns `None` if it became part of a newer key that has since
/// been deleted too.
fn describe_removed_key(
    state: &State,
    name: &str,
    id: RequestId,
    deleted: &keswick_state_machine::RemovedKeyRecord,
) -> Option<RemovedKeySummary> {
    let (hours, versions) = match deleted.stage {
        RemovedStage::Kept { until } => (Some(until.saturating_sub(state.hours())), Vec::new()),
        RemovedStage::Added { to, .. } | RemovedStage::AddedWithHmacOf { to, .. } => {
            let is_part_of_current_key = state.key(name).is_some_and(|key| key.request_id == to);
            if !is_part_of_current_key {
                return None;
            }
            // An added key doesn't expire, so it has no remaining hours.
            (None, restorable_versions(state, name, id))
        }
    };

    Some(RemovedKeySummary {
        name: name.to_owned(),
        id,
        created_at: deleted.key.created_at,
        attributes: state.attributes(name, id).cloned().unwrap_or_default(),
        signing_type: deleted.key.signing_type(),
        deleted_at: deleted.deleted_at,
        hours,
        restorable_versions: versions,
    })
}

/// Builds the operation that restores the removed key `key` under the name `to`, with the keys that
/// are part of it.
fn move_op(
    state: &State,
    seals: &RecordSealer,
    name: &str,
    key: RequestId,
    to: &str,
) -> Result<Op, SealError> {
    let added_ids = state.added_keys(name, key).map(|(id, _)| id);
    let reseal = |id| Ok::<_, SealError>((id, reseal_for_name(state, seals, name, id, to)?));
    let sealed_added_keys = added_ids.map(reseal).collect::<Result<Vec<_>, _>>()?;
    let (_, sealed) = reseal(key)?;

    let name = name.to_owned();
    let to = to.to_owned();
    if sealed_added_keys.is_empty() {
        return Ok(Op::RestoreKeyAs {
            name,
            key,
            to,
            sealed,
        });
    }

    let mut sealed_group = sealed_added_keys;
    sealed_group.push((key, sealed));
    Ok(Op::RestoreKeyGroupAs {
        name,
        key,
        to,
        sealed: sealed_group,
    })
}

/// Re-encrypts all versions of a removed key, binding them to the new name. The list is empty if
/// the key doesn't exist.
fn reseal_for_name(
    state: &State,
    seals: &RecordSealer,
    name: &str,
    id: RequestId,
    to: &str,
) -> Result<Vec<SealedVersion>, SealError> {
    let Some(mut removed) = state.removed_key(name, id) else {
        return Ok(Vec::new());
    };

    let mut sealed = Vec::new();
    for (number, secret) in removed.key.material_mut() {
        let value = open_version(seals, state, name, number, secret)?;
        sealed.push(SealedVersion {
            version: number,
            sealed: seal_version(seals, state, to, number, &value)?,
        });
    }
    Ok(sealed)
}
