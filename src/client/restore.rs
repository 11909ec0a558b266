//! Uploads a snapshot file to a cluster in chunks, to restore it or to merge missing keys from it.
//!
//! All chunks go to the server that started the upload, because no other server knows about the
//! upload.

use std::io;
use std::path::Path;

use keswick_base::os::input_file;
use keswick_wire::cluster::{self, MergeSummary, RESTORE_CHUNK_BYTES_MAX, RestoreSummary};
use keswick_wire::routes;
use percent_encoding::utf8_percent_encode;
use reqwest::Method;
use tokio::fs::File;
use tokio::io::AsyncReadExt;

use crate::cluster::REWRITE_TIMEOUT;
use crate::endpoint::Endpoint;
use crate::error::ClientError;
use crate::snapshot::SNAPSHOT_BYTES_MAX;
use crate::transport::{Call, ServerResponse};
use crate::{Client, PATH_SEGMENT, RESPONSE_BYTES_MAX, read};

/// Size limit for a merge response. Large enough for three lists of `MERGED_NAMES_MAX` key names.
const MERGE_BYTES_MAX: usize = 4 << 20;

impl Client {
    /// Restores the snapshot file at `path` and returns a summary of the restored data.
    ///
    /// Nothing changes until the whole file has arrived. After an error the restore can be started
    /// again, which replaces an unfinished upload. The final request is not retried: if its
    /// response is lost, only the cluster status shows the outcome.
    ///
    /// # Errors
    ///
    /// [`ClientError::File`] if the file cannot be read, in addition to the errors of any call.
    pub async fn restore_snapshot(&self, path: &Path) -> Result<RestoreSummary, ClientError> {
        let mut file = open(path).await?;
        self.restore_snapshot_from(async || next_chunk(&mut file, path).await)
            .await
    }

    /// Restores a snapshot like [`Self::restore_snapshot`]. `next_part` returns its parts, and an
    /// empty one at the end.
    ///
    /// # Errors
    ///
    /// The first error of `next_part`, in addition to the errors of any call.
    pub async fn restore_snapshot_from(
        &self,
        next_part: impl AsyncFnMut() -> Result<Vec<u8>, ClientError>,
    ) -> Result<RestoreSummary, ClientError> {
        let begin = routes::CLUSTER_RESTORE_BEGIN;
        let commit = routes::CLUSTER_RESTORE_COMMIT;
        let response = self.upload(next_part, begin, commit).await?;
        read(response, RESPONSE_BYTES_MAX, cluster::parse_restore_summary).await
    }

    /// Adds missing keys to the cluster from the snapshot file at `path`. With `is_trial`, only
    /// reports the keys that would be added.
    ///
    /// A failed merge can be retried.
    ///
    /// # Errors
    ///
    /// [`ClientError::File`] if the file cannot be read, in addition to the usual request errors.
    pub async fn merge_snapshot(
        &self,
        path: &Path,
        is_trial: bool,
    ) -> Result<MergeSummary, ClientError> {
        let mut file = open(path).await?;
        self.merge_snapshot_from(async || next_chunk(&mut file, path).await, is_trial)
            .await
    }

    /// Merges a snapshot like [`Self::merge_snapshot`]. `next_part` returns its parts, and an empty
    /// one at the end.
    ///
    /// # Errors
    ///
    /// The first error of `next_part`, in addition to the errors of any call.
    pub async fn merge_snapshot_from(
        &self,
        next_part: impl AsyncFnMut() -> Result<Vec<u8>, ClientError>,
        is_trial: bool,
    ) -> Result<MergeSummary, ClientError> {
        let end = if is_trial {
            routes::CLUSTER_MERGE_COMPARE
        } else {
            routes::CLUSTER_MERGE_COMMIT
        };
        let response = self
            .upload(next_part, routes::CLUSTER_MERGE_BEGIN, end)
            .await?;
        read(response, MERGE_BYTES_MAX, cluster::parse_merge_summary).await
    }

    /// Uploads a snapshot file. `begin` and `end` are the API routes that start and complete the
    /// upload.
    async fn upload(
        &self,
        next_part: impl AsyncFnMut() -> Result<Vec<u8>, ClientError>,
        begin: &str,
        end: &str,
    ) -> Result<ServerResponse, ClientError> {
        let response = self.send(&Call::new(Method::POST, begin)).await?;
        let endpoint = response.endpoint.clone();
        let upload = read(response, RESPONSE_BYTES_MAX, cluster::parse_restore_begun).await?;
        let id = utf8_percent_encode(&upload.id, PATH_SEGMENT).to_string();

        self.send_chunks(&endpoint, &id, next_part).await?;
        let call = Call::new(Method::POST, format!("{end}{id}")).with_timeout(REWRITE_TIMEOUT);
        self.send_once_to(&endpoint, &call).await
    }

    /// Sends the chunks in order. A chunk whose response is lost is resent with the same offset.
    async fn send_chunks(
        &self,
        endpoint: &Endpoint,
        id: &str,
        mut next_part: impl AsyncFnMut() -> Result<Vec<u8>, ClientError>,
    ) -> Result<(), ClientError> {
        let mut offset = 0;
        loop {
            let part = next_part().await?;
            if part.is_empty() {
                return Ok(());
            }

            for chunk in part.chunks(RESTORE_CHUNK_BYTES_MAX) {
                let size = chunk.len() as u64;
                let path = format!("{}{id}/{offset}", routes::CLUSTER_RESTORE_DATA);
                let call = Call::new(Method::PUT, path).with_body(chunk.to_vec());
                self.send_to(endpoint, &call).await?.into_success().await?;
                offset += size;
                self.count_snapshot_bytes(size);
            }
        }
    }
}

/// Opens a snapshot file or standard input. Fails if a file is not a regular file, is empty or is
/// too large.
async fn open(path: &Path) -> Result<File, ClientError> {
    let file_error =
        |operation: &'static str| move |source| ClientError::file(operation, path, source);
    let file = File::from_std(input_file::open(path).map_err(file_error("open"))?);
    if input_file::is_standard_input(path) {
        return Ok(file);
    }

    let metadata = file.metadata().await.map_err(file_error("stat"))?;
    let problem = match metadata.len() {
        _ if !metadata.is_file() => "not a regular file",
        0 => "file is empty",
        size if size > SNAPSHOT_BYTES_MAX => "file is too large",
        _ => return Ok(file),
    };
    Err(file_error("read")(io::Error::other(problem)))
}

/// Reads the next chunk of up to `RESTORE_CHUNK_BYTES_MAX` bytes. The chunk is empty at the end of
/// the file.
async fn next_chunk(file: &mut File, path: &Path) -> Result<Vec<u8>, ClientError> {
    let mut chunk = Vec::with_capacity(RESTORE_CHUNK_BYTES_MAX);
    let limit = RESTORE_CHUNK_BYTES_MAX as u64;
    file.take(limit)
        .read_to_end(&mut chunk)
        .await
        .map_err(|source| ClientError::file("read", path, source))?;
    Ok(chunk)
}
