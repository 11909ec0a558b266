//! Replaces a leader whose process has exited, without waiting for the end of its lease.
//!
//! The lease only prevents needless elections: no read depends on it, so it is safe to end it
//! early.
//!
//! Each voter keeps a connection to the leader. If that closes and the leader's machine refuses a
//! new one, the voter treats the lease as expired until it hears from a leader again. The
//! [pre-vote](crate::election::pre_vote) ensures that a majority has seen the same.

use std::time::Duration;

use keswick_storage::Vote;
use openraft::async_runtime::WatchReceiver as _;
use parking_lot::MutexGuard;
use tokio::time::Instant;

use super::{CampaignController, ElectionStep};
use crate::election::pre_vote::Electorate;

/// Time that the other voters get to notice the exit, before the first one asks for their votes.
const FIRST_CANDIDATE_DELAY: Duration = Duration::from_millis(2);

/// Time between the campaigns of two voters. All voters notice the exit at once, and would
/// otherwise compete.
const NEXT_CANDIDATE_DELAY: Duration = Duration::from_millis(25);

/// A leader's exit, as this node has observed it.
#[derive(Clone, Copy)]
pub(super) struct LeaderExit {
    /// This node's vote for the leader.
    vote: Vote,
    noticed_at: Instant,
}

impl CampaignController {
    /// Watches the current leader, and wakes the election loop when its process exits.
    pub(super) async fn watch_leader_exits(&self) -> ! {
        let mut metrics = self.0.raft.server_metrics();
        loop {
            let current = metrics.borrow_and_update().clone();
            let members = current.membership_config.membership();
            // Only a voter can replace the leader, so other nodes have no leader to watch.
            let is_voter = members.voter_ids().any(|id| id == current.id);
            let leader = match current.current_leader {
                Some(id) if is_voter && id != current.id => {
                    members.get_node(&id).map(|member| (id, member))
                }
                _ => None,
            };

            let watch = async {
                let Some((id, member)) = leader else {
                    return std::future::pending().await;
                };
                self.0.dialer.until_exited(id, member).await;
                *self.0.leader_exit.lock() = Some(LeaderExit {
                    vote: current.vote,
                    noticed_at: Instant::now(),
                });
                self.0.exit_noticed.notify_one();
            };

            // Start over when the leader or the members change.
            tokio::select! {
                biased;
                changed = metrics.changed() => {
                    if changed.is_err() {
                        break;
                    }
                }
                () = watch => {}
            }
        }

        // Raft has stopped, so there is nothing left to watch.
        std::future::pending().await
    }

    /// Locks the exit that this node has observed since it last heard from a leader. The value is
    /// `None` if there was no exit.
    pub(super) fn leader_exit(&self) -> MutexGuard<'_, Option<LeaderExit>> {
        self.0.leader_exit.lock()
    }

    /// Returns whether this node has observed the exit of the leader that was elected with `vote`.
    pub(super) fn has_leader_exited(&self, vote: Vote) -> bool {
        self.0
            .leader_exit
            .lock()
            .is_some_and(|exit| exit.vote == vote)
    }

    /// Returns whether the last leader has exited, or has been silent for its whole lease.
    pub(super) fn is_lease_over(&self) -> bool {
        self.0.leader_exit.lock().is_some()
            || self.time_since_leader_contact() >= self.0.timing.lease
    }

    /// Campaigns against an exited leader when it is this node's turn. `vote` is this node's vote.
    pub(super) async fn replace_exited_leader(
        &self,
        exit: LeaderExit,
        electorate: &Electorate,
        vote: Vote,
    ) -> ElectionStep {
        let earlier_candidates = electorate.earlier_candidates(exit.vote.leader_id.node_id);
        let campaign_at =
            exit.noticed_at + FIRST_CANDIDATE_DELAY + NEXT_CANDIDATE_DELAY * earlier_candidates;
        if Instant::now() < campaign_at {
            return ElectionStep::Wait(campaign_at - Instant::now());
        }

        // After several refused pre-votes, a node campaigns even if the voters can't connect to it.
        // Refusals don't count towards that here, because they are expected: the voters may not
        // have noticed the exit yet, or may run an older release.
        let refusals = 0;
        match self
            .campaign_after_pre_vote(electorate, vote, refusals)
            .await
        {
            // Before the next attempt, wait as long as has passed since the exit, which doubles the
            // pause each time.
            ElectionStep::Refused => {
                let pause = exit.noticed_at.elapsed().min(self.0.timing.short_pause());
                ElectionStep::Wait(pause)
            }
            step => step,
        }
    }
}
