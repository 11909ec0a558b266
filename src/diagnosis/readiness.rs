//! Findings about why a running server can't serve requests.
//!
//! A server reports each reason as a *phase*, with optional details. [`standard_advice`] has the
//! text for each phase, [`not_ready`] adapts it to the server's own report, and [`with_root_cause`]
//! adapts it to the reports of the other nodes.

use keswick_base::clock::Timestamp;
use keswick_base::phase::Phase;
use keswick_base::text::duration::display_seconds;
use keswick_wire::diagnosis::{MemberFacts, NodeReport};

use crate::finding::{Finding, Severity};
use crate::observations::Observations;
use crate::sites::{REJOIN, must_rejoin};

/// Action for a node whose disk hangs.
pub(crate) const REPAIR_DISK: &str = "repair the disk or its mount, and the node resumes by \
                                      itself; see 'A disk that hangs' in repair/dependencies.md";

/// Action for a node whose disk is slow.
pub(crate) const CHECK_DISK: &str =
    "check the disk and what else uses it; see 'Slow networks and disks' in deploy/cluster.md";

pub(crate) fn findings(observations: &Observations<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (name, report) in &observations.nodes {
        for (phase, details) in &report.not_ready {
            let Some(finding) = not_ready(report, phase, details) else {
                continue;
            };
            let finding = finding.on([*name]);
            findings.push(match Phase::parse(phase) {
                Some(phase) => with_root_cause(observations, name, phase, details, finding),
                None => finding,
            });
        }
    }
    findings
}

/// Rewrites the `finding` about the node `name`, if other nodes show why it is in `phase`.
fn with_root_cause(
    observations: &Observations<'_>,
    name: &str,
    phase: Phase,
    details: &str,
    finding: Finding,
) -> Finding {
    let report = observations.nodes[name];

    // A node that can't catch up with its leader ends up in one of these phases. If it gives no
    // details, full disks may be the cause.
    let is_behind = matches!(
        phase,
        Phase::NoQuorum | Phase::Stale | Phase::Starting | Phase::DecryptOnly
    );
    let disks = disks_to_free(observations, report);
    if is_behind && details.is_empty() && !disks.is_empty() {
        return with_full_disks(finding, phase, &disks);
    }

    if phase == Phase::NoQuorum && !waits_for_disk(report) {
        return with_silent_leader(observations, name, finding);
    }
    finding
}

/// Returns the nodes whose full disks keep the node of `report` from catching up with its leader.
/// Empty if it has no leader, or another problem comes first.
fn disks_to_free<'a>(observations: &Observations<'a>, report: &NodeReport) -> Vec<&'a str> {
    let facts = report.cluster.as_ref();
    let follows_leader = facts.is_some_and(|facts| facts.leader.is_some() && !facts.rejects_leader);
    if !follows_leader || must_rejoin(report) || has_hung_disk(report) {
        return Vec::new();
    }

    let is_voter = |report: &NodeReport| report.cluster.as_ref().is_some_and(|facts| facts.voter);
    let (full_voters, voters_with_space): (Vec<&&NodeReport>, Vec<_>) = observations
        .nodes
        .values()
        .filter(|report| is_voter(report))
        .partition(|voter| has_full_disk(voter));
    // A commit needs a majority of voters with space.
    let blocks_commits = full_voters.len() >= voters_with_space.len();

    let nodes_to_free = observations.nodes.iter().filter(|(_, other)| {
        let is_own_disk = other.name == report.name;
        let is_blocking_voter = blocks_commits && is_voter(other);
        has_full_disk(other) && (is_own_disk || is_blocking_voter)
    });
    nodes_to_free.map(|(name, _)| *name).collect()
}

/// Makes the `finding` about a node in `phase` blame the full `disks` instead of the network.
fn with_full_disks(finding: Finding, phase: Phase, disks: &[&str]) -> Finding {
    let effect = match phase {
        Phase::NoQuorum => "will stop serving keys",
        Phase::DecryptOnly => "only decrypts",
        _ => "serves no keys",
    };
    Finding {
        message: format!(
            "{effect}: log entries cannot be stored, because the disk is full on {}",
            disks.join(", ")
        ),
        action: "free space on these disks, and the node resumes by itself; see 'A full disk' in \
                 repair/recovery.md"
            .into(),
        ..finding
    }
}

/// Returns whether the node has its data directory, but too little space in it.
pub(crate) fn has_full_disk(report: &NodeReport) -> bool {
    let facts = report.cluster.as_ref();
    report.not_ready.contains_key(Phase::DiskFull.as_str())
        && !facts.is_some_and(|facts| facts.directory_lost)
}

