//! Findings about a cluster with two sites.
//!
//! One site has all voters. The nodes of the other site are *learners*, which receive every change
//! but don't vote. After a takeover (`keswick_state_machine::Sites`), the excluded nodes of the
//! first site must *rejoin*: they are added again as empty learners. A node that rejoins keeps its
//! [former data](keswick_wire::diagnosis::FormerData) as snapshot files, because that data may have
//! keys that never reached the second site. The site of a node is an empty string if `cluster.site`
//! is not set.

use std::collections::{BTreeMap, BTreeSet};

use keswick_base::phase::Phase;
use keswick_wire::diagnosis::NodeReport;

use crate::finding::Finding;
use crate::finding::Severity::{Critical, Note, Warning};
use crate::observations::Observations;

/// Seconds from which the lag of a site is a warning, as in the alert `KesSiteLagging`.
const SITE_LAG_SECONDS_MAX: u64 = 60;

/// The action for a node that [`must_rejoin`].
pub(crate) const REJOIN: &str =
    "stop the node, and run 'kes cluster site rejoin' on its host; see deploy/two-sites.md";

/// Returns whether a takeover has left the node behind. Its list of members is then outdated.
pub(crate) fn must_rejoin(report: &NodeReport) -> bool {
    let is_excluded = report.not_ready.contains_key(Phase::Excluded.as_str());
    report.cluster.as_ref().is_some_and(|facts| {
        let has_site = !facts.site.is_empty();
        // A node rejects the leader if it has changes that the leader lacks.
        let is_diverged_learner = facts.rejects_leader && !facts.voter;
        has_site && (is_excluded || is_diverged_learner)
    })
}

pub(crate) fn findings(observations: &Observations<'_>) -> Vec<Finding> {
    let mut findings = former_data(observations);
    findings.extend(lagging_sites(observations));
    findings.extend(takeover(observations));
    findings.extend(voters_at_two_sites(observations));
    findings
}

/// Reports each site that lacks changes of another site.
fn lagging_sites(observations: &Observations<'_>) -> Vec<Finding> {
    // Several members may report a site. Keep the longest lag.
    let mut longest_lags = BTreeMap::new();
    for (site, lag) in observations
        .members()
        .flat_map(|(_, facts)| &facts.site_lags)
    {
        let longest = longest_lags.entry(site).or_insert(lag);
        if lag.seconds > longest.seconds {
            *longest = lag;
        }
    }

    longest_lags
        .into_iter()
        .filter(|(_, lag)| lag.seconds > 0)
        .map(|(site, lag)| {
            let severity = if lag.seconds > SITE_LAG_SECONDS_MAX {
                Warning
            } else {
                Note
            };
            let message = format!("site {site} is {}", lag.describe());
            let action =
                "a takeover would lack these changes; see 'KesSiteLagging' in repair/alerts.md";
            Finding::new(severity, "site_lags", message, action).routine()
        })
        .collect()
}

/// Reports a takeover that the operator has yet to end.
fn takeover(observations: &Observations<'_>) -> Option<Finding> {
    // Members list the excluded nodes only until the takeover is ended.
    let excluded = observations
        .members()
        .map(|(_, facts)| &facts.takeover_excluded)
        .find(|names| !names.is_empty())?;

    let message = format!(
        "keys cannot be created or rotated, and unknown keys get 503, because the remaining nodes \
         have continued without {}",
        excluded.join(", ")
    );
    let action = "merge the keys of these nodes, and end the takeover; see 'The first site \
                  returns' in deploy/two-sites.md";
    Some(Finding::new(Critical, "takeover", message, action))
}

/// Describes the risk of having voters at exactly two sites, given the site of each voter: the
/// failure of one site, or of the link, can leave the cluster without a quorum.
/// Returns `None` for any other number of sites. One site needs no link, and three sites can
/// tolerate the failure of one.
pub fn risk_of_voter_sites<'a>(sites: impl Iterator<Item = &'a str>) -> Option<String> {
    let distinct_sites = sites
        .filter(|site| !site.is_empty())
        .collect::<BTreeSet<_>>();
    let sites = Vec::from_iter(distinct_sites);
    (sites.len() == 2).then(|| {
        format!(
            "the sites {} both have voters, so changes may wait for the link, and stop if it fails",
            sites.join(" and ")
        )
    })
}

/// Reports that the ready voters are spread over two sites. Returns `None` unless the members agree
/// on one leader: without that, the voters may not belong to one working cluster.
fn voters_at_two_sites(observations: &Observations<'_>) -> Option<Finding> {
    let voters = observations
        .members()
        .filter(|(name, facts)| facts.voter && observations.nodes[name].not_ready.is_empty());
    let leaders = observations
        .members()
        .filter_map(|(_, facts)| facts.leader.as_ref())
        .collect::<BTreeSet<_>>();
    if leaders.len() != 1 {
        return None;
    }

    let message = risk_of_voter_sites(voters.map(|(_, facts)| facts.site.as_str()))?;
    let action = "run 'kes cluster site switch SITE' with the site that should have all voters";
    Some(Finding::new(
        Warning,
        "voters_at_two_sites",
        message,
        action,
    ))
}

/// Reports the former data of rejoined nodes that the cluster may still need. Each node compares
/// its own files with its copy of the cluster's keys.
fn former_data(observations: &Observations<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    // Skip nodes that are not ready. Such a node may lack keys that the cluster has, and would
    // wrongly report them as missing.
    for (name, facts) in observations
        .members()
        .filter(|(name, _)| observations.nodes[name].not_ready.is_empty())
    {
        for snapshot in facts.former_data.iter().flat_map(|data| &data.snapshots) {
            let (severity, problem, action) = match &snapshot.error {
                Some(error) => (
                    Warning,
                    format!("cannot be compared with the cluster: {error}"),
                    "let the node read the file; if you no longer need it, move it away",
                ),
                None if snapshot.missing > 0 => (
                    Critical,
                    "has keys that the cluster lacks".to_owned(),
                    "run 'kes cluster snapshot merge FILE' on that host",
                ),
                None if snapshot.conflicts > 0 => (
                    Critical,
                    "has keys that conflict with those of the cluster".to_owned(),
                    "keep the file; see 'Two keys with one name' in operate/merge.md",
                ),
                None => continue,
            };

            findings.push(
                Finding::new(
                    severity,
                    "former_data",
                    format!("the old data in '{}' {problem}", snapshot.file),
                    action,
                )
                .on([name]),
            );
        }
    }

    findings
}
