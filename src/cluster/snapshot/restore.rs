//! Restores a snapshot file into an empty cluster. The whole file is uploaded, decrypted and
//! validated before anything changes.
//!
//! While the data is being written, the cluster responds with 503. An interrupted restore must be
//! started over, which discards the partial data.
//!
//! A cluster also counts as empty if it has only an unused
//! [clients key](keswick_crypto::signing_secret). A new cluster creates that key by itself. The
//! restore replaces it.
//!
//! A [merge](keswick_state_machine::MergedKey) uses the same upload.

mod aws_secret_records;
pub(crate) mod differences;
pub(crate) mod loss;
mod merge;
pub(crate) mod merge_plan;
mod unused_clients_key;
mod upload;

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use keswick_base::limits::FORWARD_RETRY_PAUSE;
use keswick_base::memory::needed_bytes;
use keswick_base::tasks::task;
use keswick_crypto::at_rest::RootKeyId;
use keswick_raft::{
    ClusterError, MemberObjection, ProposeError, RaftHandle, new_proposals, request_id,
};
use keswick_state_machine::{Outcome, Proposal, RecordCounts, Rejection, RestoreId, State};
use keswick_storage::DbError;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};
use tokio::time::Instant;

pub use self::merge::MergeReport;
pub use self::merge_plan::MergeConflict;
use self::unused_clients_key::UnusedClientsKey;
use self::upload::Upload;
pub use self::upload::UploadError;
use crate::root_key::seals::RecordSealer;
use crate::snapshot::open::{OpenSnapshotError, OpenedSnapshot};