/// Returns whether a write to the node's disk hangs.
pub(crate) fn has_hung_disk(report: &NodeReport) -> bool {
    report.not_ready.contains_key(Phase::DiskHung.as_str())
}

/// Returns whether the node's disk is so slow that the node has lost contact with a quorum.
pub(crate) fn waits_for_disk(report: &NodeReport) -> bool {
    let facts = report.cluster.as_ref();
    facts.is_some_and(|facts| facts.slow_write_seconds.is_some())
        && report.not_ready.contains_key(Phase::NoQuorum.as_str())
}

/// Blames the link to the leader in the `finding` about the follower `name`, which has no quorum.
/// This applies only if `name` has contact with another follower, which shows that its network
/// works at least in part.
fn with_silent_leader(observations: &Observations<'_>, name: &str, finding: Finding) -> Finding {
    let leader_of = |node: &str| {
        observations
            .nodes
            .get(node)?
            .cluster
            .as_ref()?
            .leader
            .as_deref()
    };

    for contact in observations.contacts_of(name) {
        // Prefer the contact's view: without a quorum, `name` may know no leader, or a former one.
        let Some(leader) = leader_of(contact).or(leader_of(name)) else {
            continue;
        };
        let are_both_followers = leader != name && leader != contact;
        if are_both_followers {
            return blame_link_to_leader(&finding, name, leader, contact);
        }
    }
    finding
}

/// Rewrites the `finding` about the follower `name`, which reaches `contact` but not its `leader`.
fn blame_link_to_leader(finding: &Finding, name: &str, leader: &str, contact: &str) -> Finding {
    let message = format!(
        "the connection between the leader {leader} and {name} fails, although {name} reaches \
         {contact}; {name} {}",
        finding.message
    );
    let action = "check the network and the load of the leader first, and the firewall between the \
                  two; 'kes cluster transfer-leadership' chooses another leader";
    Finding::new(finding.severity, finding.code, message, action).on([leader, name])
}

/// The texts of a finding.
struct Advice<'a> {
    code: &'static str,
    message: &'a str,
    action: &'static str,
}

/// Returns the finding for a node in the phase `phase_name`, or `None` if another rule reports the
/// cause in more detail.
fn not_ready(report: &NodeReport, phase_name: &str, details: &str) -> Option<Finding> {
    let phase = Phase::parse(phase_name);
    if is_reported_elsewhere(report, phase) {
        return None;
    }

    let facts = report.cluster.as_ref();
    let advice = match phase {
        Some(Phase::Stale) if facts.is_some_and(|facts| facts.rejects_leader) => Advice {
            code: "rejects_leader",
            message: "rejects the leader, and may have the only copy of the newest keys",
            action: "keep its disk, and follow 'An old disk' in repair/recovery.md",
        },
        // The details say why the node is not a member yet. That is often not a network problem.
        Some(Phase::Starting) if !details.is_empty() => Advice {
            code: "starting",
            message: details,
            action: "resolve the cause that this finding names; see 'Members' in \
                     repair/messages.md",
        },
        // A phase without standard advice, or unknown to this release, is reported by its name.
        _ => phase.and_then(standard_advice).unwrap_or(Advice {
            code: "not_ready",
            message: phase_name,
            action: "read the node's log; see repair/messages.md",
        }),
    };
    let action = specific_action(report, phase, details).unwrap_or(advice.action);

    // The node's own details replace the standard message.
    let message = if details.is_empty() {
        advice.message
    } else {
        details
    };
    let mut parts = vec![message.to_owned()];
    if let Some(facts) = facts {
        parts.extend(further_facts(facts, phase));
    }

    // A draining server is shutting down on purpose, so it is only a warning.
    let severity = Severity::critical_if(phase != Some(Phase::Draining));
    Some(Finding::new(
        severity,
        advice.code,
        parts.join("; "),
        action,
    ))
}

/// Returns whether a rule in the module `node` reports the cause of `phase`: a failed audit log, a
/// failed keystore, or a lost data directory.
fn is_reported_elsewhere(report: &NodeReport, phase: Option<Phase>) -> bool {
    let facts = report.cluster.as_ref();
    match phase {
        Some(Phase::Unrecorded) => report.audit.is_some(),
        Some(Phase::StoreUnreachable | Phase::StoreUnavailable) => report.keystore.is_some(),
        Some(Phase::DiskFull | Phase::DirectoryLost) => {
            facts.is_some_and(|facts| facts.directory_lost)
        }
        _ => false,
    }
}

