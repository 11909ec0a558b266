//! Names of the files of the log mirror (`storage::log::mirror`).

use std::io;
use std::path::{Path, PathBuf};

/// Name prefix of the mirror's files. Their number is appended to it.
const FILE_PREFIX: &str = "mirror-";

/// Returns whether `path` is a file of a mirror.
pub(crate) fn is_mirror_file(path: &Path) -> bool {
    file_number(path).is_some()
}

fn file_number(path: &Path) -> Option<u64> {
    let name = path.file_name()?.to_str()?;
    name.strip_prefix(FILE_PREFIX)?.parse().ok()
}

pub(crate) fn file_path(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{FILE_PREFIX}{number}"))
}

/// Returns the numbers of the mirror's files in ascending order.
pub(crate) fn file_numbers(directory: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        numbers.extend(file_number(&entry?.path()));
    }

    numbers.sort_unstable();
    Ok(numbers)
}
