//! Wraps the database engine, sled 0.34.7, and works around its durability problems. Only this
//! module opens sled.
//!
//! * sled uses `sync_file_range` as if it were an fsync, which it is not, and ignores some fsync
//!   errors. `db::engine_sync` replaces that function, and remembers every error. (`flush_async`
//!   deadlocks and is never used.)
//! * After a process was killed or a write failed, data may be readable without being durable. The
//!   files are therefore written to disk again before sled opens them: a vote that was read must
//!   never be lost later.
//! * sled fails to open if its auxiliary files are corrupted. They hold nothing essential, so they
//!   are quarantined: moved to a separate directory.
//! * If the data file is corrupted, sled may silently open without the newest writes.
//!   A file outside the database records what it must contain, which reveals the loss
//!   (`storage::log::witness`). While it opens, sled also overwrites the writes that it has
//!   dropped. A starting node therefore first verifies a copy of the database (`db::trial`).

pub(crate) mod engine;
#[cfg_attr(windows, path = "engine_sync_windows.rs")]
mod engine_sync;
mod replacement;
mod sled_engine;
pub(crate) mod table;
mod trial;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use keswick_base::os::{system, unwritten};

use self::engine::{Database, Engine, EngineOpenFailure};
use self::table::Table;
use crate::dir::{self, DataDir};
use crate::error::{DbError, OpenError};
pub(crate) use replacement::ReplacementDb;
pub(crate) use sled_engine::SledEngine;
pub(crate) use trial::read_copy;

const LOG_TABLE: &str = "log";
const META_TABLE: &str = "meta";

/// Name prefix of the tables that hold the applied state. A generation number is appended to it, so
/// that a new state can be written to its own table while the current one stays intact.
const STATE_TABLE_PREFIX: &str = "state-";

/// Name of sled's data file.
const DATA_FILE: &str = "db";

/// Name of sled's configuration file.
const CONFIG_FILE: &str = "conf";

/// Name prefix of sled's summary files, which sled can rebuild from the data file.
const SUMMARY_PREFIX: &str = "snap.";

/// An open database.
pub(crate) struct DurableDb {
    engine: Arc<dyn Engine>,
    tables: Tables,
    /// A separate descriptor of sled's data file. It shows whether the file is still in its place,
    /// and when sled has released it.
    file: File,
    /// Declared last, so that the directory stays locked until sled is closed.
    dir: DataDir,
}

/// The tables of the database.
pub(crate) struct Tables {
    db: Box<dyn Database>,
    /// Raft log entries by index.
    pub(crate) log: Table,
    /// Metadata: the vote, the committed and purged log IDs, and the number of the current state
    /// table.
    pub(crate) meta: Table,
}

