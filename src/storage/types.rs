//! The types that identify nodes, members and log entries, mostly as short aliases for openraft's.

use serde::{Deserialize, Serialize};

/// ID of a node. Generated at the first use of its data directory (`storage::dir`), never 0, and
/// never reused.
pub type NodeId = u64;

/// Name and addresses of a member. Part of the replicated membership.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Member {
    /// Configured name of the member.
    pub name: String,
    /// Address for connections from other members, as `host:port`.
    pub cluster_address: String,
    /// Address for clients, as a URL or `host:port`.
    pub api_address: String,
}

/// ID of a log entry: its leader and its index.
pub type LogId = openraft::LogId<NodeId>;

/// A node's vote: the term and the candidate.
pub type Vote = openraft::Vote<NodeId>;

/// The membership, with the ID of the entry that set it.
pub type StoredMembership = openraft::StoredMembership<NodeId, Member>;

/// Metadata of a Raft snapshot: its last entry and the membership at that entry.
pub type SnapshotMeta = openraft::SnapshotMeta<NodeId, Member>;

/// A storage error, which stops Raft.
pub type StorageError = openraft::StorageError<NodeId>;

/// Returns the index after `log_id`, or 0 for `None`.
pub fn next_index(log_id: Option<LogId>) -> u64 {
    log_id.map_or(0, |log_id| log_id.index.saturating_add(1))
}
