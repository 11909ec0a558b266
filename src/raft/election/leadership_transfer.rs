//! Transfers leadership to another node, for example because the leader is stopping or its disk is
//! full.
//!
//! The leader picks the next leader (the *transferee*), pauses its writes until the transferee has
//! the whole log, and stops its heartbeats. Voters refuse to vote during the
//! [leader lease](crate::settings::Timing::lease). The leader therefore asks them to forget their
//! leader, or else waits for the lease to expire. Finally it asks the transferee to campaign.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use keswick_state_machine::Level;
use keswick_storage::NodeId;
use tokio::time::Instant;

use crate::election::Elections;
use crate::limits::{DESCRIBE_TIMEOUT, VIEW_INTERVAL};
use crate::messages::NodeDescription;
use crate::settings::LEASE_MARGIN;
use crate::view::{MemberView, until_view_changes};

/// Timeout for each step of a leadership transfer, such as waiting for the new leader to catch up.
const TRANSFER_STEP_TIMEOUT: Duration = Duration::from_millis(500);

/// Transfers leadership to another voter, if this node is the leader and another voter can lead.
/// Meant for a node that is stopping, because a transfer leaves the heartbeats disabled.
pub(crate) async fn transfer_leadership(elections: &Elections) {
    let view = elections.local.view();
    if !view.is_leader() || view.voters().count() < 2 {
        return;
    }

    match choose_transferee(elections, view.voters()).await {
        Some(transferee) => transfer_leadership_to(elections, &transferee).await,
        None => tracing::info!("leadership is not transferred: no other voter can lead"),
    }
}

/// Transfers leadership to one of `voters`. Prefers a voter that is ready to serve, but accepts any
/// that supports the cluster's feature level. Returns false if no such voter responds. True doesn't
/// mean that the transfer has succeeded.
pub(crate) async fn give_up_leadership(elections: &Elections, voters: &[MemberView]) -> bool {
    let supports_level = |status: &NodeDescription, level| status.support.level >= level;
    let transferee = match choose_transferee(elections, voters.iter()).await {
        None => choose_voter(elections, voters.iter(), supports_level, DESCRIBE_TIMEOUT).await,
        ready => ready,
    };
    let Some(transferee) = transferee else {
        return false;
    };

    if elections.local.view().is_leader() {
        transfer_leadership_to(elections, &transferee).await;
        // Re-enable heartbeats in case the transfer failed and this node is still the leader.
        elections.local.raft.runtime_config().heartbeat(true);
    }
    true
}

/// Picks the next leader: the voter with the longest log, among the other `voters` that respond and
/// can lead. Returns `None` if there is none.
pub(crate) async fn choose_transferee(
    elections: &Elections,
    voters: impl Iterator<Item = &MemberView>,
) -> Option<MemberView> {
    choose_voter(
        elections,
        voters,
        NodeDescription::can_lead,
        TRANSFER_STEP_TIMEOUT,
    )
    .await
}

/// Picks the voter with the longest log, among the other `voters` that respond within `timeout` and
/// are suitable. `is_suitable` gets a voter's status and the cluster's feature level.
async fn choose_voter(
    elections: &Elections,
    voters: impl Iterator<Item = &MemberView>,
    is_suitable: fn(&NodeDescription, Level) -> bool,
    timeout: Duration,
) -> Option<MemberView> {
    let level = elections.local.with_state(|state| state.level());
    let view = elections.local.view();
    let mut queries: FuturesUnordered<_> = voters
        .filter(|voter| voter.id != view.node_id)
        .map(|voter| async move {
            let status = elections
                .dialer
                .describe_member(voter.id, &voter.member, timeout)
                .await
                .ok()?;
            is_suitable(&status, level).then(|| voter.clone())
        })
        .collect();

    let mut best: Option<MemberView> = None;
    while let Some(suitable_voter) = queries.next().await {
        // Keep the voter with the longer log. `matched` is `None` if it is unknown, which counts as
        // the shortest log.
        if let Some(voter) = suitable_voter
            && best
                .as_ref()
                .is_none_or(|best| voter.matched >= best.matched)
        {
            best = Some(voter);
        }

        // No voter can do better than the whole log, so don't wait for unreachable ones.
        if matched_index(best.as_ref()).is_some_and(|index| index >= view.last_log_index) {
            break;
        }
    }

    best
}

/// Returns the last log index that is known to be replicated to `voter`.
fn matched_index(voter: Option<&MemberView>) -> Option<u64> {
    voter.and_then(|voter| voter.matched)
}

/// Transfers leadership to `transferee`, and leaves this node's heartbeats disabled.
pub(crate) async fn transfer_leadership_to(elections: &Elections, transferee: &MemberView) {
    // Write no further entries until this function returns, or a transferee behind a slow link
    // would always lack the last one. The pause first waits for the entry in flight. Limit that
    // wait, because the entry may never be committed.
    let _paused =
        tokio::time::timeout(TRANSFER_STEP_TIMEOUT, elections.log_write_lock.write()).await;
    until_caught_up(elections, transferee).await;

    elections.local.raft.runtime_config().heartbeat(false);
    if !release_voters(elections, transferee).await {
        // The voters won't vote for another node until this leader's lease has expired. Wait for
        // two leases, because its last messages may still be in flight.
        tokio::time::sleep(elections.local.settings.election_timeout + LEASE_MARGIN).await;
    }

    let trigger =
        elections
            .dialer
            .trigger_election(transferee.id, &transferee.member, DESCRIBE_TIMEOUT);
    if let Err(error) = trigger.await {
        tracing::debug!(%error, "failed to transfer leadership");
    }
}

/// Waits briefly until `transferee` has the whole log, because voters reject a candidate with a
/// shorter log.
async fn until_caught_up(elections: &Elections, transferee: &MemberView) {
    let deadline = Instant::now() + TRANSFER_STEP_TIMEOUT;
    loop {
        let view = elections.local.view();
        let matched = matched_index(view.member(&transferee.member.name));
        let last = elections.local.last_log_id().map(|id| id.index);
        if matched >= last || Instant::now() >= deadline {
            return;
        }
        until_view_changes(&elections.local.view, VIEW_INTERVAL).await;
    }
}

/// Asks the other voters to forget their leader, so that they can vote immediately. If `transferee`
/// and a majority have done so, this node steps down. Returns whether it has stepped down.
async fn release_voters(elections: &Elections, transferee: &MemberView) -> bool {
    let view = elections.local.view();
    let calls = view
        .voters()
        .filter(|member| member.id != view.node_id)
        .map(|voter| async {
            elections
                .dialer
                .forget_leader(voter.id, &voter.member, TRANSFER_STEP_TIMEOUT)
                .await
                .is_ok()
                .then_some(voter.id)
        });
    let released_voters: Vec<NodeId> = join_all(calls).await.into_iter().flatten().collect();

    // This node counts towards the majority too.
    let is_majority = 2 * (released_voters.len() + 1) > view.voters().count();
    is_majority
        && released_voters.contains(&transferee.id)
        && elections.campaigns.forget_leader().await.is_ok()
}
