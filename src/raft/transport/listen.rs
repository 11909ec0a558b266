//! Serves the cluster port: TCP, mutual TLS and HTTP/2.

use futures_util::future::BoxFuture;
use keswick_base::limits::SHUTDOWN_GRACE;
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};
use tonic::transport::Server;

use crate::limits::{
    CLUSTER_CONNECTION_AGE_MAX, CLUSTER_CONNECTION_WINDOW_BYTES, CLUSTER_HEADER_LIST_BYTES_MAX,
    CLUSTER_PING_INTERVAL, CLUSTER_PING_TIMEOUT, CLUSTER_STREAM_WINDOW_BYTES,
};
use crate::transport::accept::Acceptor;
use crate::transport::channel::{Listener, Services};
use crate::transport::tls::ClusterTls;

/// Maximum number of concurrent calls on one connection between nodes.
const CLUSTER_STREAMS_MAX: u32 = 256;

impl Listener for std::net::TcpListener {
    /// Gives calls in flight [`SHUTDOWN_GRACE`] to finish after `stop`. Dropping the future closes
    /// all connections immediately. The socket must be non-blocking.
    fn serve(
        self: Box<Self>,
        services: Services,
        tls: ClusterTls,
        stop: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            match TcpListener::from_std(*self) {
                Ok(listener) => serve(listener, services, tls, stop).await,
                Err(error) => tracing::error!("failed to listen on the cluster port: {error}"),
            }
        })
    }
}

async fn serve(
    listener: TcpListener,
    services: Services,
    tls: ClusterTls,
    stop: BoxFuture<'static, ()>,
) {
    let (close_sender, close_signal) = watch::channel(false);
    let incoming = Acceptor::new(listener, tls, close_signal).into_stream();

    let (stop_sender, stop_signal) = oneshot::channel();
    let stop = async move {
        stop.await;
        let _ = stop_sender.send(());
    };

    let serving = builder().serve_with_incoming_shutdown(services, incoming, stop);
    tokio::select! {
        result = serving => {
            if let Err(error) = result {
                tracing::error!("cluster listener failed: {error}");
            }
        }
        never = close_after_grace_period(stop_signal, close_sender) => match never {},
    }
}

/// Closes the connections that are still open when the shutdown grace period ends.
async fn close_after_grace_period(
    stop_signal: oneshot::Receiver<()>,
    close_sender: watch::Sender<bool>,
) -> ! {
    if stop_signal.await.is_ok() {
        tokio::time::sleep(SHUTDOWN_GRACE).await;
        // Ignore the error: it means that all connections are already closed.
        let _ = close_sender.send(true);
    }
    std::future::pending().await
}

pub(super) fn builder() -> Server {
    Server::builder()
        .max_concurrent_streams(CLUSTER_STREAMS_MAX)
        .http2_max_header_list_size(CLUSTER_HEADER_LIST_BYTES_MAX)
        .initial_stream_window_size(CLUSTER_STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CLUSTER_CONNECTION_WINDOW_BYTES)
        .http2_keepalive_interval(Some(CLUSTER_PING_INTERVAL))
        .http2_keepalive_timeout(Some(CLUSTER_PING_TIMEOUT))
        .max_connection_age(CLUSTER_CONNECTION_AGE_MAX)
}
