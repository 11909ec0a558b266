//! Starts tokio tasks.
//!
//! These functions box the future or closure before they pass it to tokio. The compiler then
//! generates tokio's task code once per result type instead of once per call site. Without boxing,
//! task code would make up a fifth of this crate's machine code.

use std::pin::Pin;

use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use super::supervision::supervise_future;

/// Runs `future` as a task of the current runtime. A panic in the task stops the server.
///
/// # Panics
///
/// If it is called outside a runtime.
pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    spawn_on(&Handle::current(), future)
}

/// Runs `future` as a task of `runtime`. A panic in the task stops the server.
pub fn spawn_on<T: Send + 'static>(
    runtime: &Handle,
    future: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    let future: Pin<Box<dyn Future<Output = T> + Send>> = Box::pin(future);
    spawn_unsupervised_on(runtime, supervise_future(future))
}

/// Runs `future` as a task of the current runtime. A panic ends only this task. Use it for the work
/// of a single request or keystore call, whose input must not be able to stop the server.
///
/// # Panics
///
/// If it is called outside a runtime.
pub fn spawn_unsupervised<T: Send + 'static>(
    future: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    spawn_unsupervised_on(&Handle::current(), future)
}

/// Runs `future` like [`spawn_unsupervised`], as a task of `runtime`.
pub fn spawn_unsupervised_on<T: Send + 'static>(
    runtime: &Handle,
    future: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    let future: Pin<Box<dyn Future<Output = T> + Send>> = Box::pin(future);
    runtime.spawn(future)
}

/// Runs `work` on a thread that the current runtime reserves for blocking calls.
///
/// # Panics
///
/// If it is called outside a runtime.
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    spawn_blocking_on(&Handle::current(), work)
}

/// Runs `work` on a thread that `runtime` reserves for blocking calls.
pub fn spawn_blocking_on<T: Send + 'static>(
    runtime: &Handle,
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
    runtime.spawn_blocking(work)
}
