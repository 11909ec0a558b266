//! Opens a connection to a node: TCP, mutual TLS and HTTP/2.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use hyper_util::rt::TokioIo;
use keswick_resolver::{Resolver, Security, split_address};
use keswick_storage::NodeId;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::Status;
use tonic::transport::{self, Endpoint};
use tower::ServiceExt as _;

use crate::limits::{
    CLUSTER_CONNECTION_WINDOW_BYTES, CLUSTER_HEADER_LIST_BYTES_MAX, CLUSTER_PING_INTERVAL,
    CLUSTER_PING_TIMEOUT, CLUSTER_STREAM_WINDOW_BYTES,
};
use crate::transport::channel::{Channel, Connection, Connector, DialError};
use crate::transport::tls::{ClusterTls, placeholder_server_name, speaks_h2};

/// Placeholder origin for requests. It has no effect, because nodes are identified by their
/// certificates.
const ORIGIN: &str = "http://kes-node";

/// Maximum number of calls queued on one connection.
const BUFFERED_CALLS: usize = 256;

/// Connects to other nodes over TCP.
pub(crate) struct TcpConnector;

impl Connector for TcpConnector {
    fn connect<'a>(
        &'a self,
        address: &'a str,
        tls: &'a ClusterTls,
        expected: Option<NodeId>,
    ) -> BoxFuture<'a, Result<Connection, DialError>> {
        Box::pin(connect(address, tls, expected))
    }

    fn prefetch<'a>(&'a self, address: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if let Ok((host, _)) = split_address(address) {
                Resolver::system().prefetch(&[host]).await;
            }
        })
    }
}

/// Connects to `address`. Accepts only the node `expected` there, or any node of the cluster if
/// that is `None`.
async fn connect(
    address: &str,
    tls: &ClusterTls,
    expected: Option<NodeId>,
) -> Result<Connection, DialError> {
    let tcp_error = |error| DialError::Tcp(address.to_owned(), error);
    let (host, port) = split_address(address).map_err(tcp_error)?;
    let tcp = Resolver::system()
        .connect(host, port, Security::Tls)
        .await
        .map_err(tcp_error)?;

    let (config, own_certificate) = tls.client_config(expected)?;
    let stream = TlsConnector::from(config)
        .connect(placeholder_server_name(), tcp)
        .await
        .map_err(|error| DialError::Handshake(address.to_owned(), error))?;

    let connection = stream.get_ref().1;
    if !speaks_h2(connection) {
        return Err(DialError::OtherProtocol(address.to_owned()));
    }
    let has_dialed = true;
    let peer = tls.peer_of(connection, has_dialed)?;

    // The channel takes ownership of the stream, and drops it when the connection ends. `is_open`
    // reports that drop to the `Connection`.
    let stream = DialedStream {
        tls: stream,
        is_open: watch::Sender::new(true),
    };
    let is_open = stream.is_open.subscribe();
    let channel = channel_over(stream)
        .await?
        .map_err(|error| Status::from_error(error.into()));
    Ok(Connection::new(
        Channel::new(channel),
        peer,
        own_certificate,
        is_open,
    ))
}

/// Creates a gRPC channel over `stream` that never reconnects, so that only the dialer decides when
/// and where to connect.
async fn channel_over(stream: DialedStream) -> Result<transport::Channel, transport::Error> {
    // tonic calls the connector for every connection attempt. Only the first call gets the stream.
    let mut stream = Some(TokioIo::new(stream));
    let single_use_connector = tower::service_fn(move |_: http::Uri| {
        let unused = stream
            .take()
            .ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected));
        std::future::ready(unused)
    });

    Endpoint::from_static(ORIGIN)
        .buffer_size(BUFFERED_CALLS)
        .initial_stream_window_size(CLUSTER_STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CLUSTER_CONNECTION_WINDOW_BYTES)
        .http2_max_header_list_size(CLUSTER_HEADER_LIST_BYTES_MAX)
        .http2_keep_alive_interval(CLUSTER_PING_INTERVAL)
        .keep_alive_timeout(CLUSTER_PING_TIMEOUT)
        .keep_alive_while_idle(true)
        .connect_with_connector(single_use_connector)
        .await
}

/// TLS stream of an outgoing connection. Clears `is_open` when it is dropped.
struct DialedStream {
    tls: TlsStream<TcpStream>,
    is_open: watch::Sender<bool>,
}

impl Drop for DialedStream {
    fn drop(&mut self) {
        self.is_open.send_replace(false);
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
