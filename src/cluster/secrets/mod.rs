//! The KV secrets of storage systems. Start with [`SecretStore`], then read `read.rs`.
//!
//! A storage system keeps its own encryption key in a secret. An outdated response could destroy
//! that key in two ways. The storage system creates a new key if the secret seems to be absent. The
//! storage system also writes back values that it has read. Every call therefore waits for a
//! [read barrier](keswick_raft::Reads::read_barrier). Nothing is cached.
//!
//! A secret is stored like a key with versions, under a
//! [stored name](keswick_base::stored_name::StoredName) that no key can have.

mod admin;
mod import;
mod read;
#[cfg(test)]
mod tests;
mod write;

use std::collections::BTreeMap;

use keswick_base::limits::{
    CLUSTER_KEYS_MAX, CLUSTER_SECRET_BYTES_MAX, CLUSTER_VERSIONS_MAX, KEY_VERSIONS_MAX,
    SECRET_VALUE_BYTES_MAX,
};
use keswick_base::stored_name::StoredName;
use keswick_keystore::StoreError;
use keswick_keystore::versions::unsupported;
use keswick_raft::{ClusterError, ProposeError, RaftHandle};
use keswick_state_machine::{Rejection, State};
use keswick_wire::transit::kv::CAS_MISMATCH;

pub(crate) use self::read::status_of;
pub use self::write::SecretVersionChange;
use crate::error::{CLUSTER_STORE, awaits_merge, failed, propose_error, unavailable};
use crate::keys::keystore::RaftKeyStore;
use crate::replica::Replica;
use crate::root_key::seals::SealError;

/// Total size of all secrets at which the operator is warned: 80 % of the limit.
const WARNING_BYTES: usize = CLUSTER_SECRET_BYTES_MAX / 5 * 4;

/// Why a call for a secret has failed. No message contains a value.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    /// It is proven that there is no such secret, version or folder.
    #[error("no such secret or version")]
    Absent,
    /// The highest version is not the one that the client expects.
    #[error("{CAS_MISMATCH}")]
    CasMismatch,
    /// The request exceeds a limit, and has changed nothing.
    #[error("{0}")]
    Limit(String),
    /// The state of the secret doesn't allow the admin's change.
    #[error("{0}")]
    Conflict(String),
    /// The cluster can't serve the call. This never means that a secret is absent.
    #[error(transparent)]
    Store(StoreError),
}

impl SecretError {
    /// Returns the error of a server that has no keys of its own, and therefore no secrets.
    pub fn unsupported() -> Self {
        let reason = "KV secrets need a cluster that stores its own keys and is not migrating them";
        unsupported(CLUSTER_STORE, reason.to_owned()).into()
    }
}

impl From<StoreError> for SecretError {
    fn from(error: StoreError) -> Self {
        match error {
            // Secrets share code with keys, and that code returns these errors if a concurrent
            // change came first. They don't prove that the secret is absent, so report a timeout,
            // after which the client retries.
            StoreError::NotFound | StoreError::Exists => ClusterError::TimedOut.into(),
            error => Self::Store(error),
        }
    }
}

impl From<ClusterError> for SecretError {
    fn from(error: ClusterError) -> Self {
        Self::Store(unavailable(error))
    }
}

impl From<SealError> for SecretError {
    fn from(error: SealError) -> Self {
        Self::Store(failed(error))
    }
}

impl From<ProposeError> for SecretError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::Rejected(Rejection::TooMany) => Self::Limit(format!(
                "the cluster has reached a limit: {} MiB of secrets in all mounts together, \
                 {CLUSTER_KEYS_MAX} keys and secrets, or {CLUSTER_VERSIONS_MAX} versions; see 'kes \
                 diagnose', 'kes kv ls --deleted' and 'kes kv purge'",
                CLUSTER_SECRET_BYTES_MAX >> 20
            )),
            error => propose_error(error).into(),
        }
    }
}

/// Reads and changes secrets. It wraps the cluster's keystore, but its methods take only the paths
/// of secrets, so they can't reach a key. Clones share their state.
#[derive(Clone)]
pub struct SecretStore<R: Replica = RaftHandle>(pub(crate) RaftKeyStore<R>);

