//! The data directory of a node: its lock, its format version and its node ID.
//!
//! ```text
//! <dir>/LOCK        held exclusively (flock) while the node runs
//! <dir>/VERSION     which programs may use it (`storage::dir::version`)
//! <dir>/node.json   {"format":1,"node_id":"<16 hex digits>"}
//! <dir>/witness     the vote and last entry that the database must have (`storage::log::witness`)
//! <dir>/removed, <dir>/excluded    whether the node has left its cluster (`storage::dir::departure`)
//! <dir>/prepared-takeover          a takeover that the next start checks and carries out
//! <dir>/db/         the database, and a second copy of its log (`storage::log::mirror`)
//! <dir>/db.new/     a database that is about to replace it (`storage::dir::swap`)
//! <dir>/snapshots/  Raft snapshots
//! <dir>/quarantine/ files of the database that were moved aside because they were damaged
//! <dir>/recovery/, <dir>/before-recovery/    see `storage::repair::working_copy`
//! ```
//!
//! The node ID belongs to the disk and is generated once, at first use. It must never be used with
//! a directory that has lost the votes or entries that the node acknowledged. A directory with data
//! but no node ID, or the other way round, is therefore rejected.
//!
//! The directory has a [feature level](keswick_state_machine::Level), which `VERSION` records. A
//! release refuses a directory whose level it doesn't support.

pub(crate) mod departure;
pub(crate) mod mirror_files;
pub(crate) mod prepared_takeover;
pub(crate) mod scratch_dir;
pub(crate) mod swap;
mod version;

use std::collections::BTreeSet;
use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use keswick_base::os::atomic_file::{self, parent_of, with_suffix};
use keswick_base::os::system;
use keswick_crypto::random;
use keswick_state_machine::MinimumRelease;
use keswick_state_machine::level::Level;
use serde::{Deserialize, Serialize};

use self::version::{VersionError, VersionFile};
use crate::types::NodeId;

const LOCK: &str = "LOCK";
pub(crate) const VERSION: &str = "VERSION";
pub(crate) const IDENTITY: &str = "node.json";
pub(crate) const WITNESS: &str = "witness";
pub(crate) const DATABASE: &str = keswick_base::disk_budget::DATABASE_DIR;
pub(crate) const SNAPSHOTS: &str = keswick_base::disk_budget::RAFT_SNAPSHOTS_DIR;
pub(crate) const COPY_DIR: &str = keswick_base::disk_budget::COPY_DIR;
pub(crate) const QUARANTINE: &str = "quarantine";
/// Name of a scratch file until it is unlinked. Directory checks ignore files with the `.tmp`
/// suffix.
const SCRATCH: &str = "scratch.tmp";

/// Format version of `node.json`.
const IDENTITY_FORMAT: u32 = 1;

/// Maximum number of bytes read from `VERSION` and `node.json`. Valid files are smaller.
const SMALL_FILE_BYTES_MAX: u64 = 4096;

/// Advice in error messages on how to recover a node whose data directory is unusable.
pub(crate) const RECOVERY_ADVICE: &str = "move the data directory away and start the node with an \
                                          empty one; then run 'kes cluster replace NAME'";

