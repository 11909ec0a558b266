//! Serves HTTP/1.1 with actix-web.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Instant;

use actix_http::{Extensions, HttpService, Protocol};
use actix_service::{IntoServiceFactory, Service, ServiceFactory, fn_service, map_config};
use actix_web::body::SizedStream;
use actix_web::dev::{AppConfig, Payload, ServiceRequest, ServiceResponse};
use actix_web::http::KeepAlive;
use actix_web::http::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderName, TRANSFER_ENCODING};
use actix_web::{App, HttpRequest, HttpResponse};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use keswick_base::limits::{IDLE_GRACE, KEEP_ALIVE, SHUTDOWN_GRACE};
use keswick_base::trace::TRACEPARENT;
use tokio::time::Sleep;

use super::body::{BodyAborted, BodySource};
use super::listener::LocalFuture;
use super::memory::header_bytes;
use super::request_handler::{AwaitedBody, Connection, HandledRequest, RequestHandler};
use super::stream::IdentifiedStream;
use crate::limits::REQUEST_HEAD_TIMEOUT;
use crate::{Draining, Headers, ReplyBody, RequestHead};

/// Size of the parts in which a large response is passed to actix-web. It copies each part into a
/// buffer that keeps its capacity until the connection is closed.
const RESPONSE_PART_BYTES: usize = 16 << 10;

/// Name of the header with the trace context. A lookup by text would parse and allocate the name
/// for each request.
static TRACEPARENT_HEADER: HeaderName = HeaderName::from_static(TRACEPARENT);

/// A TLS stream together with the peer's identity from the handshake.
pub(super) type Stream = IdentifiedStream;

/// Serves HTTP/1.1 connections. Erases the type of the actix-web service.
pub(super) struct Connections(Box<ServeConnection>);

type ServeConnection = dyn Fn(Stream, Option<SocketAddr>) -> LocalFuture<()>;

impl Connections {
    /// Creates the HTTP/1.1 service of a worker thread. The actix-web application has a single
    /// handler for all paths, because the API does its own routing.
    pub(super) fn new(handler: RequestHandler) -> LocalFuture<Result<Self, ()>> {
        let draining = handler.api.draining.clone();
        let handler = Rc::new(handler);
        let app = App::new().default_service(fn_service(move |request: ServiceRequest| {
            let handler = Rc::clone(&handler);
            async move {
                let (request, payload) = request.into_parts();
                let response = serve_request(&handler, &request, payload).await;
                Ok(ServiceResponse::new(request, response))
            }
        }));

        let service = HttpService::build()
            .keep_alive(KeepAlive::Timeout(KEEP_ALIVE))
            // `IdentifiedStream` enforces the same timeout, but only closes the connection. For the
            // first request of a connection, actix-web responds with 408. That status shows the
            // client that the request had no effect, so that it can safely repeat a change.
            .client_request_timeout(REQUEST_HEAD_TIMEOUT)
            .client_disconnect_timeout(SHUTDOWN_GRACE)
            .h1_allow_half_closed(false)
            // This option is undocumented. actix-web's `HttpServer` normally sets it, but that
            // server isn't used here.
            .graceful_shutdown_signal(move || idle_shutdown_signal(draining.clone()))
            .on_connect_ext(|stream: &Stream, extensions: &mut Extensions| {
                extensions.insert(Rc::clone(&stream.connection));
            })
            .finish(map_config(app.into_factory(), |()| AppConfig::default()))
            .new_service(());

        Box::pin(async move {
            let service = service.await?;
            Ok(Self(Box::new(move |stream, address| {
                let connection_future = service.call((stream, Protocol::Http1, address));
                Box::pin(async move {
                    // Ignore the error: a broken connection only concerns its client.
                    let _ = connection_future.await;
                })
            })))
        })
    }

    /// Serves one connection until it is closed.
    pub(super) async fn serve(
        &self,
        handler: &RequestHandler,
        stream: Stream,
        address: Option<SocketAddr>,
    ) {
        let connection = Rc::clone(&stream.connection);
        tokio::select! {
            biased;
            () = (self.0)(stream, address) => {}
            // Close the connection if a request body was left unread. actix-web would wait forever
            // for the rest of a chunked body.
            () = after_final_response(&connection) => {}
            // Enforce the shorter idle timeout for unknown clients, because actix-web has only one
            // for all connections.
            () = unknown_client_idle_timeout(handler, &connection) => {}
        }
    }
}

