//! A mutex on which request threads never block: if it is held, they use another slot. Only the
//! writer thread blocks.

use parking_lot::{Mutex, MutexGuard};

#[derive(Default)]
pub(super) struct Slot<T>(Mutex<T>);

/// Lock guard of a `Slot`.
pub(super) type SlotGuard<'a, T> = MutexGuard<'a, T>;

impl<T> Slot<T> {
    pub(super) fn new(value: T) -> Self {
        Self(Mutex::new(value))
    }

    /// Locks the slot, or returns `None` if another thread holds it.
    pub(super) fn try_lock(&self) -> Option<SlotGuard<'_, T>> {
        self.0.try_lock()
    }

    /// Locks the slot, blocking until it is free.
    pub(super) fn wait_for_lock(&self) -> SlotGuard<'_, T> {
        self.0.lock()
    }
}
