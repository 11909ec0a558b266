//! A TLS stream that carries the peer's identity and adds two timeouts that the HTTP libraries
//! lack. The connection is closed if the peer stops reading a response or doesn't complete a
//! request head. The stream also reports its traffic for the estimate of the connection's memory.
//!
//! While an HTTP/1.1 request is in progress ([`Expected::Busy`]), [`ReadAhead`] holds back the
//! requests that follow it, so that actix-web doesn't queue them. That input is the *backlog*.
//!
//! Hot path: a timer is only created when there is something to wait for.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncBufRead as _, AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep};
use tokio_rustls::server::TlsStream;

use super::head_timeout::RequestHeadTimer;
use super::read_ahead::{Expected, ReadAhead};
use super::request_handler::Connection;
use crate::limits::WRITE_STALL_TIMEOUT;

/// A TLS stream together with the peer's identity from the handshake.
pub(super) struct IdentifiedStream {
    stream: TlsStream<TcpStream>,
    pub(super) connection: Rc<Connection>,
    /// Timer that runs while writes are blocked because the peer isn't reading.
    write_stall: Option<Pin<Box<Sleep>>>,
    /// Timeout for incomplete request heads. Only set for HTTP/1.1.
    head_timer: Option<RequestHeadTimer>,
    read_ahead: ReadAhead,
}

impl IdentifiedStream {
    pub(super) fn new(
        stream: TlsStream<TcpStream>,
        connection: Rc<Connection>,
        is_http1: bool,
    ) -> Self {
        Self {
            stream,
            connection,
            write_stall: None,
            read_ahead: ReadAhead::default(),
            head_timer: is_http1.then(RequestHeadTimer::default),
        }
    }

    /// Reads as much as the limit for reading ahead allows.
    fn read_allowed_bytes(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self {
            stream,
            connection,
            head_timer,
            read_ahead,
            ..
        } = self;

        let available = ready!(Pin::new(&mut *stream).poll_fill_buf(context))?;
        let available = &available[..available.len().min(buffer.remaining())];
        let is_http1 = head_timer.is_some();
        let expected = || {
            if is_http1 {
                connection.expected_input()
            } else {
                // HTTP/2 frames are plain data of unlimited length.
                Expected::Data(usize::MAX)
            }
        };
        let count = ready!(read_ahead.poll_take(context, available, expected));

        if count > 0 {
            buffer.put_slice(&available[..count]);
            Pin::new(stream).consume(count);
            let is_head = is_http1 && !connection.is_active();
            connection.memory.record_input(count, is_head);
            if let Some(head_timer) = head_timer {
                head_timer.record_read(connection);
            }
        }

        Poll::Ready(Ok(()))
    }

    /// Passes on the result of a write, or returns a timeout error if writing has been blocked for
    /// too long.
    fn watch_write<T>(
        &mut self,
        result: Poll<io::Result<T>>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<T>> {
        if result.is_ready() {
            if self.write_stall.take().is_some() {
                // Resume reading: `poll_read` registers no waker while writes are blocked.
                context.waker().wake_by_ref();
            }
            return result;
        }

        self.connection.touch();
        self.connection.memory.record_blocked();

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
        // Read no HTTP/1.1 requests while the peer reads no responses. actix-web would buffer any
        // number of responses that have no body.
        let is_http1 = self.head_timer.is_some();
        if is_http1 && self.write_stall.is_some() {
            return Poll::Pending;
        }

        let read = self.read_allowed_bytes(context, buffer);
        let Self {
            connection,
            head_timer,
            read_ahead,
            ..
        } = &mut *self;

        if read.is_pending() {
            // actix-web reads until it gets `Pending`. Each such series of reads is one turn, and
            // `read_ahead` limits the input per turn.
            read_ahead.end_turn();
            if head_timer
                .as_mut()
                .is_some_and(|head_timer| head_timer.is_overdue(connection, context))
            {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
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
        let result = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.watch_write(result, context)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_flush(context);

        // Nothing else wakes the task to read a backlog. actix-web flushes after it has polled the
        // handler and the response, so the earlier request may have ended by now. If it has, wake
        // the task.
        if result.is_ready() {
            let has_backlog = self.read_ahead.has_backlog;
            self.connection.memory.record_flushed(has_backlog);
            if has_backlog && self.connection.expected_input() != Expected::Busy {
                context.waker().wake_by_ref();
            }
        }

        self.watch_write(result, context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_shutdown(context);
        self.watch_write(result, context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write_vectored(context, buffers);
        self.watch_write(result, context)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}
