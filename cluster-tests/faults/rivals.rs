//! Two leaders change the membership concurrently in different network partitions, and the partitions then shift.
//!
//! Four of five nodes are voters, the fifth is a learner. The leader and the learner are cut off, and the leader
//! promotes the learner. Two of the other three nodes remove that leader, while the third moves into the leader's
//! partition. If either change took effect before the old voters agreed, both partitions would have a majority and
//! create conflicting keys.

use std::time::Duration;

use tokio::time::Instant;

use super::operator::{OperatedCluster, RoundStatistics};
use super::rounds::heal;
use super::test_cluster::{MembershipCommand, TestCluster};
use crate::harness::proxy::{LinkMode, Network};
use crate::harness::rng::Rng;
use crate::harness::wait::{WAIT_TIMEOUT, pace};

const SIZE: usize = 5;
const CREATES: usize = 5;
/// Delay between retries.
const PAUSE: Duration = Duration::from_millis(100);
/// Polling interval for a new leader. Much shorter than the network delay of the leader's first message.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(2);
const ELECTION_LINK_DELAY: LinkMode = LinkMode::Delay {
    mean: Duration::from_millis(75),
    jitter: Duration::from_millis(25),
};

/// Runs one round on a new cluster.
pub(super) async fn run_round<S: TestCluster>(
    rng: &mut Rng,
    story: &mut Vec<String>,
) -> RoundStatistics {
    let mut site = OperatedCluster::<S>::open("k", SIZE, rng).await;
    let leader = site.stage.likely_leader().await;
    let learner = (leader + 1 + rng.below(SIZE - 1)) % SIZE;
    site.restart_with_empty_disk(learner).await;
    let (name, address) = site.stage.name_and_address(learner);
    site.admit(learner, MembershipCommand::Learn(name, address))
        .await;
    site.until_created(CREATES).await;

    let old = site.stage.likely_leader().await;
    let others = (0..SIZE).filter(|node| ![old, learner].contains(node));
    let others: Vec<usize> = others.collect();
    story.push(format!("{old} leads, and {learner} gets a vote"));
    let promoted = site.stage.send_membership_command(
        old,
        MembershipCommand::Promote(site.stage.name_and_address(learner).0),
    );
    partition_nodes(site.stage.network(), &[old, learner], ELECTION_LINK_DELAY);
    let removed = async {
        let next = next_leader(&site.stage, &others, WAIT_TIMEOUT / 8).await;
        let new = match next {
            Some(new) => new,
            None => {
                // Remove the network delay: on a busy machine, delayed votes arrive too late.
                partition_nodes(site.stage.network(), &[old, learner], LinkMode::Pass);
                let next = next_leader(&site.stage, &others, WAIT_TIMEOUT).await;
                next.expect("a leader")
            }
        };
        // Pick a node that has voted but not yet heard from the new leader.
        let goes_over = others.iter().copied().filter(|node| *node != new);
        let goes_over: Vec<usize> = goes_over.collect();
        let goes_over = *rng.pick(&goes_over);
        partition_nodes(
            site.stage.network(),
            &[old, learner, goes_over],
            LinkMode::Pass,
        );
        story.push(format!(
            "{new} leads and removes {old}, {goes_over} goes over"
        ));
        let order = MembershipCommand::ForcedRemoval(site.stage.name_and_address(old).0);
        site.stage.send_membership_command(new, order).await
    };
    let (promoted, removed) = tokio::join!(promoted, removed);
    story.push(format!("{promoted:?}, {removed:?}"));
    // Both changes must fail: each partition contained only two of the four original voters.
    assert!(promoted.is_err() && removed.is_err());
    pace(rng.millis(500..4000)).await;
    heal(&mut site.stage);

    restore_voters(&mut site, &[old, learner]).await;
    site.repair_cluster(&[]).await;
    site.until_created(CREATES).await;
    site.finish_and_check().await
}

/// Partitions `these` nodes from the rest. Links within a partition are set to `way`.
fn partition_nodes(network: &Network, these: &[usize], way: LinkMode) {
    for one in 0..SIZE {
        for other in 0..one {
            let is_together = these.contains(&one) == these.contains(&other);
            // Reset the connections, so that data in flight is never delivered.
            let way = if is_together { way } else { LinkMode::Reset };
            network.set_both(one, other, way);
        }
    }
}

/// Returns the first of `nodes` that becomes leader, or `None` if none does within `limit`.
async fn next_leader(stage: &impl TestCluster, nodes: &[usize], limit: Duration) -> Option<usize> {
    let deadline = Instant::now() + limit;
    while Instant::now() < deadline {
        for node in nodes {
            if stage.is_leader(*node).await {
                return Some(*node);
            }
        }
        pace(LEADER_POLL_INTERVAL).await;
    }
    None
}

/// Makes `nodes` voters again, whatever their current membership is.
async fn restore_voters<S: TestCluster>(site: &mut OperatedCluster<S>, nodes: &[usize]) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    for node in nodes {
        let (name, address) = site.stage.name_and_address(*node);
        loop {
            let at = site.serving_node_other_than(*node).await;
            let members = site.stage.members(at).await;
            if !members.iter().any(|(member, _)| *member == name) {
                site.replace(*node).await;
                break;
            }
            // Send the join for voters too, so that a half-finished membership change can't resume later.
            let order = MembershipCommand::Join(name.clone(), address.clone());
            let told = site.stage.send_membership_command(at, order).await;
            if told.is_ok() {
                break;
            }
            assert!(Instant::now() < deadline, "join {name}: {told:?}");
            pace(PAUSE).await;
        }
    }
}
