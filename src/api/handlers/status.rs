//! Handlers of the server's own routes: version, readiness, status, metrics, the list of routes.

use std::time::Duration;

use bytes::Bytes;
use keswick_base::clock::Timestamp;
use keswick_base::os::system;
use keswick_base::phase::Phase;
use keswick_base::version::{COMMIT, VERSION};
use keswick_cluster::ClusterAdmin;
use keswick_keys::gateway::StoreCall;
use keswick_keys::{KeyError, on_blocking_pool};
use keswick_keystore::StoreError;
use keswick_telemetry::metrics::Format;
use keswick_telemetry::process::{processors, usable_processors};
use keswick_wire::go_json::to_go_json;
use keswick_wire::status::{ApiRoute, NodeStatus, StatusResponse, VersionResponse};

use crate::context::Api;
use crate::limits::{BODY_BYTES_MAX, DECRYPT_BODY_BYTES_MAX};
use crate::message::error::ApiError;
use crate::message::reply::Reply;
use crate::phase;
use crate::request::routed_request::RoutedRequest;
use crate::route::Operation;
use crate::store_view::{cache_status, keystore_status, metric_values};

/// A thread counts as hung if its last heartbeat is older than this.
const PULSE_AGE_MAX: Duration = Duration::from_secs(15);

/// Query of `/v1/ready` that asks only whether the node can decrypt with the keys that it has.
const DECRYPT_ONLY: &str = "decrypt";

pub(crate) fn version() -> Reply {
    Reply::json(to_go_json(&VersionResponse {
        version: VERSION.to_owned(),
        commit: COMMIT.to_owned(),
    }))
}

/// Liveness check for orchestrators: responds with 503 if a monitored thread hangs, and reveals
/// nothing else. The thread that serves this request proves its own liveness by responding.
pub(crate) fn live(api: &Api) -> Reply {
    let is_hung = api.pulses.iter().any(|pulse| pulse.age() > PULSE_AGE_MAX);
    Reply {
        status: if is_hung { 503 } else { 200 },
        ..Reply::empty()
    }
}

/// Readiness check. With the query [`DECRYPT_ONLY`], it also passes on a node that can use its keys
/// but not change them.
pub(crate) async fn ready(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    if let Some(sealed) = api.seal_status() {
        return Err(ApiError::Sealed(sealed));
    }
    if let Some(reason) = api.upgrade_wait_reason() {
        return Err(ApiError::Upgrading(reason));
    }
    let is_decrypt_only = request.head.has_flag(DECRYPT_ONLY);

    // Decrypting needs no leader, so use the last known phase. Determining the current phase waits
    // for a leader, and the readiness check could time out in the meantime.
    let last_known = phase::last_known(api);
    let serves_keys_without_leader = last_known == Phase::Ready
        && api
            .cluster
            .as_ref()
            .is_some_and(ClusterAdmin::serves_own_keys);
    if is_decrypt_only && (serves_keys_without_leader || phase::still_decrypts(last_known)) {
        return Ok(Reply::empty());
    }

    let (phase, probe_result) = phase::current(api).await;
    if phase == Phase::Ready || (is_decrypt_only && phase::still_decrypts(phase)) {
        return Ok(Reply::empty());
    }

    match probe_result {
        Some(Err(error)) => Err(not_ready_error(api, error)),
        Some(Ok(_)) | None => Err(ApiError::NotReady(phase)),
    }
}

/// Maps a failed keystore probe to the readiness error that MinIO KES returns.
fn not_ready_error(api: &Api, error: StoreError) -> ApiError {
    let is_capacity_limit = matches!(
        error,
        StoreError::Overloaded { .. } | StoreError::Full { .. }
    );
    if !is_capacity_limit && api.gateway.record_failure(&error) {
        tracing::warn!("{error}");
    }

    match error {
        StoreError::Unreachable { .. } => ApiError::NotReachable,
        error @ StoreError::Unavailable { .. } => KeyError::store(StoreCall::Get, error).into(),
        error if is_capacity_limit => KeyError::store(StoreCall::Get, error).into(),
        _ => ApiError::NotAvailable,
    }
}

