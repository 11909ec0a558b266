//! Rotates keys in the cluster.
//!
//! A rotation has two steps. The new version is first stored for decryption only, in the stage
//! `VersionStage::Added`. Once all reachable members have it, it is used for encryption. Only a
//! node that was unreachable can therefore receive a ciphertext with an unknown version, and that
//! node catches up before decrypting.

use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt as _;
use keswick_base::clock::Timestamp;
use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_crypto::signing::SigningKeyType;
use keswick_keystore::StoreError;
use keswick_keystore::versions::too_many_versions;
use keswick_raft::{ProposeError, request_id};
use keswick_state_machine::{
    Op, Outcome, Rejection, RequestId, State, VersionRecord, VersionStage,
};
use tokio::time::{Instant, timeout_at};

use crate::error::{CLUSTER_STORE, failed, propose_error};
use crate::keys::keystore::{RaftKeyStore, SEAL_ATTEMPTS_MAX};
use crate::keys::memory::check_memory;
use crate::keys::signing::new_version;
use crate::replica::Replica;
use crate::root_key::records::seal_version;

/// How long a rotation waits for other rotations of its key.
const ROTATION_WAIT_MAX: Duration = Duration::from_secs(5);

/// Minimum number of attempts to add a version, even past the deadline. An attempt also fails if
/// the root key changes concurrently, and that must not make the request fail.
const ROTATION_ATTEMPTS_MIN: usize = SEAL_ATTEMPTS_MAX;

/// Maximum number of attempts to add a version. An attempt fails if another node has added one
/// first.
const ROTATION_ATTEMPTS_MAX: usize = 200;

/// Key ID and number of a version that is about to be added.
struct NextVersion {
    key: RequestId,
    number: u32,
    number_max: u32,
    signing_type: Option<SigningKeyType>,
}

/// The key material for a new version.
struct NewMaterial {
    value: SecretBytes,
    /// Type of the key pair in `value`, or `None` if `value` is an encryption key.
    signing_type: Option<SigningKeyType>,
}

impl NewMaterial {
    /// Replaces the material unless it suits a key of `signing_type`. A signing key gets a new key
    /// pair, and an encryption key gets `encryption_key`.
    async fn adapt_to(
        &mut self,
        signing_type: Option<SigningKeyType>,
        encryption_key: &SecretBytes,
    ) -> Result<(), StoreError> {
        if signing_type != self.signing_type {
            self.value = new_version(signing_type, encryption_key).await?;
            self.signing_type = signing_type;
        }
        Ok(())
    }
}

/// Waits for `lock` and returns its guard, or `None` if `deadline` passes first.
async fn lock_before<G>(deadline: Instant, lock: impl Future<Output = G>) -> Option<G> {
    let mut lock = pin!(lock);
    match lock.as_mut().now_or_never() {
        // The lock was free, so no timer is needed.
        Some(guard) => Some(guard),
        None => timeout_at(deadline, lock).await.ok(),
    }
}

impl<R: Replica> RaftKeyStore<R> {
    /// Rotates the key `name` to the new version `value`, and returns the number of that version.
    pub(crate) async fn add_and_activate_version(
        &self,
        name: &str,
        value: &SecretBytes,
    ) -> Result<u32, StoreError> {
        let NextVersion { key, number, .. } = self.add_decrypt_only_version(name, value).await?;
        self.raft.until_applied_by_all().await;

        let request_id = request_id().map_err(propose_error)?;
        let name = name.to_owned();
        let op = Op::UseVersion { name, key, number };
        match self.raft.propose(request_id, op).await {
            Ok(Outcome::Done) => Ok(number),
            Ok(other) => Err(propose_error(ProposeError::unexpected(&other))),
            // The key was deleted, and another key may now have its name.
            Err(ProposeError::Rejected(Rejection::Changed)) => Err(StoreError::NotFound),
            Err(error) => Err(propose_error(error)),
        }
    }

    /// Adds a key version that is initially used only for decryption.
    async fn add_decrypt_only_version(
        &self,
        name: &str,
        value: &SecretBytes,
    ) -> Result<NextVersion, StoreError> {
        let lock = self
            .name_locks
            .lock(KeyName::parse(name).ok_or(StoreError::NotFound)?);
        let deadline = Instant::now() + ROTATION_WAIT_MAX;
        // Wait for this node's other rotations of the key. After the deadline, continue without the
        // lock: they may hang because the cluster is unavailable, and this one should then report
        // that error.
        let _guard = lock_before(deadline, lock).await;

        let request_id = request_id().map_err(propose_error)?;
        let mut material = NewMaterial {
            value: value.clone(),
            signing_type: None,
        };
        for attempt in 0..ROTATION_ATTEMPTS_MAX {
            if attempt >= ROTATION_ATTEMPTS_MIN && Instant::now() > deadline {
                break;
            }

            self.until_bootstrapped().await?;
            let next = self
                .load_or_not_found(|state| Ok(next_version(state, name)))
                .await?;
            let number = next.number;
            if number > next.number_max {
                return Err(too_many_versions(next.number_max));
            }
            check_memory(&self.raft).await?;

            // Check the type in every attempt, because another key may have taken the name.
            material.adapt_to(next.signing_type, value).await?;

            let sealed = self.raft.with_state(|state| {
                seal_version(&self.seals, state, name, number, &material.value).map_err(failed)
            });
            let op = Op::AddVersion {
                name: name.to_owned(),
                key: next.key,
                number,
                record: VersionRecord {
                    request_id,
                    stage: VersionStage::Added,
                    sealed: sealed?,
                    created_at: Timestamp::now(),
                },
            };

            match self.raft.propose(request_id, op).await {
                Ok(Outcome::Done) => return Ok(next),
                Ok(other) => return Err(propose_error(ProposeError::unexpected(&other))),
                // Retry: the root key was rotated after encrypting, or the key was rotated or
                // replaced concurrently.
                Err(ProposeError::Rejected(Rejection::WrongEpoch | Rejection::Changed)) => {}
                Err(error) => return Err(propose_error(error)),
            }
        }

        Err(StoreError::Overloaded {
            store: CLUSTER_STORE,
        })
    }
}

fn next_version(state: &State, name: &str) -> Option<NextVersion> {
    let key = state.key(name)?;
    let number = state.next_version(name)?;
    Some(NextVersion {
        key: key.request_id,
        number,
        number_max: key.versions_max(),
        signing_type: key.signing_type(),
    })
}
