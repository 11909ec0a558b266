//! Verifies two kinds of end-entity certificates that webpki always rejects: X.509 version 1
//! certificates, and certificates that are marked as a CA. Common tools create both kinds, and
//! MinIO KES accepts them.
//!
//! This module is only used after webpki has rejected a certificate for one of these reasons. It
//! trusts the same roots as webpki and is otherwise stricter: it rejects a certificate with any
//! constraint that it doesn't check.

use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer, TrustAnchor, UnixTime};
use rustls::{CertificateError, Error, OtherError, RootCertStore};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::prelude::FromDer;
use x509_parser::x509::X509Version;

use crate::der;

/// Maximum number of intermediate CAs between a certificate and a root.
const INTERMEDIATES_MAX: usize = 6;

/// Maximum number of peer-supplied intermediate certificates to consider when building a chain.
const PEER_CERTIFICATES_MAX: usize = 10;

/// What a certificate is used for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// Server authentication.
    Server,
    /// Client authentication.
    Client,
}

/// Verifies X.509 v1 and CA certificates, which webpki rejects as end-entity certificates.
#[derive(Debug)]
pub struct FallbackVerifier {
    roots: Vec<TrustAnchor<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl FallbackVerifier {
    /// Creates a verifier that trusts the CAs in `roots`.
    pub fn new(roots: &RootCertStore, provider: &CryptoProvider) -> Self {
        Self {
            roots: roots.roots.clone(),
            algorithms: provider.signature_verification_algorithms,
        }
    }

    /// Verifies a certificate that webpki has rejected with the error `rejection`. `peer_chain`
    /// holds the rest of the peer's chain.
    ///
    /// The server name is not checked.
    ///
    /// # Errors
    ///
    /// Fails if the certificate or its chain is invalid. Only version 1 and CA certificates are
    /// verified again: for any other rejection, `rejection` is returned unchanged.
    pub fn verify_rejected(
        &self,
        rejection: Error,
        certificate: &CertificateDer<'_>,
        peer_chain: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), Error> {
        if !is_ca_or_v1_rejection(&rejection) {
            return Err(rejection);
        }

        let certificate = Certificate::parse(certificate)?;
        // Check that webpki rejected this certificate, and not an intermediate in `peer_chain`.
        let is_about_leaf = match certificate.parsed.version() {
            X509Version::V1 => true,
            X509Version::V3 => certificate.is_ca,
            _ => false,
        };
        if !is_about_leaf {
            return Err(rejection);
        }
        certificate.check(purpose, now)?;

        let peer_chain: Vec<_> = peer_chain
            .iter()
            .take(PEER_CERTIFICATES_MAX)
            .filter(|der| is_ca_to_webpki(der, now))
            .filter_map(|der| Certificate::parse(der).ok())
            .collect();

        // Climb from the certificate to its issuer, until a root has issued the end of the chain.
        let mut chain_end = &certificate;
        for intermediates in 0..=INTERMEDIATES_MAX {
            if self
                .roots
                .iter()
                .any(|root| self.is_issued_by_root(chain_end, root))
            {
                return Ok(());
            }

            chain_end = peer_chain
                .iter()
                .find(|issuer| {
                    issuer.may_issue(intermediates)
                        && issuer.check(purpose, now).is_ok()
                        && chain_end.parsed.issuer().as_raw() == issuer.parsed.subject().as_raw()
                        && self.is_signed_with(chain_end, &issuer.parsed.public_key().raw.into())
                })
                .ok_or(CertificateError::UnknownIssuer)?;
        }

        Err(CertificateError::UnknownIssuer.into())
    }

    /// Returns whether `root` has issued `certificate`. A root with name constraints never counts,
    /// because this module doesn't check them.
    fn is_issued_by_root(&self, certificate: &Certificate<'_>, root: &TrustAnchor<'_>) -> bool {
        let issuer = der::take_only_element(der::SEQUENCE, certificate.parsed.issuer().as_raw());
        issuer == Some(&*root.subject)
            && root.name_constraints.is_none()
            && self.is_signed_with(certificate, &webpki::spki_for_anchor(root))
    }

    /// Returns whether `certificate` was signed by `key` with a supported algorithm.
    fn is_signed_with(
        &self,
        certificate: &Certificate<'_>,
        key: &SubjectPublicKeyInfoDer<'_>,
    ) -> bool {
        let Ok(key) = webpki::RawPublicKeyEntity::try_from(key) else {
            return false;
        };

        let named_algorithm = signature_algorithm(&certificate.parsed);
        let signed = certificate.parsed.tbs_certificate.as_ref();
        let signature = &certificate.parsed.signature_value;
        signature.unused_bits == 0
            && self.algorithms.all.iter().any(|algorithm| {
                // Try only the algorithm that the certificate names. Otherwise an unauthenticated
                // peer could force one verification per supported algorithm.
                Some(algorithm.signature_alg_id().as_ref()) == named_algorithm
                    && key
                        .verify_signature(*algorithm, signed, &signature.data)
                        .is_ok()
            })
    }
}

/// Returns the content of the certificate's `signatureAlgorithm`, without the SEQUENCE header.
fn signature_algorithm<'a>(certificate: &X509Certificate<'a>) -> Option<&'a [u8]> {
    let content = der::take_only_element(der::SEQUENCE, certificate.as_raw())?;
    let (_signed, rest) = der::take(der::SEQUENCE, content)?;
    let (algorithm, _signature) = der::take(der::SEQUENCE, rest)?;
    Some(algorithm)
}

