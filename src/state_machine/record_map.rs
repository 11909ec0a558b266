//! A map of records by name that keeps track of the memory that it takes.

use std::ops::Deref;
use std::sync::atomic::{AtomicU64, Ordering};

use rpds::RedBlackTreeMapSync;

use crate::stored_size::StoredSize;

/// Size of a node of the tree, and of the reference count of its entry.
const NODE_BYTES: usize = 56;

/// Size of the fixed fields of a usual record when it is encoded.
const ENCODED_FIELDS_BYTES: usize = 16;

/// A value that can estimate its own allocations.
pub(crate) trait HeapSize {
    /// Returns the size of the allocations that the value owns. The default is for values that own
    /// none, and for records of which a cluster has only a few.
    fn heap_bytes(&self) -> usize {
        0
    }
}

/// Returns the memory that the allocator uses for `bytes`. Its size classes are multiples of 16,
/// and waste a sixteenth on average.
pub(crate) const fn allocated(bytes: usize) -> usize {
    (bytes + bytes / 16).next_multiple_of(16)
}

/// Returns the memory for a map entry whose name has `name_bytes`, without the allocations of its
/// value.
pub(crate) const fn entry_bytes<T>(name_bytes: usize) -> usize {
    NODE_BYTES + allocated(size_of::<(String, T)>()) + allocated(name_bytes)
}

impl HeapSize for String {
    fn heap_bytes(&self) -> usize {
        allocated(self.len())
    }
}

impl<T: HeapSize> HeapSize for Vec<T> {
    fn heap_bytes(&self) -> usize {
        let item_bytes: usize = self.iter().map(T::heap_bytes).sum();
        allocated(size_of_val(self.as_slice())) + item_bytes
    }
}

/// Records by name. Clones share the records that neither of them changes.
#[derive(Clone)]
pub(crate) struct Map<T> {
    records: RedBlackTreeMapSync<String, T>,
    memory_bytes: usize,
    /// Total memory of all records that were replaced or removed.
    pub(crate) released_bytes: usize,
    /// Identifies the last change. Maps of this process with the same revision are equal.
    pub(crate) revision: u64,
}

impl<T: PartialEq> PartialEq for Map<T> {
    fn eq(&self, other: &Self) -> bool {
        self.records == other.records
    }
}

impl<T: Eq> Eq for Map<T> {}

fn next_revision() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

impl<T> Default for Map<T> {
    fn default() -> Self {
        Self {
            records: RedBlackTreeMapSync::default(),
            memory_bytes: 0,
            released_bytes: 0,
            revision: 0,
        }
    }
}

impl<T> Deref for Map<T> {
    type Target = RedBlackTreeMapSync<String, T>;

    fn deref(&self) -> &Self::Target {
        &self.records
    }
}

impl<T: HeapSize> Map<T> {
    /// Adds or replaces the record `name`.
    pub(crate) fn insert_mut(&mut self, name: String, record: T) {
        self.release(&name);
        self.memory_bytes += entry_bytes::<T>(name.len()) + record.heap_bytes();
        self.revision = next_revision();
        self.records.insert_mut(name, record);
    }

    /// Removes the record `name`, and returns whether it existed.
    pub(crate) fn remove_mut(&mut self, name: &str) -> bool {
        self.release(name);
        self.revision = next_revision();
        self.records.remove_mut(name)
    }

    /// Returns the estimated memory of all records.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Estimates the encoded size of all records from the memory of their names and values.
    pub(crate) fn stored_size(&self) -> StoredSize {
        let records = self.records.size();
        let content_bytes = self.memory_bytes - records * entry_bytes::<T>(0);
        StoredSize {
            records: records as u64,
            bytes: (content_bytes + records * ENCODED_FIELDS_BYTES) as u64,
        }
    }

    /// Accounts for the record `name`, if it exists, before it is replaced or removed.
    fn release(&mut self, name: &str) {
        if let Some(record) = self.records.get(name) {
            let bytes = entry_bytes::<T>(name.len()) + record.heap_bytes();
            self.memory_bytes -= bytes;
            self.released_bytes = self.released_bytes.wrapping_add(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_memory_depends_only_on_the_current_records() {
        let mut map = Map::default();
        map.insert_mut("a".to_owned(), "short".to_owned());
        let before = map.clone();

        map.insert_mut("a".to_owned(), "long".repeat(1000));
        map.insert_mut("b".to_owned(), String::new());
        assert!(map.memory_bytes() > before.memory_bytes() + 4000);

        map.insert_mut("a".to_owned(), "short".to_owned());
        assert!(map.remove_mut("b") && !map.remove_mut("b"));
        assert_eq!(map.memory_bytes(), before.memory_bytes());
    }
}
