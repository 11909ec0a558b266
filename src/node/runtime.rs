//! Sets up the threads: a multi-thread runtime for background work, and the actors on the main
//! thread.
//!
//! A server has these threads, most of which other modules start:
//!
//! * The main thread runs the actors.
//! * Two `kes-core` threads run keystore calls and probes, and a cluster's consensus and transport.
//! * Each processor has one HTTP worker, within the limits of `base::tasks::thread_counts`. A
//!   connection stays on one worker. At an edge server, the workers also forward the uses of keys.
//! * Two `console-…` threads write standard output and standard error.
//! * In a cluster, `disk` writes and syncs the log, and `state` writes the applied state.
//!   `background` threads run the storage's jobs of low priority.
//! * With an audit log, `audit-writer` writes it, `audit-syslog` sends copies, and `audit-archive`
//!   compresses older files. The writer blocks on the disk, so it is no actor, but it has an
//!   `ActorExitGuard` too. Up to two `audit-search` threads search the log at low priority.
//! * `signing` threads, half as many as workers, sign and verify, and `rsa-generation` generates
//!   RSA keys. They start at their first use, and have a low priority.
//! * Two `snapshots` threads run while a node reads or writes its scheduled snapshots, and up to
//!   two more while a backup job fetches them.
//! * One `lookup` thread runs for each host name that is being looked up, and one `folder-check`
//!   thread for each folder that is being checked.
//! * Bounded blocking pools run file operations, and process large request bodies, listings,
//!   metrics and reports.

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

    // Leak a handle of the system too. A worker thread that ends after this thread would otherwise
    // drop the last handle in a thread-local destructor. That wakes a task of the leaked runtime,
    // and tokio panics if such a destructor wakes a local task.
    std::mem::forget(actix::System::current());

    Ok(outcome)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::sync::oneshot;

    use super::*;

    /// Reports that it is being dropped, and then blocks its thread until `resume` is closed.
    struct PauseOnDrop {
        paused: Option<oneshot::Sender<()>>,
        resume: mpsc::Receiver<()>,
    }

    impl Drop for PauseOnDrop {
        fn drop(&mut self) {
            drop(self.paused.take());
            self.resume.recv().expect_err("the sender is dropped");
        }
    }

    /// Guards against the panic that `run_system` avoids by leaking a handle of the system.
    ///
    /// 1. The worker stops itself. That drops its pending task, whose `PauseOnDrop` blocks it.
    /// 2. The main thread ends while the worker is blocked.
    /// 3. The worker resumes, and must end without a panic.
    ///
    /// The channels carry no messages: dropping a sender is the signal.
    #[test]
    fn a_worker_thread_can_end_after_the_main_thread() {
        let (paused, has_paused) = oneshot::channel();
        let (resume_worker, resume) = mpsc::channel();
        let pause = PauseOnDrop {
            paused: Some(paused),
            resume,
        };

        let stop_worker = async move {
            let worker = actix::Arbiter::new();
            worker.spawn(async move {
                let _pause = pause;
                actix::Arbiter::current().stop();
                std::future::pending::<()>().await;
            });
            has_paused.await.expect_err("the sender is dropped");

            // Yield, so that the actix system handles what the worker has sent to it so far.
            actix::spawn(async {}).await.expect("an empty task");
            tokio::task::yield_now().await;
            worker
        };
        let main = std::thread::spawn(|| run_system(stop_worker).expect("a runtime"));
        let worker = main.join().expect("the main thread ends");

        drop(resume_worker);
        worker.join().expect("the worker thread ends");
    }
}
