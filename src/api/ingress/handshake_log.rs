//! Reports failed TLS handshakes and expired client certificates, within each client's limit of log lines.

use std::net::SocketAddr;
use std::time::Instant;

use keswick_access::{ClientProblem, Peer};
use keswick_base::clock::Timestamp;
use keswick_base::identity::Identity;
use keswick_base::text::printable::truncate;
use keswick_crypto::tls::certificate::{identity_of, not_after, subject_of};
use keswick_wire::diagnosis::ClientProblemKind;
use rustls::pki_types::CertificateDer;

use crate::Api;

/// Maximum length of a certificate's subject in a message.
const SUBJECT_BYTES_MAX: usize = 128;

/// Reports that a handshake has failed for `reason`. `rejected` is the client's certificate if it was the cause.
pub(super) fn report_failure(
    api: &Api,
    address: Option<SocketAddr>,
    reason: &str,
    rejected: Option<&CertificateDer<'_>>,
) {
    let identity = rejected.and_then(|certificate| identity_of(certificate).ok());
    let identity = identity.unwrap_or_else(Identity::unknown);
    let message = match rejected {
        Some(certificate) => &format!("{reason} ({})", describe(certificate, &identity)),
        None => reason,
    };
    let problem = ClientProblem {
        kind: match rejected.is_some() && api.authorizer.is_known_identity(&identity) {
            true => ClientProblemKind::RejectedCertificate,
            false => ClientProblemKind::Handshake,
        },
        identity: &identity,
        // The handshake ended before the client proved that it has the certificate's key.
        has_rights: false,
        ip: address.map(|address| address.ip().to_canonical()),
        // The reason for rejecting a certificate may contain the current time.
        topic: rejected.map_or(reason, |_| ""),
        key: None,
        message,
    };
    let from = address.map_or_else(|| "unknown".to_owned(), |address| address.to_string());
    match api.client_problems().record(&problem, Instant::now()) {
        true => tracing::info!("http: TLS handshake error from {from}: {message}"),
        false => tracing::debug!("http: TLS handshake error from {from}: {message}"),
    }
}

/// Reports if a client with rights was accepted with an expired `certificate`.
pub(super) fn report_if_expired(api: &Api, peer: &Peer, certificate: &CertificateDer<'_>) {
    let (Ok(identity), Ok(end)) = (&peer.identity, not_after(certificate)) else {
        return;
    };
    if end >= Timestamp::now().seconds || !api.authorizer.is_known_identity(identity) {
        return;
    }
    let message = format!(
        "a client certificate expired at {}, and is accepted because 'tls.auth' is off ({})",
        Timestamp::from_seconds(end),
        describe(certificate, identity)
    );
    let problem = ClientProblem {
        kind: ClientProblemKind::ExpiredCertificate,
        identity,
        has_rights: true,
        ip: peer.ip,
        topic: "",
        key: None,
        message: &message,
    };
    if api.client_problems().record(&problem, Instant::now()) {
        tracing::info!("{message}");
    }
}

fn describe(certificate: &CertificateDer<'_>, identity: &Identity) -> String {
    let subject = subject_of(certificate).unwrap_or_default();
    format!(
        "identity {identity}, subject '{}'",
        truncate(&subject, SUBJECT_BYTES_MAX)
    )
}
