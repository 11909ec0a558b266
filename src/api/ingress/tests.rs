//! Tests of the ingress over real sockets, with a keystore that can be made to hang.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use h2::client::SendRequest;
use keswick_access::audit::actor::{AuditActor, AuditConsoleSettings};
use keswick_access::authz::actor::AuthzActor;
use keswick_access::authz::policy_set::PolicySet;
use keswick_base::clock::Timestamp;
use keswick_base::tasks::exit::ActorExitGuard;
use keswick_base::tasks::published::Published;
use keswick_base::tasks::task;
use keswick_base::tasks::thread_counts::ThreadCounts;
use keswick_base::testing::polling;
use keswick_crypto::tls::certificate::identity_of;
use keswick_keys::cache::KeyCache;
use keswick_keys::gateway::KeystoreHandle;
use keswick_keystore::testing::fault_store::{FaultStore, Operation};
use keswick_telemetry::console::Console;
use keswick_telemetry::error_log::ErrorLog;
use keswick_telemetry::metrics::{Format, Metrics, NodeStats};
use keswick_telemetry::process::Uptime;
use keswick_telemetry::traces::TracingState;
use rcgen::{CertificateParams, KeyPair};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio_rustls::TlsConnector;

use super::limits::ServerLimits;
use super::listener::{bind, server};
use super::tls::{ClientAuth, ProxySettings, TlsFiles, TlsState};
use crate::limits::H2_STREAMS_MAX;
use crate::{
    Api, AwsSettings, Context, DrainSignal, RouteSettingsTable, drain_signal, measured_routes,
};

type Bytes = bytes::Bytes;

/// A running API server. The admin uses the same certificate as the server.
struct RunningServer {
    address: SocketAddr,
    store: Arc<FaultStore>,
    metrics: Arc<Metrics>,
    certificate: CertificateDer<'static>,
    key: Vec<u8>,
    _drain: DrainSignal,
}

impl RunningServer {
    fn start() -> Self {
        let pair = KeyPair::generate().expect("a key");
        let params = CertificateParams::new(vec!["localhost".to_owned()]).expect("parameters");
        let certificate = params.self_signed(&pair).expect("a certificate");
        let certificate = certificate.der().clone();
        let key = pair.serialize_der();
        let store = FaultStore::new();
        let gateway = KeystoreHandle::new(store.clone(), Handle::current());
        let uptime = Uptime::start();
        let metrics = Arc::new(Metrics::new(uptime, measured_routes()));
        let console = Console::start("test", std::io::sink()).expect("a thread");
        let admin = identity_of(&certificate).expect("an identity");
        let policies = PolicySet::new(admin, Timestamp::ZERO, std::iter::empty());
        let exit_guard = |name| ActorExitGuard::new(name, |_| {});
        let (_actor, authorizer) =
            AuthzActor::start_with(policies.expect("policies"), exit_guard("authorization"));
        let (drain, draining) = drain_signal();
        let api = Api::new(Context {
            pulses: Vec::new(),
            config: Published::new(Default::default()),
            config_health: None,
            resources: Arc::default(),
            client_certificates: Arc::default(),
            reloader: crate::Reloader::WithoutFile,
            restarts: Default::default(),
            member_history: None,
            authorizer,
            cache: KeyCache::new(gateway.clone()),
            gateway,
            cluster: None,
            share_collector: None,
            policies: None,
            audit: AuditActor::start_with(
                console.clone(),
                AuditConsoleSettings::default(),
                Arc::clone(&metrics),
                exit_guard("audit"),
            ),
            error_log: ErrorLog::new(console),
            metrics: Arc::clone(&metrics),
            traces: TracingState::default(),
            routes: Published::new(RouteSettingsTable::new(&[], None, AwsSettings::default())),
            uptime,
            draining,
        });
        let listener = bind((Ipv4Addr::LOCALHOST, 0).into()).expect("a socket");
        let address = listener.local_addr().expect("an address");
        let server_key = PrivateKeyDer::try_from(key.clone()).expect("a key");
        let tls = TlsState::development(vec![certificate.clone()], server_key).expect("settings");
        let limits = Arc::new(ServerLimits::new(&api, ThreadCounts::SMALLEST.workers));
        let server_future = server(
            listener.into(),
            ThreadCounts::SMALLEST,
            api,
            Published::new(tls),
            limits,
        )
        .expect("a server");
        drop(tokio::task::spawn_local(server_future));
        Self {
            address,
            store,
            metrics,
            certificate,
            key,
            _drain: drain,
        }
    }

