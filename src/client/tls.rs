//! TLS configuration of the client: server verification and the client certificate.
//!
//! Pinned certificates are trusted in addition to the system's roots, but only for servers at a loopback address.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::ResolvesClientCert;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{DigitallySignedStruct, Error, SignatureScheme};

use super::error::ClientError;
use super::{Credentials, TrustedServerCertificates};
use crate::crypto::certificate::{self, CertificateRequest};
use crate::crypto::pem::PemError;
use crate::crypto::server_verifier::TrustedServerVerifier;
use crate::crypto::system_roots::system_roots;

/// Validity of the certificate that is generated for an API key.
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(90 * 24 * 3600);

/// TLS configurations for loopback servers and for all other servers.
pub(super) struct TlsConfigs {
    pub(super) loopback: rustls::ClientConfig,
    pub(super) remote: rustls::ClientConfig,
}

impl TlsConfigs {
    /// Builds both configurations. Reads the system's root certificates if `trust` needs them.
    pub(super) fn new(
        credentials: Credentials,
        trust: TrustedServerCertificates,
    ) -> Result<Self, ClientError> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let certified_key = certified_key(credentials, &provider)?;
        let (loopback, remote): (Arc<dyn ServerCertVerifier>, Arc<dyn ServerCertVerifier>) =
            match trust {
                TrustedServerCertificates::Insecure => {
                    let any = Arc::new(AcceptAnyServer(Arc::clone(&provider)));
                    (any.clone(), any)
                }
                TrustedServerCertificates::Pinned(pinned) => {
                    let roots = system_roots();
                    let remote = server_verifier(roots.clone(), Vec::new(), &provider)?;
                    let loopback = server_verifier(roots, pinned, &provider)?;
                    (Arc::new(loopback), Arc::new(remote))
                }
            };
        Ok(Self {
            loopback: config(loopback, certified_key.clone(), &provider)?,
            remote: config(remote, certified_key, &provider)?,
        })
    }
}

/// Root certificates for verifying a third-party service.
pub(crate) struct ServiceRootCertificates {
    /// Whether to trust the system's root certificates.
    pub(crate) system: bool,
    /// Additional root certificates.
    pub(crate) others: Vec<CertificateDer<'static>>,
}

/// Builds the TLS configuration for a third-party service, with `credentials` as the client certificate. The caller
/// chooses the ALPN protocols.
///
/// # Errors
///
/// [`ClientError`] if the credentials are invalid, or the private key doesn't match the certificate.
pub(crate) fn config_for_service(
    roots: ServiceRootCertificates,
    credentials: Credentials,
) -> Result<rustls::ClientConfig, ClientError> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let certified_key = certified_key(credentials, &provider)?;
    let mut trusted = roots.others;
    if roots.system {
        trusted.extend(system_roots());
    }
    let verifier = server_verifier(trusted, Vec::new(), &provider)?;
    config(Arc::new(verifier), certified_key, &provider)
}

fn server_verifier(
    roots: Vec<CertificateDer<'static>>,
    pinned: Vec<CertificateDer<'static>>,
    provider: &Arc<CryptoProvider>,
) -> Result<TrustedServerVerifier, ClientError> {
    let server = TrustedServerVerifier::new(roots, pinned, provider);
    server.map_err(|error| ClientError::Setup(error.to_string()))
}

fn config(
    verifier: Arc<dyn ServerCertVerifier>,
    certified_key: Option<Arc<CertifiedKey>>,
    provider: &Arc<CryptoProvider>,
) -> Result<rustls::ClientConfig, ClientError> {
    let builder = rustls::ClientConfig::builder_with_provider(Arc::clone(provider))
        .with_safe_default_protocol_versions()
        .map_err(|error| ClientError::Setup(error.to_string()))?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match certified_key {
        Some(key) => builder.with_client_cert_resolver(Arc::new(FixedClientCertificate(key))),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(config)
}

fn certified_key(
    credentials: Credentials,
    provider: &CryptoProvider,
) -> Result<Option<Arc<CertifiedKey>>, ClientError> {
    let unusable =
        |error: &dyn std::error::Error| ClientError::InvalidCredentials(error.to_string());
    let (chain, key) = match credentials {
        Credentials::None => return Ok(None),
        Credentials::Certificate { chain, key } => (chain, key),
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
    let signing_key = provider
        .key_provider
        .load_private_key(key)
        .map_err(|_| unusable(&PemError::UnsupportedPrivateKey))?;
    // Compare the keys by hand, because `CertifiedKey::keys_match` can't parse X.509 version 1 certificates.
    let own = chain.first().ok_or(Error::NoCertificatesPresented);
    let own = own.map_err(|error| unusable(&error))?;
    let certified = certificate::spki_of(own).map_err(|error| unusable(&error))?;
    // Some signing keys don't expose their public key. In that case the server detects a mismatch.
    let key = signing_key.public_key();
    if key.is_some_and(|key| key.as_ref() != certified) {
        return Err(ClientError::KeyMismatch);
    }
    Ok(Some(Arc::new(CertifiedKey::new(chain, signing_key))))
}

/// Always presents the client certificate, whichever CAs the server asks for. KES servers identify clients by public
/// key.
#[derive(Debug)]
struct FixedClientCertificate(Arc<CertifiedKey>);

impl ResolvesClientCert for FixedClientCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Verifier that accepts any server certificate. The server must still prove that it has the private key.
#[derive(Debug)]
struct AcceptAnyServer(Arc<CryptoProvider>);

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

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.0.signature_verification_algorithms;
        rustls::crypto::verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.0.signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests;