/// Reason why a data directory can't be used.
#[derive(Debug, thiserror::Error)]
pub enum DirError {
    /// A file system operation failed.
    #[error("failed to {action} '{}': {source}{}", path.display(), advice_for(source))]
    Io {
        /// Operation that failed.
        action: &'static str,
        /// Path of the file or directory.
        path: PathBuf,
        /// Error from the operating system.
        source: io::Error,
    },
    /// The directory is already locked, by another process or by this one.
    #[error(
        "data directory '{}' is in use by another process; stop the server that uses it",
        path.display()
    )]
    InUse {
        /// Path of the data directory.
        path: PathBuf,
    },
    /// The directory is not empty, but has no `VERSION` file.
    #[error(
        "'{}' is neither empty nor a data directory: found '{found}', but no file 'VERSION'",
        path.display()
    )]
    NotADataDirectory {
        /// Path of the directory.
        path: PathBuf,
        /// Name of one of the files in the directory.
        found: String,
    },
    /// The file system of a new directory can't rename directories.
    #[error(
        "'{}' can't be a data directory, because its file system fails to rename a directory \
         ({source}); use a local disk or a block volume",
        path.display()
    )]
    UnsuitableFileSystem {
        /// Path of the directory.
        path: PathBuf,
        /// Error from the operating system.
        source: io::Error,
    },
    /// `VERSION` is corrupted, or the directory has a format that this program doesn't know.
    #[error(
        "data directory '{}' has an unsupported format ('{found}'); use the version of this \
         program that wrote it. If the file is corrupted, 'kes cluster recover --save FILE' saves \
         the data",
        path.display()
    )]
    UnknownVersion {
        /// Path of the data directory.
        path: PathBuf,
        /// First line of `VERSION`, or the format of `node.json`.
        found: String,
    },
    /// The directory has data of a higher feature level than this program supports.
    #[error(
        "the data in '{}' requires '{needed}', but this is version {}; start such a version. The \
         data is not corrupted; keep the directory where it is",
        path.display(),
        keswick_base::version::VERSION
    )]
    Newer {
        /// Path of the data directory.
        path: PathBuf,
        /// Required release, as stated in `VERSION`.
        needed: String,
    },
    /// The directory has data but no `node.json`.
    #[error(
        "data directory '{}' has data ('{found}') but no identity: 'node.json' is missing; restore \
         the 'node.json' that belongs to this directory, or {RECOVERY_ADVICE}",
        path.display()
    )]
    IdentityMissing {
        /// Path of the data directory.
        path: PathBuf,
        /// Name of a file or directory with data.
        found: &'static str,
    },
    /// `node.json` can't be parsed.
    #[error(
        "the identity file of this node, '{}', is corrupted ({reason}); restore the file that \
         belongs to this directory, or {RECOVERY_ADVICE}. If no other members have the keys, \
         'kes cluster recover --save FILE' saves them",
        path.display()
    )]
    IdentityDamaged {
        /// Path of `node.json`.
        path: PathBuf,
        /// What is wrong with the file.
        reason: String,
    },
    /// Generating a random node ID failed.
    #[error("failed to generate the identity of this node: {0}")]
    Random(#[from] random::RandomError),
}

fn advice_for(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "; the user of the server must own the directory and its files"
        }
        _ => "",
    }
}

/// An open data directory, locked until this value is dropped.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    node_id: NodeId,
    /// Feature level that a program must support to read the directory.
    level: AtomicU32,
    version_file: VersionFile,
    _lock: DirectoryLock,
}

/// The content of `node.json`.
#[derive(Serialize, Deserialize)]
struct NodeIdFile {
    format: u32,
    node_id: String,
}

impl DataDir {
    /// Opens and locks the data directory at `path`. At first use, creates the directory, readable
    /// only by its owner, and generates the node ID. Blocks.
    ///
    /// # Errors
    ///
    /// [`DirError`] if the directory can't be used. The message tells the operator what to do.
    pub fn open(path: &Path) -> Result<Self, DirError> {
        create_directory(path)?;
        let lock = lock(path)?;
        let names = entries(path)?;
        if names.is_empty() {
            swap::check_file_system(path)?;
        }

        // `VERSION` is created before `node.json`, because a directory that has files but no
        // `VERSION` is rejected.
        let level = read_or_create_version(path, &names)?;
        let node_id = read_or_create_node_id(path, &names)?;
        swap::complete_interrupted(path)?;

        Ok(Self {
            path: path.to_owned(),
            node_id,
            level: AtomicU32::new(level),
            version_file: VersionFile::open(path.join(VERSION)),
            _lock: lock,
        })
    }

