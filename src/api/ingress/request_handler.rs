//! Handles one request independently of the HTTP version: identifies the client, receives the body
//! and produces the response.
//!
//! Each request holds a [`Reservation`], which is its share of the server's memory budget. The
//! reservation has a fixed base, and grows for a body or a response that doesn't fit into it.

use std::cell::Cell;
use std::time::{Duration, Instant};

use keswick_access::Peer;
use keswick_base::identity::Identity;
use keswick_base::limits::KEEP_ALIVE;
use keswick_base::tasks::published::Published;
use tokio::sync::Notify;

use super::body::{BodySource, ReadProgress, UnreadBody};
use super::connection::ClientChain;
use super::connection_memory::ConnectionMemory;
use super::memory::{MemoryBudget, Reservation, TINY_BODY_BYTES_MAX};
use super::proxy::{forwarded_certificate, forwarded_peer};
use super::read_ahead::Expected;
use super::tls::TlsState;
use crate::limits::REQUEST_BODY_TIMEOUT;
use crate::{
    Api, ApiError, BodyReceiver as _, CertificateChain, Client, PortApis, Reply, ReplyBody,
    RequestHead, TokenIdentityCache,
};

/// Idle timeout for unknown clients, which appear in neither a policy nor the configuration. It is
/// short in order to free connection slots for known clients.
const UNKNOWN_CLIENT_KEEP_ALIVE: Duration = Duration::from_secs(10);

/// Time after which a client should repeat a request that got status 503. An election takes about
/// as long.
const RETRY_AFTER_SECONDS: &str = "1";

/// Handles requests for all connections on one worker thread.
#[derive(Clone)]
pub(super) struct RequestHandler {
    pub(super) api: Api,
    /// Current TLS settings. They are read per request, because a peer may stop being a trusted
    /// proxy while it is connected.
    pub(super) tls: Published<TlsState>,
    pub(super) memory: MemoryBudget,
    /// The APIs of this port. A port without the KES API accepts clients without a certificate.
    pub(super) port: PortApis,
}

/// State shared by all requests of one connection.
pub(super) struct Connection {
    pub(super) peer: Peer,
    /// The certificates from which `peer` was derived.
    pub(super) chain: ClientChain,
    /// The client's most recent authentication token, if it uses tokens.
    last_token: TokenIdentityCache,
    /// Signals that the connection must be closed after the response, because a request body was
    /// not fully read.
    pub(super) ending: Notify,
    /// Number of requests in progress.
    active: Cell<usize>,
    /// When the last request began.
    last_request: Cell<Option<Instant>>,
    /// Whether the connection has been idle since the last call of `was_idle_since_last_check`.
    is_quiet: Cell<bool>,
    /// When the handshake or the last request ended, or a write was last blocked.
    active_at: Cell<Instant>,
    /// Whether the client has requested a streamed response, such as a log, which outlasts its
    /// request.
    has_stream: Cell<bool>,
    /// The part of an HTTP/1.1 request body that a handler is waiting for.
    pub(super) awaited_body: Cell<AwaitedBody>,
    pub(super) memory: ConnectionMemory,
}

/// What the handler of an HTTP/1.1 request is waiting to receive.
#[derive(Clone, Copy)]
pub(super) enum AwaitedBody {
    /// No handler is waiting for a body.
    Nothing,
    /// The next chunk of a chunked body. This also applies if all bytes of a body with a declared
    /// length have arrived, and actix-web has yet to report its end. In both cases, the next input
    /// may be the head of another request.
    ChunksOrEnd,
    /// This number of bytes has not arrived yet.
    Bytes(usize),
}

impl Connection {
    pub(super) fn new(peer: Peer, chain: ClientChain) -> Self {
        Self {
            awaited_body: Cell::new(AwaitedBody::Nothing),
            memory: ConnectionMemory::new(chain.bytes()),
            peer,
            chain,
            last_token: TokenIdentityCache::default(),
            ending: Notify::new(),
            active: Cell::new(0),
            last_request: Cell::new(None),
            is_quiet: Cell::new(false),
            active_at: Cell::new(Instant::now()),
            has_stream: Cell::new(false),
        }
    }

    /// Returns whether the client is known, by applying `is_known` to its certificate identity and
    /// to the identity of its latest token or signature.
    fn has_known_identity(&self, is_known: impl Fn(&Identity) -> bool) -> bool {
        let token_identity = self.last_token.identity();
        self.peer
            .identity
            .iter()
            .chain(&token_identity)
            .any(is_known)
    }

    /// Returns whether a request is in progress.
    pub(super) fn is_active(&self) -> bool {
        self.active.get() > 0
    }

    /// Returns what an HTTP/1.1 connection is ready to receive.
    pub(super) fn expected_input(&self) -> Expected {
        let is_busy = self.is_active() || self.has_stream.get();
        match self.awaited_body.get() {
            AwaitedBody::Nothing if is_busy => Expected::Busy,
            AwaitedBody::Nothing | AwaitedBody::ChunksOrEnd => Expected::HeadOrChunks,
            AwaitedBody::Bytes(bytes) => Expected::Data(bytes),
        }
    }

    /// Records the end of the streamed response of an HTTP/1.1 connection.
    pub(super) fn end_stream(&self) {
        self.has_stream.set(false);
        self.touch();
    }

    /// Returns when the connection became idle, or `None` if it has a request in progress or a
    /// streamed response.
    pub(super) fn idle_since(&self) -> Option<Instant> {
        (!self.is_active() && !self.has_stream.get()).then(|| self.active_at.get())
    }

    /// Returns when the last request began, or `None` if there was no request.
    pub(super) fn last_request(&self) -> Option<Instant> {
        self.last_request.get()
    }

