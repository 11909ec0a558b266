//! Serves HTTP/2 directly with the h2 crate.
//!
//! The HTTP/2 support of actix-web is built on h2 0.3, which has a known vulnerability
//! (RUSTSEC-2026-0258), and it neither limits streams nor sends GOAWAY. See the ADR on HTTP/2.
//!
//! When the task of a request first runs, it takes a
//! [reservation](crate::ingress::memory::Reservation) from the server's memory budget. If the
//! budget is used up, the request has no reservation, and normally gets an overload error.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt};
use h2::server::{Connection as H2Connection, SendResponse};
use h2::{Reason, RecvStream, SendStream};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, DATE};
use http::uri::Authority;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use keswick_base::trace::TRACEPARENT;
use tokio::time::{sleep_until, timeout};

use super::body::{BodyAborted, BodySource};
use super::connection_memory::ConnectionMemory;
use super::memory::header_bytes;
use super::request_handler::{Connection, HandledRequest, RequestHandler};
use super::stream::IdentifiedStream;
use crate::limits::{BODY_BYTES_MAX, H2_STREAMS_MAX, REQUEST_HEAD_TIMEOUT, WRITE_STALL_TIMEOUT};
use crate::request::deadline::with_lazy_timeout;
use crate::{Headers, ReplyBody, RequestHead, StreamAborted, StreamBody};

/// Maximum size of a decoded HTTP/2 header list.
const H2_HEADER_LIST_BYTES_MAX: u32 = 64 << 10;

/// Maximum number of empty DATA frames in one request body.
const H2_EMPTY_FRAMES_MAX: usize = 1000;

/// Maximum number of bytes that an HTTP/2 stream buffers for sending.
const H2_SEND_BUFFER_BYTES_MAX: usize = 64 << 10;

/// How long a streamed response waits for flow control. It is long enough for a client that stops
/// reading while it stores a part of a downloaded snapshot.
const STREAM_STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Memory of the task of a request, without its head.
const TASK_BYTES: usize = 8 << 10;

/// Limit of [`UNSTARTED_BYTES`].
const UNSTARTED_BYTES_MAX: usize = 4 << 20;

thread_local! {
    /// Memory of this thread's requests whose tasks have not run yet, and which therefore have no
    /// reservation.
    static UNSTARTED_BYTES: Cell<usize> = const { Cell::new(0) };
}

/// Flow control window for one request body, in bytes.
const STREAM_WINDOW: u32 = 256 << 10;

/// Flow control window for all request bodies of a connection, in bytes.
const CONNECTION_WINDOW: u32 = 2 << 20;

/// Maximum number of reset streams that are tracked or pending. A client that exceeds it is
/// disconnected.
const RESET_STREAMS_MAX: usize = 32;

/// Serves a connection until the client closes it, it times out or the node shuts down.
pub(super) async fn serve(
    handler: Rc<RequestHandler>,
    connection: Rc<Connection>,
    stream: IdentifiedStream,
) {
    let mut builder = h2::server::Builder::new();
    builder
        .max_concurrent_streams(H2_STREAMS_MAX)
        .max_header_list_size(H2_HEADER_LIST_BYTES_MAX)
        .initial_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_send_buffer_size(H2_SEND_BUFFER_BYTES_MAX)
        .max_concurrent_reset_streams(RESET_STREAMS_MAX)
        .max_pending_accept_reset_streams(RESET_STREAMS_MAX)
        .max_local_error_reset_streams(Some(RESET_STREAMS_MAX));

    let Ok(Ok(h2)) = timeout(REQUEST_HEAD_TIMEOUT, builder.handshake(stream)).await else {
        return;
    };

    let activity = Rc::new(Activity::new());
    accept_requests(h2, &handler, &connection, &activity).await;
}

async fn accept_requests(
    mut h2: H2Connection<IdentifiedStream, Bytes>,
    handler: &Rc<RequestHandler>,
    connection: &Rc<Connection>,
    activity: &Rc<Activity>,
) {
    // Create these futures once per connection, so that the loop doesn't set a timer or take a lock
    // for each request.
    let mut draining = pin!(handler.api.draining.clone().wait_until_begun());
    let mut idle = pin!(activity.wait_until_idle_for(|| handler.keep_alive(connection)));

    loop {
        tokio::select! {
            accepted = h2.accept() => match accepted {
                Some(Ok((request, mut respond))) => {
                    if !connection.chain.is_trusted_by(&handler.tls.load()) {
                        // The client repeats a refused request on a new connection, possibly with a
                        // newer certificate.
                        respond.send_reset(Reason::REFUSED_STREAM);
                        break;
                    }
                    spawn_request(handler, connection, activity, request, respond);
                }
                Some(Err(_)) | None => return,
            },
            () = &mut draining => break,
            () = &mut idle => break,
        }
    }

    // Send GOAWAY, and keep driving the connection until the remaining requests have ended.
    h2.graceful_shutdown();
    activity.touch();

    loop {
        tokio::select! {
            accepted = h2.accept() => match accepted {
                // The client sent this request before it received the GOAWAY.
                Some(Ok((request, respond))) => {
                    spawn_request(handler, connection, activity, request, respond);
                }
                Some(Err(_)) | None => return,
            },
            () = activity.wait_until_idle_for(|| WRITE_STALL_TIMEOUT) => return,
        }
    }
}

