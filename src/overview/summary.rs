//! Judges each [`Part`] by its own facts, and words the sentences that both the terminal and the
//! page show.

use keswick_base::text::lists::names_of_total;
use keswick_diagnosis::{Backup, Finding, Severity};
use serde::Serialize;

use crate::Overview;
use crate::applications::Application;
use crate::checklist::Part;
use crate::findings::is_gap;
use crate::keys::{Key, Keys};
use crate::servers::Member;
use crate::time::{Period, Time};

/// Step that shows what only running servers report.
pub(crate) const REPEAT_WHEN_RUNNING: &str = "repeat this command when all servers respond";

/// Step that shows what the user has no right to see.
pub(crate) const REPEAT_AS_ADMIN: &str = "repeat this command as an admin";

/// Number of keys that a [`Problem`] names.
const KEY_NAMES_MAX: usize = 3;

/// Age in seconds from which the copy of a backup job needs attention. The job runs every minute.
const COPY_AGE_MAX: u64 = 180;

/// How a part of the overview is rated, from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Status {
    /// The servers don't have this part.
    NotApplicable,
    /// The part was seen, and nothing needs attention.
    Good,
    /// The part was not seen, or not completely.
    NotSeen,
    /// An operator should have a look.
    Note,
    /// An operator must act, and the command fails.
    Problem,
}

/// One part of the overview at a glance.
#[derive(Serialize)]
pub struct Summary {
    /// Rating of the part.
    pub status: Status,
    /// The main fact in a few words.
    pub headline: String,
    /// Further facts, or an empty text.
    pub details: String,
    /// The step that shows the rest, if the part was not seen completely.
    pub to_see: Option<&'static str>,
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
    pub(crate) fn new(
        status: Status,
        headline: impl Into<String>,
        details: impl Into<String>,
    ) -> Self {
        Self {
            status,
            headline: headline.into(),
            details: details.into(),
            to_see: None,
        }
    }

    fn not_seen(to_see: &'static str) -> Self {
        Self::new(Status::NotSeen, "not seen", to_see).partly_seen(Some(to_see))
    }

    fn not_applicable(reason: &str) -> Self {
        Self::new(Status::NotApplicable, "does not apply", reason)
    }

    /// Notes that the step `to_see` would show more, if there is such a step.
    fn partly_seen(mut self, to_see: Option<&'static str>) -> Self {
        if to_see.is_some() {
            self.status = self.status.max(Status::NotSeen);
        }
        Self { to_see, ..self }
    }
}

