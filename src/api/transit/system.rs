//! The routes below `sys/`, with which Vault's tools inspect a server before they use it.

use keswick_base::clock::Timestamp;
use keswick_base::phase::Phase;
use keswick_base::version::VERSION;
use serde_json::{Value, json};

use super::data_reply;
use super::login::require_known_identity;
use crate::context::Api;
use crate::message::error::ApiError;
use crate::message::reply::Reply;
use crate::phase;
use crate::request::routed_request::RoutedRequest;

/// Handles `sys/health`, which tells load balancers whether this node can serve clients.
pub(super) fn health(api: &Api) -> Reply {
    // Use the last known phase: this route is public, so it must not trigger requests to the keystore or other nodes.
    let is_ready = phase::last_known(api) == Phase::Ready;
    let is_sealed = api.seal_status().is_some();
    let health = json!({
        "initialized": true,
        "sealed": is_sealed,
        "standby": !is_ready && !is_sealed,
        "replication_performance_mode": "disabled",
        "replication_dr_mode": "disabled",
        "server_time_utc": Timestamp::now().seconds,
        "version": VERSION,
    });
    Reply {
        status: if is_ready { 200 } else { 503 },
        ..plain_reply(&health)
    }
}

/// Handles `sys/seal-status`.
pub(super) fn seal_status(api: &Api) -> Reply {
    let status = json!({
        "type": "kes",
        "initialized": true,
        "sealed": api.seal_status().is_some(),
        "t": 0,
        "n": 0,
        "progress": 0,
        "nonce": "",
        "recovery_seal": false,
        "version": VERSION,
        "migration": false,
    });
    plain_reply(&status)
}

/// Handles `sys/init`. A server needs no initialization.
pub(super) fn init_status() -> Reply {
    plain_reply(&json!({ "initialized": true }))
}

/// Handles `sys/leader`. Every node serves all requests, so clients must not look for an active one.
pub(super) fn leader() -> Reply {
    plain_reply(&json!({
        "ha_enabled": false,
        "is_self": false,
        "leader_address": "",
        "leader_cluster_address": "",
        "performance_standby": false,
    }))
}

/// Handles `sys/mounts`, which lists the transit engine as the only one.
pub(super) async fn mounts(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    require_known_identity(api, request).await?;
    let engine = json!({
        "type": "transit",
        "description": "Keswick",
        "accessor": "",
        "config": { "default_lease_ttl": 0, "max_lease_ttl": 0, "force_no_cache": false },
        "options": null,
        "local": false,
        "seal_wrap": false,
        "external_entropy_access": false,
    });
    let routes = api.routes.load();
    let mounts = routes
        .transit()
        .map(|settings| (format!("{}/", settings.mount), engine));
    Ok(data_reply(request, &Value::from_iter(mounts)))
}

/// Returns `body` without the envelope of other Vault responses.
fn plain_reply(body: &Value) -> Reply {
    Reply::json(body.to_string().into_bytes())
}
