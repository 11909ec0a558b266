//! The sentences that both the terminal and the page show.

use keswick_base::text::lists::names_of_total;
use keswick_diagnosis::{Backup, Finding, Severity};

use crate::Overview;
use crate::applications::Application;
use crate::findings::is_gap;
use crate::keys::{Key, Keys};
use crate::servers::Member;
use crate::time::Period;

/// Number of keys that a [`Problem`] names.
const KEY_NAMES_MAX: usize = 3;

/// Age in seconds from which the copy of a backup job needs attention. The job runs every minute.
const COPY_AGE_MAX: u64 = 180;

/// How a part of the overview is rated.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Status {
    /// Nothing needs attention.
    Good,
    /// The part was not seen, or not completely.
    Unknown,
    /// An operator should have a look.
    Attention,
    /// An operator must act.
    Bad,
}

/// One part of the overview at a glance.
pub struct Summary {
    /// Rating of the part.
    pub status: Status,
    /// The main fact in a few words.
    pub headline: String,
    /// Further facts, or an empty text.
    pub details: String,
}

/// A finding that needs attention, in one sentence.
pub struct Problem<'a> {
    /// Urgency of the finding.
    pub severity: Severity,
    /// The message, with the affected nodes, client and keys.
    pub text: String,
    /// The next step.
    pub action: &'a str,
}

impl Summary {
    fn new(status: Status, headline: impl Into<String>, details: impl Into<String>) -> Self {
        Self {
            status,
            headline: headline.into(),
            details: details.into(),
        }
    }

    fn unknown(reason: &str) -> Self {
        Self::new(Status::Unknown, "not seen", reason)
    }
}

impl Overview {
    /// Returns the findings that need attention, most urgent first.
    pub fn problems(&self) -> Vec<Problem<'_>> {
        // The summary of an existing backup has the facts of this note.
        let has_backup = self.backup.as_ref().and_then(Backup::age).is_some();
        let is_summarized = |finding: &Finding| {
            has_backup && finding.code == "snapshot_age" && finding.severity == Severity::Note
        };

        self.diagnosis
            .findings
            .iter()
            .filter(|finding| !finding.is_routine && !is_gap(finding) && !is_summarized(finding))
            .map(|finding| Problem {
                severity: finding.severity,
                text: self.sentence(finding),
                action: &finding.action,
            })
            .collect()
    }

    fn sentence(&self, finding: &Finding) -> String {
        // The client of a finding is more telling than the nodes that it has called.
        let subject = match &finding.client {
            Some(client) => self.application_of(client).unwrap_or(client).to_owned(),
            None => finding.nodes.iter().cloned().collect::<Vec<_>>().join(", "),
        };
        let separator = if subject.is_empty() { "" } else { ": " };

        let names = finding.keys.iter().map(String::as_str).take(KEY_NAMES_MAX);
        let names = names_of_total(&names.collect::<Vec<_>>(), finding.keys.len());
        let keys = match finding.keys.len() {
            0 => String::new(),
            1 => format!("; key: {names}"),
            _ => format!("; keys: {names}"),
        };
        format!("{subject}{separator}{}{keys}", finding.message)
    }

    fn application_of(&self, identity: &str) -> Option<&str> {
        let mut applications = self.applications.iter().flatten();
        Some(&applications.find(|one| one.has_client(identity))?.name)
    }

    /// Returns the verdict of the diagnosis. It is only good if nothing else needs attention, and
    /// everything was seen.
    pub fn verdict(&self) -> Summary {
        let problems = self.problems();
        let count = |severity| {
            let of_severity = problems.iter().filter(|one| one.severity == severity);
            of_severity.count()
        };
        let counts = join_counts([
            (count(Severity::Critical), "critical", "critical"),
            (count(Severity::Warning), "warning", "warnings"),
            (count(Severity::Note), "note", "notes"),
        ]);
        let parts = self.summaries();
        let marked = parts
            .iter()
            .filter(|(_, part)| matches!(part.status, Status::Attention | Status::Bad))
            .map(|(name, _)| name.to_lowercase())
            .collect::<Vec<_>>();

        if !self.diagnosis.ok {
            Summary::new(Status::Bad, "Problems found", counts)
        } else if !problems.is_empty() {
            Summary::new(Status::Attention, "Needs attention", counts)
        } else if !marked.is_empty() {
            Summary::new(Status::Attention, "Needs attention", marked.join(", "))
        } else if !self.not_seen.is_empty() {
            let details = "but not everything was seen";
            Summary::new(Status::Unknown, "No problems found", details)
        } else {
            Summary::new(Status::Good, "No problems found", "")
        }
    }

    /// Returns the name and the summary of each part.
    pub fn summaries(&self) -> [(&'static str, Summary); 4] {
        let keys = self.keys.as_ref();
        let applications = self.applications.as_deref();
        [
            ("Members", self.members_summary()),
            ("Backup", self.backup_summary()),
            (
                "Keys",
                keys.map_or_else(|| Summary::unknown(""), keys_summary),
            ),
            (
                "Applications",
                applications.map_or_else(|| Summary::unknown(""), applications_summary),
            ),
        ]
    }

    fn members_summary(&self) -> Summary {
        if self.members.is_empty() {
            return Summary::unknown("");
        }

        let ready = self.members.iter().filter(|one| one.is_ready()).count();
        let names = self.members.iter().map(|member| {
            let name = &member.name;
            match member.role {
                _ if !member.is_ready() => format!("{name} ({})", member.state),
                Some(role @ ("leader" | "learner")) => format!("{name} ({role})"),
                _ => name.clone(),
            }
        });
        let status = if ready < self.members.len() {
            Status::Bad
        } else if self.has_finding("member_lags") {
            Status::Attention
        } else {
            Status::Good
        };
        let headline = format!("{ready} of {} ready", self.members.len());
        Summary::new(status, headline, names.collect::<Vec<_>>().join(", "))
    }

    fn backup_summary(&self) -> Summary {
        let Some(backup) = &self.backup else {
            return Summary::unknown("only the members of a cluster report it");
        };

        let is_failing = self.diagnosis.findings.iter().any(|finding| {
            finding.severity != Severity::Note
                && ["backup_", "snapshot_"]
                    .iter()
                    .any(|prefix| finding.code.starts_with(prefix))
        });
        let (status, headline) = match backup.age().map(Period::rounded) {
            Some(age) if is_failing => (Status::Bad, format!("failing, {age} old")),
            Some(age) if is_late(backup) => (Status::Attention, format!("late, {age} old")),
            Some(age) => (Status::Good, format!("{age} old")),
            None if is_failing => (Status::Bad, "none confirmed".to_owned()),
            None => (Status::Attention, "none confirmed".to_owned()),
        };
        // A member that doesn't respond may have a snapshot with the missing keys.
        if backup.keys_without_snapshot > 0 && !self.members.iter().all(Member::responds) {
            return Summary::new(status, headline, "not all members report their snapshots");
        }
        Summary::new(status, headline, backup_details(backup))
    }

    fn has_finding(&self, code: &str) -> bool {
        self.diagnosis.findings.iter().any(|one| one.code == code)
    }
}

