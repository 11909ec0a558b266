//! Closes idle connections when a worker thread has reached its limit. The worker accepts no connections until then, so
//! new clients and health checks would wait for the idle timeout of other clients.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_util::future::{AbortHandle, Abortable};
use keswick_base::limits::KEEP_ALIVE;
use keswick_base::log_throttle::LogThrottle;
use keswick_base::tasks::supervision::supervise_future;

use super::request_handler::{Connection, RequestHandler};

/// Minimum time for which a connection is idle before it is closed. A new client needs some time for its first request.
const IDLE_TIME_MIN: Duration = Duration::from_secs(1);

/// Pause between two searches for idle connections, while all connections are in use.
const SEARCH_PAUSE: Duration = Duration::from_millis(100);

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
    warnings: LogThrottle,
}

struct OpenConnection {
    /// State of the connection. Empty during the TLS handshake.
    state: ConnectionSlot,
    task: AbortHandle,
}

/// Receives the state of a connection when its TLS handshake has ended.
pub(super) type ConnectionSlot = Rc<OnceCell<Rc<Connection>>>;

/// Removes a connection from those of the worker thread when it is dropped.
struct Registration(u64);

impl Drop for Registration {
    fn drop(&mut self) {
        // Ignore the error: the thread is ending.
        let _ = CONNECTIONS.try_with(|all| all.open.borrow_mut().remove(&self.0));
    }
}

/// Returns a future that runs `serve` until it ends, or until its connection is closed to accept another one. `limit` is
/// the maximum number of connections of a worker thread.
pub(super) fn until_evicted<F: Future<Output = ()>, S: FnOnce(ConnectionSlot) -> F>(
    handler: &Rc<RequestHandler>,
    limit: usize,
    serve: S,
) -> impl Future<Output = ()> + use<F, S> {
    let ((task, abort), state) = (AbortHandle::new_pair(), ConnectionSlot::default());
    let served = Abortable::new(serve(Rc::clone(&state)), abort);
    let registration = CONNECTIONS.with(|all| {
        let id = all.next_id.replace(all.next_id.get() + 1);
        let mut open = all.open.borrow_mut();
        open.insert(id, OpenConnection { state, task });
        if open.len() >= limit && !all.is_searching.replace(true) {
            tokio::task::spawn_local(supervise_future(free_connections(
                Rc::clone(handler),
                limit,
            )));
        }
        Registration(id)
    });
    async move {
        // Ignore the error: the connection was evicted.
        let _ = served.await;
        drop(registration);
    }
}

/// Closes idle connections until the worker thread is below its limit.
async fn free_connections(handler: Rc<RequestHandler>, limit: usize) {
    while !CONNECTIONS.with(|all| all.try_to_free(&handler, limit)) {
        tokio::time::sleep(SEARCH_PAUSE).await;
    }
    CONNECTIONS.with(|all| all.is_searching.set(false));
}

impl WorkerConnections {
    /// Closes the connections that have been idle longest, beginning with those of unknown clients. Returns whether the
    /// worker thread is below its limit afterwards.
    fn try_to_free(&self, handler: &RequestHandler, limit: usize) -> bool {
        let mut open = self.open.borrow_mut();
        if open.len() < limit {
            return true;
        }
        if self.warnings.allow(WARNING_INTERVAL) {
            tracing::warn!(
                connections = limit,
                "a worker thread has reached its limit of connections and closes idle ones; new clients wait while all are \
                 in use. Raise the limit for open files, or add servers"
            );
        }
        // Known clients give up no more connections while many handshakes are in progress, which may be from silent
        // sockets. Handshakes are not closed, because they have their own timeout.
        let handshakes = open
            .values()
            .filter(|connection| connection.state.get().is_none());
        let (spares_known, now) = (handshakes.count() > limit.div_ceil(10), Instant::now());
        let idle = open.iter().filter_map(|(id, connection)| {
            let state = connection.state.get()?;
            let since = state
                .idle_since()
                .filter(|since| now - *since >= IDLE_TIME_MIN)?;
            let is_known = handler.keep_alive(state) == KEEP_ALIVE;
            (!is_known || !spares_known).then_some((is_known, since, *id))
        });
        let mut idle: Vec<_> = idle.collect();
        idle.sort_unstable();
        // Close several connections at a time, so that not every new connection costs a search.
        for (_, _, id) in idle.iter().take(limit.div_ceil(100)) {
            if let Some(connection) = open.remove(id) {
                connection.task.abort();
            }
        }
        open.len() < limit
    }
}
