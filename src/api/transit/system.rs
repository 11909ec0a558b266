//! The routes below `sys/`, with which Vault's tools inspect a server before they use it.

use keswick_base::clock::Timestamp;
use keswick_base::phase::Phase;
use keswick_base::version::VERSION;
use keswick_wire::transit::{data_response, weak};
use serde_json::{Value, json};

use super::login::require_known_identity;
use super::{data_reply, invalid_request};
use crate::context::Api;
use crate::message::error::ApiError;
use crate::message::incoming::parameter;
use crate::message::reply::Reply;
use crate::phase;
use crate::request::routed_request::RoutedRequest;
use crate::settings::TransitSettings;

/// Handles `sys/health`, which tells load balancers whether this node can serve clients.
pub(super) fn health(api: &Api, query: Option<&str>) -> Reply {
    // Use the last known phase: this route is public, so it must not trigger requests to the
    // keystore or other nodes.
    let phase = phase::last_known(api);
    let is_ready = phase == Phase::Ready;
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

    match health_status(phase, query) {
        // The query can select a status for which HTTP forbids a body.
        status @ (204 | 205 | 304) => Reply {
            status,
            ..Reply::empty()
        },
        status => Reply {
            status,
            ..plain_reply(&health)
        },
    }
}

/// Returns the status for a node in `phase`. Only a node that still decrypts counts as a standby.
/// Invalid parameters are ignored.
fn health_status(phase: Phase, query: Option<&str>) -> u16 {
    let code = |name| {
        parameter(query, name)?
            .parse()
            .ok()
            .filter(|code| (200..600).contains(code))
    };
    let is_standby_ok = weak::boolean(&parameter(query, "standbyok").into()) == Some(true)
        || query.is_some_and(|query| query.split('&').any(|pair| pair == "standbyok"));

    let is_standby = phase::still_decrypts(phase);
    if phase == Phase::Ready || (is_standby && is_standby_ok) {
        code("activecode").unwrap_or(200)
    } else if is_standby {
        code("standbycode").unwrap_or(503)
    } else {
        503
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

/// Handles `sys/leader`. Every node serves all requests, so clients must not look for an active
/// one.
pub(super) fn leader() -> Reply {
    plain_reply(&json!({
        "ha_enabled": false,
        "is_self": false,
        "leader_address": "",
        "leader_cluster_address": "",
        "performance_standby": false,
    }))
}

/// Handles `sys/mounts`, which lists each mount of the transit and KV APIs.
pub(super) async fn mounts(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    require_known_identity(api, request).await?;

    let routes = api.routes.load();
    let mounts = routes.transit().into_iter().flat_map(|settings| {
        settings
            .mounts
            .iter()
            .chain(&settings.kv_mounts)
            .map(|mount| (format!("{mount}/"), engine(settings, mount)))
    });
    Ok(data_reply(request, &mounts.collect::<Value>()))
}

/// Handles `sys/mounts/MOUNT`, its `tune`, and `sys/internal/ui/mounts/PATH`. Clients learn the
/// version of a KV engine from them.
pub(super) async fn mount(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    require_known_identity(api, request).await?;

    let routes = api.routes.load();
    let (mount, mut engine) = routes
        .transit()
        .and_then(|settings| {
            let mount = settings.described_mount(request.head.path.strip_prefix("/v1/")?)?;
            Some((mount, engine(settings, mount)))
        })
        .ok_or(invalid_request("a reload has removed the mount"))?;
    engine["path"] = format!("{mount}/").into();

    // MariaDB looks for the options outside of `data`.
    let body = data_response(&request.common.info.trace.request, &engine, &[]);
    let mut body: Value = serde_json::from_slice(&body).unwrap_or_default();
    body["options"] = engine["options"].take();
    Ok(plain_reply(&body))
}

/// Describes the engine at `mount`.
fn engine(settings: &TransitSettings, mount: &str) -> Value {
    let is_kv = settings.kv_mounts.iter().any(|kv_mount| kv_mount == mount);
    json!({
        "type": if is_kv { "kv" } else { "transit" },
        "description": "Keswick",
        "accessor": "",
        // Some clients can't parse a mount without these fields.
        "uuid": "",
        "plugin_version": "",
        "running_plugin_version": "",
        "running_sha256": "",
        "config": { "default_lease_ttl": 0, "max_lease_ttl": 0, "force_no_cache": false },
        "options": is_kv.then(|| json!({ "version": "2" })),
        "local": false,
        "seal_wrap": false,
        "external_entropy_access": false,
    })
}

/// Returns `body` without the envelope of other Vault responses.
fn plain_reply(body: &Value) -> Reply {
    Reply::json(body.to_string().into_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_that_decrypts_is_a_standby() {
        for (query, ready, standby) in [
            ("", 200, 503),
            ("standbyok=false&standbycode=x", 200, 503),
            ("standbyok", 200, 200),
            ("standbycode=429", 200, 429),
            (
                "sealedcode=204&standbyok=true&standbycode=429&activecode=202",
                202,
                202,
            ),
        ] {
            let status = |phase| health_status(phase, Some(query));
            assert_eq!(
                [Phase::Ready, Phase::NoQuorum, Phase::DecryptOnly].map(status),
                [ready, standby, standby],
                "{query}"
            );
            assert_eq!(
                [Phase::Removed, Phase::Stale, Phase::Draining, Phase::Sealed].map(status),
                [503; 4],
                "{query}"
            );
        }
    }
}
