//! The type configuration of openraft, and short aliases for the types that depend on it.

use keswick_state_machine::{LoggedCommand, Reply};
use serde::{Deserialize, Serialize};

use crate::raft_runtime::RaftRuntime;
use crate::raft_snapshot_file::RaftSnapshotFile;
use crate::types::{Member, NodeId};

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

/// An entry of the log.
pub type Entry = openraft::Entry<TypeConfig>;

/// A Raft snapshot with its metadata.
pub type Snapshot = openraft::Snapshot<TypeConfig>;

/// Returns the proposals in `entry`. A command of a newer release counts as empty.
pub fn proposals_of(entry: &Entry) -> &[keswick_state_machine::Proposal] {
    match &entry.payload {
        openraft::EntryPayload::Normal(LoggedCommand::Known(command)) => &command.proposals,
        _ => &[],
    }
}
