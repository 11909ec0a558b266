//! Closes connections when a worker thread has too many of them, or when they hold too much memory.
//!
//! A worker at its limit accepts no connections, so new clients and health checks would otherwise
//! wait for the idle timeout of other clients.
//!
//! [`until_evicted`] registers each connection with its thread, and enforces the limit on memory.
//! [`poll_capacity`] enforces the limit on the number of connections. Both close the connections
//! of unknown clients first, which appear in neither a policy nor the configuration.

use std::cell::{Cell, OnceCell, RefCell};
use std::cmp::Reverse;
use std::collections::HashMap;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use futures_util::future::{AbortHandle, Abortable};
use keswick_base::log_throttle::LogThrottle;
use keswick_base::tasks::supervision::supervise_future;

use super::connection_memory::BYTES_GROWN_SINCE_CHECK;
use super::limits::ServerLimits;
use super::request_handler::{Connection, RequestHandler};

/// Minimum time for which a connection is idle before it is closed. A new client needs some time
/// for its first request.
const IDLE_TIME_MIN: Duration = Duration::from_secs(1);

/// Interval between two searches for idle connections, while all connections are in use.
const SEARCH_INTERVAL: Duration = Duration::from_millis(100);

/// Minimum time between two warnings of one worker thread.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

thread_local! {
    /// The connections of this worker thread. The limit applies to all its ports together.
    static CONNECTIONS: WorkerConnections = WorkerConnections::default();
}

#[derive(Default)]
struct WorkerConnections {
    open: RefCell<HashMap<u64, OpenConnection>>,
    next_id: Cell<u64>,
    /// Whether a task is searching for idle connections.
    is_searching: Cell<bool>,
    /// Wakes the worker thread, while it waits to take its next connection.
    waiting_worker: Cell<Option<Waker>>,
    warnings: LogThrottle,
}

struct OpenConnection {
    /// State of the connection. Empty during the TLS handshake.
    state: ConnectionSlot,
    task: AbortHandle,
}

/// Receives the state of a connection when its TLS handshake has ended.
pub(super) type ConnectionSlot = Rc<OnceCell<Rc<Connection>>>;

/// A connection that may be closed to free memory.
struct MemoryCandidate {
    id: u64,
    is_known_client: bool,
    bytes: usize,
}

/// A connection that may be closed to make space for a new one.
struct IdleCandidate {
    id: u64,
    is_known_client: bool,
    idle_since: Instant,
}

/// Removes a connection from those of the worker thread when it is dropped.
struct Registration(u64);

impl Drop for Registration {
    fn drop(&mut self) {
        // Ignore the error: the thread is ending.
        let _ = CONNECTIONS.try_with(|connections| {
            connections.open.borrow_mut().remove(&self.0);
            connections.wake_worker();
        });
    }
}

/// Returns whether this worker thread is below its limit of connections. If not, begins to close
/// idle ones, and wakes `context` when there is capacity.
pub(super) fn poll_capacity(
    handler: &Rc<RequestHandler>,
    limits: &Arc<ServerLimits>,
    context: &Context<'_>,
) -> Poll<()> {
    CONNECTIONS.with(|connections| {
        if connections.open.borrow().len() < limits.connections_per_worker() {
            return Poll::Ready(());
        }

        connections
            .waiting_worker
            .set(Some(context.waker().clone()));
        if !connections.is_searching.replace(true) {
            let search = free_connections(Rc::clone(handler), Arc::clone(limits));
            tokio::task::spawn_local(supervise_future(search));
        }
        Poll::Pending
    })
}

/// Returns a future that runs `serve` until it ends, or until its connection is closed because of
/// the `limits`.
pub(super) fn until_evicted<F: Future<Output = ()>, S: FnOnce(ConnectionSlot) -> F>(
    handler: &Rc<RequestHandler>,
    limits: &Arc<ServerLimits>,
    serve: S,
) -> impl Future<Output = ()> + use<F, S> {
    let (task, abort) = AbortHandle::new_pair();
    let state = ConnectionSlot::default();
    let abortable = Abortable::new(serve(Rc::clone(&state)), abort);

    let registration = CONNECTIONS.with(|connections| {
        let id = connections.next_id.replace(connections.next_id.get() + 1);
        let mut open = connections.open.borrow_mut();
        open.insert(id, OpenConnection { state, task });
        Registration(id)
    });

    let handler = Rc::clone(handler);
    let limits = Arc::clone(limits);
    async move {
        let mut serving = pin!(abortable);
        let serving_within_limit = poll_fn(|context| {
            // The connections of this thread count how much their buffers grow. Check their total
            // memory whenever they have grown by an eighth of the limit. Do so before each poll,
            // because a separate task would only run after all other connections have grown too.
            let limit = limits.buffer_bytes_per_worker();
            if BYTES_GROWN_SINCE_CHECK.get() > limit / 8 {
                CONNECTIONS.with(|connections| connections.limit_memory(&handler, limit));
            }
            serving.as_mut().poll(context)
        });

        // Ignore the error: the connection was evicted.
        let _ = serving_within_limit.await;
        drop(registration);
    }
}