    /// Opens an HTTP/2 connection as the admin.
    async fn connect(&self) -> SendRequest<Bytes> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(self.certificate.clone()).expect("a root");
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let key = PrivateKeyDer::try_from(self.key.clone()).expect("a key");
        let mut config = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![self.certificate.clone()], key)
            .expect("credentials");
        config.alpn_protocols = vec![b"h2".to_vec()];
        let socket = TcpStream::connect(self.address).await.expect("connect");
        let name = ServerName::try_from("localhost").expect("a name");
        let stream = TlsConnector::from(Arc::new(config)).connect(name, socket);
        let (send, connection) = h2::client::handshake(stream.await.expect("a handshake"))
            .await
            .expect("HTTP/2");
        drop(task::spawn(connection));
        send
    }

    /// Returns the number of active requests according to the metrics.
    fn active(&self) -> i64 {
        let text = self
            .metrics
            .snapshot(&NodeStats::default())
            .render(Format::Text)
            .expect("metrics");
        text.lines()
            .find_map(|line| line.strip_prefix("kes_http_request_active "))
            .and_then(|value| value.parse().ok())
            .expect("a gauge")
    }

    async fn wait_until(&self, description: &str, condition: impl Fn(&Self) -> bool) {
        let deadline = Instant::now() + polling::WAIT_TIMEOUT;
        while !condition(self) {
            assert!(
                Instant::now() < deadline,
                "timed out waiting until {description}"
            );
            polling::pause().await;
        }
    }
}

fn describe(name: usize) -> http::Request<()> {
    http::Request::get(format!("https://localhost/v1/key/describe/key-{name}"))
        .body(())
        .expect("a request")
}

/// Resetting a stream frees its slot, so the work for that stream must end too.
#[test]
fn resetting_a_stream_cancels_its_request() {
    actix::System::with_tokio_rt(|| {
        tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .expect("a runtime")
    })
    .block_on(async {
        let server = RunningServer::start();
        server.store.hold(true);
        let mut client = server.connect().await;

        for round in 0..4 {
            let streams: Vec<_> = (0..H2_STREAMS_MAX as usize)
                .map(|number| {
                    let request = describe(round * 1000 + number);
                    let (response, _) = client.send_request(request, true).expect("a stream");
                    response
                })
                .collect();
            let all = i64::from(H2_STREAMS_MAX);
            server
                .wait_until("all are active", |server| server.active() == all)
                .await;

            // Keys are loaded in separate tasks, shortly after their requests start.
            let expected_calls = (round + 1) * H2_STREAMS_MAX as usize;
            server
                .wait_until("the store was asked for each", |server| {
                    server.store.calls(Operation::Get) == expected_calls
                })
                .await;

            drop(streams);
            server
                .wait_until("none is active", |server| server.active() == 0)
                .await;
            client = client.ready().await.expect("an open connection");
        }

        // Unblock the key loads. The requests that started them have been cancelled.
        server.store.hold(false);
        let (response, _) = client.send_request(describe(0), true).expect("a stream");
        assert_eq!(response.await.expect("an answer").status(), 404);
    });
}

/// `TlsState::verifier` checks the certificates that a proxy forwards. It must exist whenever
/// certificates are `verified`, even if they are not `required`, as on a server that has a route
/// without authentication.
#[test]
fn forwarded_certificates_are_verified_if_chain_verification_is_on() {
    let directory = tempfile::tempdir().expect("a directory");
    let pair = KeyPair::generate().expect("a key");
    let params = CertificateParams::new(vec!["localhost".to_owned()]).expect("parameters");
    let certificate = params.self_signed(&pair).expect("a certificate").pem();
    let files = TlsFiles {
        key: directory.path().join("server.key"),
        certificate: directory.path().join("server.crt"),
        password: None,
        client_ca: Some(directory.path().join("server.crt")),
    };
    std::fs::write(&files.key, pair.serialize_pem()).expect("written");
    std::fs::write(&files.certificate, certificate).expect("written");
    for (required, verified) in [(true, true), (false, true), (true, false), (false, false)] {
        let clients = ClientAuth {
            required,
            verified,
            has_open_ports: false,
        };
        let tls = TlsState::load(&files, clients, ProxySettings::default()).expect("settings");
        assert_eq!(tls.verifier.is_some(), verified, "{clients:?}");
    }
}

#[test]
fn an_unsupported_private_key_is_named() {
    let directory = tempfile::tempdir().expect("a directory");
    let files = TlsFiles {
        key: directory.path().join("server.key"),
        certificate: directory.path().join("server.crt"),
        password: None,
        client_ca: None,
    };
    let key = include_str!("../../crypto/testdata/pem/ec-p224.pem");
    std::fs::write(&files.key, key).expect("written");
    let certificate = include_str!("../../crypto/testdata/pem/email-san.pem");
    std::fs::write(&files.certificate, certificate).expect("written");
    let clients = ClientAuth {
        required: true,
        verified: false,
        has_open_ports: false,
    };
    let error = TlsState::load(&files, clients, ProxySettings::default()).err();
    let text = error.map(|error| error.to_string()).expect("an error");
    let expected = format!("'{}': unsupported private key; use", files.key.display());
    assert!(text.contains(&expected), "{text}");
}
