//! Reports failed TLS handshakes and expired client certificates, within each client's limit of log
//! lines. Also selects the client certificates to watch, so that the operator is warned before they
//! expire.

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::time::Instant;

use keswick_access::{ClientProblem, KeyPart, Peer};
use keswick_base::clock::Timestamp;
use keswick_base::identity::Identity;
use keswick_base::text::printable::truncate;
use keswick_crypto::tls::certificate::{identity_of, subject_of, validity};
use keswick_crypto::tls::expiry::SUBJECT_BYTES_MAX;
use keswick_crypto::tls::parsed_chain::ParsedChain;
use keswick_wire::diagnosis::ClientProblemKind;
use rustls::pki_types::CertificateDer;

use crate::Api;
use crate::client_certificates::Presented;
use crate::ingress::tls::TlsState;

/// Lifetime of the certificate that a client generates for its API key.
const API_KEY_CERTIFICATE_DAYS: i64 = 90;

/// Reports that a handshake has failed for `reason`. `rejected` is the client's certificate if it
/// was the cause.
pub(super) fn report_failure(
    api: &Api,
    address: Option<SocketAddr>,
    reason: &str,
    rejected: Option<&CertificateDer<'_>>,
) {
    let identity = rejected
        .and_then(|certificate| identity_of(certificate).ok())
        .unwrap_or_else(Identity::unknown);
    let message = match rejected {
        Some(certificate) => &format!(
            "{reason}{} ({})",
            note_on_issuer(reason, certificate),
            describe(certificate, &identity)
        ),
        None => reason,
    };

    let problem = ClientProblem {
        kind: if rejected.is_some() && api.authorizer.is_known_identity(&identity) {
            ClientProblemKind::RejectedCertificate
        } else {
            ClientProblemKind::Handshake
        },
        identity: &identity,
        // The handshake ended before the client proved that it has the certificate's key.
        has_rights: false,
        ip: address.map(|address| address.ip().to_canonical()),
        // Repetitions of a problem are recognized by their topic, and logged only once an hour. The
        // reason for rejecting a certificate is no usable topic: it may contain the current time.
        topic: if rejected.is_some() { "" } else { reason },
        key: None,
        part: KeyPart::Unknown,
        message,
    };

    let source = address.map_or_else(|| "unknown".to_owned(), |address| address.to_string());
    if api.client_problems().record(&problem, Instant::now()) {
        tracing::info!("http: TLS handshake error from {source}: {message}");
    } else {
        tracing::debug!("http: TLS handshake error from {source}: {message}");
    }
}

/// Returns what to add to the `reason` for a rejection if its date is not that of `certificate`.
fn note_on_issuer(reason: &str, certificate: &CertificateDer<'_>) -> &'static str {
    let is_current = |valid: RangeInclusive<i64>| valid.contains(&Timestamp::now().seconds);
    let names_date = reason.contains("expired at") || reason.contains("not valid before");
    if names_date && validity(certificate).is_ok_and(is_current) {
        "; this is the date of a CA in the client's chain"
    } else {
        ""
    }
}

/// Reports if a client with rights was accepted with an expired `certificate`.
pub(super) fn report_if_expired(
    api: &Api,
    peer: &Peer,
    certificate: &CertificateDer<'_>,
    valid: RangeInclusive<i64>,
) {
    let Ok(identity) = &peer.identity else {
        return;
    };
    let end = *valid.end();
    if end >= Timestamp::now().seconds || !api.authorizer.is_known_identity(identity) {
        return;
    }

    // A client with an API key generates its certificate when it starts, so the operator has no
    // file to renew.
    let days = (end - valid.start()) / 86_400;
    let is_generated_from_api_key =
        days == API_KEY_CERTIFICATE_DAYS && subject_of(certificate) == Ok(format!("CN={identity}"));
    if is_generated_from_api_key {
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
        part: KeyPart::Unknown,
        message: &message,
    };

    if api.client_problems().record(&problem, Instant::now()) {
        tracing::info!("{message}");
    }
}

/// Returns the identity of `peer` and the expiry of its `chain`. Returns `None` if certificates are
/// not verified, or the peer has no rights.
pub(super) fn certificate_to_watch<'a>(
    api: &Api,
    tls: &TlsState,
    peer: &'a Peer,
    chain: ParsedChain<'_>,
) -> Option<(&'a Identity, Presented)> {
    if !tls.verifies_clients() {
        return None;
    }

    let identity = peer.identity.as_ref().ok()?;
    let is_proxy = tls.proxy.identities.contains(identity);
    if !is_proxy && !api.authorizer.is_known_identity(identity) {
        return None;
    }
    let expiry = chain.into_expiry()?;

    Some((
        identity,
        Presented {
            expiry,
            seen_at: Timestamp::now().seconds,
            is_proxy,
        },
    ))
}

fn describe(certificate: &CertificateDer<'_>, identity: &Identity) -> String {
    let subject = subject_of(certificate).unwrap_or_default();
    format!(
        "identity {identity}, subject '{}'",
        truncate(&subject, SUBJECT_BYTES_MAX)
    )
}
