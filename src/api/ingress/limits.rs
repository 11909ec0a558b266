//! Adapts the limits on requests, connections and cached keys to the memory limit of the process,
//! and to the size of a cluster's state.

use std::sync::atomic::{AtomicUsize, Ordering};

use keswick_base::memory::{self, MemoryBudgets};
use keswick_base::os::system;

use super::memory::MemoryBudget;
use crate::Api;

/// Maximum number of connections per worker thread.
const CONNECTIONS_PER_WORKER_MAX: usize = 10_000;

/// Memory that all connections may hold outside their request handlers.
const CONNECTION_MEMORY: usize = 160 << 20;

/// Smallest share of [`CONNECTION_MEMORY`] for a worker thread. It suffices for a dozen slow
/// readers.
const CONNECTION_MEMORY_PER_WORKER_MIN: usize = 8 << 20;

/// Number of file descriptors reserved for key files, logs, the database and outgoing connections.
const RESERVED_DESCRIPTORS: usize = 1024;

/// Number of file descriptors of a worker thread's runtime.
const DESCRIPTORS_PER_WORKER: usize = 4;

/// The current limits of a server.
pub(super) struct ServerLimits {
    /// The memory for all requests in flight.
    pub(super) requests: MemoryBudget,
    /// Number of connections per worker thread that the file descriptors allow.
    pub(super) sockets_per_worker: usize,
    workers: usize,
    connections_per_worker: AtomicUsize,
    buffer_bytes_per_worker: AtomicUsize,
}

impl ServerLimits {
    /// Returns the limits for a server of `api` that has this number of worker threads.
    pub(super) fn new(api: &Api, workers: usize) -> Self {
        let files = system::open_files_limit();
        let limits = Self {
            requests: MemoryBudget::new(),
            sockets_per_worker: connections_per_worker(workers, files),
            workers: workers.max(1),
            connections_per_worker: AtomicUsize::new(0),
            buffer_bytes_per_worker: AtomicUsize::new(0),
        };
        limits.update(api);
        limits
    }

    /// Returns how many connections a worker thread may serve, on all ports together.
    pub(super) fn connections_per_worker(&self) -> usize {
        self.connections_per_worker.load(Ordering::Relaxed)
    }

    /// Returns the bytes that a worker thread's connections may hold outside their handlers.
    pub(super) fn buffer_bytes_per_worker(&self) -> usize {
        self.buffer_bytes_per_worker.load(Ordering::Relaxed)
    }

    /// Reads the memory limit, reports it to the cluster, and divides it again. Blocks.
    pub(super) fn update(&self, api: &Api) {
        let limit = memory::limit();
        let state_bytes = api.cluster.as_ref().map_or(0, |cluster| {
            cluster.set_memory_limit(limit);
            cluster.state_memory_bytes()
        });

        let budgets = MemoryBudgets::within(limit, state_bytes);
        self.requests.limit_to(&budgets);
        api.cache.limit_memory(budgets.key_cache);

        let connections = (budgets.connections / self.workers).clamp(1, self.sockets_per_worker);
        let buffer_bytes = (CONNECTION_MEMORY / self.workers)
            .max(CONNECTION_MEMORY_PER_WORKER_MIN)
            .min(budgets.connection_buffers / self.workers);
        self.connections_per_worker
            .store(connections, Ordering::Relaxed);
        self.buffer_bytes_per_worker
            .store(buffer_bytes, Ordering::Relaxed);
    }
}

/// Computes the per-worker connection limit from the file descriptor limit (`None` means
/// unlimited).
///
/// Some descriptors are held back, because serving clients also requires opening log and key files.
fn connections_per_worker(workers: usize, files: Option<u64>) -> usize {
    let files = files
        .and_then(|files| usize::try_from(files).ok())
        .unwrap_or(usize::MAX);
    let for_clients =
        files - (files / 2).min(RESERVED_DESCRIPTORS + workers * DESCRIPTORS_PER_WORKER);
    (for_clients / workers.max(1)).clamp(1, CONNECTIONS_PER_WORKER_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_connection_limit_reserves_descriptors_for_other_files() {
        for (workers, files, expected) in [
            (2, None, CONNECTIONS_PER_WORKER_MAX),
            (2, Some(1 << 20), CONNECTIONS_PER_WORKER_MAX),
            (2, Some(20_000), 9484),
            (4, Some(4096), 764),
            (256, Some(65_536), 248),
            (2, Some(1024), 256),
            (2, Some(128), 32),
            (64, Some(10), 1),
            (0, Some(0), 1),
        ] {
            let found = connections_per_worker(workers, files);
            assert_eq!(found, expected, "{workers} {files:?}");
        }
    }
}
