//! Searches files for text and secrets, including the files of a running server.

use std::io::{self, ErrorKind};
use std::path::Path;

/// Returns the path and content of every file below `directory`. Skips files that a running server removes or renames
/// before they are read.
pub(crate) fn files_below(directory: &Path) -> Vec<(String, Vec<u8>)> {
    let found = named_files_below(directory, |_| true, |_| true);
    assert!(!found.is_empty(), "no file is in {}", directory.display());
    found
}

/// Returns the path and content of the files below `directory` whose name passes `is_wanted`. Enters only directories
/// whose name passes `is_open`.
pub(crate) fn named_files_below(
    directory: &Path,
    is_open: impl Fn(&str) -> bool,
    is_wanted: impl Fn(&str) -> bool,
) -> Vec<(String, Vec<u8>)> {
    let mut found = Vec::new();
    let mut open = vec![directory.to_owned()];
    while let Some(path) = open.pop() {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if path.is_dir() {
            if path != directory && !is_open(&name) {
                continue;
            }
            let entries =
                std::fs::read_dir(&path).and_then(Iterator::collect::<io::Result<Vec<_>>>);
            let entries = none_if_not_found(entries, &path).unwrap_or_default();
            open.extend(entries.iter().map(std::fs::DirEntry::path));
        } else if is_wanted(&name)
            && let Some(content) = none_if_not_found(std::fs::read(&path), &path)
        {
            found.push((path.display().to_string(), content));
        }
    }
    found
}

fn none_if_not_found<T>(result: io::Result<T>, path: &Path) -> Option<T> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        other => Some(other.unwrap_or_else(|error| panic!("{}: {error}", path.display()))),
    }
}

/// Returns whether `content` contains `part`.
pub(crate) fn contains_bytes(content: &[u8], part: &[u8]) -> bool {
    let starts = content
        .iter()
        .enumerate()
        .filter(|(_, byte)| **byte == part[0]);
    starts
        .map(|(at, _)| &content[at..])
        .any(|rest| rest.starts_with(part))
}

/// Reads a directory while another thread creates and removes files as fast as it can.
#[test]
fn concurrently_removed_files_are_skipped() {
    let directory = tempfile::tempdir().expect("directory");
    std::fs::write(directory.path().join("stays"), "here").expect("write");
    let (one, other) = (directory.path().join("one"), directory.path().join("other"));
    let is_over = std::sync::atomic::AtomicBool::new(false);

    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(std::sync::atomic::Ordering::Relaxed) {
                std::fs::create_dir(&one).expect("create");
                std::fs::write(one.join("file"), "gone soon").expect("write");
                std::fs::rename(&one, &other).expect("rename");
                std::fs::remove_dir_all(&other).expect("remove");
            }
        });

        for _ in 0..2000 {
            let found = files_below(directory.path());
            assert!(
                found
                    .iter()
                    .any(|(_, content)| contains_bytes(content, b"here"))
            );
        }
        is_over.store(true, std::sync::atomic::Ordering::Relaxed);
    });
}
