//! Collects the state of the keystore, the key cache, the certificates and the configuration for
//! `/v1/status`, a diagnosis and the metrics.

use std::time::Duration;

use keswick_base::clock::Timestamp;
use keswick_cluster::ClusterAdmin;
use keswick_keys::cache::KeyCache;
use keswick_keys::gateway::{KeystoreStatusSnapshot, StoreStatus};
use keswick_keystore::kes::KesStore;
use keswick_keystore::migration::MigrationView;
use keswick_telemetry::keystore::{KeystoreCallStats, KeystoreStats, RemoteKeystoreStats};
use keswick_telemetry::metrics::ClusterStats;
use keswick_telemetry::metrics::{NodeStats, ResourceStats};
use keswick_wire::backup_job::BackupJobStatus;
use keswick_wire::diagnosis::ConfigFacts;
use keswick_wire::routes;
use keswick_wire::status::{CacheStatus, KeystoreMigration, KeystoreStatus};
use tokio::time::Instant;

use crate::context::Api;
use crate::phase;
use crate::resources::ResourceFacts;

/// Returns the status of the keystore. An open circuit breaker takes precedence over the failure
/// that opened it.
pub(crate) fn keystore_status(view: &KeystoreStatusSnapshot) -> KeystoreStatus {
    let open_for = view.circuit_open_for();
    let failure = view.health.failure.as_ref();
    let (state, since) = match (open_for, failure) {
        (Some(open_for), _) => ("circuit open", Some(open_for)),
        (None, Some(failure)) => (failure.outcome.as_str(), Some(failure.since)),
        (None, None) => ("ok", None),
    };

    // Without a current failure, report the one that has opened the circuit breaker.
    let error = match (failure, &view.circuit) {
        (Some(failure), _) => Some(failure.text.clone()),
        (None, Some(circuit)) if open_for.is_some() => circuit.last_failure.clone(),
        (None, _) => None,
    };

    KeystoreStatus {
        kind: view.description.kind.to_owned(),
        location: view.description.location.clone(),
        state: state.to_owned(),
        since: since.map(timestamp_ago).unwrap_or_default(),
        error: error.unwrap_or_default(),
        last_success: view
            .health
            .last_success
            .map(timestamp_ago)
            .unwrap_or_default(),
        migration: view.migration.as_ref().map(migration_status),
    }
}

fn migration_status(view: &MigrationView) -> KeystoreMigration {
    let step = if view.is_complete {
        "complete"
    } else {
        "copying"
    };
    KeystoreMigration {
        to: view.to.clone(),
        step: step.to_owned(),
        seen: view.seen,
        copied: view.copied,
        conflicts: view.conflicts.clone(),
        problem: view.problem.clone(),
        skipped: view.skipped.clone(),
    }
}

/// Returns the status of the key cache.
pub(crate) fn cache_status(cache: &KeyCache) -> CacheStatus {
    let offline = cache.offline();
    let until = offline.and_then(|offline| offline.until);

    CacheStatus {
        keys: cache.len() as u64,
        offline_since: offline
            .map(|offline| timestamp_ago(offline.since.elapsed()))
            .unwrap_or_default(),
        offline_until: until.map(timestamp_of).unwrap_or_default(),
    }
}

/// Collects the statistics that other components maintain, for a metrics scrape.
pub(crate) fn metric_values(api: &Api) -> NodeStats {
    let config = config_facts(api);
    let routes = api.routes.load();
    let mounts = routes.logins.mounts().iter();

    let ResourceFacts {
        certificates,
        folders,
        ..
    } = resource_facts(api);
    let mut resources = ResourceStats::default();
    for certificate in certificates {
        resources.add_certificate(certificate.kind, certificate.expires, certificate.is_due);
    }
    for folder in folders {
        if folder.unresponsive {
            resources.add_unresponsive_folder(folder.kind);
        } else {
            resources.add_folder(folder.kind, folder.free_bytes, folder.low_bytes);
        }
    }

    NodeStats {
        resources,
        phase: phase::last_known(api),
        error_events: api.error_log.events(),
        client_problems: api.client_problems().totals(),
        login_mounts: mounts
            .map(|mount| (mount.name().to_owned(), mount.issuer_problem().is_none()))
            .collect(),
        keystore: keystore_metric_values(api),
        audit_queue: api.audit.queue_len() as u64,
        audit_file_queue: api
            .audit
            .audit_log()
            .map(|audit_log| audit_log.buffered_bytes() as u64),
        cluster: api.cluster.as_ref().map(|cluster| {
            let job = backup_job(api, cluster);
            ClusterStats {
                backup_age: job.confirmed_age,
                is_backup_overdue: job.is_overdue,
                ..cluster.metrics()
            }
        }),
        has_failed_reload: config.reload_failed,
        would_not_start: config.restart_problem.is_some(),
        recent_crashes: api.restarts.recent_crashes(Timestamp::now().seconds),
    }
}

/// Returns the state of the certificate files and folders, and the 20 most urgent client
/// certificates that are due.
pub(crate) fn resource_facts(api: &Api) -> ResourceFacts {
    let mut facts = api.resources.facts();
    if api.config.load().resources.verifies_clients {
        let due = api
            .client_certificates
            .due(Timestamp::now().seconds, |identity| {
                api.authorizer.is_known_identity(identity)
            });
        facts.certificates.extend(due.into_iter().take(20));
    }
    facts
}

/// Returns the known problems with the configuration files.
pub(crate) fn config_facts(api: &Api) -> ConfigFacts {
    api.config_health
        .as_ref()
        .map(|health| health.facts())
        .unwrap_or_default()
}

