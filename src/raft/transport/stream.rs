//! An incoming connection from another node, after its TLS handshake.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio_rustls::server::TlsStream;
use tonic::transport::server::Connected;

use super::tls::Peer;

/// Future that completes when the connection must be closed.
type CloseSignal = Pin<Box<dyn Future<Output = ()> + Send>>;

/// An incoming TLS connection and its authenticated peer.
pub(super) struct NodeStream {
    tls: TlsStream<TcpStream>,
    peer: Peer,
    /// Signal to close the connection. `None` once the server has closed it.
    close_signal: Option<CloseSignal>,
    /// Permit that counts this connection towards the connection limit.
    _slot: OwnedSemaphorePermit,
}

impl NodeStream {
    /// Wraps `tls` in a stream that fails as soon as `close_signal` has completed.
    pub(super) fn new(
        tls: TlsStream<TcpStream>,
        peer: Peer,
        slot: OwnedSemaphorePermit,
        close_signal: impl Future<Output = ()> + Send + 'static,
    ) -> Self {
        Self {
            tls,
            peer,
            close_signal: Some(Box::pin(close_signal)),
            _slot: slot,
        }
    }

    /// Fails once the signal to close the connection has completed. Until then, the signal wakes
    /// the task of `context`.
    fn check_open(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if let Some(close_signal) = &mut self.close_signal {
            if close_signal.as_mut().poll(context).is_pending() {
                return Ok(());
            }
            self.close_signal = None;
        }
        Err(io::ErrorKind::ConnectionAborted.into())
    }
}

impl Connected for NodeStream {
    type ConnectInfo = Peer;

    fn connect_info(&self) -> Peer {
        self.peer
    }
}

impl AsyncRead for NodeStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_open(context)?;
        Pin::new(&mut self.tls).poll_read(context, buffer)
    }
}

impl AsyncWrite for NodeStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check_open(context)?;
        Pin::new(&mut self.tls).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_open(context)?;
        Pin::new(&mut self.tls).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_open(context)?;
        Pin::new(&mut self.tls).poll_shutdown(context)
    }
}
