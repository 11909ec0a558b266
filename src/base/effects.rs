//! Tracks whether a request has written anything, so that its failure can say whether the change
//! may have been made.
//!
//! An error alone doesn't show that: the same timeout can occur before or after a proposal. Each
//! place that writes to a Raft log or a keystore therefore reports to the [`Effects`] of the
//! current task. Outside a change, these calls do nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

tokio::task_local! {
    static CURRENT: Option<Effects>;
}

/// The writes of one request. Clones share their state.
#[derive(Clone, Default)]
pub struct Effects(Arc<Writes>);

#[derive(Default)]
struct Writes {
    /// Number of writes that are in flight, or whose result is unknown.
    unsettled: AtomicUsize,
    has_succeeded: AtomicBool,
}

/// A write that has begun. Its result stays unknown if it is dropped before it is *settled* with a
/// definite outcome.
pub struct Write(Option<Effects>);

impl Effects {
    /// Runs `work`, and records its writes here.
    pub fn track<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(Some(self.clone()), work)
    }

    /// Records the start of a write.
    pub fn begin_write(&self) -> Write {
        self.0.unsettled.fetch_add(1, Ordering::SeqCst);
        Write(Some(self.clone()))
    }

    /// Returns whether a write is in flight, or has an unknown result.
    pub fn has_unsettled_write(&self) -> bool {
        self.0.unsettled.load(Ordering::SeqCst) > 0
    }

    /// Returns whether a write has succeeded, or may have.
    pub fn may_have_written(&self) -> bool {
        self.has_unsettled_write() || self.0.has_succeeded.load(Ordering::SeqCst)
    }
}

impl Write {
    /// Records the start of a write of the current task.
    pub fn begin() -> Self {
        current().map_or(Self(None), |effects| effects.begin_write())
    }

    /// Records that the write has certainly taken effect, or certainly not.
    pub fn settle(self, has_effect: bool) {
        if let Some(Effects(writes)) = self.0 {
            writes.has_succeeded.fetch_or(has_effect, Ordering::SeqCst);
            writes.unsettled.fetch_sub(1, Ordering::SeqCst);
        }
    }
}

/// Records that the current task has written something.
pub fn record_write() {
    Write::begin().settle(true);
}

/// Records that the change of the current task is incomplete, even if it ends with a refusal.
pub fn record_partial_change() {
    // A write that is dropped without being settled keeps an unknown result.
    Write::begin();
}

/// Wraps `work` for another task, so that its writes count for the current one.
pub fn inherited<F: Future>(work: F) -> impl Future<Output = F::Output> {
    CURRENT.scope(current(), work)
}

/// Wraps `work` for another thread, so that its writes count for the current task.
pub fn inherited_blocking<T>(work: impl FnOnce() -> T) -> impl FnOnce() -> T {
    let effects = current();
    move || CURRENT.sync_scope(effects, work)
}

/// Runs `work`, whose writes are no part of the change, such as a login to the keystore.
pub fn untracked<F: Future>(work: F) -> impl Future<Output = F::Output> {
    CURRENT.scope(None, work)
}

fn current() -> Option<Effects> {
    CURRENT.try_with(Clone::clone).ok().flatten()
}