/// Spawns a task for a request, or refuses the stream if the connection has too many requests in
/// progress. h2's own limit isn't enough, because it doesn't count a reset stream whose request is
/// still being processed.
fn spawn_request(
    handler: &Rc<RequestHandler>,
    connection: &Rc<Connection>,
    activity: &Rc<Activity>,
    request: Request<RecvStream>,
    mut respond: SendResponse<Bytes>,
) {
    if activity.streams.get() >= H2_STREAMS_MAX as usize {
        respond.send_reset(Reason::REFUSED_STREAM);
        return;
    }

    let handler = Rc::clone(handler);
    let connection = Rc::clone(connection);
    let active = ActiveStream::start(activity);

    let headers: usize = request
        .headers()
        .iter()
        .map(|(name, value)| header_bytes(name.as_str(), value.as_bytes()))
        .sum();
    let target = request.uri().path_and_query();
    let bytes = TASK_BYTES + headers + target.map_or(0, |target| target.as_str().len());
    UNSTARTED_BYTES.set(UNSTARTED_BYTES.get() + bytes);

    // Box the future, because the runtime moves it several times.
    let mut task_future = Box::pin(async move {
        UNSTARTED_BYTES.set(UNSTARTED_BYTES.get() - bytes);
        serve_request(&handler, &connection, request, headers, respond).await;
        drop(active);
    });

    // A task reserves its memory only when it first runs. If the tasks that have not run yet hold
    // too much, poll this one right away, so that it reserves its memory or is rejected.
    if UNSTARTED_BYTES.get() > UNSTARTED_BYTES_MAX {
        let has_finished = task_future.as_mut().now_or_never().is_some();
        if has_finished {
            return;
        }
    }
    tokio::task::spawn_local(task_future);
}

/// Tracks the number of active streams of a connection and when it became idle.
struct Activity {
    streams: Cell<usize>,
    quiet_since: Cell<Instant>,
}

impl Activity {
    fn new() -> Self {
        Self {
            streams: Cell::new(0),
            quiet_since: Cell::new(Instant::now()),
        }
    }

    /// Resets the idle timer.
    fn touch(&self) {
        self.quiet_since.set(Instant::now());
    }

    /// Waits until the connection has had no active stream for the duration that `limit` returns.
    /// That duration may change during the wait.
    async fn wait_until_idle_for(&self, limit: impl Fn() -> Duration) {
        loop {
            let now = Instant::now();
            let since = match self.streams.get() {
                0 => self.quiet_since.get(),
                _ => now,
            };

            let due = since + limit();
            if due <= now {
                return;
            }
            sleep_until(due.into()).await;
        }
    }
}

/// Guard that counts a stream as active.
struct ActiveStream(Rc<Activity>);

impl ActiveStream {
    fn start(activity: &Rc<Activity>) -> Self {
        activity.streams.set(activity.streams.get() + 1);
        Self(Rc::clone(activity))
    }
}

impl Drop for ActiveStream {
    fn drop(&mut self) {
        self.0.streams.set(self.0.streams.get() - 1);
        self.0.touch();
    }
}

async fn serve_request(
    handler: &RequestHandler,
    connection: &Connection,
    request: Request<RecvStream>,
    header_bytes: usize,
    mut respond: SendResponse<Bytes>,
) {
    let received = Instant::now();
    let (parts, body) = request.into_parts();

    let head = RequestHead {
        method: parts.method.as_str(),
        path: parts.uri.path(),
        query: parts.uri.query(),
        version: "2",
        body_bytes: declared_length(&parts.headers, &body),
        traceparent: parts
            .headers
            .get(TRACEPARENT)
            .and_then(|value| value.to_str().ok()),
        headers: &parts.headers,
        authority: parts.uri.authority().map(Authority::as_str),
        received,
    };

    let mut body = Http2Body {
        stream: body,
        empty_frames: 0,
    };

    let handled = {
        let handling = pin!(handler.handle_request(connection, &head, header_bytes, &mut body));
        tokio::select! {
            biased;
            handled = handling => handled,
            // The client has reset the stream, so drop the request. A key change that has already
            // started continues in its own task.
            _ = poll_fn(|context| respond.poll_reset(context)) => return,
        }
    };

    let is_head = parts.method == Method::HEAD;
    // If the client is still sending, h2 resets the stream once the response is sent and all stream
    // handles are dropped. An explicit reset would overtake the response.
    drop(body);
    send(handled, is_head, &connection.memory, &mut respond).await;
}

