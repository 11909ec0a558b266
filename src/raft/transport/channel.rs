//! The interface between gRPC calls and the network that carries them. A server uses TCP, TLS and
//! HTTP/2 (`dial::tcp` and `listen`). The simulation passes the same requests and responses
//! through a queue.

use std::io;
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::{Request, Response};
use keswick_base::absence::AbsenceCause;
use keswick_storage::NodeId;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;
use tower::util::BoxCloneSyncService;

use super::tls::{
    ClusterTls, Peer, PeerCertificateError, PresentedCertificate, TlsError, handshake_failure,
    may_be_due_to_clock,
};
use crate::limits::{CLUSTER_CONNECT_TIMEOUT, CLUSTER_CONNECTION_AGE_MAX};

/// Sends gRPC requests over one connection.
pub type Channel = BoxCloneSyncService<Request<Body>, Response<Body>, Status>;

/// The gRPC services of a node. Each request must have the authenticated [`Peer`] among its
/// extensions.
pub type Services = BoxCloneSyncService<Request<Body>, Response<Body>, !>;

/// Opens connections to other nodes.
pub trait Connector: Send + Sync + 'static {
    /// Connects to `address`, and authenticates both ends with `tls`. The peer must be the node
    /// `expected`, or any node of the cluster if that is `None`. The caller limits the time.
    fn connect<'a>(
        &'a self,
        address: &'a str,
        tls: &'a ClusterTls,
        expected: Option<NodeId>,
    ) -> BoxFuture<'a, Result<Connection, DialError>>;

    /// Waits a limited time for the first DNS lookup of the host in `address`, if it needs one. A
    /// caller does this before its own timeout begins, so that a slow lookup doesn't make a running
    /// node seem stopped.
    fn prefetch<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async {})
    }
}

/// Accepts connections from other nodes.
pub trait Listener: Send + 'static {
    /// Passes the calls of peers that `tls` authenticates to `services`, until `stop` completes.
    fn serve(
        self: Box<Self>,
        services: Services,
        tls: ClusterTls,
        stop: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, ()>;
}

/// Reason why a connection to a node can't be opened.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum DialError {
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
    Cancelled,
}

impl DialError {
    /// Classifies the error. Only causes with specific advice for the operator differ from `Other`.
    pub(super) fn cause(&self) -> AbsenceCause {
        match self {
            Self::Handshake(_, error) if may_be_due_to_clock(error) => AbsenceCause::Clock,
            _ if self.is_refused() => AbsenceCause::Stopped,
            _ => AbsenceCause::Other,
        }
    }

    /// Returns whether the machine has responded that no process listens on the port.
    pub(super) fn is_refused(&self) -> bool {
        matches!(self, Self::Tcp(_, error) if error.kind() == io::ErrorKind::ConnectionRefused)
    }
}

/// An open connection. Clones share it.
#[derive(Clone)]
pub struct Connection {
    pub(super) channel: Channel,
    /// The authenticated node at the other end.
    pub(super) peer: Peer,
    is_open: watch::Receiver<bool>,
    /// Certificate that this node presented.
    issued: PresentedCertificate,
    opened_at: Instant,
}

impl Connection {
    /// Wraps a channel that was just opened to `peer`, to which this node presented the certificate
    /// `issued`. The connector clears `is_open` when the connection breaks.
    pub fn new(
        channel: Channel,
        peer: Peer,
        issued: PresentedCertificate,
        is_open: watch::Receiver<bool>,
    ) -> Self {
        Self {
            channel,
            peer,
            is_open,
            issued,
            opened_at: Instant::now(),
        }
    }

    /// Returns whether the connection is open and uses this node's current certificate. The
    /// generation increases whenever that certificate is replaced.
    pub(super) fn is_current(&self, tls: &ClusterTls) -> bool {
        self.is_open() && self.issued.generation == tls.generation()
    }

    /// Returns whether this connection may still be used after this node's certificate was
    /// replaced, while a new connection is being opened. It must be open and within its maximum
    /// age. The certificate authorities of both ends must still be trusted.
    pub(super) fn is_usable(&self, tls: &ClusterTls) -> bool {
        self.is_open()
            && tls.trusts(self.peer.authority)
            && tls.trusts(self.issued.authority)
            && !self.time_left().is_zero()
    }

    /// Returns the remaining lifetime of the connection. The lifetime is limited so that a
    /// connection doesn't outlive its certificates for long.
    pub(super) fn time_left(&self) -> Duration {
        CLUSTER_CONNECTION_AGE_MAX.saturating_sub(self.opened_at.elapsed())
    }

    /// Waits until the connection is closed. The returned future doesn't keep it open.
    pub(super) fn until_closed(self) -> impl Future<Output = ()> {
        let mut is_open = self.is_open;
        // An error also means that the connection is gone.
        async move { drop(is_open.wait_for(|is_open| !is_open).await) }
    }

    fn is_open(&self) -> bool {
        *self.is_open.borrow()
    }
}