fn keystore_metric_values(api: &Api) -> KeystoreStats {
    let view = api.gateway.view();
    let calls = api
        .gateway
        .calls()
        .into_iter()
        .map(|count| KeystoreCallStats {
            operation: count.operation,
            outcome: count.outcome,
            times: count.times,
        });

    let time_left = |until: Option<Instant>| {
        until.map_or(Duration::ZERO, |until| {
            until.saturating_duration_since(Instant::now())
        })
    };

    let central = api.gateway.central();
    let endpoints = central.iter().flat_map(KesStore::server_states);

    KeystoreStats {
        endpoints: endpoints
            .map(|(address, problem)| (address, problem.is_none()))
            .collect(),
        is_up: api.gateway.status() == StoreStatus::Online,
        is_circuit_open: view.circuit_open_for().is_some(),
        latency: view.health.latency.unwrap_or_default(),
        last_success: view.health.last_success,
        calls: calls.collect(),
        cache_age: api.cache.age(),
        remote: view.circuit.as_ref().map(|circuit| RemoteKeystoreStats {
            retries: circuit.retries,
            hedges: circuit.hedges,
            circuit_opened: circuit.opened,
        }),
        cached_keys: api.cache.len() as u64,
        cache_hits: api.cache.hits(),
        cache_misses: api.cache.misses(),
        offline_left: api.cache.offline().map(|offline| time_left(offline.until)),
    }
}

/// Returns the current time minus `time` as an RFC 3339 timestamp.
fn timestamp_ago(time: Duration) -> String {
    let seconds = i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
    timestamp_from_now(seconds.saturating_neg())
}

fn timestamp_of(moment: Instant) -> String {
    let now = Instant::now();
    match moment.checked_duration_since(now) {
        Some(time_left) => {
            timestamp_from_now(i64::try_from(time_left.as_secs()).unwrap_or(i64::MAX))
        }
        None => timestamp_ago(now.saturating_duration_since(moment)),
    }
}

/// Returns the RFC 3339 timestamp `seconds` from now. It has whole seconds only, because clock
/// adjustments would make more precision misleading.
fn timestamp_from_now(seconds: i64) -> String {
    let time = Timestamp {
        seconds: Timestamp::now().seconds.saturating_add(seconds),
        nanos: 0,
    };
    time.to_rfc3339()
}

/// Returns the state of the backup jobs. A job is expected only while a policy allows its route.
pub(crate) fn backup_job(api: &Api, cluster: &ClusterAdmin) -> BackupJobStatus {
    cluster.backup_job(|| {
        api.authorizer
            .policies()
            .is_allowed_to_any_client(routes::CLUSTER_BACKUP_LIST)
    })
}

#[cfg(test)]
mod tests {
    use keswick_http_client::{CircuitPhase, CircuitView};
    use keswick_keys::gateway::{CallOutcome, Failure, HealthView};
    use keswick_keystore::StoreDescription;

    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    /// State of a keystore's circuit breaker.
    #[derive(Clone, Copy, PartialEq, Eq)]
    enum Breaker {
        /// The keystore has no circuit breaker.
        Absent,
        /// The breaker is open, but its pause has ended, so it lets the next call through.
        OpenAndProbing,
        /// The breaker is open, and rejects all calls.
        OpenAndRejecting,
    }

    /// Returns the view of a keystore whose last call has ended in `failure`.
    fn view(failure: Option<CallOutcome>, breaker: Breaker) -> KeystoreStatusSnapshot {
        KeystoreStatusSnapshot {
            description: StoreDescription::new("Test", "https://host".to_owned()),
            health: HealthView {
                failure: failure.map(|outcome| Failure {
                    outcome,
                    text: "a reason".to_owned(),
                    age: Duration::ZERO,
                    since: MINUTE,
                }),
                last_success: Some(MINUTE * 2),
                latency: None,
            },
            circuit: (breaker != Breaker::Absent).then(|| CircuitView {
                phase: CircuitPhase::Open,
                failures: 5,
                opened: 1,
                retries: 0,
                hedges: 0,
                open_for: Some(MINUTE),
                refuses: breaker == Breaker::OpenAndRejecting,
                last_failure: Some("another reason".to_owned()),
            }),
            migration: None,
        }
    }

    #[test]
    fn the_keystore_status_shows_the_most_significant_state() {
        for (failure, breaker, state, error) in [
            (None, Breaker::Absent, "ok", ""),
            // The keystore has recovered, and there has been no request since.
            (None, Breaker::OpenAndProbing, "ok", ""),
            (
                None,
                Breaker::OpenAndRejecting,
                "circuit open",
                "another reason",
            ),
            (
                Some(CallOutcome::Failed),
                Breaker::Absent,
                "failed",
                "a reason",
            ),
            (
                Some(CallOutcome::Unavailable),
                Breaker::Absent,
                "unavailable",
                "a reason",
            ),
            // The last call has failed, so the keystore has not recovered.
            (
                Some(CallOutcome::Unreachable),
                Breaker::OpenAndProbing,
                "circuit open",
                "a reason",
            ),
        ] {
            let status = keystore_status(&view(failure, breaker));
            assert_eq!((&*status.state, &*status.error), (state, error));
            assert_eq!(status.since.is_empty(), state == "ok", "{status:?}");
            assert!(!status.last_success.is_empty());
        }
    }

    #[test]
    fn times_are_reported_as_timestamps_in_whole_seconds() {
        let parsed = |text: String| Timestamp::parse_rfc3339(&text).expect("a time");
        let now = Timestamp::now().seconds;
        let before = parsed(timestamp_ago(MINUTE)).seconds;
        assert!((now - 60..=now - 59).contains(&before), "{before} {now}");
        let after = parsed(timestamp_of(Instant::now() + MINUTE)).seconds;
        assert!((now + 59..now + 62).contains(&after), "{after} {now}");
    }
}
