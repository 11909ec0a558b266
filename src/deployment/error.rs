//! Why work on a directory has failed.

use std::path::PathBuf;

use keswick_backup_folder::BackupError;
use keswick_base::os::files::FileError;
use keswick_client::ClientError;
use keswick_client::wait::WaitError;
use keswick_crypto::api_key::ApiKeyError;
use keswick_crypto::random::RandomError;
use keswick_crypto::tls::certificate::CertificateError;
use keswick_crypto::tls::pem::PemError;

/// Why work on a directory has failed.
#[derive(Debug, thiserror::Error)]
pub enum DeploymentError {
    /// The files or the cluster don't allow the change. The text says what to do.
    #[error("{0}")]
    Refused(String),
    /// The arguments of a command are invalid, or don't fit the directory.
    #[error("{message}")]
    Usage {
        /// Name of the command, such as `kes init`.
        command: &'static str,
        /// What is wrong with the arguments.
        message: String,
    },
    /// The server rejected a request or could not be reached.
    #[error("{context}{source}")]
    Server {
        /// Message prefix that names the failed operation and ends with `": "`.
        context: &'static str,
        /// Error of the request.
        source: ClientError,
    },
    /// A node or the cluster has not reached the awaited state.
    #[error(transparent)]
    Wait(#[from] WaitError),
    /// No snapshot can be chosen in a backup folder.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// A file cannot be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    /// An API key is malformed.
    #[error(transparent)]
    ApiKey(#[from] ApiKeyError),
    /// The file contains no API key.
    #[error("'{}' contains no API key (kes:v1:...)", .0.display())]
    NoApiKey(PathBuf),
    /// The file contains no valid PEM certificate.
    #[error("failed to parse certificate in '{}': {source}", path.display())]
    Certificate {
        /// Path of the file.
        path: PathBuf,
        /// Error of the parser.
        source: PemError,
    },
    /// A certificate cannot be created or decoded.
    #[error(transparent)]
    X509(#[from] CertificateError),
    /// The random number generator of the operating system failed.
    #[error(transparent)]
    Random(#[from] RandomError),
    /// A record cannot be serialized.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
}

impl DeploymentError {
    pub(crate) fn usage(command: &'static str, message: impl Into<String>) -> Self {
        Self::Usage {
            command,
            message: message.into(),
        }
    }

    /// Returns a function that converts the error of a request to [`Self::Server`].
    pub(crate) fn server(context: &'static str) -> impl FnOnce(ClientError) -> Self {
        move |source| Self::Server { context, source }
    }
}
