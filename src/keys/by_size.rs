//! Processes small data inline and large data on the blocking pool, so that it doesn't block a
//! connection's thread.

use keswick_access::audit::Overloaded;
use keswick_base::limits::INLINE_BODY_BYTES_MAX;
use keswick_base::tasks::task;

/// Returns whether data of this size is processed inline.
pub(crate) fn is_small(bytes: usize) -> bool {
    bytes <= INLINE_BODY_BYTES_MAX
}

/// Runs `work` inline for small inputs, and on the blocking pool for large ones. `bytes` is the
/// input size.
///
/// # Errors
///
/// [`Overloaded`] if the blocking pool didn't complete the work.
pub async fn offload_if_large<T: Send + 'static>(
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Overloaded> {
    if is_small(bytes) {
        Ok(work())
    } else {
        // Box the offloading future, so that small inputs don't pay for its size.
        Box::pin(on_blocking_pool(work)).await
    }
}

/// Runs `work` on the blocking pool.
///
/// # Errors
///
/// [`Overloaded`] if the blocking pool didn't complete the work.
pub async fn on_blocking_pool<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Overloaded> {
    task::spawn_blocking(work).await.map_err(|_| Overloaded)
}
