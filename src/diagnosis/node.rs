//! Findings that follow from the report of one server.
//!
//! Each rule returns `None` if it finds no problem. Many rules build their message first, and test
//! their condition in the last expression.

use keswick_base::clock::Timestamp;
use keswick_base::disk_budget::warning_bytes;
use keswick_base::limits::{PAUSES_REPORTED_FROM, SLOW_FSYNC};
use keswick_base::text::duration::display_seconds;
use keswick_wire::diagnosis::{MemberFacts, NO_INODES, NodeReport, Usage, WRAP_OR_REMOVE_SERVICE};

use crate::finding::Finding;
use crate::finding::Severity::{Critical, Note, Warning};
use crate::observations::Observations;
use crate::readiness::{CHECK_DISK, has_hung_disk};

/// One day in seconds.
pub(crate) const DAY: i64 = 24 * 60 * 60;

/// Number of crashes within 15 minutes that make a crash loop, as in the alert `KesCrashLooping`.
const CRASH_LOOP_RESTARTS: usize = 3;

/// Number of slow fsyncs among the last 64 from which a disk is reported as slow.
const SLOW_FSYNCS_MIN: u32 = 8;

/// Share of a limited resource from which its use is reported, in percent.
const HIGH_USAGE_PERCENT: u64 = 80;

/// The rules, in the order in which findings of equal severity are listed.
const RULES: &[fn(&NodeReport) -> Option<Finding>] = &[
    lost_directory,
    cannot_restart,
    failed_reload,
    other_cluster_id,
    missing_cluster_id,
    unseal_services,
    unable_unseal_services,
    unconfigured_unseal_services,
    repeated_root_key,
    plain_root_key,
    duplicate_cluster,
    keystore,
    central_servers,
    logins,
    clients_key,
    refused_keys,
    audit_failure,
    audit_changes,
    audit_path_conflict,
    restarts,
    node_certificate,
    |report| pauses(report.paused_seconds),
    disk_space,
    slow_disk,
    memory,
    open_files,
    partial_report,
];

pub(crate) fn findings(observations: &Observations<'_>) -> Vec<Finding> {
    let findings = RULES.iter().flat_map(|rule| {
        observations
            .nodes
            .iter()
            .filter_map(|(name, report)| Some(rule(report)?.on([*name])))
    });
    findings.chain(audit_reach(observations)).collect()
}

/// Reports the time of the oldest record in each node's audit log.
fn audit_reach(observations: &Observations<'_>) -> Option<Finding> {
    let oldest_records = observations
        .nodes
        .iter()
        .filter_map(|(name, report)| {
            let time = report.audit.as_ref()?.oldest_record.as_ref()?;
            Some(format!("{time} on {name}"))
        })
        .collect::<Vec<_>>();

    let message = format!(
        "the audit log reaches back to {}",
        oldest_records.join(", ")
    );
    let action = "see 'How long records are kept' in operate/audit.md";
    (!oldest_records.is_empty())
        .then(|| Finding::new(Note, "audit_reach", message, action).routine())
}

fn lost_directory(report: &NodeReport) -> Option<Finding> {
    let facts = report
        .cluster
        .as_ref()
        .filter(|facts| facts.directory_lost)?;

    let message = format!(
        "rejects changes, and has its keys only in memory: {} was deleted or moved",
        facts.directory
    );
    let action = "do not restart the node; run 'kes cluster snapshot save FILE' now, and see 'A \
                  deleted data directory' in repair/recovery.md";
    Some(Finding::new(
        Critical,
        "data_directory_lost",
        message,
        action,
    ))
}

/// Reports that the node would not start again, because of its root key or else its configuration.
fn cannot_restart(report: &NodeReport) -> Option<Finding> {
    let (problem, action) = match report
        .cluster
        .as_ref()
        .and_then(|facts| facts.restart_problem.as_ref())
    {
        Some(problem) => (
            problem,
            "do not restart the node; see 'KesRootKeyUnavailable' in repair/alerts.md",
        ),
        None => (
            report.config.restart_problem.as_ref()?,
            "do not restart the node; see 'KesConfigurationInvalid' in repair/alerts.md",
        ),
    };

    let message = format!("would not start again: {problem}");
    Some(Finding::new(Critical, "cannot_restart", message, action))
}

