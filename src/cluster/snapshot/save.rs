//! Creates snapshot files while the cluster keeps serving. A snapshot file holds all cluster data
//! as one encrypted stream.
//!
//! The stream is written from a cheap point-in-time copy of the state, so it is consistent however
//! long it takes. It is encrypted chunk by chunk, no faster than the client reads it.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use keswick_base::clock::Timestamp;
use keswick_base::tasks::published::Published;
use keswick_base::tasks::task;
use keswick_crypto::at_rest::{ClusterId, Keyring, RootKeyId, SNAPSHOT_RANDOM_BYTES, Sealer};
use keswick_crypto::random;
use keswick_raft::{ClusterError, RaftHandle};
use keswick_state_machine::State;
use keswick_state_machine::image::{self, ImageError};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use crate::root_key::availability::RootKeyAvailability;
use crate::root_key::seals::{RecordSealer, SealError};
use crate::snapshot::coverage::{BackupCoverage, SavedKeys};
use crate::snapshot::memory_watch::MemoryWatch;
use crate::snapshot::open::{OpenSnapshotError, SnapshotContents};

/// Maximum number of concurrent snapshot downloads. Each one holds a point-in-time copy of the
/// cluster state.
const SNAPSHOTS_MAX: usize = 2;

/// How long a client may stop reading before its download is aborted.
const SNAPSHOT_STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Number of chunks that are buffered for the client. Each is about a megabyte.
const SNAPSHOT_BUFFERED_CHUNKS: usize = 1;

