//! Mutual TLS between nodes. Only nodes that hold one of the cluster's
//! [root keys](keswick_crypto::at_rest::RootKey) or
//! [join secrets](keswick_crypto::at_rest::JoinSecret) are admitted.
//!
//! Each node derives a certificate authority (CA) from that secret; see [`Authority`]. It uses the
//! CA to issue its own certificate, and renews the certificate while running. The certificate's
//! private key never leaves the process.
//!
//! During a root key rotation, several CAs are trusted. The trusted CAs and the node's certificate
//! are replaced together. Each new connection uses the current ones, and each call checks that its
//! connection's CA is still trusted.
//!
//! Only TLS 1.3 is supported. Sessions are not resumed, because that would skip the certificate
//! checks.
//!
//! A join secret only admits a node to the cluster, so a certificate also carries proofs of the
//! root keys that its node has; see [`root_key_proofs`].

mod authority;
mod node_uri;
mod root_key_proofs;
mod verify;

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use keswick_base::secret::Key256;
use keswick_base::tasks::published::Published;
use keswick_crypto::at_rest::Keyring;
use keswick_crypto::random::RandomError;
use keswick_crypto::tls::certificate::not_after;
use keswick_storage::NodeId;
use parking_lot::Mutex;
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::time_provider::{DefaultTimeProvider, TimeProvider};
use rustls::{AlertDescription, ClientConfig, ServerConfig, SignatureScheme, version};

pub use authority::{Authority, AuthorityId};
use root_key_proofs::ProofKeys;
pub use verify::{Peer, PeerCertificateError};
use verify::{PeerCertificateVerifier, PresentedBy, TrustedAuthorities, rejection_reason};

/// ALPN ID of HTTP/2, which gRPC uses.
const ALPN_H2: &[u8] = b"h2";

/// Age at which a node renews its certificate. It also renews if the clock is set back by this
/// much, because other nodes would consider the certificate not yet valid.
pub(super) const RENEWAL_AGE: Duration = Duration::from_secs(24 * 3600);

