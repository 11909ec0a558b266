//! Binds the listen addresses and performs the TLS handshake for accepted connections on the worker
//! threads.

use std::cell::Cell;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use actix_server::Server;
use actix_service::{Service, ServiceFactory};
use keswick_base::clock::Timestamp;
use keswick_base::limits::{KEEP_ALIVE, SHUTDOWN_GRACE, TLS_HANDSHAKE_TIMEOUT};
use keswick_base::os::system;
use keswick_base::tasks::published::Published;
use keswick_base::tasks::thread_counts::ThreadCounts;
use keswick_crypto::tls::error_text::cause_text;
use keswick_crypto::tls::parsed_chain::ParsedChain;
use keswick_telemetry::metrics::{HandshakeOutcome, Metrics};
use keswick_wire::message_texts::TLS_ALERT_PREFIX;
use rustls::ServerConfig;
use socket2::{Domain, SockRef, Socket, TcpKeepalive, Type};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::connection::{ClientChain, peer};
use super::eviction::{ConnectionSlot, poll_capacity, until_evicted};
use super::limits::ServerLimits;
use super::request_handler::{Connection, RequestHandler};
use super::stream::IdentifiedStream;
use super::tls::{TlsState, with_rejected_certificate};
use super::{handshake_log, http1, http2, plain_http};
use crate::request::deadline::with_lazy_timeout;
use crate::{Api, PortApis};

/// Length of the queue of connections that wait to be accepted.
const BACKLOG: i32 = 2048;

/// Binds `address`. Clients can't connect until [`listen`] is called. An unspecified IPv6 address
/// also accepts IPv4 connections. On Linux the host need not have the address yet.
///
/// # Errors
///
/// Returns the OS error if the address can't be bound.
pub fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_reuse_address(system::REUSES_ADDRESS)?;
    if address.is_ipv6() {
        socket.set_only_v6(!address.ip().is_unspecified())?;
    }
    socket.set_nonblocking(true)?;

    match socket.bind(&address.into()) {
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {
            if !system::allow_missing_address(&socket, address)? {
                return Err(error);
            }
            socket.bind(&address.into())?;
            tracing::warn!(
                "this host does not have the address {} yet; no client can connect to {address} \
                 until it does",
                address.ip()
            );
        }
        result => result?,
    }

    Ok(socket.into())
}

/// Starts listening on a bound socket.
///
/// # Errors
///
/// Returns the OS error, for example if another process has started listening on the address since
/// it was bound.
pub fn listen(listener: &TcpListener) -> io::Result<()> {
    SockRef::from(listener).listen(BACKLOG)
}

/// The bound sockets of a server.
pub struct Listeners {
    /// The main socket, which is for all clients.
    pub main: TcpListener,
    /// Additional sockets that don't require a client certificate, each with the APIs that it
    /// serves.
    pub open: Vec<(TcpListener, PortApis)>,
}

impl From<TcpListener> for Listeners {
    fn from(main: TcpListener) -> Self {
        Self {
            main,
            open: Vec::new(),
        }
    }
}

/// Starts listening on the bound sockets and returns the server. Once polled, the server runs on
/// dedicated `threads`.
///
/// Listening starts this late so that clients are refused during startup and try another server
/// instead of waiting.
pub(super) fn server(
    listeners: Listeners,
    threads: ThreadCounts,
    api: Api,
    tls: Published<TlsState>,
    limits: Arc<ServerLimits>,
) -> io::Result<Server> {
    let workers = threads.workers;
    let mut server = Server::build()
        .workers(workers)
        .worker_max_blocking_threads(threads.blocking_per_worker)
        .max_concurrent_connections(limits.sockets_per_worker)
        .shutdown_timeout(SHUTDOWN_GRACE.as_secs())
        .disable_signals();

    for (listener, port) in [(listeners.main, PortApis::ALL)]
        .into_iter()
        .chain(listeners.open)
    {
        listen(&listener)?;
        let handler = RequestHandler {
            api: api.clone(),
            tls: tls.clone(),
            memory: limits.requests,
            port,
        };
        let limits = Arc::clone(&limits);
        server = server.listen("kes", listener, move || WorkerFactory {
            handler: handler.clone(),
            limits: Arc::clone(&limits),
        })?;
    }

    Ok(server.run())
}

/// Creates the service of one worker thread.
struct WorkerFactory {
    handler: RequestHandler,
    limits: Arc<ServerLimits>,
}

/// Service of one worker thread, which serves accepted TCP connections.
struct Worker {
    shared: Rc<WorkerShared>,
}

