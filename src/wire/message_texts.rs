//! Recognizes facts in the wording of Keswick's own messages and paths. No other code may depend on
//! that wording.
//!
//! Error bodies, and refusals between nodes, are plain text. Clients and other nodes search them
//! for the texts in this module, which therefore must not change.
//!
//! Don't add to this module: report a new fact in a field of its own.

use keswick_base::absence::{Absence, AbsenceCause};
use keswick_base::cluster_error::DISK_IS_HUNG;

/// Start of the reason for a handshake that a client has aborted. The name of the TLS alert
/// follows.
pub const TLS_ALERT_PREFIX: &str = "remote error: tls: ";

/// Start of the report about a request to Vault's key-value (KV) API that keeps failing until the
/// operator acts, for example because a storage limit was reached.
pub const KV_FAILURE_PREFIX: &str = "a KV request has failed: ";

/// Start of the error (507) and of the status of a cluster whose members have no memory for more.
pub const CLUSTER_FULL: &str = "the cluster is full";

/// Part of the error message (409) when a policy can't be deleted because it is still assigned.
pub const POLICY_IN_USE: &str = "is in use by";

/// Part of an error message about a change that may have taken effect. An explanation follows.
pub const UNKNOWN_RESULT: &str = "; the result is unknown: ";

/// Message with which a node refuses the calls of other nodes while it is sealed, that is, while it
/// waits for the key shares of its root key.
pub const NODE_IS_SEALED: &str = "the node is sealed";

/// Error message (503) of a node that doesn't know the cluster's policies.
pub const POLICIES_UNAVAILABLE: &str = "cluster policies are temporarily unavailable on this node";

/// Returns why another node is unavailable, given the `message` with which it has refused a call.
pub fn absence_of_refusal(message: String) -> Absence {
    let cause = match &*message {
        NODE_IS_SEALED => AbsenceCause::Sealed,
        _ if message.ends_with(DISK_IS_HUNG) => AbsenceCause::HungDisk,
        _ => AbsenceCause::Other,
    };
    cause.with_text(message)
}

/// Returns an error `message` without its remark that the result is unknown, or `None` if it has no
/// such remark.
pub fn strip_unknown_result(message: &str) -> Option<&str> {
    Some(message.split_once(UNKNOWN_RESULT)?.0)
}

/// Returns whether an error `message` says that a policy is still assigned.
pub fn is_policy_in_use(message: &str) -> bool {
    message.contains(POLICY_IN_USE)
}

/// Returns whether an error `message` says that the node doesn't know the cluster's policies.
pub fn lacks_policies(message: &str) -> bool {
    message.contains(POLICIES_UNAVAILABLE)
}

/// Returns whether the `message` of a client's problem is about a KV request that keeps failing.
pub fn is_kv_failure(message: &str) -> bool {
    message.starts_with(KV_FAILURE_PREFIX)
}

/// Returns whether the `message` of a failed handshake is a client's TLS alert about a certificate.
pub fn is_certificate_alert(message: &str) -> bool {
    message.strip_prefix(TLS_ALERT_PREFIX).is_some_and(|alert| {
        alert.contains("Certificate") || matches!(alert, "UnknownCA" | "DecryptError")
    })
}
