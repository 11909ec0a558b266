//! Reads entries of the Raft log, from the cache of the newest entries or from the database.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use keswick_base::limits::APPEND_BYTES_MAX;
use openraft::{OptionalSend, RaftLogReader};

use crate::disk::Disk;
use crate::error::DbError;
use crate::log::history::LogHistory;
use crate::log::table::{parse_entry, parse_index};
use crate::stores::recent_entries::RecentEntries;
use crate::type_config::{Entry, TypeConfig};
use crate::types::Vote;

/// Reads the Raft log concurrently with its writer.
#[derive(Clone)]
pub struct LogReader {
    pub(super) disk: Disk,
    /// First log index that has not been purged. The writer updates it.
    pub(super) first_index: Arc<AtomicU64>,
    pub(super) recent: RecentEntries,
    pub(super) history: LogHistory,
}

impl LogReader {
    /// Reads the entries in `start..end`. Stops after the entry that exceeds `bytes_max`.
    async fn entries(&self, start: u64, end: u64, bytes_max: usize) -> Result<Vec<Entry>, DbError> {
        let start = start.max(self.first_index.load(Ordering::Acquire));
        if start >= end {
            return Ok(Vec::new());
        }
        if let Some(recent) = self.recent.read(start, end, bytes_max) {
            return Ok(recent);
        }

        self.disk
            .read("read the log", move |tables| {
                let mut entries = Vec::new();
                let mut bytes = 0;
                for stored in tables.log.scan(&start.to_be_bytes())? {
                    let (key, value) = stored?;
                    if bytes > bytes_max || parse_index(&key)? >= end {
                        break;
                    }

                    bytes += value.len();
                    entries.push(parse_entry(&key, &value)?);
                }
                Ok(entries)
            })
            .await
    }
}

impl RaftLogReader<TypeConfig> for LogReader {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let (start, end) = bounds(&range);
        self.entries(start, end, usize::MAX)
            .await
            .map_err(io::Error::other)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.history.vote())
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.entries(start, end, APPEND_BYTES_MAX)
            .await
            .map_err(io::Error::other)
    }
}

/// Converts `range` to an inclusive start and an exclusive end.
fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(end) => end.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}
