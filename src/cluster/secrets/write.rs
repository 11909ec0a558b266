//! The changes that clients make to secrets.
//!
//! Secrets are stored like keys, so the operations are named after keys. Their field `key` is the
//! [key ID](keswick_state_machine::RequestId) of the secret.

use std::collections::BTreeSet;
use std::time::Duration;

use keswick_base::clock::Timestamp;
use keswick_base::secret_path::SecretPath;
use keswick_crypto::secret_value::SecretValue;
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_raft::{ClusterError, ProposeError, new_proposals, request_id};
use keswick_state_machine::{
    KeyKind, KeyRecord, Op, Outcome, Rejection, RequestId, Sealed, SealedVersion, State,
    VersionChange, VersionRecord, VersionStage,
};
use keswick_wire::transit::kv::{SecretWrite, VersionMetadata, VersionStatus};
use tokio::time::{Instant, timeout_at};

use super::read::stage_of;
use super::{SecretError, SecretStore, check_limits};
use crate::keys::memory::check_local_memory;
use crate::replica::Replica;
use crate::root_key::records::seal_version;

/// How long a write is repeated while other writes of its secret come first.
const CONTENTION_TIMEOUT: Duration = Duration::from_secs(5);

/// What a client does to versions of a secret.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SecretVersionChange {
    /// Makes the versions unreadable until they are undeleted.
    Delete,
    /// Makes deleted versions readable again.
    Undelete,
    /// Makes the versions unreadable. The admin can restore them during `cluster.keep_deleted`.
    Destroy,
}

impl<R: Replica> SecretStore<R> {
    /// Adds a version to a secret, or creates the secret.
    ///
    /// # Errors
    ///
    /// [`SecretError::Store`] if the outcome is unknown. After any other error, nothing has
    /// changed.
    pub async fn write(
        &self,
        path: &SecretPath,
        write: &SecretWrite<'_>,
    ) -> Result<VersionMetadata, SecretError> {
        let name = path.stored_name();
        // Catch up with the leader once. The attempts below read only the local state.
        self.with_current_state(|_| Ok(())).await?;
        if let Some(version) = self.try_write(name, write).await? {
            return Ok(version);
        }

        // Another write came first. Let this node's writers of the secret take turns. Only one of
        // them can win each round, so n writers would otherwise need n² proposals.
        let deadline = Instant::now() + CONTENTION_TIMEOUT;
        let Ok(_guard) = timeout_at(deadline, self.0.name_locks.lock_text(name)).await else {
            return Err(ClusterError::Overloaded.into());
        };
        while Instant::now() < deadline {
            if let Some(version) = self.try_write(name, write).await? {
                return Ok(version);
            }
        }

        Err(ClusterError::Overloaded.into())
    }

    /// Proposes the version after the highest one. Returns `None` if another change came first, and
    /// the proposal certainly had no effect. This node has then applied that other change.
    async fn try_write(
        &self,
        name: &str,
        write: &SecretWrite<'_>,
    ) -> Result<Option<VersionMetadata>, SecretError> {
        // Each attempt needs its own request ID, because the state machine remembers a rejected ID
        // and would reject it again.
        let id = request_id()?;
        let (op, version) = self.with_state(|state| self.write_op(state, id, name, write))?;
        check_local_memory(&self.0.raft)?;

        // Remember which secret gets the version, for the check below. `None` if the write creates
        // the secret.
        let secret_id = match op {
            Op::AddVersion { key, .. } => Some(key),
            _ => None,
        };

        match self.0.raft.propose(id, op).await {
            Ok(_) => return Ok(Some(version)),
            // Another change of the secret came first, or the root key was rotated.
            Err(ProposeError::Rejected(
                Rejection::Exists
                | Rejection::Changed
                | Rejection::NotFound
                | Rejection::WrongEpoch,
            )) => {}
            Err(error) => return Err(error.into()),
        }

        self.with_state(|state| check_rejection_is_certain(state, name, secret_id))?;
        Ok(None)
    }

    /// Builds the operation for a write with the request ID `id`, and describes its version.
    fn write_op(
        &self,
        state: &State,
        id: RequestId,
        name: &str,
        write: &SecretWrite<'_>,
    ) -> Result<(Op, VersionMetadata), SecretError> {
        self.check_has_all_changes(state)?;
        let highest = state.latest_version(name).unwrap_or(0);
        // `cas` (check-and-set) is the highest version that the client expects, or 0 for no secret.
        if write.cas.is_some_and(|cas| cas != i64::from(highest)) {
            return Err(SecretError::CasMismatch);
        }

        let number = highest + 1;
        check_limits(number, write.json)?;
        let value = SecretValue {
            origin: id.to_be_bytes(),
            json: write.json,
        };
        let sealed = seal_version(&self.0.seals, state, name, number, &value.encode())?;

        let created_at = Timestamp::now();
        let op = match state.key(name) {
            None => Op::CreateKey {
                name: name.to_owned(),
                record: secret_record(id, sealed, created_at),
            },
            Some(secret) => Op::AddVersion {
                name: name.to_owned(),
                key: secret.request_id,
                number,
                record: VersionRecord {
                    request_id: id,
                    stage: VersionStage::Used,
                    sealed,
                    created_at,
                },
            },
        };

        let version = VersionMetadata {
            number,
            created_at,
            status: VersionStatus::Readable,
        };
        Ok((op, version))
    }

