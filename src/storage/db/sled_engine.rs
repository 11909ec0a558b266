//! Implements the engine traits with sled. A *tree* is sled's term for an ordered map in the
//! database.
//!
//! sled's own sync call doesn't make a write durable. The module `engine_sync` therefore intercepts
//! that call, performs a real sync, and remembers its errors.

use std::fs::File;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::DATA_FILE;
use super::engine_sync::{self, DataFile};
use crate::db::engine::{Database, Engine, EngineOpenFailure, Tree, TreeChange, TreeRange};
use crate::error::{DbError, to_io_error};

/// Size of sled's page cache. It is small because the whole state is in memory anyway, and
/// replication reads the newest entries.
const DB_CACHE_BYTES: u64 = 4 << 20;

/// Number of scanned bytes after which a scan makes a dummy lookup, so that sled evicts pages.
///
/// sled's cache has 256 parts, and evicts pages from a part only after 64 accesses to it. A scan
/// accesses each page only once, so sled would keep 16,000 pages of up to 68 KiB in memory. The
/// dummy lookups count as accesses, and limit that to about 32 MiB.
const SCAN_BYTES_PER_ACCESS: usize = 2 << 10;

/// Number of removals after which the removal of a tree waits for the disk. sled would otherwise
/// queue its writes in memory without a limit.
const REMOVALS_PER_SYNC: usize = 16 << 10;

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
}

impl Engine for SledEngine {
    fn open(&self, path: &Path) -> Result<Box<dyn Database>, EngineOpenFailure> {
        let interval_ms = u64::try_from(DB_FLUSH_INTERVAL.as_millis()).unwrap_or(u64::MAX);
        let config = sled::Config::new()
            .path(path)
            .cache_capacity(DB_CACHE_BYTES)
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
        Ok(Box::new(SledDatabase { db, file }))
    }

    fn syncs_before_overwriting(&self) -> bool {
        // The interception is known to work once one of sled's sync calls has reached it.
        engine_sync::is_called()
    }
}

impl Database for SledDatabase {
    fn open_tree(&self, name: &str) -> Result<Arc<dyn Tree>, DbError> {
        Ok(Arc::new(self.db.open_tree(name)?))
    }

    fn drop_tree(&self, name: &str) -> Result<(), DbError> {
        // Empty the tree first, because sled keeps all of its pages in memory while it drops them.
        if self.tree_names().iter().any(|existing| existing == name) {
            let tree = self.db.open_tree(name)?;
            for (key, count) in tree.iter().keys().zip(1_usize..) {
                tree.remove(key?)?;
                if count.is_multiple_of(REMOVALS_PER_SYNC) {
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

impl Tree for sled::Tree {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, DbError> {
        // `Self::get` is sled's own method, which takes precedence over that of this trait.
        Ok(Self::get(self, key)?.map(|value| value.to_vec()))
    }

    fn range(&self, start: &[u8]) -> TreeRange {
        let tree = self.clone();
        let mut bytes = 0;
        Box::new(Self::range(self, start..).map(move |pair| {
            let (key, value) = pair?;
            bytes += key.len() + value.len();
            // The lookups only make sled evict pages; see `SCAN_BYTES_PER_ACCESS`.
            while bytes >= SCAN_BYTES_PER_ACCESS {
                bytes -= SCAN_BYTES_PER_ACCESS;
                tree.contains_key(&key)?;
            }
            Ok((key.to_vec(), value.to_vec()))
        }))
    }

    fn last_key(&self) -> Result<Option<Vec<u8>>, DbError> {
        Ok(self.last()?.map(|(key, _)| key.to_vec()))
    }

    fn apply(&self, (key, value): TreeChange) -> Result<(), DbError> {
        match value {
            Some(value) => self.insert(key, value)?,
            None => self.remove(key)?,
        };
        Ok(())
    }

    fn apply_all(&self, changes: Vec<TreeChange>) -> Result<(), DbError> {
        let mut batch = sled::Batch::default();
        for (key, value) in changes {
            match value {
                Some(value) => batch.insert(key, value),
                None => batch.remove(key),
            }
        }

        Ok(self.apply_batch(batch)?)
    }
}
