//! Tests over real sockets that TLS admits only nodes of the cluster, and only under their own ID.
//!
//! `node(1, 7)` is the node with the ID 1 whose certificate authority derives from the root key 7.
//! Nodes with the same root key belong to the same cluster.
//!
//! A certificate is valid from one day before it is issued, which tolerates that much clock skew,
//! until seven days after. A node renews its certificate after one day.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use keswick_base::secret::Key256;
use keswick_base::tasks::task;
use keswick_crypto::api_key::ApiKey;
use keswick_storage::NodeId;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::aws_lc_rs::sign::any_eddsa_type;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::time_provider::TimeProvider;
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::transport::tls::{
    Authority, ClusterTls, Peer, PeerCertificateError, handshake_failure, placeholder_server_name,
};

/// A clock that a test sets, in seconds since 1970.
#[derive(Debug, Clone)]
struct TestClock(Arc<AtomicU64>);

const NOW: u64 = 1_800_000_000;
const DAY: u64 = 24 * 3600;

impl TestClock {
    fn at(seconds: u64) -> Self {
        Self(Arc::new(AtomicU64::new(seconds)))
    }

    fn set(&self, seconds: u64) {
        self.0.store(seconds, Ordering::SeqCst);
    }
}

impl TimeProvider for TestClock {
    fn current_time(&self) -> Option<UnixTime> {
        let seconds = self.0.load(Ordering::SeqCst);
        Some(UnixTime::since_unix_epoch(Duration::from_secs(seconds)))
    }
}

fn authority(seed: u8) -> Authority {
    Authority::derive(&Key256::new([seed; 32])).expect("an authority")
}

fn node_at(node: NodeId, seed: u8, clock: &TestClock) -> ClusterTls {
    let clock = Arc::new(clock.clone());
    ClusterTls::with_clock(node, vec![authority(seed)], clock).expect("settings")
}

fn node(node: NodeId, seed: u8) -> ClusterTls {
    node_at(node, seed, &TestClock::at(NOW))
}

/// Result of a connection: the peer that the server saw, and whether the client got a response.
struct HandshakeResult {
    peer: Result<Peer, String>,
    has_response: bool,
}

/// Connects with `client` to a server that uses the TLS settings `server` and responds with one
/// byte.
async fn connect_to_server(client: Arc<ClientConfig>, server: &ClusterTls) -> HandshakeResult {
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("bind");
    let address = listener.local_addr().expect("an address");
    let tls = server.clone();
    let serving = task::spawn(async move {
        let (socket, _) = listener.accept().await.expect("a connection");
        let acceptor = TlsAcceptor::from(tls.server_config());
        let mut stream = acceptor
            .accept(socket)
            .await
            .map_err(|error| error.to_string())?;
        let peer = tls.peer_of(stream.get_ref().1, /* dialed */ false);
        // Ignore errors: the client may already have disconnected.
        let _ = stream.write_all(b"!").await;
        let _ = stream.shutdown().await;
        peer.map_err(|error: PeerCertificateError| error.to_string())
    });
    let connected = async {
        let socket = TcpStream::connect(address).await?;
        let connector = TlsConnector::from(client);
        let mut stream = connector.connect(placeholder_server_name(), socket).await?;
        stream.read_u8().await
    };
    let has_response = connected.await.is_ok();
    let peer = serving.await.expect("a server");
    HandshakeResult { peer, has_response }
}

async fn dial(
    client: &ClusterTls,
    expected: Option<NodeId>,
    server: &ClusterTls,
) -> HandshakeResult {
    connect_to_server(client.client_config(expected).expect("settings").0, server).await
}

#[tokio::test]
async fn nodes_with_the_same_root_key_authenticate_each_other() {
    let (one, two) = (node(1, 7), node(2, 7));
    for expected in [Some(2), None] {
        let result = dial(&one, expected, &two).await;
        assert!(result.has_response);
        assert_eq!(result.peer.expect("a peer").node, 1);
    }
    // The same seed always gives the same authority.
    assert_eq!(authority(7).id(), authority(7).id());
    assert_ne!(authority(7).id(), authority(8).id());
}

#[tokio::test]
async fn a_server_with_an_unexpected_node_id_is_rejected() {
    let result = dial(&node(1, 7), Some(3), &node(2, 7)).await;
    assert!(!result.has_response);
}