impl DurableDb {
    /// Opens or creates the database of `dir`. Call [`make_files_durable`] and [`read_copy`] first,
    /// unless this process has closed the database. Blocks.
    ///
    /// # Errors
    ///
    /// [`OpenError`] if the database can't be opened, even after sled's auxiliary files were
    /// quarantined.
    pub(crate) fn open(engine: Arc<dyn Engine>, dir: DataDir) -> Result<Self, OpenError> {
        let path = dir.database();
        let open_error =
            |error: &(dyn std::error::Error + 'static)| OpenError::io(dir.path(), error);

        let db = open_original(&*engine, &dir)?;
        let tables = Tables::open(db).map_err(|error| open_error(&error))?;
        let file = File::open(path.join(DATA_FILE)).map_err(|error| open_error(&error))?;
        let durable_db = Self {
            engine,
            tables,
            file,
            dir,
        };

        // sled's recovery may have written data. Sync it, so that nothing that is read from now on
        // can be lost.
        durable_db
            .check_engine_sync()
            .and_then(|()| durable_db.barrier())
            .and_then(|()| sync_files(&path).map_err(DbError::io("sync the database")))
            .map_err(|error| OpenError::io(durable_db.dir.path(), &error))?;
        dir::sync_directory(&path)?;
        dir::sync_directory(durable_db.dir.path())?;

        Ok(durable_db)
    }

    /// Checks that sled syncs its writes through `db::engine_sync`. Makes a test write if this
    /// process hasn't seen such a sync yet.
    fn check_engine_sync(&self) -> Result<(), DbError> {
        if !self.engine.syncs_before_overwriting() {
            // Force a write by creating and removing a state table whose generation number no real
            // state reaches. If a crash leaves the table behind, the next start removes it.
            drop(self.tables.state(u64::MAX)?);
            self.tables.drop_state(u64::MAX)?;
            self.barrier()?;
        }

        if self.engine.syncs_before_overwriting() {
            return Ok(());
        }
        Err(DbError::Engine(Arc::new(io::Error::other(
            "the database engine doesn't call this program's own 'sync_file_range', so a power \
             cut could destroy the database; use a released program for Linux",
        ))))
    }

    pub(crate) fn engine(&self) -> Arc<dyn Engine> {
        Arc::clone(&self.engine)
    }

    pub(crate) fn tables(&self) -> &Tables {
        &self.tables
    }

    pub(crate) fn dir(&self) -> &DataDir {
        &self.dir
    }

    /// Returns whether the open data file has been deleted, moved or replaced, so that a restart
    /// wouldn't find it. Blocks.
    pub(crate) fn is_data_file_lost(&self) -> io::Result<bool> {
        let open = self.file.metadata()?;
        match self.dir.database().join(DATA_FILE).metadata() {
            Ok(at_path) => Ok(system::inode(&at_path) != system::inode(&open)),
            // The link count shows a deletion even if the directory is inaccessible.
            Err(error) => Ok(error.kind() == io::ErrorKind::NotFound || system::is_deleted(&open)),
        }
    }

    /// Makes all previous writes durable. Blocks.
    ///
    /// Never retry after an error: the content of the disk is unknown, because the kernel may have
    /// dropped the pages that it failed to write.
    pub(crate) fn barrier(&self) -> Result<(), DbError> {
        self.tables.db.sync()
    }

    /// Closes the database and unlocks the directory. Blocks.
    pub(crate) fn close(self) -> Result<(), DbError> {
        let (_dir, close_result) = self.release();
        close_result
    }

    /// Closes the database and returns its data directory, which stays locked until it is dropped.
    fn release(self) -> (DataDir, Result<(), DbError>) {
        let Self {
            tables, file, dir, ..
        } = self;
        // This drops the handles to sled, whose threads may go on writing for a moment.
        drop(tables);

        let close_result = wait_for_engine(&file)
            .and_then(|()| file.sync_data())
            .map_err(DbError::io("close the database"));
        (dir, close_result)
    }
}

impl Tables {
    fn open(db: Box<dyn Database>) -> Result<Self, DbError> {
        Ok(Self {
            log: Table::new(LOG_TABLE, db.open_tree(LOG_TABLE)?),
            meta: Table::new(META_TABLE, db.open_tree(META_TABLE)?),
            db,
        })
    }

    /// Waits until the engine has written all previous changes, like [`DurableDb::barrier`].
    pub(crate) fn sync(&self) -> Result<(), DbError> {
        self.db.sync()
    }

    /// Opens the state table with the given generation number, creating it if necessary.
    pub(crate) fn state(&self, generation: u64) -> Result<Table, DbError> {
        let name = format!("{STATE_TABLE_PREFIX}{generation}");
        let tree = self.db.open_tree(&name)?;
        Ok(Table::new(&name, tree))
    }

    /// Removes the state table with the given generation number.
    pub(crate) fn drop_state(&self, generation: u64) -> Result<(), DbError> {
        self.db
            .drop_tree(&format!("{STATE_TABLE_PREFIX}{generation}"))
    }

