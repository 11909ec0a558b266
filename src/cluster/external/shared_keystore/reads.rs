//! Decides whether a node may serve what it has read from a keystore that the other nodes have not
//! confirmed yet.
//!
//! Such a keystore may be a copy that still has keys which the cluster has deleted. The node
//! therefore serves a key only if a majority has it too. Without a quorum the node can't find that
//! out, and serves the key, because the use of keys must survive the failure of the other nodes.
//!
//! The keystore is *verified* (`Proven`) once a majority has confirmed that it sees the same one.
//! `Apart` means that other nodes see a different one. A *probe* is the request that asks them.
//! `ensure_shared` fails unless the keystore is verified, and sends a probe if necessary.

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
    /// Records that this keystore replaces `former` in a reload that has not changed its settings.
    /// If `former` was verified, keys are served without a confirmation, so that a reload during an
    /// outage doesn't stop this node.
    pub fn continue_after(&self, former: &Self) {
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

    /// Reads a key. If the keystore may be an outdated copy, the other nodes must confirm the key.
    pub(super) async fn read(&self, name: KeyName<'_>) -> Result<SecretBytes, StoreError> {
        let value = self.check_read_result(self.store.get(name).await).await?;
        if self.may_be_outdated_copy() && !self.may_serve(name, &value).await {
            return Err(cluster_unavailable(NotShared::Unproven));
        }
        Ok(value)
    }

    /// Reads a key that may have been deleted recently.
    ///
    /// The other nodes can't confirm such a key: they may read from a lagging replica of the
    /// keystore, which still has the deleted key. So if this node has a quorum, it requires that
    /// the whole keystore is verified.
    pub(super) async fn read_newest(&self, name: KeyName<'_>) -> Result<SecretBytes, StoreError> {
        let value = self
            .check_read_result(self.store.get_newest(name).await)
            .await?;

        if self.may_be_outdated_copy() && self.members.has_quorum() {
            self.ensure_shared().await.map_err(cluster_unavailable)?;
        }
        Ok(value)
    }

    /// Returns whether the keystore may have keys that the cluster has deleted: it is not verified,
    /// and the cluster has deleted at least one key.
    fn may_be_outdated_copy(&self) -> bool {
        let is_trusted = {
            let state = self.state();
            state.status == VerificationStatus::Proven || state.was_proven_before_reload
        };
        !is_trusted && self.members.has_removed_keys()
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

        // An earlier verification would stand until a majority contradicts it. This key has none,
        // so it needs a majority that confirms it.
        let was_proven = false;
        match responses.map(|responses| evaluate_responses(&responses, was_proven)) {
            Some(VerificationStatus::Proven) => true,
            Some(VerificationStatus::Apart(_)) => false,
            Some(VerificationStatus::Unproven) | None => !self.members.has_quorum(),
        }
    }

    /// Passes a read result through unless the result of the verification forbids that.
    ///
    /// `NotFound` requires confirmation that all nodes see the same keystore. A successful read is
    /// rejected only if other nodes are known to see a different one.
    async fn check_read_result<T>(&self, result: Result<T, StoreError>) -> Result<T, StoreError> {
        let was_probed = self.state().probed_at.is_some();
        match result {
            Ok(value) => {
                // Wait only for the first verification: an existing key can be used without contact
                // to the other nodes.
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
