//! Turns what `kes diagnose --store` has learned about an object store, usually MinIO, into
//! findings.
//!
//! This file evaluates the connection to the store, the store's key server and the store's log.
//! `key_findings` and `bucket_findings` evaluate the rest. None of them performs I/O.
//!
//! The *key server* is the server from which MinIO gets its keys, which should be this cluster.
//! Instead of one, MinIO may have a single *static key* in its environment.
//!
//! To add a finding, write its request in `inspection`, send it from `settings.rs` or `scan.rs`,
//! and keep the result in the `StoreReport` of `report.rs`. Then add a rule to one of the three
//! files above. A rule returns an `Outcome` for a `Part` of `checklist.rs`. List the finding's code
//! in `docs/repair/stores.md`.
//!
//! A new request also needs its permission in `docs/repair/stores.md`. The tests with a real MinIO
//! are the files `inspection*.py` in `cluster-tests/rigs/object-store`.

use keswick_diagnosis::Severity::Critical;
use keswick_diagnosis::{Finding, Severity};

use crate::checklist::{Checklist, Outcome, Part, advice};
use crate::inspection::{KeyServer, KmsStatus, LOG_ENTRIES_MAX, SkippedCheck, TIERS_FAILURE};
use crate::keys::{MERGE_ADVICE, RESTART_ADVICE, STATIC_KEY_ADVICE};
use crate::log::Logs;
use crate::report::StoreReport;
use crate::{bucket_findings, key_findings};

/// Advice for a log that the command can't check.
const SEARCH_LOG: &str = "search what that server has logged since its start for 'Unable to \
                          initialize' and 'SYSTEM.bootstrap', and then add '--skip-log'";

/// Returns the results for a store that has responded.
pub(crate) fn checklist(report: &StoreReport) -> Checklist {
    Checklist::new(|part| match part {
        Part::Connection => check_connection(report),
        Part::KeyServer => check_key_server(report),
        Part::Log => check_log(report),
        Part::KeysInStore => key_findings::check_store_can_use_keys(report),
        Part::KeysInCluster => {
            key_findings::check_cluster_has_keys(report).and(report.former_keys.outcome())
        }
        Part::Rules => bucket_findings::check_rules(report),
        Part::Objects => bucket_findings::check_objects(report),
    })
}

/// Returns the results for a store that doesn't respond.
pub(crate) fn unreachable(gap: &SkippedCheck) -> Checklist {
    Checklist::new(|part| match part {
        Part::Connection => Outcome::failed(Finding::new(
            Critical,
            "store_unreachable",
            format!("could not check anything: {}", gap.cause),
            advice(gap.obstacle),
        )),
        _ => Outcome::blocked(),
    })
}

fn check_connection(report: &StoreReport) -> Outcome {
    if !report.is_unverified {
        return Outcome::passed();
    }
    Outcome::passed().with_note(
        "store_insecure",
        format!(
            "MC_INSECURE is set, so the certificate of {} was not verified",
            report.address
        ),
        "use it only on a connection that you trust, such as a forwarded port",
    )
}

fn check_key_server(report: &StoreReport) -> Outcome {
    match &report.settings.kms {
        Ok(KmsStatus::Configured(server)) => {
            let urls: Vec<_> = server.endpoints.keys().map(String::as_str).collect();
            let mut message = format!("MinIO uses the key server at {}", urls.join(", "));
            if server.is_static {
                message.push_str(", which is its own static key, and not this cluster");
            }
            let action =
                "check that this is the cluster or its sidecar: equal key names do not prove it";

            let mut outcome = Outcome::passed();
            if server.is_static || !urls.is_empty() {
                outcome = outcome.with_note("store_kms", message, action);
            }
            outcome
                .with_key(Some(&server.default_key))
                .and(check_endpoints(report, server))
        }
        Ok(KmsStatus::OtherStore) => Outcome::not_applicable().with_note(
            "store_not_minio",
            "the store is not MinIO, so its key server, its default key and its log are unknown"
                .to_owned(),
            "check in its configuration that it uses this cluster. If it is MinIO, use the \
             address of its API port",
        ),
        Ok(KmsStatus::NotConfigured) => {
            let message = "MinIO has no key server, so it encrypts nothing";
            let action = "connect MinIO to the cluster; see guide/production.md";
            Outcome::failed(Finding::new(Critical, "store_without_kms", message, action))
        }
        Ok(KmsStatus::Failing(cause)) => {
            unreachable_key_server(Critical, format!("MinIO has failed to {cause}"))
        }
        Err(gap) => Outcome::not_checked("MinIO's key server, keys and log", gap),
    }
}

/// Checks whether MinIO reaches each address of its key server.
fn check_endpoints(report: &StoreReport, server: &KeyServer) -> Outcome {
    let offline_urls: Vec<_> = server
        .endpoints
        .iter()
        .filter(|(_, is_online)| !**is_online)
        .map(|(url, _)| url.as_str())
        .collect();
    // This is also true if MinIO lists no address at all.
    let is_none_online = offline_urls.len() == server.endpoints.len();
    let are_all_online = !server.endpoints.is_empty() && offline_urls.is_empty();

    if server.is_static || are_all_online {
        Outcome::passed()
    } else if is_none_online && !report.settings.is_kms_down() {
        // MinIO calls an address online if its request for `/v1/status` succeeds there. No address
        // is online, but nothing else shows an outage, so MinIO may only lack the right to that
        // request.
        Outcome::not_checked_because(
            "that MinIO reaches each address of its key server",
            "it gets no status from that server",
            "if its keys work, its policy at the key server lacks /v1/status: allow that path",
        )
    } else {
        let message = format!(
            "MinIO cannot reach its key server at {}",
            offline_urls.join(", ")
        );
        unreachable_key_server(Severity::critical_if(is_none_online), message)
    }
}

