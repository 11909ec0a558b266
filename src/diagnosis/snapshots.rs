//! Findings about the snapshot files of a cluster.
//!
//! A member writes *scheduled* snapshots to a directory or bucket and verifies them. They are a
//! *backup* only in a bucket, or once a job holds a confirmed copy. A *downloaded* snapshot was
//! sent to a client. The cluster can't tell whether the client has stored it, so it only makes the
//! number of keys without a snapshot uncertain.

use std::fmt;

use keswick_base::text::duration::display_seconds;
use keswick_base::text::units::uptime;
use keswick_wire::backup_job::BackupJobStatus;
use keswick_wire::diagnosis::{FolderFacts, MemberFacts, ScheduledSnapshots};
use serde::Serialize;

use crate::finding::Finding;
use crate::finding::Severity::{Critical, Note, Warning};
use crate::observations::Observations;

/// Seconds by which a scheduled snapshot may be later than two intervals, as in the alert
/// `KesSnapshotTooOld`.
const GRACE_SECONDS: u64 = 15 * 60;

/// Action for a cluster whose backup has no known problem.
const KEEP_COPIES: &str = "keep copies of the snapshots and of the root key in other places; 'kes \
                           cluster snapshot ls' lists the files";

/// Number of snapshots in a bucket from which a warning is reported. Each snapshot consists of up
/// to three objects, and a listing of the bucket is limited to 100,000 objects.
const MANY_SNAPSHOTS_IN_BUCKET: usize = 30_000;

/// How many of a cluster's keys are in no snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeyBackup {
    /// Number of keys that the cluster stores.
    pub keys: u64,
    /// Number of keys that are not complete in any scheduled snapshot that a responding member has
    /// verified.
    pub without_verified_backup: u64,
    /// Why some of those keys may still have a backup, or `None` if no such reason is known.
    uncertainty: Option<&'static str>,
    /// Whether all scheduled snapshots are in a bucket, and so outlast the members' disks.
    is_in_bucket: bool,
}

impl KeyBackup {
    /// Combines the counts of all members that respond.
    pub fn of(observations: &Observations<'_>) -> Self {
        let members = || observations.members().map(|(_, facts)| facts);
        let keys = members().map(|facts| facts.keys).max().unwrap_or(0);
        // A backup on one member is enough, so the member with the most complete snapshot counts.
        let verified = members()
            .filter_map(|facts| facts.keys_with_backup)
            .max()
            .unwrap_or(0);

        let is_any_unknown = !observations.silent_members().is_empty()
            || observations
                .nodes
                .values()
                .any(|report| report.cluster.is_none());
        let uncertainty = if verified >= keys {
            None
        } else {
            members()
                .find_map(|facts| uncertainty_of(facts, verified))
                .or(is_any_unknown.then_some("a member does not report its snapshots"))
        };

        let schedules = || members().filter_map(|facts| facts.snapshots.as_ref());
        Self {
            is_in_bucket: schedules().next().is_some() && schedules().all(is_bucket),
            keys,
            without_verified_backup: keys.saturating_sub(verified),
            uncertainty,
        }
    }

    /// Returns the number of keys without a backup, or `None` if it is unknown.
    pub fn without_backup(&self) -> Option<u64> {
        self.uncertainty
            .is_none()
            .then_some(self.without_verified_backup)
    }
}

/// The ages of a cluster's latest snapshot and of its copy.
#[derive(Serialize)]
pub struct Backup {
    /// Seconds since the latest scheduled snapshot was saved, or `None` if none is known.
    pub snapshot_age: Option<u64>,
    /// Whether the scheduled snapshots are in a bucket, and so are a backup themselves.
    pub is_in_bucket: bool,
    /// State of the backup jobs, or `None` if no member reports it.
    pub job: Option<BackupJobStatus>,
    /// Number of keys that are not complete in any verified scheduled snapshot.
    pub keys_without_snapshot: u64,
    /// Whether the keys are in an external keystore, and so in no snapshot.
    pub has_external_keystore: bool,
}

