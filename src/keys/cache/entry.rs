//! One cached key.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Instant;

use keswick_crypto::any_key::AnyKey;
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_keystore::versions::StoredKey;
use parking_lot::{Mutex, MutexGuard};

use super::handle::LoadError;

/// Memory of a secret key or an HMAC key, with its precomputed state.
const SECRET_BYTES: usize = 224;

/// Memory of a cached key's name, creator and first version, beyond the size of its type.
const KEY_HEAP_BYTES: usize = 384 + 2 * SECRET_BYTES;

/// Memory of each later version of an encryption key.
const VERSION_BYTES: usize = 64 + SECRET_BYTES;

/// Memory of each version of a signing key, for the largest type.
const SIGNING_VERSION_BYTES: usize = 8 << 10;

/// A decrypted key and its cache metadata.
pub struct CachedKey {
    key: AnyKey,
    /// Generation of the keystore from which the key was loaded. It changes when the keystore is
    /// replaced.
    generation: u64,
    /// Whether the key was used since the cache last looked for unused keys to evict.
    used: AtomicBool,
    /// Tracks which key uses were already recorded, so that each operation is recorded only once
    /// per key version and hour.
    marks: VersionLastUses,
    /// The latest confirmation, if any. Only requests that fail with this key take the lock.
    confirmation: Mutex<Option<Confirmation>>,
}

/// Shows that a copy of a key had all changes that were acknowledged before some time.
#[derive(Clone, Copy)]
pub(super) struct Confirmation {
    /// When the confirming load began.
    pub(super) began: Instant,
    /// Index of the last entry in the cluster's log at that load, if it is known.
    pub(super) log_index: Option<u64>,
}

/// One *usage mark* for each key version. A mark packs the hour of the last recorded use and the
/// operations of that hour into one atomic: `hours since 1970 << OPERATION_BITS | operation flags`.
struct VersionLastUses {
    /// Usage mark for version 1.
    first: AtomicU32,
    /// Usage marks for key versions 2 and later, in order.
    later: Box<[AtomicU32]>,
}

/// Number of low bits in a usage mark that hold the operation flags.
const OPERATION_BITS: u32 = 8;

impl VersionLastUses {
    fn new(key: &AnyKey) -> Self {
        let later = key.highest_version().saturating_sub(FIRST_VERSION);
        Self {
            first: AtomicU32::new(0),
            later: (0..later).map(|_| AtomicU32::new(0)).collect(),
        }
    }

    fn for_version(&self, number: u32) -> Option<&AtomicU32> {
        match number.checked_sub(FIRST_VERSION)? {
            0 => Some(&self.first),
            offset => self.later.get(usize::try_from(offset).ok()? - 1),
        }
    }
}

impl CachedKey {
    pub(super) fn new(key: AnyKey, generation: u64) -> Self {
        Self {
            marks: VersionLastUses::new(&key),
            key,
            generation,
            used: AtomicBool::new(true),
            confirmation: Mutex::default(),
        }
    }

    /// Decodes a key that is used once, and not put into the cache.
    pub(crate) fn uncached(stored: &StoredKey) -> Result<Arc<Self>, LoadError> {
        match stored.decode_any() {
            // Any generation will do, because only the cache compares generations.
            Ok(key) => Ok(Arc::new(Self::new(key, 0))),
            Err(error) => Err(LoadError::Corrupt(Arc::new(error))),
        }
    }

    /// Returns the decrypted key.
    pub fn key(&self) -> &AnyKey {
        &self.key
    }

    /// Returns an estimate of the memory that this entry takes in the cache.
    pub(super) fn memory_bytes(&self) -> usize {
        let later = self.marks.later.len();
        let versions = match self.key {
            AnyKey::Encryption(_) => later * VERSION_BYTES,
            AnyKey::Signing(_) => (later + 1) * SIGNING_VERSION_BYTES,
        };
        size_of::<Self>() + KEY_HEAP_BYTES + versions
    }

    /// Locks the latest confirmation of this copy.
    pub(super) fn confirmation(&self) -> MutexGuard<'_, Option<Confirmation>> {
        self.confirmation.lock()
    }

    pub(super) fn generation(&self) -> u64 {
        self.generation
    }

    /// Marks the key as used. Hot path: reads the flag first, because a write would invalidate the
    /// cache line for all other threads.
    pub(super) fn mark_used(&self) {
        if !self.used.load(Ordering::Relaxed) {
            self.used.store(true, Ordering::Relaxed);
        }
    }

    /// Records that the key version `number` was used for an operation in `hour`, which counts from
    /// 1970. `operation` is a single-bit flag. Returns whether this is the first such use in that
    /// hour, or `false` if the key has no such version.
    ///
    /// Hot path.
    pub fn record_use(&self, number: u32, hour: u32, operation: u8) -> bool {
        let Some(mark) = self.marks.for_version(number) else {
            return false;
        };

        let old_mark = mark.load(Ordering::Relaxed);
        let is_same_hour = (old_mark >> OPERATION_BITS) == hour;
        let new_mark = if is_same_hour {
            old_mark | u32::from(operation)
        } else {
            (hour << OPERATION_BITS) | u32::from(operation)
        };

        if new_mark != old_mark {
            // Two concurrent calls may both return true, which is harmless.
            mark.store(new_mark, Ordering::Relaxed);
        }
        new_mark != old_mark
    }

    /// Clears the used flag, and returns whether the key was used since the previous call.
    pub(super) fn take_used(&self) -> bool {
        self.used.swap(false, Ordering::Relaxed)
    }
}
