//! Finds out whether full disks keep members from serving keys, for the status of the cluster.

use keswick_base::phase::Phase;
use keswick_raft::{ClusterView, ReportedMemberStatus};

/// The disk and the phase of a member that has responded.
struct RespondingMember<'a> {
    name: &'a str,
    is_voter: bool,
    is_disk_full: bool,
    phase: &'a str,
}

/// The disks of this node and of the other members that have responded.
pub(crate) struct MemberDisks<'a> {
    members: Vec<RespondingMember<'a>>,
    /// Number of voters that form a quorum.
    quorum: usize,
    has_leader: bool,
}

impl<'a> MemberDisks<'a> {
    /// Combines the reports of the `others` with this node's phase and the state of its disk.
    pub(crate) fn new(
        view: &'a ClusterView,
        others: &'a [ReportedMemberStatus],
        own_phase: &'a str,
        is_own_disk_full: bool,
    ) -> Self {
        let members = view.members.iter().filter_map(|member| {
            let (is_disk_full, phase) = if member.id == view.node_id {
                (is_own_disk_full, own_phase)
            } else {
                let report = others.iter().find(|report| report.id == member.id)?;
                (report.is_disk_full, report.phase.as_str())
            };
            Some(RespondingMember {
                name: &member.member.name,
                is_voter: member.is_voter,
                is_disk_full,
                phase,
            })
        });

        Self {
            members: members.collect(),
            quorum: view.voters().count() / 2 + 1,
            has_leader: view.leader.is_some(),
        }
    }

    /// Returns whether any member has a nearly full disk.
    pub(crate) fn is_any_full(&self) -> bool {
        self.members.iter().any(|member| member.is_disk_full)
    }

    /// Returns whether a quorum runs, but only a minority has the space for a log entry.
    pub(crate) fn block_commits(&self) -> bool {
        let with_space = self.voters().filter(|voter| !voter.is_disk_full);
        self.has_running_quorum() && with_space.count() < self.quorum
    }

    /// Names the members that serve no keys for lack of space, and the disks to free. Returns
    /// `None` if there is no such member.
    pub(crate) fn stopped_reads(&self) -> Option<String> {
        let stopped = self.names(|member| {
            let serves_nothing = matches!(
                Phase::parse(member.phase),
                Some(Phase::Stale | Phase::Starting)
            );
            serves_nothing && (member.is_disk_full || self.block_commits())
        });

        (self.has_running_quorum() && !stopped.is_empty()).then(|| {
            format!(
                "reads have stopped at {stopped}, because log entries cannot be stored; free disk \
                 space on {}",
                self.names(|member| member.is_disk_full)
            )
        })
    }

    fn has_running_quorum(&self) -> bool {
        self.has_leader && self.voters().count() >= self.quorum
    }

    fn voters(&self) -> impl Iterator<Item = &RespondingMember<'a>> {
        self.members.iter().filter(|member| member.is_voter)
    }

    fn names(&self, is_selected: impl Fn(&RespondingMember<'_>) -> bool) -> String {
        let mut names = self
            .members
            .iter()
            .filter(|member| is_selected(member))
            .map(|member| member.name)
            .collect::<Vec<_>>();
        names.sort_unstable();
        names.join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the message about stopped reads in a cluster of three voters. `responding` has the
    /// name, whether the disk is full, and the phase of each voter that responds.
    fn problem(responding: &[(&'static str, bool, Phase)]) -> Option<String> {
        let members = responding
            .iter()
            .map(|(name, is_disk_full, phase)| RespondingMember {
                name,
                is_voter: true,
                is_disk_full: *is_disk_full,
                phase: phase.as_str(),
            });
        let disks = MemberDisks {
            members: members.collect(),
            quorum: 2,
            has_leader: true,
        };
        disks.stopped_reads()
    }

    #[test]
    fn full_disks_are_blamed_only_if_a_quorum_runs_and_reads_have_stopped() {
        use Phase::{Ready, Stale};

        assert_eq!(problem(&[("a", true, Ready), ("b", true, Ready)]), None);
        assert_eq!(problem(&[("a", true, Stale)]), None);
        assert_eq!(
            problem(&[("a", false, Stale), ("b", false, Ready), ("c", true, Ready)]),
            None
        );

        let blocked = problem(&[("a", false, Stale), ("b", true, Ready), ("c", true, Stale)]);
        assert_eq!(
            blocked.expect("a problem"),
            "reads have stopped at a, c, because log entries cannot be stored; free disk space on \
             b, c"
        );
    }
}
