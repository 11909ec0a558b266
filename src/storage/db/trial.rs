//! Opens a copy of the database, so that the original stays unchanged if it turns out to be
//! corrupted. While sled opens a file, it overwrites everything after the first place that it can't
//! read.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Once;

use keswick_base::os::atomic_file::parent_of;
use keswick_base::os::{system, unwritten};

use super::{DATA_FILE, Tables, for_each_file, open_or_repair, wait_until_unlocked};
use crate::db::engine::Engine;
use crate::dir::DataDir;
use crate::dir::mirror_files::is_mirror_file;
use crate::dir::scratch_dir::ScratchDir;
use crate::error::{OpenError, catch_panic};
use crate::executor::beside;

/// Free space that the copy must leave, because sled adds to a database while it opens it.
const SPARE_BYTES: u64 = 8 << 20;

/// Opens a temporary copy of the database of `dir`, and calls `read` with its tables. Opens the
/// original instead if no copy can be made, because a node must also start on a nearly full disk.
/// Also makes the data file of the original durable. Blocks.
///
/// # Errors
///
/// [`OpenError`] if the database can't be opened, or the error of `read`.
pub(crate) fn read_copy<T>(
    engine: &dyn Engine,
    dir: &DataDir,
    read: impl FnOnce(&Tables) -> Result<T, OpenError>,
) -> Result<T, OpenError> {
    let copy = copy_database(dir).inspect_err(|error| {
        // Warn only once, because a node that waits for disk space repeats this every second.
        static WARNING: Once = Once::new();
        WARNING.call_once(|| {
            tracing::warn!(
                %error,
                "failed to make a temporary copy of the database; checking the original instead, \
                 which can destroy more of it if it is corrupted"
            );
        });
    });

    let io_error = |error: io::Error| OpenError::io(dir.path(), &error);
    let data_file = dir.database().join(DATA_FILE);
    let make_durable = || match unwritten::rewrite_lost_pages(&data_file) {
        // A new node has no data file yet.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    };

    let Ok(copy) = copy else {
        make_durable().map_err(io_error)?;
        return open_and_read(engine, dir, None, read);
    };

    // That mostly waits for the disk, so read the copy in the meantime.
    let read_copy = || open_and_read(engine, dir, Some(&copy), read);
    let (result, durable_result) = beside(read_copy, make_durable).map_err(io_error)?;
    durable_result.map_err(io_error)?;
    result
}

/// Opens `copy`, or else the database of `dir`, and calls `read` with its tables.
fn open_and_read<T>(
    engine: &dyn Engine,
    dir: &DataDir,
    copy: Option<&ScratchDir>,
    read: impl FnOnce(&Tables) -> Result<T, OpenError>,
) -> Result<T, OpenError> {
    let (path, open_result) = match copy {
        Some(copy) => {
            // If the copy doesn't open, `open_or_repair` retries without the auxiliary files that
            // sled can recreate. They are deleted only from the copy.
            let discard_auxiliary_files = |files: &[PathBuf], _reason: &str| {
                files
                    .iter()
                    .try_for_each(std::fs::remove_file)
                    .map_err(|error| OpenError::io(dir.path(), &error))
            };
            let path = copy.path().to_owned();
            let open_result = open_or_repair(engine, dir, &path, discard_auxiliary_files);
            (path, open_result)
        }
        None => (dir.database(), super::open_original(engine, dir)),
    };

    let result = open_result.and_then(|db| {
        let tables = catch_panic("open the tables", || Tables::open(db))
            .map_err(|error| OpenError::from_read_error(dir.path(), &error))?;
        read(&tables)
    });

    // Wait until sled's threads have released the database file. Skip that after an error: if sled
    // has panicked, they may never release it.
    if result.is_ok() {
        wait_until_unlocked(&path).map_err(|error| OpenError::io(dir.path(), &error))?;
    }
    result
}

/// Copies the database's files into a temporary directory. Leaves out the
/// [log mirror](crate::log::mirror), which is in the same directory, because sled doesn't read it.
fn copy_database(dir: &DataDir) -> io::Result<ScratchDir> {
    let copy = ScratchDir::create(dir, "trial").map_err(io::Error::other)?;
    for_each_file(&dir.database(), |file| match file.file_name() {
        Some(name) if !is_mirror_file(file) => copy_file(file, &copy.path().join(name)),
        _ => Ok(()),
    })?;
    Ok(copy)
}

fn copy_file(from: &Path, to: &Path) -> io::Result<()> {
    let free = system::disk_space(parent_of(to))?.free_bytes;
    if free < from.metadata()?.len().saturating_add(SPARE_BYTES) {
        return Err(io::ErrorKind::StorageFull.into());
    }
    std::fs::copy(from, to).map(drop)
}
