//! The type configuration of openraft, and short aliases for its types.

use keswick_state_machine::{LoggedCommand, Reply};
use serde::{Deserialize, Serialize};

use crate::raft_runtime::RaftRuntime;
use crate::raft_snapshot::file::RaftSnapshotFile;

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

openraft::declare_raft_types!(
    /// Type configuration of openraft.
    #[derive(Serialize, Deserialize)]
    pub TypeConfig:
        D = LoggedCommand,
        R = Reply,
        NodeId = NodeId,
        Node = Member,
        Entry = openraft::Entry<TypeConfig>,
        SnapshotData = RaftSnapshotFile,
        AsyncRuntime = RaftRuntime,
);

/// ID of a log entry: its leader and its index.
pub type LogId = openraft::LogId<NodeId>;

/// A node's vote: the term and the candidate.
pub type Vote = openraft::Vote<NodeId>;

/// An entry of the log.
pub type Entry = openraft::Entry<TypeConfig>;

/// The membership, with the ID of the entry that set it.
pub type StoredMembership = openraft::StoredMembership<NodeId, Member>;

/// Metadata of a Raft snapshot: its last entry and the membership at that entry.
pub type SnapshotMeta = openraft::SnapshotMeta<NodeId, Member>;

/// A Raft snapshot with its metadata.
pub type Snapshot = openraft::Snapshot<TypeConfig>;

/// A storage error, which stops Raft.
pub type StorageError = openraft::StorageError<NodeId>;

/// Returns the proposals in `entry`. A command of a newer release counts as empty.
pub fn proposals_of(entry: &Entry) -> &[keswick_state_machine::Proposal] {
    match &entry.payload {
        openraft::EntryPayload::Normal(LoggedCommand::Known(command)) => &command.proposals,
        _ => &[],
    }
}