/// Returns whether the backup depends on a job that has not confirmed a copy for too long.
fn is_late(backup: &Backup) -> bool {
    !backup.is_in_bucket && backup.age().is_some_and(|age| age > COPY_AGE_MAX)
}

fn backup_details(backup: &Backup) -> String {
    // The count of keys is about the members' latest snapshot, which the backup may still lack.
    let is_copied = backup
        .age()
        .is_some_and(|age| Some(age) < backup.snapshot_age);
    let snapshot = match backup.snapshot_age {
        Some(age) => format!("snapshot {} old", Period::rounded(age)),
        None => "no scheduled snapshot".to_owned(),
    };
    match backup.keys_without_snapshot {
        _ if backup.has_external_keystore => format!("{snapshot}, without the keystore's keys"),
        _ if backup.snapshot_age.is_none() => snapshot,
        0 if !is_copied => format!("{snapshot}, copy unconfirmed"),
        0 => format!("{snapshot}, with all keys"),
        1 => format!("{snapshot}, 1 key is newer"),
        count => format!("{snapshot}, {count} keys are newer"),
    }
}

fn keys_summary(keys: &Keys) -> Summary {
    let count = |condition: fn(&Key) -> bool| {
        let matching = keys.described.iter().filter(|key| condition(key));
        matching.count()
    };
    let attention = count(Key::needs_attention);
    let undescribed = keys.total - keys.reserved.len() - keys.described.len();

    let details = join_counts([
        (attention, "needs attention", "need attention"),
        (
            count(|key| key.schedule().is_some()),
            "scheduled",
            "scheduled",
        ),
        (
            count(|key| key.deletion_protected),
            "protected",
            "protected",
        ),
        (keys.reserved.len(), "reserved", "reserved"),
        (undescribed, "not described", "not described"),
        (keys.removed.len(), "removed besides", "removed besides"),
    ]);
    let status = match (attention, undescribed) {
        (0, 0) => Status::Good,
        (0, _) => Status::Unknown,
        _ => Status::Attention,
    };
    Summary::new(status, keys.total.to_string(), details)
}

fn applications_summary(applications: &[Application]) -> Summary {
    let count = |condition: fn(&Application) -> bool| {
        applications.iter().filter(|one| condition(one)).count()
    };
    let attention = count(Application::needs_attention);
    let admins = count(Application::is_admin);

    let details = join_counts([
        (attention, "needs attention", "need attention"),
        (admins, "admin besides", "admins besides"),
    ]);
    let status = if attention > 0 {
        Status::Attention
    } else {
        Status::Good
    };
    Summary::new(status, (applications.len() - admins).to_string(), details)
}

/// Joins the counts that are not zero, each with its text in the singular or the plural.
fn join_counts<const N: usize>(counts: [(usize, &str, &str); N]) -> String {
    counts
        .into_iter()
        .filter_map(|(count, singular, plural)| match count {
            0 => None,
            1 => Some(format!("1 {singular}")),
            _ => Some(format!("{count} {plural}")),
        })
        .collect::<Vec<_>>()
        .join(", ")
}

#[cfg(test)]
mod tests {
    use keswick_wire::backup_job::BackupJobStatus;

    use super::*;

    #[test]
    fn a_snapshot_that_is_newer_than_the_copy_does_not_count_as_the_backup() {
        let backup = |confirmed_age| Backup {
            snapshot_age: Some(30),
            is_in_bucket: false,
            job: Some(BackupJobStatus {
                confirmed_age: Some(confirmed_age),
                ..BackupJobStatus::default()
            }),
            keys_without_snapshot: 0,
            has_external_keystore: false,
        };

        assert!(backup_details(&backup(10)).ends_with("with all keys"));
        assert!(backup_details(&backup(60)).ends_with("copy unconfirmed"));
        assert!(!is_late(&backup(COPY_AGE_MAX)) && is_late(&backup(COPY_AGE_MAX + 1)));
    }
}
