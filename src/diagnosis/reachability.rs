//! Findings about servers and members that don't respond, and about the quorum.
//!
//! The command queries each given server for a [survey](keswick_wire::diagnosis::Survey). A *silent
//! member* is one that has reported to no server.

use std::collections::{BTreeMap, BTreeSet};

use keswick_base::absence::AbsenceCause;
use keswick_base::phase::Phase;
use keswick_wire::diagnosis::{NodeReport, Survey, SurveyedMember};
use keswick_wire::message_texts::lacks_policies;

use crate::finding::Severity::{Critical, Note, Warning};
use crate::finding::{Finding, Severity};
use crate::observations::{Observations, SurveyFailure};
use crate::readiness::{CHECK_DISK, REPAIR_DISK, has_full_disk, has_hung_disk, waits_for_disk};
use crate::sites::must_rejoin;

/// Action for members whose names can't be looked up. The name of a stopped container can't be
/// looked up either.
const CHECK_NAME_SERVERS: &str = "check the name servers, and that the member's container or \
                                  machine runs; see 'Name servers' in repair/dependencies.md";

/// Action for a server whose certificate is not valid by the local clock.
pub const CHECK_DATES: &str = "check the clock of this machine. If it is right, renew the \
                               certificate; see 'What expires' in operate/certificates.md";

/// Code of the finding about an address that this command can't reach.
const SERVER_UNREACHABLE: &str = "server_unreachable";

pub(crate) fn findings(observations: &Observations<'_>) -> Vec<Finding> {
    let mut member_findings = unreachable_members(observations);
    let mut server_findings = failed_servers(observations);
    report_each_outage_once(observations, &mut member_findings, &mut server_findings);

    quorum(observations)
        .into_iter()
        .chain(member_findings)
        .chain(one_way_links(observations))
        .chain(dns_problems(observations))
        .chain(copied_members(observations))
        .chain(paused_members(observations))
        .chain(server_findings)
        .collect()
}

/// Returns the surveys that have a current list of members. Skips the servers that were removed
/// from the cluster, or left behind by a takeover.
fn current_surveys<'a>(observations: &Observations<'a>) -> impl Iterator<Item = &'a Survey> {
    observations
        .surveys
        .iter()
        .copied()
        .filter(|survey| !must_rejoin(&survey.server))
        .filter(|survey| {
            !survey
                .server
                .not_ready
                .contains_key(Phase::Removed.as_str())
        })
}

/// Removes from the finding `failure_tolerance` each voter whose failure has its own finding. If no
/// failed voter is left, `failure_tolerance` becomes a note, as in a healthy cluster.
pub(crate) fn report_each_failed_voter_once(findings: &mut [Finding]) {
    const CAUSES: [&str; 8] = [
        "member_stopped",
        "member_unreachable",
        "disk_full",
        "disk_not_responding",
        "data_directory_lost",
        "rejects_leader",
        "excluded",
        "removed",
    ];

    let explained_nodes = findings
        .iter()
        .filter(|finding| CAUSES.contains(&finding.code))
        .flat_map(|finding| finding.nodes.clone())
        .collect::<BTreeSet<_>>();

    let tolerance = findings
        .iter_mut()
        .find(|finding| finding.code == "failure_tolerance");
    if let Some(tolerance) = tolerance {
        tolerance
            .nodes
            .retain(|node| !explained_nodes.contains(node));
        if tolerance.nodes.is_empty() {
            tolerance.severity = Note;
        }
    }
}

/// Avoids two findings about one node that is down: one because the other members can't reach it,
/// and one because this command can't.
///
/// Members don't know the addresses at which this command queries them, so an address can't be
/// matched to a member. If there are enough silent members to explain all unreachable addresses,
/// the addresses are mentioned in the findings about those members, and get none of their own.
fn report_each_outage_once(
    observations: &Observations<'_>,
    member_findings: &mut [Finding],
    server_findings: &mut Vec<Finding>,
) {
    let down = possibly_down_members(observations);
    // Each finding is about one member.
    let down_findings = member_findings
        .iter_mut()
        .filter(|finding| finding.nodes.iter().all(|name| down.contains(&**name)))
        .collect::<Vec<_>>();

    let addresses = observations
        .failures
        .iter()
        .filter_map(|(address, failure)| match failure {
            SurveyFailure::Unreachable(error) => Some(format!("{address} ({error})")),
            _ => None,
        })
        .collect::<Vec<_>>();

    let are_addresses_explained = !addresses.is_empty() && addresses.len() <= down_findings.len();
    if !are_addresses_explained {
        return;
    }

    for finding in down_findings {
        finding.facts = format!("this command cannot reach {} either", addresses.join(", "));
    }
    server_findings.retain(|finding| finding.code != SERVER_UNREACHABLE);
}

