//! The client that sent a request: its address and identity.

use std::net::IpAddr;

use keswick_base::identity::Identity;

/// Why a client cannot be identified.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AuthenticationError {
    /// The client presented no end-entity certificate.
    NoCertificate,
    /// The client presented a CA certificate.
    CaCertificate,
    /// The client presented more than one end-entity certificate.
    SeveralCertificates,
    /// The client's token is not an API key.
    InvalidToken,
    /// The client's child token or login token has expired.
    ExpiredToken,
    /// None of this server's token secrets has signed the client's login token.
    InvalidLoginToken,
    /// The role of the client's login token has been removed or changed.
    RoleChanged,
    /// The request is unsigned, or its signature doesn't match the claimed identity's secret.
    InvalidSignature,
    /// The time of the request's signature is too far from the server's clock.
    SkewedClock,
    /// The request is signed for a host that `aws_kms.hosts` doesn't list.
    OtherHost,
    /// The request is signed as the admin, but the signature can't be trusted. All AWS secrets are
    /// derived from one key, and a non-admin client created that key.
    UntrustedSecret,
}

/// The client of a connection, or the client for which a proxy forwards requests.
#[derive(Clone, Debug)]
pub struct Peer {
    /// IP address of the client, if known.
    pub ip: Option<IpAddr>,
    /// Identity of the client, or the reason why authentication failed.
    pub identity: Result<Identity, AuthenticationError>,
}

impl Peer {
    /// Returns the client's identity, or the unknown identity if authentication failed.
    pub(crate) fn identity_or_unknown(&self) -> Identity {
        self.identity
            .clone()
            .unwrap_or_else(|_| Identity::unknown())
    }
}