    /// Checks that [`Self::open`] would accept the directory at `path`. A missing or empty
    /// directory passes. Changes nothing and takes no lock, so another process may be using the
    /// directory.
    ///
    /// # Errors
    ///
    /// [`DirError`] if [`Self::open`] would reject the files.
    pub fn check(path: &Path) -> Result<(), DirError> {
        let names = match entries(path) {
            Err(DirError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
                return Ok(());
            }
            result => result?,
        };

        read_feature_level(path, &names)?;
        read_node_id(path, &names).map(drop)
    }

    /// Returns the node ID in the directory at `path`, or `None` if it has none that can be read.
    /// Takes no lock.
    pub fn node_id_in(path: &Path) -> Option<NodeId> {
        let names = entries(path).ok()?;
        read_node_id(path, &names).ok().flatten()
    }

    /// Returns the path of the data directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the ID of this node, which is never 0.
    pub fn node_id(&self) -> NodeId {
        self.node_id
    }

    /// Returns whether the feature level in the `VERSION` file is lower than the required level.
    pub(crate) fn is_below_level(&self, required: &MinimumRelease) -> bool {
        self.level.load(Ordering::Acquire) < required.level
    }

    /// Durably raises the feature level in `VERSION` to `required`, so that older programs reject
    /// the directory. Blocks.
    pub(crate) fn raise_level(&self, required: &MinimumRelease) -> Result<(), DirError> {
        if self.is_below_level(required) {
            self.version_file.write(required)?;
            self.level.fetch_max(required.level, Ordering::AcqRel);
        }
        Ok(())
    }

    pub(crate) fn database(&self) -> PathBuf {
        self.path.join(DATABASE)
    }

    pub(crate) fn snapshots(&self) -> PathBuf {
        self.path.join(SNAPSHOTS)
    }

    pub(crate) fn quarantine(&self) -> PathBuf {
        self.path.join(QUARANTINE)
    }

    pub(crate) fn witness(&self) -> PathBuf {
        self.path.join(WITNESS)
    }

    /// Creates a temporary file that only its owner can read. The file is unlinked, so it
    /// disappears when its last handle is closed, even after a crash.
    pub(crate) fn scratch_file(&self) -> io::Result<File> {
        let path = self.path.join(SCRATCH);
        // The file exists if a process was killed between creating and unlinking it.
        remove_if_exists(&path)?;

        let file = system::open_with_mode(
            OpenOptions::new().read(true).write(true).create_new(true),
            &path,
            0o600,
        )?;
        remove_if_exists(&path)?;
        Ok(file)
    }

    /// Durably moves corrupted files into `quarantine/`. The server never reads or removes them
    /// again.
    pub(crate) fn move_to_quarantine(&self, files: &[PathBuf]) -> Result<(), DirError> {
        let quarantine = self.quarantine();
        create_directory(&quarantine)?;

        for file in files {
            let name = file.file_name().unwrap_or_default().to_string_lossy();
            let mut number = 0_u32;
            let mut target = quarantine.join(&*name);
            while target.exists() {
                number += 1;
                target = quarantine.join(format!("{name}.{number}"));
            }

            std::fs::rename(file, &target).map_err(to_dir_error("move", file))?;
            sync_directory(parent_of(file))?;
        }

        sync_directory(&quarantine)
    }
}

/// Replaces `VERSION` and `node.json` in the data directory at `path` if they are unreadable. The
/// directory then has feature level 0 or a new node ID. Use this only on a temporary copy from
/// which data is rescued, never on a directory with which a node starts.
pub(crate) fn replace_unreadable_files(path: &Path) -> Result<(), DirError> {
    let names = entries(path)?;
    if read_feature_level(path, &names).is_err() {
        replace_file(&path.join(VERSION), version::LEVEL_0_CONTENT.as_bytes())?;
    }
    if read_node_id(path, &names).is_err() {
        create_node_id(path)?;
    }
    Ok(())
}

fn remove_if_exists(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Removes a directory with its content, if it exists.
pub(crate) fn remove_directory(path: &Path) -> Result<(), DirError> {
    match std::fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(to_dir_error("remove", path)(error))
        }
        _ => Ok(()),
    }
}

