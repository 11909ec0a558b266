//! Accepts client certificates from any issuer. The handshake only proves possession of the key.
//!
//! A client's identity is derived from its public key, so the certificate's issuer, validity and purpose don't matter,
//! and even X.509 version 1 is accepted. What matters is that the handshake signature is verified against the key in
//! the first certificate.

use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use crate::crypto::certificate::spki_of;

/// Accepts any client certificate whose key the client holds.
#[derive(Debug)]
pub(super) struct AnyIssuerVerifier {
    algorithms: WebPkiSupportedAlgorithms,
    required: bool,
}

impl AnyIssuerVerifier {
    /// Creates the verifier. If `required` is set, the handshake fails for a client without a certificate.
    pub(super) fn new(provider: &Arc<CryptoProvider>, required: bool) -> Arc<Self> {
        Arc::new(Self {
            algorithms: provider.signature_verification_algorithms,
            required,
        })
    }
}

impl ClientCertVerifier for AnyIssuerVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.required
    }

    /// Returns an empty list of CA hints. A Go client doesn't send its static certificate if there are hints that omit
    /// its issuer.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        spki(end_entity)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let spki = spki(certificate)?;
        let bad_signature = || Error::InvalidCertificate(CertificateError::BadSignature);
        let key = webpki::RawPublicKeyEntity::try_from(&spki).map_err(|_| bad_signature())?;
        let algorithms = self
            .algorithms
            .mapping
            .iter()
            .find_map(|(scheme, algorithms)| (*scheme == signed.scheme).then_some(*algorithms))
            .ok_or_else(bad_signature)?;
        let is_valid = algorithms.iter().any(|algorithm| {
            key.verify_signature(*algorithm, message, signed.signature())
                .is_ok()
        });
        if is_valid {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(bad_signature())
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature_with_raw_key(message, &spki(certificate)?, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Returns the SubjectPublicKeyInfo of a certificate.
fn spki<'a>(certificate: &'a CertificateDer<'_>) -> Result<SubjectPublicKeyInfoDer<'a>, Error> {
    spki_of(certificate)
        .map(SubjectPublicKeyInfoDer::from)
        .map_err(|_| Error::InvalidCertificate(CertificateError::BadEncoding))
}
