//! Implements the engine traits with sled.
//!
//! sled's own sync call doesn't make a write durable. The module `engine_sync` therefore intercepts
//! that call, performs a real sync, and remembers its errors.

use std::fs::File;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use keswick_base::memory;

use super::DATA_FILE;
use super::engine_sync::{self, DataFile};
use crate::db::engine::{Database, Engine, EngineOpenFailure, Tree, TreeChange, TreeRange};
use crate::error::{DbError, to_io_error};

/// Size of sled's page cache. It is small because the whole state is in memory anyway, and
/// replication reads the newest entries.
const DB_CACHE_BYTES: u64 = 4 << 20;

/// Replaces [`DB_CACHE_BYTES`] under a small memory limit. A page of small records takes several
/// times its size.
const DB_CACHE_BYTES_IF_MEMORY_IS_SCARCE: u64 = 256 << 10;

/// Number of read or written bytes for which a dummy lookup is made, so that sled evicts pages.
///
/// sled's cache has 256 parts, and evicts pages from a part only after 64 accesses to it. A scan or
/// a series of writes accesses each page only a few times, so sled would keep thousands of pages of
/// up to 68 KiB in memory. The dummy lookups count as accesses, and limit that to about 32 MiB.
pub(super) const BYTES_PER_ACCESS: usize = 2 << 10;

/// Replaces [`BYTES_PER_ACCESS`] under a small memory limit, for a cache of about 4 MiB.
const BYTES_PER_ACCESS_IF_MEMORY_IS_SCARCE: usize = 256;

/// Memory that is counted for the page that any change loads, in addition to the changed value.
const PAGE_BYTES_MIN: usize = 1 << 10;

/// Number of removed bytes after which the removal of a tree waits for the disk. sled would
/// otherwise queue its writes in memory without a limit.
const REMOVED_BYTES_PER_SYNC: usize = 2 << 20;

/// Interval at which sled's background thread flushes and reclaims space. No acknowledgement relies
/// on these flushes.
const DB_FLUSH_INTERVAL: Duration = Duration::from_millis(500);

/// Part of sled's error message for files that another version of sled wrote.
const OTHER_SLED_VERSION_MESSAGE: &str = "created using pagecache version";

/// The database engine of a server.
pub(crate) struct SledEngine;

struct SledDatabase {
    db: sled::Db,
    /// Handle through which `engine_sync` syncs the data file. It remembers a failed sync.
    file: Arc<DataFile>,
    bytes_per_access: usize,
}

#[derive(Clone)]
pub(super) struct SledTree {
    pub(super) tree: sled::Tree,
    /// See [`BYTES_PER_ACCESS`].
    pub(super) bytes_per_access: usize,
}

impl Engine for SledEngine {
    fn open(&self, path: &Path) -> Result<Box<dyn Database>, EngineOpenFailure> {
        let interval_ms = u64::try_from(DB_FLUSH_INTERVAL.as_millis()).unwrap_or(u64::MAX);
        let (cache_bytes, bytes_per_access) = if memory::is_scarce() {
            (
                DB_CACHE_BYTES_IF_MEMORY_IS_SCARCE,
                BYTES_PER_ACCESS_IF_MEMORY_IS_SCARCE,
            )
        } else {
            (DB_CACHE_BYTES, BYTES_PER_ACCESS)
        };
        let config = sled::Config::new()
            .path(path)
            .cache_capacity(cache_bytes)
            // Keep the background thread enabled: nothing else reclaims space in the data file.
            .flush_every_ms(Some(interval_ms));

        // sled panics on some kinds of corruption. It reports others as I/O errors about truncated
        // or invalid data, which therefore count as damage too.
        let db = catch_unwind(AssertUnwindSafe(|| config.open()))
            .map_err(|_| EngineOpenFailure::Damage("the database panicked".to_owned()))?
            .map_err(|error| match &error {
                sled::Error::Io(source) => match source.kind() {
                    io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidData => {
                        EngineOpenFailure::Damage(error.to_string())
                    }
                    _ => EngineOpenFailure::Io(to_io_error(error)),
                },
                sled::Error::Unsupported(reason) if reason.contains(OTHER_SLED_VERSION_MESSAGE) => {
                    EngineOpenFailure::OtherEngine(reason.clone())
                }
                _ => EngineOpenFailure::Damage(error.to_string()),
            })?;

        let file = File::open(path.join(DATA_FILE))
            .and_then(DataFile::register)
            .map_err(EngineOpenFailure::Io)?;
        Ok(Box::new(SledDatabase {
            db,
            file,
            bytes_per_access,
        }))
    }