struct WorkerShared {
    handler: Rc<RequestHandler>,
    http1: http1::Connections,
    limits: Arc<ServerLimits>,
}

pub(super) type LocalFuture<T> = Pin<Box<dyn Future<Output = T>>>;

impl ServiceFactory<TcpStream> for WorkerFactory {
    type Response = ();
    type Error = ();
    type Config = ();
    type Service = Worker;
    type InitError = ();
    type Future = LocalFuture<Result<Worker, ()>>;

    fn new_service(&self, (): ()) -> Self::Future {
        let http1 = http1::Connections::new(self.handler.clone());
        let handler = Rc::new(self.handler.clone());
        let limits = Arc::clone(&self.limits);

        Box::pin(async move {
            let http1 = http1.await?;
            Ok(Worker {
                shared: Rc::new(WorkerShared {
                    handler,
                    http1,
                    limits,
                }),
            })
        })
    }
}

impl Service<TcpStream> for Worker {
    type Response = ();
    type Error = ();
    type Future = LocalFuture<Result<(), ()>>;

    fn poll_ready(&self, context: &mut Context<'_>) -> Poll<Result<(), ()>> {
        poll_capacity(&self.shared.handler, &self.shared.limits, context).map(Ok)
    }

    fn call(&self, stream: TcpStream) -> Self::Future {
        let shared = Rc::clone(&self.shared);
        // Count the connection here, not in its task, because shutdown waits for all counted
        // connections.
        let open = OpenConnectionGuard::count(&shared.handler.api.metrics);

        // The server may evict (close) the connection at any time, to stay within its limits.
        let serve = |slot| Box::pin(serve_connection(shared, stream, slot));
        let connection_future = until_evicted(&self.shared.handler, &self.shared.limits, serve);
        Box::pin(async move {
            connection_future.await;
            drop(open);
            Ok(())
        })
    }
}

/// Performs the TLS handshake, identifies the client, and serves its HTTP requests until the
/// connection ends.
///
/// After the handshake, the state of the connection is put into `slot`. The server reads it there
/// when it chooses connections to close because of its limits.
async fn serve_connection(shared: Rc<WorkerShared>, stream: TcpStream, slot: ConnectionSlot) {
    configure(&stream);

    let api = &shared.handler.api;
    let address = stream.peer_addr().ok();
    let tls = shared.handler.tls.load_full();
    // Only the main port serves the KES API. The others are open to clients without a certificate.
    let serves_kes_api = shared.handler.port.kes;
    let is_open_port = !serves_kes_api;
    let config = tls.config(is_open_port);
    let began = Timestamp::now();
    let Some(stream) = handshake(config, stream, address, api).await else {
        return;
    };

    let (_, session) = stream.get_ref();
    let certificates = session.peer_certificates().unwrap_or_default();
    let is_http1 = session.alpn_protocol() != Some(b"h2");
    let parsed = ParsedChain::new(certificates);
    let chain = ClientChain::new(certificates, &parsed, &tls, began);
    let peer = peer(address, &parsed);

    if !tls.verifies_clients()
        && let Some(certificate) = certificates.first()
        && let Some(validity) = parsed.validity()
    {
        handshake_log::report_if_expired(api, &peer, certificate, validity);
    }

    // Record the certificate for expiry warnings. The guard marks it as in use until the connection
    // ends.
    let _certificate_guard = handshake_log::certificate_to_watch(api, &tls, &peer, parsed)
        .map(|(identity, presented)| api.client_certificates.record(identity, presented));

    let connection = Rc::new(Connection::new(peer, chain));
    // The slot is still empty, so this fills it.
    slot.get_or_init(|| Rc::clone(&connection));

    let stream = IdentifiedStream::new(stream, Rc::clone(&connection), is_http1);
    if is_http1 {
        shared.http1.serve(&shared.handler, stream, address).await;
    } else {
        http2::serve(Rc::clone(&shared.handler), connection, stream).await;
    }
}

/// Guard that counts a connection as open until it is dropped.
struct OpenConnectionGuard(Arc<Metrics>);

impl OpenConnectionGuard {
    fn count(metrics: &Arc<Metrics>) -> Self {
        metrics.connection_opened();
        Self(Arc::clone(metrics))
    }
}

impl Drop for OpenConnectionGuard {
    fn drop(&mut self) {
        self.0.connection_closed();
    }
}

/// Sets `TCP_NODELAY` to send responses immediately, and TCP keepalive to detect dead peers.
fn configure(stream: &TcpStream) {
    // Ignore errors: the socket also works without these options.
    let _ = stream.set_nodelay(true);
    let _ = SockRef::from(stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEP_ALIVE));
}

