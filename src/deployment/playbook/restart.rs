//! Decides whether a running node may be restarted.

use keswick_base::absence::AbsenceCause;
use keswick_base::phase::Phase;
use keswick_wire::cluster::ClusterStatus;
use keswick_wire::diagnosis::NodeReport;

/// The phases in which a node serves no key, not even from its cache.
const PHASES_WITHOUT_SERVICE: [Phase; 7] = [
    Phase::Starting,
    Phase::Sealed,
    Phase::Stale,
    Phase::Removed,
    Phase::Excluded,
    Phase::Outdated,
    Phase::Unrecorded,
];

/// Kind of restart, which decides what the node must do afterwards in order to keep its new files.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Restart {
    /// The node must serve again.
    Rolling,
    /// The node must only respond. It may need other repaired nodes in order to serve.
    Repair,
}

/// A running node whose new files need a restart.
pub struct Candidate<'a> {
    /// Name of the node.
    pub name: String,
    /// Result of [`serves_nothing`]; `false` if the node has not responded.
    pub serves_nothing: bool,
    /// Whether the operator allows a restart that may interrupt clients (`kes_restart_serving`).
    pub may_interrupt: bool,
    /// Names of the hosts that the operator has named as dead.
    pub dead: &'a [String],
}

impl Candidate<'_> {
    /// Returns how the node may be restarted, or why it may not. `status` is that of the cluster,
    /// or the reason why it is unknown.
    pub fn decide(&self, status: Result<&ClusterStatus, String>) -> Result<Restart, String> {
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

        match problem {
            _ if self.serves_nothing => Ok(Restart::Repair),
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

    status.has_quorum()
        && working.iter().any(|voter| voter.name == name)
        && working.len() < voters.len()
        && working.len() - 1 <= voters.len() / 2
}

/// Returns whether a node's own `report` shows that it serves no key, and holds no entered key
/// share. `split_keys` is the number of its root keys that have shares.
pub fn serves_nothing(report: &NodeReport, split_keys: usize) -> bool {
    let is_in_phase = |phase: &Phase| report.not_ready.contains_key(phase.as_str());
    PHASES_WITHOUT_SERVICE.iter().any(is_in_phase) && report.has_no_key_shares(split_keys)
}

/// Describes the members besides `except` that can't serve requests, or returns `None` if all can.
pub fn unhealthy_members(status: &ClusterStatus, except: &[String]) -> Option<String> {
    let others = status
        .members
        .iter()
        .filter(|member| !except.contains(&member.name));
    let problems = others
        .filter_map(|member| {
            let problem = match &*member.phase {
                _ if member.absence_cause() == AbsenceCause::OtherDataDirectory => {
                    "it lacks its data; mount its volume, or run 'kes cluster replace'"
                }
                _ if !member.reachable => &member.error,
                _ if member.disk_full => "its disk is full",
                _ if member.rejects_leader => "it rejects the leader",
                _ if !status.has_quorum() => "there is no quorum",
                phase if phase.is_empty() || phase == Phase::Ready.as_str() => return None,
                phase => phase,
            };
            Some(format!("{} is not healthy: {problem}", member.name))
        })
        .collect::<Vec<_>>();
    (!problems.is_empty()).then(|| problems.join("; "))
}

#[cfg(test)]
mod tests {
    use keswick_wire::cluster::{ClusterHealth, MemberStatus};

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
        // `d` is a voter that the operator has named as dead. Without voters, the status is
        // unknown. `idle` means that the node serves nothing, and `allowed` that it may interrupt.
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
        for (phase, details, split_keys, expected) in [
            (Phase::Starting, "", 0, true),
            (Phase::Starting, "", 1, false),
            (Phase::NoQuorum, "", 0, false),
            (Phase::DecryptOnly, "", 0, false),
            (Phase::StoreUnreachable, "", 0, false),
            (Phase::Sealed, "server is starting", 0, true),
            (Phase::Sealed, "root key a has 0 of 2 key shares", 1, true),
            (Phase::Sealed, "root key a has 0 of 2 key shares", 2, false),
            (Phase::Sealed, "root key a has 1 of 2 key shares", 0, false),
        ] {
            let report = NodeReport {
                not_ready: [(phase.as_str().to_owned(), details.to_owned())].into(),
                ..NodeReport::default()
            };
            assert_eq!(
                serves_nothing(&report, split_keys),
                expected,
                "{phase:?} {details}"
            );
        }

        for (entered_shares, split_keys, expected) in [(0, 1, true), (0, 2, false), (1, 1, false)] {
            let report = NodeReport {
                not_ready: [(Phase::Sealed.as_str().to_owned(), String::new())].into(),
                entered_key_shares: Some(vec![entered_shares]),
                ..NodeReport::default()
            };
            assert_eq!(serves_nothing(&report, split_keys), expected);
        }
    }
}