impl Backup {
    /// Combines the reports of the members. Returns `None` if no member has reported.
    pub fn of(observations: &Observations<'_>) -> Option<Self> {
        observations.members().next()?;

        let keys = KeyBackup::of(observations);
        let mut reports = observations.nodes.values();
        Some(Self {
            snapshot_age: youngest_age(observations, |facts| facts.snapshots.as_ref()?.latest),
            is_in_bucket: keys.is_in_bucket,
            job: backup_job(observations),
            keys_without_snapshot: keys.without_verified_backup,
            has_external_keystore: reports.any(|report| report.keystore.is_some()),
        })
    }

    /// Returns the seconds since a copy outside the members was last known to be current, or `None`
    /// if there has never been such a copy.
    pub fn age(&self) -> Option<u64> {
        let of_bucket = self.snapshot_age.filter(|_| self.is_in_bucket);
        let of_job = self.job.and_then(|job| job.confirmed_age);
        of_bucket.into_iter().chain(of_job).min()
    }
}

/// Returns the seconds since the latest of the members' times, each by the member's own clock.
fn youngest_age(
    observations: &Observations<'_>,
    time_of: fn(&MemberFacts) -> Option<i64>,
) -> Option<u64> {
    observations
        .nodes
        .values()
        .filter_map(|report| Some(report.time?.abs_diff(time_of(report.cluster.as_ref()?)?)))
        .min()
}

fn is_bucket(scheduled: &ScheduledSnapshots) -> bool {
    scheduled.directory.starts_with("s3://")
}

/// Returns why a member may have a backup of more than `verified` keys, or `None` if it has none.
fn uncertainty_of(facts: &MemberFacts, verified: u64) -> Option<&'static str> {
    let keys_with_backup = facts.keys_with_backup?;

    // No scheduled snapshot has more than `verified` keys, so any further keys are in a download.
    let keys_in_any_snapshot =
        keys_with_backup.saturating_add(facts.keys_only_downloaded.unwrap_or(0));
    if keys_in_any_snapshot > verified {
        return Some("the cluster cannot tell whether a downloaded snapshot was stored");
    }
    facts
        .snapshots
        .as_ref()?
        .files_are_unknown
        .then_some("a member cannot list its snapshots")
}

impl fmt::Display for KeyBackup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys = self.keys;
        let missing = self.without_verified_backup;
        let copy = if self.is_in_bucket {
            "backup"
        } else {
            "snapshot"
        };
        match self.uncertainty {
            _ if keys == 0 => f.write_str("the cluster stores no keys"),
            None => write!(f, "keys without a {copy}: {missing} of {keys}"),
            Some(reason) => write!(
                f,
                "keys without a {copy}: unknown (up to {missing} of {keys}), because {reason}"
            ),
        }
    }
}