    /// Returns the generation numbers of all existing state tables.
    pub(crate) fn state_generations(&self) -> Vec<u64> {
        self.db
            .tree_names()
            .into_iter()
            .filter_map(|name| name.strip_prefix(STATE_TABLE_PREFIX)?.parse().ok())
            .collect()
    }
}

/// Creates the database's directory, and rewrites the pages that are in the page cache but not on
/// the disk, as after a failed write. Leaves the large data file to [`read_copy`]. Blocks.
pub(crate) fn make_files_durable(dir: &DataDir) -> Result<(), OpenError> {
    let path = dir.database();
    dir::create_directory(&path)?;
    let rewrite_small_file = |file: &Path| {
        if file.ends_with(DATA_FILE) {
            return Ok(());
        }
        unwritten::rewrite_lost_pages(file)
    };
    let result = wait_until_unlocked(&path).and_then(|()| for_each_file(&path, rewrite_small_file));
    result.map_err(|error| OpenError::io(dir.path(), &error))
}

/// Opens the database of `dir`, and quarantines auxiliary files that prevent this.
fn open_original(engine: &dyn Engine, dir: &DataDir) -> Result<Box<dyn Database>, OpenError> {
    open_or_repair(engine, dir, &dir.database(), |files, reason| {
        dir.move_to_quarantine(files)?;
        tracing::error!(
            files = files.len(),
            quarantine = %dir.quarantine().display(),
            "the database is corrupted ({reason}); quarantined auxiliary database files; retrying"
        );
        Ok(())
    })
}

/// Opens the database at `path`, which belongs to `dir`.
///
/// If its files are corrupted, retries without the summary files, and then without the
/// configuration file. Neither is essential: sled rebuilds the summaries from the data file, and
/// the configuration never changes. Before each retry, calls `remove` with the files that must go
/// and with the engine's error message.
fn open_or_repair(
    engine: &dyn Engine,
    dir: &DataDir,
    path: &Path,
    remove: impl Fn(&[PathBuf], &str) -> Result<(), OpenError>,
) -> Result<Box<dyn Database>, OpenError> {
    let path_text = || dir.path().display().to_string();
    // One group of files for each retry. A group is listed only when its turn comes, and is skipped
    // if it is empty.
    let mut auxiliary = [SUMMARY_PREFIX, CONFIG_FILE]
        .into_iter()
        .map(|prefix| files_with_prefix(path, prefix))
        .filter(|files| !matches!(files, Ok(files) if files.is_empty()));

    loop {
        let reason = match engine.open(path) {
            Ok(db) => return Ok(db),
            Err(EngineOpenFailure::Io(error)) => return Err(OpenError::io(dir.path(), &error)),
            Err(EngineOpenFailure::OtherEngine(reason)) => {
                let path = path_text();
                return Err(OpenError::Newer { path, reason });
            }
            Err(EngineOpenFailure::Damage(reason)) => reason,
        };

        let Some(files) = auxiliary.next() else {
            let path = path_text();
            return Err(OpenError::Unusable { path, reason });
        };
        let files = files.map_err(|error| OpenError::io(dir.path(), &error))?;
        remove(&files, &reason)?;
    }
}

fn files_with_prefix(path: &Path, prefix: &str) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(path)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(prefix) {
            files.push(entry.path());
        }
    }
    Ok(files)
}

/// Waits until a previous sled instance in this process has released its file lock. Such an
/// instance may have just been dropped, for example because its content was rejected. Other
/// processes are kept out by the directory lock.
fn wait_until_unlocked(path: &Path) -> io::Result<()> {
    match File::open(path.join(DATA_FILE)) {
        Ok(file) => wait_for_engine(&file),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Waits until the threads of a dropped sled instance have stopped writing to the data file and
/// have unlocked it.
fn wait_for_engine(data_file: &File) -> io::Result<()> {
    // Take a shared lock, because NFS gives an exclusive one only to a file that is open for
    // writing.
    data_file.lock_shared()?;
    // Unlock explicitly. Closing the file is not enough if a child process has inherited the
    // descriptor.
    data_file.unlock()
}

/// Syncs all files of the database.
fn sync_files(path: &Path) -> io::Result<()> {
    for_each_file(path, |file| File::open(file)?.sync_all())
}

/// Calls `work` with the path of each file of the database.
fn for_each_file(path: &Path, work: impl Fn(&Path) -> io::Result<()>) -> io::Result<()> {
    for entry in std::fs::read_dir(path)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            work(&entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_of_the_descriptor_does_not_keep_the_data_file_locked() {
        let folder = tempfile::tempdir().expect("folder");
        let path = folder.path().join(DATA_FILE);
        let file = File::create(&path).expect("a file");
        // Duplicate the descriptor, as happens to a child process between fork and exec.
        let _copy = file.try_clone().expect("a copy");
        wait_for_engine(&file).expect("no engine");
        drop(file);
        let reopened = File::open(&path).expect("the file");
        reopened.try_lock().expect("the file is unlocked");
    }
}
