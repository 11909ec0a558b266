//! Tracks the [suspects](Suspects), for which the old and the new keystore may differ.
//!
//! A name becomes a suspect when a change of its key begins, and the change holds a
//! [`ChangeGuard`]. If the change finishes, the name is removed again. If the migration stops
//! waiting for a keystore call, such as after a timeout, the call is an *abandoned call*, which may
//! still take effect. The name then stays until the background task has compared the key in both
//! keystores.

use std::collections::HashMap;
use std::time::Duration;

use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use parking_lot::{Mutex, MutexGuard};
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;
use tokio::time::Instant;

use crate::limits::LIVE_UNCONFIRMED_KEYS_MAX;

/// How long to wait after an abandoned keystore call before its key is compared again.
const RECHECK_DELAY: Duration = Duration::from_secs(8);

/// Hash of a key's value, to recognize the value without keeping the secret.
#[derive(Clone, Copy)]
pub(super) struct Fingerprint([u8; 32]);

impl Fingerprint {
    pub(super) fn of(value: &SecretBytes) -> Self {
        Self(Sha256::digest(value.expose()).into())
    }

    pub(super) fn is_of(self, value: &SecretBytes) -> bool {
        let other = Self::of(value);
        self.0.ct_eq(&other.0).into()
    }
}

/// State of a key name whose change is in progress, or for which an abandoned call may still take
/// effect.
#[derive(Clone, Copy)]
struct Suspect {
    /// Hash of the value that this process may have written to the new keystore.
    value: Fingerprint,
    /// When a change of this key last began or was abandoned. [`RECHECK_DELAY`] counts from here.
    since: Instant,
    /// Whether a call was abandoned. Otherwise, the first change of the key is still in progress.
    is_abandoned: bool,
}

impl Suspect {
    fn is_due_for_recheck(&self) -> bool {
        self.since.elapsed() >= RECHECK_DELAY
    }
}

/// The *suspects*: all key names whose change is in progress, or for which an abandoned call may
/// still take effect.
#[derive(Default)]
pub(super) struct Suspects(Mutex<HashMap<String, Suspect>>);

/// Guard for a key change in progress. If it is dropped without a call to `end`, the key is
/// compared again later.
pub(super) struct ChangeGuard<'a> {
    suspects: &'a Suspects,
    name: String,
    /// Whether the name was already a suspect, because of an earlier, abandoned call.
    was_suspect: bool,
    is_tracked: bool,
    has_ended: bool,
}

impl ChangeGuard<'_> {
    /// Returns whether the name was recorded as a suspect. It was not if there are too many.
    pub(super) fn is_tracked(&self) -> bool {
        self.is_tracked
    }

    /// Marks the change as finished, with a known outcome in both keystores.
    pub(super) fn end(mut self) {
        self.has_ended = true;
    }
}

impl Drop for ChangeGuard<'_> {
    fn drop(&mut self) {
        let mut map = self.suspects.map();
        if self.has_ended {
            // Keep a name that was a suspect before this change. The call that was abandoned
            // earlier may still take effect, although this change has finished.
            if !self.was_suspect {
                map.remove(&self.name);
            }
            return;
        }

        // The change was abandoned. Its name is missing from the map if the limit of names was
        // reached.
        if let Some(suspect) = map.get_mut(&self.name) {
            suspect.since = Instant::now();
            suspect.is_abandoned = true;
        }
        drop(map);

        tracing::warn!(
            key = %self.name,
            "the change of a key has an unknown outcome; the cut-over waits until the key has been \
             compared again"
        );
    }
}

impl Suspects {
    /// Starts tracking a key change that may leave `value` in the new keystore. The caller must
    /// check [`ChangeGuard::is_tracked`].
    pub(super) fn begin_change(&self, name: KeyName<'_>, value: Fingerprint) -> ChangeGuard<'_> {
        let mut map = self.map();
        // Changes of one name don't overlap, so an existing entry is from an abandoned call.
        let was_suspect = map.contains_key(name.as_str());
        let suspect = Suspect {
            value,
            since: Instant::now(),
            is_abandoned: was_suspect,
        };

        let is_tracked = was_suspect || map.len() < LIVE_UNCONFIRMED_KEYS_MAX;
        if is_tracked {
            map.insert(name.as_str().to_owned(), suspect);
        }

        ChangeGuard {
            suspects: self,
            name: name.as_str().to_owned(),
            was_suspect,
            is_tracked,
            has_ended: false,
        }
    }

    /// Returns whether this process may have written the value `found` to the new keystore under
    /// `name`.
    pub(super) fn may_have_written(&self, name: KeyName<'_>, found: &SecretBytes) -> bool {
        let suspect = self.map().get(name.as_str()).copied();
        suspect.is_some_and(|suspect| suspect.value.is_of(found))
    }

    /// Returns the suspects to compare again: those whose last call began or was abandoned at least
    /// [`RECHECK_DELAY`] ago. This includes slow changes that are still in progress, whose
    /// comparison waits for the lock on the name.
    pub(super) fn due_for_recheck(&self) -> Vec<String> {
        self.map()
            .iter()
            .filter(|(_, suspect)| suspect.is_due_for_recheck())
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// Stops tracking `name` after a comparison, unless a new call for it has started in the
    /// meantime.
    pub(super) fn clear(&self, name: &str) {
        let mut map = self.map();
        if map.get(name).is_some_and(Suspect::is_due_for_recheck) {
            map.remove(name);
        }
    }

    /// Returns whether an abandoned call may still take effect. A change in progress doesn't count.
    pub(super) fn has_abandoned_calls(&self) -> bool {
        self.map().values().any(|suspect| suspect.is_abandoned)
    }

    fn map(&self) -> MutexGuard<'_, HashMap<String, Suspect>> {
        self.0.lock()
    }
}
