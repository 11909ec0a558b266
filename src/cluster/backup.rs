//! Provides the data for a backup job: the scheduled snapshot files of all members, and the
//! *unsaved names*. Those are the names of the admins, essential keys and nodes, which snapshot
//! files leave out.
//!
//! An *essential key* is one that an operator has marked, so that nodes encrypt with it even
//! without a quorum.

use bytes::Bytes;
use keswick_raft::SnapshotReadError;
use keswick_state_machine::State;
use keswick_wire::backup::{BackupListing, UnsavedNames};

use crate::admin::ClusterAdmin;

impl ClusterAdmin {
    /// Lists the snapshot files of all members. Without a quorum, the listing reports that problem
    /// and omits the unsaved names.
    ///
    /// `newer_than` doesn't filter the listing. It asks the members to write a new file soon,
    /// unless they have one from after this Unix time.
    pub async fn backup_listing(&self, newer_than: Option<i64>) -> BackupListing {
        let raft = self.raft();
        let (confirmed, members) = tokio::join!(
            raft.state_with_quorum(),
            raft.list_snapshot_files(newer_than)
        );
        let (state, problem) = match confirmed {
            Ok(confirmed) => (confirmed.state, None),
            Err(error) => (raft.local().state(), Some(error.to_string())),
        };

        BackupListing {
            cluster_id: state
                .cluster_id()
                .map(|id| id.to_string())
                .unwrap_or_default(),
            is_unused: problem.is_none() && state.is_unused(),
            keys_elsewhere: state.keys_elsewhere(),
            names: problem.is_none().then(|| self.unsaved_names(&state)),
            problem: problem.unwrap_or_default(),
            members,
        }
    }

    /// Reads the chunk at `offset` of the file `name` of `member`. It is empty at the end of the
    /// file.
    ///
    /// # Errors
    ///
    /// [`SnapshotReadError`] if the member doesn't list the file, or fails.
    pub async fn read_backup_chunk(
        &self,
        member: &str,
        name: &str,
        offset: u64,
    ) -> Result<Bytes, SnapshotReadError> {
        self.raft()
            .read_snapshot_file(member, name.to_owned(), offset)
            .await
    }

    /// Returns the admins, essential keys and node IDs, which snapshot files leave out.
    fn unsaved_names(&self, state: &State) -> UnsavedNames {
        let mut admins = state
            .admins()
            .map(|(_, admin)| admin.name.clone())
            .collect::<Vec<_>>();
        admins.sort_unstable();

        // Leave out the keys whose mark an operator has ended: they are no longer essential.
        let essential_keys = state
            .essential_keys()
            .filter(|(_, mark)| mark.ended_by.is_none())
            .map(|(name, _)| name.to_owned())
            .collect();

        let view = self.raft().local().view();
        UnsavedNames {
            admins,
            essential_keys,
            node_ids: view
                .members
                .iter()
                .map(|member| format!("{:016x}", member.id))
                .collect(),
        }
    }
}
