//! Errors of proposals, of membership changes, and of reading the snapshot files of members.

use keswick_base::absence::AbsenceCause;
pub use keswick_base::cluster_error::{ClusterError, RespondingVoterCount};
use keswick_state_machine::codec::CodecError;
use keswick_state_machine::{Outcome, Rejection};

/// Reason why a proposal failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ProposeError {
    /// A cluster error occurred, so the proposal's outcome is unknown.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The cluster rejected the proposal, and nothing changed.
    #[error("{0}")]
    Rejected(Rejection),
    /// Another node sent an invalid response.
    #[error("invalid response from another node: {0}")]
    InvalidResponse(String),
}

impl ProposeError {
    /// Returns the error for an outcome that doesn't match the proposed operation.
    pub fn unexpected(outcome: &Outcome) -> Self {
        Self::InvalidResponse(format!("unexpected outcome {outcome:?}"))
    }
}

impl From<CodecError> for ProposeError {
    fn from(error: CodecError) -> Self {
        Self::InvalidResponse(error.to_string())
    }
}

/// Returns whether `error` proves that the leader has not written the change to its log.
pub(crate) fn is_refusal(error: &ClusterError) -> bool {
    match error {
        ClusterError::Overloaded | ClusterError::Duplicated(_) => true,
        ClusterError::LeaderUnreachable(absence) => absence.cause == AbsenceCause::Stopped,
        _ => false,
    }
}

/// Why a member doesn't deliver a scheduled snapshot file.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SnapshotReadError {
    /// The member is unknown, doesn't list the file, or has removed it since.
    #[error("the member lists no such snapshot")]
    NotListed,
    /// The member, or its directory or bucket, has failed.
    #[error("failed to read the snapshot: {0}")]
    Failed(String),
}

/// Reason why a membership change failed. The messages are written for the operator.
#[derive(Clone, Debug, thiserror::Error)]
pub enum MembershipError {
    /// The cluster is unavailable.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// There is no such member.
    #[error("{0}")]
    NoSuchMember(String),
    /// The current membership, or the state of the affected node, doesn't allow the change.
    #[error("{0}")]
    Conflict(String),
    /// The affected node, or a majority of the voters, doesn't respond.
    #[error("{0}")]
    Unreachable(String),
    /// A conflict or an unreachable node has stopped a change that may have taken effect. Without
    /// this wrapper, those two errors mean that nothing has changed.
    #[error(transparent)]
    Begun(Box<Self>),
}

impl MembershipError {
    /// Marks a conflict or an unreachable node as [`Self::Begun`]. Other errors stay as they are.
    #[must_use]
    pub fn begun(self) -> Self {
        match self {
            Self::Conflict(_) | Self::Unreachable(_) => Self::Begun(Box::new(self)),
            other => other,
        }
    }
}
