//! Streams a Raft snapshot between nodes as a header, data chunks and a final digest.

use std::time::Duration;

use bytes::Bytes;
use openraft::Snapshot as RaftSnapshot;
use sha2::{Digest, Sha256};
use tokio::sync::mpsc;
use tonic::{Status, Streaming};

use super::convert::{self, ConvertError, DecodedSnapshotHeader};
use super::proto::install_snapshot_request::Part;
use super::proto::{InstallSnapshotRequest, SnapshotTrailer};
use super::refusal::damaged_snapshot_status;
use crate::base::limits::{SNAPSHOT_BYTES_MAX, SNAPSHOT_CHUNK_BYTES};
use crate::base::task;
use crate::base::version::VERSION;
use crate::raft::error::ClusterError;
use crate::storage::{DbError, LeaderHistory, Snapshot, SnapshotFile, StorageHandle, Vote};

/// Timeout for receiving the next part of a Raft snapshot.
const SNAPSHOT_PART_TIMEOUT: Duration = Duration::from_secs(20);

/// Number of parts that are read from the file ahead of sending.
const PARTS_AHEAD: usize = 2;

/// Returns a channel that streams `snapshot` from its file, part by part. `leaders` is the leader history up to the
/// snapshot's last entry.
pub(super) fn parts(
    vote: &Vote,
    snapshot: &Snapshot,
    leaders: &LeaderHistory,
) -> mpsc::Receiver<InstallSnapshotRequest> {
    let (send, parts) = mpsc::channel(PARTS_AHEAD);
    let file: SnapshotFile = (*snapshot.snapshot).clone();
    let header = convert::snapshot_header_to(vote, &snapshot.meta, file.bytes(), leaders);
    task::spawn_blocking(move || {
        // Ignore the error: the receiver was dropped or a read failed. The peer rejects an incomplete snapshot.
        let _ = read_parts(&file, header, &send);
    });
    parts
}

fn read_parts(
    file: &SnapshotFile,
    header: super::proto::SnapshotHeader,
    send: &mpsc::Sender<InstallSnapshotRequest>,
) -> Option<()> {
    let put = |part| {
        let part = InstallSnapshotRequest { part: Some(part) };
        send.blocking_send(part).ok()
    };
    put(Part::Header(header))?;
    let mut digest = Sha256::new();
    let mut offset = 0_u64;
    loop {
        let mut chunk = vec![0; SNAPSHOT_CHUNK_BYTES];
        let count = match file.read_at(offset, &mut chunk) {
            Ok(count) => count,
            Err(error) => {
                tracing::error!("failed to read a snapshot to send: {error}");
                return None;
            }
        };
        if count == 0 {
            break;
        }
        chunk.truncate(count);
        digest.update(&chunk);
        offset += u64::try_from(count).ok()?;
        put(Part::Chunk(Bytes::from(chunk)))?;
    }
    let digest = Bytes::copy_from_slice(&digest.finalize());
    put(Part::Trailer(SnapshotTrailer { digest }))
}

/// A Raft snapshot that was received completely and verified.
pub(super) struct ReceivedSnapshot {
    pub(super) vote: Vote,
    pub(super) snapshot: Snapshot,
    /// Whether the snapshot could be a later version of this node's state.
    pub(super) fits: bool,
    /// History of the leaders that wrote the log entries in the snapshot.
    pub(super) leaders: LeaderHistory,
}

/// Receives a Raft snapshot into a new file, and verifies it. Calls `check` with the sender's vote for the header and
/// each chunk.
pub(super) async fn receive(
    parts: &mut Streaming<InstallSnapshotRequest>,
    storage: &StorageHandle,
    check: impl Fn(&Vote) -> Result<(), Status>,
) -> Result<ReceivedSnapshot, Status> {
    let Part::Header(header) = next(parts).await? else {
        return Err(ConvertError::Missing("the header of the snapshot").into());
    };
    let header = convert::snapshot_header_from(header)?;
    check(&header.vote)?;
    let bytes = header.image_bytes;
    if bytes > SNAPSHOT_BYTES_MAX {
        return Err(ConvertError::Invalid("the length of the snapshot").into());
    }
    let storage = storage.clone();
    let receiving = storage.clone();
    let mut file = blocking(move || receiving.receive_snapshot()).await?;
    let mut digest = Sha256::new();
    let mut received = 0_u64;
    loop {
        match next(parts).await? {
            Part::Chunk(chunk) => {
                check(&header.vote)?;
                received += u64::try_from(chunk.len()).unwrap_or(u64::MAX);
                if received > bytes || chunk.len() > SNAPSHOT_CHUNK_BYTES {
                    return Err(ConvertError::Invalid("the length of the snapshot").into());
                }
                digest.update(&chunk);
                file = blocking(move || file.append(&chunk).map(|()| file)).await?;
            }
            Part::Trailer(trailer) => {
                let is_whole = received == bytes && digest.finalize()[..] == trailer.digest[..];
                if !is_whole {
                    return Err(ConvertError::Invalid("the digest of the snapshot").into());
                }
                return verify_snapshot(header, file, &storage).await;
            }
            Part::Header(_) => return Err(ConvertError::Invalid("a second header").into()),
        }
    }
}

/// Verifies a received snapshot before Raft sees it. Raft would treat a damaged snapshot as a disk failure, and stop.
async fn verify_snapshot(
    header: DecodedSnapshotHeader,
    file: SnapshotFile,
    storage: &StorageHandle,
) -> Result<ReceivedSnapshot, Status> {
    let (described, own) = (header.meta.clone(), storage.applied().load_full());
    // An I/O error is this node's failure. Any other error means that the received data is invalid.
    let verified = blocking(move || match file.verify_as_successor(&described, &own) {
        Ok(fits) => Ok(Ok((file, fits))),
        Err(error @ (DbError::Io { .. } | DbError::Closed)) => Err(error),
        Err(error) => {
            if error.is_from_newer_version() {
                tracing::error!(
                    "version {VERSION} of this program cannot read a snapshot of the cluster \
                     ({error}); update this node. Its data is not corrupted"
                );
            }
            Ok(Err(damaged_snapshot_status(error.to_string())))
        }
    });
    let (file, fits) = verified.await??;
    let snapshot = RaftSnapshot {
        meta: header.meta,
        snapshot: Box::new(file),
    };
    Ok(ReceivedSnapshot {
        vote: header.vote,
        snapshot,
        fits,
        leaders: header.leaders,
    })
}

async fn next(parts: &mut Streaming<InstallSnapshotRequest>) -> Result<Part, Status> {
    match tokio::time::timeout(SNAPSHOT_PART_TIMEOUT, parts.message()).await {
        Ok(part) => part?
            .and_then(|part| part.part)
            .ok_or_else(|| ConvertError::Missing("the rest of the snapshot").into()),
        Err(_elapsed) => Err(ClusterError::TimedOut.into()),
    }
}

async fn blocking<T: Send + 'static, E: std::fmt::Display + Send + 'static>(
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, Status> {
    let stopped = |reason: String| Status::from(ClusterError::Stopped(reason));
    match task::spawn_blocking(work).await {
        Ok(result) => result.map_err(|error| stopped(error.to_string())),
        Err(aborted) => Err(stopped(aborted.to_string())),
    }
}
