//! Chooses and locks the file of a server's audit log, so that two servers never write to the same
//! one.
//!
//! A server normally writes to the configured path. If another server has locked that path, as can
//! happen in a shared folder, it appends `@` and its node name. Each log has a head file
//! `LOG.head`, which is rewritten as the log grows, and so shows when the log was last written.

use std::fs::{DirEntry, File, TryLockError};
use std::path::{Path, PathBuf};

use keswick_base::clock::Timestamp;
use keswick_base::os::atomic_file::{parent_of, with_suffix};

use crate::audit::settings::AuditLogSettings;

/// Separates the configured file name from the node name in `CONFIGURED@NODE`.
const NODE_SEPARATOR: &str = "@";

/// The audit log that this process writes.
pub struct LogLocation {
    /// Random ID, which is new each time that a log is locked. A search of the audit logs uses it
    /// to notice that two addresses lead to the same server.
    pub id: u64,
    /// Path of the current file.
    pub path: PathBuf,
    /// Value of `audit.file.path`.
    pub configured: PathBuf,
    /// The lock file, which stays locked while it is open. `None` if no lock could be taken.
    _lock: Option<File>,
}

impl LogLocation {
    /// Locks the log of `settings`. If another server holds the lock, changes `settings` to a file
    /// with the node's name.
    pub fn lock(settings: &mut AuditLogSettings) -> Self {
        let configured = settings.file.path.clone();
        let (path, lock) = lock_first_free_path(&configured, &settings.node);

        // A key at its default path, next to the log, moves with the log.
        if settings.key == with_suffix(&configured, ".key") {
            settings.key = with_suffix(&path, ".key");
        }
        settings.file.path.clone_from(&path);

        Self {
            id: fastrand::u64(..),
            path,
            configured,
            _lock: lock,
        }
    }

    /// Returns a warning if the log is not at its configured path.
    pub fn conflict(&self) -> Option<String> {
        let path = self.path.display();
        let configured = self.configured.display();
        (self.path != self.configured).then(|| {
            format!("writes its audit log to {path}, because another server has used {configured}")
        })
    }

    /// Returns the other logs of servers with the same configured path that were written at or
    /// after the Unix time `since`. Skips files that can't be read. Blocks.
    pub fn other_logs(&self, since: Option<i64>) -> Vec<PathBuf> {
        let Ok(entries) = std::fs::read_dir(parent_of(&self.path)) else {
            return Vec::new();
        };

        entries
            .flatten()
            .filter_map(|entry| self.log_of_head_file(&entry, since))
            .filter(|log| *log != self.path)
            .collect()
    }

    /// Returns the log to which the head file `entry` belongs. Returns `None` unless the file is
    /// named `CONFIGURED.head` or `CONFIGURED@NODE.head`, and was written at or after `since`.
    fn log_of_head_file(&self, entry: &DirEntry, since: Option<i64>) -> Option<PathBuf> {
        let configured = self.configured.file_name().unwrap_or_default();
        let name = entry.file_name();
        let node_suffix = name
            .to_str()?
            .strip_prefix(&*configured.to_string_lossy())?
            .strip_suffix(".head")?;
        let is_related = node_suffix.is_empty() || node_suffix.starts_with(NODE_SEPARATOR);
        if !is_related {
            return None;
        }

        let modified_at = Timestamp::from(entry.metadata().ok()?.modified().ok()?);
        let is_recent = since.is_none_or(|since| modified_at.seconds >= since);
        is_recent.then(|| with_suffix(&self.configured, node_suffix))
    }
}

/// Returns the first path that no other server has locked, with the lock if the disk allows one.
///
/// The candidates are `CONFIGURED`, `CONFIGURED@NODE`, `CONFIGURED@NODE-2`, and so on. If
/// `CONFIGURED@NODE` exists from an earlier run, it comes first, so that a node keeps its file
/// whatever the order in which the servers start.
fn lock_first_free_path(configured: &Path, node: &str) -> (PathBuf, Option<File>) {
    let node_path = with_suffix(configured, &format!("{NODE_SEPARATOR}{node}"));
    // Standalone servers on one host have the same node name, so a number distinguishes them.
    let numbered = (2..=u16::MAX).map(|number| with_suffix(&node_path, &format!("-{number}")));
    let former_path = node_path.exists().then(|| node_path.clone());
    let candidates = former_path
        .into_iter()
        .chain([configured.to_owned(), node_path.clone()])
        .chain(numbered);

    for path in candidates {
        match try_lock(&path) {
            Ok(lock) => return (path, Some(lock)),
            // Another server writes this log.
            Err(TryLockError::WouldBlock) => {}
            // A read-only disk, or one without locks, must not prevent the start.
            Err(TryLockError::Error(_)) => return (path, None),
        }
    }
    // This is only reached if all of the more than 65,000 candidates are locked.
    (configured.to_owned(), None)
}

/// Takes the lock of `log`, which is held until the returned lock file is closed.
fn try_lock(log: &Path) -> Result<File, TryLockError> {
    // The name begins with a dot, so that a pattern for the files of the log doesn't match it.
    let path = log.with_file_name(format!(
        ".{}.lock",
        log.file_name().unwrap_or_default().display()
    ));

    // If the lock file can't be opened for writing, an existing one can still be locked through a
    // read-only handle.
    let file = File::options()
        .append(true)
        .create(true)
        .open(&path)
        .or_else(|_| File::open(&path))
        .map_err(TryLockError::Error)?;
    file.try_lock().map(|()| file)
}
