//! Finds files that the user of the server cannot use, typically because they were created while it
//! ran as root.

use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use keswick_base::limits::HUNG_DISK_TIME;
use keswick_base::os::atomic_file::parent_of;
use keswick_base::os::system;
use keswick_base::tasks::detached::DetachedWork;

use crate::error::NodeError;

/// Maximum duration of a search. A large directory on a network file system is checked only in
/// part.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);

/// Levels of subdirectories that are searched in the data directory.
const DATA_DIRECTORY_DEPTH: usize = 2;

/// Search depth that skips all subdirectories.
const NO_SUBDIRECTORIES: usize = 0;

/// The files that a server opens for writing when it starts.
pub(crate) struct WrittenFiles {
    /// The data directory of a cluster node.
    pub(crate) data: Option<PathBuf>,
    /// The current file of the audit log. The names of its other files begin with the name of this
    /// file.
    pub(crate) audit_log: Option<PathBuf>,
}

impl WrittenFiles {
    /// Returns a warning for each place with files that this user cannot write. Blocks.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let data = self.data.as_deref().and_then(|path| {
            denied_files_warning(
                path,
                &denied_files(path, system::check_writable, DATA_DIRECTORY_DEPTH),
                "write",
            )
        });
        data.into_iter().chain(self.audit_log_warning()).collect()
    }

    /// Adds the [warnings](Self::warnings) to the `error` of a failed start, because they are its
    /// likely cause. Returns the error alone if there are none, or if the search hangs on a disk.
    pub(crate) async fn explain(self, error: NodeError) -> NodeError {
        let mut search = DetachedWork::start("folder-check", move || self.warnings());
        match search.result_by(HUNG_DISK_TIME).await {
            Some(Ok(warnings)) if !warnings.is_empty() => {
                NodeError::InaccessibleFiles(Box::new(error), warnings.join("; "))
            }
            _ => error,
        }
    }

    /// Returns a warning if this user cannot write a file of the audit log. Ignores other files,
    /// because other programs may use the same directory.
    fn audit_log_warning(&self) -> Option<String> {
        let path = self.audit_log.as_deref()?;
        let prefix = path.file_name()?.as_encoded_bytes();
        let has_prefix = |name: &OsStr| name.as_encoded_bytes().starts_with(prefix);
        let first = denied_files(parent_of(path), system::check_writable, NO_SUBDIRECTORIES)
            .into_iter()
            .find(|file| file.file_name().is_some_and(has_prefix))?;

        Some(format!(
            "this user cannot write '{}'. If another user has created files of the audit log, run \
             as root: chown {} '{}'*",
            first.display(),
            system::user_and_group(),
            path.display()
        ))
    }
}

/// Returns a warning if this user cannot read all key files in `directory`. Blocks.
pub(crate) fn unreadable_keys_warning(directory: &Path) -> Option<String> {
    denied_files_warning(
        directory,
        &denied_files(directory, system::check_readable, NO_SUBDIRECTORIES),
        "read",
    )
}

/// Returns the files in `directory`, and in its subdirectories down to `depth`, for which
/// `check` is denied.
fn denied_files(
    directory: &Path,
    check: fn(&Path) -> io::Result<()>,
    depth: usize,
) -> Vec<PathBuf> {
    let deadline = Instant::now() + SEARCH_TIMEOUT;
    let mut denied = Vec::new();
    let mut directories = vec![(directory.to_owned(), depth)];
    while let Some((next, depth)) = directories.pop() {
        // Ignore errors: files may be deleted during the search, and the server reports an
        // unreadable directory itself.
        let entries = std::fs::read_dir(next).into_iter().flatten().flatten();
        for entry in entries.take_while(|_| Instant::now() < deadline) {
            let path = entry.path();
            let is_directory = entry.file_type().is_ok_and(|kind| kind.is_dir());
            // `lost+found` belongs to root at the top of a volume, and the server never uses it.
            if is_directory && (depth == 0 || entry.file_name() == "lost+found") {
                continue;
            }

            if check(&path).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied) {
                denied.push(path);
            } else if is_directory {
                directories.push((path, depth - 1));
            }
        }
    }

    denied
}

/// Returns a warning about the `denied` files of `directory`, or `None` if there are none.
fn denied_files_warning(directory: &Path, denied: &[PathBuf], verb: &str) -> Option<String> {
    let example = denied.first()?;
    Some(format!(
        "this user cannot {verb} {} of the files in '{directory}', such as '{}'. If they were \
         created by another user, run as root: chown -R {} '{directory}'",
        denied.len(),
        example.display(),
        system::user_and_group(),
        directory = directory.display()
    ))
}
