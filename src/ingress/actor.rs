//! The ingress actor, which owns the HTTPS server and the TLS settings.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, ActorFutureExt, Addr, AsyncContext, Context, Handler, WrapFuture};
use actix_server::{Server, ServerHandle};

use super::certificate_expiry::ExpiryWarningTracker;
use super::listener::{Listeners, server};
use super::messages::{Drain, ReplaceTls};
use super::tls::TlsState;
use crate::api::Api;
use crate::base::exit::ActorExitGuard;
use crate::base::limits::MAILBOX_CAPACITY;
use crate::base::published::Published;
use crate::telemetry::metrics::Metrics;

/// How often a server that is shutting down checks whether clients are still connected.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Actor that owns the HTTPS server and is the only writer of the TLS settings.
pub(crate) struct IngressActor {
    server: Option<Server>,
    handle: ServerHandle,
    tls: Published<TlsState>,
    expiry: ExpiryWarningTracker,
    metrics: Arc<Metrics>,
    is_draining: bool,
    watch: ActorExitGuard,
}

impl IngressActor {
    /// Starts serving on bound sockets.
    ///
    /// # Errors
    ///
    /// Returns the OS error if a socket can't be used.
    pub(crate) fn start_with(
        listeners: Listeners,
        workers: usize,
        api: Api,
        tls: TlsState,
        watch: ActorExitGuard,
    ) -> io::Result<Addr<Self>> {
        let metrics = Arc::clone(&api.metrics);
        let mut expiry = ExpiryWarningTracker::default();
        expiry.check_expiry(tls.validity_seconds(), &metrics);
        let tls = Published::new(tls);
        let server = server(listeners, workers, api, tls.clone())?;
        let handle = server.handle();
        Ok(Self {
            server: Some(server),
            handle,
            tls,
            expiry,
            metrics,
            is_draining: false,
            watch,
        }
        .start())
    }
}

impl Actor for IngressActor {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Self::Context) {
        context.set_mailbox_capacity(MAILBOX_CAPACITY);
        if let Some(server) = self.server.take() {
            context.spawn(server.into_actor(self).map(|result, actor, context| {
                if !actor.is_draining {
                    tracing::error!(result = ?result, "HTTPS server stopped unexpectedly");
                    actix::ActorContext::stop(context);
                }
            }));
        }
    }
}

impl Handler<ReplaceTls> for IngressActor {
    type Result = ();

    fn handle(&mut self, message: ReplaceTls, _: &mut Self::Context) {
        self.expiry
            .check_expiry(message.tls.validity_seconds(), &self.metrics);
        self.tls.publish(message.tls);
        // Ignore the error: the sender stopped waiting, but the new settings still apply.
        let _ = message.reply.send(());
    }
}

/// Waits until no client is connected.
async fn wait_for_no_connections(metrics: &Metrics) {
    loop {
        // Sleep first, because the most recently accepted connection may not be counted yet.
        tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
        if metrics.connections() == 0 {
            return;
        }
    }
}

impl Handler<Drain> for IngressActor {
    type Result = ();

    fn handle(&mut self, message: Drain, context: &mut Self::Context) {
        self.is_draining = true;
        self.watch.disarm();
        let (stopped, metrics) = (self.handle.stop(true), Arc::clone(&self.metrics));
        let drained = async move {
            tokio::select! {
                () = stopped => {}
                // Finish early, because actix-server only checks for open connections once per second.
                () = wait_for_no_connections(&metrics) => {}
            }
        };
        context.spawn(drained.into_actor(self).map(|(), _, _| {
            let _ = message.reply.send(());
        }));
    }
}
