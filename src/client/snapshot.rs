//! Downloads a cluster snapshot file. The snapshot is encrypted, and the client can't decrypt it.

use std::fmt;
use std::io::{ErrorKind, Write as _};
use std::path::Path;
use std::time::Duration;

use keswick_base::clock::Timestamp;
use keswick_base::os::image_volume;
use keswick_base::os::output_file::{IfExists, OutputFile, PRIVATE, replaceable_target};
use keswick_crypto::at_rest::{SNAPSHOT_HEAD_BYTES, SnapshotHeader};
use keswick_wire::cluster::{self, SNAPSHOT_CONTENT_TYPE, SnapshotSummary};
use keswick_wire::routes;
use reqwest::Method;

use crate::error::ClientError;
use crate::transport::{Call, ServerResponse};
use crate::{Client, RESPONSE_BYTES_MAX, read};

/// Maximum snapshot file size. Several times what a cluster at its key limit needs.
pub(crate) const SNAPSHOT_BYTES_MAX: u64 = 16 << 30;
/// Timeout for the server to start sending the snapshot, including retries.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(2 * 60);
/// Maximum time without data during the download.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Result of saving a snapshot file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SavedSnapshot {
    /// Size of the file in bytes.
    pub bytes: u64,
    /// Summary of the contents, or `None` if the server could not provide one.
    pub summary: Option<SnapshotSummary>,
    /// Set if the new snapshot is stale: it came from a single server's local data, and may
    /// therefore lack recent changes.
    pub old: Option<StaleSnapshot>,
}

/// Details of a possibly stale snapshot, taken from a single server's local data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StaleSnapshot {
    /// Why the cluster could not make the snapshot.
    pub reason: String,
    /// The snapshot includes all changes made before this time. `None` if unknown.
    pub complete_until: Option<Timestamp>,
}

impl fmt::Display for StaleSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("saved by a single server without the others, and ")?;
        match self.complete_until {
            Some(time) => write!(f, "changes after {time} may be missing")?,
            None => f.write_str("any change may be missing")?,
        }
        write!(f, " ({})", self.reason)
    }
}

/// Passes the body of `response` to `write`. Returns the size of the snapshot and its first bytes.
pub(crate) async fn download(
    client: &Client,
    mut response: ServerResponse,
    mut write: impl AsyncFnMut(&[u8]) -> Result<(), ClientError>,
) -> Result<(u64, Vec<u8>), ClientError> {
    let mut bytes = 0;
    let mut head = Vec::new();
    while let Some(chunk) = response
        .chunk_with_timeout(STALL_TIMEOUT)
        .await
        .map_err(explain_interruption)?
    {
        bytes += chunk.len() as u64;
        if bytes > SNAPSHOT_BYTES_MAX {
            let limit = usize::try_from(SNAPSHOT_BYTES_MAX).unwrap_or(usize::MAX);
            return Err(ClientError::ResponseTooLarge { limit });
        }

        let missing = SNAPSHOT_HEAD_BYTES.saturating_sub(head.len());
        head.extend_from_slice(&chunk[..chunk.len().min(missing)]);
        write(&chunk).await?;
        client.count_snapshot_bytes(chunk.len() as u64);
    }

    match bytes {
        0 => Err(ClientError::InvalidResponse("EOF".to_owned())),
        _ => Ok((bytes, head)),
    }
}

/// Adds the reasons for which a node ends a download, because the error of a stream names none.
fn explain_interruption(mut error: ClientError) -> ClientError {
    if let ClientError::Connection { cause, .. } = &mut error {
        *cause += "; the snapshot is incomplete. A node ends a download that is read too slowly, \
                   or whose memory it needs: see its log, and save to a local file";
    }
    error
}

impl Client {
    /// `GET /v1/cluster/snapshot`: writes a snapshot file to `path`, or to its target if it is a
    /// symbolic link.
    ///
    /// The file appears only when it is complete, and only its owner can read it. If the cluster
    /// cannot make a snapshot, a single server makes one from its local data.
    ///
    /// Only `force` replaces a file that has content.
    ///
    /// # Errors
    ///
    /// [`ClientError::File`] or [`ClientError::SnapshotExists`], in
    /// addition to the errors of any call.
    pub async fn save_snapshot(
        &self,
        path: &Path,
        force: bool,
    ) -> Result<SavedSnapshot, ClientError> {
        let file_error = |operation| move |source| ClientError::file(operation, path, source);
        let target = replaceable_target(path).map_err(file_error("open"))?;

        // Fail before the download if the file would disappear with the container, because no
        // volume is mounted on its directory.
        image_volume::check_mounted(target.parent().unwrap_or(&target))
            .map_err(file_error("open"))?;

        let created = if force {
            OutputFile::create(&target, PRIVATE, IfExists::Replace)
        } else {
            OutputFile::create_unless_used(&target, PRIVATE)
        };
        let mut file = created.map_err(|error| match error.kind() {
            ErrorKind::AlreadyExists => ClientError::SnapshotExists(path.to_owned()),
            _ => file_error("open")(error),
        })?;

        let write = async |chunk: &[u8]| file.write_all(chunk).map_err(file_error("write"));
        let saved = self.stream_snapshot(write).await?;
        file.finish().map_err(file_error("write"))?;
        Ok(saved)
    }

