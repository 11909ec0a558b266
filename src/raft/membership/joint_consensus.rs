//! Completes membership changes that a former leader left unfinished.
//!
//! Changing the voters takes two steps. Between them (joint consensus), every decision needs a
//! majority of both the old and the new voters.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use keswick_storage::NodeId;
use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver as _;
use tokio::sync::OwnedMutexGuard;

use crate::error::MembershipError;
use crate::local_node::Raft;
use crate::membership::Membership;
use crate::membership::changes::FormerVoters;

/// How often a leader checks for a membership change that a former leader left unfinished.
const JOINT_CONFIG_CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// Completes unfinished membership changes and planned promotions whenever this node is the leader.
/// Returns when Raft stops.
pub(crate) async fn finish_membership_changes(membership: Arc<Membership>) {
    let mut view = membership.local.watch_view();
    loop {
        // If the lock is held, this node has its own change in progress and will complete it.
        if membership.local.view().is_leader()
            && let Ok(guard) = Arc::clone(&membership.change_lock).try_lock_owned()
            && let Some(new_voters) = joint_config_target(&membership.local.raft)
        {
            tracing::info!("completing an unfinished membership change");
            if let Err(error) = complete_change(&membership, guard, new_voters).await {
                tracing::warn!(%error, "failed to complete a membership change; will retry");
            }
        }

        // After the loss of a site or the replacement of a member, some learners are meant to
        // become voters once they have caught up. This call checks itself that this node leads.
        membership.promote_future_voters().await;

        // Wait for a new view. Its channel closes when Raft stops.
        if let Ok(Err(_ended)) =
            tokio::time::timeout(JOINT_CONFIG_CHECK_INTERVAL, view.changed()).await
        {
            return;
        }

        // Limit the rate of checks, because the view changes with every log entry.
        tokio::time::sleep(JOINT_CONFIG_CHECK_INTERVAL).await;
    }
}

/// Takes the second step of a membership change, after which only `new_voters` vote. If this node
/// is not among them, transfers leadership instead, so that the next leader takes the step.
async fn complete_change(
    membership: &Membership,
    guard: OwnedMutexGuard<()>,
    new_voters: BTreeSet<NodeId>,
) -> Result<(), MembershipError> {
    if !new_voters.contains(&membership.local.storage.node_id()) {
        membership.transfer_to_one_of(&new_voters).await?;
        return Ok(());
    }

    let former_voters = if membership.is_demoting() {
        FormerVoters::BecomeLearners
    } else {
        FormerVoters::Leave
    };
    let change = ChangeMembers::ReplaceAllVoters(new_voters);
    membership.change(guard, change, former_voters).await?;
    Ok(())
}

/// Returns the new set of voters if the cluster is in a committed joint configuration, otherwise
/// `None`.
fn joint_config_target(raft: &Raft) -> Option<BTreeSet<NodeId>> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let members = &metrics.membership_config;
    let configs = members.membership().get_joint_config();
    let is_committed = *members.log_id() <= metrics.last_applied;
    if configs.len() > 1 && is_committed {
        configs.last().cloned()
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use keswick_storage::new_log_id;
    use std::collections::BTreeMap;
    use std::time::Duration;

    use keswick_base::secret::Key256;
    use keswick_storage::{Entry, Member, NoopDiskHooks, Storage};
    use openraft::storage::RaftLogStorageExt as _;
    use openraft::{EntryPayload, Membership};
    use tokio::runtime::Handle;

    use super::*;
    use crate::transport::dial::{DialAddressOverrides, Dialer};
    use crate::transport::network::Network;
    use crate::transport::tls::{Authority, ClusterTls};
    use crate::view::QuorumContactTracker;

    const TEST_TIMEOUT: Duration = Duration::from_secs(60);

    /// Tests the two parts that the background task relies on: a new leader finds the joint
    /// configuration, and `ReplaceAllVoters` ends it.
    #[tokio::test]
    async fn a_membership_change_left_by_a_former_leader_is_completed() {
        let folder = tempfile::tempdir().expect("a directory");
        let storage = Storage::open(folder.path(), Arc::new(NoopDiskHooks)).expect("a storage");
        let Storage {
            mut log,
            state,
            handle,
        } = storage;
        let id = handle.node_id();
        // Write the log of a node whose leader died after the first step of a membership change.
        // The old and the new voters are both just this node, so that it is a majority alone.
        let voters = BTreeSet::from([id]);
        let nodes = BTreeMap::from([(id, Member::default())]);
        let entry = |index, configs| Entry {
            log_id: new_log_id(0, 0, index),
            payload: EntryPayload::Membership(
                Membership::new(configs, nodes.clone()).expect("a membership"),
            ),
        };
        let entries = [
            entry(0, vec![voters.clone()]),
            entry(1, vec![voters.clone(), voters.clone()]),
        ];
        log.blocking_append(entries).await.expect("written");

        let authority = Authority::derive(&Key256::new([7; 32])).expect("an authority");
        let tls = ClusterTls::new(id, vec![authority]).expect("settings");
        let dialer = Dialer::new(
            tls,
            Handle::current(),
            Arc::new(DialAddressOverrides::new(&[], &[])),
        );
        let network = Network::new(
            dialer,
            &handle,
            Arc::new(QuorumContactTracker::new()),
            Arc::default(),
        );
        let config = Arc::new(openraft::Config::default());
        let raft = Raft::new(id, config, network, log, state)
            .await
            .expect("consensus");
        raft.trigger()
            .elect(/* pre_vote */ false)
            .await
            .expect("an election");
        // The new leader's blank entry follows the two memberships.
        let blank_entry_index = 2;
        raft.wait(Some(TEST_TIMEOUT))
            .applied_index_at_least(Some(blank_entry_index), "the node becomes the leader")
            .await
            .expect("a leader");

        assert_eq!(joint_config_target(&raft), Some(voters.clone()));
        let completion = ChangeMembers::ReplaceAllVoters(voters);
        raft.change_membership(completion, /* retain */ false)
            .await
            .expect("the change completes");
        assert_eq!(joint_config_target(&raft), None);
        raft.shutdown().await.expect("Raft shuts down");
    }
}
