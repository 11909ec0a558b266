//! Temporary directories inside the data directory.

use std::path::{Path, PathBuf};

use keswick_base::os::atomic_file::parent_of;
use keswick_base::os::system;

use super::{COPY_DIR, DataDir, DirError, remove_directory, to_dir_error};

/// An empty directory below `<dir>/recovery/`, which is removed with its content when this value is
/// dropped.
pub(crate) struct ScratchDir(PathBuf);

impl ScratchDir {
    /// Creates the directory `name`, and removes what an earlier process has left in it.
    pub(crate) fn create(dir: &DataDir, name: &str) -> Result<Self, DirError> {
        let path = dir.path().join(COPY_DIR).join(name);
        remove_directory(&path)?;
        system::create_private_directories(&path)
            .map_err(to_dir_error("create directory", &path))?;
        Ok(Self(path))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        // Ignore the errors: the parent may have other content, and the next start removes
        // leftovers.
        let _ = remove_directory(&self.0);
        let _ = std::fs::remove_dir(parent_of(&self.0));
    }
}
