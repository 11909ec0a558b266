//! Verifies server certificates. Verification must be at least as strict as in Go's TLS library,
//! except for pinned certificates.

use std::sync::Arc;

use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::{VerifierBuilderError, WebPkiServerVerifier, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error, RootCertStore};
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

use crate::tls::chain::{FallbackVerifier, Purpose, check_trusted};
use crate::tls::unsupported;

/// Accepts a server whose certificate chains to a trusted root, is itself a trusted root, or is
/// pinned.
#[derive(Debug)]
pub struct TrustedServerVerifier {
    /// The webpki verifier, or `None` if there are no roots.
    webpki_verifier: Option<Arc<WebPkiServerVerifier>>,
    /// Fallback for version 1 and CA certificates, which webpki always rejects.
    fallback: FallbackVerifier,
    roots: Vec<CertificateDer<'static>>,
    pinned: Vec<CertificateDer<'static>>,
}

impl TrustedServerVerifier {
    /// Creates a verifier. `pinned` certificates are accepted without any check, not even of the
    /// server name.
    ///
    /// # Errors
    ///
    /// [`VerifierBuilderError`] if rustls rejects the roots.
    pub fn new(
        roots: Vec<CertificateDer<'static>>,
        pinned: Vec<CertificateDer<'static>>,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Self, VerifierBuilderError> {
        let mut store = RootCertStore::empty();
        store.add_parsable_certificates(roots.iter().cloned());
        let fallback = FallbackVerifier::new(&store, provider);

        let webpki_verifier = if store.is_empty() {
            None
        } else {
            let builder =
                WebPkiServerVerifier::builder_with_provider(Arc::new(store), Arc::clone(provider));
            Some(builder.build()?)
        };

        Ok(Self {
            webpki_verifier,
            fallback,
            roots,
            pinned,
        })
    }
}

impl ServerCertVerifier for TrustedServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.pinned.iter().any(|pinned| pinned == end_entity) {
            return Ok(ServerCertVerified::assertion());
        }
        if self.roots.iter().any(|root| root == end_entity) {
            return verify_root_as_server(end_entity, server_name, now);
        }

        let Some(webpki_verifier) = &self.webpki_verifier else {
            return Err(CertificateError::UnknownIssuer.into());
        };
        let result = webpki_verifier.verify_server_cert(
            end_entity,
            intermediates,
            server_name,
            ocsp_response,
            now,
        );
        let result = match result {
            Ok(_) => Ok(()),
            // Check the name again, with Go's rule for wildcards. The chain is valid, including all
            // name constraints, because webpki checks the name last.
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => verify_name(end_entity, server_name),
            // Give version 1 and CA certificates a second chance.
            Err(rejection) => self
                .fallback
                .verify_rejected(rejection, end_entity, intermediates, Purpose::Server, now)
                .and_then(|()| verify_name(end_entity, server_name)),
        };

        result.map_err(|error| unsupported::explain(error, end_entity))?;
        Ok(ServerCertVerified::assertion())
    }

    crate::standard_signature_methods!();
}

/// Checks the name, validity period and purpose of a server certificate that is itself a trusted
/// root.
///
/// Common tools mark self-signed certificates as a CA. Go accepts them for a server, but `webpki`
/// doesn't.
fn verify_root_as_server(
    certificate: &CertificateDer<'_>,
    server_name: &ServerName<'_>,
    now: UnixTime,
) -> Result<ServerCertVerified, Error> {
    check_trusted(certificate, Purpose::Server, now)?;
    verify_name(certificate, server_name)?;
    Ok(ServerCertVerified::assertion())
}

/// Checks that `certificate` is valid for `server_name`. Like Go, and unlike webpki, this accepts a
/// wildcard before a single label, such as `*.vault-internal`, which is the name of a service in
/// Kubernetes.
fn verify_name(
    certificate: &CertificateDer<'_>,
    server_name: &ServerName<'_>,
) -> Result<(), Error> {
    match verify_server_name(&ParsedCertificate::try_from(certificate)?, server_name) {
        Err(_) if has_wildcard_for(certificate, server_name) => Ok(()),
        result => result,
    }
}

/// Returns whether `certificate` has the name `*.PARENT` for a `server_name` like `HOST.PARENT`.
fn has_wildcard_for(certificate: &CertificateDer<'_>, server_name: &ServerName<'_>) -> bool {
    let ServerName::DnsName(host) = server_name else {
        return false;
    };
    let Some((_, parent)) = host.as_ref().trim_end_matches('.').split_once('.') else {
        return false;
    };
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else {
        return false;
    };
    let Ok(Some(extension)) = parsed.subject_alternative_name() else {
        return false;
    };

    let wildcard = format!("*.{parent}");
    extension.value.general_names.iter().any(
        |name| matches!(name, GeneralName::DNSName(name) if name.eq_ignore_ascii_case(&wildcard)),
    )
}

#[cfg(test)]
mod tests;
