//! Errors of local keys and certificates.

use std::io;
use std::path::PathBuf;

use keswick_base::os::files::FileError;
use keswick_crypto::api_key::ApiKeyError;
use keswick_crypto::random::RandomError;
use keswick_crypto::tls::certificate::CertificateError;
use keswick_crypto::tls::pem::PemError;

/// Error while creating or reading a local key or certificate.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IdentityError {
    /// A file cannot be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    /// The API key is malformed.
    #[error(transparent)]
    ApiKey(#[from] ApiKeyError),
    /// The file contains no valid PEM certificate.
    #[error("failed to parse certificate in '{}': {source}", path.display())]
    Certificate { path: PathBuf, source: PemError },
    /// A certificate cannot be created, or its public key cannot be parsed.
    #[error(transparent)]
    X509(#[from] CertificateError),
    /// The file contains neither a certificate nor a private key.
    #[error("'{}' contains no valid PEM certificate or private key", .0.display())]
    NoKeyOrCertificate(PathBuf),
    /// The private key is not an Ed25519 key in PKCS#8 format.
    #[error(
        "'{}' contains unsupported private key. Only ed25519 private keys are supported",
        .0.display()
    )]
    UnsupportedKey(PathBuf),
    /// The random number generator of the operating system failed.
    #[error(transparent)]
    Random(#[from] RandomError),
    /// A private key cannot be encrypted.
    #[error("failed to encrypt private key: {0}")]
    Encrypt(PemError),
    /// The password cannot be read.
    #[error("{0}")]
    Password(io::Error),
    /// The confirmation doesn't match the password.
    #[error("passwords don't match")]
    PasswordMismatch,
    /// The output file exists and `--force` is not set. The field names the kind of file.
    #[error("{0} already exists. Use --force to overwrite it")]
    Exists(&'static str),
}
