//! TLS settings of remote keystores: trusted CAs and the client certificate.

use std::path::{Path, PathBuf};

use rustls_pki_types::CertificateDer;
use zeroize::Zeroizing;

use crate::base::os_error;
use crate::client::Credentials;
use crate::client::tls::{self, ServiceRootCertificates};
use crate::crypto::pem;

/// CAs that are trusted to verify the service. Verification can't be disabled.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Roots {
    /// The system's CAs.
    #[default]
    System,
    /// Only the CAs in this file or directory.
    Only(PathBuf),
    /// The system's CAs, plus those in this file or directory.
    SystemAnd(PathBuf),
}

/// TLS settings of a service.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TlsOptions {
    /// CAs that are trusted to verify the service.
    pub roots: Roots,
    /// PEM files with the client's certificate chain and private key, in this order.
    pub client_certificate: Option<(PathBuf, PathBuf)>,
}

/// Error from creating an HTTP client: a TLS file is unusable, or there is no address.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct SetUpError(String);

impl SetUpError {
    pub(super) fn new(problem: impl ToString) -> Self {
        Self(problem.to_string())
    }
}

impl TlsOptions {
    /// Reads the CA and certificate files, and builds the TLS config.
    pub(super) fn load(&self) -> Result<rustls::ClientConfig, SetUpError> {
        let credentials = match &self.client_certificate {
            None => Credentials::None,
            Some((chain, key)) => client_certificate(chain, key)?,
        };
        self.load_with_credentials(credentials)
    }

    /// Builds the TLS config with `credentials` instead of the configured client certificate.
    pub(super) fn load_with_credentials(
        &self,
        credentials: Credentials,
    ) -> Result<rustls::ClientConfig, SetUpError> {
        let roots = match &self.roots {
            Roots::System => ServiceRootCertificates {
                system: true,
                others: Vec::new(),
            },
            Roots::Only(path) => ServiceRootCertificates {
                system: false,
                others: load_ca_certificates(path)?,
            },
            Roots::SystemAnd(path) => ServiceRootCertificates {
                system: true,
                others: load_ca_certificates(path)?,
            },
        };
        let config = tls::config_for_service(roots, credentials);
        let mut config = config.map_err(|error| SetUpError(error.to_string()))?;
        // Use HTTP/1.1, so that a dead connection fails only one request.
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(config)
    }
}

/// Loads the certificates from a file, or from all files in a directory.
fn load_ca_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, SetUpError> {
    if !path.is_dir() {
        return certificates(path);
    }
    let mut all = Vec::new();
    let unreadable = |error: &std::io::Error| SetUpError(os_error::describe("open", path, error));
    for entry in std::fs::read_dir(path).map_err(|error| unreadable(&error))? {
        let file = entry.map_err(|error| unreadable(&error))?.path();
        // Skip subdirectories, such as the `..data` that Kubernetes creates in a mounted volume.
        if !file.is_dir() {
            all.extend(certificates(&file)?);
        }
    }
    match all.is_empty() {
        true => Err(no_certificate(path)),
        false => Ok(all),
    }
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, SetUpError> {
    pem::certificates(&read(path)?).map_err(|_| no_certificate(path))
}

fn no_certificate(path: &Path) -> SetUpError {
    let path = path.display();
    SetUpError(format!(
        "'{path}' does not contain a valid X.509 PEM-encoded certificate"
    ))
}

fn client_certificate(chain: &Path, key: &Path) -> Result<Credentials, SetUpError> {
    let chain = certificates(chain)?;
    let key = pem::private_key(&read(key)?, None)
        .map_err(|error| SetUpError(format!("'{}': {error}", key.display())))?;
    Ok(Credentials::Certificate { chain, key })
}

fn read(path: &Path) -> Result<Zeroizing<Vec<u8>>, SetUpError> {
    let bytes = std::fs::read(path).map(Zeroizing::new);
    bytes.map_err(|error| SetUpError(os_error::describe("open", path, &error)))
}
