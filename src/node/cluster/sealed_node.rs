//! Fetches root keys from other members while this node is sealed after a restart.

use std::future::pending;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use keswick_cluster::KeyShareCollector;
use keswick_raft::{SealedNodePeerClient, Settings};
use keswick_storage::StorageHandle;

use crate::listen::start_listening;
use crate::secrets::join_secrets::JoinSecrets;
use crate::secrets::node_key;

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