/// Returns the action for a cause that is more specific than `phase`, or `None` if none is known.
fn specific_action(
    report: &NodeReport,
    phase: Option<Phase>,
    details: &str,
) -> Option<&'static str> {
    let is_behind = matches!(
        phase,
        Some(Phase::Starting | Phase::Stale | Phase::DecryptOnly)
    );

    if must_rejoin(report) {
        Some(REJOIN)
    } else if phase == Some(Phase::NoQuorum) && waits_for_disk(report) {
        Some(CHECK_DISK)
    } else if details.ends_with("waiting for disk space") {
        Some("see 'A full disk' in repair/recovery.md")
    } else if is_behind && has_hung_disk(report) {
        Some(REPAIR_DISK)
    } else {
        None
    }
}

/// Describes what else the operator should know about a cluster node in `phase`.
fn further_facts(facts: &MemberFacts, phase: Option<Phase>) -> Vec<String> {
    let mut parts = Vec::new();
    if phase == Some(Phase::DiskFull) && facts.needed_bytes > 0 {
        parts.push(super::node::free_space(facts));
    }
    if phase == Some(Phase::DiskHung) {
        parts.push(format!("a write to {} does not end", facts.directory));
    }

    let still_serves_keys = matches!(
        phase,
        Some(Phase::NoQuorum | Phase::DiskFull | Phase::DiskHung)
    );
    if still_serves_keys
        && let Some(seconds_left) = facts.reads_left
        && seconds_left > 0
    {
        let effect = if facts.decrypts_without_quorum {
            "will only decrypt"
        } else {
            "stops serving keys"
        };
        parts.push(format!("{effect} in {}", display_seconds(seconds_left)));
    }

    if let Some(time) = facts.complete_as_of {
        let time = Timestamp::from_seconds(time).to_rfc3339();
        parts.push(format!("its data is complete as of {time}"));
    }
    parts
}

/// Returns the texts for a node in `phase`, or `None` if the phase has no texts of its own.
fn standard_advice(phase: Phase) -> Option<Advice<'static>> {
    const RECONNECT: &str = "start the other members, or repair the network; see 'Without a \
                             quorum' in repair/outages.md";
    Some(match phase {
        Phase::Draining => Advice {
            code: "stopping",
            message: "is shutting down",
            action: "start the server again when it has stopped",
        },
        Phase::Starting => Advice {
            code: "starting",
            message: "serves nothing: it has had no quorum since its start, or is not a member yet",
            action: "restore its contact with the other members, or see operate/members.md",
        },
        Phase::Restoring => Advice {
            code: "restoring",
            message: "serves nothing while a snapshot is being restored",
            action: "wait, or repeat an interrupted restore; see guide/restore.md",
        },
        Phase::Outdated => Advice {
            code: "outdated",
            message: "serves nothing: the cluster uses features of a newer release",
            action: "update the node; its log names the release",
        },
        Phase::Upgrading => Advice {
            code: "upgrading",
            message: "serves no clients yet",
            action: "see 'From an older release' in operate/upgrades.md",
        },
        Phase::Excluded => Advice {
            code: "excluded",
            message: "serves nothing: the cluster was recovered without it",
            action: "keep its disk; see 'An excluded node' in repair/recovery.md",
        },
        Phase::Removed => Advice {
            code: "removed",
            message: "serves nothing: it was removed from the cluster",
            action: "stop the node; see 'Remove a member' in operate/members.md",
        },
        Phase::Sealed => Advice {
            code: "sealed",
            message: "serves nothing: a root key is missing or wrong",
            action: "its log has the details; see 'KesSealed' in repair/alerts.md",
        },
        Phase::NoQuorum => Advice {
            code: "node_without_quorum",
            message: "has no contact with a quorum",
            action: RECONNECT,
        },
        Phase::Stale => Advice {
            code: "reads_stopped",
            message: "serves no keys: it has had no quorum for longer than `cluster.stale_reads`",
            action: RECONNECT,
        },
        Phase::DecryptOnly => Advice {
            code: "decrypt_only",
            message: "only decrypts: it has no quorum, and misses changes to keys and rights",
            action: RECONNECT,
        },
        Phase::DiskFull => Advice {
            code: "disk_full",
            message: "rejects changes because its disk is nearly full",
            action: "free space, and the node resumes by itself; see 'A full disk' in \
                     repair/recovery.md",
        },
        Phase::DirectoryLost => Advice {
            code: "data_directory_lost",
            message: "rejects changes because its data directory was deleted or moved",
            action: "see 'A deleted data directory' in repair/recovery.md",
        },
        Phase::DiskHung => Advice {
            code: "disk_not_responding",
            message: "rejects changes because its disk is not responding",
            action: REPAIR_DISK,
        },
        Phase::Ready
        | Phase::Unrecorded
        | Phase::StoreUnreachable
        | Phase::StoreUnavailable
        | Phase::Overloaded => return None,
    })
}