#[tokio::test]
async fn a_different_root_key_is_rejected_in_both_directions() {
    let (member, outsider) = (node(1, 7), node(2, 8));
    for (client, server) in [(&outsider, &member), (&member, &outsider)] {
        let result = dial(client, None, server).await;
        assert!(!result.has_response && result.peer.is_err());
    }
}

/// Returns the error messages of a failed handshake: the client's, then the server's.
async fn handshake_errors(client: &ClusterTls, server: &ClusterTls) -> (String, String) {
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("bind");
    let address = listener.local_addr().expect("an address");
    let acceptor = TlsAcceptor::from(server.server_config());
    let serving = async {
        let (socket, _) = listener.accept().await.expect("a connection");
        acceptor.accept(socket).await.err()
    };
    let (config, _) = client.client_config(None).expect("settings");
    let connecting = async {
        let socket = TcpStream::connect(address).await.expect("a socket");
        let connector = TlsConnector::from(config);
        connector
            .connect(placeholder_server_name(), socket)
            .await
            .err()
    };
    let (connected, served) = tokio::join!(connecting, serving);
    let text = |error: Option<std::io::Error>| handshake_failure(&error.expect("a refusal"));
    (text(connected), text(served))
}

#[tokio::test]
async fn a_failed_handshake_is_explained_on_both_ends() {
    let (client, server) = handshake_errors(&node(1, 7), &node(2, 8)).await;
    for text in [client, server] {
        assert!(text.contains("`cluster.root_key` and"), "{text}");
    }

    // The server's clock is two days ahead, which exceeds the tolerated skew.
    let ahead = node_at(2, 7, &TestClock::at(NOW + 2 * DAY));
    let (client, server) = handshake_errors(&node(1, 7), &ahead).await;
    assert!(
        client.contains(" is not valid before 2027-01-1"),
        "{client}"
    );
    assert!(
        client.contains("the time on this node is 2027-01-15T08:00:00Z"),
        "{client}"
    );
    for text in [client, server] {
        assert!(
            text.contains("the clock of one of the two is wrong"),
            "{text}"
        );
    }
}

/// Accepts any server certificate, so that a test checks only what the server accepts.
#[derive(Debug)]
struct AcceptAnyServerVerifier;

impl ServerCertVerifier for AcceptAnyServerVerifier {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }
}

/// Returns a client that accepts any server, and presents the certificate `presented`, if any.
fn intruder(presented: Option<CertifiedKey>) -> Arc<ClientConfig> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("versions")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAnyServerVerifier));
    Arc::new(match presented {
        Some(presented) => {
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(presented)))
        }
        None => builder.with_no_client_auth(),
    })
}

#[tokio::test]
async fn a_client_without_a_certificate_is_rejected() {
    let result = connect_to_server(intruder(None), &node(1, 7)).await;
    assert!(!result.has_response && result.peer.is_err());
}

/// Fetches a node's certificate, which the node presents to any client.
async fn certificate_of(server: &ClusterTls) -> CertificateDer<'static> {
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("bind");
    let address = listener.local_addr().expect("an address");
    let acceptor = TlsAcceptor::from(server.server_config());
    let serving = async {
        let (socket, _) = listener.accept().await.expect("a connection");
        // Ignore the error: the server rejects the client, but only after presenting its
        // certificate.
        let _ = acceptor.accept(socket).await;
    };
    let client = async {
        let socket = TcpStream::connect(address).await.expect("a socket");
        let connector = TlsConnector::from(intruder(None));
        let stream = connector
            .connect(placeholder_server_name(), socket)
            .await
            .expect("a handshake, as the client sees it");
        let presented = stream.get_ref().1.peer_certificates();
        presented.expect("a certificate")[0].clone().into_owned()
    };
    tokio::join!(serving, client).1
}

#[tokio::test]
async fn a_certificate_without_its_private_key_is_rejected() {
    let member = node(1, 7);
    let stolen = certificate_of(&node(2, 7)).await;
    let own_key = ApiKey::generate().expect("a key").to_pkcs8_der();
    let own_key = any_eddsa_type(&PrivatePkcs8KeyDer::from(own_key.expose())).expect("a key");
    let presented = CertifiedKey::new(vec![stolen], own_key);
    let result = connect_to_server(intruder(Some(presented)), &member).await;
    assert!(!result.has_response && result.peer.is_err());
}