pub(crate) fn findings(observations: &Observations<'_>) -> Vec<Finding> {
    let mut findings = Vec::from_iter(latest_snapshot(observations));
    if let Some(job) = backup_job(observations).filter(|job| job.is_overdue) {
        let action = "read 'journalctl -u kes-backup' on the backup machine. If you no longer run \
                      the job, revoke its access";
        let message = match job.confirmed_age.map(uptime) {
            Some(age) => format!("the backup is overdue: its job last succeeded {age} ago"),
            None => "the backup is overdue: its job has never succeeded".to_owned(),
        };
        findings.push(Finding::new(Warning, "backup_overdue", message, action));
    }

    findings.extend(key_without_copy(observations));

    for (name, facts) in observations.members() {
        let Some(scheduled) = &facts.snapshots else {
            continue;
        };

        if let Some(error) = &scheduled.error {
            let message = format!("cannot write scheduled snapshots: {error}");
            let action =
                "repair the directory or bucket; see 'KesSnapshotFailing' in repair/alerts.md";
            findings.push(Finding::new(Warning, "snapshot_failing", message, action).on([name]));
        }

        if let Some(error) = &scheduled.cleanup_error {
            let message = format!("cannot check or remove old snapshots: {error}");
            let action = "correct the permissions. If snapshots must not be deleted, raise \
                          `cluster.snapshots.keep`, and let the object store expire them";
            findings.push(Finding::new(Warning, "snapshot_cleanup", message, action).on([name]));
        }

        if let Some(encryption) = &scheduled.bucket_encryption {
            // The object store encrypts the snapshots. If `key` is set, it does so with a key of
            // this cluster, so the snapshots are unreadable once the cluster is lost. Otherwise the
            // origin of its key is unknown.
            let severity = if encryption.key.is_some() {
                Warning
            } else {
                Note
            };
            let action = "use an object store that does not depend on this cluster; see 'Snapshots \
                          in a bucket' in operate/backup.md";
            let finding = Finding::new(severity, "snapshot_bucket", encryption.to_string(), action);
            findings.push(finding.on([name]));
        }

        findings.extend(
            many_files(scheduled, &observations.nodes[name].folders)
                .map(|finding| finding.on([name])),
        );

        if let Some(path) = &scheduled.predecessor {
            let message = format!(
                "'{path}' is from an earlier cluster, and has data that this cluster lacks"
            );
            let action = "stop the clients. If the nodes have started without their volumes, mount \
                          those. Otherwise restore or merge the file, or move that cluster's \
                          snapshots away; see operate/restore.md";
            findings.push(
                Finding::new(Critical, "snapshot_of_predecessor", message, action).on([name]),
            );
        }

        if scheduled.files_with_lost_keys > 0 {
            let message = format!(
                "the snapshots marked as lost-keys in '{}' have keys, or settings of keys, that \
                 the cluster has lost",
                scheduled.directory
            );
            let action = "run 'kes cluster snapshot merge FILE', then move the file elsewhere, \
                          and keep it; see 'Archive old data' in operate/backup.md";
            findings
                .push(Finding::new(Critical, "snapshot_has_lost_keys", message, action).on([name]));
        }
    }

    findings
}

/// Reports a used key that is a day old, and that neither a job, a bucket nor a download has.
fn key_without_copy(observations: &Observations<'_>) -> Option<Finding> {
    let key_age = youngest_age(observations, |facts| facts.newest_used_key)?;
    let job = backup_job(observations).unwrap_or_default();
    let copy_ages = [
        Backup::of(observations)?.age(),
        job.unconfirmed_age,
        youngest_age(observations, |facts| facts.snapshot_downloaded),
    ];

    let message = match copy_ages.into_iter().flatten().min() {
        // An overdue job has its own finding.
        _ if job.is_overdue => return None,
        Some(age) if age <= key_age => return None,
        Some(_) => "the last backup lacks a key that clients use",
        None => "there is no backup: keys that clients use exist only on the nodes",
    };
    let action = "run the backup job; see 'Set up the backup' in operate/backup.md";
    Some(Finding::new(Warning, "backup_missing", message, action))
}

/// Returns the state of the backup jobs at the member that has the most recent knowledge.
fn backup_job(observations: &Observations<'_>) -> Option<BackupJobStatus> {
    let reports = observations
        .members()
        .filter_map(|(_, facts)| facts.backup_job);
    reports.min_by_key(|job| {
        let age = job.unconfirmed_age.or(job.confirmed_age);
        (age.unwrap_or(u64::MAX), !job.is_overdue)
    })
}

/// Reports a bucket that approaches the limit of a listing, or else the *unverified* snapshots. A
/// node marks an old snapshot as unverified, and never removes it, if it can't tell whether the
/// snapshot has keys that the cluster has lost.
fn many_files(scheduled: &ScheduledSnapshots, folders: &[FolderFacts]) -> Option<Finding> {
    let directory = &scheduled.directory;
    let count = scheduled.files.len() + scheduled.more_files;
    let action = "check with 'kes cluster snapshot merge --dry-run FILE' which files to merge, and \
                  then move them elsewhere; see 'Scheduled snapshots' in operate/backup.md";

    if is_bucket(scheduled) && count >= MANY_SNAPSHOTS_IN_BUCKET {
        let message = format!(
            "'{directory}' has {count} snapshots, and will soon have too many objects to list"
        );
        return Some(Finding::new(Warning, "snapshots_kept", message, action));
    }

    let is_space_low = folders.iter().any(|folder| {
        folder.kind == FolderFacts::SNAPSHOTS && folder.free_bytes < folder.low_bytes
    });
    let message = format!(
        "keeps old snapshots in '{directory}' that may have a key which the cluster lacks: {}, \
         with {} KiB",
        scheduled.unverified_files,
        scheduled.unverified_bytes.div_ceil(1024)
    );
    (scheduled.unverified_files > 0).then(|| {
        Finding::new(
            if is_space_low { Warning } else { Note },
            "snapshots_kept",
            message,
            action,
        )
    })
}