/// An error while creating a snapshot file.
#[derive(Debug, thiserror::Error)]
pub enum SaveSnapshotError {
    /// The current state of the cluster is not available.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The snapshot cannot be encrypted.
    #[error(transparent)]
    Seal(#[from] SealError),
    /// The snapshot cannot be written.
    #[error(transparent)]
    Write(#[from] ImageError),
    /// The maximum number of snapshots is already in progress.
    #[error("{SNAPSHOTS_MAX} snapshots are already in progress; try again later")]
    Busy,
}

/// The snapshot stream ended early. The bytes received so far are not a valid snapshot file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("snapshot download aborted")]
pub struct SnapshotTruncated;

/// Stream of a snapshot file that is being created. Dropping it cancels the work.
pub struct SnapshotStream {
    messages: mpsc::Receiver<SnapshotMessage>,
    has_ended: bool,
    /// Shared value that the stream sets to the current Unix time when its last chunk has been
    /// read.
    completed_at: Published<Option<i64>>,
    /// Tracks which keys have a backup. The stream reports the keys of the file to it when the last
    /// chunk has been read.
    coverage: BackupCoverage,
}

/// A message from the snapshot writer thread. `End` is sent explicitly, so that a closed channel is
/// never mistaken for completion.
enum SnapshotMessage {
    Bytes(Bytes),
    End(SavedKeys),
}

impl SnapshotStream {
    /// Returns the next chunk, or `None` after the last one.
    ///
    /// # Errors
    ///
    /// [`SnapshotTruncated`], once, if the stream ends early.
    pub async fn next(&mut self) -> Option<Result<Bytes, SnapshotTruncated>> {
        if self.has_ended {
            return None;
        }

        let message = self.messages.recv().await;
        if let Some(SnapshotMessage::Bytes(bytes)) = message {
            return Some(Ok(bytes));
        }

        self.has_ended = true;
        match message {
            Some(SnapshotMessage::End(keys)) => {
                self.coverage.set_downloaded(keys);
                self.completed_at.publish(Some(Timestamp::now().seconds));
                None
            }
            _ => Some(Err(SnapshotTruncated)),
        }
    }
}

/// Creates snapshot files.
#[derive(Clone)]
pub struct SnapshotSaver {
    raft: RaftHandle,
    seals: Arc<RecordSealer>,
    runtime: Handle,
    permits: Arc<Semaphore>,
    availability: Arc<RootKeyAvailability>,
    last_download: Published<Option<i64>>,
    /// Counts the keys that are in the latest files.
    pub(crate) coverage: BackupCoverage,
}

impl SnapshotSaver {
    pub(crate) fn new(
        raft: RaftHandle,
        seals: Arc<RecordSealer>,
        availability: Arc<RootKeyAvailability>,
        runtime: Handle,
    ) -> Self {
        Self {
            raft,
            seals,
            availability,
            runtime,
            permits: Arc::new(Semaphore::new(SNAPSHOTS_MAX)),
            last_download: Published::new(None),
            coverage: BackupCoverage::default(),
        }
    }

    /// Starts a snapshot file that contains every change acknowledged so far by any node.
    ///
    /// # Errors
    ///
    /// [`SaveSnapshotError`] if there is no quorum, a restore or too many snapshots are in
    /// progress, or the root key is missing.
    pub async fn begin(&self) -> Result<SnapshotStream, SaveSnapshotError> {
        let permit = self.acquire_permit()?;
        self.raft.reads().read_barrier().await?;
        // Only a snapshot that a quorum has confirmed counts as a backup, so only this stream is
        // connected to `last_download` and `coverage`.
        Ok(SnapshotStream {
            completed_at: self.last_download.clone(),
            coverage: self.coverage.clone(),
            ..self.begin_from_state(self.raft.local().state(), permit)?
        })
    }

    /// Returns the Unix time at which a client last downloaded a current snapshot, or `None` if
    /// none has since this node started.
    pub(crate) fn last_download(&self) -> Option<i64> {
        **self.last_download.load()
    }

    /// Starts a snapshot file from this node's local data, for use when the cluster has no quorum.
    /// Also returns the time up to which the snapshot is complete, if known.
    ///
    /// # Errors
    ///
    /// [`SaveSnapshotError`] if a restore or too many snapshots are in progress, or the root key is
    /// missing.
    pub fn begin_from_local_state(
        &self,
    ) -> Result<(SnapshotStream, Option<Timestamp>), SaveSnapshotError> {
        let permit = self.acquire_permit()?;

        // Read the time since this node last heard from a quorum before copying the state. The copy
        // is then at least that recent.
        let last_contact = self
            .raft
            .local()
            .contact_age()
            .and_then(|age| SystemTime::now().checked_sub(age));
        let state = self.raft.local().state();

        // Fall back to the time of the newest change: a node that has a change also has all earlier
        // ones.
        let complete_until = last_contact
            .map(Timestamp::from)
            .or_else(|| state.latest_timestamp());
        Ok((self.begin_from_state(state, permit)?, complete_until))
    }

    fn acquire_permit(&self) -> Result<OwnedSemaphorePermit, SaveSnapshotError> {
        let permits = Arc::clone(&self.permits);
        permits
            .try_acquire_owned()
            .map_err(|_| SaveSnapshotError::Busy)
    }

    /// Starts a snapshot file of `state`. The writer holds `permit` until the file is written.
    fn begin_from_state(
        &self,
        state: State,
        permit: OwnedSemaphorePermit,
    ) -> Result<SnapshotStream, SaveSnapshotError> {
        let state = state.for_snapshot();
        if state.restore_in_progress().is_some() {
            return Err(ClusterError::Restoring.into());
        }

        let sealer = self.seals.current_sealer(&state)?;
        let random = random::array().map_err(SealError::Random)?;
        if let Some(problem) = self.availability.problem() {
            tracing::warn!(
                "this snapshot cannot be restored without a missing root key: {problem}"
            );
        }

        let watch = MemoryWatch::start(&self.raft);
        Ok(stream(&self.runtime, state, sealer, random, permit, watch))
    }
}

impl SnapshotSaver {
    /// Returns the summary of the snapshot file that starts with `head`. See
    /// `SnapshotContents::read`.
    ///
    /// # Errors
    ///
    /// [`OpenSnapshotError`] if `head` is not the start of a snapshot file that this node can
    /// decrypt.
    pub fn inspect(&self, head: &[u8]) -> Result<SnapshotContents, OpenSnapshotError> {
        SnapshotContents::read(head, &self.seals)
    }

    /// Returns a warning if the root key `key_id` is known to be missing from storage. A snapshot
    /// encrypted with that key may be impossible to decrypt later.
    pub fn root_key_problem(&self, key_id: RootKeyId) -> Option<String> {
        self.availability.root_key_problem(key_id)
    }

    /// Returns whether `id` is this cluster's ID and the cluster keeps its keys in an external
    /// keystore.
    pub fn uses_external_keystore(&self, id: ClusterId) -> bool {
        let is_elsewhere = |state: &State| state.cluster_id() == Some(id) && state.keys_elsewhere();
        self.raft.local().with_state(is_elsewhere)
    }
}

/// Encrypts `state` on a blocking thread and returns the output as a stream.
fn stream(
    runtime: &Handle,
    state: State,
    sealer: Arc<Sealer>,
    random: [u8; SNAPSHOT_RANDOM_BYTES],
    permit: OwnedSemaphorePermit,
    watch: MemoryWatch,
) -> SnapshotStream {
    let (sender, messages) = mpsc::channel(SNAPSHOT_BUFFERED_CHUNKS);
    let sender_runtime = runtime.clone();
    drop(task::spawn_blocking_on(runtime, move || {
        let _permit = permit;
        let output = ChunkSender {
            runtime: sender_runtime,
            sender,
            watch,
            bytes: 0,
        };

        let result = write(&state, &sealer, &random, output).and_then(|output| {
            output.send(SnapshotMessage::End(SavedKeys::of(&state)))?;
            Ok(output.bytes)
        });

        match result {
            Ok(bytes) => {
                let keys = state.counts().keys;
                tracing::info!(bytes, keys, "cluster snapshot sent");
            }
            Err(error) => tracing::warn!(%error, "snapshot download aborted"),
        }
    }));

    SnapshotStream {
        messages,
        has_ended: false,
        // Nothing reads these two values. `SnapshotSaver::begin` replaces them with shared ones.
        completed_at: Published::new(None),
        coverage: BackupCoverage::default(),
    }
}

/// Writes a snapshot file from a stopped node's data, using blocking I/O. The file is encrypted
/// with the current root key from `keyring`.
///
/// # Errors
///
/// [`SaveSnapshotError`] if `keyring` lacks the root key, or `output` cannot be written.
pub fn write_snapshot(
    state: &State,
    keyring: Keyring,
    output: impl Write,
) -> Result<(), SaveSnapshotError> {
    let state = state.for_snapshot();
    let sealer = RecordSealer::new(keyring).current_sealer(&state)?;
    let random = random::array().map_err(SealError::Random)?;
    write(&state, &sealer, &random, output)?;
    Ok(())
}

/// Writes the complete snapshot file and returns `output`.
fn write<W: Write>(
    state: &State,
    sealer: &Sealer,
    random: &[u8; SNAPSHOT_RANDOM_BYTES],
    output: W,
) -> Result<W, ImageError> {
    let mut writer = sealer.seal_snapshot(output, random)?;
    image::write(state, &mut writer)?;
    Ok(writer.finish()?)
}

/// Writer that sends its data to a `SnapshotStream` and blocks while the channel is full. Use only
/// on threads that may block.
struct ChunkSender {
    runtime: Handle,
    sender: mpsc::Sender<SnapshotMessage>,
    watch: MemoryWatch,
    bytes: u64,
}

impl ChunkSender {
    fn send(&self, message: SnapshotMessage) -> io::Result<()> {
        // Time out, so that a stalled or disconnected client can't tie up this thread and the state
        // copy.
        let send = self.sender.send_timeout(message, SNAPSHOT_STALL_TIMEOUT);
        self.runtime
            .block_on(self.watch.wait_for(send))?
            .map_err(|error| io::Error::other(error.to_string()))
    }
}

impl Write for ChunkSender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.send(SnapshotMessage::Bytes(Bytes::copy_from_slice(bytes)))?;
        self.bytes += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
