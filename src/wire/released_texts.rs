//! Recognizes facts in the wording of Keswick's own messages and paths. No other code may depend on
//! that wording.
//!
//! Servers that are already released report some facts only as text, such as why a member is
//! unreachable. Clients and other nodes search for the texts in this module, so they must not
//! change. Even current servers send error bodies, and refusals between nodes, as plain text.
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

/// Part of the error message (409) when a policy can't be deleted because it is still assigned.
pub const POLICY_IN_USE: &str = "is in use by";

/// Part of an error message about a change that may have taken effect. An explanation follows.
pub const UNKNOWN_RESULT: &str = "; the result is unknown: ";

/// Message with which a node refuses the calls of other nodes while it is sealed, that is, while it
/// waits for the key shares of its root key.
pub const NODE_IS_SEALED: &str = "the node is sealed";

/// End of the reason why a member counts as unreachable although a node responds at its address.
pub const OTHER_DATA_DIRECTORY: &str = "has another data directory than this member";

/// Start of the text about a slow or failed lookup. The host name follows.
pub const NAME_LOOKUP: &str = "the lookup of the name";

/// Value of `problem` in the status of a node that has lost its data directory. Such a node reports
/// the phase `disk full`, because older clients know that phase.
pub const DIRECTORY_LOST: &str = "the data directory was deleted or moved; do not restart this \
                                  node, and see 'A deleted data directory' in repair/recovery.md";

/// Error message (503) of a node that doesn't know the cluster's policies.
pub const POLICIES_UNAVAILABLE: &str = "cluster policies are temporarily unavailable on this node";

/// End of the message with which an audit search reports that the period begins before the oldest
/// file.
pub const DELETED_FILES: &str = "older files were deleted or moved; '--since' limits the period";

/// Returns why a member doesn't respond, given the fields `cause` and `error` of its report.
/// Released servers leave `cause` empty.
pub(crate) fn absence_cause(cause: &str, error: &str) -> AbsenceCause {
    if !cause.is_empty() {
        return AbsenceCause::named(cause);
    }

    // Each phrase has a space, so that no host name contains it.
    let phrases = [
        (DISK_IS_HUNG, AbsenceCause::HungDisk),
        ("the clock of", AbsenceCause::Clock),
        ("clocks of both", AbsenceCause::Clock),
        (NODE_IS_SEALED, AbsenceCause::Sealed),
        (OTHER_DATA_DIRECTORY, AbsenceCause::OtherDataDirectory),
        ("connection refused", AbsenceCause::Stopped),
        (NAME_LOOKUP, AbsenceCause::Lookup),
    ];
    let error = error.to_ascii_lowercase();
    phrases
        .into_iter()
        .find(|(phrase, _)| error.contains(phrase))
        .map_or(AbsenceCause::Other, |(_, cause)| cause)
}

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

/// Returns whether no key share has been entered for any root key of a sealed node.
///
/// `split_keys` is the number of root keys that were split into shares. `details` is the node's
/// text for the phase `sealed`. It has a phrase like "root key ID has 0 of 3 key shares" for each
/// key that still lacks shares, and none for a key that has enough.
pub(crate) fn has_no_key_shares(details: &str, split_keys: usize) -> bool {
    let incomplete_keys = details.matches(" has ").count();
    let keys_without_shares = details.matches(" has 0 of ").count();

    let lists_every_key = keys_without_shares >= split_keys;
    let lists_no_entered_share = keys_without_shares >= incomplete_keys;
    lists_every_key && lists_no_entered_share
}

/// Returns whether the `problem` in a node's status is the loss of its data directory.
pub(crate) fn is_directory_lost(problem: &str) -> bool {
    problem == DIRECTORY_LOST
}

/// Returns whether `gap` says that the searched period begins before the oldest audit file. A gap
/// is a message that explains why the result of an audit search may be incomplete.
pub(crate) fn is_retention_gap(gap: &str) -> bool {
    gap.ends_with(DELETED_FILES)
}

/// Returns whether a member's copy of keys at `path` is inside its data directory.
pub(crate) fn is_in_data_directory(path: &str) -> bool {
    path.contains("/before-recovery") || path.contains("/quarantine")
}