impl Overview {
    /// Returns the findings that need attention, most urgent first.
    pub fn problems(&self) -> Vec<Problem<'_>> {
        self.notable_findings()
            .map(|finding| Problem {
                severity: finding.severity,
                text: self.sentence(finding),
                action: &finding.action,
            })
            .collect()
    }

    pub(crate) fn notable_findings(&self) -> impl Iterator<Item = &Finding> {
        // The summary of an existing backup has the facts of this note.
        let has_backup = self.backup.as_ref().and_then(Backup::age).is_some();
        let is_summarized = move |finding: &Finding| {
            has_backup && finding.code == "snapshot_age" && finding.severity == Severity::Note
        };

        let findings = self.diagnosis.findings.iter();
        findings.filter(move |one| !one.is_routine && !is_gap(one) && !is_summarized(one))
    }

    fn sentence(&self, finding: &Finding) -> String {
        // The client of a finding is more telling than the nodes that it has called.
        let subject = match (&finding.client, &finding.store, &finding.bucket) {
            (Some(client), ..) => self.application_of(client).unwrap_or(client).to_owned(),
            (_, Some(store), Some(bucket)) if !store.contains('/') => format!("{store}/{bucket}"),
            (_, Some(store), _) => store.clone(),
            _ => finding.nodes.iter().cloned().collect::<Vec<_>>().join(", "),
        };
        let separator = if subject.is_empty() { "" } else { ": " };

        let names = finding.keys.iter().map(String::as_str).take(KEY_NAMES_MAX);
        let names = names_of_total(&names.collect::<Vec<_>>(), finding.keys.len());
        let keys = match finding.keys.len() {
            _ if finding.message.contains(&format!(" {names} ")) => String::new(),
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

    pub(crate) fn summary_of(&self, part: Part) -> Summary {
        // Each node has its own audit log and certificate.
        let is_any_silent = !self.members.iter().all(|member| member.is_fully_reported);
        let of_silent_members = is_any_silent.then_some(REPEAT_WHEN_RUNNING);
        let has_ready_member = self.members.iter().any(Member::is_ready);
        let without_list = || {
            Summary::not_seen(if has_ready_member {
                REPEAT_AS_ADMIN
            } else {
                REPEAT_WHEN_RUNNING
            })
        };

        let applications = self.applications.as_deref();
        match part {
            Part::ObjectStores => self.stores_summary().unwrap_or_else(without_list),
            _ if self.members.is_empty() => without_list(),
            Part::Members => self.members_summary(),
            Part::Backup => self.backup_summary(),
            Part::RecoveryKey => self.recovery_key_summary(),
            Part::AuditLog => self.audit_summary().partly_seen(of_silent_members),
            Part::Certificates => self.certificates_summary().partly_seen(of_silent_members),
            Part::Keys => self.keys.as_ref().map_or_else(without_list, keys_summary),
            Part::Applications => applications.map_or_else(without_list, applications_summary),
        }
    }

    fn members_summary(&self) -> Summary {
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
            Status::Problem
        } else {
            Status::Good
        };
        let headline = format!("{ready} of {} ready", self.members.len());
        Summary::new(status, headline, names.collect::<Vec<_>>().join(", "))
    }

    fn backup_summary(&self) -> Summary {
        let Some(backup) = &self.backup else {
            return self.without_cluster("back up the keystore with its own tools");
        };

        let mut findings = self.notable_findings();
        let is_failing =
            findings.any(|one| one.severity != Severity::Note && Part::of(one) == Part::Backup);
        let (status, headline) = match backup.age().map(Period::rounded) {
            Some(age) if is_failing => (Status::Problem, format!("failing, {age} old")),
            Some(age) if is_late(backup) => (Status::Note, format!("late, {age} old")),
            Some(age) => (Status::Good, format!("{age} old")),
            None if is_failing => (Status::Problem, "none confirmed".to_owned()),
            None => (Status::Note, "none confirmed".to_owned()),
        };
        // A member that doesn't respond may have a snapshot with the missing keys.
        if backup.keys_without_snapshot > 0 && !self.members.iter().all(Member::responds) {
            return Summary::new(status, headline, "not all members report their snapshots");
        }
        Summary::new(status, headline, backup_details(backup))
    }

    /// Returns the summary of a part that only a cluster has, if no member has reported.
    fn without_cluster(&self, advice: &str) -> Summary {
        if self.members.iter().all(|server| server.is_single_server) {
            Summary::not_applicable(advice)
        } else {
            Summary::not_seen(REPEAT_WHEN_RUNNING)
        }
    }

    fn recovery_key_summary(&self) -> Summary {
        let Some(backup) = &self.backup else {
            return self.without_cluster("only a cluster has one");
        };

        let mut findings = self.diagnosis.findings.iter();
        let finding = findings.find(|one| Part::of(one) == Part::RecoveryKey);
        let has_only_bucket =
            backup.is_in_bucket && backup.job.is_none_or(|job| job.confirmed_age.is_none());
        match finding.map(|finding| (finding.code, finding.is_routine)) {
            Some(("recovery_key_unconfirmed", _)) => {
                Summary::new(Status::Problem, "unconfirmed", "")
            }
            Some(("directory_not_saved", _)) => Summary::new(Status::Problem, "outdated", ""),
            Some(("recovery_key_missing", false)) => Summary::new(Status::Note, "none", ""),
            Some(("recovery_key_missing", true)) => {
                Summary::not_applicable("keep your own copy of the root key")
            }
            None if has_only_bucket => {
                Summary::not_applicable("keep your own copy of the root key")
            }
            None => Summary::not_seen("load the admin.env of this cluster's kes-cluster"),
            // Only the job checks the files in its folder.
            Some(_) if backup.age().is_none() || is_late(backup) => {
                Summary::not_seen("repair the backup job")
            }
            Some(_) => Summary::new(Status::Good, "confirmed", "the backup has kes-cluster"),
        }
    }

    fn audit_summary(&self) -> Summary {
        let logs = self.members.iter().filter_map(|one| one.audit.as_ref());
        if logs.clone().next().is_none() {
            return if self.has_finding("audit_off") {
                Summary::new(Status::Note, "off", "")
            } else {
                Summary::not_seen(REPEAT_WHEN_RUNNING)
            };
        }

        // Report what holds for all nodes: the weakest mode, and the shortest reach.
        let mode = logs.clone().filter_map(|log| log.mode.as_deref()).min();
        let reach = logs.filter_map(|log| Time::parse(log.oldest_record.as_ref()?));
        let reach = reach.map(|time| time.0).max().map(Time);
        let details = reach.map(|time| format!("reaches back to {}", time.date()));
        Summary::new(
            Status::Good,
            mode.unwrap_or("on"),
            details.unwrap_or_default(),
        )
    }

    fn certificates_summary(&self) -> Summary {
        let ends = self
            .members
            .iter()
            .filter_map(|one| one.certificate_expires);
        let Some(first_end) = ends.map(|time| time.0).min().map(Time) else {
            return Summary::not_seen(REPEAT_WHEN_RUNNING);
        };

        let date = first_end.date();
        if first_end.0 < self.time.0 {
            Summary::new(Status::Problem, "expired", format!("on {date}"))
        } else {
            Summary::new(Status::Good, "valid", format!("until {date}"))
        }
    }

    /// Returns `None` if it is unknown whether the servers have object stores.
    fn stores_summary(&self) -> Option<Summary> {
        const TO_SEE: &str = "add '--store ALIAS' for each";

        // An application is matched to a store by its default key. Only MinIO reports that key.
        let is_checked = |application: &&Application| {
            let key = &application.default_key;
            key.is_some() && self.stores.iter().any(|store| store.default_key == *key)
        };
        let applications = self.applications.iter().flatten();
        let granted = applications.filter(|one| one.is_object_store());
        let unmatched = granted.clone().filter(|one| !is_checked(one)).count();
        let is_unmatched = |key: &Option<String>| {
            key.is_none() || granted.clone().all(|one| one.default_key != *key)
        };
        let spare = self
            .stores
            .iter()
            .filter(|one| is_unmatched(&one.default_key));
        let unchecked = unmatched.saturating_sub(spare.count());

        if self.stores.is_empty() {
            return self.applications.as_ref().map(|_| match unchecked {
                0 => Summary::not_applicable("no application has the preset object-store"),
                _ => Summary::not_seen(TO_SEE),
            });
        }

        let passed = self.stores.iter().filter(|store| store.ok).count();
        let status = if passed < self.stores.len() {
            Status::Problem
        } else {
            Status::Good
        };
        let details = match unchecked {
            0 if self.has_finding("plain_objects") && status == Status::Good => {
                "a sample was read; older objects are plain text".to_owned()
            }
            0 => "a sample was read".to_owned(),
            count => format!("{count} more not seen"),
        };
        let headline = format!("{passed} of {} passed", self.stores.len());
        Some(Summary::new(status, headline, details).partly_seen((unchecked > 0).then_some(TO_SEE)))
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
        (keys.removed.len(), "more is removed", "more are removed"),
    ]);
    let status = if attention > 0 {
        Status::Note
    } else {
        Status::Good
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
        (admins, "admin is not counted", "admins are not counted"),
    ]);
    let status = if attention > 0 {
        Status::Note
    } else {
        Status::Good
    };
    Summary::new(status, (applications.len() - admins).to_string(), details)
}

/// Joins the counts that are not zero, each with its text in the singular or the plural.
pub(crate) fn join_counts<const N: usize>(counts: [(usize, &str, &str); N]) -> String {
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
