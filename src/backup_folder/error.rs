//! Why work on a backup folder has failed.

use keswick_base::os::files::FileError;
use keswick_client::ClientError;

/// Why work on a backup folder has failed.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The backup is not complete, or it is unclear which snapshot to restore. The text says why.
    #[error("{0}")]
    Refused(String),
    /// The server has not listed the snapshots.
    #[error("failed to list the snapshots: {0}")]
    Listing(ClientError),
    /// A file cannot be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    /// A record cannot be serialized.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
}
