//! Errors of the storage.

use std::error::Error;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;

use keswick_base::version::VERSION;
use keswick_state_machine::MinimumRelease;
use keswick_state_machine::codec::{CodecError, DecodeErrorCause};
use keswick_state_machine::image::ImageError;

use crate::dir::{DirError, RECOVERY_ADVICE};

/// Advice in error messages about a corrupted database, for a node that has the only copy of the
/// keys.
const LAST_COPY_ADVICE: &str = "If no other members have the keys, keep the directory instead: \
                                'kes cluster recover' saves the readable data with '--save FILE', \
                                or continues with it with '--alone'";

/// A failed read or write. Most errors are fatal: the node must stop. The exceptions include
/// [`Self::Closed`], a rejected Raft snapshot, and a failure to build a Raft snapshot, which is
/// retried. Only acknowledged writes are guaranteed to be on disk.
#[derive(Debug, Clone, thiserror::Error)]
pub enum DbError {
    /// The storage was closed.
    #[error("the storage is closed")]
    Closed,
    /// An earlier operation failed, so the storage no longer writes.
    #[error("storage is read-only after a failure: {0}")]
    Failed(Arc<str>),
    /// An I/O operation failed.
    #[error("failed to {action}: {source}")]
    Io {
        /// Operation that failed.
        action: &'static str,
        /// Error from the operating system.
        source: Arc<io::Error>,
    },
    /// The database engine failed.
    #[error("the database failed: {0}")]
    Engine(Arc<io::Error>),
    /// The database engine panicked.
    #[error("the database panicked while the node tried to {0}")]
    Panicked(&'static str),
    /// The stored data is inconsistent.
    #[error("stored data is corrupted: {0}")]
    Damaged(String),
    /// A stored value can't be decoded or encoded.
    #[error("{what}: {source}")]
    Codec {
        /// Description of the value.
        what: &'static str,
        /// Error from the codec.
        source: Arc<CodecError>,
    },
    /// The image in a Raft snapshot can't be read or written.
    #[error("snapshot: {0}")]
    Image(Arc<ImageError>),
    /// The cluster has committed a change that only a newer program can apply.
    #[error("this node must be updated to {0}")]
    Outdated(MinimumRelease),
    /// A newer version of this program wrote the data.
    #[error("{0}")]
    Newer(String),
    /// A Raft snapshot doesn't match its metadata.
    #[error("the snapshot was rejected: {0}")]
    SnapshotRefused(String),
    /// A value exceeds the size limit of the database.
    #[error("a value of {bytes} bytes is too large for the database")]
    TooLarge {
        /// Size of the value.
        bytes: usize,
    },
    /// Raft requested a change that would corrupt the log.
    #[error("rejected a change that would corrupt the log: {0}")]
    Contradiction(String),
}

/// Reason why the storage can't be opened. The message tells the operator what to do.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The database is not safe on this operating system.
    #[error("{0}")]
    UnsupportedSystem(&'static str),
    /// The data directory cannot be used.
    #[error(transparent)]
    Dir(#[from] DirError),
    /// The database can't be opened, even after attempts to repair it.
    #[error(
        "failed to open the database in '{path}': {reason}; {RECOVERY_ADVICE}. {LAST_COPY_ADVICE}"
    )]
    Unusable {
        /// Path of the data directory.
        path: String,
        /// Error of the last attempt.
        reason: String,
    },
    /// The database opens, but has lost data that the node relies on.
    #[error(
        "refusing to use the database in '{path}': {reason}; {RECOVERY_ADVICE}. {LAST_COPY_ADVICE}"
    )]
    Untrustworthy {
        /// Path of the data directory.
        path: String,
        /// What is missing or inconsistent.
        reason: String,
    },
    /// A newer version of this program wrote some of the data.
    #[error(
        "the data in '{path}' was written by a newer version of this program than {VERSION} \
         ({reason}); start that version again. The data is not corrupted; keep the directory where \
         it is"
    )]
    Newer {
        /// Path of the data directory.
        path: String,
        /// Description of the newer data.
        reason: String,
    },
    /// The database is intact, but has data that this version doesn't know.
    #[error(
        "the database in '{path}' has data that version {VERSION} of this program cannot read \
         ({reason}); if a newer version has used this directory, start that version again and keep \
         the directory. Only if none has: {RECOVERY_ADVICE}. {LAST_COPY_ADVICE}"
    )]
    Unknown {
        /// Path of the data directory.
        path: String,
        /// Description of the unknown data.
        reason: String,
    },
    /// An I/O operation failed. The data may be intact.
    #[error("failed to open the database in '{path}': {reason}")]
    Io {
        /// Path of the data directory.
        path: String,
        /// Error from the operating system.
        reason: String,
        /// Whether the disk or the user's quota is full.
        is_disk_full: bool,
    },
}

impl OpenError {
    /// Returns whether the storage can't be opened because the disk is full.
    pub fn is_disk_full(&self) -> bool {
        match self {
            Self::Dir(error) => is_caused_by_full_disk(error),
            Self::Io { is_disk_full, .. } => *is_disk_full,
            _ => false,
        }
    }

