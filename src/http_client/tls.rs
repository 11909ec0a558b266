//! TLS configuration of the client: server verification and the client certificate.
//!
//! Pinned certificates are trusted in addition to the system's roots, but only for servers at a
//! loopback address.

mod credentials;
mod files;
pub(crate) mod options;
mod reloading;

use std::io;
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use keswick_base::os::watched_files::Reloaded;
use keswick_crypto::tls::certificate::{self, CertificateRequest};
use keswick_crypto::tls::pem::PemError;
use keswick_crypto::tls::server_verifier::TrustedServerVerifier;
use keswick_crypto::tls::system_roots::{system_root_paths, system_roots};
use keswick_resolver::{Resolver, Security};
use rustls::Error;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;

pub use self::credentials::{Credentials, TrustedServerCertificates};
use self::reloading::{ReloadingCertificate, ReloadingVerifier};

/// Validity of the certificate that is generated for an API key.
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(90 * 24 * 3600);

/// Why a TLS configuration cannot be built.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The private key doesn't match the certificate.
    #[error("tls: private key does not match public key")]
    KeyMismatch,
    /// The credentials cannot be used.
    #[error("tls: {0}")]
    InvalidCredentials(String),
    /// A file with certificates or a private key is unreadable or invalid.
    #[error("{0}")]
    File(String),
    /// rustls rejects the settings.
    #[error("kes: failed to set up the client: {0}")]
    Setup(Box<dyn std::error::Error + Send + Sync>),
}

/// TLS configurations for loopback servers and for all other servers.
pub struct TlsConfigs {
    /// Configuration that also trusts the pinned certificates.
    pub loopback: rustls::ClientConfig,
    /// Configuration for servers on other hosts.
    pub remote: rustls::ClientConfig,
}

impl TlsConfigs {
    /// Builds both configurations. Reads the system's root certificates if `trust` needs them.
    pub fn new(
        credentials: Credentials,
        trust: TrustedServerCertificates,
    ) -> Result<Self, TlsError> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let certificate = client_certificate(credentials, &provider)?;

        let (loopback, remote): (Arc<dyn ServerCertVerifier>, Arc<dyn ServerCertVerifier>) =
            match trust {
                TrustedServerCertificates::Insecure => {
                    let any = Arc::new(AcceptAnyServer);
                    (any.clone(), any)
                }
                TrustedServerCertificates::File(path) => {
                    let roots = TrustedRoots {
                        others: vec![path],
                        ..TrustedRoots::default()
                    };
                    let verifier = server_verifier(roots, Vec::new(), &provider)?;
                    (Arc::clone(&verifier), verifier)
                }
                TrustedServerCertificates::Pinned(pinned) => {
                    let roots = TrustedRoots {
                        system: true,
                        ..TrustedRoots::default()
                    };
                    let remote = server_verifier(roots.clone(), Vec::new(), &provider)?;
                    if pinned.is_empty() {
                        (Arc::clone(&remote), remote)
                    } else {
                        (server_verifier(roots, pinned, &provider)?, remote)
                    }
                }
            };

        Ok(Self {
            loopback: config(loopback, certificate.clone(), &provider)?,
            remote: config(remote, certificate, &provider)?,
        })
    }
}

/// Root certificates for verifying a server.
#[derive(Clone, Default)]
struct TrustedRoots {
    /// Whether to trust the system's root certificates.
    system: bool,
    /// Files or directories with additional root certificates.
    others: Vec<PathBuf>,
    /// Additional root certificates that are in no file.
    certificates: Vec<CertificateDer<'static>>,
    /// Name for which the roots must vouch, instead of the host in the server's address.
    server_name: Option<ServerName<'static>>,
}

/// Builds the TLS configuration for a third-party service, with `credentials` as the client
/// certificate. Without `roots`, any server is accepted. The caller chooses the ALPN protocols.
///
/// # Errors
///
/// [`TlsError`] if the credentials are invalid, or the private key doesn't match the certificate.
fn config_for_service(
    roots: Option<TrustedRoots>,
    credentials: Credentials,
) -> Result<rustls::ClientConfig, TlsError> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let certificate = client_certificate(credentials, &provider)?;
    let verifier = match roots {
        Some(roots) => server_verifier(roots, Vec::new(), &provider)?,
        None => Arc::new(AcceptAnyServer),
    };
    config(verifier, certificate, &provider)
}

/// Returns the chain of at least one certificate that the server at `host` and `port` presents,
/// without verifying it. Sends no request. Blocks for up to `timeout` in each step.
///
/// # Errors
///
/// Fails if the connection or the handshake fails.
pub fn presented_chain(
    host: &str,
    port: u16,
    timeout: Duration,
) -> io::Result<Vec<CertificateDer<'static>>> {
    // Present a certificate too, so that the server logs no failed handshake.
    let credentials =
        Credentials::ApiKey(keswick_crypto::api_key::ApiKey::generate().map_err(io::Error::other)?);
    let configs = TlsConfigs::new(credentials, TrustedServerCertificates::Insecure)
        .map_err(io::Error::other)?;

    let name = host.to_owned().try_into().map_err(io::Error::other)?;
    let mut session =
        rustls::ClientConnection::new(Arc::new(configs.remote), name).map_err(io::Error::other)?;

    // Connect to the first address that accepts, or else keep the last error.
    let mut socket = Err(io::ErrorKind::NotFound.into());
    for address in Resolver::system().resolve_blocking(host, port, Security::Tls)? {
        socket = socket.or_else(|_| TcpStream::connect_timeout(&address, timeout));
    }
    let mut socket = socket?;
    socket.set_read_timeout(Some(timeout))?;

    let handshake = session.complete_io(&mut socket);
    // The chain is useful even if the handshake has failed afterwards.
    if let Some(chain @ [_, ..]) = session.peer_certificates() {
        return Ok(chain.to_vec());
    }
    handshake?;
    Err(io::ErrorKind::TimedOut.into())
}

