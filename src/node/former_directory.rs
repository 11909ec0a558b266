//! Finds former data directories and their snapshots, which may have the only copy of some keys.
//!
//! Repair procedures in the manual move a data directory to `<path>.old`, and `kes cluster reset`
//! moves it to a name that begins with `<path>.removed`. As a last step, the operator saves its
//! keys as a snapshot file and merges that into the cluster. If the merge is forgotten, the cluster
//! is healthy, but reports these keys as not found.

use std::path::{Path, PathBuf};

/// Logs a warning if `<data_directory>.old` exists.
pub(crate) fn warn_if_present(data_directory: &Path) {
    if let Some(former) = find_old_directory(data_directory) {
        tracing::warn!(
            "the former data directory '{0}' may have keys that the cluster lacks. Save them with \
             `kes cluster recover --config FILE --data {0} --save SNAPSHOT`, add them with \
             `kes cluster snapshot merge SNAPSHOT`, then move both off the host, and keep them; \
             see 'Archive old data' in operate/backup.md",
            former.display()
        );
    }
}

/// Returns a former data directory next to `data_directory`, including those that
/// `kes cluster reset` has moved aside.
pub(crate) fn find_any(data_directory: &Path) -> Option<PathBuf> {
    all(data_directory).into_iter().next()
}

/// Returns the former data directories next to `data_directory` that a node has used.
pub fn with_data(data_directory: &Path) -> Vec<PathBuf> {
    let mut paths = all(data_directory);
    // Every initialized data directory has this file. If the check fails, assume that it exists.
    paths.retain(|directory| directory.join("node.json").try_exists().unwrap_or(true));
    paths
}

/// Returns all former data directories next to `data_directory`.
pub(crate) fn all(data_directory: &Path) -> Vec<PathBuf> {
    let prefix = format!(
        "{}.removed",
        data_directory.file_name().unwrap_or_default().display()
    );
    let left_by_resets = siblings(data_directory, |name| name.starts_with(&prefix));
    find_old_directory(data_directory)
        .into_iter()
        .chain(left_by_resets.into_iter().filter(|path| path.is_dir()))
        .collect()
}

/// Returns the path for a snapshot of the former data directory in which the node `name` had the ID
/// `id`.
pub fn snapshot_path(data_directory: &Path, name: &str, id: u64) -> PathBuf {
    absolute(data_directory).with_file_name(format!("{name}-{id:016x}.snapshot"))
}

/// Returns the existing files that have the [`snapshot_path`] of the node `name`, with any ID.
pub fn snapshots(data_directory: &Path, name: &str) -> Vec<PathBuf> {
    siblings(data_directory, |file| {
        let parts = file
            .strip_suffix(".snapshot")
            .and_then(|stem| stem.rsplit_once('-'));
        parts.is_some_and(|(node, id)| {
            node == name && id.len() == 16 && u64::from_str_radix(id, 16).is_ok()
        })
    })
}

/// Returns the sorted paths of the entries next to `path` whose names satisfy `is_wanted`. Skips
/// what can't be read.
fn siblings(path: &Path, is_wanted: impl Fn(&str) -> bool) -> Vec<PathBuf> {
    let mut paths = std::fs::read_dir(absolute(path).with_file_name(""))
        .into_iter()
        .flatten()
        .flatten()
        .filter(|entry| is_wanted(&entry.file_name().to_string_lossy()))
        .map(|entry| entry.path())
        .collect::<Vec<_>>();
    paths.sort();
    paths
}

fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

/// Returns `<data_directory>.old`, if that is a directory.
fn find_old_directory(data_directory: &Path) -> Option<PathBuf> {
    let mut name = data_directory.file_name()?.to_owned();
    name.push(".old");
    let former = data_directory.with_file_name(name);
    former.is_dir().then_some(former)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_directory_with_the_same_name_and_the_suffix_is_found() {
        let parent = tempfile::tempdir().expect("a directory");
        let former = parent.path().join("kes.data.old");
        std::fs::create_dir(&former).expect("a directory");
        for (name, expected) in [
            ("kes.data", Some(&former)),
            ("kes.data/", Some(&former)),
            ("kes", None),
        ] {
            assert_eq!(
                find_old_directory(&parent.path().join(name)).as_ref(),
                expected,
                "{name}"
            );
        }
    }
}
