//! Determines the node's phase (whether it can serve requests, and if not, why) for `/v1/ready` and
//! `/v1/status`.

use std::time::{Duration, Instant};

use keswick_base::phase::Phase;
use keswick_cluster::ClusterAdmin;
use keswick_keystore::StoreError;

use crate::context::Api;

/// Checks whether the node can serve requests. Also returns the keystore's latency or error, if it
/// was probed.
pub(crate) async fn current(api: &Api) -> (Phase, Option<Result<Duration, StoreError>>) {
    if api.draining.has_begun() {
        return (Phase::Draining, None);
    }
    if is_audit_log_unwritable(api) {
        return (Phase::Unrecorded, None);
    }
    if api.seal_status().is_some() {
        return (Phase::Sealed, None);
    }

    if let Some(cluster) = &api.cluster {
        let started_at = Instant::now();
        // If the cluster stores the keys, its phase is the result.
        match cluster.phase().await {
            Some(Phase::Ready) => {
                // The gateway, through which all keystore calls go, may still consider the cluster
                // offline after an outage. Make it check again in the background.
                api.gateway.probe_if_offline();
                return (Phase::Ready, Some(Ok(started_at.elapsed())));
            }
            Some(phase) => return (phase, None),
            // The keys are in an external keystore or are being migrated, so probe the keystore.
            None => {}
        }
    }

    let probe_result = api.gateway.probe_now().await;
    let phase = probe_result
        .as_ref()
        .err()
        .map_or(Phase::Ready, from_store_error);
    (phase, Some(probe_result))
}

/// Returns the node's last known readiness, without querying the keystore or the cluster. Used for
/// metrics and for reports to other nodes.
pub(crate) fn last_known(api: &Api) -> Phase {
    if api.draining.has_begun() {
        return Phase::Draining;
    }
    if is_audit_log_unwritable(api) {
        return Phase::Unrecorded;
    }

    key_availability(api)
}

/// Returns all known reasons why the node can't serve some requests. [`last_known`] returns only
/// the first one.
pub(crate) fn all_obstacles(api: &Api) -> Vec<Phase> {
    let mut phases = vec![last_known(api), key_availability(api)];
    match &api.cluster {
        Some(cluster) if cluster.is_directory_lost() => phases.push(Phase::DirectoryLost),
        Some(cluster) if cluster.is_disk_full() => phases.push(Phase::DiskFull),
        _ => {}
    }
    if is_disk_hung(api) && !phases.contains(&Phase::DiskHung) {
        phases.push(Phase::DiskHung);
    }

    phases.retain(|phase| *phase != Phase::Ready);
    phases.dedup();
    phases
}

/// Returns the last known readiness of the cluster or keystore that has the keys.
fn key_availability(api: &Api) -> Phase {
    if api.seal_status().is_some() {
        return Phase::Sealed;
    }

    let cluster_phase = api.cluster.as_ref().and_then(ClusterAdmin::local_phase);
    cluster_phase.unwrap_or_else(|| {
        let failure = api.gateway.known_failure();
        failure.as_ref().map_or(Phase::Ready, from_store_error)
    })
}

/// Returns whether a node in `phase` decrypts, although it is not ready.
pub(crate) fn still_decrypts(phase: Phase) -> bool {
    matches!(
        phase,
        Phase::NoQuorum
            | Phase::DecryptOnly
            | Phase::DiskFull
            | Phase::DirectoryLost
            | Phase::DiskHung
    )
}

/// Returns whether this server is a node that rejects changes because its disk hangs.
pub(crate) fn is_disk_hung(api: &Api) -> bool {
    api.cluster.as_ref().is_some_and(ClusterAdmin::is_disk_hung)
}

fn is_audit_log_unwritable(api: &Api) -> bool {
    let audit_log = api.audit.audit_log();
    audit_log.is_some_and(|audit_log| audit_log.refuses(Instant::now()))
}

/// Maps a keystore error to the readiness phase that the node reports.
fn from_store_error(error: &StoreError) -> Phase {
    match error {
        StoreError::Unreachable { .. } => Phase::StoreUnreachable,
        StoreError::Overloaded { .. } => Phase::Overloaded,
        StoreError::Full { .. } => Phase::DiskFull,
        _ => Phase::StoreUnavailable,
    }
}
