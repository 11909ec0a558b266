//! Accepts connections on the cluster port. The TLS handshake must prove that the peer is a node of
//! this cluster.
//!
//! Unauthenticated clients can open any number of connections. They can't use up the connection
//! slots for nodes, block their handshakes, or flood the log.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_core::Stream;
use keswick_base::limits::TLS_HANDSHAKE_TIMEOUT;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;

use super::stream::NodeStream;
use super::tls::{AuthorityId, ClusterTls, PeerCertificateError, handshake_failure, speaks_h2};
use crate::limits::CLUSTER_HANDSHAKES_MAX;

/// Maximum number of connections from other nodes to the cluster port.
const CLUSTER_CONNECTIONS_MAX: usize = 256;

/// Pause after `accept` fails, most likely because no file descriptor is free.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// How often a connection checks that the certificate authority (CA) of its peer is still trusted.
/// The CAs are derived from join secrets and root keys, and change when those are replaced.
const TRUST_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a connection stays open after the CA of its peer has lost trust, so that calls in
/// progress can finish.
const DISTRUST_GRACE: Duration = Duration::from_secs(3);

/// Minimum interval between log messages about rejected connections from one address, so that an
/// attacker can't flood the log.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Maximum number of addresses whose rejected connections are logged within [`LOG_INTERVAL`].
const LOGGED_ADDRESSES_MAX: usize = 16;

/// Reason why a connection was rejected.
#[derive(Debug, thiserror::Error)]
enum AcceptError {
    #[error("TLS handshake timed out")]
    TimedOut,
    #[error("TLS handshake failed: {reason}", reason = handshake_failure(.0))]
    Handshake(io::Error),
    #[error(transparent)]
    Peer(#[from] PeerCertificateError),
    #[error("the peer does not speak HTTP/2")]
    OtherProtocol,
    #[error("too many connections")]
    TooMany,
}

/// Yields authenticated connections from other nodes.
pub(super) struct Acceptor {
    listener: TcpListener,
    context: HandshakeContext,
    handshakes: JoinSet<(SocketAddr, Result<NodeStream, AcceptError>)>,
    /// Handshakes in the order in which they started. Some may have finished.
    handshake_order: VecDeque<AbortHandle>,
    rejections: RejectionLogLimit,
}

/// Limits the log messages about rejected connections for each address, so that one peer can't hide
/// the others.
#[derive(Default)]
struct RejectionLogLimit {
    /// When each address was logged, if that was less than [`LOG_INTERVAL`] ago.
    logged_at: BTreeMap<IpAddr, Instant>,
    /// Number of rejections that were left out since the last message.
    left_out: usize,
}

impl RejectionLogLimit {
    /// Records a rejection. Returns the number of rejections that were left out before it, or
    /// `None` to leave it out too.
    fn record(&mut self, address: IpAddr, now: Instant) -> Option<usize> {
        self.logged_at.retain(|_, at| now - *at < LOG_INTERVAL);
        if self.logged_at.len() >= LOGGED_ADDRESSES_MAX || self.logged_at.contains_key(&address) {
            self.left_out += 1;
            return None;
        }

        self.logged_at.insert(address, now);
        Some(std::mem::take(&mut self.left_out))
    }
}

/// State shared by all handshakes.
#[derive(Clone)]
struct HandshakeContext {
    tls: ClusterTls,
    /// One permit for each open connection. It is taken only after the peer is authenticated.
    connection_slots: Arc<Semaphore>,
    /// Becomes true when the server closes all connections.
    close_signal: watch::Receiver<bool>,
}

impl Acceptor {
    pub(super) fn new(
        listener: TcpListener,
        tls: ClusterTls,
        close_signal: watch::Receiver<bool>,
    ) -> Self {
        let connection_slots = Arc::new(Semaphore::new(CLUSTER_CONNECTIONS_MAX));
        Self {
            listener,
            context: HandshakeContext {
                tls,
                connection_slots,
                close_signal,
            },
            handshakes: JoinSet::new(),
            handshake_order: VecDeque::new(),
            rejections: RejectionLogLimit::default(),
        }
    }

    /// Converts the acceptor into the endless stream of connections that tonic expects.
    pub(super) fn into_stream(self) -> impl Stream<Item = Result<NodeStream, !>> {
        futures_util::stream::unfold(self, |mut acceptor| async move {
            let stream = acceptor.next().await;
            Some((Ok(stream), acceptor))
        })
    }

