//! TLS settings of remote keystores: trusted CAs and the client certificate.

use std::path::PathBuf;

use keswick_crypto::tls::pem;
use rustls::pki_types::ServerName;

use crate::tls::{self, Credentials, TrustedRoots};

/// CAs that are trusted to verify the service.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Roots {
    /// The system's CAs.
    #[default]
    System,
    /// Only the CAs in this file or directory.
    Only(PathBuf),
    /// Only the CAs in this PEM text.
    OnlyPem(String),
    /// The system's CAs, plus those in this file or directory.
    SystemAnd(PathBuf),
    /// The system's CAs, plus those in each of these files.
    SystemAndFiles(Vec<PathBuf>),
    /// The service is not verified. Never use this for a service that stores or receives keys.
    Unverified,
}

/// TLS settings of a service.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TlsOptions {
    /// CAs that are trusted to verify the service.
    pub roots: Roots,
    /// PEM files with the client's certificate chain and private key, in this order.
    pub client_certificate: Option<(PathBuf, PathBuf)>,
    /// Name that the service's certificate must have, instead of the host in its address.
    pub server_name: Option<String>,
}

/// Error from creating an HTTP client: a TLS file is unusable, or there is no address.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct SetUpError(String);

impl SetUpError {
    pub(crate) fn new(problem: impl ToString) -> Self {
        Self(problem.to_string())
    }
}

impl TlsOptions {
    /// Reads the CA and certificate files, and builds the TLS config. Each new connection reads
    /// changed files again.
    pub(crate) fn load(&self) -> Result<rustls::ClientConfig, SetUpError> {
        let credentials = match &self.client_certificate {
            None => Credentials::None,
            Some((chain, key)) => Credentials::Files {
                chain: chain.clone(),
                key: key.clone(),
                identity: None,
            },
        };
        self.load_with_credentials(credentials)
    }

    /// Builds the TLS config with `credentials` instead of the configured client certificate.
    pub(crate) fn load_with_credentials(
        &self,
        credentials: Credentials,
    ) -> Result<rustls::ClientConfig, SetUpError> {
        let server_name = self.server_name.as_ref().map(|name| {
            ServerName::try_from(name.clone())
                .map_err(|_| SetUpError(format!("'{name}' is not a valid TLS server name")))
        });
        let defaults = TrustedRoots {
            server_name: server_name.transpose()?,
            ..TrustedRoots::default()
        };

        let trusted = |system, others| {
            Some(TrustedRoots {
                system,
                others,
                ..defaults.clone()
            })
        };
        let roots = match &self.roots {
            Roots::System => trusted(true, Vec::new()),
            Roots::Only(path) => trusted(false, vec![path.clone()]),
            Roots::OnlyPem(text) => Some(TrustedRoots {
                certificates: pem::certificates(text.as_bytes())
                    .map_err(|_| SetUpError::new("the CA's text has no valid certificate"))?,
                ..defaults.clone()
            }),
            Roots::SystemAnd(path) => trusted(true, vec![path.clone()]),
            Roots::SystemAndFiles(paths) => trusted(true, paths.clone()),
            Roots::Unverified => None,
        };

        let mut config = tls::config_for_service(roots, credentials)
            .map_err(|error| SetUpError(error.to_string()))?;

        // Use HTTP/1.1, so that a dead connection fails only one request.
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(config)
    }
}
