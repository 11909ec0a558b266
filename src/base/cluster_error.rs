//! Errors returned by cluster operations. They mean that the cluster is unavailable or can't be trusted, never that a
//! record doesn't exist.

use std::fmt;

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
    /// This node has been unable to reach a majority of the voters for longer than an election takes.
    #[error("no quorum: {0}")]
    LostQuorum(RespondingVoterCount),
    /// This node is not, or no longer, the leader. The request should be sent to the current leader.
    #[error("this node is not the leader")]
    NotLeader,
    /// The leader can't be reached.
    #[error("the leader cannot be reached: {0}")]
    LeaderUnreachable(String),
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
    /// The leader's disk has no space for changes.
    #[error("the disk of node '{0}' is nearly full")]
    DiskFull(String),
    /// The data directory of the named node has been deleted or moved while the node runs.
    #[error(
        "the data directory of node '{0}' is missing; do not restart the node, and save a snapshot now"
    )]
    DirectoryLost(String),
    /// This node's log conflicts with the leader's, because one of the two runs on an old copy of its data directory.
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
        "there are two clusters with the same id: {0} also continued alone after a failure. No keys can be created \
         until one of the clusters is stopped. To keep the keys of both, see 'Two clusters after a recovery' in \
         repair/recovery.md"
    )]
    Duplicated(String),
    /// This node is stopping, or its disk failed.
    #[error("Raft has stopped on this node: {0}")]
    Stopped(String),
}
