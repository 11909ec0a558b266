//! The link to one node: its current connection, or a single connection attempt that all callers
//! share.
//!
//! When this node's certificate is renewed, the open connection is replaced without failing a call:
//!
//! 1. The next call turns the open connection into the fallback, and starts a new attempt.
//! 2. Calls wait briefly for that attempt. If it is slow or fails, they use the fallback.
//! 3. The fallback is dropped when the new connection is open, or when it is no longer usable.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use keswick_base::absence::Absence;
use keswick_base::tasks::task;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::{Code, Request, Response, Status};

use super::destination::Route;
use super::failures::DialFailures;
use super::pause::DialBackoff;
use crate::transport::channel::{Channel, Connection, DialError};
use crate::transport::refusal::is_exclusion;

/// How long calls wait for a new connection after the certificates are renewed, before they fall
/// back to the old connection.
const REPLACEMENT_CONNECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// Reason why a call to another node failed.
#[derive(Clone, Debug, thiserror::Error)]
pub(in crate::transport) enum CallError {
    /// No connection could be opened, so the node didn't receive the call.
    #[error("the node cannot be reached: {0}")]
    Unreachable(Absence),
    /// The call timed out. The node may have executed it, or may still do so.
    #[error("no answer within {0:?}")]
    TimedOut(Duration),
    /// The node returned an error, or the connection broke. In the second case, the node may have
    /// executed the call.
    #[error("{0}")]
    Failed(Status),
}

/// A connection attempt that any number of calls can await. Once it has finished, it keeps its
/// result, and so holds the open connection.
type Attempt = Shared<BoxFuture<'static, Result<Connection, Arc<DialError>>>>;

/// The current connection to a node, and the previous one while it is being replaced.
#[derive(Default)]
struct Connections {
    /// The latest connection attempt, which may be in progress, failed or successful. `None` if the
    /// next call must start one.
    attempt: Option<Attempt>,
    fallback: Option<Fallback>,
}

/// An open connection from before the last certificate renewal. Calls use it until its replacement
/// is open.
#[derive(Clone)]
struct Fallback {
    connection: Connection,
    /// Time until which calls wait for the replacement.
    replacement_due_at: Instant,
    /// Whether a failure to open the replacement has been logged.
    has_logged_failure: bool,
}

/// One connection to a node, opened on demand.
pub(in crate::transport) struct Link {
    route: Route,
    runtime: Handle,
    connections: Mutex<Connections>,
    /// Delays an attempt that follows a failed one or a short-lived connection.
    backoff: Arc<Mutex<DialBackoff>>,
    /// The failed attempts since the last successful one.
    failures: Arc<Mutex<DialFailures>>,
    /// Set when the peer reports that a disaster recovery excluded this node.
    is_excluded: Arc<watch::Sender<bool>>,
}

impl Link {
    pub(super) fn new(
        route: Route,
        runtime: Handle,
        is_excluded: Arc<watch::Sender<bool>>,
    ) -> Self {
        Self {
            is_excluded,
            route,
            runtime,
            connections: Mutex::default(),
            backoff: Arc::default(),
            failures: Arc::default(),
        }
    }

    /// Makes an RPC with an overall `timeout`. Opening a connection may take up to
    /// `connect_timeout` of that time. Also sets `is_excluded` if the peer responds that a disaster
    /// recovery has excluded this node.
    pub(in crate::transport) async fn call<T, F>(
        &self,
        connect_timeout: Duration,
        timeout: Duration,
        rpc: impl FnOnce(Channel) -> F,
    ) -> Result<T, CallError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let deadline = Instant::now() + timeout;
        let connection = self.connection(connect_timeout).await?;

