//! Records which records of the stored state change while it is being copied into a new database.
//! It keeps no values, because they could take as much memory as the whole state.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

/// Encoded IDs of records that were written or removed.
pub(crate) type Changes = BTreeSet<Vec<u8>>;

/// Records changes to the stored state while a subscriber (`ChangeSubscription`) exists. Shared by
/// all clones.
#[derive(Clone, Default)]
pub(crate) struct ChangeRecorder(Arc<Mutex<Option<Changes>>>);

/// Subscription to changes of the stored state, which ends on drop. Only one may exist at a time.
pub(crate) struct ChangeSubscription(ChangeRecorder);

impl ChangeRecorder {
    /// Starts recording changes.
    pub(crate) fn subscribe(&self) -> ChangeSubscription {
        *self.lock_changes() = Some(Changes::new());
        ChangeSubscription(self.clone())
    }

    /// Remembers that the record `id` has changed. Does nothing if there is no subscriber.
    pub(crate) fn record_change(&self, id: &[u8]) {
        if let Some(changes) = &mut *self.lock_changes() {
            changes.insert(id.to_vec());
        }
    }

    fn lock_changes(&self) -> MutexGuard<'_, Option<Changes>> {
        self.0.lock()
    }
}

impl ChangeSubscription {
    /// Returns the records that have changed since the last call.
    pub(crate) fn take(&self) -> Changes {
        let mut changes = self.0.lock_changes();
        changes.as_mut().map(std::mem::take).unwrap_or_default()
    }
}

impl Drop for ChangeSubscription {
    fn drop(&mut self) {
        *self.0.lock_changes() = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_recorded_only_while_there_is_a_subscriber() {
        let changes = ChangeRecorder::default();
        changes.record_change(b"a");
        let subscription = changes.subscribe();
        changes.record_change(b"a");
        changes.record_change(b"b");
        changes.record_change(b"a");
        let expected = [b"a".to_vec(), b"b".to_vec()];
        assert_eq!(subscription.take(), Changes::from(expected));
        assert_eq!(subscription.take(), Changes::new());
        drop(subscription);
        changes.record_change(b"a");
        assert!(changes.lock_changes().is_none());
    }
}
