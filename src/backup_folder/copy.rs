//! Adds files to the backup folder. A file appears only when it is complete and synced, and
//! replaces none but the index, so several jobs may share the folder.

use std::fs;
use std::io::{self, ErrorKind, Write as _};
use std::path::Path;
use std::time::Duration;

use keswick_base::os::device::DiskSpace;
use keswick_base::os::files::{self, FileError};
use keswick_base::os::output_file::{IfExists, OutputFile, PRIVATE};
use keswick_base::os::{image_volume, system};
use keswick_base::text::units::size;
use keswick_wire::backup::MemberSnapshots;

/// Start of the names of unfinished files.
const TEMPORARY_PREFIX: &str = ".kes-backup";

/// Time without a write after which an unfinished file belongs to no running job.
const ABANDONED_AFTER: Duration = Duration::from_secs(10 * 60);

/// Space that the job leaves for a node that it doesn't know.
const UNKNOWN_NODE_BYTES: u64 = 256 << 20;

/// Returns the space that the job leaves free on `disk`, because a node may use it too. That is
/// assumed of each of the `members` whose disk has exactly the same size. Returns 0 if the whole
/// disk is no larger than [`UNKNOWN_NODE_BYTES`], because no copy could be written otherwise.
fn reserved_bytes(disk: DiskSpace, members: &[MemberSnapshots]) -> u64 {
    if disk.total_bytes <= UNKNOWN_NODE_BYTES {
        return 0;
    }

    members
        .iter()
        .filter(|member| member.disk_bytes == disk.total_bytes)
        .map(|member| member.reserved_bytes)
        .fold(UNKNOWN_NODE_BYTES, u64::max)
}

/// Creates `folder`, but not its parents, and removes the unfinished files of killed jobs.
pub(crate) fn prepare(folder: &Path) -> Result<(), FileError> {
    if folder.is_dir() {
        // In a container, check that the files will outlive the container.
        image_volume::check_mounted(folder).map_err(files::failed("create", folder))?;
    } else {
        let git_ignore = files::missing_git_ignore(folder);
        let created = files::create_tree(&[folder.to_owned()], git_ignore.as_slice());
        // Another job may have been faster.
        created.or_else(|error| if folder.is_dir() { Ok(()) } else { Err(error) })?;
    }

    let entries = fs::read_dir(folder).map_err(files::failed("read", folder))?;
    for entry in entries.flatten().filter(is_abandoned) {
        // Ignore the error: another job may have removed the file.
        let _ = fs::remove_file(entry.path());
    }
    Ok(())
}

/// Returns whether `entry` is an unfinished file that no job has written for [`ABANDONED_AFTER`].
fn is_abandoned(entry: &fs::DirEntry) -> bool {
    let name = entry.file_name();
    let suffix = name
        .to_str()
        .and_then(|name| name.strip_prefix(TEMPORARY_PREFIX));
    let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
    let is_unfinished = suffix.is_some_and(|suffix| suffix.strip_suffix(".tmp").is_some());
    is_unfinished && age().is_some_and(|age| age > ABANDONED_AFTER)
}

/// Creates a temporary file, which [`finish`] moves to `path`. Fails if writing `bytes` would leave
/// less free space than [`reserved_bytes`].
pub(crate) fn start(
    path: &Path,
    bytes: u64,
    members: &[MemberSnapshots],
) -> Result<OutputFile, FileError> {
    let create = || {
        let file = temporary_file(path, IfExists::Fail)?;

        // Ignore the error: some network file systems don't report their space.
        if let Ok(disk) = system::disk_space_of_file(file.as_file()) {
            let reserved = reserved_bytes(disk, members);
            if reserved > 0 && disk.free_bytes < reserved.saturating_add(bytes) {
                return Err(io::Error::other(format!(
                    "less than {} would be left on the disk; see 'Delete old copies' in \
                     operate/backup.md",
                    size(reserved)
                )));
            }
        }
        Ok(file)
    };
    create().map_err(files::failed("write", path))
}

/// Creates an unfinished file, which gets the name `path` when it is finished.
fn temporary_file(path: &Path, if_exists: IfExists) -> io::Result<OutputFile> {
    // `OutputFile` appends a random number and `.tmp` to the prefix, so each job has its own file,
    // which `is_abandoned` recognizes.
    let mut file = OutputFile::create(&path.with_file_name(TEMPORARY_PREFIX), PRIVATE, if_exists)?;
    file.set_path(path.to_owned());
    Ok(file)
}

/// Replaces the file at `path` durably.
pub(crate) fn replace(path: &Path, content: &[u8]) -> Result<(), FileError> {
    let write = || {
        let mut file = temporary_file(path, IfExists::Replace)?;
        file.write_all(content)?;
        file.finish()
    };
    write().map_err(files::failed("write", path))
}

/// Gives `file` its name durably. Returns `false` if another job was faster.
pub(crate) fn finish(file: OutputFile) -> Result<bool, FileError> {
    let path = file.path().to_owned();
    match file.finish() {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(false),
        Err(error) => Err(files::failed("write", &path)(error)),
    }
}