/// Returns whether webpki recognizes `der` as a CA certificate. This requires version 3, current
/// validity, and a key that webpki doesn't distrust.
fn is_ca_to_webpki(der: &CertificateDer<'_>, now: UnixTime) -> bool {
    let Ok(certificate) = webpki::EndEntityCert::try_from(der) else {
        return false;
    };

    // webpki reports a CA certificate with the error `CaUsedAsEndEntity`. Without roots, it
    // verifies no signature.
    let usage = webpki::KeyUsage::client_auth();
    let verified = certificate.verify_for_usage(&[], &[], &[], now, usage, None, None);
    matches!(verified, Err(webpki::Error::CaUsedAsEndEntity))
}

/// Checks a directly trusted certificate, ignoring its issuer.
///
/// # Errors
///
/// [`CertificateError`] if the certificate is malformed, or not valid for `purpose` or at `now`.
pub(crate) fn check_trusted(
    der: &CertificateDer<'_>,
    purpose: Purpose,
    now: UnixTime,
) -> Result<(), CertificateError> {
    // Check only the validity period and purpose. Other constraints only affect the certificates
    // that this certificate issues.
    let (_, parsed) = X509Certificate::from_der(der).map_err(|_| CertificateError::BadEncoding)?;
    check_validity(&parsed, now)?;

    let usage = parsed
        .extended_key_usage()
        .map_err(|_| CertificateError::BadEncoding)?;
    let allows_purpose = usage.is_none_or(|usage| {
        let names_purpose = match purpose {
            Purpose::Server => usage.value.server_auth,
            Purpose::Client => usage.value.client_auth,
        };
        usage.value.any || names_purpose
    });
    if allows_purpose {
        Ok(())
    } else {
        Err(CertificateError::InvalidPurpose)
    }
}

/// Returns whether webpki rejected a certificate for being a CA or version 1.
fn is_ca_or_v1_rejection(rejection: &Error) -> bool {
    let Error::InvalidCertificate(CertificateError::Other(OtherError(cause))) = rejection else {
        return false;
    };
    matches!(
        cause.downcast_ref(),
        Some(webpki::Error::CaUsedAsEndEntity | webpki::Error::UnsupportedCertVersion)
    )
}

/// A parsed certificate. Parsing fails if the certificate has a constraint that this module can't
/// check.
struct Certificate<'a> {
    parsed: X509Certificate<'a>,
    is_ca: bool,
    /// Maximum number of intermediate CAs below this one (path length constraint).
    intermediates_max: Option<u32>,
    signs_certificates: bool,
    is_for_servers: bool,
    is_for_clients: bool,
}

