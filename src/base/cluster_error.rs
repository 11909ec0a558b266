//! Errors returned by cluster operations. They mean that the cluster is unavailable or can't be
//! trusted, never that a record doesn't exist.

use std::error::Error;
use std::fmt;
use std::sync::Arc;

use crate::absence::Absence;

/// End of the message of [`ClusterError::DiskHung`], which other nodes receive only as text.
pub const DISK_IS_HUNG: &str = "rejects changes, because its disk is not responding";

/// How many voters respond to this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RespondingVoterCount {
    /// Number of voters that respond, including this node.
    pub answering: usize,
    /// Names of the voters that don't respond.
    pub missing: Vec<String>,
}

impl fmt::Display for RespondingVoterCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { answering, missing } = self;
        let voters = answering + missing.len();
        let missing = missing.join(", ");
        let verb = if *answering == 1 { "answers" } else { "answer" };
        write!(
            f,
            "{answering} of {voters} members {verb} (missing: {missing})"
        )
    }
}

/// The cluster can't respond to a request, or its response can't be trusted.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ClusterError {
    /// This node knows of no leader.
    #[error("the cluster has no leader at the moment")]
    NoLeader,
    /// The leader cannot reach a quorum.
    #[error("cannot reach a quorum of the cluster")]
    NoQuorum,
    /// This node has been unable to reach a majority of the voters for longer than an election
    /// takes.
    #[error("no quorum: {0}")]
    LostQuorum(RespondingVoterCount),
    /// This node is not, or no longer, the leader. The request should be sent to the current
    /// leader.
    #[error("this node is not the leader")]
    NotLeader,
    /// The leader can't be reached.
    #[error("the leader cannot be reached: {0}")]
    LeaderUnreachable(Absence),
    /// The request timed out. It may have taken effect, or may still do so.
    #[error("request to the cluster timed out")]
    TimedOut,
    /// Too many requests are queued.
    #[error("cluster is overloaded")]
    Overloaded,
    /// This node is not yet, or no longer, a member of a cluster.
    #[error("this node is not a member of the cluster")]
    NotMember,
    /// A snapshot file is being restored, so the state is incomplete.
    #[error("a snapshot is being restored")]
    Restoring,
    /// The disk of the named node has no space for changes.
    #[error("the disk of node '{0}' is nearly full")]
    DiskFull(String),
    /// The disks of the named nodes have no space even for a change that takes access away.
    #[error(
        "the disk of node '{0}' is nearly full, and has no space for a revocation. To lock out a \
         client now, give it a policy without rules in the configuration of each node, and run \
         'kes reload'; see 'A full disk' in repair/recovery.md"
    )]
    DiskFullForRevocation(String),
    /// A write to the disk of the named node hangs.
    #[error("node '{0}' {DISK_IS_HUNG}")]
    DiskHung(String),
    /// The data directory of the named node has been deleted or moved while the node runs.
    #[error(
        "the data directory of node '{0}' is missing; do not restart the node, and save a snapshot \
         now"
    )]
    DirectoryLost(String),
    /// This node's log conflicts with the leader's, because one of the two runs on an old copy of
    /// its data directory.
    #[error("{0}")]
    Contradicted(String),
    /// The cluster has committed an entry that this node's release doesn't understand.
    #[error("this node must be updated to {0}")]
    Outdated(String),
    /// A disaster recovery rebuilt the cluster without this node and excluded it permanently.
    #[error(
        "the cluster was recovered without this node, which must no longer serve keys; keep its \
         data directory until it is certain that no data is missing"
    )]
    Excluded,
    /// A second cluster has the same ID, because disaster recovery was also run on the named nodes.
    #[error(
        "there are two clusters with the same id: {0} also continued alone after a failure. No \
         keys can be created until one of the clusters is stopped. To keep the keys of both, see \
         'Two clusters after a recovery' in repair/recovery.md"
    )]
    Duplicated(String),
    /// The request has failed on this node, and is not retried here.
    #[error(transparent)]
    Local(LocalFailure),
}

impl ClusterError {
    /// The error for a request that arrives or is still waiting while this node shuts down.
    pub const SHUTTING_DOWN: Self = Self::Local(LocalFailure::ShuttingDown);

    /// Returns the error for a call to a Raft instance that has ended.
    pub fn raft_stopped(cause: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::Local(LocalFailure::RaftStopped(cause.into().into()))
    }

    /// Returns the error for a task that has panicked or was cancelled.
    pub fn task_failed(cause: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::Local(LocalFailure::Task(cause.into().into()))
    }

    /// Returns the error for a proposal that was rejected or got an invalid response.
    pub fn proposal_failed(cause: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::Local(LocalFailure::Proposal(cause.into().into()))
    }
}

/// An underlying error. It is shared, because all requests of a batch get the same error.
type Cause = Arc<dyn Error + Send + Sync>;

/// Reason why a request has failed on this node. Other nodes can't tell the variants apart.
#[derive(Clone, Debug, thiserror::Error)]
pub enum LocalFailure {
    /// The Raft instance has ended.
    #[error("Raft has stopped on this node: {0}")]
    RaftStopped(Cause),
    /// The node is shutting down.
    #[error("the node is shutting down")]
    ShuttingDown,
    /// Leadership was offered to a node that must not lead.
    #[error("this node cannot lead: it does not serve")]
    CannotLead,
    /// The change needs this feature level, which this node has not applied.
    #[error("the change needs feature level {0}, which the cluster has not reached yet")]
    LevelTooLow(u32),
    /// The task that handled the request has panicked or was cancelled.
    #[error("a task of this node failed: {0}")]
    Task(Cause),
    /// The database has failed or is closed.
    #[error("the storage of this node is unavailable: {0}")]
    Storage(Cause),
    /// A proposal that should always succeed was rejected or got an invalid response.
    #[error("the proposed change failed: {0}")]
    Proposal(Cause),
    /// The random number generator has failed to provide a request ID.
    #[error("failed to generate a request ID: {0}")]
    RequestId(Cause),
}

impl LocalFailure {
    /// Returns the text for another node, which puts its own explanation in front.
    pub fn text_for_peer(&self) -> String {
        match self {
            Self::ShuttingDown | Self::CannotLead | Self::LevelTooLow(_) => self.to_string(),
            Self::RaftStopped(cause)
            | Self::Task(cause)
            | Self::Storage(cause)
            | Self::Proposal(cause)
            | Self::RequestId(cause) => cause.to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_names_its_situation_and_peers_get_only_the_cause() {
        let cause = || Arc::new(std::io::Error::other("why"));
        for (failure, text) in [
            (
                LocalFailure::RaftStopped(cause()),
                "Raft has stopped on this node: why",
            ),
            (
                LocalFailure::Task(cause()),
                "a task of this node failed: why",
            ),
            (
                LocalFailure::Storage(cause()),
                "the storage of this node is unavailable: why",
            ),
            (
                LocalFailure::Proposal(cause()),
                "the proposed change failed: why",
            ),
            (
                LocalFailure::RequestId(cause()),
                "failed to generate a request ID: why",
            ),
        ] {
            assert_eq!(failure.text_for_peer(), "why");
            assert_eq!(ClusterError::Local(failure).to_string(), text);
        }
    }

    #[test]
    fn a_failure_without_a_cause_has_one_text() {
        for (failure, text) in [
            (LocalFailure::ShuttingDown, "the node is shutting down"),
            (
                LocalFailure::CannotLead,
                "this node cannot lead: it does not serve",
            ),
        ] {
            assert_eq!(failure.text_for_peer(), text);
            assert_eq!(ClusterError::Local(failure).to_string(), text);
        }
    }
}
