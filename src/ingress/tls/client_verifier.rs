//! Verifies client certificates against trusted CAs.

use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use crate::crypto::chain::{FallbackVerifier, Purpose};
use crate::ingress::verifier::AnyIssuerVerifier;

/// Accepts a client certificate that chains to a trusted root.
#[derive(Debug)]
pub(super) struct TrustedClientVerifier {
    pub(super) by_roots: Arc<dyn ClientCertVerifier>,
    /// Fallback for version 1 and CA certificates, which webpki always rejects.
    pub(super) issuers: FallbackVerifier,
    /// Verifies handshake signatures, even for certificates that webpki can't parse.
    pub(super) signatures: Arc<AnyIssuerVerifier>,
}

impl ClientCertVerifier for TrustedClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.by_roots.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.by_roots.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self
            .by_roots
            .verify_client_cert(end_entity, intermediates, now);
        verified.or_else(|refusal| {
            let purpose = Purpose::Client;
            self.issuers
                .verify_rejected(refusal, end_entity, intermediates, purpose, now)?;
            Ok(ClientCertVerified::assertion())
        })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signatures
            .verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signatures
            .verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.signatures.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rustls::{CertificateError, RootCertStore};

    use super::super::{ClientAuth, client_verifier, provider};
    use super::*;
    use crate::crypto::pem;

    #[test]
    fn version_1_certificates_are_accepted_if_a_root_issued_them() {
        let read = |file: &[u8]| pem::certificates(file).expect("a certificate").remove(0);
        let client = read(include_bytes!("../../crypto/testdata/pem/v1-issued.pem"));
        let verify = |root: &[u8]| {
            let mut roots = RootCertStore::empty();
            roots.add(read(root)).expect("a root");
            let clients = ClientAuth {
                required: true,
                verified: true,
                has_open_ports: false,
            };
            let verifier = client_verifier(&provider(), roots, clients).expect("a verifier");
            let verified = verifier.verify_client_cert(&client, &[], UnixTime::now());
            verified.map(drop)
        };
        let ca = include_bytes!("../../crypto/testdata/pem/v1-ca.pem");
        assert_eq!(verify(ca), Ok(()));
        let other = include_bytes!("../../crypto/testdata/pem/ca-with-text.pem");
        assert_eq!(verify(other), Err(CertificateError::UnknownIssuer.into()));
    }
}