/// Creates the directory and its parents, durably.
pub(crate) fn create_directory(path: &Path) -> Result<(), DirError> {
    // Find the directories that don't exist yet. A new directory is durable only after its parent
    // was synced.
    let mut missing = Vec::new();
    let mut ancestor = path;
    while !ancestor.as_os_str().is_empty() && !ancestor.exists() {
        missing.push(ancestor);
        match ancestor.parent() {
            Some(parent) => ancestor = parent,
            None => break,
        }
    }

    system::create_private_directories(path).map_err(to_dir_error("create directory", path))?;

    for directory in missing {
        sync_directory(parent_of(directory))?;
    }
    Ok(())
}

/// Syncs a directory, so that file creations, renames and removals in it are durable.
pub(crate) fn sync_directory(path: &Path) -> Result<(), DirError> {
    atomic_file::sync_directory(path).map_err(to_dir_error("sync directory", path))
}

/// Replaces a small file atomically and durably.
///
/// # Errors
///
/// [`DirError::Io`] if writing fails. The file then has either its old or its complete new content.
pub fn replace_file(path: &Path, content: &[u8]) -> Result<(), DirError> {
    let temporary = temporary_path(path);
    // The action and the path that an error message names. Until the temporary file is complete, an
    // error is about writing it. Afterwards, an error is about renaming it to `path`.
    let mut current_step = ("write", temporary.as_path());
    let result = atomic_file::replace(path, &temporary, 0o600, |file| {
        file.write_all(content)?;
        file.sync_all()?;
        current_step = ("create", path);
        Ok(())
    });
    let (action, affected_path) = current_step;
    result.map_err(to_dir_error(action, affected_path))?;

    sync_directory(parent_of(path))
}

/// Returns the path at which [`replace_file`] prepares the new content of `path`.
fn temporary_path(path: &Path) -> PathBuf {
    with_suffix(path, ".tmp")
}

/// Returns a function for `map_err` that adds `action` and `path` to an I/O error.
pub(crate) fn to_dir_error(
    action: &'static str,
    path: &Path,
) -> impl FnOnce(io::Error) -> DirError {
    move |source| DirError::Io {
        action,
        path: path.to_owned(),
        source,
    }
}

/// Exclusive lock on a data directory, released when it is dropped.
#[derive(Debug)]
pub(crate) struct DirectoryLock(File);

impl Drop for DirectoryLock {
    fn drop(&mut self) {
        // Unlock explicitly, because a child process that is starting may have a copy of the
        // descriptor. Ignore the error: the lock then ends when the last copy is closed.
        let _ = self.0.unlock();
    }
}

/// Locks the data directory at `path`. Fails immediately if it is already locked.
pub(crate) fn lock(path: &Path) -> Result<DirectoryLock, DirError> {
    let file = path.join(LOCK);
    let lock_file = system::open_with_mode(
        OpenOptions::new().write(true).create(true).truncate(false),
        &file,
        0o600,
    )
    .map_err(to_dir_error("open", &file))?;

    match lock_file.try_lock() {
        Ok(()) => Ok(DirectoryLock(lock_file)),
        Err(TryLockError::WouldBlock) => Err(DirError::InUse {
            path: path.to_owned(),
        }),
        Err(TryLockError::Error(source)) => Err(to_dir_error("lock", &file)(source)),
    }
}

/// Lists the directory, without the lock file, temporary files and `lost+found`.
fn entries(path: &Path) -> Result<BTreeSet<String>, DirError> {
    let mut names = BTreeSet::new();
    for entry in std::fs::read_dir(path).map_err(to_dir_error("list", path))? {
        let entry = entry.map_err(to_dir_error("list", path))?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name != LOCK && name != "lost+found" && !name.ends_with(".tmp") {
            names.insert(name);
        }
    }

    Ok(names)
}

/// Returns the feature level of the directory. In an empty one, creates `VERSION` for level 0.
fn read_or_create_version(path: &Path, names: &BTreeSet<String>) -> Result<Level, DirError> {
    match read_feature_level(path, names)? {
        Some(level) => Ok(level),
        None => replace_file(&path.join(VERSION), version::LEVEL_0_CONTENT.as_bytes()).map(|()| 0),
    }
}

