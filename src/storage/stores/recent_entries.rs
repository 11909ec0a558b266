//! In-memory cache of the newest log entries.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use crate::type_config::Entry;

/// Approximate cache size. A small cache is enough, because entries are replicated and applied soon
/// after they are written.
const LOG_RECENT_BYTES: usize = 1 << 20;

/// Cache of the newest Raft log entries, without holes. Clones share the cache.
#[derive(Clone, Default)]
pub(crate) struct RecentEntries(Arc<Mutex<EntryCache>>);

#[derive(Default)]
struct EntryCache {
    entries: VecDeque<CachedEntry>,
    bytes: usize,
}

#[derive(Clone)]
struct CachedEntry {
    entry: Arc<Entry>,
    /// Encoded size of the entry.
    bytes: usize,
}

impl RecentEntries {
    /// Adds entries that were just written to the log, each with its encoded size.
    pub(crate) fn record_appended(&self, entries: impl IntoIterator<Item = (Entry, usize)>) {
        let mut recent = self.lock_cache();
        for (entry, bytes) in entries {
            let last = recent.entries.back();
            if last.is_some_and(|last| last.index() + 1 != entry.log_id.index) {
                *recent = EntryCache::default();
            }

            recent.bytes += bytes;
            recent.entries.push_back(CachedEntry {
                entry: Arc::new(entry),
                bytes,
            });
        }

        while recent.bytes > LOG_RECENT_BYTES
            && let Some(oldest) = recent.entries.pop_front()
        {
            recent.bytes -= oldest.bytes;
        }
    }

    /// Drops the cached entries from `index` onwards. Call this before truncating the log.
    pub(crate) fn truncate_from(&self, index: u64) {
        let mut recent = self.lock_cache();
        while recent
            .entries
            .back()
            .is_some_and(|last| last.index() >= index)
            && let Some(last) = recent.entries.pop_back()
        {
            recent.bytes -= last.bytes;
        }
    }

    /// Returns the entries in `start..end`, stopping after the entry that exceeds `bytes_max`.
    /// Returns `None` if `start` is not cached.
    pub(crate) fn read(&self, start: u64, end: u64, bytes_max: usize) -> Option<Vec<Entry>> {
        let recent = self.lock_cache();
        let first = recent.entries.front()?.index();
        let position = usize::try_from(start.checked_sub(first)?).ok()?;
        if position >= recent.entries.len() {
            return None;
        }

        let mut bytes = 0;
        let mut entries = Vec::new();
        for cached in recent.entries.range(position..) {
            if bytes > bytes_max || cached.index() >= end {
                break;
            }
            bytes += cached.bytes;
            entries.push(Arc::clone(&cached.entry));
        }

        // Release the lock before copying the entries.
        drop(recent);
        Some(entries.iter().map(|entry| Entry::clone(entry)).collect())
    }

    fn lock_cache(&self) -> MutexGuard<'_, EntryCache> {
        self.0.lock()
    }
}

impl CachedEntry {
    fn index(&self) -> u64 {
        self.entry.log_id.index
    }
}

#[cfg(test)]
mod tests {
    use crate::types::new_log_id;
    use openraft::EntryPayload;

    use super::*;

    fn entry(index: u64) -> Entry {
        Entry {
            log_id: new_log_id(1, 1, index),
            payload: EntryPayload::Blank,
        }
    }

    fn read(recent: &RecentEntries, start: u64, end: u64, bytes_max: usize) -> Option<Vec<u64>> {
        let entries = recent.read(start, end, bytes_max)?;
        Some(entries.iter().map(|entry| entry.log_id.index).collect())
    }

    #[test]
    fn the_newest_entries_are_read_as_from_the_log() {
        let recent = RecentEntries::default();
        assert_eq!(read(&recent, 0, 9, usize::MAX), None);
        recent.record_appended((5..10).map(|index| (entry(index), 10)));
        assert_eq!(read(&recent, 4, 9, usize::MAX), None);
        assert_eq!(read(&recent, 5, 7, usize::MAX), Some(vec![5, 6]));
        assert_eq!(read(&recent, 8, 20, usize::MAX), Some(vec![8, 9]));
        // The entry that exceeds the limit is included, so the result is never empty.
        assert_eq!(read(&recent, 5, 20, 0), Some(vec![5]));
        assert_eq!(read(&recent, 5, 20, 15), Some(vec![5, 6]));
        assert_eq!(read(&recent, 10, 20, usize::MAX), None);
        recent.truncate_from(7);
        assert_eq!(read(&recent, 5, 20, usize::MAX), Some(vec![5, 6]));
        recent.record_appended([(entry(7), 10)]);
        assert_eq!(read(&recent, 6, 20, usize::MAX), Some(vec![6, 7]));
    }

    #[test]
    fn older_entries_are_dropped_after_a_gap_or_beyond_the_size_limit() {
        let recent = RecentEntries::default();
        recent.record_appended([(entry(1), 10), (entry(2), 10)]);
        recent.record_appended([(entry(9), 10)]);
        assert_eq!(read(&recent, 2, 20, usize::MAX), None);
        assert_eq!(read(&recent, 9, 20, usize::MAX), Some(vec![9]));
        recent.record_appended([(entry(10), LOG_RECENT_BYTES - 5)]);
        assert_eq!(read(&recent, 9, 20, usize::MAX), None);
        assert_eq!(read(&recent, 10, 20, usize::MAX), Some(vec![10]));
    }
}
