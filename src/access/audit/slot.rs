//! A mutex that ignores poisoning. Request threads never block on it: if it is held, they use
//! another slot. Only the writer thread blocks.
//!
//! Code that modifies the value must keep it usable after a panic.

use std::sync::{Mutex, MutexGuard, PoisonError, TryLockError};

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
        match self.0.try_lock() {
            Ok(guard) => Some(guard),
            Err(TryLockError::Poisoned(guard)) => Some(guard.into_inner()),
            Err(TryLockError::WouldBlock) => None,
        }
    }

    /// Locks the slot, blocking until it is free.
    pub(super) fn wait_for_lock(&self) -> SlotGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lock_is_exclusive_and_survives_a_panic() {
        let slot = Slot::new(1);
        let guard = slot.try_lock().expect("free");
        assert!(slot.try_lock().is_none());
        drop(guard);
        std::thread::scope(|scope| {
            let thread = scope.spawn(|| {
                *slot.wait_for_lock() = 2;
                let _guard = slot.wait_for_lock();
                panic!("on purpose");
            });
            assert!(thread.join().is_err());
        });
        assert_eq!(slot.try_lock().map(|guard| *guard), Some(2));
        assert_eq!(*slot.wait_for_lock(), 2);
    }
}
