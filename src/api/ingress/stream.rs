//! A TLS stream that carries the peer's identity and adds two timeouts that the HTTP libraries lack. The connection is
//! closed if the peer stops reading a response or doesn't complete a request head.
//!
//! Hot path: a timer is only created when there is something to wait for.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep};
use tokio_rustls::server::TlsStream;

use super::head_timeout::RequestHeadTimer;
use super::request_handler::Connection;
use crate::limits::WRITE_STALL_TIMEOUT;

/// A TLS stream together with the peer's identity from the handshake.
pub(super) struct IdentifiedStream {
    stream: TlsStream<TcpStream>,
    pub(super) connection: Rc<Connection>,
    /// Timer that runs while writes are blocked because the peer isn't reading.
    write_stall: Option<Pin<Box<Sleep>>>,
    /// Timeout for incomplete request heads. Only set for HTTP/1.1.
    head: Option<RequestHeadTimer>,
}

impl IdentifiedStream {
    pub(super) fn new(
        stream: TlsStream<TcpStream>,
        connection: Rc<Connection>,
        watches_heads: bool,
    ) -> Self {
        Self {
            stream,
            connection,
            write_stall: None,
            head: watches_heads.then(RequestHeadTimer::default),
        }
    }

    /// Passes on the result of a write, or returns a timeout error if writing has been blocked for too long.
    fn watch_write<T>(
        &mut self,
        written: Poll<io::Result<T>>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<T>> {
        if written.is_ready() {
            if self.write_stall.take().is_some() {
                // Resume reading: `poll_read` registers no waker while writes are blocked.
                context.waker().wake_by_ref();
            }
            return written;
        }
        self.connection.touch();
        let timer = self
            .write_stall
            .get_or_insert_with(|| Box::pin(sleep(WRITE_STALL_TIMEOUT)));
        match timer.as_mut().poll(context) {
            Poll::Ready(()) => Poll::Ready(Err(io::ErrorKind::TimedOut.into())),
            Poll::Pending => Poll::Pending,
        }
    }
}

impl AsyncRead for IdentifiedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // Read no HTTP/1.1 requests while the peer reads no responses. actix-web would buffer any number of responses that
        // have no body.
        if self.write_stall.is_some() && self.head.is_some() {
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        let Self {
            stream,
            connection,
            head,
            ..
        } = &mut *self;
        let read = Pin::new(stream).poll_read(context, buffer);
        let Some(head) = head else {
            return read;
        };
        if buffer.filled().len() > before {
            head.record_read(connection);
        } else if read.is_pending() && head.is_overdue(connection, context) {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        read
    }
}

impl AsyncWrite for IdentifiedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.watch_write(written, context)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        self.watch_write(flushed, context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let shut = Pin::new(&mut self.stream).poll_shutdown(context);
        self.watch_write(shut, context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, buffers);
        self.watch_write(written, context)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}