fn failed_reload(report: &NodeReport) -> Option<Finding> {
    let message = "its last reload failed, so it may not use the settings in its files";
    let action = "read the cause in the server's log, or run 'kes server --check' with its \
                  configuration";
    report
        .config
        .reload_failed
        .then(|| Finding::new(Warning, "reload_failed", message, action))
}

fn other_cluster_id(report: &NodeReport) -> Option<Finding> {
    let actual = &report.cluster.as_ref()?.cluster_id;
    let configured = report.config.cluster_id.as_ref()?;

    let message = format!("belongs to the cluster {actual}, but `cluster.id` is {configured}");
    let action = "check that the right volume is mounted; then restore the snapshot of that \
                  cluster, or correct the setting";
    (!actual.is_empty() && actual != configured)
        .then(|| Finding::new(Warning, "cluster_id_differs", message, action))
}

fn missing_cluster_id(report: &NodeReport) -> Option<Finding> {
    let id = &report.cluster.as_ref()?.cluster_id;
    // An empty ID means that the node doesn't know its cluster's ID.
    let is_missing = !id.is_empty() && report.config.cluster_id.is_none();

    let message = format!(
        "would start as a new, empty cluster if the volumes were lost, because its configuration \
         lacks `cluster.id: \"{id}\"`"
    );
    let action = "with the Helm chart, set `config.cluster.id` in your values, and upgrade; \
                  otherwise run 'kes cluster save-id', or add the setting on each node";
    (is_missing && report.config.grants_key_access)
        .then(|| Finding::new(Note, "cluster_id_missing", message, action))
}

/// Reports failing unseal services (`keswick_crypto::at_rest::WrappedRootKey`). If the node could
/// not restart at all, `cannot_restart` reports that instead.
fn unseal_services(report: &NodeReport) -> Option<Finding> {
    let facts = report
        .cluster
        .as_ref()
        .filter(|facts| facts.restart_problem.is_none())?;

    let message = format!(
        "an unseal service fails: {}",
        facts.unseal_errors.join("; ")
    );
    let action = "see 'When a service fails' in deploy/auto-unseal.md";
    (!facts.unseal_errors.is_empty())
        .then(|| Finding::new(Warning, "unseal_service", message, action))
}

/// Reports configured unseal services that have not wrapped the root key, and so can't decrypt it.
fn unable_unseal_services(report: &NodeReport) -> Option<Finding> {
    let message = report.config.secrets.as_ref()?.unable_services.as_ref()?;
    Some(Finding::new(
        Warning,
        "unseal_service_unused",
        format!("an unseal service could not start this node: {message}"),
        WRAP_OR_REMOVE_SERVICE,
    ))
}

/// Reports unseal services that have wrapped the root key, but that the node's configuration lacks.
fn unconfigured_unseal_services(report: &NodeReport) -> Option<Finding> {
    let message = report
        .config
        .secrets
        .as_ref()?
        .unconfigured_services
        .as_ref()?;

    let action =
        "add the service if this node should be able to start with it; see deploy/auto-unseal.md";
    Some(Finding::new(
        Note,
        "unseal_service_missing",
        message,
        action,
    ))
}

/// Reports a root key that is in more than one line of the node's root key file.
fn repeated_root_key(report: &NodeReport) -> Option<Finding> {
    let facts = report.config.secrets.as_ref()?.repetition.clone()?;
    let message = "its root key file has one key several times, which can prevent a start";
    let action = "keep one line, and reload; 'kes server --check' says what opens each line";
    Some(Finding {
        facts,
        ..Finding::new(Warning, "root_key_repeated", message, action)
    })
}

fn plain_root_key(report: &NodeReport) -> Option<Finding> {
    let message = report.config.secrets.as_ref()?.plain_copy.as_ref()?;
    let action = "check that the node restarts, and then move that file offline, to a safe place";
    Some(Finding::new(
        Warning,
        "root_key_in_plain_text",
        message,
        action,
    ))
}

fn duplicate_cluster(report: &NodeReport) -> Option<Finding> {
    let message = report.cluster.as_ref()?.duplicate.as_ref()?;
    let action = "see 'Two clusters after a recovery' in repair/recovery.md";
    Some(Finding::new(Critical, "duplicate_cluster", message, action))
}

