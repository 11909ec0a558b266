//! The members of the cluster, as the surveys of the diagnosis show them.

use keswick_diagnosis::{Backup, Observations};
use keswick_wire::diagnosis::{AuditFacts, NodeReport};
use serde::Serialize;

use crate::time::Time;

/// A member of a cluster, or a single server. Facts that it has not reported are `None`.
#[derive(Default, Serialize)]
pub(crate) struct Member {
    /// Name of the member, or the address of a single server.
    pub(crate) name: String,
    /// `leader`, `follower` or `learner`.
    pub(crate) role: Option<&'static str>,
    /// `ready`, `no response`, or the phases in which the member doesn't serve.
    pub(crate) state: String,
    /// Number of log entries by which the member is behind the leader.
    pub(crate) lag: Option<u64>,
    pub(crate) release: Option<String>,
    pub(crate) certificate_expires: Option<Time>,
    /// State of the audit log, or `None` if none is known.
    #[serde(skip)]
    pub(crate) audit: Option<AuditFacts>,
    /// Whether the server has sent more than its readiness.
    #[serde(skip)]
    pub(crate) is_fully_reported: bool,
    /// Whether the server is known not to be a node of a cluster.
    #[serde(skip)]
    pub(crate) is_single_server: bool,
}

impl Member {
    const READY: &str = "ready";
    const NO_RESPONSE: &str = "no response";

    fn new(name: &str, report: &NodeReport, observations: &Observations<'_>) -> Self {
        let role = report.cluster.as_ref().map(|facts| {
            if facts.leader.as_deref() == Some(name) {
                "leader"
            } else if facts.voter {
                "follower"
            } else {
                "learner"
            }
        });
        let phases = report.not_ready.keys().map(String::as_str);
        let state = if report.not_ready.is_empty() {
            Self::READY.to_owned()
        } else {
            phases.collect::<Vec<_>>().join(", ")
        };
        let lag = observations
            .nodes
            .values()
            .find_map(|other| other.cluster.as_ref()?.lags.get(name).copied());

        Self {
            name: name.to_owned(),
            role,
            state,
            lag,
            release: Some(report.version.clone()).filter(|release| !release.is_empty()),
            certificate_expires: report.certificate_expires.map(Time),
            audit: report.audit.clone(),
            is_fully_reported: report.time.is_some(),
            is_single_server: report.time.is_some() && report.name.is_empty(),
        }
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.state == Self::READY
    }

    pub(crate) fn responds(&self) -> bool {
        self.state != Self::NO_RESPONSE
    }
}

/// Returns all known members by name, including those that don't respond.
pub(crate) fn members(observations: &Observations<'_>) -> Vec<Member> {
    let silent = observations
        .silent_members()
        .into_iter()
        .map(|name| Member {
            name: name.to_owned(),
            state: Member::NO_RESPONSE.to_owned(),
            ..Member::default()
        });
    let mut members = observations
        .nodes
        .iter()
        .map(|(name, report)| Member::new(name, report, observations))
        .chain(silent)
        .collect::<Vec<_>>();
    members.sort_by(|a, b| a.name.cmp(&b.name));
    members
}

pub(crate) fn cluster_id(observations: &Observations<'_>) -> Option<String> {
    observations
        .nodes
        .values()
        .filter_map(|report| Some(&report.cluster.as_ref()?.cluster_id))
        .find(|id| !id.is_empty())
        .cloned()
}

/// Returns the state of the backup. The age of a snapshot that a job has to copy is that of the
/// newest file, including early snapshots, because their keys count as saved.
pub(crate) fn backup(observations: &Observations<'_>) -> Option<Backup> {
    let mut backup = Backup::of(observations)?;
    if !backup.is_in_bucket {
        let file_ages = observations.nodes.values().filter_map(|report| {
            let files = &report.cluster.as_ref()?.snapshots.as_ref()?.files;
            let newest = files.iter().map(|file| file.time).max()?;
            Some(report.time?.abs_diff(newest))
        });
        backup.snapshot_age = backup.snapshot_age.map(|age| file_ages.fold(age, u64::min));
    }
    Some(backup)
}
