//! Finds files that the user of the server cannot use, typically because they were created while it ran as root.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::{Access, access};
use rustix::process::{getegid, geteuid};

/// Maximum duration of a search. A large directory on a network file system is checked only in part.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns a warning if this user cannot read all key files in `directory`. Blocks.
pub(super) fn unreadable_keys_warning(directory: &Path) -> Option<String> {
    warning(directory, Access::READ_OK, "read", 0)
}

/// Returns a warning if this user cannot write all files of the data directory. Blocks.
pub(super) fn unwritable_data_warning(directory: &Path) -> Option<String> {
    warning(directory, Access::READ_OK | Access::WRITE_OK, "write", 2)
}

/// Checks the files in `directory`, and in its subdirectories down to `depth`, for the `needed` access.
fn warning(directory: &Path, needed: Access, verb: &str, depth: usize) -> Option<String> {
    let deadline = Instant::now() + SEARCH_TIMEOUT;
    let (mut first, mut count) = (None::<PathBuf>, 0_u64);
    let mut directories = vec![(directory.to_owned(), depth)];
    while let Some((next, depth)) = directories.pop() {
        // Ignore errors: files may be deleted during the search, and the server reports an unreadable directory itself.
        let entries = std::fs::read_dir(next).into_iter().flatten().flatten();
        for entry in entries.take_while(|_| Instant::now() < deadline) {
            let (path, is_directory) = (
                entry.path(),
                entry.file_type().is_ok_and(|kind| kind.is_dir()),
            );
            if is_directory && (depth == 0 || entry.file_name() == "lost+found") {
                continue;
            }
            if access(&path, needed).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
            {
                count += 1;
                first.get_or_insert(path);
            } else if is_directory {
                directories.push((path, depth - 1));
            }
        }
    }
    let (user, group) = (geteuid().as_raw(), getegid().as_raw());
    Some(format!(
        "this user cannot {verb} {count} of the files in '{directory}', such as '{}'. If they were created by another \
         user, run as root: chown -R {user}:{group} '{directory}'",
        first?.display(),
        directory = directory.display()
    ))
}