/// Time without new data after which an upload is discarded.
const RESTORE_IDLE_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// How long a restore retries one batch of changes while the cluster is unavailable.
const RESTORE_RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// A snapshot file could not be restored or merged.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The cluster is not empty, so restoring would mix the snapshot with existing data.
    #[error(
        "the cluster is not empty (keys: {}, removed keys: {}, policies: {}, identities: {}); \
         restore the snapshot into a new cluster, without `keys` and `aws_kms` in its \
         configuration. Undo a premature grant with 'kes access revoke'. To get back only the keys \
         that this cluster lacks, use 'kes key restore' for removed keys, and 'kes cluster \
         snapshot merge' for others",
        .0.keys, .0.deleted, .0.policies, .0.identities
    )]
    NotEmpty(RecordCounts),
    /// This node has no cluster into which the snapshot could be restored.
    #[error(
        "{}; start all nodes of the new cluster. If they wait for the former cluster, run 'kes \
         cluster bootstrap'",
        ClusterError::NotMember
    )]
    NoCluster,
    /// The snapshot contains keys, but the cluster reads keys only from its external keystore.
    #[error(
        "the snapshot contains {0} keys, but this cluster stores its keys in an external keystore; \
         restore the snapshot into a cluster without `keystore` in its configuration"
    )]
    KeysElsewhere(usize),
    /// A member would be killed during the restore, or at its next start.
    #[error(
        "a node needs {needed_mib} MiB of memory for this snapshot, but '{member}' may use \
         {limit_mib} MiB; give the nodes more memory, and try again"
    )]
    TooLittleMemory {
        /// Name of the member with the smallest limit.
        member: String,
        /// Its limit.
        limit_mib: u64,
        /// Memory that the restored state needs.
        needed_mib: u64,
    },
    /// A merge is impossible, because the cluster keeps its keys in an external keystore.
    #[error(
        "this cluster stores its keys in an external keystore; use 'kes migrate' to copy keys there"
    )]
    NoKeysHere,
    /// Some members lack a root key of the snapshot. They could neither serve keys nor start after
    /// the restore.
    #[error(
        "the snapshot is encrypted with root key {key_id}, which is not configured on: {}; add the \
         key to `cluster.root_key` there, reload these nodes, and try again",
        nodes.join(", ")
    )]
    RootKeyMissing {
        /// The root key of the snapshot.
        key_id: RootKeyId,
        /// Names of the members that lack the key.
        nodes: Vec<String>,
    },
    /// A member objects to any step that can't be undone.
    #[error(transparent)]
    Objection(#[from] MemberObjection),
    /// Another restore or merge is in progress.
    #[error("a snapshot is already being restored")]
    Busy,
    /// The upload ID is unknown: the upload was completed, superseded or timed out, or never
    /// existed.
    #[error(
        "restore not found: completed, superseded, or timed out after {} min without data",
        RESTORE_IDLE_TIMEOUT.as_secs() / 60
    )]
    Unknown,
    /// A chunk of the upload was rejected.
    #[error(transparent)]
    Upload(#[from] UploadError),
    /// The temporary file for the upload cannot be created.
    #[error(transparent)]
    Storage(#[from] DbError),
    /// The uploaded file is not a snapshot that can be restored. Nothing has changed.
    #[error(transparent)]
    Open(#[from] OpenSnapshotError),
    /// Another restore has started on another node in the meantime.
    #[error("this restore was superseded by another one")]
    Replaced,
    /// The cluster did not commit all changes. The restore can be repeated.
    #[error("{0}; the restore may be incomplete, run it again")]
    Propose(#[from] ProposeError),
    /// The cluster is unavailable. Nothing has changed.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
}

type UploadSlot = Mutex<Option<Upload>>;

/// Restores and merges snapshot files. Allows one upload and one restore at a time.
#[derive(Clone)]
pub struct RestoreCoordinator {
    raft: RaftHandle,
    seals: Arc<RecordSealer>,
    runtime: Handle,
    upload: Arc<UploadSlot>,
    /// A single permit, held while a restore, a merge or a comparison is running.
    permit: Arc<Semaphore>,
}

impl RestoreCoordinator {
    pub(crate) fn new(raft: RaftHandle, seals: Arc<RecordSealer>, runtime: Handle) -> Self {
        Self {
            raft,
            seals,
            runtime,
            upload: Arc::new(Mutex::new(None)),
            permit: Arc::new(Semaphore::new(1)),
        }
    }

    /// Starts an upload for a restore. It replaces any upload in progress.
    ///
    /// # Errors
    ///
    /// [`RestoreError`] if the cluster is not empty or is unavailable, or if a restore is in
    /// progress.
    pub async fn begin(&self) -> Result<RestoreId, RestoreError> {
        self.check_empty().await?;
        self.begin_upload().await
    }

    /// Creates the temporary file for an upload, and starts the task that discards the upload when
    /// it is idle. Replaces any upload in progress.
    async fn begin_upload(&self) -> Result<RestoreId, RestoreError> {
        if self.permit.available_permits() == 0 {
            return Err(RestoreError::Busy);
        }

        let id: RestoreId = request_id()?;
        let raft = self.raft.clone();
        let file = self
            .run_blocking(move || Ok(raft.local().scratch_file()?))
            .await?;

        let has_replaced_upload = self
            .upload
            .lock()
            .await
            .replace(Upload::new(id, file, self.raft.local().disk_budget()))
            .is_some();
        if has_replaced_upload {
            tracing::info!("snapshot upload superseded by a newer one");
        }

        let slot = Arc::downgrade(&self.upload);
        drop(task::spawn_unsupervised_on(
            &self.runtime,
            discard_upload_when_idle(slot, id),
        ));
        Ok(id)
    }

    /// Stores one chunk of an upload. The chunk must either follow the data received so far, or
    /// repeat an earlier chunk.
    ///
    /// # Errors
    ///
    /// [`RestoreError`] if the chunk is rejected or the upload is unknown. After a rejected chunk,
    /// the upload can continue.
    pub async fn write_chunk(
        &self,
        id: RestoreId,
        offset: u64,
        chunk: Bytes,
    ) -> Result<(), RestoreError> {
        let mut slot = Arc::clone(&self.upload).lock_owned().await;
        self.run_blocking(move || match slot.as_mut() {
            Some(upload) if upload.id() == id => Ok(upload.write_chunk(offset, &chunk)?),
            _ => Err(RestoreError::Unknown),
        })
        .await
    }

    /// Checks that every member has the memory for `state`.
    fn check_memory(&self, state: &State) -> Result<(), RestoreError> {
        let needed = needed_bytes(state.peak_memory_bytes());
        match self.raft.peers().smallest_memory_limit() {
            // A full cluster exceeds its limit slightly, and must fit onto equal hosts.
            Some(limit) if needed > limit.bytes.saturating_add(limit.bytes / 16) => {
                Err(RestoreError::TooLittleMemory {
                    member: limit.member,
                    limit_mib: limit.bytes >> 20,
                    needed_mib: needed.div_ceil(1 << 20),
                })
            }
            _ => Ok(()),
        }
    }

    /// Restores the uploaded snapshot file, and returns how many keys, policies and other records
    /// it contained.
    ///
    /// Dropping the future interrupts the restore. To prevent that, run it in its own task.
    ///
    /// # Errors
    ///
    /// [`RestoreError`] if the snapshot is invalid or the cluster can't accept it. The upload is
    /// discarded, except after `Busy`.
    pub async fn commit(&self, id: RestoreId) -> Result<RecordCounts, RestoreError> {
        let _permit = self.acquire_permit()?;
        let upload = self.take_upload(id).await?;
        let backup = self.open(upload).await?;

        // Check again, because the cluster may have changed during the upload. An unused clients
        // key is allowed only if the snapshot has a key of the same name to replace it.
        let clients_key = self.check_empty().await?;
        if clients_key
            .as_ref()
            .is_some_and(|key| !key.is_replaced_by(backup.state()))
        {
            return Err(RestoreError::NotEmpty(self.raft.local().state().counts()));
        }

        let counts = backup.counts();
        if counts.keys > 0 && self.raft.local().with_state(State::keys_elsewhere) {
            return Err(RestoreError::KeysElsewhere(counts.keys));
        }
        self.raft.recovery().check_objections().await?;
        self.check_root_keys(backup.state()).await?;
        self.check_memory(backup.state())?;

        tracing::info!(
            keys = counts.keys,
            policies = counts.policies,
            identities = counts.identities,
            "restoring a snapshot; all nodes return 503 until it completes"
        );

        // Delete the unused key for AWS KMS clients in the same log entry that begins the restore.
        if let Some(key) = clients_key
            && let Some(begin) = backup.operations(id).next()
        {
            // Ignore the outcomes: the first batch below starts with the same operation `begin`,
            // and reports the rejection if the cluster is not empty.
            self.propose_with_retries(key.replacement(begin)?).await?;
        }

        for batch in backup.batches(id) {
            let outcomes = self.propose_with_retries(new_proposals(batch)?).await?;
            Outcome::first_rejection(&outcomes).map_err(|rejection| match rejection {
                // The state no longer has this restore's ID, so another restore has begun.
                Rejection::NotRestoring => RestoreError::Replaced,
                Rejection::NotEmpty => RestoreError::NotEmpty(self.raft.local().state().counts()),
                other => ProposeError::Rejected(other).into(),
            })?;
        }

        Ok(counts)
    }

    /// Acquires the permit that allows one restore or merge at a time.
    fn acquire_permit(&self) -> Result<SemaphorePermit<'_>, RestoreError> {
        self.permit.try_acquire().map_err(|_| RestoreError::Busy)
    }

    async fn take_upload(&self, id: RestoreId) -> Result<Upload, RestoreError> {
        let upload = self.upload.lock().await.take_if(|upload| upload.id() == id);
        upload.ok_or(RestoreError::Unknown)
    }

    async fn open(&self, upload: Upload) -> Result<OpenedSnapshot, RestoreError> {
        let seals = Arc::clone(&self.seals);
        let state = self.raft.local().state();
        self.run_blocking(move || {
            let input = upload.into_reader().map_err(OpenSnapshotError::Io)?;
            Ok(OpenedSnapshot::open(input, &state, &seals)?)
        })
        .await
    }

    /// Checks that the cluster is empty, apart from the data of an unfinished restore, or from an
    /// unused key for AWS KMS clients. Returns that key if there is one.
    async fn check_empty(&self) -> Result<Option<UnusedClientsKey>, RestoreError> {
        match self.raft.reads().read_barrier().await {
            Err(ClusterError::NotMember) => return Err(RestoreError::NoCluster),
            barrier => barrier?,
        };

        self.raft.local().with_state(|state| {
            if state.cluster_id().is_none() {
                return Err(ClusterError::NotMember.into());
            }

            let counts = state.counts();
            if state.restore_in_progress().is_some() || counts == RecordCounts::default() {
                return Ok(None);
            }
            UnusedClientsKey::find(state, &self.seals)
                .map(Some)
                .ok_or(RestoreError::NotEmpty(counts))
        })
    }

    /// Checks that no member reports that it lacks a root key of the snapshot. A member passes if
    /// it doesn't respond.
    async fn check_root_keys(&self, backup: &State) -> Result<(), RestoreError> {
        let members = self.raft.root_keys().root_keys_of_members().await;
        for key_id in backup.roots().iter().map(|root| RootKeyId(root.key_id)) {
            let lacks = |loaded: &Vec<RootKeyId>| !loaded.contains(&key_id);
            let nodes: Vec<_> = members
                .iter()
                .filter(|member| member.loaded.as_ref().is_some_and(lacks))
                .map(|member| member.name.clone())
                .collect();
            if !nodes.is_empty() {
                return Err(RestoreError::RootKeyMissing { key_id, nodes });
            }
        }

        Ok(())
    }

    /// Commits idempotent `proposals`, retrying across leader changes for up to
    /// `RESTORE_RETRY_TIMEOUT`.
    async fn propose_with_retries(
        &self,
        proposals: Vec<Proposal>,
    ) -> Result<Vec<Outcome>, RestoreError> {
        let deadline = Instant::now() + RESTORE_RETRY_TIMEOUT;
        let mut is_logged = false;

        loop {
            match self
                .raft
                .writes()
                .propose_batch_with_ids(proposals.clone())
                .await
            {
                Ok(outcomes) => return Ok(outcomes),
                Err(ProposeError::Cluster(error))
                    if Instant::now() < deadline && is_transient(&error) =>
                {
                    if !is_logged {
                        tracing::warn!(
                            %error,
                            "snapshot restore stalled on the cluster; will retry"
                        );
                        is_logged = true;
                    }
                    // Pause before retrying, because without a quorum the proposal fails
                    // immediately.
                    tokio::time::sleep(FORWARD_RETRY_PAUSE).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, RestoreError> + Send + 'static,
    ) -> Result<T, RestoreError> {
        match task::spawn_blocking_on(&self.runtime, work).await {
            Ok(result) => result,
            Err(join_error) => Err(ClusterError::task_failed(join_error).into()),
        }
    }
}

/// Returns whether a proposal that has failed with `error` is worth retrying.
fn is_transient(error: &ClusterError) -> bool {
    !matches!(
        error,
        ClusterError::Local(_) | ClusterError::NotMember | ClusterError::Restoring
    )
}

/// Discards the upload `id` after `RESTORE_IDLE_TIMEOUT` without new data.
async fn discard_upload_when_idle(slot: Weak<UploadSlot>, id: RestoreId) {
    loop {
        let last_chunk_at = match slot.upgrade() {
            Some(slot) => {
                let mut slot = slot.lock().await;
                let Some(upload) = slot.as_ref().filter(|upload| upload.id() == id) else {
                    return;
                };
                if upload.last_chunk_at().elapsed() >= RESTORE_IDLE_TIMEOUT {
                    *slot = None;
                    tracing::warn!("snapshot upload timed out and was discarded");
                    return;
                }
                upload.last_chunk_at()
            }
            None => return,
        };

        tokio::time::sleep_until(last_chunk_at + RESTORE_IDLE_TIMEOUT).await;
    }
}

#[cfg(test)]
mod tests;