    fn syncs_before_overwriting(&self) -> bool {
        // The interception is known to work once one of sled's sync calls has reached it.
        engine_sync::is_called()
    }
}

impl Database for SledDatabase {
    fn open_tree(&self, name: &str) -> Result<Arc<dyn Tree>, DbError> {
        Ok(Arc::new(SledTree {
            tree: self.db.open_tree(name)?,
            bytes_per_access: self.bytes_per_access,
        }))
    }

    fn drop_tree(&self, name: &str) -> Result<(), DbError> {
        // Empty the tree first, because sled keeps all of its pages in memory while it drops them.
        if self.tree_names().iter().any(|existing| existing == name) {
            let tree = self.open_tree(name)?;
            let mut unsynced_bytes = 0;
            for pair in tree.range(&[]) {
                let (key, value) = pair?;
                unsynced_bytes += key.len() + value.len();
                tree.apply((key, None))?;
                if unsynced_bytes >= REMOVED_BYTES_PER_SYNC {
                    unsynced_bytes = 0;
                    self.sync()?;
                }
            }
        }

        self.db.drop_tree(name)?;
        Ok(())
    }

    fn tree_names(&self) -> Vec<String> {
        self.db
            .tree_names()
            .into_iter()
            .map(|name| String::from_utf8_lossy(&name).into_owned())
            .collect()
    }

    fn sync(&self) -> Result<(), DbError> {
        // `flush` returns once each write has been synced by `engine_sync`. sled ignores some sync
        // errors, so also check for those that `engine_sync` has remembered.
        self.db.flush()?;
        self.file.check().map_err(DbError::io("sync the database"))
    }
}

impl SledTree {
    /// Makes the dummy lookups of `key` for `bytes`, and returns the bytes that remain uncounted.
    fn count_accesses(&self, key: &[u8], bytes: usize) -> Result<usize, DbError> {
        for _ in 0..bytes / self.bytes_per_access {
            self.tree.contains_key(key)?;
        }
        Ok(bytes % self.bytes_per_access)
    }
}

impl Tree for SledTree {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, DbError> {
        Ok(self.tree.get(key)?.map(|value| value.to_vec()))
    }

    fn range(&self, start: &[u8]) -> TreeRange {
        let tree = self.clone();
        let mut bytes = 0;
        Box::new(self.tree.range(start..).map(move |pair| {
            let (key, value) = pair?;
            bytes = tree.count_accesses(&key, bytes + key.len() + value.len())?;
            Ok((key.to_vec(), value.to_vec()))
        }))
    }

    fn last_key(&self) -> Result<Option<Vec<u8>>, DbError> {
        Ok(self.tree.last()?.map(|(key, _)| key.to_vec()))
    }

    fn apply(&self, (key, value): TreeChange) -> Result<(), DbError> {
        let new_bytes = value.as_ref().map_or(0, Vec::len);
        let old = match value {
            Some(value) => self.tree.insert(&key, value)?,
            None => self.tree.remove(&key)?,
        };

        let old_bytes = old.map_or(0, |old| old.len());
        self.count_accesses(&key, PAGE_BYTES_MIN + new_bytes.max(old_bytes))
            .map(drop)
    }

    fn apply_all(&self, changes: Vec<TreeChange>) -> Result<(), DbError> {
        let mut batch = sled::Batch::default();
        let mut large_changes = Vec::new();
        for (key, value) in changes {
            let bytes = PAGE_BYTES_MIN + value.as_ref().map_or(0, Vec::len);
            if bytes >= self.bytes_per_access {
                large_changes.push((key.clone(), bytes));
            }
            match value {
                Some(value) => batch.insert(key, value),
                None => batch.remove(key),
            }
        }

        self.tree.apply_batch(batch)?;
        large_changes
            .into_iter()
            .try_for_each(|(key, bytes)| self.count_accesses(&key, bytes).map(drop))
    }
}