/// Returns the names of the silent members whose process may be down.
fn possibly_down_members<'a>(observations: &Observations<'a>) -> BTreeSet<&'a str> {
    let mut names = observations.silent_members();
    for member in surveyed_members(observations) {
        // A process does run at this member's address, only with the wrong data directory.
        if member.absence_cause() == AbsenceCause::OtherDataDirectory {
            names.remove(&*member.name);
        }
    }
    names
}

/// Returns one finding for each given address that has provided no survey.
fn failed_servers(observations: &Observations<'_>) -> Vec<Finding> {
    observations
        .failures
        .iter()
        .map(|(address, failure)| failed_server(failure, observations).on([*address]))
        .collect()
}

fn failed_server(failure: &SurveyFailure, observations: &Observations<'_>) -> Finding {
    let has_no_survey = observations.surveys.is_empty();

    match failure {
        SurveyFailure::Unsupported => {
            // An old release is only a note if a cluster member has provided a diagnosis.
            let has_member_reported = observations.members().next().is_some();
            let severity = if has_member_reported { Note } else { Warning };
            let message = "runs a release without a diagnosis";
            let action = "update the server; until then, use 'kes status' and 'kes cluster status'";
            Finding::new(severity, "server_too_old", message, action)
        }
        SurveyFailure::Rejected(error) => {
            let action = if lacks_policies(error) {
                "the node may lack its data, or may have been removed: check its volume and its \
                 log, or repeat this command as the configured admin"
            } else {
                "use the configured admin, or credentials with the preset 'monitor'"
            };
            let severity = Severity::critical_if(has_no_survey);
            let message = format!("rejects the request: {error}");
            Finding::new(severity, "server_rejects_diagnosis", message, action)
        }
        SurveyFailure::Unreachable(error) => {
            // Only a cluster with sites can have had a takeover.
            let has_sites = observations
                .members()
                .any(|(_, facts)| !facts.site.is_empty());
            let action = if error.cause == AbsenceCause::Clock {
                CHECK_DATES
            } else if has_sites {
                "if a takeover has excluded it, run 'kes cluster site rejoin' before you start it; \
                 otherwise see 'KesDown' in repair/alerts.md"
            } else if error.cause == AbsenceCause::Lookup {
                CHECK_NAME_SERVERS
            } else {
                "check that the server runs, and the network and TLS settings; see 'KesDown' in \
                 repair/alerts.md"
            };
            let severity = Severity::critical_if(has_no_survey);
            let message = format!("does not respond to this command: {error}");
            Finding::new(severity, SERVER_UNREACHABLE, message, action)
        }
    }
}

/// Returns one finding for each member that another member can't reach.
fn unreachable_members(observations: &Observations<'_>) -> Vec<Finding> {
    let mut absent = BTreeMap::<&str, AbsentMember<'_>>::new();
    for survey in current_surveys(observations) {
        for member in survey
            .members
            .iter()
            .filter(|member| member.report.is_none())
        {
            let entry = absent.entry(&member.name).or_insert(AbsentMember {
                member,
                callers: BTreeSet::new(),
            });
            entry.callers.insert(&survey.server.name);
        }
    }

    absent
        .into_values()
        .filter_map(|absent| unreachable_member(observations, absent))
        .collect()
}

/// A member that some servers can't reach.
struct AbsentMember<'a> {
    /// Result of the first failed call.
    member: &'a SurveyedMember,
    /// Names of the servers whose calls have failed.
    callers: BTreeSet<&'a str>,
}

