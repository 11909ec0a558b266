//! Sets up the threads: a multi-thread runtime for background work, and the actors on the main
//! thread.
//!
//! The HTTP workers start their own threads.

use std::future::Future;

use keswick_base::tasks::thread_counts::ThreadCounts;
use tokio::runtime::Builder;

use super::error::NodeError;

/// Number of threads for background work, such as probes, keystore calls and creating predefined
/// keys.
const BACKGROUND_THREADS: usize = 2;

/// Runs `main` to completion on an actix system with a multi-thread runtime.
///
/// # Errors
///
/// [`NodeError`] if a limit of the process is too low, or the runtime can't be built.
pub fn run_system<T>(main: impl Future<Output = T>) -> Result<T, NodeError> {
    let threads = ThreadCounts::detect(ThreadCounts::WORKERS_MAX)?;
    let runtime = Builder::new_multi_thread()
        .worker_threads(BACKGROUND_THREADS)
        .max_blocking_threads(threads.blocking)
        .thread_name("kes-core")
        .enable_all()
        .build()
        .map_err(|source| NodeError::System {
            what: "the runtime",
            source,
        })?;

    let mut runtime = Some(runtime);
    // `with_tokio_rt` calls the closure once, on this thread.
    let system = actix::System::with_tokio_rt(move || match runtime.take() {
        Some(runtime) => runtime,
        None => unreachable!("the runtime is asked for once"),
    });

    let outcome = system.block_on(main);
    // Leak the runtime, since the process is about to exit. Dropping it would wait for file
    // operations, which never finish on a hung volume.
    std::mem::forget(system);
    Ok(outcome)
}
