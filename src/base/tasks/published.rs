//! A value that one writer publishes and many readers load. Actors use it to share state without
//! messages.

use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};

/// A value that readers load without blocking and that a writer replaces as a whole.
///
/// Hot path: `load` is two atomic operations and takes no lock. Clones share the value.
#[derive(Default)]
pub struct Published<T>(Arc<ArcSwap<T>>);

impl<T> Published<T> {
    /// Publishes the initial value.
    pub fn new(value: T) -> Self {
        Self(Arc::new(ArcSwap::from_pointee(value)))
    }

    /// Returns a guard for the current value, which should be held only briefly.
    pub fn load(&self) -> Guard<Arc<T>> {
        self.0.load()
    }

    /// Returns the current value as an `Arc`, which may be held for any time.
    pub fn load_full(&self) -> Arc<T> {
        self.0.load_full()
    }

    /// Replaces the value. Readers that hold the old value keep it.
    pub fn publish(&self, value: T) {
        self.0.store(Arc::new(value));
    }
}

impl<T> Clone for Published<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}
