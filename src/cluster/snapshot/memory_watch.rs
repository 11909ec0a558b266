//! Abandons a snapshot before the former state that it holds exhausts the node's memory.
//!
//! A snapshot shares its records with the current state, and keeps those alive that are replaced or
//! removed meanwhile. That is little unless it is slow, as with a client that hardly reads, or a
//! folder that hangs. Changes never wait for a snapshot, so it is the snapshot that gives up.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use keswick_base::os::system;
use keswick_base::tasks::detached::DetachedWork;
use keswick_raft::RaftHandle;
use keswick_state_machine::State;
use tokio::runtime::Handle;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Memory that the program's code and the kernel take from the limit.
const UNMEASURED_BYTES: u64 = 24 << 20;

/// The figures that decide whether a snapshot gives up.
#[derive(Clone, Copy)]
struct Usage {
    heap_bytes: u64,
    /// See [`State::released_bytes`].
    released_bytes: u64,
}

impl Usage {
    /// Returns whether a snapshot that began at the usage `start` must give up.
    fn is_too_high(self, start: Self, limit: u64) -> bool {
        let is_near_limit = self.heap_bytes + UNMEASURED_BYTES > limit - limit / 16;
        // A heap may be large only because the allocator keeps freed memory. Then it doesn't grow.
        let has_grown = self.heap_bytes > start.heap_bytes + limit / 256;
        let holds_much = self.released_bytes.abs_diff(start.released_bytes) > limit / 32;
        is_near_limit && has_grown && holds_much
    }
}

/// Tells the work on one snapshot when to give up. The default never does.
#[derive(Clone, Default)]
pub struct MemoryWatch(Option<(Handle, Arc<dyn Fn() -> bool + Send + Sync>)>);

impl MemoryWatch {
    /// Starts to watch for a snapshot of the current state of `raft`.
    pub(crate) fn start(raft: &RaftHandle) -> Self {
        let raft = raft.clone();
        let usage = move || Usage {
            heap_bytes: system::process_stats().map_or(0, |stats| stats.heap_bytes),
            released_bytes: raft.local().with_state(State::released_bytes),
        };
        let start = usage();
        Self::new(move || {
            system::memory_limit().is_some_and(|limit| usage().is_too_high(start, limit))
        })
    }

    /// Creates a watch that gives up when `is_exceeded` returns `true`.
    pub(crate) fn new(is_exceeded: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self(Some((Handle::current(), Arc::new(is_exceeded))))
    }

    /// Fails if the snapshot must give up.
    pub(crate) fn check(&self) -> io::Result<()> {
        match &self.0 {
            Some((_, is_exceeded)) if is_exceeded() => Err(io::Error::new(
                io::ErrorKind::OutOfMemory,
                "the node needs the memory, because too much has changed since the snapshot began",
            )),
            _ => Ok(()),
        }
    }

    /// Waits for `work`, unless the snapshot must give up first.
    pub(crate) async fn wait_for<T>(&self, work: impl Future<Output = T>) -> io::Result<T> {
        let mut work = std::pin::pin!(work);
        loop {
            self.check()?;
            if let Ok(result) = tokio::time::timeout(CHECK_INTERVAL, &mut work).await {
                return Ok(result);
            }
        }
    }

    /// Runs a file `operation` on its own thread, so that the caller can give up if it hangs.
    /// Blocks.
    pub(crate) fn run<T: Send + 'static>(
        &self,
        operation: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let Some((runtime, _)) = &self.0 else {
            return operation();
        };
        let result = async { DetachedWork::start("snapshots", operation).result().await };
        runtime.block_on(self.wait_for(result))??
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_gives_up_only_if_it_makes_a_nearly_full_heap_grow() {
        let usage = |heap: u64, released: u64| Usage {
            heap_bytes: heap << 20,
            released_bytes: released << 20,
        };
        let gives_up = |start, now: Usage| now.is_too_high(start, 1 << 30);

        assert!(gives_up(usage(600, 50), usage(940, 400)));
        assert!(!gives_up(usage(600, 50), usage(900, 400)), "memory is left");
        assert!(!gives_up(usage(600, 50), usage(940, 60)), "it holds little");
        assert!(
            !gives_up(usage(940, 50), usage(940, 400)),
            "the heap has had the space"
        );
    }
}
