//! Writes a file atomically. The file appears at its path only when complete, and only its owner can read it.

use std::io;
use std::path::{Path, PathBuf};

use tokio::fs::{self, File, OpenOptions};
use tokio::io::AsyncWriteExt;

use super::error::ClientError;
use super::retry;

/// Replaces the file at `path` with one that has `content` and that only its owner can read.
///
/// # Errors
///
/// [`ClientError::File`] if the file can't be written, or if `path` exists and is not a regular file.
pub async fn write_private_file(path: &Path, content: &[u8]) -> Result<(), ClientError> {
    let mut file = AtomicFile::create(path).await?;
    file.write(content).await?;
    file.finish().await
}

/// A file that is being written under a temporary name. Dropping it before [`Self::finish`] removes the file.
pub(super) struct AtomicFile {
    file: File,
    path: PathBuf,
    /// Temporary path of the file, or `None` once it has been renamed.
    temporary: Option<PathBuf>,
}

impl AtomicFile {
    /// Starts a file that will replace any existing file at `path`.
    pub(super) async fn create(path: &Path) -> Result<Self, ClientError> {
        let failed = |source| ClientError::file("open", path, source);
        // Accept only regular files, because the rename would also replace a device or a symlink.
        match fs::symlink_metadata(path).await {
            Ok(metadata) if !metadata.is_file() => {
                return Err(failed(io::Error::other("not a regular file")));
            }
            _ => {}
        }
        let mut name = path.as_os_str().to_owned();
        name.push(format!(".{:08x}.tmp", retry::random_number()));
        let temporary = PathBuf::from(name);
        let file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&temporary)
            .await
            .map_err(failed)?;
        Ok(Self {
            file,
            path: path.to_owned(),
            temporary: Some(temporary),
        })
    }

    /// Changes the final path of the file. The new path must be in the same directory.
    pub(super) fn set_final_path(&mut self, path: PathBuf) {
        self.path = path;
    }

    pub(super) async fn write(&mut self, bytes: &[u8]) -> Result<(), ClientError> {
        let written = self.file.write_all(bytes).await;
        written.map_err(|source| ClientError::file("write", &self.path, source))
    }

    /// Syncs the file to disk and renames it to its final path.
    pub(super) async fn finish(mut self) -> Result<(), ClientError> {
        let finished = self.publish().await;
        finished.map_err(|source| ClientError::file("write", &self.path, source))
    }

    async fn publish(&mut self) -> io::Result<()> {
        self.file.flush().await?;
        self.file.sync_all().await?;
        if let Some(temporary) = &self.temporary {
            fs::rename(temporary, &self.path).await?;
            self.temporary = None;
        }
        let directory = match self.path.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => parent,
            _ => Path::new("."),
        };
        File::open(directory).await?.sync_all().await
    }
}

impl Drop for AtomicFile {
    fn drop(&mut self) {
        if let Some(temporary) = &self.temporary {
            // Ignore the error: it can't be reported here, and the `.tmp` suffix identifies a leftover file.
            let _ = std::fs::remove_file(temporary);
        }
    }
}
