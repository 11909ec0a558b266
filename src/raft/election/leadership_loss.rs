//! Detects when this node stops being the leader. openraft doesn't always notify callers that wait
//! for an operation of the former leader.

use keswick_storage::{Member, NodeId};
use openraft::{RaftMetrics, ServerState};
use tokio::sync::watch;

/// Waits until this node is no longer the leader. If it is a candidate, waits until it loses the
/// election or the resulting leadership ends. Also returns when Raft stops.
pub(crate) async fn until_leadership_lost(
    mut metrics: watch::Receiver<RaftMetrics<NodeId, Member>>,
) {
    let term = metrics.borrow_and_update().current_term;
    let mut led = None;
    loop {
        let (is_leader, now) = {
            let metrics = metrics.borrow_and_update();
            (metrics.state == ServerState::Leader, metrics.current_term)
        };
        match led {
            Some(led) if !is_leader || now != led => return,
            None if is_leader => led = Some(now),
            // The node lost the election, or was leader too briefly to be seen here.
            None if now > term => return,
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
    use tokio::time::{Duration, timeout};

    use super::*;

    /// Runs Raft through the state `begin` and the states in `then`, and returns whether
    /// `until_leadership_lost` finishes.
    async fn detects_leadership_loss(
        begin: (ServerState, u64),
        then: &[(ServerState, u64)],
    ) -> bool {
        let metrics = |(state, current_term)| RaftMetrics {
            state,
            current_term,
            ..RaftMetrics::new_initial(1)
        };
        let (sender, receiver) = watch::channel(metrics(begin));
        let deposed = until_leadership_lost(receiver);
        tokio::pin!(deposed);
        for told in then {
            let early = timeout(Duration::from_millis(1), &mut deposed).await;
            assert!(early.is_err(), "before {told:?}");
            sender.send_replace(metrics(*told));
        }
        timeout(Duration::from_millis(1), deposed).await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn the_end_of_a_leadership_is_noticed() {
        assert!(!detects_leadership_loss((Leader, 3), &[(Leader, 3)]).await);
        assert!(detects_leadership_loss((Leader, 3), &[(Follower, 3)]).await);
        assert!(
            detects_leadership_loss((Leader, 3), &[(Leader, 5)]).await,
            "in between, too"
        );
        let elected = [(Leader, 3), (Leader, 3)];
        assert!(!detects_leadership_loss((Candidate, 3), &elected).await);
        assert!(detects_leadership_loss((Candidate, 3), &[(Leader, 3), (Follower, 4)]).await);
        assert!(detects_leadership_loss((Follower, 3), &[(Follower, 5)]).await);
        assert!(!detects_leadership_loss((Follower, 3), &[(Follower, 3)]).await);
    }
}
