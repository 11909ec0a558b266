//! Checks that a majority of the new voters is available before a membership change. Otherwise the
//! change could be neither completed nor undone, and would block all other changes.

use std::collections::BTreeSet;

use keswick_base::limits::FORWARD_RETRY_PAUSE;
use keswick_storage::NodeId;
use tokio::time::Instant;

use crate::error::{ClusterError, MembershipError};
use crate::limits::PROPOSE_TIMEOUT;
use crate::membership::Membership;
use crate::messages::NodeDescription;
use crate::requests::retry;
use crate::view::{MemberView, until_view_changes};

/// The membership change that is being checked.
#[derive(Clone, Copy)]
pub(crate) enum VoterChange<'a> {
    /// The node with this ID becomes a voter.
    Voter(NodeId),
    /// The member with this name is removed.
    Without(&'a str),
    /// The voter with this name becomes a learner.
    Learner(&'a str),
}

/// Reason why a voter doesn't count towards a majority.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum UnavailableReason {
    Silent,
    DiskFull,
    Behind,
}

impl UnavailableReason {
    fn as_str(self) -> &'static str {
        match self {
            Self::Silent => "is not responding",
            Self::DiskFull => "does not have enough disk space",
            Self::Behind => "has not caught up with the other members",
        }
    }
}

/// A current or future voter, and its availability.
struct Voter {
    id: NodeId,
    name: String,
    /// Why the voter is unavailable, or `None` if it is available.
    absence: Option<UnavailableReason>,
}

impl Membership {
    /// Checks that a majority of `voters` is available, after confirming that this node is the
    /// leader. The voters have [`PROPOSE_TIMEOUT`] to respond and to catch up.
    ///
    /// # Errors
    ///
    /// [`MembershipError::Conflict`] with the names of the unavailable voters.
    pub(crate) async fn check_majority(
        &self,
        voters: &BTreeSet<NodeId>,
        change: VoterChange<'_>,
    ) -> Result<(), MembershipError> {
        let deadline = Instant::now() + PROPOSE_TIMEOUT;
        // A leader without a majority couldn't complete a change, so it must not start one.
        while let Err(error) = self.reads.read_index_as_leader().await {
            // Retry while the quorum is in doubt, or no leader is known because an election is in
            // progress. Return any other error.
            let is_transient = matches!(error, ClusterError::NoQuorum | ClusterError::TimedOut);
            // The view can lag behind the end of this node's leadership.
            let view = self.local.view();
            let is_stepping_down = matches!(error, ClusterError::NotLeader) && view.is_leader();
            if !is_transient && !is_stepping_down && view.leader.is_some() {
                return Err(error.into());
            }
            if !retry::wait_if_retryable(&self.local.view, &error, deadline).await {
                return Err(self.no_majority_error(error).await);
            }
        }

        let applied_index = self.local.applied_index();
        loop {
            let statuses = self.peers.query_members().await;
            let others = statuses.iter().map(|(member, status)| Voter {
                id: member.id,
                name: member.member.name.clone(),
                absence: unavailable_reason(status.as_ref(), applied_index),
            });
            let own = Voter {
                id: self.local.storage.node_id(),
                name: self.local.settings().name.clone(),
                absence: None,
            };
            let members: Vec<Voter> = others.chain([own]).collect();

            // Repeat a failed check until the deadline, because a voter may be starting or catching
            // up.
            match check_availability(&members, voters, change) {
                Err(_) if Instant::now() < deadline => {
                    until_view_changes(&self.local.view, FORWARD_RETRY_PAUSE).await;
                }
                result => return result.map_err(MembershipError::Conflict),
            }
        }
    }

    /// Returns whether this node has had no leader for longer than an election takes, and too few
    /// voters respond to elect one. Without any contact to a quorum since the start, the time
    /// counts from `began`.
    pub(crate) async fn has_lost_quorum(&self, began: Instant) -> bool {
        let outage = self.local.contact_age().unwrap_or_else(|| began.elapsed());
        if outage <= self.local.settings.election_duration_max() {
            return false;
        }

        let silent_voters = self
            .peers
            .query_members()
            .await
            .into_iter()
            .filter(|(member, status)| member.is_voter && status.is_none());
        2 * silent_voters.count() >= self.local.view().voters().count()
    }

    /// Adds the names of the unresponsive voters to `error`, if there are any.
    pub(crate) async fn no_majority_error(&self, error: ClusterError) -> MembershipError {
        let names = self.unresponsive_voters().await;
        if names.is_empty() {
            return error.into();
        }

        MembershipError::Unreachable(format!(
            "{error}; start {names} with the existing data directory. Until then nothing can be \
             changed, not even the members. If the data directory is lost, see 'A lost majority' \
             in repair/recovery.md"
        ))
        .begun()
    }

    /// Returns the comma-separated names of the other voters that don't respond. Empty if all
    /// respond.
    pub(crate) async fn unresponsive_voters(&self) -> String {
        self.peers
            .query_members()
            .await
            .into_iter()
            .filter(|(member, status)| member.is_voter && status.is_none())
            .map(|(MemberView { member, .. }, _)| member.name)
            .collect::<Vec<_>>()
            .join(", ")
    }
}

/// Returns why a voter with `status` is unavailable, or `None` if it is available. `status` is
/// `None` if the voter doesn't respond. `applied_index` is the log index that it must have applied.
/// A voter that doesn't report its index counts as caught up.
fn unavailable_reason(
    status: Option<&NodeDescription>,
    applied_index: u64,
) -> Option<UnavailableReason> {
    match status {
        None => Some(UnavailableReason::Silent),
        Some(status) if status.is_disk_full => Some(UnavailableReason::DiskFull),
        Some(status)
            if status
                .applied
                .is_some_and(|applied| applied < applied_index) =>
        {
            Some(UnavailableReason::Behind)
        }
        Some(_) => None,
    }
}

