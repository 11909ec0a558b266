//! Keeps a migration from completing, so that a test can interrupt it.

use std::fs::File;
use std::path::{Path, PathBuf};

/// A file that prevents a migration from completing, however fast the migration is. Removed when dropped.
pub(crate) struct MigrationBlocker(PathBuf);

impl MigrationBlocker {
    /// Blocks the migration with a key in the source directory that sorts last and is too large to read.
    pub(crate) fn in_source(directory: &Path) -> Self {
        Self::of_size(directory, 2 << 20)
    }

    /// Blocks the migration with a key in the target directory that didn't come from the source.
    pub(crate) fn in_target(directory: &Path) -> Self {
        Self::of_size(directory, 1)
    }

    fn of_size(directory: &Path, bytes: u64) -> Self {
        std::fs::create_dir_all(directory).expect("a directory");

        let path = directory.join("z-in-the-way");
        let file = File::create_new(&path).expect("a file");
        file.set_len(bytes).expect("room");
        Self(path)
    }
}

impl Drop for MigrationBlocker {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}