/// Returns the finding about an `absent` member, or `None` if another finding has the reason.
fn unreachable_member(
    observations: &Observations<'_>,
    absent: AbsentMember<'_>,
) -> Option<Finding> {
    let AbsentMember { member, callers } = absent;
    let name = member.name.as_str();

    // The member may have reported to another server, or directly to this command.
    let report = observations.nodes.get(name);
    // A report without cluster facts comes from a process that runs, but has not started its
    // cluster node. `readiness` reports the reason.
    let is_startup_blocked = report.is_some_and(|report| report.cluster.is_none());
    if is_startup_blocked {
        return None;
    }

    let mut reports = observations.nodes.values();
    let is_upgrading = reports.any(|other| other.not_ready.contains_key(Phase::Upgrading.as_str()));
    let action = match member.absence_cause() {
        AbsenceCause::Clock => "compare the clocks of both nodes, and synchronize them (NTP)",
        AbsenceCause::Sealed => {
            "enter key shares with 'kes cluster unseal'; see deploy/key-shares.md"
        }
        // Such a cluster refuses a replacement.
        AbsenceCause::OtherDataDirectory if is_upgrading => {
            "mount its volume; if that is lost, run 'kes cluster remove NAME', and add it again \
             after the upgrade"
        }
        AbsenceCause::OtherDataDirectory => {
            "mount its volume; if that is lost, run 'kes cluster replace NAME'"
        }
        AbsenceCause::Lookup => CHECK_NAME_SERVERS,
        AbsenceCause::HungDisk => REPAIR_DISK,
        AbsenceCause::Stopped | AbsenceCause::Other if report.is_some() => {
            "the node runs: check its load and the network; see 'Size and ports' in \
             deploy/cluster.md"
        }
        AbsenceCause::Stopped => return Some(stopped_member(member)),
        AbsenceCause::Other => {
            "check the machine and the network; if the node runs, include its address in --server. \
             If the machine is lost, see 'Replace a node' in guide/run.md"
        }
    };

    let callers = callers.into_iter().collect::<Vec<_>>().join(", ");
    let address = &member.address;
    let message = format!(
        "cannot be reached at {address} from {callers}: {}",
        member.error
    );
    Some(Finding::new(Warning, "member_unreachable", message, action).on([name]))
}

/// Returns one finding for each queried server to which other members can't connect, although it
/// can connect to them.
fn one_way_links(observations: &Observations<'_>) -> Vec<Finding> {
    // A node with a hung disk rejects the calls that test the links.
    current_surveys(observations)
        .filter(|survey| !has_hung_disk(&survey.server))
        .filter_map(|survey| {
            // Each queried member tests the link by calling the server back.
            let failed_members = survey
                .members
                .iter()
                .filter(|member| !member.call_back_error.is_empty());
            let error = &failed_members.clone().next()?.call_back_error;
            let callers = failed_members
                .map(|member| &*member.name)
                .collect::<Vec<_>>()
                .join(", ");

            let message =
                format!("connects to {callers}, but accepts no connection from there: {error}");
            let action =
                "check its firewall and its address; see 'Size and ports' in deploy/cluster.md";
            Some(Finding::new(Warning, "one_way_link", message, action).on([&*survey.server.name]))
        })
        .collect()
}

/// Reports the nodes that fall back to cached IP addresses, because DNS lookups are slow or fail.
/// Skips problems that the error of an unreachable member already names.
fn dns_problems(observations: &Observations<'_>) -> Option<Finding> {
    let is_reported =
        |problem: &str| surveyed_members(observations).any(|member| member.error.contains(problem));

    let mut nodes = BTreeSet::new();
    let mut problems = BTreeSet::new();
    for (name, report) in &observations.nodes {
        for problem in &report.lookup_problems {
            if !is_reported(problem) {
                nodes.insert(*name);
                problems.insert(problem.as_str());
            }
        }
    }

    let message = problems.into_iter().collect::<Vec<_>>().join("; ");
    let action = "repair the name servers before you restart anything, because the last addresses \
                  are only in memory; see 'Name servers' in repair/dependencies.md";
    (!nodes.is_empty()).then(|| Finding::new(Warning, "name_lookup", message, action).on(nodes))
}

/// Returns the result of each call between members.
fn surveyed_members<'a>(
    observations: &Observations<'a>,
) -> impl Iterator<Item = &'a SurveyedMember> {
    current_surveys(observations).flat_map(|survey| &survey.members)
}

fn copied_members(observations: &Observations<'_>) -> Option<Finding> {
    let copied = observations
        .members()
        .flat_map(|(_, facts)| &facts.copied_members);

    let message = "a copy of this member runs at another address, and tries to become leader";
    let action = "stop the copy, such as a cloned machine or the test of a backup; see 'Members' \
                  in repair/messages.md";
    let finding =
        Finding::new(Warning, "member_copied", message, action).on(copied.map(String::as_str));
    (!finding.nodes.is_empty()).then_some(finding)
}

/// Reports a member whose machine responds, but has no process on the cluster port.
fn stopped_member(member: &SurveyedMember) -> Finding {
    let message = format!(
        "is not running: connections to {} are refused",
        member.address
    );
    let action = "start the node; if it exits, read its log and check 'kes --version' there. If \
                  its disk is lost, see 'Replace a node' in guide/run.md";
    Finding::new(Warning, "member_stopped", message, action).on([&*member.name])
}

