//! Errors of the audit log.

use std::io;
use std::path::{Path, PathBuf};

use keswick_base::os::os_error;
use keswick_crypto::random::RandomError;
use keswick_crypto::signature::SigningKeyError;

/// Why the audit log can't be opened.
#[derive(Debug, thiserror::Error)]
pub enum AuditLogError {
    /// A file operation failed.
    #[error("audit: {}", os_error::describe(operation, path, source))]
    Io {
        /// The operation that failed, such as `open`.
        operation: &'static str,
        /// Path of the file.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The key file doesn't contain a valid signing key.
    #[error("audit: {}: {source}", path.display())]
    Key {
        /// Path of the key file.
        path: PathBuf,
        /// Why the key is invalid.
        source: SigningKeyError,
    },
    /// An audit log exists, but its signing key is missing.
    #[error(
        "audit: {missing} is missing, and {signed} was signed with it; restore the key from a \
         copy, or move {signed} and {signed}.head away to start a new chain",
        missing = key.display(), signed = log.display()
    )]
    NoKey {
        /// Expected path of the key file.
        key: PathBuf,
        /// Path of the audit log.
        log: PathBuf,
    },
    /// Users other than the owner and the group can access the key file.
    #[error("audit: {}: the key must be readable only by its owner (mode 0600)", .0.display())]
    OpenKey(PathBuf),
    /// The file is not an audit log.
    #[error("audit: {}: not an audit log; move the file away", .0.display())]
    NotALog(PathBuf),
    /// The file was signed with another key.
    #[error(
        "audit: {} was signed with another key; restore that key, or move the log and its head \
         away",
        .0.display()
    )]
    OtherKey(PathBuf),
    /// The random number generator failed.
    #[error(transparent)]
    Random(#[from] RandomError),
    /// The writer thread can't be started.
    #[error("audit: failed to start a thread: {0}")]
    Thread(io::Error),
}

impl AuditLogError {
    pub(super) fn io(operation: &'static str, path: &Path, source: io::Error) -> Self {
        Self::Io {
            operation,
            path: path.to_owned(),
            source,
        }
    }

    /// Returns whether the error may go away after waiting or freeing disk space.
    pub fn is_transient(&self) -> bool {
        let Self::Io { source, .. } = self else {
            return false;
        };

        matches!(
            source.kind(),
            io::ErrorKind::StorageFull
                | io::ErrorKind::QuotaExceeded
                | io::ErrorKind::ReadOnlyFilesystem
                | io::ErrorKind::FileTooLarge
                | io::ErrorKind::StaleNetworkFileHandle
                | io::ErrorKind::NotConnected
                | io::ErrorKind::HostUnreachable
                | io::ErrorKind::TimedOut
        ) || source.raw_os_error() == Some(keswick_base::os::system::IO_ERROR)
    }
}

/// The request requires an audit record, but the audit log can't be written.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("audit log not writable")]
pub struct AuditLogUnwritable;
