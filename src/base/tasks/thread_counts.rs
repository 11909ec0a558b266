//! Chooses the numbers of a server's threads, so that they fit the limits of its process.
//!
//! The limits on open files, threads and memory each allow a certain number of HTTP workers, and
//! the lowest number applies. After [`FIXED_THREADS`], the thread limit is divided into four equal
//! shares: for the workers, for their blocking pools, for the blocking pool of the main runtime,
//! and for the signing threads.

use std::num::NonZero;

use crate::os::system;

/// Variable that sets the number of HTTP workers.
const WORKERS_VARIABLE: &str = "KES_WORKERS";

/// Open files for each worker. It needs four itself, and the rest for its connections and requests.
const FILES_PER_WORKER: usize = 64;

/// Memory for each worker, with the buffers of its connections.
const MEMORY_PER_WORKER: usize = 32 << 20;

/// Ratio of address space to usable memory. The allocators reserve much more address space for a
/// thread than it uses.
const ADDRESS_SPACE_PER_BYTE: usize = 16;

/// Threads whose number doesn't depend on the machine, such as those of the logs and the database.
const FIXED_THREADS: usize = 24;

/// Threads for each worker: itself, and its share of two blocking pools and of the signing threads.
const THREADS_PER_WORKER: usize = 4;

/// Maximum size of the runtime's blocking pool, and of the workers' pools together.
const BLOCKING_THREADS_MAX: usize = 512;

/// Why a server can't start its threads.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub enum ThreadCountError {
    /// `KES_WORKERS` has this invalid value.
    #[error("{WORKERS_VARIABLE} must be a number from 1 to 512, but is {0:?}")]
    InvalidWorkers(String),
    /// The limit for open files is too low.
    #[error(
        "the limit for open files is {limit}, and a server needs at least {needed}; raise the \
         limit ('ulimit -n', 'LimitNOFILE='){}",
        other_remedy(*needed > FILES_PER_WORKER)
    )]
    TooFewFiles {
        /// The limit of the process.
        limit: usize,
        /// The lowest sufficient limit.
        needed: usize,
    },
    /// The limit for processes and threads is too low.
    #[error(
        "the limit for processes leaves {limit} threads, and a server needs at least {needed}; \
         raise the limit ('ulimit -u', 'TasksMax=', 'pids_limit'){}",
        other_remedy(*needed > FIXED_THREADS + THREADS_PER_WORKER)
    )]
    TooFewThreads {
        /// The number of threads that the process may have.
        limit: usize,
        /// The lowest sufficient number.
        needed: usize,
    },
}

fn other_remedy(has_several_workers: bool) -> String {
    if has_several_workers {
        format!(", or lower {WORKERS_VARIABLE}")
    } else {
        String::new()
    }
}

/// The resources that a process may use. `usize::MAX` stands for no limit.
#[derive(Clone, Copy)]
struct Resources {
    processors: usize,
    files: usize,
    threads: usize,
    memory: usize,
}

/// The numbers of the threads that depend on the machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ThreadCounts {
    /// Number of HTTP workers, at least 1.
    pub workers: usize,
    /// Size of the runtime's blocking pool.
    pub blocking: usize,
    /// Size of each worker's blocking pool, at least 1.
    pub blocking_per_worker: usize,
}

impl ThreadCounts {
    /// Largest number of workers that actix-server supports.
    pub const WORKERS_MAX: usize = 512;

    /// The counts under the lowest limits.
    pub const SMALLEST: Self = Self {
        workers: 1,
        blocking: 4,
        blocking_per_worker: 1,
    };

    /// Returns the counts for this process. It gets a worker for each processor, up to
    /// `workers_max`, unless `KES_WORKERS` is set.
    ///
    /// # Errors
    ///
    /// [`ThreadCountError`] if `KES_WORKERS` is invalid, or a limit is too low.
    pub fn detect(workers_max: usize) -> Result<Self, ThreadCountError> {
        let limit = |value: Option<u64>| {
            value
                .and_then(|value| value.try_into().ok())
                .unwrap_or(usize::MAX)
        };
        let processors = std::thread::available_parallelism().map_or(1, NonZero::get);
        let memory_by_address_space = limit(system::address_space_limit()) / ADDRESS_SPACE_PER_BYTE;
        let resources = Resources {
            processors: processors.min(workers_max),
            files: limit(system::open_files_limit()),
            threads: limit(system::thread_limit()),
            memory: limit(system::memory_limit()).min(memory_by_address_space),
        };

        let setting = std::env::var_os(WORKERS_VARIABLE).unwrap_or_default();
        Self::fit(resources, setting.to_string_lossy().trim())
    }

