//! Decides whether a node may serve what it has read from its external keystore.
//!
//! That depends on whether the other nodes see the same keystore, which the node asks them with a
//! [shared-keystore probe](crate::external::shared_keystore). The result is the keystore's status:
//!
//! | status | meaning | key found | key missing |
//! |---|---|---|---|
//! | `Proven` | a majority sees the same keystore | served | reported as missing |
//! | `Unproven` | too few nodes have responded | served, with the exception below | error |
//! | `Apart` | other nodes see a different keystore | error | error |
//!
//! The exception applies once the cluster has deleted any key. An unproven keystore may then be an
//! outdated copy that still has the key. So the node sends a probe for each key that it reads, and
//! serves the key only if a majority has it too. A node without a quorum serves the key unless
//! another node contradicts, because keys must stay usable when the other nodes fail.
//!
//! `ensure_shared` fails unless the keystore is proven, and sends a probe if necessary.

use std::pin::pin;
use std::time::Duration;

use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_crypto::random;
use keswick_keystore::StoreError;
use keswick_raft::SharedKeystoreChallenge;

use super::proof::proof;
use super::verification::evaluate_responses;
use super::{MemberProber, NotShared, SharedKeyStore, VerificationStatus};
use crate::error::cluster_unavailable;

/// How long a node without a quorum waits for the other nodes to confirm a key.
const WAIT_WITHOUT_QUORUM: Duration = Duration::from_secs(1);

impl<M: MemberProber> SharedKeyStore<M> {
    /// Inherits the proof of `former`, which this keystore replaces in a reload that has not
    /// changed its settings. If `former` was proven, keys are served without a probe for each, so
    /// that a reload during an outage doesn't stop this node.
    pub fn inherit_proof_from(&self, former: &Self) {
        let was_proven = {
            let former = former.state();
            match former.status {
                VerificationStatus::Proven => true,
                VerificationStatus::Unproven => former.was_proven_before_reload,
                VerificationStatus::Apart(_) => false,
            }
        };
        self.state().was_proven_before_reload = was_proven;
    }

    /// Reads a key. If the keystore may be an outdated copy, the other nodes must have the key too.
    pub(super) async fn read(&self, name: KeyName<'_>) -> Result<SecretBytes, StoreError> {
        let value = self.check_read_result(self.store.get(name).await).await?;
        if self.may_be_outdated_copy() && !self.may_serve(name, &value).await {
            return Err(cluster_unavailable(NotShared::Unproven));
        }
        Ok(value)
    }

    /// Reads a key from the keystore's primary server, because it may have been deleted recently.
    ///
    /// A probe for this one key would prove nothing: the other nodes may read from a lagging
    /// replica, which still has the deleted key. So a node with a quorum requires instead that the
    /// whole keystore is proven.
    pub(super) async fn read_newest(&self, name: KeyName<'_>) -> Result<SecretBytes, StoreError> {
        let value = self
            .check_read_result(self.store.get_newest(name).await)
            .await?;

        if self.may_be_outdated_copy() && self.members.has_quorum() {
            self.ensure_shared().await.map_err(cluster_unavailable)?;
        }
        Ok(value)
    }

    /// Returns whether the keystore may have keys that the cluster has deleted: it is not proven,
    /// and the cluster has deleted at least one key.
    fn may_be_outdated_copy(&self) -> bool {
        let is_proven = {
            let state = self.state();
            state.status == VerificationStatus::Proven || state.was_proven_before_reload
        };
        !is_proven && self.members.has_ever_deleted_key()
    }

    /// Returns whether a majority has the key `name` with this `value`, or this node has no quorum
    /// and no other node contradicts it.
    async fn may_serve(&self, name: KeyName<'_>, value: &SecretBytes) -> bool {
        let Ok(nonce) = random::array::<16>() else {
            return false;
        };
        // Ask about this one key only.
        let probe = SharedKeystoreChallenge {
            nonce: nonce.to_vec(),
            keys: vec![(
                name.as_str().to_owned(),
                proof(&nonce, name.as_str(), value),
            )],
            ..SharedKeystoreChallenge::default()
        };

        // With a quorum, wait for the responses as long as it takes. Without one, give up early.
        let mut responses = pin!(self.members.probe(&probe));
        let responses = match tokio::time::timeout(WAIT_WITHOUT_QUORUM, &mut responses).await {
            Ok(responses) => responses,
            Err(_) if self.members.has_quorum() => responses.await,
            Err(_) => None,
        };

        // The responses are judged like those for a whole keystore, but concern only this key.
        let key_status =
            responses.map(|responses| evaluate_responses(&responses, /* was_proven */ false));
        match key_status {
            // A majority has the key.
            Some(VerificationStatus::Proven) => true,
            // Another node contradicts.
            Some(VerificationStatus::Apart(_)) => false,
            // Too few nodes have responded.
            Some(VerificationStatus::Unproven) | None => !self.members.has_quorum(),
        }
    }

    /// Applies the table in the module documentation to the `result` of a read. The callers apply
    /// the exception for an outdated copy.
    async fn check_read_result<T>(&self, result: Result<T, StoreError>) -> Result<T, StoreError> {
        let was_probed = self.state().probed_at.is_some();
        match result {
            Ok(value) => {
                // Probe only if this node has never done so. Later reads use the last status, so
                // that they don't wait for unreachable nodes.
                let verification = if was_probed {
                    self.verification_result()
                } else {
                    self.ensure_shared().await
                };
                match verification {
                    Ok(()) | Err(NotShared::Unproven) => Ok(value),
                    Err(problem @ NotShared::Apart { .. }) => Err(cluster_unavailable(problem)),
                }
            }
            Err(absent @ (StoreError::NotFound | StoreError::Deleted { .. })) => {
                self.ensure_shared().await.map_err(cluster_unavailable)?;
                Err(absent)
            }
            Err(error) => Err(error),
        }
    }
}
