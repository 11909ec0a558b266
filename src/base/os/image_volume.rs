//! Detects a directory of our container image on which no volume is mounted.

use std::path::Path;
use std::{fs, io};

use super::system;

/// The image has the file `DIRECTORY.needs-volume` beside such a directory. A file inside it would
/// be copied into new volumes.
const MARKER_EXTENSION: &str = "needs-volume";

/// Directory of the image that always has a volume.
const DATA_VOLUME: &str = "/var/lib/kes";

/// Checks that files in `directory` outlive the container, if the image marks it as a mount point.
///
/// # Errors
///
/// Fails if the directory is part of the container's own file system.
pub fn check_mounted(directory: &Path) -> io::Result<()> {
    let is_on_root = |path: &Path| {
        let device = |path| system::device(&fs::metadata(path).ok()?);
        device(path) == device(Path::new("/"))
    };

    // With some storage drivers, volumes are on the same device as the root directory. The check
    // would then be meaningless, so it applies only if the data volume is on another device.
    let is_unmounted =
        has_marker(directory) && is_on_root(directory) && !is_on_root(Path::new(DATA_VOLUME));
    if is_unmounted {
        return Err(io::Error::other(
            "the directory would disappear with the container; mount a volume or a folder of the \
             host there",
        ));
    }
    Ok(())
}

fn has_marker(directory: &Path) -> bool {
    // A path such as `.` gets no extension, and would be taken for its own marker.
    directory.file_name().is_some() && directory.with_extension(MARKER_EXTENSION).exists()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_working_directory_is_not_its_own_marker() {
        assert!(!has_marker(Path::new(".")) && !has_marker(Path::new("..")));
    }
}
