//! Treats directories as volumes that can be copied, restored and unmounted.

use std::path::{Path, PathBuf};

use tempfile::TempDir;

/// Copies a directory recursively.
pub(crate) fn copy_directory(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("directory");
    for entry in std::fs::read_dir(from).expect("directory") {
        let entry = entry.expect("entry");
        let target = to.join(entry.file_name());
        if entry.file_type().expect("type").is_dir() {
            copy_directory(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).expect("copy");
        }
    }
}

/// A point-in-time copy of a directory.
pub(crate) struct DiskCopy {
    place: TempDir,
}

impl DiskCopy {
    /// Copies `directory`, which must not be written to in the meantime.
    pub(crate) fn of(directory: &Path) -> Self {
        let place = tempfile::tempdir().expect("directory");
        copy_directory(directory, &place.path().join("copy"));
        Self { place }
    }

    /// Replaces `directory` with this copy.
    pub(crate) fn restore_over(&self, directory: &Path) {
        std::fs::remove_dir_all(directory).expect("remove");
        self.restore_to(directory);
    }

    /// Restores this copy to `directory`, which must not exist yet.
    pub(crate) fn restore_to(&self, directory: &Path) {
        copy_directory(&self.place.path().join("copy"), directory);
    }
}

/// A directory that has been moved aside to simulate an unmounted volume.
pub(crate) struct UnmountedVolume {
    mount: PathBuf,
    aside: PathBuf,
}

impl UnmountedVolume {
    /// Moves the directory `mount` aside. If `leaves_mount_point`, an empty directory takes its place.
    pub(crate) fn unmount(mount: PathBuf, leaves_mount_point: bool) -> Self {
        let aside = mount.with_extension("aside");
        std::fs::rename(&mount, &aside).expect("rename");
        if leaves_mount_point {
            std::fs::create_dir(&mount).expect("directory");
        }
        Self { mount, aside }
    }

    /// Moves the directory back, deleting whatever is in its place.
    pub(crate) fn remount(self) {
        if self.mount.exists() {
            std::fs::remove_dir_all(&self.mount).expect("remove");
        }
        std::fs::rename(&self.aside, &self.mount).expect("rename");
    }
}
