//! Verifies client certificates.
//!
//! A client's identity is derived from its public key. By default, the certificate's issuer,
//! validity and purpose therefore don't matter, and even X.509 version 1 is accepted. The handshake
//! signature is always verified against the key in the first certificate.

use std::cell::Cell;
use std::sync::Arc;

use keswick_crypto::tls::certificate::spki_of;
use keswick_crypto::tls::chain::{FallbackVerifier, Purpose};
use keswick_crypto::tls::unsupported;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

tokio::task_local! {
    /// The client certificate that the current handshake has rejected.
    static REJECTED: Cell<Option<CertificateDer<'static>>>;
}

/// Runs `handshake`, and also returns the client's certificate if it was rejected. The errors of
/// rustls don't include it.
pub(in crate::ingress) async fn with_rejected_certificate<T>(
    handshake: impl Future<Output = T>,
) -> (T, Option<CertificateDer<'static>>) {
    let with_certificate = async { (handshake.await, REJECTED.with(Cell::take)) };
    REJECTED.scope(Cell::new(None), with_certificate).await
}

/// Accepts a client certificate whose key the client holds.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    pub(super) algorithms: WebPkiSupportedAlgorithms,
    /// Whether the handshake fails for a client without a certificate.
    pub(super) required: bool,
    /// The issuers that the certificate must chain to, or `None` to accept any issuer.
    pub(super) issuers: Option<TrustedIssuers>,
}

/// Verifies that a client certificate chains to a trusted root.
#[derive(Debug)]
pub(super) struct TrustedIssuers {
    pub(super) webpki: Arc<dyn ClientCertVerifier>,
    /// Fallback for version 1 and CA certificates, which webpki always rejects.
    pub(super) fallback: FallbackVerifier,
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.required
    }

    /// Returns an empty list of CA hints. A Go client doesn't send its static certificate if there
    /// are hints that omit its issuer.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let Some(TrustedIssuers { webpki, fallback }) = &self.issuers else {
            // The check of the handshake's signature rejects a malformed certificate.
            return Ok(ClientCertVerified::assertion());
        };

        let result = webpki
            .verify_client_cert(end_entity, intermediates, now)
            .or_else(|refusal| {
                fallback.verify_rejected(
                    refusal,
                    end_entity,
                    intermediates,
                    Purpose::Client,
                    now,
                )?;
                Ok(ClientCertVerified::assertion())
            });

        if result.is_err() {
            // Ignore the error: it occurs if the certificate is verified outside of a handshake.
            let _ =
                REJECTED.try_with(|rejected| rejected.set(Some(end_entity.clone().into_owned())));
        }

        result.map_err(|error| unsupported::explain(error, end_entity))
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

#[cfg(test)]
mod tests {
    use keswick_crypto::tls::pem;
    use rustls::RootCertStore;

    use super::super::{ClientAuth, client_verifier, provider};
    use super::*;

    #[test]
    fn version_1_certificates_are_accepted_if_a_root_issued_them() {
        let read = |file: &[u8]| pem::certificates(file).expect("a certificate").remove(0);
        let client = read(include_bytes!("../../../crypto/testdata/pem/v1-issued.pem"));
        let verify = |root: &[u8]| {
            let mut roots = RootCertStore::empty();
            roots.add(read(root)).expect("a root");
            let clients = ClientAuth {
                required: true,
                verified: true,
                has_open_ports: false,
            };
            let verifier = client_verifier(&provider(), roots, clients).expect("a verifier");
            verifier
                .verify_client_cert(&client, &[], UnixTime::now())
                .map(drop)
        };
        let ca = include_bytes!("../../../crypto/testdata/pem/v1-ca.pem");
        assert_eq!(verify(ca), Ok(()));
        let other = include_bytes!("../../../crypto/testdata/pem/ca-with-text.pem");
        assert_eq!(verify(other), Err(CertificateError::UnknownIssuer.into()));
    }
}