/// Closes idle connections until the worker thread is below its limit.
async fn free_connections(handler: Rc<RequestHandler>, limits: Arc<ServerLimits>) {
    while !CONNECTIONS
        .with(|connections| connections.try_to_free(&handler, limits.connections_per_worker()))
    {
        tokio::time::sleep(SEARCH_INTERVAL).await;
    }

    CONNECTIONS.with(|connections| {
        connections.is_searching.set(false);
        connections.wake_worker();
    });
}

impl WorkerConnections {
    fn wake_worker(&self) {
        if let Some(waker) = self.waiting_worker.take() {
            waker.wake();
        }
    }

    /// Closes connections until the others hold at most `limit` bytes. Those of unknown clients are
    /// closed first, beginning with the largest and the oldest.
    #[cold]
    fn limit_memory(&self, handler: &RequestHandler, limit: usize) {
        BYTES_GROWN_SINCE_CHECK.set(0);

        let mut open = self.open.borrow_mut();
        let mut candidates = open
            .iter()
            .filter_map(|(id, connection)| {
                let state = connection.state.get()?;
                let is_known_client = handler.is_known_client(state);
                Some(MemoryCandidate {
                    id: *id,
                    is_known_client,
                    bytes: state.memory.estimate(is_known_client),
                })
            })
            .collect::<Vec<_>>();

        let mut total: usize = candidates.iter().map(|candidate| candidate.bytes).sum();
        if total <= limit {
            return;
        }

        if self.warnings.allow(WARNING_INTERVAL) {
            tracing::warn!(
                "a worker thread closes connections, because their buffers exceed its limit of {} \
                 MiB: many clients have no policy, or don't read their responses",
                limit >> 20
            );
        }

        // Unknown clients come first, then the largest connections, then the oldest.
        candidates.sort_unstable_by_key(|candidate| {
            (
                candidate.is_known_client,
                Reverse(candidate.bytes),
                candidate.id,
            )
        });
        for MemoryCandidate { id, bytes, .. } in candidates {
            if total > limit
                && let Some(connection) = open.remove(&id)
            {
                connection.task.abort();
                total -= bytes;
            }
        }
    }

    /// Closes the connections that have been idle longest, beginning with those of unknown clients.
    /// Returns whether the worker thread is below its limit afterwards.
    fn try_to_free(&self, handler: &RequestHandler, limit: usize) -> bool {
        let mut open = self.open.borrow_mut();
        if open.len() < limit {
            return true;
        }

        if self.warnings.allow(WARNING_INTERVAL) {
            tracing::warn!(
                connections = limit,
                "a worker thread has reached its limit of connections and closes idle ones; new \
                 clients wait while all are in use. Raise the limit for open files or memory, or \
                 add servers"
            );
        }

        // If more than a tenth of the limit is taken by TLS handshakes, they may be from sockets
        // that never send anything. In that case, keep known clients connected, because the freed
        // slots would go to more such sockets. The handshakes themselves are not closed, because
        // they have their own timeout.
        let handshakes = open
            .values()
            .filter(|connection| connection.state.get().is_none())
            .count();
        let may_close_known_clients = handshakes <= limit.div_ceil(10);

        let now = Instant::now();
        let mut candidates: Vec<_> = open
            .iter()
            .filter_map(|(id, connection)| {
                let state = connection.state.get()?;
                let idle_since = state
                    .idle_since()
                    .filter(|since| now - *since >= IDLE_TIME_MIN)?;
                let is_known_client = handler.is_known_client(state);
                Some(IdleCandidate {
                    id: *id,
                    is_known_client,
                    idle_since,
                })
            })
            .filter(|candidate| may_close_known_clients || !candidate.is_known_client)
            .collect();
        // Unknown clients come first, then the connections that have been idle longest.
        candidates.sort_unstable_by_key(|candidate| {
            (
                candidate.is_known_client,
                candidate.idle_since,
                candidate.id,
            )
        });

        // Close 1% of the limit at a time, so that not every new connection costs a search.
        for candidate in candidates.iter().take(limit.div_ceil(100)) {
            if let Some(connection) = open.remove(&candidate.id) {
                connection.task.abort();
            }
        }

        open.len() < limit
    }
}