        let result = call_over(connection.channel, deadline, timeout, rpc).await;
        if result.as_ref().is_err_and(is_exclusion) {
            self.is_excluded.send_replace(true);
        }
        result
    }

    /// Returns the connection for a call: the current one if it opens in time, and otherwise the
    /// fallback.
    async fn connection(&self, connect_timeout: Duration) -> Result<Connection, CallError> {
        let (attempt, fallback) = self.attempt_and_fallback();
        // With a fallback, wait at most half of the time, so that the call itself has the rest.
        let wait_limit = match &fallback {
            Some(fallback) => fallback.remaining_wait().min(connect_timeout / 2),
            None => connect_timeout,
        };
        let result = tokio::time::timeout(wait_limit, attempt).await;

        // Check again, because the trusted CAs may have changed during the wait.
        let fallback = fallback.filter(|fallback| fallback.is_usable(&self.route));
        match (result, fallback) {
            (Ok(Ok(connection)), _) => Ok(connection),
            (_, Some(fallback)) => Ok(fallback.connection),
            (Ok(Err(error)), None) => Err(CallError::Unreachable(self.route.explain(&error))),
            (Err(_elapsed), None) => Err(CallError::Unreachable(
                self.route.explain_timeout(connect_timeout),
            )),
        }
    }

    /// Returns whether this link has no connection, and has been failing to open one for a while.
    pub(super) fn is_down(&self) -> bool {
        let fallback = self.connections.lock().fallback.clone();
        let has_fallback = fallback.is_some_and(|fallback| fallback.is_usable(&self.route));
        !has_fallback && self.failures.lock().is_outage(Instant::now())
    }

    /// Keeps a connection open, and returns when it has closed and the node's machine refuses the
    /// next one. Together, these indicate that the node's process has exited.
    pub(super) async fn until_refused_after_close(&self) {
        let mut was_open = false;
        loop {
            let (attempt, _) = self.attempt_and_fallback();
            // `DialBackoff` delays each attempt that follows a failed or short-lived one.
            match attempt.await {
                Ok(connection) => {
                    was_open = true;
                    connection.until_closed().await;
                }
                Err(error) if was_open && error.is_refused() => return,
                Err(_) => {}
            }
        }
    }

    /// Returns the current connection attempt, which all waiting calls share, and the connection
    /// that it replaces. Starts a new attempt if the last one failed, or if its connection is
    /// broken or outdated.
    fn attempt_and_fallback(&self) -> (Attempt, Option<Fallback>) {
        let mut connections = self.connections.lock();
        connections.update(&self.route);

        let attempt = connections
            .attempt
            .get_or_insert_with(|| self.start_attempt())
            .clone();
        (attempt, connections.fallback.clone())
    }

    /// Starts a connection attempt in its own task, so that it outlives the calls that wait for it.
    /// If it ended with them, a connection over a slow network would never open, because that takes
    /// longer than the timeout of a heartbeat.
    fn start_attempt(&self) -> Attempt {
        let route = self.route.clone();
        let backoff = Arc::clone(&self.backoff);
        let failures = Arc::clone(&self.failures);

        let task = task::spawn_unsupervised_on(&self.runtime, async move {
            let begin_at = backoff.lock().next(Instant::now());
            tokio::time::sleep_until(begin_at).await;

            let result = route.open().await;
            match &result {
                Ok(_) => {
                    backoff.lock().record_success(Instant::now());
                    *failures.lock() = DialFailures::default();
                }
                Err(error) => {
                    let address = &route.address;
                    let reason = route.explain(error).text;
                    let should_log = failures.lock().record(&reason, Instant::now());
                    if should_log {
                        tracing::warn!(
                            "no connection to the member at {address} can be opened: {reason}"
                        );
                    }
                }
            }
            result.map_err(Arc::new)
        });

        // The task has no result if it has panicked, or the runtime is shutting down.
        task.map(|result| result.unwrap_or_else(|_| Err(Arc::new(DialError::Cancelled))))
            .boxed()
            .shared()
    }
}

impl Connections {
    /// Drops a fallback that is no longer usable. Then acts on the result of the latest attempt, if
    /// it has finished, and clears the attempt if a new one is needed.
    fn update(&mut self, route: &Route) {
        self.fallback.take_if(|fallback| !fallback.is_usable(route));

        let Some(result) = self.attempt.as_ref().and_then(Shared::peek).cloned() else {
            return;
        };
        match result {
            // The connection is up to date, so a replacement is complete.
            Ok(connection) if connection.is_current(&route.tls) => {
                let replaced = self.fallback.take();
                if replaced.is_some_and(|fallback| fallback.has_logged_failure) {
                    tracing::info!("replaced the connection to {}", route.address);
                }
            }
            // The connection is broken, or has this node's former certificate.
            Ok(connection) => {
                if connection.is_usable(&route.tls) {
                    self.fallback = Some(Fallback::new(connection));
                }
                self.attempt = None;
            }
            Err(error) => {
                if let Some(fallback) = &mut self.fallback {
                    fallback.log_failed_replacement(&route.address, &error);
                }
                self.attempt = None;
            }
        }
    }
}

impl Fallback {
    fn new(connection: Connection) -> Self {
        Self {
            connection,
            replacement_due_at: Instant::now() + REPLACEMENT_CONNECTION_TIMEOUT,
            has_logged_failure: false,
        }
    }

    fn is_usable(&self, route: &Route) -> bool {
        self.connection.is_usable(&route.tls)
    }

    /// Returns how much longer calls wait for the replacement before they use this connection.
    fn remaining_wait(&self) -> Duration {
        self.replacement_due_at
            .saturating_duration_since(Instant::now())
    }

    /// Logs once that the connection to `address` can't be replaced.
    fn log_failed_replacement(&mut self, address: &str, error: &DialError) {
        // Set the flag, and log only if it was not set before.
        if !std::mem::replace(&mut self.has_logged_failure, true) {
            tracing::warn!(
                "the certificates between nodes were renewed, but no new connection to {address} \
                 can be opened: {error}. The open connection remains in use, for {} h at the most",
                self.connection.time_left().as_secs().div_ceil(3600)
            );
        }
    }
}

/// Makes a call over an open connection, until `deadline`. `timeout` is only used in the error
/// message.
pub(super) async fn call_over<T, F>(
    channel: Channel,
    deadline: Instant,
    timeout: Duration,
    rpc: impl FnOnce(Channel) -> F,
) -> Result<T, CallError>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    match tokio::time::timeout_at(deadline, rpc(channel)).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) if is_grpc_timeout(&status) => Err(CallError::TimedOut(timeout)),
        Ok(Err(status)) => Err(CallError::Failed(status)),
        Err(_elapsed) => Err(CallError::TimedOut(timeout)),
    }
}

/// Returns whether `status` is a timeout from the gRPC library on either side. Unlike application
/// errors, such a status has no details.
fn is_grpc_timeout(status: &Status) -> bool {
    matches!(status.code(), Code::DeadlineExceeded | Code::Cancelled) && status.details().is_empty()
}

/// Wraps `message` in a request with a gRPC timeout, so that the other node also stops working on
/// it.
pub(in crate::transport) fn request_with_timeout<T>(message: T, timeout: Duration) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(timeout);
    request
}