/// How often a node checks the age of its certificate. After a correction of the clock, other nodes
/// may reject the certificate for this long.
const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// TLS can't be set up, or a certificate can't be created.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// No certificate authority was given, because the node has no root key or join secret.
    #[error("no certificate authority for TLS between nodes")]
    NoAuthority,
    /// The CA key can't be derived.
    #[error("failed to derive the certificate authority of the cluster")]
    Derivation,
    /// A certificate can't be created.
    #[error("failed to create a certificate: {0}")]
    Certificate(rcgen::Error),
    /// The CA certificate can't be used as a trust anchor.
    #[error("failed to read the CA certificate: {0}")]
    Anchor(webpki::Error),
    /// The random number generator failed.
    #[error(transparent)]
    Random(#[from] RandomError),
    /// rustls rejected the settings.
    #[error("failed to set up TLS: {0}")]
    Setup(#[from] rustls::Error),
    /// The system clock can't be read.
    #[error("failed to read the system clock")]
    NoTime,
}

/// This node's certificate and the certificate authorities (CAs) that it trusts. Clones share their
/// state.
#[derive(Clone)]
pub struct ClusterTls(Arc<Shared>);

struct Shared {
    node: NodeId,
    clock: Arc<dyn TimeProvider>,
    provider: Arc<CryptoProvider>,
    /// The trusted CAs. Locked while `current` is replaced, so that replacements don't overlap.
    authorities: Mutex<Vec<Arc<Authority>>>,
    current: Published<TlsGeneration>,
}

/// Identifies the certificate that this node presented on a connection.
#[derive(Clone, Copy, Debug)]
pub struct PresentedCertificate {
    /// Generation of the TLS configuration, which increases whenever the certificate is replaced.
    pub(super) generation: u64,
    /// CA that signed the certificate.
    pub authority: AuthorityId,
}

/// The current certificate, trusted CAs and server configuration, which are always replaced
/// together.
struct TlsGeneration {
    /// Incremented on each replacement. Connections from earlier generations are reopened.
    generation: u64,
    /// This node, as its certificate presents it.
    own: Peer,
    /// Keys that create this node's proofs of its root keys, and verify those of its peers.
    proof_keys: ProofKeys,
    trust: Arc<TrustedAuthorities>,
    certificate: Arc<OwnCertificate>,
    issued_at: UnixTime,
    /// Expiry times of the node certificate and the CA certificate, as Unix timestamps. Each comes
    /// with a label that names the certificate.
    expiries: [(&'static str, i64); 2],
    server: Arc<ServerConfig>,
}

impl ClusterTls {
    /// Sets up TLS for `node`. Trusts all CAs in `authorities`, and issues a new certificate from
    /// the first.
    ///
    /// # Errors
    ///
    /// [`TlsError`] if `authorities` is empty, or the certificate can't be created.
    pub fn new(node: NodeId, authorities: Vec<Authority>) -> Result<Self, TlsError> {
        Self::with_clock(node, authorities, Arc::new(DefaultTimeProvider))
    }

    /// Sets up TLS like [`Self::new`], with a wall clock that tests can control.
    ///
    /// # Errors
    ///
    /// [`TlsError`] in the same cases as [`Self::new`].
    pub(crate) fn with_clock(
        node: NodeId,
        authorities: Vec<Authority>,
        clock: Arc<dyn TimeProvider>,
    ) -> Result<Self, TlsError> {
        let authorities: Vec<_> = authorities.into_iter().map(Arc::new).collect();
        let provider = Arc::new(aws_lc_rs::default_provider());
        // The certificate proves no root keys until `prove_root_keys` is called.
        let proof_keys = ProofKeys::default();
        let current = TlsGeneration::new(node, &authorities, proof_keys, &clock, &provider, 1)?;

        Ok(Self(Arc::new(Shared {
            node,
            clock,
            provider,
            authorities: Mutex::new(authorities),
            current: Published::new(current),
        })))
    }

    /// Returns the ID of this node.
    pub fn node(&self) -> NodeId {
        self.0.node
    }

    /// Replaces the trusted CAs, and issues a new certificate from the first.
    ///
    /// A root key rotation calls this three times, each time on all nodes. With `[old, new]`, the
    /// nodes trust the new CA too. With `[new, old]`, they present certificates from the new CA.
    /// With `[new]`, they drop the old CA. Calls are rejected once their connection's CA is no
    /// longer trusted.
    ///
    /// # Errors
    ///
    /// [`TlsError`] in the same cases as [`Self::new`]. Nothing is changed after an error.
    pub(crate) fn replace_authorities(&self, authorities: Vec<Authority>) -> Result<(), TlsError> {
        let authorities: Vec<_> = authorities.into_iter().map(Arc::new).collect();
        let mut trusted = self.0.authorities.lock();
        self.publish(&authorities, None)?;

        let preferred = |list: &[Arc<Authority>]| list.first().map(|authority| authority.id());
        if let Some(id) = preferred(&authorities)
            && preferred(&trusted) != Some(id)
        {
            tracing::info!(
                "this node now identifies itself to the others by authority {}, which follows from \
                 its root key or join secret",
                id.short()
            );
        }

        *trusted = authorities;
        Ok(())
    }

    /// Makes this node's certificate prove that it has the root keys of `keyring`, and accepts such
    /// proofs of peers.
    ///
    /// # Errors
    ///
    /// [`TlsError`] if the certificate can't be created. Nothing is changed in that case.
    pub fn prove_root_keys(&self, keyring: &Keyring) -> Result<(), TlsError> {
        let trusted = self.0.authorities.lock();
        let keys = ProofKeys::of(keyring);
        if self.0.current.load().proof_keys == keys {
            Ok(())
        } else {
            self.publish(&trusted, Some(keys))
        }
    }

    /// Returns whether the certificate of `peer` proves that it has one of this node's root keys.
    pub(crate) fn has_root_key(&self, peer: &Peer) -> bool {
        let current = self.0.current.load();
        current.proof_keys.verify(&peer.root_key_proofs)
    }

    /// Returns this node as its peers see it on new connections.
    pub fn own_identity(&self) -> Peer {
        self.0.current.load().own
    }

    /// Returns the expiry times of the node certificate and the CA certificate, as Unix timestamps.
    pub(crate) fn expiries(&self) -> [(&'static str, i64); 2] {
        self.0.current.load().expiries
    }

    /// Renews this node's certificate if it is due, and returns whether it did.
    ///
    /// # Errors
    ///
    /// [`TlsError`] if the certificate can't be created. The old one stays in use.
    pub(crate) fn renew_if_due(&self) -> Result<bool, TlsError> {
        let now = self.now()?;
        let trusted = self.0.authorities.lock();
        let issued_at = self.0.current.load().issued_at;
        if now.as_secs().abs_diff(issued_at.as_secs()) < RENEWAL_AGE.as_secs() {
            return Ok(false);
        }

        self.publish(&trusted, None)?;
        Ok(true)
    }

    /// Renews this node's certificate whenever it is due. Never returns.
    pub(crate) async fn keep_renewed(self) {
        let mut ticks = tokio::time::interval(RENEWAL_CHECK_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            match self.renew_if_due() {
                Ok(false) => {}
                Ok(true) => tracing::info!("renewed the certificate of this node in the cluster"),
                Err(error) => tracing::error!("failed to renew the certificate: {error}"),
            }
        }
    }

    /// Issues a new certificate from the first of `authorities`, and makes it and the trusted CAs
    /// current. It proves the same root keys as the previous one, unless `keys` replaces them. The
    /// caller must hold the lock of the authorities.
    fn publish(
        &self,
        authorities: &[Arc<Authority>],
        keys: Option<ProofKeys>,
    ) -> Result<(), TlsError> {
        let shared = &self.0;
        let current = self.0.current.load_full();
        let keys = keys.unwrap_or_else(|| current.proof_keys.clone());

        let clock = &shared.clock;
        let provider = &shared.provider;
        let generation = current.generation + 1;
        let next = TlsGeneration::new(shared.node, authorities, keys, clock, provider, generation)?;
        shared.current.publish(next);
        Ok(())
    }

    fn now(&self) -> Result<UnixTime, TlsError> {
        self.0.clock.current_time().ok_or(TlsError::NoTime)
    }

    /// Returns a counter that increases whenever the certificate or the trusted CAs change.
    pub(super) fn generation(&self) -> u64 {
        self.0.current.load().generation
    }

    /// Identifies the certificate that this node presents on new connections.
    pub fn presented(&self) -> PresentedCertificate {
        self.0.current.load().presented()
    }

    /// Returns whether the given CA is currently trusted.
    pub(crate) fn trusts(&self, authority: AuthorityId) -> bool {
        self.0.current.load().trust.contains(authority)
    }

    /// Returns the TLS settings for accepting a connection.
    pub(super) fn server_config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.0.current.load().server)
    }

    /// Returns the TLS client configuration, and identifies the certificate that it presents. The
    /// configuration accepts only the node `expected`, or any cluster node if that is `None`.
    pub(super) fn client_config(
        &self,
        expected: Option<NodeId>,
    ) -> Result<(Arc<ClientConfig>, PresentedCertificate), TlsError> {
        let shared = &self.0;
        let current = shared.current.load();
        let clock = Arc::clone(&shared.clock);
        let verifier = PeerCertificateVerifier::new(Arc::clone(&current.trust), expected);
        let certificate: Arc<dyn ResolvesClientCert> = current.certificate.clone();

        // `dangerous` is how rustls allows a custom verifier, which checks node IDs instead of host
        // names.
        let mut config = ClientConfig::builder_with_details(Arc::clone(&shared.provider), clock)
            .with_protocol_versions(&[&version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_cert_resolver(certificate);
        config.alpn_protocols = vec![ALPN_H2.to_vec()];
        config.resumption = Resumption::disabled();
        config.enable_sni = false;

        Ok((Arc::new(config), current.presented()))
    }

    /// Verifies the peer's certificate after the handshake, and returns the peer. `dialed` is true
    /// if this node is the client.
    pub(super) fn peer_of(
        &self,
        connection: &rustls::CommonState,
        dialed: bool,
    ) -> Result<Peer, PeerCertificateError> {
        let presented_by = if dialed {
            PresentedBy::Server
        } else {
            PresentedBy::Client
        };
        let certificates: &[CertificateDer<'_>] = connection.peer_certificates().unwrap_or(&[]);
        let (certificate, intermediates) = certificates
            .split_first()
            .ok_or(PeerCertificateError::NoCertificate)?;

        // webpki has no error for an unreadable clock, so use its error for an invalid time.
        let now = self.now().map_err(|_| webpki::Error::BadDerTime)?;
        let trust = Arc::clone(&self.0.current.load().trust);
        trust.verify(certificate, intermediates, presented_by, now)
    }
}

impl TlsGeneration {
    fn presented(&self) -> PresentedCertificate {
        PresentedCertificate {
            generation: self.generation,
            authority: self.own.authority,
        }
    }

    fn new(
        node: NodeId,
        authorities: &[Arc<Authority>],
        proof_keys: ProofKeys,
        clock: &Arc<dyn TimeProvider>,
        provider: &Arc<CryptoProvider>,
        generation: u64,
    ) -> Result<Self, TlsError> {
        let issued_at = clock.current_time().ok_or(TlsError::NoTime)?;
        let preferred = authorities.first().ok_or(TlsError::NoAuthority)?;
        let (certified, root_key_proofs) = preferred.issue(node, &proof_keys, issued_at)?;
        let certificate = Arc::new(OwnCertificate(Arc::new(certified)));
        let expiries = [
            ("cluster_node", expiry(certificate.0.end_entity_cert()?)),
            ("cluster_authority", expiry(preferred.certificate())),
        ];

        let trust = Arc::new(TrustedAuthorities::new(authorities));
        let verifier = PeerCertificateVerifier::new(Arc::clone(&trust), None);
        let resolver: Arc<dyn ResolvesServerCert> = certificate.clone();
        let mut server =
            ServerConfig::builder_with_details(Arc::clone(provider), Arc::clone(clock))
                .with_protocol_versions(&[&version::TLS13])?
                .with_client_cert_verifier(verifier)
                .with_cert_resolver(resolver);
        server.alpn_protocols = vec![ALPN_H2.to_vec()];
        server.send_tls13_tickets = 0;
        server.session_storage = Arc::new(NoServerSessionStorage {});

        Ok(Self {
            generation,
            own: Peer {
                node,
                authority: preferred.id(),
                root_key_proofs,
            },
            proof_keys,
            trust,
            certificate,
            issued_at,
            expiries,
            server: Arc::new(server),
        })
    }
}

/// Returns when a certificate issued by this node expires, in seconds since 1970. An unparsable
/// certificate counts as expired.
fn expiry(certificate: &CertificateDer<'_>) -> i64 {
    not_after(certificate).unwrap_or(0)
}

/// This node's certificate, which it presents both as client and as server.
#[derive(Debug)]
struct OwnCertificate(Arc<CertifiedKey>);

impl ResolvesServerCert for OwnCertificate {
    fn resolve(&self, _: rustls::server::ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0))
    }
}

impl ResolvesClientCert for OwnCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Returns a placeholder for the server name that rustls requires. Nodes are identified by their
/// node ID instead.
pub(super) fn placeholder_server_name() -> ServerName<'static> {
    ServerName::IpAddress(Ipv4Addr::UNSPECIFIED.into())
}

/// Returns whether both ends negotiated HTTP/2 with ALPN. A client that doesn't use ALPN may speak
/// any protocol.
pub(super) fn speaks_h2(connection: &rustls::CommonState) -> bool {
    connection.alpn_protocol() == Some(ALPN_H2)
}

/// Explains a failed handshake to the operator. Known certificate problems get a plain message
/// instead of the internal error of rustls.
pub(super) fn handshake_failure(error: &io::Error) -> String {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
    let reason = match inner {
        Some(rustls::Error::InvalidCertificate(error)) => rejection_reason(error),
        Some(rustls::Error::AlertReceived(alert)) => explain_peer_alert(*alert).map(str::to_owned),
        _ => None,
    };
    reason.unwrap_or_else(|| error.to_string())
}

/// Returns whether a wrong clock of either node may have caused a failed handshake.
pub(super) fn may_be_due_to_clock(error: &io::Error) -> bool {
    use rustls::CertificateError::{ExpiredContext, NotValidYetContext};
    matches!(
        error.get_ref().and_then(|inner| inner.downcast_ref()),
        Some(
            rustls::Error::InvalidCertificate(ExpiredContext { .. } | NotValidYetContext { .. })
                | rustls::Error::AlertReceived(
                    AlertDescription::CertificateExpired | AlertDescription::CertificateUnknown
                )
        )
    )
}

/// Explains the TLS alert with which the other node rejected this one. Returns `None` for alerts
/// without a known cause.
fn explain_peer_alert(alert: AlertDescription) -> Option<&'static str> {
    match alert {
        AlertDescription::UnknownCA => Some(
            "the other node reports that this node has a different root key or join secret; \
             `cluster.root_key` and `cluster.join_secret` must be the same on all nodes",
        ),
        AlertDescription::CertificateExpired => Some(
            "the other node reports that the certificate of this node is not valid now: the clock \
             of one of the two is wrong",
        ),
        // Nodes offer only Ed25519, and the port for clients usually has another type of key.
        AlertDescription::HandshakeFailure => Some(
            "the other side has no node certificate; use the port for other nodes (7374 by \
             default), not the port for clients",
        ),
        // Nodes send this alert for an unexpected node ID. Older releases send it for all causes.
        AlertDescription::CertificateUnknown => Some(
            "the other node does not accept the certificate of this node; that is normal for a \
             node with a new data directory, until it is added to the cluster. Otherwise compare \
             the root keys and clocks of both",
        ),
        _ => None,
    }
}

/// Derives one certificate authority from each of `seeds`.
pub(crate) fn authorities(seeds: &[Key256]) -> Result<Vec<Authority>, TlsError> {
    seeds.iter().map(Authority::derive).collect()
}
