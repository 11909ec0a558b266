//! Fetches root keys from other members after a restart, and passes key shares on to sealed
//! members.
//!
//! A node is *sealed* while it lacks a root key. Operators unseal it by entering enough *key
//! shares*, from which the root key is rebuilt. The shares are then *spent*, but the node keeps
//! them for a while, so that the operators don't have to enter them on every member.
//!
//! A *join secret* lets nodes authenticate each other without a root key. Each one yields the
//! *seed* from which a certificate authority for the connections between nodes is derived.

use std::future::pending;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use keswick_base::limits::STALENESS_INTERVAL;
use keswick_base::tasks::task;
use keswick_cluster::KeyShareCollector;
use keswick_crypto::at_rest::{Keyring, ShareTransportKey};
use keswick_raft::{SealedNodePeerClient, Settings};
use keswick_storage::StorageHandle;

use super::RunningCluster;
use crate::listen::start_listening;
use crate::secrets::join_secrets::JoinSecrets;
use crate::secrets::node_key;
use crate::secrets::root_keys::ConfiguredRootKeys;

/// How long a node keeps the key shares that unsealed it after the cluster has gained a quorum. The
/// quorum could be lost again before all members are unsealed.
const KEY_SHARE_RETENTION: Duration = Duration::from_secs(30);

impl RunningCluster {
    /// Offers the key shares entered on this node to sealed members. Drops the shares once the
    /// cluster has had a quorum for `KEY_SHARE_RETENTION`, because members can then fetch the root
    /// key itself.
    pub(super) fn offer_key_shares(&self) {
        let sealer = Arc::clone(&self.sealer);
        let share_collector = self.share_collector.clone();
        // A transport key, derived from a root key, encrypts the shares of that key between nodes.
        let transport_key_of = move |id| {
            sealer
                .keyring()
                .get(id)
                .map(ShareTransportKey::from_root_key)
        };
        let raft = self.node.handle().clone();
        raft.root_keys()
            .set_key_share_source(node_key::key_share_handler(
                share_collector.clone(),
                transport_key_of,
            ));

        // The task runs until the runtime shuts down.
        drop(task::spawn(async move {
            let mut quorum_since = None::<Instant>;
            loop {
                tokio::time::sleep(STALENESS_INTERVAL).await;
                // A read barrier succeeds only while the cluster has a quorum.
                if !share_collector.has_spent_shares() || raft.reads().read_barrier().await.is_err()
                {
                    quorum_since = None;
                    continue;
                }

                let since = quorum_since.get_or_insert_with(Instant::now);
                if since.elapsed() >= KEY_SHARE_RETENTION {
                    share_collector.drop_spent_shares();
                }
            }
        }));
    }

    /// Writes or removes the `node.key` file, which lets this node fetch its root keys from other
    /// members after a restart.
    ///
    /// The file is only kept if a root key has key shares, because it exists to spare operators
    /// from entering them. The nodes must also authenticate with a join secret: a sealed node has
    /// no root key with which it could connect to the other members.
    pub(super) async fn update_node_key_file(
        &self,
        configured_keys: &ConfiguredRootKeys,
        join_secrets: &JoinSecrets,
        keyring: Arc<Keyring>,
    ) {
        let path = self.path.clone();
        let node = self.node.handle().local().view().node_id;
        let has_join_secret = !join_secrets.seeds_without_root_key().is_empty();
        let is_file_needed = configured_keys.have_shares() && has_join_secret;

        let update_task = task::spawn_blocking(move || {
            if is_file_needed {
                node_key::write_file(&path, node, &keyring)
            } else {
                node_key::remove_file(&path);
                Ok(())
            }
        });
        if let Ok(Err(error)) = update_task.await {
            tracing::warn!("this node will need key shares after a restart: {error}");
        }
    }
}

/// Asks the other members for the root keys that this sealed node is waiting for. This requires a
/// `node.key` file and a join secret, and does nothing otherwise. Never returns.
pub(super) async fn fetch_root_keys_from_members(
    path: &Path,
    storage: &StorageHandle,
    settings: &Settings,
    join_secrets: &JoinSecrets,
    share_collector: &KeyShareCollector,
    listener: &TcpListener,
    listen_address: SocketAddr,
) -> ! {
    let join_secret_seeds = join_secrets.seeds_without_root_key();
    if join_secret_seeds.is_empty() {
        pending::<!>().await;
    }
    let Some(key_file) = node_key::read(path) else {
        pending::<!>().await
    };

    let setup = async {
        start_listening(listener, listen_address)?;
        let listener = tokio::net::TcpListener::from_std(listener.try_clone()?)?;
        let peers = SealedNodePeerClient::from_storage(storage, settings, &join_secret_seeds)?;
        Ok::<_, Box<dyn std::error::Error>>((listener, peers))
    };
    match setup.await {
        Ok((listener, peers)) => {
            node_key::request_root_keys(
                key_file,
                storage.node_id(),
                &peers,
                share_collector,
                listener,
            )
            .await
        }
        Err(error) => {
            tracing::warn!("failed to ask other members for root keys: {error}");
            pending().await
        }
    }
}
