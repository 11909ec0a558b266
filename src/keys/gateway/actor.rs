//! The actor that replaces the keystore and runs its [status probes](crate::gateway::StoreStatus).
//!
//! Ordinary keystore calls bypass this actor and never wait for it.

use std::time::Duration;

use actix::{
    Actor, ActorContext, ActorFutureExt, Addr, AsyncContext, Context, Handler, WrapFuture,
};
use keswick_base::limits::MAILBOX_CAPACITY;
use keswick_base::tasks::exit::ActorExitGuard;
use keswick_keystore::StoreError;
use keswick_keystore::unavailable::{is_cluster_outage, is_node_starting};
use tokio::time::Instant;

use super::handle::{KeystoreHandle, StoreStatus};
use super::messages::{ReplaceStore, Stop};
use crate::limits::{STORE_PROBE_INTERVAL, STORE_REPROBE_INTERVAL_MIN};

/// How often a key directory is checked for changes by other processes.
const KEY_FILES_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Background actor for a [`KeystoreHandle`]. Only this actor replaces the keystore and publishes
/// its status.
pub struct GatewayActor {
    gateway: KeystoreHandle,
    is_probing: bool,
    /// Whether the latest outage began with an error of the cluster, and not of an external
    /// keystore. It selects the log message for the end of the outage.
    is_cluster_outage: bool,
    /// Reports an unexpected end of this actor. `Stop` disarms it.
    exit_guard: ActorExitGuard,
}

impl GatewayActor {
    /// Creates the actor for `gateway`. A [gateway](crate::gateway::KeystoreHandle) must have only
    /// one actor.
    pub fn new(gateway: KeystoreHandle, exit_guard: ActorExitGuard) -> Self {
        Self {
            gateway,
            is_probing: false,
            is_cluster_outage: false,
            exit_guard,
        }
    }

    /// Probes the keystore's status, unless a probe is already in progress.
    fn probe(&mut self, context: &mut Context<Self>) {
        if self.is_probing {
            return;
        }
        self.is_probing = true;

        let gateway = self.gateway.clone();
        let probe = async move {
            let current = gateway.current();
            let generation = current.generation();
            (generation, gateway.probe(current).await)
        };
        let probe = probe.into_actor(self);
        context.spawn(
            probe.map(|(generation, result), actor: &mut Self, _context| {
                actor.is_probing = false;
                actor.publish_probe_result(generation, result);
            }),
        );
    }

    /// Starts an extra status probe when a call fails on an online keystore or succeeds on an
    /// offline one. Runs at most once per `STORE_REPROBE_INTERVAL_MIN`.
    fn watch_probe_requests(&self, context: &mut Context<Self>) {
        let gateway = self.gateway.clone();
        let probe_request = async move { gateway.wait_for_probe_request().await }.into_actor(self);
        context.spawn(probe_request.map(|(), actor: &mut Self, context| {
            actor.probe(context);
            context.run_later(STORE_REPROBE_INTERVAL_MIN, |actor, context| {
                actor.watch_probe_requests(context);
            });
        }));
    }

    /// Periodically checks whether another process has deleted or replaced key files, and
    /// invalidates cached keys if so.
    fn watch_files(&self, context: &mut Context<Self>) {
        let gateway = self.gateway.clone();
        let check = async move {
            let started_at = Instant::now();
            gateway.check_for_lost_keys().await;
            started_at.elapsed()
        };
        let check = check.into_actor(self);
        context.spawn(check.map(|duration, _actor: &mut Self, context| {
            // Check less often if the file system is slow, so that the checks don't keep it busy.
            let pause = KEY_FILES_CHECK_INTERVAL.max(duration * 20);
            context.run_later(pause, |actor, context| actor.watch_files(context));
        }));
    }

    /// Publishes the result of a status probe that began in the keystore's `generation`. The
    /// generation changes when the keystore is replaced or the key cache is invalidated, and the
    /// result is then discarded.
    fn publish_probe_result(&mut self, generation: u64, result: Result<Duration, StoreError>) {
        if generation != self.gateway.generation() {
            return;
        }

        match (self.gateway.status(), result) {
            // A keystore that is still starting doesn't count as offline. Calls fail with the
            // keystore's own error, and succeed as soon as it is ready.
            (StoreStatus::Online, Err(error)) if is_node_starting(&error) => {}
            (StoreStatus::Online, Err(error)) => {
                self.is_cluster_outage = is_cluster_outage(&error);
                if self.is_cluster_outage {
                    tracing::warn!(%error, "this node is not in sync with the cluster");
                } else {
                    tracing::warn!(%error, "keystore is offline");
                }
                self.gateway.publish_status(StoreStatus::Offline);
            }
            (StoreStatus::Offline, Ok(_latency)) => {
                let failed_requests = self.gateway.end_failures();
                if self.is_cluster_outage {
                    tracing::info!(
                        failed_requests,
                        "this node is in sync with the cluster again"
                    );
                } else {
                    tracing::info!(failed_requests, "keystore is online again");
                }
                self.gateway.publish_status(StoreStatus::Online);
            }
            (StoreStatus::Online, Ok(_)) | (StoreStatus::Offline, Err(_)) => {}
        }
    }
}

impl Actor for GatewayActor {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Self::Context) {
        context.set_mailbox_capacity(MAILBOX_CAPACITY);
        context.run_interval(STORE_PROBE_INTERVAL, |actor, context| {
            actor.gateway.log_failures();
            actor.probe(context);
        });
        self.watch_probe_requests(context);
        self.watch_files(context);
    }
}

impl Handler<ReplaceStore> for GatewayActor {
    type Result = ();

    fn handle(&mut self, message: ReplaceStore, _context: &mut Self::Context) {
        self.gateway.replace(message.store);
        // Ignore the error: the sender may have stopped waiting.
        let _ = message.reply.send(());
    }
}

impl Handler<Stop> for GatewayActor {
    type Result = ();

    fn handle(&mut self, _message: Stop, context: &mut Self::Context) {
        self.exit_guard.disarm();
        context.stop();
    }
}

/// Closes the keystore at shutdown. Stops the gateway actor first, so that its probes don't report
/// the closed keystore as offline.
pub async fn close(actor: &Addr<GatewayActor>, gateway: &KeystoreHandle) {
    // Ignore the error: it occurs if the actor has already stopped or its mailbox is full.
    let _ = actor.try_send(Stop);
    gateway.close().await;
}

#[cfg(test)]
mod tests;
