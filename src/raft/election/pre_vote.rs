//! The *pre-vote*, a trial election: before a node campaigns, it asks the voters whether they would
//! vote for it and can reach it. The voters promise nothing, and no new term begins (Ongaro's
//! thesis on Raft, 9.6).

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use keswick_storage::{LogId, Member, NodeId, TypeConfig};
use openraft::RaftMetrics;
use tokio::time::Instant;

use crate::error::{ClusterError, RespondingVoterCount};
use crate::transport::dial::Dialer;

/// Number of failed pre-votes after which a node campaigns even if the voters can't connect to it.
/// By then, a better candidate is unlikely to appear.
const REFUSALS_MAX: u32 = 6;

/// How long a voter tries to call the candidate before it responds to a pre-vote. Opening a
/// connection and making the call takes three round trips.
pub(crate) const REACH_CANDIDATE_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the timeout for one voter's response to a pre-vote. It allows for opening a connection
/// in each direction.
pub(crate) fn pre_vote_timeout(lease: Duration) -> Duration {
    lease.max(2 * REACH_CANDIDATE_TIMEOUT)
}

/// Result of a pre-vote.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum PreVoteOutcome {
    /// A majority would vote for this node.
    Won,
    /// A majority responded, but wouldn't elect this node.
    Refused,
    /// Fewer than a majority of the voters responded.
    Alone(RespondingVoterCount),
}

/// The voters of an election.
pub(crate) struct Electorate {
    own_id: NodeId,
    others: Vec<(NodeId, Member)>,
    /// Voter sets that must each reach a majority. There are two during a membership change.
    configs: Vec<BTreeSet<NodeId>>,
}

impl Electorate {
    /// Returns the current voters, or `None` if this node is not a voter.
    pub(crate) fn new(metrics: &RaftMetrics<TypeConfig>) -> Option<Self> {
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<NodeId> = membership.voter_ids().collect();
        let others = voters
            .iter()
            .filter(|id| **id != metrics.id)
            .filter_map(|id| Some((*id, membership.get_node(id)?.clone())));

        voters.contains(&metrics.id).then(|| Self {
            own_id: metrics.id,
            others: others.collect(),
            configs: membership.get_joint_config().clone(),
        })
    }

    /// Returns how many voters campaign before this node after `leader` has exited. The highest ID
    /// comes first, because it also wins if two nodes campaign in the same term.
    pub(crate) fn earlier_candidates(&self, leader: NodeId) -> u32 {
        let earlier = self
            .others
            .iter()
            .filter(|(id, _)| *id > self.own_id && *id != leader);
        u32::try_from(earlier.count()).unwrap_or(u32::MAX)
    }

    /// Asks the voters whether they would elect this node, whose log ends with `last_log_id`.
    /// `lease` is the leader's [lease](crate::settings::Timing::lease), and `refusals` is the
    /// number of consecutive failed pre-votes.
    pub(crate) async fn run_pre_vote(
        &self,
        dialer: &Dialer,
        last_log_id: Option<LogId>,
        lease: Duration,
        refusals: u32,
    ) -> PreVoteOutcome {
        let began = Instant::now();
        let timeout = pre_vote_timeout(lease);
        let mut deadline = None;
        // This node counts as a voter that responds, grants its vote and can reach the candidate.
        let mut granted = BTreeSet::from([self.own_id]);
        let mut can_reach_us = granted.clone();
        let mut answering = granted.clone();

        let mut replies: FuturesUnordered<_> = self
            .others
            .iter()
            .map(|(id, member)| async move {
                let reply = dialer.pre_vote(*id, member, last_log_id, timeout).await;
                (*id, reply)
            })
            .collect();

        loop {
            let is_reachable = self.is_majority(&can_reach_us);
            let ignores_reachability = refusals >= REFUSALS_MAX;
            if self.is_majority(&granted) && (is_reachable || ignores_reachability) {
                return PreVoteOutcome::Won;
            }

            // Once a majority has responded, don't wait the whole timeout for voters that may be
            // down. They get four times as long as the majority took, and at least the lease.
            if deadline.is_none() && self.is_majority(&answering) {
                deadline = Some(began + lease.max(began.elapsed() * 4));
            }
            let next = match deadline {
                Some(deadline) => tokio::time::timeout_at(deadline, replies.next())
                    .await
                    .ok()
                    .flatten(),
                None => replies.next().await,
            };

            // Give up when all voters have responded, or the deadline has passed.
            let Some((id, reply)) = next else {
                return self.failure_outcome(&answering);
            };
            let reply = match reply {
                Ok(reply) => reply,
                // Count the voter as slow, not as unreachable. If it were down, the connection
                // would have closed.
                Err(ClusterError::TimedOut) => {
                    answering.insert(id);
                    continue;
                }
                Err(_) => continue,
            };

            answering.insert(id);
            if reply.is_granted {
                granted.insert(id);
            }
            if reply.can_reach {
                can_reach_us.insert(id);
            }
        }
    }

