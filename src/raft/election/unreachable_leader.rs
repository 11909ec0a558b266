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
use crate::peers::NodeRef;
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
    let is_working_leader = view.is_leader() && !elections.local.is_disk_hung();
    let checks = view
        .other_members()
        .filter(|member| member.is_voter && is_working_leader)
        .map(|voter| async move {
            let check = elections
                .dialer
                .request_call_back(NodeRef::new(voter.id, &voter.member), CHECK_INTERVAL);
            Some((voter, check.await.ok()?))
        });

    // Each response has the error with which that voter failed to connect, if any.
    let (connected, blocked): (Vec<_>, Vec<_>) = join_all(checks)
        .await
        .into_iter()
        .flatten()
        .partition(|(_, error)| error.is_none());
    if 2 * (connected.len() + 1) > view.voters().count() {
        return Vec::new();
    }
    blocked
        .into_iter()
        .map(|(voter, _)| voter.clone())
        .collect()
}