fn server_verifier(
    roots: TrustedRoots,
    pinned: Vec<CertificateDer<'static>>,
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<dyn ServerCertVerifier>, TlsError> {
    let mut paths = roots.others.clone();
    if roots.system {
        paths.extend(system_root_paths());
    }

    let server_name = roots.server_name.clone();
    let own_provider = Arc::clone(provider);
    let read = move || {
        let mut trusted = roots.certificates.clone();
        for path in &roots.others {
            trusted.extend(files::load_ca_certificates(path)?);
        }
        if roots.system {
            trusted.extend(system_roots());
        }

        TrustedServerVerifier::new(trusted, pinned.clone(), &own_provider)
            .map(Arc::new)
            .map_err(|error| TlsError::Setup(error.into()))
    };

    Ok(Arc::new(ReloadingVerifier {
        verifier: Reloaded::new(paths, read)?,
        server_name,
    }))
}

fn config(
    verifier: Arc<dyn ServerCertVerifier>,
    certificate: Option<Arc<ReloadingCertificate>>,
    provider: &Arc<CryptoProvider>,
) -> Result<rustls::ClientConfig, TlsError> {
    let builder = rustls::ClientConfig::builder_with_provider(Arc::clone(provider))
        .with_safe_default_protocol_versions()
        .map_err(|error| TlsError::Setup(error.into()))?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match certificate {
        Some(certificate) => builder.with_client_cert_resolver(certificate),
        None => builder.with_no_client_auth(),
    };

    // A resumed session would keep the former client certificate, and the trust in a CA that has
    // been removed.
    config.resumption = rustls::client::Resumption::disabled();
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(config)
}

/// Returns the certificate that the client presents, or `None` if it has no credentials.
fn client_certificate(
    credentials: Credentials,
    provider: &Arc<CryptoProvider>,
) -> Result<Option<Arc<ReloadingCertificate>>, TlsError> {
    let (chain, key) = match credentials {
        Credentials::None => return Ok(None),
        Credentials::Certificate { chain, key } => (chain, key),
        Credentials::Files {
            chain,
            key,
            identity,
        } => {
            let paths = vec![chain.clone(), key.clone()];
            let provider = Arc::clone(provider);
            let read = move || {
                let (chain, key) = files::client_certificate(&chain, &key, identity.as_ref())?;
                certified_key(chain, key, &provider)
            };

            return Ok(Some(Arc::new(ReloadingCertificate(Reloaded::new(
                paths, read,
            )?))));
        }
        Credentials::ApiKey(api_key) => {
            let request = CertificateRequest {
                common_name: None,
                dns: &[],
                ips: &[],
                not_after: CERTIFICATE_LIFETIME,
                server_auth: false,
            };
            let certificate =
                certificate::self_signed(&api_key, &request).map_err(|error| unusable(&error))?;

            let pkcs8 = PrivatePkcs8KeyDer::from(api_key.to_pkcs8_der().expose()).clone_key();
            (vec![certificate], PrivateKeyDer::Pkcs8(pkcs8))
        }
    };

    let key = certified_key(chain, key, provider)?;
    let fixed = Reloaded::new(Vec::new(), move || Ok::<_, TlsError>(Arc::clone(&key)))?;
    Ok(Some(Arc::new(ReloadingCertificate(fixed))))
}

fn unusable(error: &dyn std::error::Error) -> TlsError {
    TlsError::InvalidCredentials(error.to_string())
}

/// Combines a certificate chain with its private key, after checking that they belong together.
fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    provider: &CryptoProvider,
) -> Result<Arc<CertifiedKey>, TlsError> {
    let signing_key = provider
        .key_provider
        .load_private_key(key)
        .map_err(|_| unusable(&PemError::UnsupportedPrivateKey))?;

    // Compare the keys by hand, because `CertifiedKey::keys_match` can't parse X.509 version 1
    // certificates.
    let leaf = chain
        .first()
        .ok_or(Error::NoCertificatesPresented)
        .map_err(|error| unusable(&error))?;
    let certified_public_key = certificate::spki_of(leaf).map_err(|error| unusable(&error))?;
    // Some signing keys don't expose their public key. In that case the server detects a mismatch.
    let key = signing_key.public_key();
    if key.is_some_and(|key| key.as_ref() != certified_public_key) {
        return Err(TlsError::KeyMismatch);
    }

    Ok(Arc::new(CertifiedKey::new(chain, signing_key)))
}

/// Verifier that accepts any server certificate. The server must still prove that it has the
/// private key.
#[derive(Debug)]
struct AcceptAnyServer;

impl ServerCertVerifier for AcceptAnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    keswick_crypto::standard_signature_methods!();
}

#[cfg(test)]
mod tests;
