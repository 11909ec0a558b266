//! Converts between cluster errors and gRPC statuses. The error kind is encoded in the status
//! details.
//!
//! A [`Refusal`] is that encoded kind together with a text. It shows that the other node has
//! handled the call, whereas the status of a transport failure has no details. An *absence* is the
//! reason why a node is unavailable, such as being sealed.

use bytes::Bytes;
use keswick_wire::message_texts::absence_of_refusal;
use prost::Message as _;
use tonic::{Code, Status};

use super::convert::ConvertError;
use super::dial::link::CallError;
use super::proto::Refusal;
use super::proto::refusal::Kind;
use crate::error::{ClusterError, MembershipError, ProposeError};

fn refusal_status(code: Code, kind: Kind, text: String) -> Status {
    status_with_effect(code, kind, text, /* has_no_effect */ false)
}

fn status_with_effect(code: Code, kind: Kind, text: String, has_no_effect: bool) -> Status {
    let refusal = Refusal {
        kind: kind.into(),
        text: text.clone(),
        has_no_effect,
    };
    Status::with_details(code, text, Bytes::from(refusal.encode_to_vec()))
}

impl From<ConvertError> for Status {
    fn from(error: ConvertError) -> Self {
        refusal_status(Code::InvalidArgument, Kind::Malformed, error.to_string())
    }
}

/// Returns the gRPC status for a Raft snapshot that doesn't match its metadata.
pub(super) fn damaged_snapshot_status(reason: String) -> Status {
    refusal_status(Code::DataLoss, Kind::Damaged, reason)
}

/// Returns the gRPC status for a caller whose claimed node ID doesn't match its certificate.
pub(crate) fn wrong_sender() -> Status {
    let text = "the sender is not the node named in its certificate".to_owned();
    refusal_status(Code::PermissionDenied, Kind::WrongSender, text)
}

/// Returns the gRPC status for a calling node that sends policy changes without proving that it has
/// a root key.
pub(crate) fn no_common_root_key() -> Status {
    let text = "the two nodes have no root key in common, so policies are not accepted; \
                `cluster.root_key` must be the same on all nodes";
    refusal_status(Code::PermissionDenied, Kind::WrongSender, text.to_owned())
}

/// Returns the status for a call that this node can't complete. The caller treats this node as
/// unreachable.
pub(crate) fn unavailable_status(reason: impl std::fmt::Display) -> Status {
    refusal_status(Code::Unavailable, Kind::Stopped, reason.to_string())
}

/// Returns the status with which this node reports `error` to another node.
pub(crate) fn error_status(error: ClusterError) -> Status {
    let (code, kind) = match &error {
        ClusterError::NoLeader | ClusterError::LeaderUnreachable(_) => {
            (Code::Unavailable, Kind::NoLeader)
        }
        ClusterError::NoQuorum | ClusterError::LostQuorum(_) => (Code::Unavailable, Kind::NoQuorum),
        ClusterError::NotLeader => (Code::FailedPrecondition, Kind::NotLeader),
        ClusterError::TimedOut => (Code::DeadlineExceeded, Kind::TimedOut),
        ClusterError::Overloaded => (Code::ResourceExhausted, Kind::Overloaded),
        ClusterError::NotMember => (Code::FailedPrecondition, Kind::NotMember),
        ClusterError::Restoring => (Code::Unavailable, Kind::Restoring),
        ClusterError::DiskFull(_)
        | ClusterError::DiskFullForRevocation(_)
        | ClusterError::DirectoryLost(_) => (Code::ResourceExhausted, Kind::DiskFull),
        ClusterError::Contradicted(_) => (Code::FailedPrecondition, Kind::Contradicted),
        ClusterError::Excluded => (Code::PermissionDenied, Kind::Excluded),
        ClusterError::Duplicated(_) => (Code::FailedPrecondition, Kind::Duplicated),
        ClusterError::Outdated(_) | ClusterError::DiskHung(_) | ClusterError::Local(_) => {
            (Code::Unavailable, Kind::Stopped)
        }
    };

    let text = match error {
        // These errors carry node names, from which the receiver builds its own error.
        ClusterError::DiskFull(names)
        | ClusterError::DiskFullForRevocation(names)
        | ClusterError::DirectoryLost(names)
        | ClusterError::Duplicated(names) => names,
        // The receiver puts its own explanation in front of this text.
        ClusterError::Local(failure) => failure.text_for_peer(),
        error => error.to_string(),
    };

    refusal_status(code, kind, text)
}

impl From<ProposeError> for Status {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::Cluster(error) => error_status(error),
            // Only invalid responses get here, because a rejection is sent as an outcome, not as an
            // error.
            other => refusal_status(Code::Internal, Kind::Malformed, other.to_string()),
        }
    }
}

impl From<MembershipError> for Status {
    fn from(error: MembershipError) -> Self {
        membership_status(error, /* has_no_effect */ true)
    }
}