/// Reports the silent members whose process was recently paused, for example because of swapping.
/// Each member measures that time itself. The other members remember it from its last response.
fn paused_members(observations: &Observations<'_>) -> Vec<Finding> {
    let silent_members = observations
        .surveys
        .iter()
        .flat_map(|survey| &survey.members)
        .filter(|member| {
            !observations.nodes.contains_key(&*member.name)
                && member.absence_cause() != AbsenceCause::Stopped
        });

    // Several servers may report the same member, so keep one finding for each name.
    silent_members
        .filter_map(|member| {
            let finding = super::node::pauses(member.paused_seconds)?;
            Some((&member.name, finding.on([&*member.name])))
        })
        .collect::<BTreeMap<_, _>>()
        .into_values()
        .collect()
}

/// Reports how many more voters may fail, as seen by the server that reaches the most.
fn quorum(observations: &Observations<'_>) -> Option<Finding> {
    // Among servers that reach equally many voters, use the one that knows the most voters.
    let Voters { available, missing } = current_surveys(observations)
        .map(voters_in)
        .max_by_key(|voters| (voters.available, voters.missing.len()))?;
    let total = available + missing.len();
    // No voter is known, as for a server that is not part of a cluster.
    if total == 0 {
        return None;
    }

    let count = format!("{available} of {total} voters can accept changes");

    let majority = total / 2 + 1;
    let Some(spare_voters) = available.checked_sub(majority) else {
        let action = no_quorum_action(observations);
        let message = format!("no quorum: only {count}");
        return Some(Finding::new(Critical, "no_quorum", message, action).on(missing));
    };

    let (severity, action) = if missing.is_empty() {
        (Note, "see 'Size and ports' in deploy/cluster.md")
    } else {
        (
            Warning,
            "repair the failed members before you stop another one",
        )
    };
    let message = match spare_voters {
        0 => format!("{count}; the cluster survives no further failure"),
        _ => format!("{count}; the cluster survives the failure of {spare_voters}"),
    };
    // Two voters survive no failure, although they suggest that they do.
    let finding = Finding::new(severity, "failure_tolerance", message, action);
    Some(finding.routine_if(total != 2).on(missing))
}

/// Returns the advice for the most specific known cause of a lost quorum.
fn no_quorum_action(observations: &Observations<'_>) -> &'static str {
    // A member that has a site but no vote belongs to the second site, which could take over.
    let has_second_site = observations
        .members()
        .any(|(_, facts)| !facts.site.is_empty() && !facts.voter);
    let has_lookup_error =
        surveyed_members(observations).any(|member| member.absence_cause() == AbsenceCause::Lookup);

    if observations.nodes.values().copied().any(has_hung_disk) {
        REPAIR_DISK
    } else if observations.nodes.values().copied().any(waits_for_disk) {
        CHECK_DISK
    } else if observations.nodes.values().copied().any(has_full_disk)
        && surveyed_members(observations).all(|member| member.error.is_empty())
    {
        "free space on the full disks; see 'A full disk' in repair/recovery.md"
    } else if has_lookup_error && has_second_site {
        "check the name servers; if the site of these members is lost, see 'Take over' in \
         deploy/two-sites.md"
    } else if has_lookup_error {
        CHECK_NAME_SERVERS
    } else if has_second_site {
        "bring these members back with their data directories; if their site is lost, see \
         'Take over' in deploy/two-sites.md"
    } else {
        "bring these members back with their data directories; if those are lost, see 'A lost \
         majority' in repair/recovery.md"
    }
}

/// The voters of a cluster, as one server sees them.
struct Voters<'a> {
    /// Number of voters that can accept changes.
    available: usize,
    /// Names of the other voters.
    missing: Vec<&'a str>,
}

fn voters_in(survey: &Survey) -> Voters<'_> {
    let server = &survey.server;
    let is_voter = server.cluster.as_ref().is_some_and(|facts| facts.voter);
    let own = is_voter.then_some((&server.name, Some(server)));
    let others = survey
        .members
        .iter()
        .filter(|member| member.voter)
        .map(|member| (&member.name, member.report.as_ref()));

    let (available, missing): (Vec<_>, Vec<_>) = own
        .into_iter()
        .chain(others)
        .partition(|(_, report)| report.is_some_and(accepts_changes));
    Voters {
        available: available.len(),
        missing: missing.iter().map(|(name, _)| name.as_str()).collect(),
    }
}

fn accepts_changes(report: &NodeReport) -> bool {
    let is_in_phase = |phase: &Phase| report.not_ready.contains_key(phase.as_str());
    let follows_leader = report
        .cluster
        .as_ref()
        .is_some_and(|facts| !facts.rejects_leader);
    follows_leader
        && !waits_for_disk(report)
        && ![
            Phase::DiskFull,
            Phase::DirectoryLost,
            Phase::DiskHung,
            Phase::Excluded,
            Phase::Removed,
        ]
        .iter()
        .any(is_in_phase)
}