/// Returns the body length that the request declares, or `None` if it is unknown.
fn declared_length(headers: &HeaderMap, body: &RecvStream) -> Option<u64> {
    if body.is_end_stream() {
        return Some(0);
    }

    headers
        .get(CONTENT_LENGTH)?
        .to_str()
        .ok()?
        .trim()
        .parse()
        .ok()
}

async fn send(
    handled: HandledRequest,
    is_head: bool,
    memory: &ConnectionMemory,
    respond: &mut SendResponse<Bytes>,
) {
    let reply = handled.reply;
    memory.record_response(reply.headers.iter().map(|(_, value)| value.len()).sum());

    let mut response = Response::new(());
    *response.status_mut() =
        StatusCode::from_u16(reply.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);

    let headers = response.headers_mut();
    if let Some(content_type) = reply.content_type {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    }
    for (name, value) in reply.headers {
        let name = http::HeaderName::from_bytes(name.as_bytes());
        if let (Ok(name), Ok(value)) = (name, HeaderValue::from_str(&value)) {
            headers.insert(name, value);
        }
    }
    headers.insert(DATE, super::date::header_value());

    match reply.body {
        ReplyBody::Empty => {
            headers.insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
            let _ = respond.send_response(response, /* end_of_stream */ true);
        }
        ReplyBody::Bytes(bytes) => {
            headers.insert(CONTENT_LENGTH, HeaderValue::from(bytes.len()));
            let is_end = is_head || bytes.is_empty();
            // An error means that the client has reset the stream and doesn't want the response.
            let Ok(mut stream) = respond.send_response(response, is_end) else {
                return;
            };

            if is_end {
                return;
            }

            if handled.reservation.is_some() {
                send_with_flow_control(
                    &mut stream,
                    bytes,
                    /* is_last */ true,
                    WRITE_STALL_TIMEOUT,
                )
                .await;
            } else {
                send_without_waiting(&mut stream, bytes, memory);
            }
        }
        ReplyBody::Stream(body) => {
            let Ok(mut stream) = respond.send_response(response, /* end_of_stream */ false) else {
                return;
            };
            Box::pin(send_stream(&mut stream, body)).await;
        }
    }
}

/// Sends the whole response body of a request that has no memory reservation.
///
/// The budget doesn't account for the task of such a request, so the task must not stay alive to
/// wait for flow control. Instead, h2 buffers the bytes that it can't send yet.
fn send_without_waiting(stream: &mut SendStream<Bytes>, bytes: Bytes, memory: &ConnectionMemory) {
    stream.reserve_capacity(bytes.len());
    if stream.capacity() < bytes.len() {
        memory.record_unreserved_response();
    }
    // Ignore the error: the client has reset the stream.
    let _ = stream.send_data(bytes, /* end_of_stream */ true);
}

/// Sends `bytes` as flow control allows. Returns `false` if the client has reset the stream, or has
/// kept its window closed for `stall_timeout`.
async fn send_with_flow_control(
    stream: &mut SendStream<Bytes>,
    mut bytes: Bytes,
    is_last: bool,
    stall_timeout: Duration,
) -> bool {
    while !bytes.is_empty() {
        stream.reserve_capacity(bytes.len());
        let capacity = poll_fn(|context| stream.poll_capacity(context));
        // Give up after a timeout, if the stream has been closed, or after an error.
        let Some(Some(Ok(capacity))) = with_lazy_timeout(stall_timeout, capacity).await else {
            stream.send_reset(Reason::CANCEL);
            return false;
        };

        let chunk = bytes.split_to(capacity.min(bytes.len()));
        let is_end = is_last && bytes.is_empty();
        if stream.send_data(chunk, is_end).is_err() {
            return false;
        }
    }

    true
}

/// Sends a streaming response body until it ends or the client resets the stream. If the body fails
/// partway, the stream is reset.
async fn send_stream(stream: &mut SendStream<Bytes>, mut body: StreamBody) {
    loop {
        let chunk = tokio::select! {
            chunk = body.next() => chunk,
            _ = poll_fn(|context| stream.poll_reset(context)) => return,
        };

        match chunk {
            Some(Ok(chunk)) => {
                if !send_with_flow_control(
                    stream,
                    chunk,
                    /* is_last */ false,
                    STREAM_STALL_TIMEOUT,
                )
                .await
                {
                    return;
                }
            }
            Some(Err(StreamAborted)) => {
                stream.send_reset(Reason::INTERNAL_ERROR);
                return;
            }
            None => {
                let _ = stream.send_data(Bytes::new(), /* end_of_stream */ true);
                return;
            }
        }
    }
}