/// Completes when an unknown client has been idle for its idle timeout. Detection can take up to
/// twice that timeout.
async fn unknown_client_idle_timeout(handler: &RequestHandler, connection: &Connection) {
    loop {
        let idle_timer = tokio::time::sleep(handler.keep_alive(connection));
        poll_only_when_due(idle_timer, Sleep::is_elapsed).await;

        let is_unknown_client = !handler.is_known_client(connection);
        if connection.was_idle_since_last_check() && is_unknown_client {
            return;
        }
    }
}

/// Awaits `future` without polling it on every I/O event of the connection.
///
/// After the first poll, `future` is only polled if `is_due` returns `true` or the waker has
/// changed.
async fn poll_only_when_due<F: Future<Output = ()>>(future: F, is_due: impl Fn(&F) -> bool) {
    let mut future = pin!(future);
    let mut registered_waker: Option<Waker> = None;

    poll_fn(|context| {
        let is_registered = registered_waker
            .as_ref()
            .is_some_and(|waker| waker.will_wake(context.waker()));
        if is_registered && !is_due(future.as_ref().get_ref()) {
            return Poll::Pending;
        }

        registered_waker = Some(context.waker().clone());
        future.as_mut().poll(context)
    })
    .await;
}

/// Completes when idle connections should be closed because the node is shutting down.
async fn idle_shutdown_signal(draining: Draining) {
    poll_only_when_due(draining.clone().wait_until_begun(), |_| {
        draining.has_begun()
    })
    .await;
    tokio::time::sleep(IDLE_GRACE).await;
    // Yield once, so that a request that has already arrived is still read and handled.
    tokio::task::yield_now().await;
}

/// Completes once the connection has sent its final response and the client has had time to read
/// it.
async fn after_final_response(connection: &Connection) {
    connection.ending.notified().await;
    tokio::time::sleep(SHUTDOWN_GRACE).await;
}

async fn serve_request(
    handler: &RequestHandler,
    request: &HttpRequest,
    payload: Payload,
) -> HttpResponse {
    let Some(connection) = request.conn_data::<Rc<Connection>>() else {
        // Unreachable: the connection data is set before the first request.
        return HttpResponse::InternalServerError().force_close().finish();
    };

    let head = RequestHead {
        method: request.method().as_str(),
        path: request.uri().path(),
        query: request.uri().query(),
        version: "1.1",
        body_bytes: declared_length(request),
        traceparent: request
            .headers()
            .get(&TRACEPARENT_HEADER)
            .and_then(|value| value.to_str().ok()),
        headers: request,
        authority: None,
        received: Instant::now(),
    };

    let header_memory = request
        .headers()
        .iter()
        .map(|(name, value)| header_bytes(name.as_str(), value.as_bytes()))
        .sum();
    let mut body = Http1Body {
        payload,
        connection,
        remaining: usize::try_from(head.body_bytes.unwrap_or(0)).unwrap_or(usize::MAX),
    };

    let handled = handler
        .handle_request(connection, &head, header_memory, &mut body)
        .await;
    if !handled.body_is_finished {
        // Stop reading the body, and close the connection after the response.
        connection.awaited_body.set(AwaitedBody::Nothing);
        connection.ending.notify_one();
    }

    to_response(handled, connection, handler.api.draining.has_begun())
}

/// Returns the body length that the headers declare, or `None` if the body is chunked.
fn declared_length(request: &HttpRequest) -> Option<u64> {
    if request.headers().contains_key(TRANSFER_ENCODING) {
        return None;
    }

    match request.headers().get(CONTENT_LENGTH) {
        Some(length) => length.to_str().ok()?.trim().parse().ok(),
        None => Some(0),
    }
}

