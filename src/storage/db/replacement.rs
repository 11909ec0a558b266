//! A second database that is filled and then replaces the node's database.
//! `storage::renewal` uses it to get rid of the remains of deleted records, and
//! `storage::repair::rebuild` to replace a corrupted database.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{DATA_FILE, DurableDb, Tables, sync_files, wait_for_engine, wait_until_unlocked};
use crate::db::engine::{Engine, EngineOpenFailure};
use crate::dir;
use crate::error::DbError;

/// An open database that is being prepared to replace the node's database.
pub(crate) struct ReplacementDb {
    engine: Arc<dyn Engine>,
    tables: Tables,
    /// A separate descriptor of sled's data file, with which [`Self::close`] waits for sled to
    /// release the file.
    file: File,
    path: PathBuf,
}

impl ReplacementDb {
    /// Opens or creates a replacement database in the directory `path`. Blocks.
    pub(crate) fn open(engine: Arc<dyn Engine>, path: PathBuf) -> Result<Self, DbError> {
        let db = dir::create_directory(&path)
            .map_err(io::Error::other)
            .and_then(|()| wait_until_unlocked(&path))
            .and_then(|()| {
                engine.open(&path).map_err(|failure| match failure {
                    EngineOpenFailure::Io(error) => error,
                    EngineOpenFailure::OtherEngine(reason) | EngineOpenFailure::Damage(reason) => {
                        io::Error::other(reason)
                    }
                })
            })
            .map_err(DbError::io("open a new database"))?;

        let tables = Tables::open(db)?;
        let file = File::open(path.join(DATA_FILE)).map_err(DbError::io("open a new database"))?;
        Ok(Self {
            engine,
            tables,
            file,
            path,
        })
    }

    pub(crate) fn tables(&self) -> &Tables {
        &self.tables
    }

    /// Makes all previous writes durable, like [`DurableDb::barrier`].
    pub(crate) fn barrier(&self) -> Result<(), DbError> {
        self.tables.db.sync()
    }

    /// Makes all writes durable, closes the database and returns its directory. None of its tables
    /// may be in use. Blocks.
    pub(crate) fn close(self) -> Result<PathBuf, DbError> {
        self.barrier()?;

        let Self {
            tables, file, path, ..
        } = self;
        drop(tables);

        wait_for_engine(&file)
            .and_then(|()| file.sync_data())
            .and_then(|()| sync_files(&path))
            .and_then(|()| dir::sync_directory(&path).map_err(io::Error::other))
            .map_err(DbError::io("close a new database"))
            .map(|()| path)
    }

    /// Closes the database and opens it again, with an empty cache. Blocks.
    pub(crate) fn reopen(self) -> Result<Self, DbError> {
        Self::open(Arc::clone(&self.engine), self.close()?)
    }
}

impl DurableDb {
    /// Replaces this database with the closed database in the directory `other`, which must have
    /// the same content. Calls `on_exchanged` after swapping the directories, and before opening
    /// the new database. Blocks.
    ///
    /// If the swap fails, reopens the old database and returns it together with the error.
    ///
    /// # Errors
    ///
    /// [`DbError`] if the failure leaves neither database open.
    pub(crate) fn swap_with(
        self,
        other: &Path,
        on_exchanged: impl FnOnce(),
    ) -> Result<(Self, Result<(), DbError>), DbError> {
        let action = "replace the database";
        self.barrier()?;
        let engine = self.engine();

        // Close the old database first: after the swap, its paths belong to the new one.
        let (dir, close_result) = self.release();
        close_result?;

        let swap_result = dir::swap::begin(dir.path(), other);
        if swap_result.is_ok() {
            on_exchanged();
            // This also makes the swap durable. Later writes go only to the new database.
            dir::swap::complete(dir.path())
                .map_err(io::Error::other)
                .map_err(DbError::io(action))?;
        }

        // Open the database that is now in the data directory: the new one, or the old one if the
        // swap failed.
        let reopened_db =
            Self::open(engine, dir).map_err(|error| io::Error::other(error.to_string()));
        let swap_result = swap_result.map_err(|error| DbError::io(action)(io::Error::other(error)));
        Ok((reopened_db.map_err(DbError::io(action))?, swap_result))
    }
}
