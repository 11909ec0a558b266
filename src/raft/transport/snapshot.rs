//! Streams a Raft snapshot between nodes as a header, data chunks and a final digest.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use keswick_base::limits::SNAPSHOT_BYTES_MAX;
use keswick_base::tasks::task;
use keswick_base::version::VERSION;
use keswick_storage::{
    BlockingJobs, DbError, LeaderHistory, RaftSnapshotFile, Snapshot, StorageHandle, Vote,
};
use openraft::Snapshot as RaftSnapshot;
use sha2::{Digest, Sha256};
use tokio::sync::mpsc;
use tonic::{Status, Streaming};

use super::convert::{self, ConvertError, DecodedSnapshotHeader};
use super::proto::install_snapshot_request::Part;
use super::proto::{InstallSnapshotRequest, SnapshotTrailer};
use super::refusal::{damaged_snapshot_status, error_status, unavailable_status};
use crate::error::ClusterError;
use crate::limits::SNAPSHOT_CHUNK_BYTES;

/// Timeout for receiving the next part of a Raft snapshot.
const SNAPSHOT_PART_TIMEOUT: Duration = Duration::from_secs(20);

/// Number of parts that are read from the file ahead of sending.
const PARTS_AHEAD: usize = 2;

/// Returns a channel that streams `snapshot` from its file, part by part. `leaders` lists the first
/// entry of each leader up to the snapshot's last entry. The receiver uses it to check that the
/// snapshot includes the entries that it has committed.
pub(super) fn parts(
    jobs: BlockingJobs,
    vote: &Vote,
    snapshot: &Snapshot,
    leaders: &LeaderHistory,
) -> mpsc::Receiver<InstallSnapshotRequest> {
    let (sender, parts) = mpsc::channel(PARTS_AHEAD);
    let file: RaftSnapshotFile = snapshot.snapshot.clone();
    let header = convert::snapshot_header_to(vote, &snapshot.meta, file.bytes(), leaders);
    // The task ends early if the receiver is dropped or a read fails. The peer rejects an
    // incomplete snapshot.
    drop(task::spawn(read_parts(jobs, file, header, sender)));
    parts
}

/// Sends the header, the chunks of `file` and the trailer to `sender`. Returns `None` if it stops
/// early.
async fn read_parts(
    jobs: BlockingJobs,
    file: RaftSnapshotFile,
    header: super::proto::SnapshotHeader,
    sender: mpsc::Sender<InstallSnapshotRequest>,
) -> Option<()> {
    let send_part = |part| sender.send(InstallSnapshotRequest { part: Some(part) });
    send_part(Part::Header(header)).await.ok()?;

    let mut digest = Sha256::new();
    let mut offset = 0_u64;
    while offset < file.bytes() {
        // The digest moves into the blocking job, which returns it together with the chunk.
        let file = file.clone();
        let job = jobs.run("read a snapshot", move || {
            Ok(read_chunk(&file, offset, digest))
        });
        let chunk;
        (chunk, digest) = match job.await.ok()? {
            Ok(chunk_and_digest) => chunk_and_digest,
            Err(error) => {
                tracing::error!("failed to read a snapshot to send: {error}");
                return None;
            }
        };

        offset += u64::try_from(chunk.len()).ok()?;
        send_part(Part::Chunk(chunk)).await.ok()?;
    }

    let digest = Bytes::copy_from_slice(&digest.finalize());
    send_part(Part::Trailer(SnapshotTrailer { digest }))
        .await
        .ok()
}

/// Reads the chunk at `offset`, which must be before the end of the file, and adds it to `digest`.
/// Blocks.
fn read_chunk(
    file: &RaftSnapshotFile,
    offset: u64,
    mut digest: Sha256,
) -> io::Result<(Bytes, Sha256)> {
    let remaining = usize::try_from(file.bytes() - offset).unwrap_or(usize::MAX);
    let mut chunk = vec![0; remaining.min(SNAPSHOT_CHUNK_BYTES)];
    if file.read_at(offset, &mut chunk)? < chunk.len() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }

    digest.update(&chunk);
    Ok((Bytes::from(chunk), digest))
}

/// A Raft snapshot that was received completely and verified.
pub(crate) struct ReceivedSnapshot {
    pub(crate) vote: Vote,
    pub(crate) snapshot: Snapshot,
    /// Whether the snapshot could be a later version of this node's state. It can't if it lacks
    /// more of this node's keys than were deleted in between.
    pub(crate) is_possible_successor: bool,
    /// History of the leaders that wrote the log entries in the snapshot.
    pub(crate) leaders: LeaderHistory,
}