fn to_response(
    handled: HandledRequest,
    connection: &Rc<Connection>,
    is_draining: bool,
) -> HttpResponse {
    let reply = handled.reply;
    let status = actix_web::http::StatusCode::from_u16(reply.status)
        .unwrap_or(actix_web::http::StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = HttpResponse::build(status);
    if reply.close || is_draining || !handled.body_is_finished {
        response.force_close();
    }

    if let Some(content_type) = reply.content_type {
        let value = actix_web::http::header::HeaderValue::from_static(content_type);
        response.insert_header((CONTENT_TYPE, value));
    }
    for (name, value) in reply.headers {
        response.insert_header((name, value));
    }

    let mut response = match reply.body {
        ReplyBody::Empty => response.finish(),
        ReplyBody::Bytes(bytes) if bytes.len() <= RESPONSE_PART_BYTES => response.body(bytes),
        ReplyBody::Bytes(bytes) => {
            let length = bytes.len();
            let parts = (0..length).step_by(RESPONSE_PART_BYTES).map(move |start| {
                Ok::<_, !>(bytes.slice(start..length.min(start + RESPONSE_PART_BYTES)))
            });
            response.body(SizedStream::new(length as u64, stream::iter(parts)))
        }
        // If the stream fails, the connection is closed without the terminating chunk.
        ReplyBody::Stream(stream) => {
            let guard = StreamGuard(Rc::clone(connection));
            response.streaming(stream.inspect(move |_| {
                // The closure owns the guard, so that it is dropped with the stream.
                let _owned = &guard;
            }))
        }
    };

    // Some clients, such as the drivers of MongoDB, only recognize `Content-Length` in this
    // spelling.
    response.head_mut().set_camel_case_headers(true);
    response
}

/// Records the end of a streamed response when it is dropped.
struct StreamGuard(Rc<Connection>);

impl Drop for StreamGuard {
    fn drop(&mut self) {
        self.0.end_stream();
    }
}

/// The body of an HTTP/1.1 request.
///
/// While it waits for a chunk, it sets [`Connection::awaited_body`]. The connection's stream reads
/// that field, and holds back all input during a request unless a body is awaited.
struct Http1Body<'a> {
    payload: Payload,
    connection: &'a Connection,
    /// Number of declared bytes that have not arrived yet. A chunked body declares none.
    remaining: usize,
}

impl BodySource for Http1Body<'_> {
    async fn next_chunk(&mut self) -> Option<Result<Bytes, BodyAborted>> {
        let awaited = match self.remaining {
            // The body is chunked, or all its declared bytes have arrived.
            0 => AwaitedBody::ChunksOrEnd,
            bytes => AwaitedBody::Bytes(bytes),
        };
        self.connection.awaited_body.set(awaited);
        let chunk = self.payload.next().await;
        self.connection.awaited_body.set(AwaitedBody::Nothing);

        let Ok(chunk) = chunk? else {
            return Some(Err(BodyAborted));
        };
        self.remaining = self.remaining.saturating_sub(chunk.len());
        Some(Ok(chunk))
    }
}

impl Headers for HttpRequest {
    fn values(&self, name: &str) -> [Option<&[u8]>; 2] {
        let mut values = self.headers().get_all(name).map(|value| value.as_bytes());
        [values.next(), values.next()]
    }

    fn last(&self, name: &str) -> Option<&[u8]> {
        self.headers()
            .get_all(name)
            .next_back()
            .map(|value| value.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use keswick_crypto::tls::parsed_chain::ParsedChain;

    use super::*;
    use crate::ingress::connection::{ClientChain, peer};
    use crate::{Reply, StreamAborted, StreamBody};

    /// Returns the raw response that a client receives for a body made of `pieces`.
    async fn raw_response(pieces: Vec<Result<Bytes, StreamAborted>>) -> String {
        let service = HttpService::build().finish(fn_service(move |_request| {
            let body = StreamBody::new(stream::iter(pieces.clone()));
            let reply = Reply {
                body: ReplyBody::Stream(body),
                ..Reply::empty()
            };
            let handled = HandledRequest {
                reply,
                body_is_finished: true,
                reservation: None,
            };
            let connection = Rc::new(Connection::new(
                peer(None, &ParsedChain::new(&[])),
                ClientChain::default(),
            ));
            let response = to_response(handled, &connection, /* is_draining */ true);
            std::future::ready(Ok::<_, actix_web::Error>(response))
        }));
        let service = service.new_service(()).await.expect("a service");
        let (mut client, server) = duplex(1 << 16);
        let request = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n";
        client.write_all(request).await.expect("written");
        let mut text = String::new();
        let connection_future = service.call((server, Protocol::Http1, None));
        let (_, read) = tokio::join!(connection_future, client.read_to_string(&mut text));
        read.expect("an answer");
        text
    }

    #[tokio::test]
    async fn header_names_are_capitalized() {
        let text = tokio::task::LocalSet::new()
            .run_until(raw_response(Vec::new()))
            .await;
        for name in ["\r\nDate: ", "\r\nTransfer-Encoding: "] {
            assert!(text.contains(name), "{text}");
        }
    }

    #[tokio::test]
    async fn an_aborted_stream_has_no_terminating_chunk() {
        let part = || Ok(Bytes::from_static(b"part"));
        let local = tokio::task::LocalSet::new();
        let whole = local.run_until(raw_response(vec![part(), part()])).await;
        assert!(whole.ends_with("4\r\npart\r\n0\r\n\r\n"), "{whole}");
        let pieces = vec![part(), part(), Err(StreamAborted)];
        let cut = local.run_until(raw_response(pieces)).await;
        // If the stream fails before anything was sent, even the response head is missing.
        assert!(!cut.contains("\r\n0\r\n"), "{cut}");
    }
}
