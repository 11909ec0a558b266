//! Transfers leadership if the other voters can't connect to this node, for example because of a
//! firewall rule.
//!
//! Such a leader still sends heartbeats, so no election begins. But its followers can neither
//! forward a change nor prove that a key is absent.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::Elections;
use super::leadership_transfer::give_up_leadership;
use crate::messages::NodeRef;
use crate::view::MemberView;

/// Pause between two checks, and the timeout of each.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// Number of consecutive failed checks after which leadership is transferred.
const FAILURES_MAX: u32 = 2;

/// Checks regularly that a majority can connect to this node while it is the leader. Never returns.
pub(crate) async fn transfer_leadership_if_unreachable(elections: Arc<Elections>) {
    let mut failures = 0;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let blocked = blocked_voters(&elections).await;
        failures = if blocked.is_empty() { 0 } else { failures + 1 };

        if failures >= FAILURES_MAX {
            let names = blocked
                .iter()
                .map(|voter| &*voter.member.name)
                .collect::<Vec<_>>();
            tracing::warn!(
                "transferring leadership: {} cannot connect to the cluster port of this node; run \
                 'kes cluster diagnose'",
                names.join(", ")
            );
            give_up_leadership(&elections, &blocked).await;
            failures = 0;
        }
    }
}

/// Returns the voters that report that they can't connect to this leader. Empty if a majority can,
/// or this node doesn't lead.
async fn blocked_voters(elections: &Elections) -> Vec<MemberView> {
    let view = elections.local.view();
    // A node with a hung disk rejects the calls of the other voters, although they can connect.
    if !view.is_leader() || elections.local.is_disk_hung() {
        return Vec::new();
    }

    let checks = view
        .other_members()
        .filter(|member| member.is_voter)
        .map(|voter| async move {
            let node = NodeRef::new(voter.id, &voter.member);
            (
                voter,
                elections
                    .dialer
                    .request_call_back(node, CHECK_INTERVAL)
                    .await,
            )
        });

    // This node counts as connected to itself.
    let mut connected = 1;
    let mut blocked = Vec::new();
    for (voter, response) in join_all(checks).await {
        match response {
            Ok(None) => connected += 1,
            Ok(Some(_connection_error)) => blocked.push(voter.clone()),
            // The voter doesn't respond, so it counts for neither side.
            Err(_) => {}
        }
    }

    if 2 * connected > view.voters().count() {
        Vec::new()
    } else {
        blocked
    }
}