/// Receives the header of a Raft snapshot.
pub(crate) async fn receive_header(
    parts: &mut Streaming<InstallSnapshotRequest>,
) -> Result<DecodedSnapshotHeader, Status> {
    let Part::Header(header) = next_part(parts).await? else {
        return Err(ConvertError::Missing("the header of the snapshot").into());
    };
    let header = convert::snapshot_header_from(header)?;
    if header.image_bytes > SNAPSHOT_BYTES_MAX {
        return Err(ConvertError::Invalid("the length of the snapshot").into());
    }
    Ok(header)
}

/// Receives the rest of a Raft snapshot into a new file, and verifies it. Calls `check` with the
/// sender's vote for the header and each chunk.
pub(crate) async fn receive(
    header: DecodedSnapshotHeader,
    parts: &mut Streaming<InstallSnapshotRequest>,
    storage: &StorageHandle,
    check: impl Fn(&Vote) -> Result<(), Status>,
) -> Result<ReceivedSnapshot, Status> {
    check(&header.vote)?;

    let bytes = header.image_bytes;
    let handle = storage.clone();
    let mut file = run_blocking(storage, move || handle.receive_snapshot()).await?;
    let mut digest = Sha256::new();
    let mut received = 0_u64;

    loop {
        match next_part(parts).await? {
            Part::Chunk(chunk) => {
                check(&header.vote)?;
                received += u64::try_from(chunk.len()).unwrap_or(u64::MAX);
                if received > bytes || chunk.len() > SNAPSHOT_CHUNK_BYTES {
                    return Err(ConvertError::Invalid("the length of the snapshot").into());
                }

                digest.update(&chunk);
                // The file moves into the blocking job, which returns it after the write.
                file = run_blocking(storage, move || file.append(&chunk).map(|()| file)).await?;
            }
            Part::Trailer(trailer) => {
                let is_intact = received == bytes && digest.finalize()[..] == trailer.digest[..];
                if !is_intact {
                    return Err(ConvertError::Invalid("the digest of the snapshot").into());
                }
                return verify_snapshot(header, file, storage).await;
            }
            Part::Header(_) => return Err(ConvertError::Invalid("a second header").into()),
        }
    }
}

/// Result of inspecting the contents of a received snapshot.
enum Verdict {
    Valid {
        file: RaftSnapshotFile,
        is_possible_successor: bool,
    },
    /// The received data is invalid, for this reason.
    Invalid(String),
}

/// Verifies a received snapshot before Raft sees it. Raft would treat a damaged snapshot as a disk
/// failure, and stop.
async fn verify_snapshot(
    header: DecodedSnapshotHeader,
    file: RaftSnapshotFile,
    storage: &StorageHandle,
) -> Result<ReceivedSnapshot, Status> {
    let meta = header.meta.clone();
    let applied = storage.applied().load_full();
    let verification = run_blocking(storage, move || {
        match file.verify_as_successor(&meta, &applied) {
            Ok(is_possible_successor) => Ok(Verdict::Valid {
                file,
                is_possible_successor,
            }),
            // These errors are failures of this node, and say nothing about the snapshot.
            Err(error @ (DbError::Io { .. } | DbError::Closed)) => Err(error),
            Err(error) => {
                if error.is_from_newer_version() {
                    tracing::error!(
                        "version {VERSION} of this program cannot read a snapshot of the cluster \
                         ({error}); update this node. Its data is not corrupted"
                    );
                }
                Ok(Verdict::Invalid(error.to_string()))
            }
        }
    });

    match verification.await? {
        Verdict::Valid {
            file,
            is_possible_successor,
        } => Ok(ReceivedSnapshot {
            vote: header.vote,
            snapshot: RaftSnapshot {
                meta: header.meta,
                snapshot: file,
            },
            is_possible_successor,
            leaders: header.leaders,
        }),
        Verdict::Invalid(reason) => Err(damaged_snapshot_status(reason)),
    }
}

async fn next_part(parts: &mut Streaming<InstallSnapshotRequest>) -> Result<Part, Status> {
    match tokio::time::timeout(SNAPSHOT_PART_TIMEOUT, parts.message()).await {
        Ok(part) => part?
            .and_then(|part| part.part)
            .ok_or_else(|| ConvertError::Missing("the rest of the snapshot").into()),
        Err(_elapsed) => Err(error_status(ClusterError::TimedOut)),
    }
}

/// Runs `work` on a blocking thread. Any failure is this node's own, and is reported as
/// unavailable.
async fn run_blocking<T: Send + 'static, E: std::fmt::Display + Send + 'static>(
    storage: &StorageHandle,
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, Status> {
    let jobs = storage.blocking();
    match jobs.run("receive a snapshot", move || Ok(work())).await {
        Ok(result) => result.map_err(unavailable_status),
        Err(aborted) => Err(unavailable_status(aborted)),
    }
}
