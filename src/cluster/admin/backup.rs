//! Provides the data for a backup job: the scheduled snapshot files of all members, and the
//! *unsaved names*. Those are the names of the admins,
//! [essential keys](keswick_state_machine::EssentialMark) and nodes, which snapshot files leave
//! out.

use std::collections::BTreeMap;

use bytes::Bytes;
use keswick_base::clock::Timestamp;
use keswick_raft::SnapshotReadError;
use keswick_state_machine::State;
use keswick_wire::backup::{BackupListing, UnsavedNames};
use keswick_wire::backup_job::{BackupJobStatus, BackupJobTimes};
use sha2::{Digest as _, Sha256};

use crate::admin::ClusterAdmin;
use crate::snapshot::schedule::job_silence_max;

/// Returns the digest that a backup folder records for the `value` of a setting.
pub fn setting_digest(value: &str) -> String {
    let hash = Sha256::digest(value);
    format!(
        "{:016x}",
        u64::from_be_bytes(std::array::from_fn(|index| hash[index]))
    )
}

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
            settings: BTreeMap::new(),
            members,
        }
    }

    /// Records the run of a job that has received `listing`. `holds` is the digest of its newest
    /// copy, or `None` if it reports none. An admin's run starts no expectation of further runs.
    pub fn record_backup_job(&self, listing: &BackupListing, holds: Option<&str>, is_admin: bool) {
        let lags = listing.members.iter().filter_map(|member| {
            let confirmation = member.confirmation.as_ref()?;
            let is_held = member.digest_of(&confirmation.file)? == holds?;
            (is_held && confirmation.lag <= confirmation.lag_max).then_some(confirmation.lag)
        });

        let now = Timestamp::now().seconds;
        self.backups().coverage.record.add_job(BackupJobTimes {
            confirmed: lags.min().map(|lag| now.saturating_sub_unsigned(lag)),
            expected_since: (!is_admin && holds.is_some()).then_some(now),
            unreported: (!is_admin && holds.is_none()).then_some(now),
        });
    }

    /// Returns the state of the backup jobs. None is overdue unless `is_job_allowed` confirms that
    /// an identity may still run one.
    pub fn backup_job(&self, is_job_allowed: impl FnOnce() -> bool) -> BackupJobStatus {
        let record = &self.backups().coverage.record;
        record.job_status(job_silence_max(), is_job_allowed)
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
