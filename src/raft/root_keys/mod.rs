//! The root keys of this node and of the other members.

pub(crate) mod old_records;
pub(crate) mod request;
pub(crate) mod used;

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use keswick_base::tasks::published::Published;
use keswick_crypto::at_rest::{Keyring, RootKeyId};

use crate::local_node::LocalNode;
use crate::peers::Peers;
use crate::requests::reads::Reads;
use crate::root_keys::request::RootKeyRequestHandler;
use crate::root_keys::used::UsedRootKeys;
use crate::transport::key_shares::KeyShareRequestHandler;
use crate::transport::tls::{ClusterTls, TlsError};

/// Tracks which root keys the members have, and responds to their requests for root keys and key
/// shares.
pub struct RootKeys {
    local: Arc<LocalNode>,
    peers: Arc<Peers>,
    reads: Arc<Reads>,
    pub(crate) tls: ClusterTls,
    /// IDs of the root keys that this node has loaded. Reported to other nodes.
    pub(crate) loaded: Published<Vec<RootKeyId>>,
    used_root_keys: UsedRootKeys,
    /// ID of the last node that was refused a root key, to avoid logging every refusal.
    refused_root_key: AtomicU64,
    /// Returns a root key to a restarted member that previously held it.
    root_key: OnceLock<RootKeyRequestHandler>,
    /// Passes the key shares entered on this node to members that are still sealed.
    key_shares: OnceLock<KeyShareRequestHandler>,
}

impl RootKeys {
    pub(crate) fn new(
        local: &Arc<LocalNode>,
        peers: &Arc<Peers>,
        reads: &Arc<Reads>,
        tls: ClusterTls,
        loaded: Published<Vec<RootKeyId>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: Arc::clone(local),
            peers: Arc::clone(peers),
            reads: Arc::clone(reads),
            tls,
            loaded,
            used_root_keys: UsedRootKeys::new(local.storage.directory()),
            refused_root_key: AtomicU64::new(0),
            root_key: OnceLock::new(),
            key_shares: OnceLock::new(),
        })
    }

    /// Proves to the other nodes from now on that this node has the root keys of `keyring`.
    ///
    /// # Errors
    ///
    /// [`TlsError`] if a certificate can't be created. Nothing is changed in that case.
    pub fn prove_root_keys(&self, keyring: &Keyring) -> Result<(), TlsError> {
        self.tls.prove_root_keys(keyring)
    }
}
