//! Why work on a directory has failed.

use std::path::PathBuf;

use keswick_base::os::files::FileError;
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
