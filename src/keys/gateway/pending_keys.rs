//! Reports the predefined keys of a cluster as pending until this node has created them.
//!
//! A node can't wait for its predefined keys at startup, because the other nodes may be waiting for
//! this node.

use std::sync::Arc;

use keswick_base::name::KeyName;
use keswick_keystore::StoreError;

use super::handle::{KeystoreHandle, SHORT_NAME};

/// The requested key is listed in the configuration, but this node has not been able to create it
/// yet.
#[derive(Debug, thiserror::Error)]
#[error("this predefined key is not created yet; try again")]
pub struct KeyIsPending;

impl From<KeyIsPending> for StoreError {
    fn from(pending: KeyIsPending) -> Self {
        Self::Unavailable {
            store: SHORT_NAME,
            source: pending.into(),
        }
    }
}

impl KeystoreHandle {
    /// Makes a read of a missing key in `names` fail with [`KeyIsPending`] until that list is
    /// dropped, because clients treat "not found" as final.
    pub(crate) fn mark_pending(&self, names: &Arc<Vec<String>>) {
        self.shared.pending_keys.publish(Arc::downgrade(names));
    }

    /// Returns whether `name` is a predefined key whose creation has not finished.
    pub(super) fn is_pending(&self, name: KeyName<'_>) -> bool {
        let names = self.shared.pending_keys.load().upgrade();
        names.is_some_and(|names| names.iter().any(|pending| pending == name.as_str()))
    }
}