impl<'a> Certificate<'a> {
    fn parse(der: &'a CertificateDer<'_>) -> Result<Self, CertificateError> {
        let (rest, parsed) =
            X509Certificate::from_der(der).map_err(|_| CertificateError::BadEncoding)?;
        let mut certificate = Self {
            parsed,
            is_ca: false,
            intermediates_max: None,
            signs_certificates: true,
            is_for_servers: true,
            is_for_clients: true,
        };

        // Reject duplicate extensions, and an outer signature algorithm that differs from the
        // signed one.
        let parsed = &certificate.parsed;
        if !rest.is_empty()
            || parsed.extensions_map().is_err()
            || parsed.signature_algorithm != parsed.tbs_certificate.signature
        {
            return Err(CertificateError::BadEncoding);
        }

        for extension in certificate.parsed.extensions() {
            match extension.parsed_extension() {
                ParsedExtension::BasicConstraints(constraints) => {
                    certificate.is_ca = constraints.ca;
                    certificate.intermediates_max = constraints.path_len_constraint;
                }
                ParsedExtension::KeyUsage(usage) => {
                    certificate.signs_certificates = usage.key_cert_sign();
                }
                ParsedExtension::ExtendedKeyUsage(usage) => {
                    certificate.is_for_servers = usage.any || usage.server_auth;
                    certificate.is_for_clients = usage.any || usage.client_auth;
                }
                // Accept the names even if the extension is critical.
                ParsedExtension::SubjectAlternativeName(names)
                    if names.general_names.iter().any(is_supported_by_go) => {}
                ParsedExtension::ParseError { .. } => return Err(CertificateError::BadEncoding),
                ParsedExtension::NameConstraints(_) | ParsedExtension::PolicyConstraints(_) => {
                    return Err(CertificateError::UnhandledCriticalExtension);
                }
                _ if extension.critical => {
                    return Err(CertificateError::UnhandledCriticalExtension);
                }
                _ => {}
            }
        }

        Ok(certificate)
    }

    /// Returns whether this certificate may act as an issuer with `intermediates` CAs below it in
    /// the chain.
    fn may_issue(&self, intermediates: usize) -> bool {
        let max = self.intermediates_max.map(usize::try_from);
        let is_within_path_length = max.is_none_or(|max| max.is_ok_and(|max| intermediates <= max));
        self.is_ca && self.signs_certificates && is_within_path_length
    }

    /// Checks that the certificate is valid at `now`, and may be used for `purpose`.
    fn check(&self, purpose: Purpose, now: UnixTime) -> Result<(), CertificateError> {
        check_validity(&self.parsed, now)?;
        let allows_purpose = match purpose {
            Purpose::Server => self.is_for_servers,
            Purpose::Client => self.is_for_clients,
        };
        if allows_purpose {
            Ok(())
        } else {
            Err(CertificateError::InvalidPurpose)
        }
    }
}

/// Returns whether Go's X.509 parser supports this type of name. Go rejects a critical
/// SubjectAltName that has no supported name.
fn is_supported_by_go(name: &GeneralName<'_>) -> bool {
    matches!(
        name,
        GeneralName::DNSName(_)
            | GeneralName::IPAddress(_)
            | GeneralName::RFC822Name(_)
            | GeneralName::URI(_)
    )
}

/// Checks that `now` is within the certificate's validity period.
fn check_validity(
    certificate: &X509Certificate<'_>,
    now: UnixTime,
) -> Result<(), CertificateError> {
    let seconds = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    let to_unix_time = |seconds: i64| {
        let since_epoch = u64::try_from(seconds).unwrap_or(0);
        UnixTime::since_unix_epoch(std::time::Duration::from_secs(since_epoch))
    };
    let not_before = certificate.validity().not_before.timestamp();
    let not_after = certificate.validity().not_after.timestamp();

    if seconds < not_before {
        return Err(CertificateError::NotValidYetContext {
            time: now,
            not_before: to_unix_time(not_before),
        });
    }
    if seconds > not_after {
        return Err(CertificateError::ExpiredContext {
            time: now,
            not_after: to_unix_time(not_after),
        });
    }

    Ok(())
}

#[cfg(test)]
mod tests;
