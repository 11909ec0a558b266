//! The interface to the database engine. A server uses sled (`storage::db::sled_engine`), and the
//! simulation uses an engine without threads.
//!
//! An engine keeps its data in the file `db` of its directory. Its writes are durable after
//! [`Database::sync`]. After a crash, it must have the writes up to some point in time, and none of
//! the later ones.

use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::error::DbError;

/// A key and its value.
pub(crate) type KeyValuePair = (Vec<u8>, Vec<u8>);

/// A key and its new value. `None` removes the key.
pub type TreeChange = (Vec<u8>, Option<Vec<u8>>);

/// Iterator over keys and values in ascending order.
pub type TreeRange = Box<dyn Iterator<Item = Result<KeyValuePair, DbError>>>;

/// Reason why an engine failed to open a database.
pub enum EngineOpenFailure {
    /// An I/O error that is unrelated to the stored data.
    Io(io::Error),
    /// Another version of the engine wrote the files.
    OtherEngine(String),
    /// The stored data is corrupted.
    Damage(String),
}

/// Opens databases. All methods of an engine, its databases and its trees may block.
pub trait Engine: Send + Sync + 'static {
    /// Opens or creates the database in the directory `path`.
    ///
    /// # Errors
    ///
    /// [`EngineOpenFailure`] if the files can't be read or are corrupted.
    fn open(&self, path: &Path) -> Result<Box<dyn Database>, EngineOpenFailure>;

    /// Returns whether the engine is known to sync new data before it overwrites older copies. The
    /// result may be `false` until the engine has written something.
    fn syncs_before_overwriting(&self) -> bool;
}

/// An open database: a set of named trees. It is closed when it and all of its trees are dropped.
/// Every error means that the database has failed.
pub trait Database: Send + Sync {
    /// Opens the tree `name`, creating it if necessary.
    fn open_tree(&self, name: &str) -> Result<Arc<dyn Tree>, DbError>;

    /// Removes the tree `name`, if it exists.
    fn drop_tree(&self, name: &str) -> Result<(), DbError>;

    /// Returns the names of all trees.
    fn tree_names(&self) -> Vec<String>;

    /// Makes all previous changes durable.
    fn sync(&self) -> Result<(), DbError>;
}

/// A *tree*, which is sled's term for an ordered map from keys to small values. Every error means
/// that the database has failed.
pub trait Tree: Send + Sync {
    /// Returns the value of `key`, or `None` if the key doesn't exist.
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, DbError>;

    /// Iterates over the keys from `start` on.
    fn range(&self, start: &[u8]) -> TreeRange;

    /// Returns the greatest key, or `None` if the tree is empty.
    fn last_key(&self) -> Result<Option<Vec<u8>>, DbError>;

    /// Applies one change.
    fn apply(&self, change: TreeChange) -> Result<(), DbError>;

    /// Applies several changes atomically.
    fn apply_all(&self, changes: Vec<TreeChange>) -> Result<(), DbError>;
}