fn unreachable_key_server(severity: Severity, message: String) -> Outcome {
    let action = "check that the sidecar and the nodes run, and that MinIO's policy allows \
                  /v1/status; see 'When a node fails' in deploy/minio.md";
    Outcome::failed(Finding::new(
        severity,
        "store_kms_unreachable",
        message,
        action,
    ))
}

/// Checks MinIO's log for a failed start.
///
/// The log is read only if MinIO has a key server. If it has one and the log is still missing, the
/// user has given `--skip-log`.
fn check_log(report: &StoreReport) -> Outcome {
    match (&report.settings.kms, &report.settings.logs) {
        (_, Some(logs)) => check_start(report, logs).and(check_logs_are_complete(logs)),
        (Ok(KmsStatus::Configured(_)), None) => Outcome::not_applicable().with_note(
            "store_log_skipped",
            "did not read MinIO's log, so a faulty start would go unnoticed".to_owned(),
            "leave out '--skip-log' once after each restart of MinIO",
        ),
        (Ok(KmsStatus::OtherStore | KmsStatus::NotConfigured), None) => Outcome::not_applicable(),
        // `check_key_server` reports the cause.
        (Ok(KmsStatus::Failing(_)) | Err(_), None) => Outcome::blocked(),
    }
}

/// Fails if the `logs` show that MinIO has started without its settings, users or tiers. A tier is
/// a remote store to which MinIO moves objects.
fn check_start(report: &StoreReport, logs: &Logs) -> Outcome {
    let Some(log_message) = &logs.start_failure else {
        return Outcome::passed();
    };

    let (effect, usual_action) = if log_message == TIERS_FAILURE {
        (
            "it may run without its remote tiers, whose objects are then unreadable",
            format!("do not rotate the default key; {MERGE_ADVICE}. {RESTART_ADVICE}"),
        )
    } else {
        (
            "it may run without users or settings, and store new objects in plain text",
            format!(
                "restart MinIO. If the message returns, bring back its former default key or \
                 version; see 'After a repair, restart MinIO' in deploy/minio.md. \
                 {STATIC_KEY_ADVICE}"
            ),
        )
    };
    let message = format!("MinIO has logged '{log_message}': {effect}");
    // MinIO stores its settings as objects that are encrypted with its default key. If the cluster
    // shows why objects of that key are unreadable, that advice is better than the general one.
    let action = report
        .repair_of_objects(report.settings.default_key())
        .unwrap_or(usual_action);
    Outcome::failed(Finding::new(
        Critical,
        "store_config_unreadable",
        message,
        action,
    ))
}

/// Reports the logs that may hide a failed start.
fn check_logs_are_complete(logs: &Logs) -> Outcome {
    if let Some(gap) = &logs.gap {
        return Outcome::not_checked("MinIO's log", gap);
    }

    let full_logs = logs.full_servers.iter().map(|url| {
        Outcome::not_checked_because(
            &format!("the start of the server {url}"),
            &format!("its log is full, and MinIO sends only the last {LOG_ENTRIES_MAX} entries"),
            format!("{SEARCH_LOG}. Or restart that server"),
        )
    });
    // One finding lists all servers whose log was not read, with the cause of the first one.
    let unread_logs = logs.unread_servers.first().map(|(_, gap)| {
        let urls: Vec<_> = logs.unread_servers.iter().map(|(url, _)| &**url).collect();
        Outcome::not_checked_because(
            &format!("the log of {}", urls.join(", ")),
            &gap.cause,
            format!(
                "only a server itself sends a long log, so run the command where it reaches each \
                 server. Or {SEARCH_LOG}"
            ),
        )
    });
    full_logs.chain(unread_logs).collect()
}

#[cfg(test)]
impl StoreReport {
    /// Returns the findings other than notes, and asserts that the verdict agrees with them.
    pub(crate) fn problems(&self) -> Vec<Finding> {
        let checklist = checklist(self);
        let mut problems = checklist.diagnosis().findings.clone();
        problems.retain(|finding| finding.severity != Severity::Note);
        assert_eq!(checklist.diagnosis().ok, problems.is_empty());
        problems
    }
}

#[cfg(test)]
mod tests {
    use crate::inspection::{BucketRule, ObjectState};

    use super::*;
    use crate::counts::BucketScan;

    #[test]
    fn a_store_that_is_no_minio_passes_with_a_note() {
        let mut report = StoreReport::of_healthy_minio();
        report.settings.kms = Ok(KmsStatus::OtherStore);
        report.settings.key_tests.clear();
        let rule = BucketRule::Key("minio-default".to_owned());
        report.settings.rules.insert("data".to_owned(), Ok(rule));
        let mut bucket = BucketScan {
            name: "data".to_owned(),
            has_ended: true,
            ..BucketScan::default()
        };
        bucket.add_healthy(&ObjectState::Encrypted(None), 1);
        report.buckets.push(bucket);

        let checklist = checklist(&report);
        let findings = &checklist.diagnosis().findings;
        assert!(checklist.diagnosis().ok && report.problems().is_empty());
        assert!(findings.iter().any(|note| note.code == "store_not_minio"));
    }

    #[test]
    fn a_start_without_tiers_is_critical_and_needs_a_merge() {
        let mut report = StoreReport::of_healthy_minio();
        report.settings.logs = Some(Logs {
            start_failure: Some(TIERS_FAILURE.to_owned()),
            ..Logs::default()
        });

        let problem = &report.problems()[0];
        assert_eq!(problem.severity, Critical);
        assert!(problem.action.contains("kes cluster snapshot merge"));
    }
}
