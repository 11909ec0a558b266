//! Derives the findings of `kes diagnose` from the facts that servers report. Performs no I/O.
//!
//! To add a finding, add its facts to [`NodeReport`](keswick_wire::diagnosis::NodeReport), fill
//! them in `api::diagnosis::own_report`, and add a rule to `node` (about one server) or to
//! `cluster` (about several). The facts of a cluster node come from `cluster/admin/facts.rs`. List
//! the finding's code in `docs/repair/diagnosis.md`.

mod clients;
mod clocks;
mod cluster;
mod erasure;
mod finding;
mod node;
mod observations;
mod reachability;
mod readiness;
mod resources;
mod rotations;
mod sites;
mod snapshots;
#[cfg(test)]
mod tests;

pub use clocks::CORRECT_CLOCKS;
pub use cluster::differing_settings;
pub use finding::{AffectedObject, CheckedStore, Diagnosis, Finding, Severity};
pub use observations::{Observations, SurveyFailure};
pub use reachability::CHECK_DATES;
pub use sites::risk_of_voter_sites;
pub use snapshots::{Backup, KeyBackup};

/// Returns all findings, most urgent first.
pub fn diagnose(observations: &Observations<'_>) -> Vec<Finding> {
    let rules = [
        reachability::findings,
        readiness::findings,
        clocks::findings,
        node::findings,
        rotations::findings,
        resources::findings,
        cluster::findings,
        sites::findings,
        snapshots::findings,
        erasure::findings,
        clients::findings,
    ];
    let mut findings = rules
        .iter()
        .flat_map(|rule| rule(observations))
        .collect::<Vec<_>>();

    reachability::report_each_failed_voter_once(&mut findings);
    clocks::replace_certificate_advice(observations, &mut findings);
    findings.sort_by_key(|finding| finding.severity);
    findings
}