    /// Writes a snapshot to standard output, like [`Self::save_snapshot`] to a file. Blocks while
    /// the reader is slow.
    ///
    /// # Errors
    ///
    /// [`ClientError::File`], in addition to the errors of any call. A part of the snapshot may
    /// have been written.
    pub async fn print_snapshot(&self) -> Result<SavedSnapshot, ClientError> {
        let write = async |chunk: &[u8]| {
            let mut stdout = std::io::stdout().lock();
            stdout
                .write_all(chunk)
                .and_then(|()| stdout.flush())
                .map_err(|source| ClientError::file("write", Path::new("standard output"), source))
        };
        self.stream_snapshot(write).await
    }

    /// Passes a snapshot to `write` in chunks, like [`Self::save_snapshot`] to a file.
    ///
    /// # Errors
    ///
    /// The first error of `write`, in addition to the errors of any call. A part of the snapshot
    /// may have been passed.
    pub async fn stream_snapshot(
        &self,
        write: impl AsyncFnMut(&[u8]) -> Result<(), ClientError>,
    ) -> Result<SavedSnapshot, ClientError> {
        let (response, stale) = self.request_snapshot_with_fallback().await?;
        let (bytes, head) = download(self, response, write).await?;
        let summary = self.inspect(head).await;
        Ok(SavedSnapshot {
            bytes,
            summary,
            old: stale,
        })
    }

    /// Requests a snapshot from the cluster, and falls back to a single server's local data on 503.
    async fn request_snapshot_with_fallback(
        &self,
    ) -> Result<(ServerResponse, Option<StaleSnapshot>), ClientError> {
        let reason = match self.request_snapshot(routes::CLUSTER_SNAPSHOT).await {
            Err(ClientError::Api {
                status: 503,
                message,
                ..
            }) => message,
            other => return other.map(|response| (response, None)),
        };

        match self.request_snapshot(routes::CLUSTER_SNAPSHOT_ALONE).await {
            Ok(response) => {
                let complete_until = response.last_modified();
                let stale = StaleSnapshot {
                    reason,
                    complete_until,
                };
                Ok((response, Some(stale)))
            }
            // Report the first error, which is more informative. An old server may not even support
            // the fallback.
            Err(_) => Err(ClientError::api(503, reason)),
        }
    }

    /// Requests a summary of the snapshot that begins with `head`. Returns `None` if the header is
    /// invalid, or the server provides no summary.
    async fn inspect(&self, head: Vec<u8>) -> Option<SnapshotSummary> {
        SnapshotHeader::read(&mut head.as_slice()).ok()?;

        let call = Call::new(Method::POST, routes::CLUSTER_SNAPSHOT_INSPECT).with_body(head);
        let summary = async {
            let response = self.send(&call).await?;
            read(
                response,
                RESPONSE_BYTES_MAX,
                cluster::parse_snapshot_summary,
            )
            .await
        };
        // Ignore the error: a missing summary must not prevent saving the snapshot.
        summary.await.ok()
    }

    /// Requests a snapshot and returns the response with its body still unread.
    async fn request_snapshot(&self, path: &str) -> Result<ServerResponse, ClientError> {
        let mut call = Call::new(Method::GET, path);
        call.timeout = None;

        let response = tokio::time::timeout(PREPARE_TIMEOUT, self.send(&call)).await;
        let Ok(response) = response else {
            let first = self.endpoint_urls.first().map_or("", String::as_str);
            return Err(ClientError::timeout(
                "Get".to_owned(),
                format!("{first}{path}"),
                format!("no response for {} seconds", PREPARE_TIMEOUT.as_secs()),
            ));
        };

        let response = response?.into_success().await?;
        match response.content_type() {
            // Check the content type, so that a proxy's HTML page isn't saved as a snapshot and
            // noticed only during a restore.
            SNAPSHOT_CONTENT_TYPE => Ok(response),
            other => Err(ClientError::InvalidResponse(format!(
                "kes: invalid server response: expected a snapshot, not '{other}'"
            ))),
        }
    }
}
