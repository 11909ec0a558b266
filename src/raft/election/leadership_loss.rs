//! Waits for the start and the end of this node's leadership.

use keswick_storage::{LogId, TypeConfig};
use openraft::async_runtime::WatchReceiver as _;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{RaftMetrics, ServerState};

/// Receiver of openraft's metrics.
type Metrics = WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>;

/// Waits until a new leader has committed the blank entry with which its term begins. Until then,
/// openraft may refuse proposals and membership changes. Also returns if this node is not the
/// leader, or Raft stops.
pub(crate) async fn until_leadership_confirmed(mut metrics: Metrics) {
    let is_waiting = |metrics: &RaftMetrics<TypeConfig>| {
        let is_own = |entry: LogId| {
            entry.leader_id.term == metrics.current_term && entry.leader_id.node_id == metrics.id
        };
        metrics.state == ServerState::Leader && !metrics.local_committed.is_some_and(is_own)
    };
    while is_waiting(&metrics.borrow_and_update()) && metrics.changed().await.is_ok() {}
}

/// Waits until this node is no longer the leader. If it is a candidate, waits until it loses the
/// election or the resulting leadership ends. Also returns when Raft stops.
///
/// openraft responds to a change of a former leader only once another leader has reached this node.
/// Without a quorum, the client must not wait for that.
pub(crate) async fn until_leadership_lost(mut metrics: Metrics) {
    let initial_term = metrics.borrow_and_update().current_term;
    let mut leader_term = None;
    loop {
        let (is_leader, current_term) = {
            let metrics = metrics.borrow_and_update();
            (metrics.state == ServerState::Leader, metrics.current_term)
        };
        match leader_term {
            Some(leader_term) if !is_leader || current_term != leader_term => return,
            None if is_leader => leader_term = Some(current_term),
            // The node lost the election, or was leader too briefly to be seen here.
            None if current_term > initial_term => return,
            _ => {}
        }

        if metrics.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft::ServerState::{Candidate, Follower, Leader};
    use openraft::WatchSender as _;
    use openraft::type_config::TypeConfigExt as _;
    use tokio::time::{Duration, timeout};

    use super::*;

    /// Runs Raft through the `initial` role and term, and then through `updates`, and returns
    /// whether `until_leadership_lost` finishes.
    async fn detects_leadership_loss(
        initial: (ServerState, u64),
        updates: &[(ServerState, u64)],
    ) -> bool {
        let metrics = |(state, current_term)| RaftMetrics {
            state,
            current_term,
            ..RaftMetrics::new_initial(1)
        };
        let (sender, receiver) = TypeConfig::watch_channel(metrics(initial));
        let loss = until_leadership_lost(receiver);
        tokio::pin!(loss);
        for update in updates {
            let early = timeout(Duration::from_millis(1), &mut loss).await;
            assert!(early.is_err(), "before {update:?}");
            sender.send(metrics(*update)).expect("a receiver");
        }
        timeout(Duration::from_millis(1), loss).await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn the_end_of_a_leadership_is_noticed() {
        assert!(!detects_leadership_loss((Leader, 3), &[(Leader, 3)]).await);
        assert!(detects_leadership_loss((Leader, 3), &[(Follower, 3)]).await);
        assert!(
            detects_leadership_loss((Leader, 3), &[(Leader, 5)]).await,
            "the node lost leadership between the two terms"
        );
        let elected = [(Leader, 3), (Leader, 3)];
        assert!(!detects_leadership_loss((Candidate, 3), &elected).await);
        assert!(detects_leadership_loss((Candidate, 3), &[(Leader, 3), (Follower, 4)]).await);
        assert!(detects_leadership_loss((Follower, 3), &[(Follower, 5)]).await);
        assert!(!detects_leadership_loss((Follower, 3), &[(Follower, 3)]).await);
    }
}