    /// Returns the counts for `resources`. `setting` is the value of `KES_WORKERS`, or empty.
    fn fit(resources: Resources, setting: &str) -> Result<Self, ThreadCountError> {
        let max_by_files = resources.files / FILES_PER_WORKER;
        let max_by_threads = resources.threads.saturating_sub(FIXED_THREADS) / THREADS_PER_WORKER;
        let max_by_memory = resources.memory / MEMORY_PER_WORKER;
        let default_workers = resources
            .processors
            .min(max_by_files)
            .min(max_by_threads)
            .min(max_by_memory);

        let workers = match setting.parse() {
            _ if setting.is_empty() => default_workers.clamp(1, Self::WORKERS_MAX),
            Ok(workers @ 1..=Self::WORKERS_MAX) => workers,
            _ => return Err(ThreadCountError::InvalidWorkers(setting.to_owned())),
        };

        if workers > max_by_files {
            return Err(ThreadCountError::TooFewFiles {
                limit: resources.files,
                needed: workers * FILES_PER_WORKER,
            });
        }
        if workers > max_by_threads {
            return Err(ThreadCountError::TooFewThreads {
                limit: resources.threads,
                needed: FIXED_THREADS + workers * THREADS_PER_WORKER,
            });
        }

        // `max_by_threads` is also the size of one share of the threads. The pools of all workers
        // together must stay within their share: clients can fill these pools, and would otherwise
        // take the threads that snapshots and the database start on demand. The runtime's pool gets
        // its minimum size even if that exceeds its share.
        let share = max_by_threads.min(BLOCKING_THREADS_MAX);
        Ok(Self {
            workers,
            blocking: share.max(Self::SMALLEST.blocking),
            blocking_per_worker: share / workers,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LARGE: Resources = Resources {
        processors: 256,
        files: 65_536,
        threads: usize::MAX,
        memory: 64 << 30,
    };

    #[test]
    fn the_scarcest_resource_limits_the_workers() {
        let with_processors = |processors| Resources {
            processors,
            ..LARGE
        };
        let with_files = |files| Resources { files, ..LARGE };
        let with_threads = |threads| Resources { threads, ..LARGE };
        let with_memory = |memory| Resources { memory, ..LARGE };

        for (resources, setting, workers) in [
            (LARGE, "", 256),
            (LARGE, "3", 3),
            (with_processors(768), "", 512),
            (with_files(1024), "", 16),
            (with_threads(256), "", 58),
            (with_memory(1 << 30), "", 32),
            (with_memory(1 << 20), "", 1),
        ] {
            let counts = ThreadCounts::fit(resources, setting).expect("enough resources");
            assert_eq!(counts.workers, workers);
            // Count a signing thread for each worker, and both kinds of blocking pools.
            assert!(FIXED_THREADS + 2 * counts.workers + 2 * counts.blocking <= resources.threads);
        }
    }

    #[test]
    fn the_workers_and_their_pools_keep_to_their_share_of_a_low_limit() {
        for threads in FIXED_THREADS + THREADS_PER_WORKER..64 {
            let resources = Resources { threads, ..LARGE };
            let counts = ThreadCounts::fit(resources, "").expect("enough resources");

            // The other half is for the runtime's pool and the signing threads.
            let client_threads = counts.workers * (1 + counts.blocking_per_worker);
            assert!(counts.blocking_per_worker >= 1);
            assert!(client_threads <= (threads - FIXED_THREADS) / 2, "{threads}");
        }
    }

    #[test]
    fn an_invalid_setting_or_a_low_limit_is_an_error() {
        for (resources, setting, message) in [
            (LARGE, "0", "from 1 to 512"),
            (LARGE, "many", "from 1 to 512"),
            (
                Resources {
                    files: 1024,
                    ..LARGE
                },
                "17",
                "at least 1088",
            ),
            (
                Resources {
                    threads: 27,
                    ..LARGE
                },
                "",
                "at least 28",
            ),
        ] {
            let error = ThreadCounts::fit(resources, setting).expect_err(setting);
            assert!(error.to_string().contains(message), "{error}");
        }
    }
}