/// Reports the number of keys without a snapshot, and the age of the latest snapshot and of its
/// copy. Returns `None` if no reporting node has the data of a cluster.
fn latest_snapshot(observations: &Observations<'_>) -> Option<Finding> {
    // Pair the facts of each member with the time on its own clock, so that ages don't depend on
    // differences between clocks.
    let members = observations
        .nodes
        .values()
        .filter_map(|report| Some((report.time?, report.cluster.as_ref()?)));
    if members
        .clone()
        .all(|(_, facts)| facts.cluster_id.is_empty())
    {
        return None;
    }

    let age_of = |time_of| youngest_age(observations, time_of).map(display_seconds);

    let backup = KeyBackup::of(observations);
    let age = match age_of(|facts| facts.snapshots.as_ref()?.latest) {
        Some(age) => format!("the latest scheduled snapshot was saved {age} ago"),
        None => "no scheduled snapshot is known to the members that respond".to_owned(),
    };
    let download = age_of(|facts| facts.snapshot_downloaded)
        .map(|age| format!("; a snapshot was downloaded {age} ago, and its storage is unknown"));

    // With a bucket, a job is optional.
    let job = backup_job(observations)
        .filter(|job| !backup.is_in_bucket || *job != BackupJobStatus::default());

    // One entry for each member that has a schedule.
    let are_overdue = members
        .filter_map(|(now, facts)| Some(is_overdue(facts.snapshots.as_ref()?, now)))
        .collect::<Vec<_>>();
    // Warn only if every schedule is overdue, because one recent snapshot is enough.
    let (severity, message, action) = if are_overdue.is_empty() {
        (
            Note,
            "there is no backup: the nodes write no snapshots",
            "set `cluster.snapshots`, unless a job saves snapshots; see operate/backup.md",
        )
    } else if are_overdue.iter().all(|overdue| *overdue) {
        (
            Warning,
            "the nodes have stopped writing snapshots",
            "scheduled snapshots are overdue; see 'KesSnapshotTooOld' in repair/alerts.md",
        )
    } else if job == Some(BackupJobStatus::default()) {
        (
            Note,
            "there is no backup: the snapshots exist only on the nodes",
            "the snapshots would be lost with the members; see 'Set up the backup' in \
             operate/backup.md",
        )
    } else if job.is_some_and(|job| job.unconfirmed_age.is_some()) {
        (
            Note,
            "the backup job does not report whether its copy is complete",
            "upgrade 'kes' on the backup machine, so that its job reports its copy",
        )
    } else if backup.without_verified_backup > 0 {
        (
            Note,
            "the newest keys are in no snapshot yet",
            "wait for the next scheduled snapshot, or run 'kes cluster snapshot save FILE' and \
             check its exit code",
        )
    } else {
        (Note, "the latest snapshot has all keys", KEEP_COPIES)
    };

    let has_copy = backup.is_in_bucket || job.is_some_and(|job| !job.is_overdue);
    let needs_no_action = has_copy && action == KEEP_COPIES;

    let job = job.map(|job| format!("; {job}")).unwrap_or_default();
    let finding = Finding {
        facts: format!("{backup}; {age}{job}{}", download.unwrap_or_default()),
        ..Finding::new(severity, "snapshot_age", message, action)
    };
    Some(finding.routine_if(needs_no_action))
}

/// Returns whether a member's latest snapshot is older than two intervals plus [`GRACE_SECONDS`].
fn is_overdue(scheduled: &ScheduledSnapshots, now: i64) -> bool {
    let age_beyond_grace = scheduled.age(now).saturating_sub(GRACE_SECONDS);
    // Halve the age, because doubling the interval could overflow.
    age_beyond_grace / 2 > scheduled.interval
}
