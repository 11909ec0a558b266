//! Errors of building a client from the environment.

use std::io;
use std::path::PathBuf;

use keswick_base::os::files::FileError;
use keswick_client::ClientError;
use keswick_crypto::api_key::ApiKeyError;
use keswick_crypto::random::RandomError;
use keswick_crypto::tls::certificate::CertificateError;
use keswick_crypto::tls::pem::PemError;
use keswick_deployment::DeploymentError;

/// Variable that names a file with the API key, for containers without a shell. It applies only if
/// there are no other credentials.
pub(crate) const API_KEY_FILE: &str = "KES_API_KEY_FILE";

/// Error while building a client.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
    /// Neither an API key nor a key pair is configured.
    #[error("no API key specified. Consider setting MINIO_KES_API_KEY")]
    NoCredentials,
    /// Both an API key and a private key file are configured.
    #[error("API key and private key file cannot be used at the same time")]
    ApiKeyAndKeyFile,
    /// Both an API key and a certificate file are configured.
    #[error("API key and certificate file cannot be used at the same time")]
    ApiKeyAndCertFile,
    /// A private key file is configured without a certificate file.
    #[error("no certificate file specified. Consider setting MINIO_KES_CERT_FILE")]
    NoCertFile,
    /// A certificate file is configured without a private key file.
    #[error("no private key file specified. Consider setting MINIO_KES_KEY_FILE")]
    NoKeyFile,
    /// The API key is malformed.
    #[error("parsing API key: {0}")]
    ApiKey(#[from] ApiKeyError),
    /// An identity was given instead of an API key.
    #[error("parsing API key: {0}")]
    IdentityAsApiKey(ApiKeyError),
    /// The API key has bytes that are not UTF-8.
    #[error(
        "parsing API key: it is not UTF-8 text; if it comes from a file in UTF-16, save that file \
         as UTF-8"
    )]
    ApiKeyEncoding,
    /// The file with the API key cannot be read, or has no API key.
    #[error("reading {API_KEY_FILE}: {0}")]
    ApiKeyFile(Box<DeploymentError>),
    /// The certificate file cannot be read.
    #[error("reading certificate file: {0}")]
    CertFile(FileError),
    /// The certificate file holds no certificate.
    #[error("reading certificate file: '{}': {source}", path.display())]
    CertPem {
        /// Path of the certificate file.
        path: PathBuf,
        source: PemError,
    },
    /// The certificate is malformed.
    #[error("reading certificate file: {0}")]
    Certificate(CertificateError),
    /// The private key file cannot be read.
    #[error("reading private key file: {0}")]
    KeyFile(FileError),
    /// The private key file holds no private key.
    #[error("failed to read TLS private key: no PEM-encoded private key found")]
    NoPrivateKey,
    /// The private key cannot be used.
    #[error("failed to read TLS private key: '{}': {source}", path.display())]
    KeyPem {
        /// Path of the private key file.
        path: PathBuf,
        source: PemError,
    },
    /// The password cannot be read.
    #[error("reading password: {0}")]
    Password(io::Error),
    /// The key share cannot be read.
    #[error("reading key share: {0}")]
    KeyShare(io::Error),
    /// The password of the private key is wrong.
    #[error("incorrect password")]
    IncorrectPassword,
    /// Decrypting the private key failed for a reason other than a wrong password.
    #[error("failed to decrypt private key: {0}")]
    Decrypt(PemError),
    /// The random number generator of the operating system failed.
    #[error(transparent)]
    Random(#[from] RandomError),
    /// The client cannot be set up.
    #[error(transparent)]
    Client(#[from] ClientError),
}
