//! Messages to the ingress actor.

use actix::Message;
use tokio::sync::oneshot;

use super::tls::TlsState;

/// Replaces the TLS settings for new handshakes. Existing connections stay open.
#[derive(Message)]
#[rtype(result = "()")]
pub struct ReplaceTls {
    /// The new certificate and client authentication.
    pub tls: TlsState,
    /// Notified once the settings are published.
    pub reply: oneshot::Sender<()>,
}

/// Stops accepting connections, lets active requests finish, and then closes all connections.
#[derive(Message)]
#[rtype(result = "()")]
pub struct Drain {
    /// Notified when no connection is left.
    pub reply: oneshot::Sender<()>,
}
