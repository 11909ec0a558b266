//! Detects when this node has been removed from the cluster. The leader notifies a removed node once. That call can be
//! lost, so a node without contact to a quorum also polls the voters.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;

use crate::error::ClusterError;
use crate::limits::{DESCRIBE_TIMEOUT, READ_INDEX_TIMEOUT};
use crate::peers::PeerClient;
use crate::recovery::Recovery;
use crate::view::MemberView;

/// How often a node that can't reach a quorum asks the other voters whether it was removed.
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Recovery {
    /// Returns whether a majority of the other voters has reported that this node is not a member.
    pub fn is_removed(&self) -> bool {
        self.is_removed.load(Ordering::Relaxed)
    }

    /// Makes `member`, which this node has just removed as the leader, stop serving clients.
    pub(crate) async fn notify_of_removal(&self, member: &MemberView) {
        if member.id == self.local.view().node_id {
            return self.detect_removal().await;
        }
        let peers = &self.dialer;
        // Ignore the error: the member is down, or runs an older release.
        let _ = peers
            .notify_removal(member.id, &member.member, DESCRIBE_TIMEOUT)
            .await;
    }

    /// Asks the other voters whether this node was removed, and records it if a majority says so.
    pub(crate) async fn detect_removal(&self) {
        if self.query_removal().await && !self.is_removed.swap(true, Ordering::Relaxed) {
            tracing::error!(
                "this node was removed from the cluster: a majority of the other members does not list it. To add it \
                 again, stop it, move its data directory aside with `kes cluster reset`, start it, and run `kes \
                 cluster join`. If nobody removed it, keep its data directory: the other members may run on older \
                 copies of theirs"
            );
        }
    }

    async fn query_removal(&self) -> bool {
        let view = self.local.view();
        let others = view.voters().filter(|voter| voter.id != view.node_id);
        let mut responses: FuturesUnordered<_> = others
            .map(|voter| {
                let peers = &self.dialer;
                peers.read_index(voter.id, &voter.member, READ_INDEX_TIMEOUT)
            })
            .collect();
        let (voters, mut denials) = (responses.len(), 0);
        while let Some(response) = responses.next().await {
            denials += usize::from(matches!(response, Err(ClusterError::NotMember)));
            if 2 * denials > voters {
                return true;
            }
        }
        false
    }
}

/// Asks the other voters whether this node was removed, whenever it has no contact with a quorum. A removed node counts
/// as a member again only after new contact with a quorum. Never returns.
pub(crate) async fn watch_removal(recovery: Arc<Recovery>) {
    let silence_max = recovery.local.settings().election_timeout_max();
    let mut removed_since = None;
    loop {
        tokio::time::sleep(REMOVAL_CHECK_INTERVAL).await;
        let has_contact_within = |time| recovery.local.contact_age().is_some_and(|age| age < time);
        if !recovery.is_removed() {
            if !has_contact_within(silence_max) {
                recovery.detect_removal().await;
            }
        } else if has_contact_within(removed_since.get_or_insert_with(Instant::now).elapsed()) {
            recovery.is_removed.store(false, Ordering::Relaxed);
            removed_since = None;
        }
    }
}
