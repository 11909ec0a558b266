//! Warns of the members that have not confirmed a change of access.
//!
//! A change succeeds once a quorum has it. Any other member serves with its old state until it
//! applies the change. That can take any time, because a member may be configured to decrypt
//! without a quorum.
//!
//! After a change, the command therefore requests the cluster status a few times. A status names a
//! target: a log index that includes the change. It also has the index that each member has
//! applied. A member has confirmed the change once its index has reached the target.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use keswick_client::Client;
use keswick_client::rights::Rights;
use keswick_client::unchecked::Unchecked;
use keswick_wire::cluster::{ClusterStatus, MemberStatus};
use keswick_wire::routes;
use tokio::time::{sleep, timeout};

use crate::failure::Failure;
use crate::terminal::output::print_labeled_error;
use crate::terminal::progress::each_with_progress;
use crate::unchecked::print_notice;

/// Time limit of the check. It exceeds the 2 s for which a server waits for an unresponsive member
/// before it responds with the status.
const CHECK_TIMEOUT: Duration = Duration::from_millis(2700);

/// Milliseconds after which the status is requested, each time from the next server. A request
/// doesn't wait for the earlier ones, which a silent node may delay.
const REQUEST_TIMES: [u64; 7] = [0, 50, 150, 400, 900, 1500, 2200];

/// Tracks which members have applied the change, according to the responses so far.
#[derive(Default)]
struct Confirmations {
    /// `None` until a status has named a log index that includes the change.
    target: Option<Target>,
    /// The highest index that each member has reported as applied, by the member's ID.
    applied: BTreeMap<String, u64>,
}

/// What the members must have applied, and who they are.
struct Target {
    /// The lowest log index that is known to include the change.
    index: u64,
    /// The latest status that has named such an index. It provides the list of members.
    status: ClusterStatus,
}

/// Iterates over the members whose applied index can be trusted. The index of an unreachable member
/// shows only what it has received, and a member that rejects the leader has a different log.
fn reporting_members(status: &ClusterStatus) -> impl Iterator<Item = &MemberStatus> {
    status
        .members
        .iter()
        .filter(|member| member.reachable && !member.rejects_leader)
}

/// Returns a log index that includes all changes made before `status` was requested, or `None` if
/// the status doesn't show one.
fn index_including_change(status: &ClusterStatus) -> Option<u64> {
    if status.read_index.is_some() {
        return status.read_index;
    }

    // There is no `read_index` if the node can't catch up with the
    // leader. Use the highest applied index instead. It only includes the change for certain if the
    // leader has reported its index, and still has a quorum.
    let has_leader = reporting_members(status).any(|member| member.name == status.leader);
    if !has_leader || !status.has_quorum() {
        return None;
    }
    reporting_members(status)
        .filter_map(|member| member.applied)
        .max()
}

impl Confirmations {
    /// Records the applied indices in `status`, and updates the target if `status` names one.
    fn add(&mut self, status: ClusterStatus) {
        for member in reporting_members(&status) {
            let applied = self.applied.entry(member.id.clone()).or_default();
            *applied = member.applied.unwrap_or(0).max(*applied);
        }

        let Some(mut index) = index_including_change(&status) else {
            return;
        };
        // Keep the lowest index, so that members need not apply later, unrelated changes.
        if let Some(earlier) = &self.target {
            index = index.min(earlier.index);
        }
        self.target = Some(Target { index, status });
    }

    /// Returns the members that have not confirmed the change, or `None` if that is unknown.
    fn missing(&self) -> Option<Vec<&MemberStatus>> {
        let target = self.target.as_ref()?;
        let is_behind = |member: &&MemberStatus| {
            self.applied
                .get(&member.id)
                .is_none_or(|applied| *applied < target.index)
        };
        Some(target.status.members.iter().filter(is_behind).collect())
    }

    /// Returns the name and the condition of each current or former member that may not have the
    /// change, or `None` if they are unknown.
    fn unconfirmed(&self) -> Option<Vec<(String, &'static str)>> {
        let current = self.missing()?.into_iter().map(|member| {
            let condition = match (member.reachable, member.disk_full) {
                (false, _) => "not responding",
                (true, true) => "disk full",
                (true, false) => "behind",
            };
            (member.name.clone(), condition)
        });

        // These members were removed, but may still serve clients. They report no applied index, so
        // they always count as unconfirmed.
        let status = &self.target.as_ref()?.status;
        let former = status.former_members.iter().map(|name| {
            (
                name.clone(),
                "a former member, which matters only if its old machine still runs",
            )
        });
        Some(current.chain(former).collect())
    }
}

/// The members that have not confirmed a change.
pub(crate) struct Unconfirmed {
    /// Names of the members, or `None` if they are unknown.
    pub(crate) names: Option<Vec<String>>,
    /// Whether the check has failed or timed out.
    is_unfinished: bool,
}

impl Unconfirmed {
    /// Returns the result of a command that has withdrawn access.
    pub(crate) fn result(&self) -> Result<(), Failure> {
        if self.is_unfinished || self.names.as_ref().is_some_and(|names| !names.is_empty()) {
            return Err(Failure::Unconfirmed);
        }
        Ok(())
    }
}