/// Responds with the server status. Unauthorized clients get only the MinIO KES fields, which don't
/// reveal where keys are stored.
pub(crate) async fn status(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    // The response always has the memory fields. Zero means that the usage is unknown.
    let process = system::process_stats().unwrap_or_default();
    let mut status = StatusResponse {
        version: VERSION.to_owned(),
        os: system::NAME.to_owned(),
        arch: arch().to_owned(),
        uptime: whole_seconds(api.uptime.seconds()),
        num_cpu: processors() as u64,
        num_cpu_used: usable_processors() as u64,
        mem_heap_used: process.heap_bytes,
        mem_stack_used: process.stack_bytes,
        ..StatusResponse::default()
    };

    let (phase, probe_result) = phase::current(api).await;
    match (phase, &probe_result) {
        (Phase::Ready, Some(Ok(latency))) => {
            status.keystore_latency = rounded_millis(*latency).max(1);
        }
        // A sidecar must fail the request, because MinIO would show its KMS as online after any
        // response with status 200.
        (Phase::StoreUnreachable, _) if api.gateway.is_sidecar() => {
            return Err(ApiError::NotReady(phase));
        }
        // A node that is shutting down still serves its open connections, and the keystore is not
        // at fault.
        (Phase::Draining, _) => {}
        (phase, _) => {
            status.keystore_unavailable = true;
            status.keystore_unreachable = phase == Phase::StoreUnreachable;
        }
    }

    if request.common.is_authorized() {
        status.keystore = Some(keystore_status(&api.gateway.view()));
        status.cache = Some(cache_status(&api.cache));
        phase.as_str().clone_into(&mut status.phase);

        if phase != Phase::Ready {
            status.other_phases = phase::all_obstacles(api)
                .into_iter()
                .filter(|other| *other != phase)
                .map(|other| other.as_str().to_owned())
                .collect();
        }

        if let Some(expiry) = api.metrics.certificate_expiry() {
            status.certificate_expires = Timestamp::from_seconds(expiry).to_rfc3339();
        }
        status.cluster = api.cluster.as_ref().map(cluster_status);
    }

    Ok(Reply::json(to_go_json(&status)))
}

/// Returns this node's own view of its cluster role, without querying other nodes.
fn cluster_status(cluster: &ClusterAdmin) -> NodeStatus {
    let (name, view) = cluster.own_view();
    let leader = view.leader.as_ref().map(|(_, member)| member.name.clone());

    NodeStatus {
        node: name.to_owned(),
        role: view.role.as_str().to_owned(),
        leader: leader.unwrap_or_default(),
        term: view.term,
        applied: view.applied_index,
        directory_lost: cluster.directory_problem().is_some(),
        problem: cluster
            .directory_problem()
            .or_else(|| cluster.problem())
            .or_else(|| cluster.read_deadline_warning())
            .unwrap_or_default(),
    }
}

pub(crate) async fn metrics(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let [accept, _] = request.head.headers.values("accept");
    let format = Format::negotiate(accept.and_then(|value| std::str::from_utf8(value).ok()));

    let api = api.clone();
    let render = move || api.metrics.snapshot(&metric_values(&api)).render(format);
    let text = on_blocking_pool(render).await?;
    let text = text.map_err(|_| ApiError::MetricsFailed)?;

    Ok(Reply::with_content_type(
        format.content_type(),
        Bytes::from(text),
    ))
}

pub(crate) fn routes(api: &Api) -> Reply {
    let table = api.routes.load();
    let has_cluster = api.is_clustered();
    let routes: Vec<ApiRoute> = table
        .iter()
        .filter(|(route, _)| {
            route.exists(api.is_clustered()) && is_listed(route.operation, has_cluster)
        })
        .map(|(route, settings)| ApiRoute {
            method: route.method.to_owned(),
            path: route.path.to_owned(),
            max_body: match route.body_bytes_max {
                // List the lower limit of MinIO KES, because clients compare the two lists.
                DECRYPT_BODY_BYTES_MAX => BODY_BYTES_MAX as u64,
                bytes => bytes as u64,
            },
            timeout: settings.timeout.as_secs(),
        })
        .collect();

    Reply::json(to_go_json(&routes))
}

/// Returns whether `/v1/api` lists the operation. A standalone server lists the same routes as
/// MinIO KES.
fn is_listed(operation: Operation, has_cluster: bool) -> bool {
    match operation {
        Operation::Live => false,
        Operation::Key(
            keswick_keys::Operation::Rotate
            | keswick_keys::Operation::Rewrap
            | keswick_keys::Operation::Schedule
            | keswick_keys::Operation::Disable
            | keswick_keys::Operation::Enable
            | keswick_keys::Operation::Remove
            | keswick_keys::Operation::Restore
            | keswick_keys::Operation::Purge
            | keswick_keys::Operation::ListDeleted
            | keswick_keys::Operation::Sign
            | keswick_keys::Operation::Verify,
        )
        | Operation::CreateSigningKey
        | Operation::Diagnose
        | Operation::SupportBundle
        | Operation::Reload
        | Operation::SearchAuditLog
        | Operation::ChangeAwsSecrets => has_cluster,
        _ => true,
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "an uptime is small and positive"
)]
fn whole_seconds(seconds: f64) -> u64 {
    seconds.round() as u64
}

fn rounded_millis(latency: Duration) -> u64 {
    u64::try_from((latency.as_micros() + 500) / 1000).unwrap_or(u64::MAX)
}

/// Returns the processor architecture as Go names it.
fn arch() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "x86" => "386",
        "powerpc64" if cfg!(target_endian = "little") => "ppc64le",
        other => other,
    }
}