/// Checks that a majority of `voters` is available, as well as any node that is being promoted. The
/// error names the unavailable voters and suggests a fix.
fn check_availability(
    members: &[Voter],
    voters: &BTreeSet<NodeId>,
    change: VoterChange<'_>,
) -> Result<(), String> {
    if let VoterChange::Voter(id) = change {
        let found = members.iter().find(|voter| voter.id == id);
        let (name, absence) = match found {
            Some(voter) => (voter.name.as_str(), voter.absence),
            None => ("the node", Some(UnavailableReason::Silent)),
        };
        if let Some(absence) = absence {
            return Err(format!(
                "{name} {}: it would count towards every majority without being available; start \
                 {name} and wait until it has caught up, or use '--force' to promote it anyway",
                absence.as_str()
            ));
        }
    }

    let needed = voters.len() / 2 + 1;
    let known_voters = members.iter().filter(|voter| voters.contains(&voter.id));
    let missing: Vec<(&str, UnavailableReason)> = known_voters
        .clone()
        .filter_map(|voter| Some((voter.name.as_str(), voter.absence?)))
        .collect();
    // Count a voter that is not in `members` as unavailable.
    let available = known_voters.count() - missing.len();
    if available >= needed {
        return Ok(());
    }

    let reasons = missing
        .iter()
        .map(|(name, absence)| {
            let absence = absence.as_str();
            format!("{name} {absence}")
        })
        .collect::<Vec<_>>()
        .join(", ");
    let names: Vec<&str> = missing.iter().map(|(name, _)| *name).collect();
    let names = names.join(", ");

    let situation = match change {
        VoterChange::Without(name) => format!("without {name}"),
        VoterChange::Voter(_) => "after this change".to_owned(),
        // A demotion has its own message, which doesn't suggest '--force'.
        VoterChange::Learner(name) => {
            return Err(format!(
                "without the vote of {name}, {needed} of the {} voters must be available to change \
                 anything, but {reasons}; start {names}",
                voters.len()
            ));
        }
    };
    Err(format!(
        "{situation}, {needed} of the {} voters must be available to change anything, but \
         {reasons}; start {names}, or first remove the members that are lost for good. With \
         '--force' the change is made anyway, and nothing else can be changed until they are back",
        voters.len()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns one voter for each of `absences`, with the IDs 1, 2 and so on.
    fn voters(absences: &[Option<UnavailableReason>]) -> Vec<Voter> {
        let numbered = (1..).zip(absences);
        let voter = |(id, absence): (NodeId, &Option<UnavailableReason>)| Voter {
            id,
            name: format!("node{id}"),
            absence: *absence,
        };
        numbered.map(voter).collect()
    }

    #[test]
    fn a_change_must_leave_an_available_majority() {
        const UP: Option<UnavailableReason> = None;
        const DEAD: Option<UnavailableReason> = Some(UnavailableReason::Silent);
        const FULL: Option<UnavailableReason> = Some(UnavailableReason::DiskFull);
        const BEHIND: Option<UnavailableReason> = Some(UnavailableReason::Behind);
        let is_allowed = |absences: &[Option<UnavailableReason>], new_voters: &[NodeId]| {
            let new_voters = new_voters.iter().copied().collect();
            check_availability(&voters(absences), &new_voters, VoterChange::Without("x")).is_ok()
        };

        assert!(is_allowed(&[UP, UP, UP], &[1, 3]));
        assert!(is_allowed(&[UP, UP, DEAD], &[1, 2]));
        assert!(is_allowed(&[UP, UP, DEAD], &[1]));

        // Two voters must both be available.
        assert!(!is_allowed(&[UP, UP, DEAD], &[1, 3]));
        assert!(!is_allowed(&[UP, UP, FULL], &[1, 3]));
        assert!(!is_allowed(&[UP, UP, BEHIND], &[1, 3]));

        // Three of four voters are a majority, and two are not.
        assert!(is_allowed(&[UP, UP, UP, DEAD, DEAD], &[1, 2, 3, 4]));
        assert!(!is_allowed(&[UP, UP, UP, DEAD, DEAD], &[1, 2, 4, 5]));

        // An unknown node counts as unavailable.
        assert!(!is_allowed(&[UP, UP, UP], &[1, 9]));
    }

    #[test]
    fn a_refusal_names_the_unavailable_voters_and_the_remedy() {
        let members = voters(&[None, None, Some(UnavailableReason::Silent)]);
        let refusal = check_availability(
            &members,
            &BTreeSet::from([1, 3]),
            VoterChange::Without("node2"),
        );
        assert_eq!(
            refusal.err().as_deref(),
            Some(
                "without node2, 2 of the 2 voters must be available to change anything, but node3 \
                 is not responding; start node3, or first remove the members that are lost for \
                 good. With '--force' the change is made anyway, and nothing else can be changed \
                 until they are back"
            )
        );
    }

    #[test]
    fn an_unavailable_node_does_not_become_a_voter() {
        let members = voters(&[None, None, None, Some(UnavailableReason::Behind)]);
        let four = BTreeSet::from([1, 2, 3, 4]);
        let refusal =
            check_availability(&members, &four, VoterChange::Voter(4)).expect_err("a refusal");
        assert!(
            refusal.starts_with("node4 has not caught up with the other members: "),
            "{refusal}"
        );
        assert_eq!(
            check_availability(&members, &four, VoterChange::Voter(3)),
            Ok(())
        );
    }
}
