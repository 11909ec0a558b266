//! The concurrent map from names to cached keys.
//!
//! Hot path: readers take no lock and allocate nothing. Writes to one name must not overlap, so
//! callers of [`KeyMap::insert`] and [`KeyMap::remove`] hold a lock.
//!
//! The map is a `papaya` hash map, which frees a removed entry only when no reader can still see
//! it, and normally in batches. Writers call `guard.flush()`, so that removed keys are wiped from
//! memory as soon as possible.
//!
//! Each key has the [keystore generation](crate::gateway::KeystoreHandle::generation) that it came
//! from. Keys of an earlier generation count as missing.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use papaya::{Guard as _, HashMap};

use super::entry::CachedKey;

/// An eviction drops one in this many unused keys.
const UNUSED_PER_EVICTED: usize = 4;

/// Map from names to cached keys, with limits on their number and their memory.
pub(super) struct KeyMap {
    entries: HashMap<Box<str>, CountedKey>,
    capacity: usize,
    /// Estimated memory of all entries.
    bytes: Arc<AtomicUsize>,
    bytes_max: AtomicUsize,
    /// Whether `insert` has refused a key because the map was full, since the last call of
    /// `limit_memory`.
    has_refused_key: AtomicBool,
}

/// A key whose memory is part of `total_bytes` until this value is dropped.
struct CountedKey {
    key: Arc<CachedKey>,
    total_bytes: Arc<AtomicUsize>,
}

impl CountedKey {
    fn new(key: Arc<CachedKey>, total_bytes: &Arc<AtomicUsize>) -> Self {
        total_bytes.fetch_add(key.memory_bytes(), Ordering::Relaxed);
        Self {
            key,
            total_bytes: Arc::clone(total_bytes),
        }
    }
}

impl Deref for CountedKey {
    type Target = Arc<CachedKey>;

    fn deref(&self) -> &Arc<CachedKey> {
        &self.key
    }
}

impl Drop for CountedKey {
    fn drop(&mut self) {
        let bytes = self.key.memory_bytes();
        self.total_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl KeyMap {
    /// Creates an empty map for up to `capacity` keys.
    pub(super) fn new(capacity: usize) -> Self {
        Self {
            entries: HashMap::new(),
            capacity,
            bytes: Arc::default(),
            bytes_max: AtomicUsize::new(usize::MAX),
            has_refused_key: AtomicBool::new(false),
        }
    }

    /// Sets the memory that the keys may take. If they take more, or if [`Self::insert`] has
    /// refused a key, evicts some of the unused keys. Like [`Self::drop_unused`], that eviction
    /// marks all remaining keys as unused.
    pub(super) fn limit_memory(&self, bytes_max: usize) {
        self.bytes_max.store(bytes_max, Ordering::Relaxed);
        let has_refused_key = self.has_refused_key.swap(false, Ordering::Relaxed);
        if !has_refused_key && self.bytes.load(Ordering::Relaxed) <= bytes_max {
            return;
        }

        // Evict the first of every `UNUSED_PER_EVICTED` unused keys, which spreads the evictions
        // over the whole table. The table is ordered by hash, so evicting one contiguous part would
        // leave only keys with similar hashes. Those keys would collide in any new table too, and
        // papaya would keep allocating new tables.
        let mut unused_seen: usize = 0;
        let is_kept = |_: &_, entry: &CountedKey| {
            if entry.take_used() {
                return true;
            }
            unused_seen += 1;
            unused_seen % UNUSED_PER_EVICTED != 1
        };

        let guard = self.entries.guard();
        self.entries.retain(is_kept, &guard);
        guard.flush();
    }

    /// Calls `f` with the key named `name` and marks the key as used. Returns `None` if the key is
    /// missing or came from a replaced keystore.
    ///
    /// Hot path.
    pub(super) fn with<R>(
        &self,
        name: &str,
        generation: u64,
        f: impl FnOnce(&Arc<CachedKey>) -> R,
    ) -> Option<R> {
        let entries = self.entries.pin();
        let entry = entries.get(name)?;
        if entry.generation() != generation {
            return None;
        }

        entry.mark_used();
        Some(f(entry))
    }

    /// Returns whether the key `name` of the keystore `generation` is cached. This doesn't count as
    /// a use of the key.
    pub(super) fn contains(&self, name: &str, generation: u64) -> bool {
        let entries = self.entries.pin();
        entries
            .get(name)
            .is_some_and(|entry| entry.generation() == generation)
    }

    /// Inserts or replaces a key. If the map is full, a new key is not inserted, and the next call
    /// of [`Self::limit_memory`] evicts keys to make space.
    pub(super) fn insert(&self, name: &str, entry: Arc<CachedKey>) {
        let guard = self.entries.guard();
        let is_new = !self.entries.contains_key(name, &guard);
        let bytes = self.bytes.load(Ordering::Relaxed) + entry.memory_bytes();
        let is_full =
            self.entries.len() >= self.capacity || bytes > self.bytes_max.load(Ordering::Relaxed);
        if is_new && is_full {
            self.has_refused_key.store(true, Ordering::Relaxed);
            return;
        }

        let entry = CountedKey::new(entry, &self.bytes);
        self.entries.insert(name.into(), entry, &guard);
        guard.flush();
    }

    /// Drops the key `name`.
    pub(super) fn remove(&self, name: &str) {
        let guard = self.entries.guard();
        // Flush only if there is something to wipe, because a flush interrupts all running threads.
        if self.entries.remove(name, &guard).is_some() {
            guard.flush();
        }
    }

    /// Drops all keys whose names equal `name` when case is ignored. Scans the whole map.
    pub(super) fn remove_ignoring_case(&self, name: &str) {
        let guard = self.entries.guard();
        self.entries.retain(
            |cached_name, _| !cached_name.eq_ignore_ascii_case(name),
            &guard,
        );
        guard.flush();
    }

    /// Returns whether the map has a key named `name`, ignoring case. Only keys from the given
    /// keystore generation count. Scans the whole map.
    pub(super) fn contains_ignoring_case(&self, name: &str, generation: u64) -> bool {
        let entries = self.entries.pin();
        entries.iter().any(|(cached_name, entry)| {
            entry.generation() == generation && cached_name.eq_ignore_ascii_case(name)
        })
    }

    /// Drops every key.
    pub(super) fn clear(&self) {
        let guard = self.entries.guard();
        self.entries.clear(&guard);
        guard.flush();
    }

    /// Drops the keys that are not marked as used, and marks the remaining keys as unused.
    pub(super) fn drop_unused(&self) {
        let guard = self.entries.guard();
        self.entries.retain(|_, entry| entry.take_used(), &guard);
        guard.flush();
    }

    /// Drops all keys that were loaded from a replaced keystore. `generation` identifies the
    /// current keystore.
    pub(super) fn drop_stale(&self, generation: u64) {
        let guard = self.entries.guard();
        self.entries
            .retain(|_, entry| entry.generation() == generation, &guard);
        guard.flush();
    }

    /// Returns the number of keys.
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }
}

#[cfg(test)]
mod tests {
    use keswick_base::clock::Timestamp;
    use keswick_crypto::cipher::Cipher;
    use keswick_crypto::key_version::KeyVersion;

