//! Decides whether a running node may be restarted.
//!
//! A restart is harmless if the other members are healthy, or if the node serves nothing anyway.
//! Otherwise it needs the operator's consent. It is always refused if it would cost the quorum.
//!
//! A restart loses the [key shares](keswick_crypto::at_rest::KeyShare) that their holders have
//! entered, so a node that holds any doesn't count as serving nothing.
//!
//! A node counts as serving unless its service is stopped, or its own report says otherwise.

use keswick_base::absence::AbsenceCause;
use keswick_base::phase::Phase;
use keswick_wire::cluster::{ClusterStatus, MemberStatus};
use keswick_wire::diagnosis::NodeReport;

/// The phases in which a node serves no key, not even from its cache.
const PHASES_WITHOUT_SERVICE: [Phase; 8] = [
    Phase::Starting,
    Phase::Upgrading,
    Phase::Sealed,
    Phase::Stale,
    Phase::Removed,
    Phase::Excluded,
    Phase::Outdated,
    Phase::Unrecorded,
];

/// Kind of restart. A node is restarted to load the files that a playbook has just deployed, and
/// the kind decides when the playbook rolls those files back.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Restart {
    /// The other members are healthy, so the files are rolled back unless the node serves again.
    Rolling,
    /// The node or the cluster is not working, so the files stay if the node at least responds. It
    /// may need other repaired nodes in order to serve.
    Repair,
}

/// A running node whose new files need a restart.
pub(super) struct Candidate<'a> {
    /// Name of the node.
    pub(super) name: String,
    /// Result of [`serves_nothing`]; `false` if the node has not responded.
    pub(super) serves_nothing: bool,
    /// Whether the operator allows a restart that may interrupt clients (`kes_restart_serving`).
    pub(super) may_interrupt: bool,
    /// Names of the hosts that the operator has named as dead.
    pub(super) dead: &'a [String],
}

impl Candidate<'_> {
    /// Returns how the node may be restarted, or why it may not. `status` is that of the cluster,
    /// or the reason why it is unknown.
    pub(super) fn decide(&self, status: Result<&ClusterStatus, String>) -> Result<Restart, String> {
        let name = &self.name;
        if status
            .as_ref()
            .is_ok_and(|status| costs_quorum(status, name))
        {
            return Err(format!(
                "a restart of {name} would cost the quorum; repair or replace the failed members \
                 first"
            ));
        }

        let except = [self.dead, std::slice::from_ref(name)].concat();
        let problem = match status {
            Ok(status) if !status.has_quorum() => Some("there is no quorum".to_owned()),
            Ok(status) => unhealthy_members(status, &except),
            Err(reason) => Some(reason),
        };

        if self.serves_nothing {
            return Ok(Restart::Repair);
        }
        match problem {
            None => Ok(Restart::Rolling),
            Some(_) if self.may_interrupt => Ok(Restart::Repair),
            Some(problem) => Err(format!(
                "{problem}, and {name} may still serve clients or hold key shares. If only its \
                 restart helps, add '-e kes_restart_serving=true'"
            )),
        }
    }
}

/// Returns whether failed voters have made the vote of `name` necessary for the current quorum.
/// Returns `false` if no voter has failed, because a cluster of one or two voters could otherwise
/// never be restarted.
fn costs_quorum(status: &ClusterStatus, name: &str) -> bool {
    let voters = status
        .members
        .iter()
        .filter(|member| member.voter)
        .collect::<Vec<_>>();
    let working = voters
        .iter()
        .filter(|voter| voter.reachable && !voter.rejects_leader && !voter.disk_full)
        .collect::<Vec<_>>();

    let is_working_voter = working.iter().any(|voter| voter.name == name);
    if !status.has_quorum() || !is_working_voter {
        return false;
    }

    let has_failed_voter = working.len() < voters.len();
    let others_are_majority = working.len() - 1 > voters.len() / 2;
    has_failed_voter && !others_are_majority
}

/// Returns whether a node's own `report` shows that it serves no key, and holds no entered key
/// share. `split_keys` is the number of its root keys that have shares.
pub(super) fn serves_nothing(report: &NodeReport, split_keys: usize) -> bool {
    let is_in_phase = |phase: &Phase| report.not_ready.contains_key(phase.as_str());
    PHASES_WITHOUT_SERVICE.iter().any(is_in_phase) && report.has_no_key_shares(split_keys)
}

/// Describes the members besides `except` that can't serve requests, or returns `None` if all can.
pub(super) fn unhealthy_members(status: &ClusterStatus, except: &[String]) -> Option<String> {
    let others = status
        .members
        .iter()
        .filter(|member| !except.contains(&member.name));
    let problems = others
        .filter_map(|member| {
            let problem = health_problem(status, member)?;
            Some(format!("{} is not healthy: {problem}", member.name))
        })
        .collect::<Vec<_>>();
    (!problems.is_empty()).then(|| problems.join("; "))
}

