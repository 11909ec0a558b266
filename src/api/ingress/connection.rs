//! Identifies the client once per connection, from the TLS handshake.

use std::cell::Cell;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use keswick_access::{AuthenticationError, Peer};
use keswick_base::clock::Timestamp;
use keswick_base::identity::Identity;
use keswick_crypto::tls::parsed_chain::ParsedChain;
use rustls::pki_types::CertificateDer;

use super::tls::TlsState;

/// The certificates that a client has presented. They are verified again when one of them expires,
/// and after a reload, which may have removed their CA or turned verification on.
#[derive(Default)]
pub(super) struct ClientChain {
    certificates: Vec<CertificateDer<'static>>,
    /// Generation of the TLS settings that have last accepted the certificates.
    accepted_in: Cell<u64>,
    /// Unix time after which the certificates must be verified again. `None` if they are not
    /// verified.
    accepted_until: Cell<Option<i64>>,
}

impl ClientChain {
    /// Stores the `certificates` that a handshake with the settings `tls` has accepted. The
    /// handshake `began` at that time.
    pub(super) fn new(
        certificates: &[CertificateDer<'static>],
        parsed: &ParsedChain<'_>,
        tls: &TlsState,
        began: Timestamp,
    ) -> Self {
        let chain = Self {
            certificates: certificates.to_vec(),
            ..Self::default()
        };
        chain.record_acceptance(parsed, tls, began);
        chain
    }

    pub(super) fn certificates(&self) -> &[CertificateDer<'static>] {
        &self.certificates
    }

    /// Returns the memory of the certificates, including the copy in the TLS session.
    pub(super) fn bytes(&self) -> usize {
        self.certificates.iter().map(|der| 2 * der.len()).sum()
    }

    /// Returns whether `tls` accepts the certificates. It always accepts an empty chain, which
    /// gives the client no rights anyway.
    ///
    /// Hot path: two comparisons, and the clock is read only if certificates are verified.
    pub(super) fn is_trusted_by(&self, tls: &TlsState) -> bool {
        let is_ahead = |time| Timestamp::now().seconds <= time;
        if self.accepted_in.get() == tls.generation
            && self.accepted_until.get().is_none_or(is_ahead)
        {
            return true;
        }

        let began = Timestamp::now();
        let is_accepted = tls.accepts(&self.certificates);
        if is_accepted {
            self.record_acceptance(&ParsedChain::new(&self.certificates), tls, began);
        }
        is_accepted
    }

    /// Returns the time until a certificate expires, or `None` if they are not verified.
    pub(super) fn time_until_expiry(&self) -> Option<Duration> {
        // A certificate is still valid during the second that it names.
        let seconds = self.accepted_until.get()? + 1 - Timestamp::now().seconds;
        Some(Duration::from_secs(seconds.try_into().unwrap_or(0)))
    }

    /// Records that `tls` has accepted the certificates, in a verification that `began` at that
    /// time.
    fn record_acceptance(&self, parsed: &ParsedChain<'_>, tls: &TlsState, began: Timestamp) {
        self.accepted_in.set(tls.generation);
        self.accepted_until.set(if tls.verifies_clients() {
            parsed.next_expiry(began.seconds)
        } else {
            None
        });
    }
}

/// Creates a `Peer` from a connection's remote address and certificate chain. The peer's own
/// certificate comes first.
pub(super) fn peer(address: Option<SocketAddr>, chain: &ParsedChain<'_>) -> Peer {
    Peer {
        ip: address.map(|address| canonical(address.ip())),
        identity: identity(chain),
    }
}

/// Converts the IPv4-mapped address of a dual-stack socket to IPv4.
fn canonical(ip: IpAddr) -> IpAddr {
    ip.to_canonical()
}

/// Returns the identity of the end-entity certificate. TLS only proves possession of the first
/// certificate's key, so the rest of the chain never determines the identity.
fn identity(chain: &ParsedChain<'_>) -> Result<Identity, AuthenticationError> {
    let mut are_cas = chain.are_cas();
    if are_cas.next() == Some(true) {
        return Err(AuthenticationError::CaCertificate);
    }
    if !are_cas.all(|is_ca| is_ca) {
        return Err(AuthenticationError::SeveralCertificates);
    }

    chain.identity().ok_or(AuthenticationError::NoCertificate)
}