    use super::*;

    fn entry(generation: u64) -> Arc<CachedKey> {
        let key = KeyVersion::generate(Cipher::Aes256, Timestamp::ZERO, "");
        Arc::new(CachedKey::new(
            keswick_crypto::any_key::AnyKey::Encryption(key.expect("random bytes").into()),
            generation,
        ))
    }

    /// Returns whether `map` has the key `name`, and marks that key as used.
    fn has(map: &KeyMap, name: &str) -> bool {
        map.with(name, 0, |_| ()).is_some()
    }

    #[test]
    fn a_key_of_another_store_is_a_miss() {
        let map = KeyMap::new(10);
        map.insert("old", entry(0));
        map.insert("new", entry(1));
        assert!(map.with("old", 1, |_| ()).is_none());
        assert!(map.with("new", 1, |_| ()).is_some());
        map.drop_stale(1);
        assert_eq!(map.len(), 1);
    }

    #[test]
    fn a_name_can_be_found_and_dropped_in_every_spelling() {
        let map = KeyMap::new(10);
        for name in ["my-key", "MY-KEY", "my-key2"] {
            map.insert(name, entry(0));
        }
        assert!(
            map.contains_ignoring_case("My-Key", 0) && !map.contains_ignoring_case("My-Key", 1)
        );
        map.remove_ignoring_case("My-Key");
        assert!(!map.contains_ignoring_case("my-key", 0));
        assert!(has(&map, "my-key2") && map.len() == 1);
    }

    #[test]
    fn an_idle_key_outlives_one_sweep_and_not_two() {
        let map = KeyMap::new(10);
        map.insert("idle", entry(0));
        map.insert("busy", entry(0));
        map.drop_unused();
        assert_eq!(map.len(), 2);
        assert!(has(&map, "busy"));
        map.drop_unused();
        assert!(has(&map, "busy"));
        assert!(!has(&map, "idle"));
    }

    #[test]
    fn a_dropped_key_is_wiped_at_once() {
        let map = KeyMap::new(10);
        let drops: [fn(&KeyMap); 4] = [
            |map| map.remove("key"),
            |map| map.clear(),
            |map| map.drop_stale(1),
            |map| map.insert("key", entry(0)),
        ];
        for drop_key in drops {
            map.insert("key", entry(0));
            let key = map.with("key", 0, Arc::downgrade).expect("a key");
            assert!(key.upgrade().is_some());
            drop_key(&map);
            assert!(key.upgrade().is_none());
        }
    }

    #[test]
    fn a_scan_of_many_keys_stays_within_the_memory_and_spares_the_busy_key() {
        let map = KeyMap::new(usize::MAX);
        let bytes_of = |keys: usize| keys * entry(0).memory_bytes();
        let key = entry(0);
        map.insert("busy", entry(0));

        for number in 0..200_000 {
            if number % 1000 == 0 {
                assert!(has(&map, "busy"));
                map.limit_memory(bytes_of(5000));
            }
            map.insert(&number.to_string(), Arc::clone(&key));
        }
        // An eviction drops only a quarter of the keys, so the map stays well filled.
        assert!((3000..=5000).contains(&map.len()));
        let first_after_last_eviction = "199000";
        assert!(has(&map, first_after_last_eviction));

        // At a quarter each time, shrinking from 5000 keys to 10 takes more than 20 evictions.
        for _ in 0..30 {
            assert!(has(&map, "busy"));
            map.limit_memory(bytes_of(10));
        }
        assert!(has(&map, "busy") && map.len() <= 10);
    }

    #[test]
    fn a_full_map_evicts_unused_keys() {
        let map = KeyMap::new(4);
        for name in ["a", "b", "c", "d"] {
            map.insert(name, entry(0));
        }

        // New keys count as used, so the first round only clears those flags. In the second round,
        // `has` marks "a" and "b" again, so another key is evicted.
        for _ in 0..2 {
            map.insert("e", entry(0));
            assert!(!has(&map, "e") && has(&map, "a") && has(&map, "b"));
            map.limit_memory(usize::MAX);
        }

        map.insert("e", entry(0));
        assert!(has(&map, "e") && has(&map, "a") && has(&map, "b"));
        map.insert("a", entry(0));
        assert_eq!(map.len(), 4, "a replacement needs no space");
    }
}