fn membership_status(error: MembershipError, has_no_effect: bool) -> Status {
    let (code, kind, text) = match error {
        MembershipError::Cluster(error) => return error_status(error),
        MembershipError::Begun(error) => return membership_status(*error, false),
        MembershipError::NoSuchMember(text) => (Code::NotFound, Kind::NoSuchMember, text),
        MembershipError::Conflict(text) => (Code::FailedPrecondition, Kind::Conflict, text),
        MembershipError::Unreachable(text) => (Code::Unavailable, Kind::Unreachable, text),
    };
    status_with_effect(code, kind, text, has_no_effect)
}

/// Decodes the application error in `status`. Returns `None` for transport errors.
fn refusal_of(status: &Status) -> Option<Refusal> {
    if status.details().is_empty() {
        return None;
    }
    Refusal::decode(status.details()).ok()
}

/// Returns the follower's explanation if it rejected this leader because their logs diverge.
/// Returns `None` for other errors.
pub(super) fn divergence_reason(error: &CallError) -> Option<String> {
    let CallError::Failed(status) = error else {
        return None;
    };
    let refusal = refusal_of(status)?;
    (refusal.kind() == Kind::Contradicted).then_some(refusal.text)
}

/// Returns whether the node responded with an error, as opposed to a transport failure.
pub(super) fn is_refusal(error: &CallError) -> bool {
    matches!(error, CallError::Failed(status) if refusal_of(status).is_some())
}

/// Returns whether `error` means that a disaster recovery has excluded this node.
pub(super) fn is_exclusion(error: &CallError) -> bool {
    matches!(error, CallError::Failed(status) if excludes_caller(status))
}

/// Returns whether `status` means that a disaster recovery has excluded the calling node.
pub(crate) fn excludes_caller(status: &Status) -> bool {
    refusal_of(status).is_some_and(|refusal| refusal.kind() == Kind::Excluded)
}

/// Converts a remote or transport error into a `ClusterError`. The called node is assumed to be the
/// leader, so a node that can't be reached yields `LeaderUnreachable`.
pub(super) fn cluster_error(error: &CallError) -> ClusterError {
    let status = match error {
        CallError::Failed(status) => status,
        CallError::TimedOut(_) => return ClusterError::TimedOut,
        CallError::Unreachable(reason) => {
            return ClusterError::LeaderUnreachable(reason.clone());
        }
    };
    // A status without details has only its message, from which the reason is derived.
    let Some(refusal) = refusal_of(status) else {
        return unreachable_error(status.message().to_owned());
    };

    let (kind, text) = (refusal.kind(), refusal.text);
    match kind {
        Kind::NoLeader => ClusterError::NoLeader,
        Kind::NoQuorum => ClusterError::NoQuorum,
        Kind::NotLeader => ClusterError::NotLeader,
        Kind::TimedOut => ClusterError::TimedOut,
        Kind::Overloaded => ClusterError::Overloaded,
        Kind::NotMember => ClusterError::NotMember,
        Kind::Restoring => ClusterError::Restoring,
        Kind::DiskFull => ClusterError::DiskFull(text),
        Kind::Excluded => ClusterError::Excluded,
        Kind::Duplicated => ClusterError::Duplicated(text),
        // Report these as unreachable, because a retry may reach another leader.
        Kind::Contradicted
        | Kind::Stopped
        | Kind::WrongSender
        | Kind::Malformed
        | Kind::Damaged
        | Kind::NoSuchMember
        | Kind::Conflict
        | Kind::Unreachable
        | Kind::Unspecified => unreachable_error(text),
    }
}

/// Returns the error for an unavailable node. Recognizes known causes in the node's `message`, for
/// example that the node is sealed.
fn unreachable_error(message: String) -> ClusterError {
    let reason = absence_of_refusal(message);
    ClusterError::LeaderUnreachable(reason)
}

/// Converts a failed membership call into a `MembershipError`. Falls back to [`cluster_error`] for
/// general errors.
pub(super) fn membership_error(error: &CallError) -> MembershipError {
    let refusal = match error {
        CallError::Failed(status) => refusal_of(status),
        CallError::TimedOut(_) | CallError::Unreachable(_) => None,
    };
    let Some(refusal) = refusal else {
        return cluster_error(error).into();
    };

    let error = match refusal.kind() {
        Kind::NoSuchMember => MembershipError::NoSuchMember(refusal.text),
        Kind::Conflict => MembershipError::Conflict(refusal.text),
        Kind::Unreachable => MembershipError::Unreachable(refusal.text),
        _ => cluster_error(error).into(),
    };
    if refusal.has_no_effect {
        error
    } else {
        error.begun()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_begun(status: Status) -> bool {
        let error = membership_error(&CallError::Failed(status));
        assert_eq!(error.to_string(), "any text");
        matches!(error, MembershipError::Begun(_))
    }

    #[test]
    fn only_the_flag_shows_that_a_membership_change_has_no_effect() {
        let text = || "any text".to_owned();
        for error in [
            MembershipError::Conflict(text()),
            MembershipError::Unreachable(text()),
        ] {
            assert!(!is_begun(error.clone().into()));
            assert!(is_begun(error.begun().into()));
        }

        let without_flag = refusal_status(Code::FailedPrecondition, Kind::Conflict, text());
        assert!(is_begun(without_flag));
    }
}