    /// Returns the outcome of a pre-vote that was not won. `answering` has the voters that have
    /// responded, including this node.
    fn failure_outcome(&self, answering: &BTreeSet<NodeId>) -> PreVoteOutcome {
        if self.is_majority(answering) {
            return PreVoteOutcome::Refused;
        }

        let mut missing = self
            .others
            .iter()
            .filter(|(id, _)| !answering.contains(id))
            .map(|(_, member)| member.name.clone())
            .collect::<Vec<_>>();
        missing.sort();
        PreVoteOutcome::Alone(RespondingVoterCount {
            answering: answering.len(),
            missing,
        })
    }

    fn is_majority(&self, nodes: &BTreeSet<NodeId>) -> bool {
        let is_majority =
            |config: &BTreeSet<NodeId>| 2 * config.intersection(nodes).count() > config.len();
        self.configs.iter().all(is_majority)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn electorate(configs: &[&[NodeId]]) -> Electorate {
        let configs = configs
            .iter()
            .map(|voters| voters.iter().copied().collect());
        Electorate {
            own_id: 1,
            others: Vec::new(),
            configs: configs.collect(),
        }
    }

    #[test]
    fn while_voters_change_two_majorities_are_needed() {
        // `configs` are the voter sets, of which there are two during a membership change.
        let is_majority = |configs: &[&[NodeId]], nodes: &[NodeId]| {
            electorate(configs).is_majority(&nodes.iter().copied().collect())
        };
        assert!(is_majority(&[&[1]], &[1]));
        assert!(!is_majority(&[&[1, 2]], &[1]));
        assert!(is_majority(&[&[1, 2, 3]], &[1, 3]));
        assert!(!is_majority(&[&[1, 2, 3, 4]], &[1, 3]));
        assert!(!is_majority(&[&[1, 2, 3], &[1, 4, 5]], &[1, 2, 3]));
        assert!(is_majority(&[&[1, 2, 3], &[1, 4, 5]], &[1, 2, 4]));
        assert!(
            !is_majority(&[&[1, 2, 3]], &[1, 8, 9]),
            "nodes 8 and 9 are not voters"
        );
    }

    #[test]
    fn a_voter_that_refuses_counts_as_reachable() {
        let mut three_voters = electorate(&[&[1, 2, 3]]);
        let member = |name: &str| Member {
            name: name.to_owned(),
            ..Member::default()
        };
        three_voters.others = vec![(2, member("node2")), (3, member("node3"))];
        let alone = PreVoteOutcome::Alone(RespondingVoterCount {
            answering: 1,
            missing: vec!["node2".to_owned(), "node3".to_owned()],
        });
        assert_eq!(three_voters.failure_outcome(&BTreeSet::from([1])), alone);
        assert_eq!(
            three_voters.failure_outcome(&BTreeSet::from([1, 3])),
            PreVoteOutcome::Refused
        );
    }
}
