//! What a client presents in a TLS handshake, and which servers it trusts.

use std::path::PathBuf;

use keswick_base::identity::Identity;
use keswick_crypto::api_key::ApiKey;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// Credentials that the client presents in the TLS handshake.
pub enum Credentials {
    /// An API key. The client generates a certificate for it, from which the server derives the
    /// identity.
    ApiKey(ApiKey),
    /// An existing certificate with its private key.
    Certificate {
        /// The client certificate, followed by any intermediate certificates.
        chain: Vec<CertificateDer<'static>>,
        /// Private key of the client certificate.
        key: PrivateKeyDer<'static>,
    },
    /// PEM files, which a new connection reads again if they have changed.
    Files {
        /// File with the client certificate, followed by any intermediate certificates.
        chain: PathBuf,
        /// File with the unencrypted private key.
        key: PathBuf,
        /// The identity that the files must keep, or `None` if they may get another key.
        identity: Option<Identity>,
    },
    /// No client certificate. Most servers reject the connection.
    None,
}

/// Which server certificates the client trusts.
pub enum TrustedServerCertificates {
    /// Trust any certificate, without verification.
    Insecure,
    /// Trust the system's root certificates or, if they are set, `SSL_CERT_FILE` and
    /// `SSL_CERT_DIR`. For loopback addresses, also trust the given development server
    /// certificates.
    Pinned(Vec<CertificateDer<'static>>),
    /// Trust only the certificates in this file or directory.
    File(PathBuf),
}