impl<R: Replica> SecretStore<R> {
    /// Catches up with the leader, and then calls `read` like [`Self::with_state`].
    async fn with_current_state<T>(
        &self,
        read: impl FnOnce(&State) -> Result<T, SecretError>,
    ) -> Result<T, SecretError> {
        self.0.raft.read_barrier().await?;
        self.with_state(read)
    }

    /// Calls `read` with this node's state, if that state can serve secrets.
    fn with_state<T>(
        &self,
        read: impl FnOnce(&State) -> Result<T, SecretError>,
    ) -> Result<T, SecretError> {
        self.0.raft.with_state(|state| {
            if state.cluster_id().is_none() {
                return Err(ClusterError::NotMember.into());
            }
            if state.restore_in_progress().is_some() {
                return Err(ClusterError::Restoring.into());
            }
            if state.keys_elsewhere() {
                return Err(SecretError::unsupported());
            }

            read(state)
        })
    }

    /// Checks that no other site or cluster can have changes that `state` lacks.
    ///
    /// Such changes can exist if a second site has taken over the cluster and the data of the first
    /// site still awaits a merge, or if a second cluster with the same ID is running.
    fn check_has_all_changes(&self, state: &State) -> Result<(), SecretError> {
        if state.awaits_merge() {
            return Err(awaits_merge().into());
        }

        match self.0.raft.duplicate_cluster_error() {
            Some(error) => Err(error.into()),
            None => Ok(()),
        }
    }

    /// Returns the error for a secret that `state` lacks: `Absent` only if no other site or cluster
    /// can have it.
    fn absence_error(&self, state: &State) -> SecretError {
        match self.check_has_all_changes(state) {
            Ok(()) => SecretError::Absent,
            Err(error) => error,
        }
    }
}

/// Checks that a secret can have a version with this `number` and value.
fn check_limits(number: u32, json: &str) -> Result<(), SecretError> {
    if json.len() > SECRET_VALUE_BYTES_MAX {
        return Err(SecretError::Limit(format!(
            "a value can have at most {SECRET_VALUE_BYTES_MAX} bytes of JSON"
        )));
    }
    if number > KEY_VERSIONS_MAX {
        return Err(SecretError::Limit(format!(
            "a secret can have at most {KEY_VERSIONS_MAX} versions, and none is ever dropped"
        )));
    }
    Ok(())
}

/// Returns the warning of [`secret_limit_warning`] for a diagnosis, which also names the largest
/// mount. A secret outside the configured `mounts` counts for the first segment of its path.
pub(crate) fn secret_limit_diagnosis(state: &State, mounts: &[String]) -> Option<String> {
    let warning = secret_limit_warning(state)?;
    // Below this size, the warning is about the versions of one secret, so no mount is named.
    if state.secret_usage().bytes < WARNING_BYTES {
        return Some(warning);
    }

    let mut sizes = BTreeMap::<&str, usize>::new();
    for (path, bytes) in state.secret_sizes() {
        let contains_secret = |mount: &&str| {
            path.strip_prefix(mount)
                .is_some_and(|rest| rest.starts_with('/'))
        };
        let mount = mounts
            .iter()
            .map(String::as_str)
            .find(contains_secret)
            .or_else(|| path.split('/').next())?;
        *sizes.entry(mount).or_default() += bytes;
    }

    let (mount, bytes) = sizes.into_iter().max_by_key(|(_, bytes)| *bytes)?;
    Some(format!(
        "{warning}; the largest mount, '{mount}', has {} MiB",
        bytes >> 20
    ))
}

/// Returns a warning if the secrets use 80 % of a limit, and otherwise `None`.
pub(crate) fn secret_limit_warning(state: &State) -> Option<String> {
    let usage = state.secret_usage();
    if usage.bytes >= WARNING_BYTES {
        return Some(format!(
            "the KV secrets use {} of at most {} MiB",
            usage.bytes >> 20,
            CLUSTER_SECRET_BYTES_MAX >> 20
        ));
    }

    // `with_many_versions` lists only the secrets that are close to the limit of versions.
    let version_counts = usage.with_many_versions.iter().filter_map(|name| {
        state
            .latest_version(name)
            .zip(StoredName::decode(name).secret_path())
    });
    let (count, path) = version_counts.max()?;
    Some(format!(
        "the KV secret '{path}' has {count} of at most {KEY_VERSIONS_MAX} versions"
    ))
}