    async fn next(&mut self) -> NodeStream {
        loop {
            tokio::select! {
                accepted = self.listener.accept() => match accepted {
                    Ok((tcp, address)) => self.start_handshake(tcp, address),
                    Err(error) => {
                        tracing::warn!(
                            "failed to accept a connection on the cluster port: {error}"
                        );
                        tokio::time::sleep(ACCEPT_PAUSE).await;
                    }
                },
                Some(result) = self.handshakes.join_next() => match result {
                    Ok((_, Ok(stream))) => return stream,
                    Ok((address, Err(refused))) => self.log_rejection(address, &refused),
                    // The handshake was aborted to make room for newer ones.
                    Err(_aborted) => {}
                },
            }
        }
    }

    /// Starts a handshake. Aborts the oldest one if too many are in progress, so that clients that
    /// never finish theirs can't keep a node from connecting.
    fn start_handshake(&mut self, tcp: TcpStream, address: SocketAddr) {
        self.handshake_order
            .retain(|handshake| !handshake.is_finished());
        if self.handshake_order.len() >= CLUSTER_HANDSHAKES_MAX
            && let Some(oldest) = self.handshake_order.pop_front()
        {
            oldest.abort();
        }

        let context = self.context.clone();
        let handshake = async move { (address, context.perform_handshake(tcp).await) };
        self.handshake_order
            .push_back(self.handshakes.spawn(handshake));
    }

    fn log_rejection(&mut self, address: SocketAddr, refused: &AcceptError) {
        // A peer that closes the connection was not rejected. Usually it has stopped waiting for
        // this node.
        if let AcceptError::Handshake(error) = refused
            && matches!(
                error.kind(),
                io::ErrorKind::UnexpectedEof
                    | io::ErrorKind::ConnectionReset
                    | io::ErrorKind::BrokenPipe
            )
        {
            return tracing::debug!(%address, "a connection on the cluster port ended during the \
                                              handshake");
        }

        if let Some(untold) = self.rejections.record(address.ip(), Instant::now()) {
            // Omit the number of rejections that were not logged if it is zero.
            let untold = (untold > 0).then_some(untold);
            tracing::warn!(%address, untold, "rejected a connection on the cluster port: \
                                              {refused}");
        }
    }
}

impl HandshakeContext {
    async fn perform_handshake(self, tcp: TcpStream) -> Result<NodeStream, AcceptError> {
        // Disable Nagle's algorithm, because messages are small and the sender waits for each.
        tcp.set_nodelay(true).map_err(AcceptError::Handshake)?;

        let handshake = TlsAcceptor::from(self.tls.server_config()).accept(tcp);
        let stream = match tokio::time::timeout(TLS_HANDSHAKE_TIMEOUT, handshake).await {
            Ok(accepted) => accepted.map_err(AcceptError::Handshake)?,
            Err(_elapsed) => return Err(AcceptError::TimedOut),
        };

        let connection = stream.get_ref().1;
        if !speaks_h2(connection) {
            return Err(AcceptError::OtherProtocol);
        }
        // `false` says that this node has accepted the connection, and not dialed it.
        let peer = self.tls.peer_of(connection, false)?;

        let slot = Arc::clone(&self.connection_slots)
            .try_acquire_owned()
            .map_err(|_| AcceptError::TooMany)?;
        // The stream closes the connection when this future completes.
        let close_due = self.until_must_close(peer.authority);
        Ok(NodeStream::new(stream, peer, slot, close_due))
    }

    /// Waits until the connection must be closed: when the server stops, or when the peer's CA,
    /// `authority`, is no longer trusted. If such connections stayed open, an attacker with a
    /// former join secret or root key could keep all connection slots occupied.
    async fn until_must_close(mut self, authority: AuthorityId) {
        let distrusted = async {
            while self.tls.trusts(authority) {
                tokio::time::sleep(TRUST_CHECK_INTERVAL).await;
            }
            tokio::time::sleep(DISTRUST_GRACE).await;
        };

        tokio::select! {
            () = distrusted => {}
            _ = self.close_signal.wait_for(|must_close| *must_close) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_of_one_address_do_not_hide_those_of_another() {
        let (mut limit, now) = (RejectionLogLimit::default(), Instant::now());
        let address = |host: u8| IpAddr::from([192, 0, 2, host]);
        let logged = [1, 1, 1, 2].map(|host| limit.record(address(host), now));
        assert_eq!(logged, [Some(0), None, None, Some(2)]);
        let later = now + LOG_INTERVAL;
        let logged = (1..=u8::MAX).filter_map(|host| limit.record(address(host), later));
        assert_eq!(logged.count(), LOGGED_ADDRESSES_MAX);
    }
}
