//! Opens a connection to a node: TCP, mutual TLS and HTTP/2.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint};

use super::DialAddressMapper;
use crate::base::limits::{
    CLUSTER_CONNECT_TIMEOUT, CLUSTER_CONNECTION_AGE_MAX, CLUSTER_CONNECTION_WINDOW_BYTES,
    CLUSTER_HEADER_LIST_BYTES_MAX, CLUSTER_PING_INTERVAL, CLUSTER_PING_TIMEOUT,
    CLUSTER_STREAM_WINDOW_BYTES,
};
use crate::raft::transport::tls::{
    ClusterTls, Peer, PeerCertificateError, PresentedCertificate, TlsError, handshake_failure,
    placeholder_server_name, speaks_h2,
};
use crate::storage::NodeId;

/// Placeholder origin for requests. It has no effect, because nodes are identified by their certificates.
const ORIGIN: &str = "http://kes-node";

/// Maximum number of calls queued on one connection.
const BUFFERED_CALLS: usize = 256;

/// Reason why a connection to a node can't be opened.
#[derive(Debug, thiserror::Error)]
pub(super) enum DialError {
    #[error("failed to connect to {0}: {1}")]
    Tcp(String, #[source] io::Error),
    #[error("TLS handshake with {0} failed: {reason}", reason = handshake_failure(.1))]
    Handshake(String, io::Error),
    #[error("no connection to {0} within {CLUSTER_CONNECT_TIMEOUT:?}")]
    Late(String),
    #[error("{0} does not speak HTTP/2")]
    OtherProtocol(String),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Peer(#[from] PeerCertificateError),
    #[error("failed to start HTTP/2: {0}")]
    Http2(#[from] tonic::transport::Error),
    #[error("connection attempt cancelled")]
    CircuitOpen,
}

/// The address to connect to, and the node expected there.
#[derive(Clone)]
pub(super) struct Route {
    pub(super) tls: ClusterTls,
    pub(super) map: Arc<dyn DialAddressMapper>,
    /// ID that the peer must prove. `None` accepts any node of the cluster.
    pub(super) expected: Option<NodeId>,
    pub(super) address: String,
}

/// An open connection. Clones share it.
#[derive(Clone)]
pub(super) struct Connection {
    pub(super) channel: Channel,
    /// The authenticated node at the other end.
    pub(super) peer: Peer,
    is_open: Arc<AtomicBool>,
    /// Certificate that this node presented.
    issued: PresentedCertificate,
    opened_at: Instant,
}

impl Connection {
    /// Returns whether the connection is open and uses this node's current certificate.
    pub(super) fn is_current(&self, tls: &ClusterTls) -> bool {
        self.is_open() && self.issued.generation == tls.generation()
    }

    /// Returns whether this connection may still be used while its replacement is being opened. It must be open and
    /// within its maximum age. The CAs of both peers must still be trusted.
    pub(super) fn is_usable(&self, tls: &ClusterTls) -> bool {
        self.is_open()
            && tls.trusts(self.peer.authority)
            && tls.trusts(self.issued.authority)
            && !self.time_left().is_zero()
    }

    /// Returns the remaining lifetime of the connection. The lifetime is limited so that a connection doesn't outlive
    /// its certificates for long.
    pub(super) fn time_left(&self) -> Duration {
        CLUSTER_CONNECTION_AGE_MAX.saturating_sub(self.opened_at.elapsed())
    }

    fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Acquire)
    }
}

impl Route {
    /// Opens a connection, trying the fallback address if the first one fails. Each attempt is limited to
    /// [`CLUSTER_CONNECT_TIMEOUT`].
    pub(super) async fn open(&self) -> Result<Connection, DialError> {
        let opened = self.open_with_timeout(&self.map.route(&self.address)).await;
        match (opened, self.map.moved_to(&self.address)) {
            (Err(error), Some(other)) => self.open_with_timeout(&other).await.or(Err(error)),
            (opened, _) => opened,
        }
    }

    async fn open_with_timeout(&self, address: &str) -> Result<Connection, DialError> {
        match tokio::time::timeout(CLUSTER_CONNECT_TIMEOUT, self.open_at(address)).await {
            Ok(opened) => opened,
            Err(_elapsed) => Err(DialError::Late(address.to_owned())),
        }
    }

    async fn open_at(&self, address: &str) -> Result<Connection, DialError> {
        let failed = |error| DialError::Tcp(address.to_owned(), error);
        let tcp = TcpStream::connect(address).await.map_err(failed)?;
        // Disable Nagle's algorithm, because messages are small and the sender waits for each.
        tcp.set_nodelay(true).map_err(failed)?;
        let (config, issued) = self.tls.client_config(self.expected)?;
        let stream = TlsConnector::from(config)
            .connect(placeholder_server_name(), tcp)
            .await
            .map_err(|error| DialError::Handshake(address.to_owned(), error))?;
        let connection = stream.get_ref().1;
        if !speaks_h2(connection) {
            return Err(DialError::OtherProtocol(address.to_owned()));
        }
        let peer = self.tls.peer_of(connection, true)?;
        let is_open = Arc::new(AtomicBool::new(true));
        let stream = DialedStream {
            tls: stream,
            is_open: Arc::clone(&is_open),
        };
        Ok(Connection {
            channel: channel_over(stream).await?,
            peer,
            is_open,
            issued,
            opened_at: Instant::now(),
        })
    }
}

/// Creates a gRPC channel over `stream` that never reconnects, so that only [`Route::open`] decides when and where to
/// connect.
async fn channel_over(stream: DialedStream) -> Result<Channel, tonic::transport::Error> {
    let mut stream = Some(TokioIo::new(stream));
    let once = tower::service_fn(move |_: http::Uri| {
        let stream = stream.take();
        std::future::ready(stream.ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected)))
    });
    Endpoint::from_static(ORIGIN)
        .buffer_size(BUFFERED_CALLS)
        .initial_stream_window_size(CLUSTER_STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CLUSTER_CONNECTION_WINDOW_BYTES)
        .http2_max_header_list_size(CLUSTER_HEADER_LIST_BYTES_MAX)
        .http2_keep_alive_interval(CLUSTER_PING_INTERVAL)
        .keep_alive_timeout(CLUSTER_PING_TIMEOUT)
        .keep_alive_while_idle(true)
        .connect_with_connector(once)
        .await
}

/// TLS stream of an outgoing connection. Clears `is_open` when it is dropped.
struct DialedStream {
    tls: TlsStream<TcpStream>,
    is_open: Arc<AtomicBool>,
}

impl Drop for DialedStream {
    fn drop(&mut self) {
        self.is_open.store(false, Ordering::Release);
    }
}

impl AsyncRead for DialedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tls).poll_read(context, buffer)
    }
}

impl AsyncWrite for DialedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.tls).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tls).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tls).poll_shutdown(context)
    }
}