    pub(super) fn begin_request(&self, at: Instant) -> ActiveRequest<'_> {
        self.active.set(self.active.get() + 1);
        self.last_request.set(Some(at));
        ActiveRequest(self)
    }

    /// Records activity on the connection.
    pub(super) fn touch(&self) {
        self.is_quiet.set(false);
        self.active_at.set(Instant::now());
    }

    /// Returns whether the connection has been idle since the previous call.
    pub(super) fn was_idle_since_last_check(&self) -> bool {
        if self.is_active() {
            return false;
        }
        // Set the flag for the next call. Any activity until then clears it.
        self.is_quiet.replace(true)
    }
}

/// Guard that counts a request as in progress on its connection.
pub(super) struct ActiveRequest<'a>(&'a Connection);

impl Drop for ActiveRequest<'_> {
    fn drop(&mut self) {
        self.0.active.set(self.0.active.get().saturating_sub(1));
        self.0.memory.record_handled();
        self.0.touch();
    }
}

/// A response, and whether the request body was read to its end.
pub(super) struct HandledRequest {
    pub(super) reply: Reply,
    pub(super) body_is_finished: bool,
    /// Memory of the request, or `None` if the server had none for it.
    pub(super) reservation: Option<Reservation>,
}

impl RequestHandler {
    /// Returns whether the client of `connection` appears in a policy or in the configuration.
    pub(super) fn is_known_client(&self, connection: &Connection) -> bool {
        connection.has_known_identity(|identity| {
            self.api.authorizer.is_known_identity(identity)
                || self.tls.load().proxy.identities.contains(identity)
        })
    }

    /// Returns the idle timeout of `connection`.
    pub(super) fn keep_alive(&self, connection: &Connection) -> Duration {
        if self.is_known_client(connection) {
            KEEP_ALIVE
        } else {
            UNKNOWN_CLIENT_KEEP_ALIVE
        }
    }

    /// Returns the client for which a proxy has forwarded the request, or `None` if the peer itself
    /// is the client.
    fn identify(
        &self,
        connection: &Connection,
        head: &RequestHead<'_>,
    ) -> Result<Option<Peer>, ApiError> {
        let tls = self.tls.load();
        if !connection.chain.is_trusted_by(&tls) {
            return Err(ApiError::OutdatedConnection);
        }
        forwarded_peer(&self.api, &tls, &connection.peer, head.headers)
    }

    /// Returns the certificates of the connection, and the one that a proxy has forwarded.
    fn certificates(
        &self,
        connection: &Connection,
        head: &RequestHead<'_>,
    ) -> Vec<CertificateChain> {
        let proxy = &self.tls.load().proxy;
        let is_proxy = |identity| proxy.identities.contains(identity);
        let mut chains = vec![connection.chain.certificates().to_vec()];
        if connection.peer.identity.as_ref().is_ok_and(is_proxy)
            && let Ok(certificate) = forwarded_certificate(proxy, head.headers)
        {
            chains.push(vec![certificate]);
        }
        chains
    }

    /// Handles one request, whose headers take `header_bytes` of memory. The body is drained before
    /// the response is sent.
    pub(super) async fn handle_request(
        &self,
        connection: &Connection,
        head: &RequestHead<'_>,
        header_bytes: usize,
        source: &mut impl BodySource,
    ) -> HandledRequest {
        let _active = connection.begin_request(head.received);

        let forwarded = self.identify(connection, head);
        let (peer, peer_error) = match &forwarded {
            Ok(None) => (&connection.peer, None),
            Ok(Some(client)) => (client, None),
            Err(error) => (&connection.peer, Some(error)),
        };
        let client = Client {
            peer,
            peer_error,
            port: self.port,
            last_token: &connection.last_token,
            certificates: &|| self.certificates(connection, head),
        };

        let head_bytes = header_bytes + head.path.len() + head.query.map_or(0, str::len);
        let reservation = self
            .memory
            .admit(head_bytes, || self.is_known_client(connection));
        let mut body = UnreadBody::new(source, head.body_bytes.is_some(), reservation);

        let mut reply = self.api.respond(head, &client, &mut body).await;
        reply.close |= matches!(forwarded, Err(ApiError::OutdatedConnection));
        if reply.status == 503 {
            reply
                .headers
                .push(("Retry-After", RETRY_AFTER_SECONDS.to_owned()));
        }
        if let ReplyBody::Stream(stream) = reply.body {
            connection.has_stream.set(true);
            reply.body = ReplyBody::Stream(match connection.chain.time_until_expiry() {
                Some(time_left) => stream.aborted_after(time_left),
                None => stream,
            });
        }

        // Read and discard the body of a request that was rejected without it.
        if body.progress == ReadProgress::NotAttempted {
            body.receive(/* limit */ 0, REQUEST_BODY_TIMEOUT).await;
        }

        if let Some(reservation) = &mut body.reservation {
            hold_memory_for_reply(&mut reply, reservation);
        }

        HandledRequest {
            reply,
            reservation: body.reservation,
            body_is_finished: body.progress == ReadProgress::Finished || head.body_bytes == Some(0),
        }
    }
}

/// Ties the memory that was reserved for a large `reply` to its buffer, so that the memory stays
/// reserved until the buffer has been sent. A tiny reply fits into the base of the `reservation`.
fn hold_memory_for_reply(reply: &mut Reply, reservation: &mut Reservation) {
    let ReplyBody::Bytes(bytes) = &mut reply.body else {
        return;
    };

    if bytes.len() > TINY_BODY_BYTES_MAX {
        *bytes = reservation.transfer_to(std::mem::take(bytes));
    } else {
        reservation.keep_only_base();
    }
}
