//! Verifies that all nodes in a cluster use the same external keystore.
//!
//! A path may point to a local disk on each node, or a volume may be missing on one node. Each node
//! would then have its own keys under the same names, and all would look healthy. To detect this, a
//! node writes a temporary entry to the keystore. If the keystore rejects that write, the node
//! proves instead that it knows some existing keys. The other nodes check this evidence against
//! their own keystore ([`SharedKeystoreChallenge`]). One such exchange is called a *shared-keystore
//! probe*.
//!
//! Until a majority confirms the keystore, the node refuses to change keys or report them as
//! missing, and the module `reads` decides which keys it serves. If other nodes see a different
//! keystore, it serves no keys at all.
//!
//! A confirmed keystore stays confirmed until a majority sees a different one, so that one
//! misconfigured node doesn't stop the others.

mod proof;
mod reads;
mod respond_to_probe;
mod send_probe;
mod verification;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Duration;

use keswick_base::limits::KEYS_COMPARED_MAX;
use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_http_client::CircuitView;
use keswick_keystore::command::{ChangeOutcome, KeyCommand};
use keswick_keystore::fs::AsyncDirectory;
use keswick_keystore::{
    Extension, KeyStore, KeystoreGuarantees, Page, StoreDescription, StoreFuture,
};
use keswick_raft::{KeystoreProbeResult, RaftHandle, SharedKeystoreChallenge};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::error::cluster_unavailable;

/// Time without contact after which a node assumes that it has no quorum. It is longer than a usual
/// election.
const QUORUM_CONTACT_AGE_MAX: Duration = Duration::from_secs(5);

/// Sends keystore probes to the other members of the cluster.
pub trait MemberProber: Send + Sync + 'static {
    /// Sends `probe` to the other members and returns their names and responses, or `None` if this
    /// node is not a member. See [`keswick_raft::Peers::probe_members`].
    fn probe(
        &self,
        probe: &SharedKeystoreChallenge,
    ) -> impl Future<Output = Option<Vec<(String, KeystoreProbeResult)>>> + Send;

    /// Returns whether the cluster has ever deleted a key.
    fn has_ever_deleted_key(&self) -> bool;

    /// Returns whether this node has had contact with a quorum in the last few seconds.
    fn has_quorum(&self) -> bool;
}

impl MemberProber for RaftHandle {
    async fn probe(
        &self,
        probe: &SharedKeystoreChallenge,
    ) -> Option<Vec<(String, KeystoreProbeResult)>> {
        self.peers().probe_members(probe).await
    }

    fn has_ever_deleted_key(&self) -> bool {
        self.local().with_state(|state| state.delete_epoch() > 0)
    }

    fn has_quorum(&self) -> bool {
        self.local()
            .contact_age()
            .is_some_and(|age| age < QUORUM_CONTACT_AGE_MAX)
    }
}

/// Wraps an external keystore, and tracks whether the other nodes are known to use the same one.
pub struct SharedKeyStore<M: MemberProber = RaftHandle> {
    store: Arc<dyn KeyStore>,
    members: M,
    /// Reference to this keystore for the task that verifies it.
    this: Weak<Self>,
    state: Mutex<State>,
    /// Allows one verification at a time.
    verification_lock: Arc<tokio::sync::Mutex<()>>,
    /// Whether a new verification is scheduled because another node's probe didn't match this
    /// keystore.
    is_reverification_scheduled: AtomicBool,
}

struct State {
    status: VerificationStatus,
    /// When the last verification ended, or `None` before the first one.
    probed_at: Option<Instant>,
    /// Names of keys that probably exist. Probes use them to avoid listing the keystore.
    names: Vec<String>,
    /// When other nodes last failed to find a temporary entry that this node had created. `None` if
    /// that never happened, or if they have found a later entry.
    entry_missed_at: Option<Instant>,
    /// True after a configuration reload, if the previous keystore had the same settings and was
    /// `Proven`. Keys are then served without asking the other nodes.
    was_proven_before_reload: bool,
}

