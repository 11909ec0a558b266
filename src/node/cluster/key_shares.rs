//! Passes the key shares that have unsealed this node on to sealed members, so that operators don't
//! have to enter them on every member.

use std::sync::Arc;
use std::time::{Duration, Instant};

use keswick_base::limits::STALENESS_INTERVAL;
use keswick_base::tasks::task;
use keswick_crypto::at_rest::ShareTransportKey;

use super::RunningCluster;
use crate::secrets::node_key;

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
}