struct Http2Body {
    stream: RecvStream,
    empty_frames: usize,
}

impl BodySource for Http2Body {
    async fn next_chunk(&mut self) -> Option<Result<Bytes, BodyAborted>> {
        let Ok(chunk) = self.stream.data().await? else {
            return Some(Err(BodyAborted));
        };

        if chunk.is_empty() {
            self.empty_frames += 1;
            if self.empty_frames > H2_EMPTY_FRAMES_MAX {
                return Some(Err(BodyAborted));
            }
        }

        // Ignore the error: it means that the stream is gone, which the next call reports.
        let _ = self.stream.flow_control().release_capacity(chunk.len());
        Some(Ok(chunk))
    }
}

impl Headers for HeaderMap {
    fn values(&self, name: &str) -> [Option<&[u8]>; 2] {
        let mut values = self.get_all(name).iter().map(HeaderValue::as_bytes);
        [values.next(), values.next()]
    }

    fn last(&self, name: &str) -> Option<&[u8]> {
        self.get_all(name)
            .iter()
            .next_back()
            .map(HeaderValue::as_bytes)
    }
}

/// The largest body that MinIO KES accepts must fit into the connection's flow control window.
const _: () = assert!(CONNECTION_WINDOW as usize >= BODY_BYTES_MAX);

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use keswick_base::tasks::task;
    use tokio::io::duplex;

    use super::*;
    use crate::Reply;
    use crate::ingress::memory::MemoryBudget;

    /// Returns the bytes that a client receives for `body`, and the reset reason if there is one.
    /// The client waits for `pause` after each frame.
    async fn received(body: ReplyBody, pause: Duration) -> (Vec<u8>, Option<Reason>) {
        let (client, server) = duplex(1 << 16);
        let server_task = async move {
            let mut connection = h2::server::handshake(server).await.expect("a handshake");
            let (_, mut respond) = connection
                .accept()
                .await
                .expect("a request")
                .expect("a stream");
            let reply = Reply {
                body,
                ..Reply::empty()
            };
            let handled = HandledRequest {
                reply,
                body_is_finished: true,
                reservation: MemoryBudget::new()
                    .admit(/* head_bytes */ 0, /* is_known_client */ || true),
            };
            let memory = ConnectionMemory::default();
            tokio::join!(
                send(handled, /* is_head */ false, &memory, &mut respond),
                connection.accept()
            );
        };
        let client_task = async move {
            let (mut send, connection) = h2::client::handshake(client).await.expect("HTTP/2");
            drop(task::spawn(connection));
            let (response, _) = send.send_request(Request::new(()), true).expect("a stream");
            let mut content = Vec::new();
            let mut body = match response.await {
                Ok(response) => response.into_body(),
                // The reset may overtake the data that was sent before it.
                Err(error) => return (content, error.reason()),
            };
            while let Some(chunk) = body.data().await {
                match chunk {
                    Ok(chunk) => {
                        content.extend_from_slice(&chunk);
                        tokio::time::sleep(pause).await;
                        drop(body.flow_control().release_capacity(chunk.len()));
                    }
                    Err(error) => return (content, error.reason()),
                }
            }
            (content, None)
        };
        tokio::select! {
            result = client_task => result,
            () = server_task => panic!("the connection ended"),
        }
    }

    fn streamed(pieces: Vec<Result<Bytes, StreamAborted>>) -> ReplyBody {
        ReplyBody::Stream(StreamBody::new(stream::iter(pieces)))
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_reader_gets_its_whole_response_and_a_stalled_one_is_reset() {
        let content = Bytes::from(vec![7; 1 << 20]);
        for (seconds, expected) in [(2, None), (40, Some(Reason::CANCEL))] {
            for body in [
                ReplyBody::Bytes(content.clone()),
                streamed(vec![Ok(content.clone())]),
            ] {
                let (bytes, end) = received(body, Duration::from_secs(seconds)).await;
                assert_eq!((bytes == content, end), (expected.is_none(), expected));
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_that_is_cut_off_is_reset() {
        let part = || Ok(Bytes::from_static(b"part"));
        let (whole, end) = received(streamed(vec![part(), part()]), Duration::ZERO).await;
        assert_eq!((&whole[..], end), (&b"partpart"[..], None));
        let (_, end) = received(streamed(vec![part(), Err(StreamAborted)]), Duration::ZERO).await;
        assert_eq!(end, Some(Reason::INTERNAL_ERROR));
    }
}
