//! Lists and relays the scheduled snapshot files of all members, so that a backup job needs to
//! reach only one node.
//!
//! These files are backups of the cluster's state, which members write on a schedule
//! (`cluster.snapshots`). They are unrelated to Raft snapshots.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use keswick_base::clock::{BootClock, Clock as _};
use keswick_base::limits::BARRIER_TIMEOUT;
use keswick_wire::backup::MemberSnapshots;
use keswick_wire::backup_job::BackupJobTimes;

use crate::error::{ClusterError, SnapshotReadError};
use crate::handle::RaftHandle;
use crate::messages::NodeRef;
use crate::peers::snapshot_status::ConfirmedState;

/// Time that a member gets to list its files. It first makes a read barrier, and then compares its
/// newest file with the current state, to report whether the file is complete.
const LIST_TIMEOUT: Duration = BARRIER_TIMEOUT.saturating_mul(2);

/// Time that a member gets to return one chunk of a file. If the file is in an object store, the
/// member may have to download a part of it first.
const READ_TIMEOUT: Duration = Duration::from_secs(45);

impl RaftHandle {
    /// Returns a state with every acknowledged change.
    ///
    /// # Errors
    ///
    /// [`ClusterError`] if there is no quorum, or a restore is in progress.
    pub async fn state_with_quorum(&self) -> Result<ConfirmedState, ClusterError> {
        // Take the time first: the barrier only covers changes that were acknowledged before it.
        let as_of = BootClock.elapsed();
        self.reads().read_barrier().await?;

        let applied = self.local().storage.applied().load();
        if applied.state.restore_in_progress().is_some() {
            return Err(ClusterError::Restoring);
        }
        Ok(ConfirmedState {
            state: applied.state.clone(),
            as_of,
        })
    }

    /// Returns the files of each member, beginning with this node. With `newer_than`, the members
    /// are asked to provide a file whose name has a later Unix time. The entry of a member that
    /// doesn't respond has an error instead of files.
    pub async fn list_snapshot_files(&self, newer_than: Option<i64>) -> Vec<MemberSnapshots> {
        let view = self.local().view();
        let others = view.other_members().map(|other| async move {
            let node = NodeRef::new(other.id, &other.member);
            let dialer = &self.peers().dialer;
            let listing = dialer
                .list_snapshot_files(node, newer_than, LIST_TIMEOUT)
                .await;
            MemberSnapshots {
                name: other.member.name.clone(),
                ..listing.unwrap_or_else(unavailable)
            }
        });

        let (own, others) = tokio::join!(self.list_own_files(newer_than), join_all(others));
        [own].into_iter().chain(others).collect()
    }

    /// Sends `times` to the other members, and returns the times of those that respond.
    pub async fn exchange_job_times(&self, times: BackupJobTimes) -> Vec<BackupJobTimes> {
        let view = self.local().view();
        let calls = view.other_members().map(|other| {
            let node = NodeRef::new(other.id, &other.member);
            self.peers()
                .dialer
                .exchange_job_times(node, times, LIST_TIMEOUT)
        });
        join_all(calls).await.into_iter().flatten().collect()
    }

    /// Reads the chunk at `offset` of the file `name` of `member`. It is empty at the end of the
    /// file.
    ///
    /// # Errors
    ///
    /// [`SnapshotReadError`] if the member doesn't list the file, or fails.
    pub async fn read_snapshot_file(
        &self,
        member: &str,
        name: String,
        offset: u64,
    ) -> Result<Bytes, SnapshotReadError> {
        if member == self.local().settings().name {
            return self.read_own_file(name, offset).await;
        }

        let view = self.local().view();
        let other = view
            .other_members()
            .find(|other| other.member.name == member)
            .ok_or(SnapshotReadError::NotListed)?;
        let node = NodeRef::new(other.id, &other.member);
        self.peers()
            .dialer
            .read_snapshot_file(node, name, offset, READ_TIMEOUT)
            .await
    }

    pub(crate) async fn list_own_files(&self, newer_than: Option<i64>) -> MemberSnapshots {
        let listing = match self.peers().snapshot_files.get() {
            Some(source) => {
                // Ignore the error: the files are then listed without saying how complete they are.
                let confirmed = self.state_with_quorum().await.ok();
                source.list(confirmed, newer_than).await
            }
            None => unavailable("the node is starting".to_owned()),
        };
        MemberSnapshots {
            name: self.local().settings().name.clone(),
            ..listing
        }
    }

    pub(crate) async fn read_own_file(
        &self,
        name: String,
        offset: u64,
    ) -> Result<Bytes, SnapshotReadError> {
        match self.peers().snapshot_files.get() {
            Some(source) => source.read(name, offset).await,
            None => Err(SnapshotReadError::NotListed),
        }
    }
}

/// Returns a listing that has only `error`. The caller fills in the member's name.
fn unavailable(error: String) -> MemberSnapshots {
    MemberSnapshots {
        error,
        ..MemberSnapshots::default()
    }
}
