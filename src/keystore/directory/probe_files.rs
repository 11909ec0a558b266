//! Probe files, which nodes use to check that they all see the same directory. A copy of the
//! directory has the same keys, but lacks a probe file that was just created.
//!
//! Probe files are named like temporary files, so they don't appear in key listings (including
//! those of other programs) and are removed when they are stale.

use rustix::fs::{AtFlags, statat, unlinkat};
use rustix::io::Errno;

use super::{Directory, stale};
use crate::StoreError;

impl Directory {
    /// Creates a probe file and returns its name, or `None` if the file can't be written.
    pub(crate) fn create_probe_file(&self) -> Option<String> {
        let marker = stale::temporary_name().ok()?;
        let write_result = self.with_path_check(|| self.write_exclusive(&marker, &[]));
        write_result.is_ok().then_some(marker)
    }

    /// Returns whether the probe file `marker` exists in this directory.
    pub(crate) fn has_probe_file(&self, marker: &str) -> Result<bool, StoreError> {
        if !stale::is_temporary_name(marker) {
            return Ok(false);
        }
        self.with_path_check(
            || match statat(&self.opened, marker, AtFlags::SYMLINK_NOFOLLOW) {
                Ok(_) => Ok(true),
                Err(Errno::NOENT) => Ok(false),
                Err(source) => Err(self.io_failed("find", self.path.join(marker), source.into())),
            },
        )
    }

    /// Removes a probe file. Ignores errors, because a leftover probe file is harmless.
    pub(crate) fn remove_probe_file(&self, marker: &str) {
        if stale::is_temporary_name(marker) {
            let _ = unlinkat(&self.opened, marker, AtFlags::empty());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_marker_is_found_only_in_the_same_directory() {
        let root = tempfile::tempdir().expect("a directory");
        let open = |name: &str| Directory::open(&root.path().join(name), "fs").expect("opened");
        let (first, same, other) = (open("a"), open("a"), open("b"));
        let marker = first.create_probe_file().expect("a mark");
        assert!(same.has_probe_file(&marker).expect("known"));
        assert!(!other.has_probe_file(&marker).expect("known"));
        assert!(same.list("", None, 9).expect("a page").names.is_empty());
        // The functions for probe files can't be used to probe or remove other files.
        std::fs::write(root.path().join("a/key"), "x").expect("a file");
        assert!(!first.has_probe_file("key").expect("known"));
        first.remove_probe_file("key");
        first.get("key").expect("still there");
        first.remove_probe_file(&marker);
        assert!(!same.has_probe_file(&marker).expect("known"));
    }

    #[test]
    fn no_marker_is_created_in_a_read_only_directory() {
        let root = tempfile::tempdir().expect("a directory");
        let directory = Directory::open(root.path(), "fs").expect("opened");
        let mode = |mode| std::fs::set_permissions(root.path(), PermissionsExt::from_mode(mode));
        mode(0o500).expect("read-only");
        // The superuser can write even to a read-only directory.
        let may_write = std::fs::write(root.path().join("x"), "").is_ok();
        assert_eq!(directory.create_probe_file().is_some(), may_write);
        mode(0o700).expect("writable");
    }
}
