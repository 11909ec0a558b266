//! The fixed list of what an operator relies on, and the verdict that follows from it.
//!
//! The text, the page, the JSON output and the exit code all come from the [`Checklist`]. Each
//! [`Part`] is judged in `summary`, which has no default result. Each finding belongs to one part,
//! and can only make its line worse.

use keswick_diagnosis::{Finding, Severity};
use serde::Serialize;

use crate::Overview;
use crate::summary::{Status, Summary, join_counts};

/// One thing that an operator relies on.
#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Part {
    Members,
    Backup,
    RecoveryKey,
    AuditLog,
    Certificates,
    ObjectStores,
    Keys,
    Applications,
}

/// All parts with their names, in the order in which they are shown.
const PARTS: [(Part, &str); 8] = [
    (Part::Members, "Members"),
    (Part::Backup, "Backup"),
    (Part::RecoveryKey, "Recovery key"),
    (Part::AuditLog, "Audit log"),
    (Part::Certificates, "Certificates"),
    (Part::ObjectStores, "Object stores"),
    (Part::Keys, "Keys"),
    (Part::Applications, "Applications"),
];

/// The starts of the codes of the findings that belong to a part. The first match applies.
const CODES: [(Part, &[&str]); 6] = [
    (Part::Backup, &["backup_", "snapshot"]),
    (Part::RecoveryKey, &["recovery_key", "directory_not_saved"]),
    (Part::AuditLog, &["audit_"]),
    (
        Part::ObjectStores,
        &["default_key_", "sidecar_", "no_essential_key"],
    ),
    (
        Part::Keys,
        &["key", "predefined_key", "rotation_", "version_", "erasure_"],
    ),
    (Part::Applications, &["more_clients", "login", "clients_"]),
];

impl Part {
    /// Returns the part to which `finding` belongs. Whatever fits no other is about the members.
    pub(crate) fn of(finding: &Finding) -> Self {
        let code = finding.code;
        let by_code = CODES
            .iter()
            .find(|(_, starts)| starts.iter().any(|start| code.starts_with(start)));
        match by_code {
            _ if finding.store.is_some() => Self::ObjectStores,
            _ if code.ends_with("_certificate") || code == "server_issuer" => Self::Certificates,
            _ if finding.client.is_some() => Self::Applications,
            Some((part, _)) => *part,
            None => Self::Members,
        }
    }
}

/// The result for one part.
#[derive(Serialize)]
pub struct Line {
    pub(crate) part: Part,
    /// Name of the part for people.
    #[serde(skip)]
    pub name: &'static str,
    /// What is known about the part.
    #[serde(flatten)]
    pub summary: Summary,
}

/// The results for all parts.
#[derive(Serialize)]
pub struct Checklist {
    /// The first line of the overview. It is good only if each line is good, or does not apply.
    pub verdict: Summary,
    /// One line for each part.
    pub lines: [Line; PARTS.len()],
}

impl Checklist {
    /// Returns whether the command succeeds.
    pub fn is_ok(&self) -> bool {
        self.verdict.status != Status::Problem
    }
}

impl Overview {
    /// Judges all parts.
    pub fn checklist(&self) -> Checklist {
        let lines = PARTS.map(|(part, name)| Line {
            part,
            name,
            summary: self.with_findings(part, self.summary_of(part)),
        });
        Checklist {
            verdict: self.verdict(&lines),
            lines,
        }
    }

    /// Adds the gaps and the findings of `part` to its `summary`.
    fn with_findings(&self, part: Part, mut summary: Summary) -> Summary {
        if let Some(gap) = self.gaps.iter().find(|gap| gap.part == part) {
            summary.status = summary.status.max(Status::NotSeen);
            summary.to_see = summary.to_see.or(Some(gap.to_see));
        }

        let findings = self.notable_findings();
        let findings = findings.filter(|finding| Part::of(finding) == part);
        let (status, remark) = match findings.map(|finding| finding.severity).min() {
            None => return summary,
            Some(Severity::Note) => (Status::Note, "see the note above"),
            Some(_) => (Status::Problem, "see the problem above"),
        };
        if summary.status < status {
            summary.status = status;
            let separator = if summary.details.is_empty() { "" } else { "; " };
            summary.details = format!("{}{separator}{remark}", summary.details);
        }
        summary
    }

    fn verdict(&self, lines: &[Line]) -> Summary {
        let names = |condition: fn(&Summary) -> bool| {
            let matching = lines.iter().filter(|line| condition(&line.summary));
            let names = matching.map(|line| line.name.to_lowercase());
            names.collect::<Vec<_>>().join(", ")
        };
        let unseen = names(|summary| summary.to_see.is_some());
        let to_see = lines.iter().find_map(|line| line.summary.to_see);

        let count = |severity| {
            let findings = self.notable_findings();
            findings.filter(|one| one.severity == severity).count()
        };
        let mut details = join_counts([
            (count(Severity::Critical), "critical", "critical"),
            (count(Severity::Warning), "warning", "warnings"),
            (count(Severity::Note), "note", "notes"),
        ]);
        if details.is_empty() {
            details = names(|summary| summary.status >= Status::Note);
        }
        if let Some(step) = to_see {
            details += &format!("; not seen: {unseen}; {step}");
        }

        let worst = lines.iter().map(|line| line.summary.status).max();
        let summary = match (worst, to_see) {
            (Some(Status::Problem), _) => Summary::new(Status::Problem, "Problems found", details),
            (Some(Status::Note), _) => Summary::new(Status::Note, "Needs attention", details),
            (_, Some(step)) => Summary::new(Status::NotSeen, format!("Not seen: {unseen}"), step),
            _ => Summary::new(Status::Good, "No problems found", ""),
        };
        Summary { to_see, ..summary }
    }
}
