//! Rejects and reports the requests that this API doesn't serve.
//!
//! Such a request usually gets a 404. Some clients take that for a missing key or object, and give
//! their operator no other hint, so the server logs the real cause. A client of the KV API would
//! even replace its supposedly missing key, so a request that may come from one gets a 400 instead.

use keswick_access::Peer;
use keswick_base::text::printable::truncate;
use keswick_base::text::redaction::redact_name;
use keswick_wire::diagnosis::ClientProblemKind;
use keswick_wire::routes::KEY_PREFIX;

use super::error::{error_reply, no_route};
use super::kv::route::{is_kv_segment, split_mount};
use super::login::vault_token;
use super::path::{PathFault, VaultPath, has_dot_segment};
use super::route::TransitOperation;
use crate::context::Api;
use crate::message::error::ApiError;
use crate::message::error_reply::redirect;
use crate::message::incoming::RequestHead;
use crate::message::path::clean;
use crate::message::reply::Reply;
use crate::request::key_problems::report_unrouted;
use crate::route::{self, RouteMatch};

/// Maximum length of a path in a report.
const PATH_BYTES_MAX: usize = 256;

/// Returns whether the request names another namespace than the root.
pub(super) fn has_namespace(head: &RequestHead<'_>) -> bool {
    let namespace = head.headers.text("x-vault-namespace").unwrap_or_default();
    !matches!(namespace.trim_matches('/'), "" | "root")
}

/// Returns whether the request has a header that only the clients of Vault send.
fn has_vault_header(head: &RequestHead<'_>) -> bool {
    let has = |header| head.headers.last(header).is_some();
    has("x-vault-request") || has("x-vault-token")
}

/// Returns whether the request has a header or a token of a Vault client.
fn has_token(head: &RequestHead<'_>) -> bool {
    has_vault_header(head) || vault_token(head.headers).is_some()
}

/// Returns whether the KES API would respond to the `encoded` path with 404.
fn has_no_kes_route(api: &Api, encoded: &str) -> bool {
    matches!(
        route::find(encoded, api.is_clustered()),
        RouteMatch::NotFound
    )
}

/// Returns whether a request outside of all mounts must be rejected here instead of by the KES API,
/// whose responses could mislead a Vault client:
///
/// * Its 404 has the text "not found", which a client takes for a missing key or secret.
/// * It redirects a path that is not clean with status 301. A client follows that redirect with a
///   GET, which turns a write into a read.
pub(super) fn needs_vault_response(
    api: &Api,
    head: &RequestHead<'_>,
    path: &VaultPath<'_>,
) -> bool {
    let is_outside_kes_api =
        || path.decoded.starts_with("/v1/") && has_no_kes_route(api, head.path);
    let would_be_redirected = || {
        path.fault == Some(PathFault::NotClean)
            && (has_dot_segment(head.path) || redirect_target(api, head, path).is_some())
    };

    path.decoded.starts_with("/v1/auth/")
        || (has_vault_header(head) && is_outside_kes_api())
        || is_for_kv(api, head, &path.decoded)
        || (would_be_redirected() && has_token(head))
}

/// Returns the cleaned form of a path that is not clean, such as that of a client whose mount
/// setting ends with a slash. Returns `None` for other paths, and if the result belongs to another
/// API.
fn redirect_target(api: &Api, head: &RequestHead<'_>, path: &VaultPath<'_>) -> Option<String> {
    if path.fault != Some(PathFault::NotClean) {
        return None;
    }

    let cleaned = clean(head.path).into_owned();
    let decoded = VaultPath::parse(&cleaned).decoded;
    let is_for_vault = decoded.starts_with("/v1/")
        && !decoded.starts_with(KEY_PREFIX)
        && has_no_kes_route(api, &cleaned);
    is_for_vault.then_some(cleaned)
}

/// Returns whether an unserved request for the decoded `path` may come from a KV client, even if
/// this node has no such KV mount.
fn is_for_kv(api: &Api, head: &RequestHead<'_>, path: &str) -> bool {
    let subpath = path.strip_prefix("/v1/").unwrap_or_default();
    if split_mount(api.routes.load().kv_mounts(), subpath).is_some() {
        return true;
    }

    if !has_token(head) {
        return false;
    }

    // A request for the description of a mount counts too. After a 404 for it, the client would
    // assume KV version 1, whose paths have no segment such as `data` to recognize them by.
    let asks_for_mount = head.method == "GET"
        && (path.contains("/sys/mounts") || path.contains("/sys/internal/ui/mounts/"));
    let looks_like_kv = asks_for_mount || path.split('/').any(is_kv_segment);
    looks_like_kv && has_no_kes_route(api, head.path)
}

/// Redirects an unserved request, or reports it and returns its error.
pub(super) fn reject(
    api: &Api,
    head: &RequestHead<'_>,
    path: &VaultPath<'_>,
    peer: &Peer,
) -> Reply {
    if let Some(mut location) = redirect_target(api, head, path) {
        location.extend(head.query.into_iter().flat_map(|query| ["?", query]));
        // Unlike 301, status 307 keeps the method and the body. Without a method, `redirect` adds
        // no HTML page.
        return Reply {
            status: 307,
            ..redirect("", location)
        };
    }

    let is_for_kv = is_for_kv(api, head, &path.decoded);
    let cause = if path.fault.is_some() {
        "its path is malformed, or has a '.' or '..' segment"
    } else if has_namespace(head) {
        "namespaces are not supported"
    } else if api.routes.load().transit().is_none() {
        "'transit.enabled' is off on this node"
    } else if is_for_kv {
        "its mount is not in 'transit.kv_mount' of this node, or it is not a supported request \
         of KV version 2"
    } else if path.decoded.contains("/export/") {
        "secret keys cannot be exported"
    } else {
        "its mount is not in 'transit.mount', or its operation is not supported"
    };

    // The 400 omits the path, which could contain words that a KV client takes for a missing
    // secret.
    let reply = if is_for_kv || path.fault.is_some() {
        let error = ApiError::Unusable(format!("the request is not served: {cause}").into());
        error_reply(TransitOperation::Unsupported, &error)
    } else {
        no_route(head.path)
    };

    // Don't report paths below `sys/` and `auth/`: working clients probe them for optional
    // features, and some of them contain tokens.
    let mut segments = path.decoded.split('/').skip(2);
    let first = segments.find(|segment| !matches!(*segment, "" | "." | ".."));
    let is_probe = matches!(first, Some("sys" | "auth"));
    if !is_probe || has_namespace(head) {
        let path = redact_name(truncate(head.path, PATH_BYTES_MAX));
        let message = format!(
            "the Vault request for '{path}' got {}: {cause}",
            reply.status
        );
        report_unrouted(api, peer, ClientProblemKind::UnservedRequest, &message);
    }
    reply
}
