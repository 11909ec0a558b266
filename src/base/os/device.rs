//! Finds the device that stores a file.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// Returns the ID of the device with `path`, or `None` if it is unknown. For a path that doesn't
/// exist yet, its nearest existing ancestor is used. Blocks while that device hangs.
pub fn device_of(path: &Path) -> Option<u64> {
    // The ancestors of a relative path don't include the working directory.
    let path = std::path::absolute(path).ok()?;
    let mut found = path.ancestors().filter_map(|path| path.metadata().ok());
    found.next().map(|metadata| metadata.dev())
}
