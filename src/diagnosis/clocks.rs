//! Findings about wrong clocks, which also make the findings about certificates wrong.

use keswick_base::limits::CLOCK_DIFFERENCE_MAX;
use keswick_base::text::duration::display_seconds;

use crate::finding::Severity::{Note, Warning};
use crate::finding::{Finding, Severity};
use crate::observations::Observations;

/// Difference between two clocks from which members may reject each other's certificates.
const DISCONNECTING_SECONDS: u64 = 24 * 60 * 60;

/// Name of the local machine in messages.
const CALLER: &str = "the machine that runs this command";

/// Action if the nodes' clocks differ from the local one. Nothing shows which is right.
const COMPARE_BOTH: &str = "find out which clock is wrong, and synchronize it (NTP); see \
                            'KesClockWrong' in repair/alerts.md";

/// Action for a finding about a certificate while a clock is far off.
pub const CORRECT_CLOCKS: &str = "a wrong clock can cause this: correct the clocks, and repeat \
                                  this command before you change a certificate";

/// Codes of the findings that a wrong clock can cause.
const CERTIFICATE_CODES: [&str; 8] = [
    "server_certificate",
    "server_issuer",
    "trusted_certificate",
    "client_certificate",
    "node_certificate",
    "handshake",
    "rejected_certificate",
    "expired_certificate",
];

/// Compares the nodes' clocks with their median, and that median with the local clock. With fewer
/// than three nodes, no majority shows which clock is right, so each is compared with the local
/// one.
pub(crate) fn findings(observations: &Observations<'_>) -> Vec<Finding> {
    let clocks = sorted_clocks(observations);
    let (reference, reference_name, action) = match clocks.len() {
        ..3 => (observations.now, CALLER, COMPARE_BOTH),
        count => (
            clocks[count / 2].0,
            clocks[count / 2].1,
            "synchronize the clock (NTP); see 'KesClockWrong' in repair/alerts.md",
        ),
    };

    let node_findings = clocks.iter().filter_map(|&(time, name)| {
        let message = format!(
            "its clock is {} that of {reference_name}",
            describe_offset(time, reference)?
        );
        let severity = Severity::critical_if(is_far_off(time, reference));
        Some(Finding::new(severity, "clock", message, action).on([name]))
    });

    // Compare the median with the local clock. With fewer than three nodes, the reference is the
    // local clock itself, so this finds nothing. The finding is never critical: if only the local
    // clock is wrong, the cluster is not affected.
    let cluster_finding = describe_offset(reference, observations.now).map(|offset| {
        let message = format!("the clocks of most nodes are {offset} that of {CALLER}");
        let severity = if is_far_off(reference, observations.now) {
            Warning
        } else {
            Note
        };
        Finding::new(severity, "clock", message, COMPARE_BOTH)
    });

    node_findings.chain(cluster_finding).collect()
}

/// Replaces the advice about certificates if a node's clock is far from the local one.
pub(crate) fn replace_certificate_advice(
    observations: &Observations<'_>,
    findings: &mut [Finding],
) {
    let mut times = observations.nodes.values().filter_map(|report| report.time);
    if !times.any(|time| is_far_off(time, observations.now)) {
        return;
    }

    for finding in findings {
        if CERTIFICATE_CODES.contains(&finding.code) {
            finding.action = CORRECT_CLOCKS.into();
        }
    }
}

/// Returns the Unix time and the name of each node that reports its time, the earliest first.
fn sorted_clocks<'a>(observations: &Observations<'a>) -> Vec<(i64, &'a str)> {
    let mut clocks = observations
        .nodes
        .iter()
        .filter_map(|(name, report)| Some((report.time?, *name)))
        .collect::<Vec<_>>();
    clocks.sort_unstable();
    clocks
}

/// Describes how `time` differs from `reference`, or returns `None` if the two agree.
fn describe_offset(time: i64, reference: i64) -> Option<String> {
    let seconds = time.abs_diff(reference);
    let direction = if time > reference {
        "ahead of"
    } else {
        "behind"
    };
    (seconds > CLOCK_DIFFERENCE_MAX.as_secs())
        .then(|| format!("{} {direction}", display_seconds(seconds)))
}

fn is_far_off(time: i64, reference: i64) -> bool {
    time.abs_diff(reference) >= DISCONNECTING_SECONDS
}