fn keystore(report: &NodeReport) -> Option<Finding> {
    let keystore = report
        .keystore
        .as_ref()
        .filter(|keystore| keystore.state != "ok")?;

    let mut message = format!(
        "cannot use its keystore ({}): {} since {}: {}",
        keystore.kind, keystore.state, keystore.since, keystore.error
    );
    if !report.cache.offline_until.is_empty() {
        message += &format!(
            "; cached keys are served until {}",
            report.cache.offline_until
        );
    }

    let action = "see 'Keystore outages' in repair/keystore-problems.md";
    Some(Finding::new(Critical, "keystore", message, action))
}

/// Reports the failed checks of an edge server's central servers, from which it gets its keys.
fn central_servers(report: &NodeReport) -> Option<Finding> {
    let message = report.endpoint_problems.join("; ");
    let action = "check these nodes, the firewall, and the list of addresses; see \
                  'KesCentralServerDown' in repair/alerts.md";
    (!message.is_empty()).then(|| Finding::new(Warning, "central_server", message, action))
}

fn logins(report: &NodeReport) -> Option<Finding> {
    let message = report.login_problems.join("; ");
    let action = "see 'Troubleshooting' in connect/login.md";
    (!message.is_empty()).then(|| Finding::new(Warning, "login", message, action))
}

fn clients_key(report: &NodeReport) -> Option<Finding> {
    let problem = report.clients_key_problem.as_ref()?;
    let message = format!("no AWS KMS client can log in: {problem}");
    let action = "enable or restore that key; with a new key, all these clients need new secrets";
    Some(Finding::new(
        Warning,
        "clients_key_unusable",
        message,
        action,
    ))
}

fn refused_keys(report: &NodeReport) -> Option<Finding> {
    let mut names = report.refused_keys.clone();
    names.retain(|name| report.clients_key_problem.is_none() || *name != report.clients_key);
    let message = format!(
        "lacks keys that its configuration lists, because they were removed: {}",
        names.join(", ")
    );
    let action = "restore each with 'kes key restore NAME', or take it out of the section `keys`";
    (!names.is_empty()).then(|| Finding::new(Warning, "predefined_key_removed", message, action))
}

fn audit_failure(report: &NodeReport) -> Option<Finding> {
    let error = report.audit.as_ref()?.error.as_ref()?;
    let message = format!("cannot write its audit log: {error}");
    let action = "see 'Troubleshooting' in operate/audit.md";
    Some(Finding::new(
        Critical,
        "audit_not_writable",
        message,
        action,
    ))
}

fn audit_changes(report: &NodeReport) -> Option<Finding> {
    let message = "another process has changed or deleted its audit log in the last 24 hours";
    let action = "on the node, run 'kes audit verify' with the log's directory, not with one file; \
                  see 'KesAuditLogChanged' in repair/alerts.md";
    (report.audit.as_ref()?.foreign_changes > 0)
        .then(|| Finding::new(Warning, "audit_changed", message, action))
}

fn audit_path_conflict(report: &NodeReport) -> Option<Finding> {
    let action =
        "give each server its own `audit.file.path`; see 'Troubleshooting' in operate/audit.md";
    Some(Finding::new(
        Warning,
        "audit_shared",
        report.audit.as_ref()?.path_conflict.clone()?,
        action,
    ))
}

fn restarts(report: &NodeReport) -> Option<Finding> {
    let now = report.time?;
    let history = &report.restarts;
    let crashes = history.recent_crashes(now);
    let uptime = display_seconds(report.uptime);

    let (severity, code, mut message) = if crashes >= CRASH_LOOP_RESTARTS {
        (
            Critical,
            "crash_loop",
            format!("was restarted after {crashes} crashes in 15 minutes, last {uptime} ago"),
        )
    } else if history.recent_restarts(now) > 0
        || history.crashed && report.uptime < DAY.unsigned_abs()
    {
        (Note, "restarted", format!("was restarted {uptime} ago"))
    } else {
        return None;
    };
    if history.crashed {
        message += "; its previous run ended without a shutdown";
    }

    let action = "if that was not intended, read the end of its previous log; see 'Exit codes' in \
                  operate/server.md";
    Some(Finding::new(severity, code, message, action).routine_if(!history.crashed))
}

