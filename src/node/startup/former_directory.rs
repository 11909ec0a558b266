//! Reminds the operator of a former data directory, which may have the only copy of some keys.
//!
//! The procedures of the manual move a data directory to `<path>.old`, and end with a merge of its keys. If the merge is
//! forgotten, the cluster is healthy, but reports these keys as not found.

use std::path::{Path, PathBuf};

/// Logs a warning if there is a former data directory next to `data_directory`.
pub(in crate::node) fn warn_if_present(data_directory: &Path) {
    if let Some(former) = find(data_directory) {
        tracing::warn!(
            "the former data directory '{0}' may have keys that the cluster lacks. Save them with \
             `kes cluster recover --config FILE --data {0} --save SNAPSHOT`, add them with \
             `kes cluster snapshot merge SNAPSHOT`, then remove or rename the directory",
            former.display()
        );
    }
}

/// Returns a former data directory next to `data_directory`, including those that `kes cluster reset` has moved aside.
pub(in crate::node) fn find_any(data_directory: &Path) -> Option<PathBuf> {
    let name = data_directory.file_name()?.to_string_lossy();
    let is_former = |path: &PathBuf| {
        let found = path.file_name().unwrap_or_default().to_string_lossy();
        let suffix = found.strip_prefix(&*name).unwrap_or_default();
        suffix.starts_with(".removed") && path.is_dir()
    };
    find(data_directory).or_else(|| {
        let entries = std::fs::read_dir(data_directory.with_file_name(".")).ok()?;
        entries.flatten().map(|entry| entry.path()).find(is_former)
    })
}

fn find(data_directory: &Path) -> Option<PathBuf> {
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
        for (name, found) in [
            ("kes.data", Some(&former)),
            ("kes.data/", Some(&former)),
            ("kes", None),
        ] {
            assert_eq!(find(&parent.path().join(name)).as_ref(), found, "{name}");
        }
    }
}
