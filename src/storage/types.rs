//! The types that identify nodes, members and log entries, mostly as short aliases for openraft's.

use openraft::Membership;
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

/// A term, and the node that leads or campaigns in it.
pub type LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, NodeId>;

/// ID of a log entry: its leader and its index.
pub type LogId = openraft::LogId<LeaderId>;

/// A node's vote: the term and the candidate.
pub type Vote = openraft::Vote<LeaderId>;

/// The membership, with the ID of the entry that set it.
pub type StoredMembership = openraft::StoredMembership<LeaderId, Membership<NodeId, Member>>;

/// Metadata of a Raft snapshot: its last entry and the membership at that entry.
pub type SnapshotMeta = openraft::SnapshotMeta<LeaderId, Membership<NodeId, Member>>;

/// The lowest log ID, which also stands for a missing entry in messages.
pub const LOWEST_LOG_ID: LogId = new_log_id(0, 0, 0);

/// Returns the ID of the entry at `index` that the leader `node_id` has written in `term`.
pub const fn new_log_id(term: u64, node_id: NodeId, index: u64) -> LogId {
    let leader_id = LeaderId { term, node_id };
    LogId { leader_id, index }
}

/// Returns the index after `log_id`, or 0 for `None`.
pub fn next_index(log_id: Option<LogId>) -> u64 {
    log_id.map_or(0, |log_id| log_id.index.saturating_add(1))
}
