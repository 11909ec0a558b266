//! Gives each TLS handshake the current content of the certificate files.

use std::sync::Arc;

use keswick_base::os::watched_files::Reloaded;
use keswick_crypto::tls::server_verifier::TrustedServerVerifier;
use rustls::client::ResolvesClientCert;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{Error, SignatureScheme};

/// Always presents the client certificate, whichever CAs the server asks for. KES servers identify
/// clients by public key.
#[derive(Debug)]
pub(super) struct ReloadingCertificate(pub(super) Reloaded<Arc<CertifiedKey>>);

impl ResolvesClientCert for ReloadingCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.0.current())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Verifies servers with the current root certificates.
#[derive(Debug)]
pub(super) struct ReloadingVerifier {
    pub(super) verifier: Reloaded<Arc<TrustedServerVerifier>>,
    /// Name that the certificate must have, instead of the host in the server's address.
    pub(super) server_name: Option<ServerName<'static>>,
}

impl ServerCertVerifier for ReloadingVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let name = self.server_name.as_ref().unwrap_or(name);
        self.verifier
            .current()
            .verify_server_cert(end_entity, intermediates, name, ocsp, now)
    }

    keswick_crypto::standard_signature_methods!();
}
