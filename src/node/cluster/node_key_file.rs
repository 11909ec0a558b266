//! Decides whether this node keeps the file `node.key`, whose content [`node_key`] describes.

use std::sync::Arc;

use keswick_base::tasks::task;
use keswick_crypto::at_rest::Keyring;

use super::RunningCluster;
use crate::secrets::join_secrets::JoinSecrets;
use crate::secrets::node_key;
use crate::secrets::root_keys::ConfiguredRootKeys;

impl RunningCluster {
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