/// Warns of the members that don't confirm the changes that `client` has made, and returns them.
pub(crate) async fn warn_of_members(client: &Client) -> Unconfirmed {
    let members = match find_unconfirmed(client).await {
        Ok(members) => members,
        Err(gap) => {
            print_notice(gap.notice("whether all members have the change"));
            return Unconfirmed {
                names: None,
                is_unfinished: gap.is_unfinished(),
            };
        }
    };

    if !members.is_empty() {
        let descriptions = members
            .iter()
            .map(|(name, condition)| format!("{name} ({condition})"))
            .collect::<Vec<_>>();
        let warning = format!(
            "these members have not confirmed the change, and may serve clients as before: {}. \
             Repair or stop them; see 'kes cluster status'",
            descriptions.join(", ")
        );
        print_labeled_error("WARNING:", &warning);
    }
    Unconfirmed {
        names: Some(members.into_iter().map(|(name, _)| name).collect()),
        is_unfinished: false,
    }
}

/// Makes a `change` for each of `items` until one fails. Then [warns of members](warn_of_members)
/// if any has succeeded. Fails with [`Failure::Unconfirmed`] if there are such members.
pub(crate) async fn change_each<T>(
    client: &Client,
    items: &[T],
    mut change: impl AsyncFnMut(&T) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut has_changed = false;
    let result = each_with_progress("Changing access", items, async |item| {
        change(item).await?;
        has_changed = true;
        Ok(())
    })
    .await;

    if !has_changed {
        return result;
    }
    result.and(warn_of_members(client).await.result())
}

/// Polls the cluster status until all reachable members have the change, or the time is up. Returns
/// the name and the condition of each member that has not confirmed it.
async fn find_unconfirmed(client: &Client) -> Result<Vec<(String, &'static str)>, Unchecked> {
    // Each request first checks that this identity may read the status. Once one check has
    // succeeded, the later requests skip it.
    let has_right = Cell::new(false);
    let request = async |(delay, server): (u64, &Client)| {
        sleep(Duration::from_millis(delay)).await;
        if !has_right.get() {
            Rights::of(server)
                .await?
                .require(routes::CLUSTER_STATUS, "")?;
            has_right.set(true);
        }
        Ok::<_, Unchecked>(server.cluster_status().await?)
    };
    let servers = client.servers();
    let mut responses = REQUEST_TIMES
        .into_iter()
        .zip(servers.iter().cycle())
        .map(request)
        .collect::<FuturesUnordered<_>>();

    let mut confirmations = Confirmations::default();
    // The error to return if no response names a target. It is a timeout until a request fails.
    let mut problem = Unchecked::timed_out(CHECK_TIMEOUT);
    let collect = async {
        while let Some(response) = responses.next().await {
            match response {
                Ok(status) => confirmations.add(status),
                Err(error) => problem = error,
            }

            // Stop once only unreachable members are missing, because they are not worth waiting
            // for. Also stop if this identity or server can never provide the status
            // (`Unavailable`).
            let missing = confirmations.missing();
            let is_final =
                missing.is_some_and(|missing| missing.iter().all(|member| !member.reachable));
            let can_never_succeed = matches!(problem, Unchecked::Unavailable(_));
            if is_final || can_never_succeed {
                return;
            }
        }
    };
    // Ignore a timeout: the responses so far decide.
    let _ = timeout(CHECK_TIMEOUT, collect).await;

    confirmations.unconfirmed().ok_or(problem)
}

#[cfg(test)]
mod tests {
    use keswick_wire::cluster::ClusterHealth;

    use super::*;

    /// Returns a status in which the leader `a`, `b` and `c` have applied these indexes.
    fn status(read_index: Option<u64>, applied: [u64; 3]) -> ClusterStatus {
        let member = |(name, applied): (&str, u64)| MemberStatus {
            name: name.to_owned(),
            id: name.to_owned(),
            applied: Some(applied),
            reachable: true,
            ..MemberStatus::default()
        };
        ClusterStatus {
            cluster_id: "1".to_owned(),
            leader: "a".to_owned(),
            health: ClusterHealth::Degraded,
            members: ["a", "b", "c"]
                .into_iter()
                .zip(applied)
                .map(member)
                .collect(),
            read_index,
            ..ClusterStatus::default()
        }
    }

    /// Returns the names of the unconfirmed members, concatenated: `"bc"` means `b` and `c`.
    fn unconfirmed(responses: impl IntoIterator<Item = ClusterStatus>) -> Option<String> {
        let mut confirmations = Confirmations::default();
        for status in responses {
            confirmations.add(status);
        }
        Some(
            confirmations
                .unconfirmed()?
                .into_iter()
                .map(|(name, _)| name)
                .collect(),
        )
    }

    #[test]
    fn later_changes_do_not_keep_a_member_from_confirming() {
        let responses = [status(Some(5), [9, 4, 4]), status(Some(12), [12, 11, 4])];
        assert_eq!(unconfirmed(responses).as_deref(), Some("c"));
    }

    #[test]
    fn only_a_current_member_that_responds_can_confirm() {
        let mut response = status(Some(5), [5, 5, 5]);
        response.members[1].reachable = false;
        response.members[2].rejects_leader = true;
        response.former_members = vec!["d".to_owned()];
        assert_eq!(unconfirmed([response]).as_deref(), Some("bcd"));
    }

    #[test]
    fn without_a_read_index_the_leader_must_have_responded() {
        let mut response = status(None, [5, 4, 4]);
        assert_eq!(unconfirmed([response.clone()]).as_deref(), Some("bc"));

        response.members[0].reachable = false;
        assert_eq!(unconfirmed([response]), None);
    }
}