/// Returns why `member` can't serve requests, or `None` if it can.
fn health_problem<'a>(status: &ClusterStatus, member: &'a MemberStatus) -> Option<&'a str> {
    if member.absence_cause() == AbsenceCause::OtherDataDirectory {
        Some("it lacks its data; mount its volume, or run 'kes cluster replace'")
    } else if !member.reachable {
        Some(member.error.as_str())
    } else if member.disk_full {
        Some("its disk is full")
    } else if member.rejects_leader {
        Some("it rejects the leader")
    } else if !status.has_quorum() {
        Some("there is no quorum")
    } else if member.phase.is_empty() || member.phase == Phase::Ready.as_str() {
        // The phase is empty if the member has not reported one.
        None
    } else {
        Some(member.phase.as_str())
    }
}

#[cfg(test)]
mod tests {
    use keswick_wire::cluster::ClusterHealth;

    use super::*;

    /// Returns a status with one voter for each character of `voters`. A voter is named by its
    /// index, and is reachable if its character is `+`.
    fn status(voters: &str) -> ClusterStatus {
        let members = voters.char_indices().map(|(index, state)| MemberStatus {
            name: index.to_string(),
            voter: true,
            reachable: state == '+',
            ..MemberStatus::default()
        });
        let has_quorum = voters.matches('+').count() > voters.len() / 2;
        ClusterStatus {
            cluster_id: "01".to_owned(),
            health: if has_quorum {
                ClusterHealth::Degraded
            } else {
                ClusterHealth::NoQuorum
            },
            members: members.collect(),
            ..ClusterStatus::default()
        }
    }

    #[test]
    fn a_restart_never_costs_the_quorum_and_interrupts_clients_only_on_request() {
        // `voters` has one character for each voter: `+` is reachable, `-` is unreachable, and `d`
        // is unreachable and named as dead by the operator. The first voter is to be restarted.
        // Without voters, the status of the cluster is unknown.
        //
        // In `facts`, `idle` means that this node serves nothing, and `allowed` that the operator
        // allows it to interrupt clients. `expected` is a part of the decision or of the refusal.
        for (voters, facts, expected) in [
            ("+", "", "Rolling"),
            ("+++", "", "Rolling"),
            ("+++", "allowed", "Rolling"),
            ("-++", "idle", "Repair"),
            ("++d", "", "cost the quorum"),
            ("++-", "idle allowed", "cost the quorum"),
            ("++++d", "", "Rolling"),
            ("++++-", "", "4 is not healthy"),
            ("+--", "idle", "Repair"),
            ("+dd", "", "kes_restart_serving"),
            ("+--", "allowed", "Repair"),
            ("", "idle", "Repair"),
            ("", "", "kes_restart_serving"),
        ] {
            let dead = voters
                .match_indices('d')
                .map(|(index, _)| index.to_string())
                .collect::<Vec<_>>();
            let candidate = Candidate {
                name: "0".to_owned(),
                serves_nothing: facts.contains("idle"),
                may_interrupt: facts.contains("allowed"),
                dead: &dead,
            };

            let status = status(voters);
            let reported_status = if voters.is_empty() {
                Err(String::new())
            } else {
                Ok(&status)
            };
            let decision = format!("{:?}", candidate.decide(reported_status));
            assert!(decision.contains(expected), "{voters} {facts}: {decision}");
        }
    }

    #[test]
    fn a_node_that_decrypts_or_holds_key_shares_counts_as_serving() {
        // `is_idle` is the expected result of `serves_nothing`. A node omits a key that has enough
        // shares from its report. So it counts as holding shares unless it reports zero shares for
        // each of its `split_keys`.
        for (phase, entered_shares, split_keys, is_idle) in [
            (Phase::Starting, None, 0, true),
            (Phase::Starting, None, 1, false),
            (Phase::NoQuorum, None, 0, false),
            (Phase::DecryptOnly, None, 0, false),
            (Phase::StoreUnreachable, None, 0, false),
            (Phase::Sealed, None, 0, true),
            (Phase::Sealed, Some(0), 1, true),
            (Phase::Sealed, Some(0), 2, false),
            (Phase::Sealed, Some(1), 1, false),
        ] {
            let report = NodeReport {
                not_ready: [(phase.as_str().to_owned(), String::new())].into(),
                entered_key_shares: entered_shares.map(|count| vec![count]),
                ..NodeReport::default()
            };
            assert_eq!(serves_nothing(&report, split_keys), is_idle, "{report:?}");
        }
    }
}
