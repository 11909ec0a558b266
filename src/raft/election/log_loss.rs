//! Handles members that have lost acknowledged log entries, because their disk was replaced with an
//! older copy.
//!
//! openraft considers this impossible, so the current leader stops replicating to such a member. A
//! new leader doesn't know what the member had, and brings it up to date. This node therefore
//! transfers leadership. It first waits until other members have its entries, because some may
//! exist only on its own disk.

use std::sync::Arc;
use std::time::Duration;

use crate::election::Elections;
use crate::election::leadership_transfer::{choose_transferee, transfer_leadership_to};
use crate::limits::VIEW_INTERVAL;
use crate::transport::network::LogLossTracker;
use crate::view::{ClusterView, MemberView};

/// Pause between leadership transfers that are triggered by a member's lost log entries.
const LOG_LOSS_TRANSFER_PAUSE: Duration = Duration::from_secs(10);

/// Returns the voters that can safely take over leadership. A candidate must have lost no
/// entries, and must have the log up to index `last_index`, where it ended when the loss was
/// detected.
///
/// Returns an empty list if no member has lost entries, or if the candidates and this node are
/// not yet a majority.
fn transfer_candidates(
    log_loss: &LogLossTracker,
    view: &ClusterView,
    last_index: u64,
) -> Vec<MemberView> {
    let affected = log_loss.members_in(view.term);
    let has_lost_entries = |member: &MemberView| affected.contains(&member.id);
    if !view.is_leader() || !view.members.iter().any(has_lost_entries) {
        return Vec::new();
    }

    let candidates: Vec<_> = view
        .voters()
        .filter(|member| member.id != view.node_id)
        .filter(|member| !has_lost_entries(member))
        .filter(|member| member.matched.is_some_and(|index| index >= last_index))
        .cloned()
        .collect();
    if 2 * (candidates.len() + 1) > view.voters().count() {
        candidates
    } else {
        Vec::new()
    }
}

/// Transfers leadership whenever a member is found to have lost log entries. Never returns.
pub(crate) async fn transfer_leadership_on_log_loss(elections: Arc<Elections>) {
    let log_loss = &elections.log_loss;
    loop {
        log_loss.loss_detected.notified().await;
        let last_index = elections.local.view().last_log_index;
        let term = elections.local.view().term;

        // Keep trying until the term in which the loss was detected has ended.
        while elections.local.view().is_leader() && elections.local.view().term == term {
            if elections.local.view().is_only_voter() {
                // The affected member is a learner, and no other member can lead. This node
                // therefore becomes the leader of a new term, which also resets what it knows of
                // that member's log.
                if elections.campaigns.forget_leader().await.is_ok() {
                    elections.campaigns.campaign().await;
                }
                tokio::time::sleep(LOG_LOSS_TRANSFER_PAUSE).await;
            }

            let transferees = transfer_candidates(log_loss, &elections.local.view(), last_index);
            if let Some(transferee) = choose_transferee(&elections, transferees.iter()).await {
                tracing::info!(
                    "transferring leadership to {}, which replicates lost log entries to the \
                     members that are missing them",
                    transferee.member.name
                );
                transfer_leadership_to(&elections, &transferee).await;
                // The transfer disables heartbeats. Enable them again, in case the transfer failed
                // and this node is still the leader.
                elections.local.raft.runtime_config().heartbeat(true);
                // Pause, so that a disk that keeps losing entries doesn't cause constant elections.
                tokio::time::sleep(LOG_LOSS_TRANSFER_PAUSE).await;
            }

            tokio::time::sleep(VIEW_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use keswick_storage::{Member, NodeId};

    use super::*;
    use crate::view::Role;

    /// Returns the view of node 1, the leader in term 5. `matched` has the last log index of each
    /// follower, starting with node 2.
    fn view(matched: &[u64]) -> ClusterView {
        let member = |(id, matched): (u64, u64)| MemberView {
            id,
            member: Member {
                name: format!("node{id}"),
                ..Member::default()
            },
            is_voter: true,
            matched: Some(matched),
        };
        let matched_by_id = (1..).zip([100].iter().chain(matched).copied());
        ClusterView {
            node_id: 1,
            role: Role::Leader,
            leader: None,
            term: 5,
            last_log_index: 100,
            applied_index: 100,
            members: matched_by_id.map(member).collect(),
            failure: None,
        }
    }

    /// Log index of the leader at the time when it detected the loss.
    const INDEX_AT_LOSS: u64 = 50;

    /// Returns the node to which the leader of [`view`] would transfer leadership, if any.
    fn transferee(log_loss: &LogLossTracker, matched: &[u64]) -> Option<NodeId> {
        transfer_candidates(log_loss, &view(matched), INDEX_AT_LOSS)
            .into_iter()
            .max_by_key(|transferee| transferee.matched)
            .map(|transferee| transferee.id)
    }

    #[test]
    fn leadership_is_transferred_once_an_intact_majority_has_all_entries() {
        let log_loss = LogLossTracker::default();
        assert_eq!(
            transferee(&log_loss, &[90, 80]),
            None,
            "no member has lost entries"
        );

        // Node 3 loses entries in the current term.
        assert!(log_loss.record(3, 5));
        assert!(!log_loss.record(3, 5));
        assert_eq!(transferee(&log_loss, &[90, 80]), Some(2));
        assert_eq!(
            transferee(&log_loss, &[49, 99]),
            None,
            "node 2 may lack entries"
        );
        assert_eq!(
            transferee(&log_loss, &[90, 10, 49, 10]),
            None,
            "two of five are no majority"
        );
        assert_eq!(transferee(&log_loss, &[60, 10, 90, 10]), Some(4));

        assert!(log_loss.record(3, 6), "first loss in term 6");
        assert_eq!(
            transferee(&log_loss, &[90, 80]),
            None,
            "the loss is from another term"
        );

        // Node 2 loses entries in the current term, and then node 3 too.
        log_loss.record(2, 5);
        assert_eq!(transferee(&log_loss, &[90, 80]), Some(3));
        log_loss.record(3, 5);
        assert_eq!(
            transferee(&log_loss, &[90, 80]),
            None,
            "both followers have lost entries"
        );
    }
}
