//! Verifies the certificates of other nodes. Only node certificates issued by a certificate
//! authority (CA) of the cluster are accepted.
//!
//! All checks are in this module, and client and server make the same ones. Host names, IP
//! addresses and system roots are ignored, and certificate chains are rejected.

use std::sync::Arc;

use keswick_base::clock::Timestamp;
use keswick_storage::NodeId;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, TrustAnchor, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, PeerMisbehaved,
    SignatureScheme,
};
use webpki::{EndEntityCert, KeyUsage};
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::authority::{Authority, AuthorityId};
use super::node_uri::NodeUri;
use super::root_key_proofs::RootKeyProofs;

/// Authenticated node at the other end of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Peer {
    /// ID of the node.
    pub node: NodeId,
    /// Certificate authority that issued the node's certificate.
    pub authority: AuthorityId,
    /// Proofs in the certificate that the node has root keys, and not only a join secret. This
    /// module reads them, but doesn't verify them.
    pub(super) root_key_proofs: RootKeyProofs,
}

/// Reason why the certificate of a peer was rejected.
#[derive(Debug, thiserror::Error)]
pub enum PeerCertificateError {
    /// The peer presented no certificate.
    #[error("peer presented no certificate")]
    NoCertificate,
    /// The peer presented a certificate chain. The cluster has no intermediate certificate
    /// authorities.
    #[error("peer must present exactly one certificate, got a chain")]
    Chain,
    /// No certificate authority of this cluster issued the certificate, or it is not currently
    /// valid.
    #[error("{}", describe_certificate_error(.0))]
    NotValid(#[from] webpki::Error),
    /// The certificate doesn't have a node URI as its only subject alternative name.
    #[error("the certificate of the peer does not name a node")]
    NoNode,
    /// The dialed server has a certificate for clients instead of a node certificate.
    #[error(
        "the server at this address has no node certificate; use the port for other nodes (7374 by \
         default), not the port for clients"
    )]
    NotClusterPort,
    /// The peer is not the node that was dialed.
    #[error("expected node {expected:016x}, but found node {found:016x}")]
    OtherNode {
        /// Node that was dialed.
        expected: NodeId,
        /// Node that responded.
        found: NodeId,
    },
}

/// Describes a certificate error so that the operator can fix its cause, usually a wrong root key,
/// join secret or clock.
fn describe_certificate_error(error: &webpki::Error) -> String {
    let (validity, time, local_time) = match error {
        webpki::Error::UnknownIssuer => {
            return "the other node has a different root key or join secret; `cluster.root_key` and \
                    `cluster.join_secret` must be the same on all nodes"
                .to_owned();
        }
        webpki::Error::CertNotValidYet { time, not_before } => {
            ("is not valid before", not_before, time)
        }
        webpki::Error::CertExpired { time, not_after } => ("was valid until", not_after, time),
        error => {
            return format!(
                "the certificate of the other node is not valid in this cluster: {error}"
            );
        }
    };

    format!(
        "the certificate of the other node {validity} {}, but the time on this node is {}: the \
         clock of one of the two is wrong",
        utc(*time),
        utc(*local_time)
    )
}

fn utc(time: UnixTime) -> String {
    let seconds = i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
    Timestamp { seconds, nanos: 0 }.to_rfc3339()
}

/// Preserves the kind of error, so that the peer receives a specific TLS alert that it can log.
impl From<PeerCertificateError> for Error {
    fn from(error: PeerCertificateError) -> Self {
        Self::InvalidCertificate(match error {
            PeerCertificateError::NotValid(webpki::Error::UnknownIssuer) => {
                CertificateError::UnknownIssuer
            }
            PeerCertificateError::NotValid(webpki::Error::CertNotValidYet { time, not_before }) => {
                CertificateError::NotValidYetContext { time, not_before }
            }
            PeerCertificateError::NotValid(webpki::Error::CertExpired { time, not_after }) => {
                CertificateError::ExpiredContext { time, not_after }
            }
            error => CertificateError::Other(OtherError(Arc::new(error))),
        })
    }
}

/// Returns why `PeerCertificateVerifier` rejected a certificate, or `None` if `error` didn't come
/// from that verifier. Reverses the conversion above, so that the operator gets the same message.
pub(super) fn rejection_reason(error: &CertificateError) -> Option<String> {
    let error = match error {
        CertificateError::UnknownIssuer => webpki::Error::UnknownIssuer,
        CertificateError::NotValidYetContext { time, not_before } => {
            webpki::Error::CertNotValidYet {
                time: *time,
                not_before: *not_before,
            }
        }
        CertificateError::ExpiredContext { time, not_after } => webpki::Error::CertExpired {
            time: *time,
            not_after: *not_after,
        },
        CertificateError::Other(OtherError(reason)) => return Some(reason.to_string()),
        _ => return None,
    };
    Some(describe_certificate_error(&error))
}

/// Whether the client or the server presented a certificate.
#[derive(Clone, Copy)]
pub(super) enum PresentedBy {
    Server,
    Client,
}

impl PresentedBy {
    fn usage(self) -> KeyUsage {
        match self {
            Self::Server => KeyUsage::server_auth(),
            Self::Client => KeyUsage::client_auth(),
        }
    }
}