/// Performs the TLS handshake, and counts it in the metrics. Returns `None` after it has reported a
/// failure.
async fn handshake(
    config: &Arc<ServerConfig>,
    stream: TcpStream,
    address: Option<SocketAddr>,
    api: &Api,
) -> Option<TlsStream<TcpStream>> {
    let started = Instant::now();
    let metrics = &api.metrics;
    let has_data = Cell::new(false);

    let accept = async {
        let mut first_bytes = [0; 5];
        has_data.set(stream.peek(&mut first_bytes).await? > 0);
        let stream = plain_http::refuse_if_plain_http(stream, first_bytes).await?;
        let acceptor = TlsAcceptor::from(Arc::clone(config));
        acceptor.accept(stream).await
    };

    let accept = pin!(with_lazy_timeout(TLS_HANDSHAKE_TIMEOUT, accept));
    let (result, rejected_certificate) = with_rejected_certificate(accept).await;
    let (outcome, reason) = match result {
        Some(Ok(stream)) => {
            metrics.record_handshake(HandshakeOutcome::Ok, started.elapsed());
            return Some(stream);
        }
        Some(Err(error)) => (classify_handshake_error(&error), handshake_error(&error)),
        None => (HandshakeOutcome::TimedOut, "i/o timeout".to_owned()),
    };
    metrics.record_handshake(outcome, started.elapsed());

    // A connection that ends before its first byte is the health check of a load balancer.
    if outcome == HandshakeOutcome::Disconnected && !has_data.get() {
        return None;
    }

    handshake_log::report_failure(api, address, &reason, rejected_certificate.as_ref());
    None
}

fn tls_error(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref().and_then(|inner| inner.downcast_ref())
}

/// Classifies a handshake error for metrics.
fn classify_handshake_error(error: &io::Error) -> HandshakeOutcome {
    match tls_error(error) {
        Some(rustls::Error::NoCertificatesPresented) => HandshakeOutcome::NoCertificate,
        Some(rustls::Error::InvalidCertificate(_)) => HandshakeOutcome::BadCertificate,
        Some(rustls::Error::AlertReceived(_)) => HandshakeOutcome::Alert,
        Some(_) => HandshakeOutcome::Protocol,
        None => HandshakeOutcome::Disconnected,
    }
}

/// Formats a handshake error for the log. Common errors use the wording of Go's TLS library.
fn handshake_error(error: &io::Error) -> String {
    match tls_error(error) {
        Some(rustls::Error::NoCertificatesPresented) => {
            "tls: client didn't provide a certificate".to_owned()
        }
        Some(rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer)) => {
            "tls: failed to verify certificate: x509: certificate signed by unknown authority: \
             'tls.auth' is on, and neither 'tls.ca' nor the system has the CA of this client"
                .to_owned()
        }
        Some(rustls::Error::AlertReceived(alert)) => format!("{TLS_ALERT_PREFIX}{alert:?}"),
        Some(rustls::Error::General(reason))
            if [plain_http::REASON, plain_http::PROXY_REASON].contains(&&**reason) =>
        {
            reason.clone()
        }
        Some(rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType)) => {
            "tls: first record does not look like a TLS handshake".to_owned()
        }
        Some(error) if is_about_key_type(error) => format!(
            "tls: {error}: the client may not support the key type of this server's certificate, \
             such as Ed25519; see 'Replace the authority' in operate/certificates.md"
        ),
        Some(error) => format!("tls: {}", cause_text(error)),
        None if error.kind() == io::ErrorKind::UnexpectedEof => "EOF".to_owned(),
        None => keswick_base::os::os_error::reason(error),
    }
}

/// Returns whether the client has offered no signature algorithm for the server's key.
fn is_about_key_type(error: &rustls::Error) -> bool {
    match error {
        rustls::Error::PeerIncompatible(cause) => {
            *cause == rustls::PeerIncompatible::NoSignatureSchemesInCommon
        }
        // In TLS 1.2, rustls has no variant for this.
        rustls::Error::General(reason) => reason == "incompatible signing key",
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Refusing connections during startup lets clients try another server.
    #[test]
    fn a_server_that_is_starting_refuses_connections() {
        let listener = bind(([127, 0, 0, 1], 0).into()).expect("a socket");
        let address = listener.local_addr().expect("an address");
        let refused = std::net::TcpStream::connect(address).expect_err("refused");
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
        listen(&listener).expect("a listener");
        std::net::TcpStream::connect(address).expect("connected");
    }
}
