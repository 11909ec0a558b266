//! The type configuration of openraft, and short aliases for the types that depend on it.

use keswick_state_machine::{LoggedCommand, Reply};
use openraft::type_config::alias::{EntryOf, SnapshotOf};

use crate::raft_runtime::RaftRuntime;
use crate::raft_snapshot_file::RaftSnapshotFile;
use crate::types::{Member, NodeId};

openraft::declare_raft_types!(
    /// Type configuration of openraft.
    pub TypeConfig:
        D = LoggedCommand,
        R = Reply,
        NodeId = NodeId,
        Node = Member,
        AsyncRuntime = RaftRuntime,
);

/// An entry of the log.
pub type Entry = EntryOf<TypeConfig>;

/// A Raft snapshot with its metadata.
pub type Snapshot = SnapshotOf<TypeConfig, RaftSnapshotFile>;

/// Returns the proposals in `entry`. A command of a newer release counts as empty.
pub fn proposals_of(entry: &Entry) -> &[keswick_state_machine::Proposal] {
    match &entry.payload {
        openraft::EntryPayload::Normal(LoggedCommand::Known(command)) => &command.proposals,
        _ => &[],
    }
}