fn node_certificate(report: &NodeReport) -> Option<Finding> {
    let expires_at = report.cluster.as_ref()?.certificate_expires?;
    let message = format!(
        "has not renewed its certificate for the cluster port, which ends at {}",
        Timestamp::from_seconds(expires_at)
    );
    let action = "check its clock and its log; see 'KesCertificateExpiring' in repair/alerts.md";
    (expires_at.saturating_sub(report.time?) < 3 * DAY)
        .then(|| Finding::new(Critical, "node_certificate", message, action))
}

/// Reports a process that didn't run for `paused_seconds`. Returns `None` if that is too short to
/// matter.
pub(crate) fn pauses(paused_seconds: u64) -> Option<Finding> {
    let message = format!(
        "its process did not run for {} of the last 15 minutes",
        display_seconds(paused_seconds)
    );
    let action = "check CPU limits, swapping and the load of the machine; see 'KesProcessPaused' \
                  in repair/alerts.md";
    (paused_seconds >= PAUSES_REPORTED_FROM.as_secs())
        .then(|| Finding::new(Warning, "process_paused", message, action))
}

/// Describes the free and the required space of a node's disk.
pub(crate) fn free_space(facts: &MemberFacts) -> String {
    let free = facts.free_bytes >> 20;
    let needed = facts.needed_bytes >> 20;
    format!(
        "{} has {free} MiB free, and changes need {needed} MiB",
        facts.directory
    )
}

fn disk_space(report: &NodeReport) -> Option<Finding> {
    let facts = report.cluster.as_ref()?;
    if facts.lacks_inodes {
        let message = format!("{} {NO_INODES}", facts.directory);
        let action = "delete other files on that disk; the node can't start without inodes";
        return Some(Finding::new(Warning, "disk_space", message, action));
    }

    // Below `needed_bytes`, the node is not ready, and `readiness` reports the full disk.
    let low_range = facts.needed_bytes..warning_bytes(facts.needed_bytes);
    let action = "free space; see 'KesDiskFillingUp' in repair/alerts.md";
    low_range.contains(&facts.free_bytes).then(|| {
        Finding::new(
            Warning,
            "disk_space",
            format!("its disk is nearly full: {}", free_space(facts)),
            action,
        )
    })
}

fn slow_disk(report: &NodeReport) -> Option<Finding> {
    // `readiness` reports a disk that hangs.
    if has_hung_disk(report) {
        return None;
    }

    let facts = report.cluster.as_ref()?;
    let message = match (facts.slow_fsyncs, facts.slow_write_seconds) {
        (slow @ SLOW_FSYNCS_MIN.., _) => {
            format!(
                "its disk is slow: {slow} of its last 64 fsyncs took longer than {SLOW_FSYNC:?}"
            )
        }
        (_, Some(seconds)) => format!(
            "its disk is slow: a write to the disk of {} has taken {seconds} s",
            facts.directory
        ),
        (_, None) => return None,
    };
    Some(Finding::new(Warning, "slow_disk", message, CHECK_DISK))
}

/// Returns the used amount and the limit, or `None` if the usage is not close to a limit.
pub(crate) fn high_usage(usage: &Usage) -> Option<(u64, u64)> {
    let limit = usage.limit?;
    (usage.used.saturating_mul(100) >= limit.saturating_mul(HIGH_USAGE_PERCENT))
        .then_some((usage.used, limit))
}

fn memory(report: &NodeReport) -> Option<Finding> {
    let (used, limit) = high_usage(&report.memory)?;
    let message = format!(
        "is nearly out of memory: it uses {} of {} MiB",
        used >> 20,
        limit >> 20
    );
    let action = "give the server more memory; see 'Memory and disk' in reference/limits.md";
    Some(Finding::new(Warning, "memory", message, action))
}

fn open_files(report: &NodeReport) -> Option<Finding> {
    let (used, limit) = high_usage(&report.open_files)?;
    let message = format!(
        "will soon refuse connections: it has {used} of at most {limit} files and sockets open"
    );
    let action = "raise the limit, or add servers; see 'Requests' in reference/limits.md";
    Some(Finding::new(Warning, "open_files", message, action))
}

/// Reports a server that has sent only basic facts. Such a report has no `time`.
fn partial_report(report: &NodeReport) -> Option<Finding> {
    let message = "reports only its readiness: it has just started, or is slow";
    let action = "read its log for problems with its clock, disk or clients";
    report
        .time
        .is_none()
        .then(|| Finding::new(Note, "partial_report", message, action))
}