/// Result of comparing this node's keystore with those of the other nodes.
#[derive(Clone, PartialEq, Eq, Debug)]
enum VerificationStatus {
    /// Too few nodes have responded.
    Unproven,
    /// A majority sees the same keystore.
    Proven,
    /// These nodes see a different keystore.
    Apart(Vec<String>),
}

/// Reason why a node refuses to use its external keystore.
#[derive(Clone, Debug, thiserror::Error)]
pub enum NotShared {
    /// Too few nodes have responded to verify that they see the same keystore.
    #[error(
        "failed to verify that the other nodes see the same keystore: too few nodes are responding"
    )]
    Unproven,
    /// Other nodes see a different keystore.
    #[error(
        "this node does not see the same keystore as {}: {keystore}; check that its volume is \
         mounted here and that the settings of `keystore` are the same on all nodes, then restart \
         this node or run 'kes reload'",
        others.join(", ")
    )]
    Apart {
        /// Type and location of this node's keystore.
        keystore: String,
        /// Names of the nodes that see a different keystore.
        others: Vec<String>,
    },
}

impl<M: MemberProber> SharedKeyStore<M> {
    /// Wraps `store`. `names` lists keys that probably exist in it.
    pub fn new(store: Arc<dyn KeyStore>, members: M, mut names: Vec<String>) -> Arc<Self> {
        names.truncate(KEYS_COMPARED_MAX);
        let state = State {
            status: VerificationStatus::Unproven,
            probed_at: None,
            names,
            entry_missed_at: None,
            was_proven_before_reload: false,
        };

        Arc::new_cyclic(|this| Self {
            store,
            members,
            this: Weak::clone(this),
            state: Mutex::new(state),
            verification_lock: Arc::default(),
            is_reverification_scheduled: AtomicBool::new(false),
        })
    }

    /// Returns the wrapped keystore, which bypasses the verification.
    pub fn store(&self) -> &Arc<dyn KeyStore> {
        &self.store
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl<M: MemberProber> KeyStore for SharedKeyStore<M> {
    fn describe(&self) -> StoreDescription {
        self.store.describe()
    }

    fn properties(&self) -> KeystoreGuarantees {
        self.store.properties()
    }

    fn files(&self) -> Option<&AsyncDirectory> {
        self.store.files()
    }

    fn status(&self) -> StoreFuture<'_, Duration> {
        Box::pin(async {
            let latency = self.store.status().await?;
            // An unproven keystore counts as available, because the node can still read existing
            // keys from it.
            match self.ensure_shared().await {
                Err(problem @ NotShared::Apart { .. }) => Err(cluster_unavailable(problem)),
                Ok(()) | Err(NotShared::Unproven) => Ok(latency),
            }
        })
    }

    fn circuit(&self) -> Option<CircuitView> {
        self.store.circuit()
    }

    fn change<'a>(&'a self, command: &'a KeyCommand) -> StoreFuture<'a, ChangeOutcome> {
        Box::pin(async move {
            self.ensure_shared().await.map_err(cluster_unavailable)?;
            self.store.change(command).await
        })
    }

    fn get<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        Box::pin(self.read(name))
    }

    fn get_newest<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        Box::pin(self.read_newest(name))
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        start: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, Page> {
        Box::pin(async move {
            self.ensure_shared().await.map_err(cluster_unavailable)?;
            self.store.list(prefix, start, limit).await
        })
    }

    fn check_listing_is_whole(&self) -> StoreFuture<'_, ()> {
        self.store.check_listing_is_whole()
    }

    fn sample(&self, limit: usize) -> StoreFuture<'_, Vec<String>> {
        Box::pin(async move {
            self.ensure_shared().await.map_err(cluster_unavailable)?;
            self.store.sample(limit).await
        })
    }

    fn close(&self) -> StoreFuture<'_, ()> {
        self.store.close()
    }

    fn extension(&self) -> Extension<'_> {
        Extension::None
    }
}

#[cfg(test)]
mod tests;