/// Returns the feature level of a data directory, or `None` if the directory is empty.
fn read_feature_level(path: &Path, names: &BTreeSet<String>) -> Result<Option<Level>, DirError> {
    if names.contains(VERSION) {
        let text = read_small_file(&path.join(VERSION))?;
        let path = path.to_owned();
        let level = version::parse_level(&text).map_err(|unusable| match unusable {
            VersionError::Newer(needed) => DirError::Newer { path, needed },
            VersionError::Unknown(found) => DirError::UnknownVersion { path, found },
        });
        return level.map(Some);
    }

    match names.first() {
        None => Ok(None),
        Some(other) => Err(DirError::NotADataDirectory {
            path: path.to_owned(),
            found: other.clone(),
        }),
    }
}

fn read_or_create_node_id(path: &Path, names: &BTreeSet<String>) -> Result<NodeId, DirError> {
    match read_node_id(path, names)? {
        Some(node_id) => Ok(node_id),
        None => create_node_id(path),
    }
}

fn create_node_id(path: &Path) -> Result<NodeId, DirError> {
    let node_id = generate_node_id()?;
    let text = format!("{{\"format\":{IDENTITY_FORMAT},\"node_id\":\"{node_id:016x}\"}}\n");
    replace_file(&path.join(IDENTITY), text.as_bytes())?;
    Ok(node_id)
}

/// Returns the node ID of a data directory, or `None` if it has none yet.
fn read_node_id(path: &Path, names: &BTreeSet<String>) -> Result<Option<NodeId>, DirError> {
    let file = path.join(IDENTITY);
    if names.contains(IDENTITY) {
        let text = read_small_file(&file)?;
        if let Some(format) = newer_format(&text) {
            return Err(DirError::UnknownVersion {
                path: path.to_owned(),
                found: format!("{IDENTITY}: format {format}"),
            });
        }

        return parse_identity(&text)
            .map(Some)
            .map_err(|reason| DirError::IdentityDamaged { path: file, reason });
    }

    // `node.json` is missing. That is only acceptable in a directory that has no data yet.
    for data in [DATABASE, WITNESS, SNAPSHOTS] {
        if names.contains(data) {
            return Err(DirError::IdentityMissing {
                path: path.to_owned(),
                found: data,
            });
        }
    }
    Ok(None)
}

/// Returns a random node ID other than 0.
fn generate_node_id() -> Result<NodeId, random::RandomError> {
    loop {
        match NodeId::from_be_bytes(random::array()?) {
            0 => {}
            node_id => return Ok(node_id),
        }
    }
}

/// Returns the format version of `node.json` if it is newer than this program supports.
fn newer_format(text: &str) -> Option<u64> {
    let identity: serde_json::Value = serde_json::from_str(text).ok()?;
    let format = identity.get("format")?.as_u64()?;
    (format > u64::from(IDENTITY_FORMAT)).then_some(format)
}

fn parse_identity(text: &str) -> Result<NodeId, String> {
    let identity: NodeIdFile = serde_json::from_str(text).map_err(|error| error.to_string())?;
    if identity.format != IDENTITY_FORMAT {
        return Err(format!("unknown format {}", identity.format));
    }

    let digits = &identity.node_id;
    // `from_str_radix` alone would also accept fewer digits, or a leading `+`.
    let is_hex = digits.len() == 16 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    match NodeId::from_str_radix(digits, 16) {
        Ok(node_id) if is_hex && node_id != 0 => Ok(node_id),
        _ => Err(format!("'{digits}' is not a node id")),
    }
}

fn read_small_file(path: &Path) -> Result<String, DirError> {
    let mut content = Vec::new();
    File::open(path)
        .and_then(|file| file.take(SMALL_FILE_BYTES_MAX).read_to_end(&mut content))
        .map_err(to_dir_error("read", path))?;
    Ok(String::from_utf8_lossy(&content).into_owned())
}

#[cfg(test)]
mod tests;
