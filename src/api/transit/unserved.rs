//! Reports requests of known clients that this API doesn't serve.
//!
//! Some clients take the 404 for a missing key or object, and give their operator no other hint.

use std::time::Instant;

use keswick_access::{ClientProblem, Peer};
use keswick_base::text::printable::truncate;
use keswick_base::text::redaction::redact_name;
use keswick_wire::diagnosis::ClientProblemKind;

use crate::context::Api;
use crate::message::incoming::RequestHead;

/// Maximum length of a path in a report.
const PATH_BYTES_MAX: usize = 256;

/// Returns whether the request names another namespace than the root.
pub(super) fn has_namespace(head: &RequestHead<'_>) -> bool {
    let namespace = head.headers.text("x-vault-namespace").unwrap_or_default();
    !matches!(namespace.trim_matches('/'), "" | "root")
}

/// Records the request for a diagnosis, and logs it unless it is a repetition.
pub(super) fn report(api: &Api, head: &RequestHead<'_>, peer: &Peer) {
    let identity = peer.identity.as_ref().ok();
    let Some(identity) = identity.filter(|client| api.authorizer.is_known_identity(client)) else {
        return;
    };

    let cause = match head.path.split('/').nth(2) {
        _ if has_namespace(head) => "namespaces are not supported",
        // Working clients probe for optional features there, and some of these paths contain
        // tokens.
        Some("sys" | "auth") => return,
        _ if head.path.contains("/export/") => "secret keys cannot be exported",
        _ => "its mount is not in 'transit.mount', or its operation is not supported",
    };
    let path = redact_name(truncate(head.path, PATH_BYTES_MAX));
    let message = format!("the Vault request for '{path}' got 404: {cause}");

    let problem = ClientProblem {
        kind: ClientProblemKind::UnservedRequest,
        identity,
        has_rights: true,
        ip: peer.ip,
        topic: &path,
        key: None,
        version: None,
        message: &message,
    };
    if api.client_problems().record(&problem, Instant::now()) {
        tracing::warn!(req.identity = %identity, "{message}");
    }
}
