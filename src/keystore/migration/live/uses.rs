//! Tracks the keys that clients use during a migration, in case the old keystore's listing omits
//! them. The migration compares these keys in addition to the listed ones. After the switch to the
//! new keystore, a key that was never compared is still looked up in the old one.
//!
//! A listing can omit a key that was created recently, or another spelling of a listed name.
//!
//! If only the old keystore ignores case, its listing has one spelling of each name. Every other
//! spelling that clients use becomes a separate key in the new keystore.

use std::collections::HashSet;
use std::collections::hash_map::RandomState;
use std::hash::BuildHasher as _;

use keswick_base::limits::CLUSTER_KEYS_MAX;
use keswick_base::name::KeyName;
use parking_lot::Mutex;

use crate::KeyStore;
use crate::limits::LIVE_UNCONFIRMED_KEYS_MAX;

/// Tracks which key names were used, compared or deleted, to find keys that listings omit.
pub(super) struct KeyUseTracker {
    /// Whether key uses are tracked. This is only necessary if listings may omit keys.
    is_enabled: bool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    hasher: RandomState,
    /// Name hashes of the keys that matched in both keystores.
    compared: HashSet<u64>,
    /// Names that were used but not compared yet.
    waiting: HashSet<String>,
    /// Hashed lowercase names of keys deleted from the new keystore. Lowercase covers all
    /// spellings, under each of which the old keystore may still return the key.
    deleted: HashSet<u64>,
}

impl KeyUseTracker {
    /// Creates the tracker for a migration from `from` to `to`.
    pub(super) fn of(from: &dyn KeyStore, to: &dyn KeyStore) -> Self {
        let has_unlisted_spellings =
            from.properties().ignores_case && !to.properties().ignores_case;
        Self {
            is_enabled: has_unlisted_spellings || !from.properties().listing_lag.is_zero(),
            state: Mutex::default(),
        }
    }

    /// Returns whether key uses are tracked. Tracking is off if the old keystore lists all its
    /// keys.
    pub(super) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Records a use of the key `name`. Returns whether the key still has to be compared.
    pub(super) fn record_use(&self, name: KeyName<'_>) -> bool {
        if !self.is_enabled || self.is_compared(name) {
            return false;
        }

        let mut state = self.state.lock();
        // The limit bounds the memory. A name that doesn't fit can be recorded at a later use.
        if state.waiting.len() < LIVE_UNCONFIRMED_KEYS_MAX {
            state.waiting.insert(name.as_str().to_owned());
        }
        true
    }

    /// Records that both keystores agree on the key `name`.
    pub(super) fn record_compared(&self, name: KeyName<'_>) {
        if !self.is_enabled {
            return;
        }

        let mut state = self.state.lock();
        state.waiting.remove(name.as_str());
        // The limit bounds the memory. A name that doesn't fit keeps counting as not compared.
        if state.compared.len() < CLUSTER_KEYS_MAX {
            let hash = state.hasher.hash_one(name.as_str());
            state.compared.insert(hash);
        }
    }

    /// Returns whether `name` was compared or deleted, and so needs no lookup in the old keystore.
    pub(super) fn is_compared(&self, name: KeyName<'_>) -> bool {
        let state = self.state.lock();
        let hash = |name: &str| state.hasher.hash_one(name);
        if state.compared.contains(&hash(name.as_str())) {
            return true;
        }

        // The first condition only avoids allocating the lowercase name.
        !state.deleted.is_empty()
            && state
                .deleted
                .contains(&hash(&name.as_str().to_ascii_lowercase()))
    }

    /// Records that the key `name` was deleted from the new keystore, so that it isn't copied again
    /// under any spelling.
    pub(super) fn record_deleted(&self, name: KeyName<'_>) {
        self.record_compared(name);

        let mut state = self.state.lock();
        if state.deleted.len() < CLUSTER_KEYS_MAX {
            let hash = state.hasher.hash_one(name.as_str().to_ascii_lowercase());
            state.deleted.insert(hash);
        }
    }

    /// Returns the names that were used but not compared yet.
    pub(super) fn pending_names(&self) -> Vec<String> {
        self.state.lock().waiting.iter().cloned().collect()
    }
}