#[tokio::test]
async fn versions_before_tls_1_3_are_rejected() {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let old = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS12])
        .expect("versions")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAnyServerVerifier))
        .with_no_client_auth();

    let result = connect_to_server(Arc::new(old), &node(1, 7)).await;
    assert!(!result.has_response);
    let error = result.peer.expect_err("a refusal");
    assert!(error.contains("peer is incompatible"), "{error}");
}

#[tokio::test]
async fn clock_skew_is_tolerated_but_expired_certificates_are_rejected() {
    let clock = TestClock::at(NOW);
    let member = node_at(1, 7, &clock);
    for hours in [-2_i64, 2] {
        let skewed = NOW.checked_add_signed(hours * 3600).expect("a time");
        let result = dial(&node_at(2, 7, &TestClock::at(skewed)), Some(1), &member).await;
        assert!(result.has_response && result.peer.is_ok(), "{hours} h");
    }

    // Present an eight-day-old certificate, which expired a day ago. Both clocks are right, so that
    // the client accepts the server's certificate.
    let client_clock = TestClock::at(NOW - 8 * DAY);
    let old = node_at(2, 7, &client_clock);
    let (config, _) = old.client_config(Some(1)).expect("settings");
    client_clock.set(NOW);

    let result = connect_to_server(config, &member).await;
    assert!(!result.has_response);
    let error = result.peer.expect_err("a refusal");
    assert!(error.contains("certificate expired"), "{error}");
}

#[tokio::test]
async fn certificates_are_renewed_before_they_expire() {
    let clock = TestClock::at(NOW);
    let member = node_at(1, 7, &clock);
    assert!(!member.renew_if_due().expect("the check succeeds"));

    // The certificate has passed the renewal age.
    clock.set(NOW + 2 * DAY);
    assert!(member.renew_if_due().expect("renewed"));

    // The first certificate has expired by now, but the renewed one is still valid.
    clock.set(NOW + 8 * DAY);
    let other = node_at(2, 7, &clock);
    let result = dial(&other, Some(1), &member).await;
    assert!(result.has_response && result.peer.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_certificate_is_renewed_soon_after_the_clock_is_corrected() {
    let clock = TestClock::at(NOW - 30 * DAY);
    let member = node_at(1, 7, &clock);
    let mut renewing = std::pin::pin!(member.clone().keep_renewed());
    let before = member.generation();
    for (now, renewals) in [(NOW - 30 * DAY, 0), (NOW, 1)] {
        clock.set(now);
        tokio::time::timeout(Duration::from_secs(5), &mut renewing)
            .await
            .expect_err("an endless task");
        assert_eq!(member.generation(), before + renewals);
    }
}

#[tokio::test]
async fn nodes_stay_connected_during_a_root_key_rotation() {
    let (one, two) = (node(1, 7), node(2, 7));
    let both = |first: u8, second: u8| vec![authority(first), authority(second)];
    // Node by node, the new authority is first trusted, then used to issue certificates. Finally,
    // the old one is dropped.
    for (authorities_one, authorities_two) in [
        (both(7, 8), both(7, 8)),
        (both(8, 7), both(7, 8)),
        (both(8, 7), both(8, 7)),
        (vec![authority(8)], both(8, 7)),
        (vec![authority(8)], vec![authority(8)]),
    ] {
        one.replace_authorities(authorities_one).expect("replaced");
        two.replace_authorities(authorities_two).expect("replaced");
        for (client, server, id) in [(&one, &two, 2), (&two, &one, 1)] {
            let result = dial(client, Some(id), server).await;
            assert!(result.has_response && result.peer.is_ok());
        }
    }
    let with_old_key = dial(&node(3, 7), Some(1), &one).await;
    assert!(!with_old_key.has_response && with_old_key.peer.is_err());
}

#[tokio::test]
async fn nodes_use_a_post_quantum_key_exchange() {
    let (near, far) = tokio::io::duplex(1 << 16);
    let (config, _) = node(1, 7).client_config(None).expect("settings");
    let connecting = TlsConnector::from(config).connect(placeholder_server_name(), near);
    let accepting = TlsAcceptor::from(node(2, 7).server_config()).accept(far);

    let (connected, _accepted) = tokio::join!(connecting, accepting);

    let stream = connected.expect("a connection");
    let group = stream.get_ref().1.negotiated_key_exchange_group();
    assert_eq!(
        group.expect("a group").name(),
        rustls::NamedGroup::X25519MLKEM768
    );
}