    /// Changes the versions with these `numbers` in one log entry, or the highest version if
    /// `numbers` is `None`. Returns the numbers of the versions that needed the change.
    ///
    /// # Errors
    ///
    /// [`SecretError`] if the cluster is unavailable. An absent secret or version is no error.
    pub async fn change_versions(
        &self,
        path: &SecretPath,
        numbers: Option<BTreeSet<u32>>,
        change: SecretVersionChange,
    ) -> Result<Vec<u32>, SecretError> {
        let name = path.stored_name();
        let change = match change {
            SecretVersionChange::Delete => VersionChange::Disable,
            SecretVersionChange::Undelete => VersionChange::Enable,
            SecretVersionChange::Destroy => VersionChange::Remove(self.0.configured_retention()),
        };

        let affected = self
            .with_current_state(|state| {
                self.check_has_all_changes(state)?;
                affected_versions(state, name, numbers, change)
            })
            .await?;
        let Some((secret_id, numbers)) = affected else {
            return Ok(Vec::new());
        };

        let proposals = new_proposals(numbers.iter().map(|&number| Op::ChangeVersion {
            name: name.to_owned(),
            key: secret_id,
            number,
            change,
        }))?;
        for outcome in self.0.raft.propose_batch_with_ids(proposals).await? {
            match outcome {
                // The secret was removed in the meantime. Its versions are thus absent, which is no
                // error.
                Outcome::Rejected(Rejection::NotFound | Rejection::Changed) => {
                    return Ok(Vec::new());
                }
                Outcome::Rejected(other) => return Err(ProposeError::Rejected(other).into()),
                _ => {}
            }
        }

        Ok(numbers)
    }

    /// Removes a secret with all its versions. The admin can restore it during
    /// `cluster.keep_deleted`.
    ///
    /// # Errors
    ///
    /// [`SecretError`] if the cluster is unavailable. An absent secret is no error.
    pub async fn remove(&self, path: &SecretPath) -> Result<(), SecretError> {
        let name = path.stored_name();
        let exists = self
            .with_current_state(|state| {
                self.check_has_all_changes(state)?;
                Ok(state.key(name).is_some())
            })
            .await?;
        if !exists {
            return Ok(());
        }

        let op = Op::RemoveKey {
            name: name.to_owned(),
            deleted_at: Timestamp::now(),
            hours: self.0.configured_retention(),
        };
        match self.0.raft.propose(request_id()?, op).await {
            Ok(_) | Err(ProposeError::Rejected(Rejection::NotFound)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

/// Checks that a rejected write to the secret `secret_id` has certainly had no effect.
///
/// A proposal is sent again if its response is lost. The state machine recognizes such a repetition
/// only while the secret exists, at least as a removed one. After a purge, it rejects the
/// repetition even if the first proposal has succeeded.
fn check_rejection_is_certain(
    state: &State,
    name: &str,
    secret_id: Option<RequestId>,
) -> Result<(), SecretError> {
    let is_purged = secret_id.is_some_and(|id| !state.has_key(name, id));
    if is_purged {
        // Report an unknown outcome, because another attempt could bring the secret back.
        return Err(ClusterError::TimedOut.into());
    }
    Ok(())
}

/// Returns the ID of the secret `name`, and those of `numbers` whose versions `change` affects.
/// Returns `None` if it affects none.
fn affected_versions(
    state: &State,
    name: &str,
    numbers: Option<BTreeSet<u32>>,
    change: VersionChange,
) -> Result<Option<(RequestId, Vec<u32>)>, SecretError> {
    let Some((secret, highest)) = state.key(name).zip(state.latest_version(name)) else {
        return Ok(None);
    };

    let numbers = numbers.unwrap_or_else(|| [highest].into());
    let mut affected = Vec::new();
    for &number in numbers.range(FIRST_VERSION..=highest) {
        let stage = stage_of(state, name, number)?;
        // This is `None` if the change leaves the version as it is.
        let new_stage = change.stage_of_secret(state, stage);
        if new_stage.is_some() {
            affected.push(number);
        }
    }

    Ok((!affected.is_empty()).then_some((secret.request_id, affected)))
}

/// Returns the record of a new secret whose first version is `sealed`.
pub(super) fn secret_record(
    request_id: RequestId,
    sealed: Sealed,
    created_at: Timestamp,
) -> KeyRecord {
    KeyRecord {
        request_id,
        versions: vec![SealedVersion {
            version: FIRST_VERSION,
            sealed,
        }],
        created_at,
        kind: KeyKind::Secret,
    }
}