    /// Returns the error for a failed I/O operation in the data directory at `path`.
    pub(crate) fn io(path: &Path, error: &(dyn Error + 'static)) -> Self {
        Self::Io {
            path: path.display().to_string(),
            reason: error.to_string(),
            is_disk_full: is_caused_by_full_disk(error),
        }
    }

    /// Converts an error from reading the database at `path` into the matching `OpenError`.
    pub(crate) fn from_read_error(path: &Path, error: &DbError) -> Self {
        let path = path.display().to_string();
        let reason = error.to_string();
        match error {
            DbError::Io { .. } => Self::Io {
                path,
                reason,
                is_disk_full: is_caused_by_full_disk(error),
            },
            DbError::Newer(_) => Self::Newer { path, reason },
            DbError::Codec { source, .. } => match source.likely_cause() {
                DecodeErrorCause::Newer => Self::Newer { path, reason },
                DecodeErrorCause::Unknown => Self::Unknown { path, reason },
                DecodeErrorCause::Damaged => Self::Untrustworthy { path, reason },
            },
            // Any other failed read, such as an error or a panic of the engine, counts as
            // corruption.
            _ => Self::Untrustworthy { path, reason },
        }
    }
}

/// Returns whether `error`, or one of its causes, says that the disk or the quota is full.
fn is_caused_by_full_disk(error: &(dyn Error + 'static)) -> bool {
    // Following `Error::source` is not enough. On an `io::Error` it skips the wrapped error, and an
    // error inside an `Arc` can't be downcast. Both are therefore unwrapped by hand.
    if let Some(error) = error.downcast_ref::<io::Error>() {
        return matches!(
            error.kind(),
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
        ) || error
            .get_ref()
            .is_some_and(|inner| is_caused_by_full_disk(inner));
    }

    match error.downcast_ref() {
        Some(DbError::Io { source, .. } | DbError::Engine(source)) => {
            is_caused_by_full_disk(&**source)
        }
        Some(DbError::Image(source)) => is_caused_by_full_disk(&**source),
        _ => error.source().is_some_and(is_caused_by_full_disk),
    }
}

/// Converts an error of sled, and keeps both its message and its kind.
pub(crate) fn to_io_error(error: sled::Error) -> io::Error {
    match &error {
        sled::Error::Io(source) => io::Error::new(source.kind(), error),
        _ => io::Error::other(error),
    }
}

impl From<sled::Error> for DbError {
    fn from(error: sled::Error) -> Self {
        Self::Engine(Arc::new(to_io_error(error)))
    }
}

impl From<ImageError> for DbError {
    fn from(error: ImageError) -> Self {
        Self::Image(Arc::new(error))
    }
}

/// Runs `work` and converts a panic into an error, because sled panics on some kinds of corruption.
pub(crate) fn catch_panic<T>(
    action: &'static str,
    work: impl FnOnce() -> Result<T, DbError>,
) -> Result<T, DbError> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or(Err(DbError::Panicked(action)))
}

impl DbError {
    /// Returns whether the error is caused by data that a newer version of this program wrote.
    pub fn is_from_newer_version(&self) -> bool {
        match self {
            Self::Newer(_) => true,
            Self::Codec { source, .. } => source.likely_cause() == DecodeErrorCause::Newer,
            Self::Image(error) => match &**error {
                ImageError::UnknownVersion(_) => true,
                ImageError::Record(source) => source.likely_cause() == DecodeErrorCause::Newer,
                _ => false,
            },
            _ => false,
        }
    }

    /// Returns a function for `map_err` that wraps an I/O error. `action` completes the message
    /// "failed to …".
    pub(crate) fn io(action: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io {
            action,
            source: Arc::new(source),
        }
    }

    /// Returns a function for `map_err` that wraps a codec error. `what` describes the value.
    pub(crate) fn codec(what: &'static str) -> impl FnOnce(CodecError) -> Self {
        move |source| Self::Codec {
            what,
            source: Arc::new(source),
        }
    }
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn a_full_disk_is_recognized_in_every_wrapper_but_not_in_a_path() {
        let path = Path::new("/quota exceeded");
        for (errno, is_full) in [
            (Errno::NOSPC, true),
            (Errno::DQUOT, true),
            (Errno::IO, false),
        ] {
            let directory_error = || DirError::Io {
                action: "create",
                path: path.to_owned(),
                source: errno.into(),
            };
            let engine_error = sled::Error::Io(errno.into());
            let errors = [
                // sled reports clones of its first error, which have no error number.
                engine_error.clone().into(),
                engine_error.into(),
                ImageError::Io(errno.into()).into(),
                DbError::io("write")(errno.into()),
                DbError::io("write")(io::Error::other(directory_error())),
            ];

            assert_eq!(OpenError::from(directory_error()).is_disk_full(), is_full);
            for error in errors {
                assert_eq!(
                    OpenError::io(path, &error).is_disk_full(),
                    is_full,
                    "{error}"
                );
            }
        }
    }
}
