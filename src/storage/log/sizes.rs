//! Remembers the size of each entry of the log, so that the log can be bounded in bytes.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

/// The encoded sizes of the entries that have not been purged. Clones share the sizes.
#[derive(Clone, Default)]
pub struct LogSizes(Arc<Mutex<Offsets>>);

/// Byte offsets of the entries, as if all were concatenated in one file.
#[derive(Default)]
struct Offsets {
    /// Log index of the first entry.
    first: u64,
    /// The offset of each entry, followed by the end of the last one.
    starts: VecDeque<u64>,
}

impl LogSizes {
    /// Records the entry at `index`, which replaces that entry and all later ones.
    pub(crate) fn record_appended(&self, index: u64, bytes: usize) {
        let mut offsets = self.0.lock();
        match offsets.position_of(index) {
            Some(position) => offsets.starts.truncate(position + 1),
            None => {
                offsets.first = index;
                offsets.starts = [0].into();
            }
        }

        let end = offsets.starts.back().unwrap_or(&0) + bytes as u64;
        offsets.starts.push_back(end);
    }

    /// Drops the entries up to and including `last`.
    pub(crate) fn purge_up_to(&self, last: u64) {
        let mut offsets = self.0.lock();
        let next = last.saturating_add(1).max(offsets.first);
        let purged_count = offsets.position_of(next).unwrap_or(offsets.starts.len());
        offsets.starts.drain(..purged_count);
        offsets.first = next;
    }

    /// Returns the index after the entry that was last appended.
    pub fn end(&self) -> u64 {
        let offsets = self.0.lock();
        offsets.first + offsets.starts.len().saturating_sub(1) as u64
    }

    /// Returns the size of the entries in `start..end`, or `None` if the log lacks one of them.
    pub fn bytes_in(&self, start: u64, end: u64) -> Option<u64> {
        if start >= end {
            return Some(0);
        }
        let offsets = self.0.lock();
        Some(offsets.start_of(end)? - offsets.start_of(start)?)
    }

    /// Returns the lowest index `start` for which the entries in `start..end` have at most `bytes`
    /// in total.
    pub fn start_of_last(&self, bytes: u64, end: u64) -> u64 {
        let offsets = self.0.lock();
        offsets.start_of(end).map_or(end, |offset| {
            let earlier = offsets
                .starts
                .partition_point(|start| start + bytes < offset);
            offsets.first + earlier as u64
        })
    }
}

impl Offsets {
    fn position_of(&self, index: u64) -> Option<usize> {
        let position = usize::try_from(index.checked_sub(self.first)?).ok()?;
        (position < self.starts.len()).then_some(position)
    }

    fn start_of(&self, index: u64) -> Option<u64> {
        self.starts.get(self.position_of(index)?).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sizes_follow_appends_replacements_and_purges() {
        let sizes = LogSizes::default();
        for index in 5..15 {
            sizes.record_appended(index, 10);
        }
        assert_eq!(sizes.bytes_in(5, 15), Some(100));
        assert_eq!(sizes.bytes_in(4, 15), None);
        assert_eq!(sizes.start_of_last(35, 12), 9);
        assert_eq!(sizes.start_of_last(1000, 12), 5);

        sizes.record_appended(10, 1);
        assert_eq!(sizes.bytes_in(8, 11), Some(21));
        assert_eq!((sizes.bytes_in(8, 12), sizes.end()), (None, 11));

        sizes.purge_up_to(8);
        assert_eq!(sizes.bytes_in(8, 11), None);
        assert_eq!(sizes.bytes_in(9, 11), Some(11));

        // A Raft snapshot replaces the whole log.
        sizes.purge_up_to(99);
        assert_eq!(sizes.start_of_last(1000, 100), 100);
        sizes.record_appended(100, 7);
        assert_eq!(sizes.bytes_in(100, 101), Some(7));
    }
}
