//! Detects when this node has been removed from the cluster. A removed node receives no more messages, so it must poll
//! the voters.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;

use super::error::ClusterError;
use super::handle::RaftHandle;
use crate::base::limits::READ_INDEX_TIMEOUT;

/// How often a node that can't reach a quorum asks the other voters whether it was removed.
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl RaftHandle {
    /// Returns whether a majority of the other voters reports that this node is not a member.
    pub fn is_removed(&self) -> bool {
        self.shared.is_removed.load(Ordering::Relaxed)
    }

    async fn query_removal(&self) -> bool {
        let view = self.view();
        let others = view.voters().filter(|voter| voter.id != view.node_id);
        let asked = others.map(|voter| {
            let peers = &self.shared.peers;
            peers.read_index(voter.id, &voter.member, READ_INDEX_TIMEOUT)
        });
        let answers = join_all(asked).await;
        let denials = answers
            .iter()
            .filter(|answer| matches!(answer, Err(ClusterError::NotMember)));
        2 * denials.count() > answers.len()
    }
}

/// Asks the other voters whether this node was removed, whenever it has no contact with a quorum. Never returns.
pub(super) async fn watch_removal(handle: RaftHandle) {
    let silence_max = handle.settings().election_timeout_max();
    loop {
        tokio::time::sleep(REMOVAL_CHECK_INTERVAL).await;
        let has_contact = handle.contact_age().is_some_and(|age| age <= silence_max);
        let is_removed = !has_contact && handle.query_removal().await;
        let was_removed = handle.shared.is_removed.swap(is_removed, Ordering::Relaxed);
        if is_removed && !was_removed {
            tracing::error!(
                "this node was removed from the cluster: a majority of the other members does not list it. To add it \
                 again, stop it, move its data directory aside with `kes cluster reset`, start it, and run `kes \
                 cluster join`. If nobody removed it, keep its data directory: the other members may run on older \
                 copies of theirs"
            );
        }
    }
}
