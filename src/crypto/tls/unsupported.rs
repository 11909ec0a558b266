//! Explains why a certificate is rejected although Go programs may accept it, and what to do about
//! it.

use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::{CertificateError, Error, OtherError};
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// The cause of a rejection, with its remedy.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Unsupported(&'static str);

const ANY_USAGE: &str = "the extended key usage anyExtendedKeyUsage is not supported; issue the \
                         certificate with the usage serverAuth for a server, or clientAuth for a \
                         client";

const CRITICAL_EXTENSION: &str = "a certificate of the chain has a critical extension that is not \
                                  supported, such as certificatePolicies; issue it with that \
                                  extension not marked as critical";

const NAME_CONSTRAINT: &str = "a name constraint of a CA does not permit the certificate, or \
                               concerns directory names, which are not supported; use a CA whose \
                               constraints permit all DNS names and IP addresses of the \
                               certificate, and concern nothing else";

const SIGNATURE_ALGORITHM: &str = "a certificate of the chain has a signature that is not \
                                   supported; issue it with SHA-256, SHA-384 or SHA-512, and for \
                                   RSA-PSS with an ordinary RSA key and a salt as long as the hash";

/// Replaces the `error` for `certificate` with one that names the cause and the remedy, if the
/// cause is an unsupported feature. Returns any other error unchanged.
pub fn explain(error: Error, certificate: &CertificateDer<'_>) -> Error {
    let Error::InvalidCertificate(cause) = &error else {
        return error;
    };

    let text = match cause {
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. }
            if has_any_usage(certificate) =>
        {
            ANY_USAGE
        }
        CertificateError::UnhandledCriticalExtension => CRITICAL_EXTENSION,
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            SIGNATURE_ALGORITHM
        }
        CertificateError::Other(OtherError(cause)) => match cause.downcast_ref() {
            Some(webpki::Error::UnsupportedCriticalExtension) => CRITICAL_EXTENSION,
            Some(webpki::Error::NameConstraintViolation) => NAME_CONSTRAINT,
            _ => return error,
        },
        _ => return error,
    };
    CertificateError::Other(OtherError(Arc::new(Unsupported(text)))).into()
}

fn has_any_usage(certificate: &CertificateDer<'_>) -> bool {
    X509Certificate::from_der(certificate).is_ok_and(
        |(_, parsed)| matches!(parsed.extended_key_usage(), Ok(Some(usage)) if usage.value.any),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unsupported_signature_is_named_without_its_bytes() {
        let error = CertificateError::UnsupportedSignatureAlgorithmContext {
            signature_algorithm_id: vec![6, 9, 42],
            supported_algorithms: Vec::new(),
        };
        let text = explain(error.into(), &CertificateDer::from(Vec::new())).to_string();
        assert!(text.contains("RSA-PSS") && !text.contains("42"), "{text}");
    }
}