/// Certificate authorities that this node trusts.
#[derive(Debug)]
pub(super) struct TrustedAuthorities {
    anchors: Vec<(AuthorityId, TrustAnchor<'static>)>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl TrustedAuthorities {
    pub(super) fn new(authorities: &[Arc<Authority>]) -> Self {
        let anchor = |authority: &Arc<Authority>| (authority.id(), authority.anchor().clone());
        Self {
            anchors: authorities.iter().map(anchor).collect(),
            algorithms: rustls::crypto::aws_lc_rs::default_provider()
                .signature_verification_algorithms,
        }
    }

    pub(super) fn contains(&self, authority: AuthorityId) -> bool {
        self.anchors.iter().any(|(id, _)| *id == authority)
    }

    /// Verifies a node certificate and returns the node that it names. Doesn't check that the peer
    /// has the private key.
    ///
    /// # Errors
    ///
    /// [`PeerCertificateError`] if the peer sent a chain or no node certificate, if the issuer is
    /// not trusted, or if the certificate is not valid at `now` for the peer's role (client or
    /// server).
    pub(super) fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        presented_by: PresentedBy,
        now: UnixTime,
    ) -> Result<Peer, PeerCertificateError> {
        let authority = if intermediates.is_empty() {
            self.issuer_of(certificate, presented_by, now)
                .map_err(Into::into)
        } else {
            Err(PeerCertificateError::Chain)
        };
        // If a dialed server fails with a certificate that is not a node's, the likely cause is
        // that the port for clients was dialed. Report that instead of the verification error.
        let authority = authority.map_err(|error| match presented_by {
            PresentedBy::Server if names_no_node(certificate) => {
                PeerCertificateError::NotClusterPort
            }
            _ => error,
        })?;

        let (_, parsed) =
            X509Certificate::from_der(certificate).map_err(|_| PeerCertificateError::NoNode)?;
        Ok(Peer {
            node: node_of(&parsed)?,
            authority,
            // A certificate without the extension, as older releases issue it, proves no root key.
            root_key_proofs: RootKeyProofs::read(&parsed).unwrap_or_default(),
        })
    }

    /// Returns the trusted CA that issued `certificate`. Tries the CAs one by one to find out which
    /// it is.
    fn issuer_of(
        &self,
        certificate: &CertificateDer<'_>,
        presented_by: PresentedBy,
        now: UnixTime,
    ) -> Result<AuthorityId, webpki::Error> {
        let parsed = EndEntityCert::try_from(certificate)?;
        let mut reason = webpki::Error::UnknownIssuer;
        for (id, anchor) in &self.anchors {
            let verified = parsed.verify_for_usage(
                self.algorithms.all,
                std::slice::from_ref(anchor),
                &[],
                now,
                presented_by.usage(),
                None,
                None,
            );
            match verified {
                Ok(_) => return Ok(*id),
                Err(webpki::Error::UnknownIssuer) => {}
                // The issuer name matches this authority, so this error is more specific than
                // `UnknownIssuer`.
                Err(error) => reason = error,
            }
        }

        Err(reason)
    }
}

/// Returns the node ID in the certificate's subject alternative name, which must be the only name.
fn node_of(certificate: &X509Certificate<'_>) -> Result<NodeId, PeerCertificateError> {
    let names = match certificate.subject_alternative_name() {
        Ok(Some(names)) => &names.value.general_names,
        _ => return Err(PeerCertificateError::NoNode),
    };
    match names.as_slice() {
        [GeneralName::URI(uri)] => NodeUri::parse(uri).ok_or(PeerCertificateError::NoNode),
        _ => Err(PeerCertificateError::NoNode),
    }
}

/// Returns whether `certificate` is well-formed, but is not a node certificate of any cluster.
fn names_no_node(certificate: &CertificateDer<'_>) -> bool {
    X509Certificate::from_der(certificate).is_ok_and(|(_, parsed)| node_of(&parsed).is_err())
}

/// Verifies the certificate of the peer during the TLS handshake.
#[derive(Debug)]
pub(super) struct PeerCertificateVerifier {
    trust: Arc<TrustedAuthorities>,
    /// The only node to accept. `None` accepts any node of the cluster.
    expected: Option<NodeId>,
}

impl PeerCertificateVerifier {
    pub(super) fn new(trust: Arc<TrustedAuthorities>, expected: Option<NodeId>) -> Arc<Self> {
        Arc::new(Self { trust, expected })
    }

    fn verify_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.trust.algorithms)
    }
}

/// Returns the signature schemes that nodes use.
fn schemes() -> Vec<SignatureScheme> {
    vec![SignatureScheme::ED25519]
}

/// Rejects a TLS 1.2 signature: nodes never offer TLS 1.2.
fn reject_tls12() -> Result<HandshakeSignatureValid, Error> {
    Err(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme.into())
}

impl ServerCertVerifier for PeerCertificateVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let peer = self
            .trust
            .verify(certificate, intermediates, PresentedBy::Server, now)?;
        match self.expected {
            Some(expected) if expected != peer.node => {
                let found = peer.node;
                Err(PeerCertificateError::OtherNode { expected, found }.into())
            }
            _ => Ok(ServerCertVerified::assertion()),
        }
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        reject_tls12()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        schemes()
    }
}

impl ClientCertVerifier for PeerCertificateVerifier {
    /// Returns no CA hints. A node has only one certificate to present, and hints would reveal to
    /// unauthenticated clients which root keys are in use.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.trust
            .verify(certificate, intermediates, PresentedBy::Client, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        reject_tls12()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        schemes()
    }
}

#[cfg(test)]
mod tests;
