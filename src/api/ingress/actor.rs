//! The ingress actor, which owns the HTTPS server and the TLS settings.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use actix::{Actor, ActorFutureExt, Addr, AsyncContext, Context, Handler, WrapFuture};
use actix_server::{Server, ServerHandle};
use keswick_base::limits::MAILBOX_CAPACITY;
use keswick_base::tasks::exit::ActorExitGuard;
use keswick_base::tasks::published::Published;
use keswick_base::tasks::task;
use keswick_base::tasks::thread_counts::ThreadCounts;
use keswick_telemetry::metrics::Metrics;

use super::certificate_expiry::ExpiryWarningTracker;
use super::limits::ServerLimits;
use super::listener::{Listeners, server};
use super::messages::{Drain, ReplaceTls};
use super::tls::{TlsError, TlsState};
use crate::Api;
use crate::context::WeakApi;

/// How often a server that is shutting down checks whether clients are still connected.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How often the TLS files are checked for changes.
const TLS_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How often unchanged TLS files are read again. A certificate may have become valid, or the
/// system's roots may have changed.
const TLS_RELOAD_INTERVAL: Duration = Duration::from_secs(15 * 60);

/// How often the limits are adapted to the memory limit and to the size of the cluster's state.
const LIMITS_INTERVAL: Duration = Duration::from_secs(1);

/// Actor that owns the HTTPS server and is the only writer of the TLS settings.
pub struct IngressActor {
    server: Option<Server>,
    handle: ServerHandle,
    api: WeakApi,
    limits: Arc<ServerLimits>,
    tls: Published<TlsState>,
    expiry: ExpiryWarningTracker,
    metrics: Arc<Metrics>,
    is_draining: bool,
    exit_guard: ActorExitGuard,
}

impl IngressActor {
    /// Starts serving on bound sockets.
    ///
    /// # Errors
    ///
    /// Returns the OS error if a socket can't be used.
    pub fn start_with(
        listeners: Listeners,
        threads: ThreadCounts,
        api: Api,
        tls: Published<TlsState>,
        exit_guard: ActorExitGuard,
    ) -> io::Result<Addr<Self>> {
        let metrics = Arc::clone(&api.metrics);
        let mut expiry = ExpiryWarningTracker::default();
        expiry.check_expiry(tls.load().validity_seconds(), &metrics);

        let limits = Arc::new(ServerLimits::new(&api, threads.workers));
        let weak_api = api.downgrade();
        let server = server(listeners, threads, api, tls.clone(), Arc::clone(&limits))?;
        let handle = server.handle();

        Ok(Self {
            server: Some(server),
            handle,
            api: weak_api,
            limits,
            tls,
            expiry,
            metrics,
            is_draining: false,
            exit_guard,
        }
        .start())
    }

    /// Updates the limits periodically, until the API is dropped.
    fn watch_limits(&self, context: &mut Context<Self>) {
        let Some(api) = self.api.upgrade() else {
            return;
        };

        let limits = Arc::clone(&self.limits);
        let update_task = task::spawn_blocking(move || limits.update(&api));
        context.spawn(update_task.into_actor(self).map(|_, _, context| {
            context.run_later(LIMITS_INTERVAL, |actor, context| {
                actor.watch_limits(context);
            });
        }));
    }

    /// Checks the TLS files periodically, and switches to renewed ones. `read_at` is when they were
    /// last read.
    fn watch_tls_files(&self, read_at: Instant, context: &mut Context<Self>) {
        let current = self.tls.load_full();
        let is_forced = read_at.elapsed() >= TLS_RELOAD_INTERVAL;
        let generation = current.generation;
        let check = task::spawn_blocking(move || current.reload_if_changed(is_forced));

        context.spawn(check.into_actor(self).map(move |result, actor, context| {
            let mut read_at = read_at;
            if let Ok(Some(reloaded)) = result {
                read_at = Instant::now();
                actor.apply_reloaded_tls(reloaded, generation);
            }

            context.run_later(TLS_CHECK_INTERVAL, move |actor, context| {
                if !actor.is_draining {
                    actor.watch_tls_files(read_at, context);
                }
            });
        }));
    }

    /// Applies the result of reading the TLS files again. `generation` identifies the settings that
    /// were current when the reading began.
    fn apply_reloaded_tls(&mut self, reloaded: Result<TlsState, TlsError>, generation: u64) {
        // Discard the result if a reload of the configuration has replaced the settings in the
        // meantime.
        if self.tls.load().generation != generation {
            return;
        }

        match reloaded {
            Ok(tls) => self.replace_tls(tls),
            Err(error) => tracing::error!("Failed to reload TLS configuration: {error}"),
        }
    }

    fn replace_tls(&mut self, tls: TlsState) {
        tls.warn_of_lost_intermediate(&self.tls.load());
        self.expiry
            .check_expiry(tls.validity_seconds(), &self.metrics);
        self.tls.publish(tls);
    }
}

impl Actor for IngressActor {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Self::Context) {
        context.set_mailbox_capacity(MAILBOX_CAPACITY);
        self.watch_tls_files(Instant::now(), context);
        self.watch_limits(context);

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
        self.replace_tls(message.tls);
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
        self.exit_guard.disarm();

        let server_stop = self.handle.stop(true);
        let metrics = Arc::clone(&self.metrics);
        let drain = async move {
            tokio::select! {
                () = server_stop => {}
                // Finish early, because actix-server only checks for open connections once per
                // second.
                () = wait_for_no_connections(&metrics) => {}
            }
        };

        context.spawn(drain.into_actor(self).map(|(), _, _| {
            let _ = message.reply.send(());
        }));
    }
}
