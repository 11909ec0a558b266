//! Tracks how long this node has supported its [feature level](keswick_state_machine::Level),
//! across restarts.
//!
//! Once the cluster has raised its level, older releases can't be used anymore. The cluster
//! therefore raises it only after a minimum time, in which an upgrade can still be rolled back, see
//! `raft::levels`.

use std::path::Path;
use std::time::{Duration, SystemTime};

use keswick_state_machine::level::supported;
use keswick_storage::{DirError, StorageHandle, replace_file};

/// File that stores the supported feature level. Its modification time shows when this node first
/// ran a release that supports the level.
const FILE: &str = "supports";

/// Returns how long this node has supported its feature level. Performs blocking I/O.
///
/// Returns zero if the file that tracks this is missing or can't be written.
pub(crate) fn read(storage: &StorageHandle) -> Duration {
    let path = storage.directory().join(FILE);
    read_at(&path, SystemTime::now()).unwrap_or_else(|error| {
        tracing::warn!(%error, "failed to record when this node first supported its feature level: \
                                {}", path.display());
        Duration::ZERO
    })
}

/// Returns the age that the file at `path` shows at the time `now`. Rewrites the file, which resets
/// the age, if its first line names another level.
fn read_at(path: &Path, now: SystemTime) -> Result<Duration, DirError> {
    let line = format!("level {}\n", supported());
    if !std::fs::read_to_string(path).is_ok_and(|stored| stored.starts_with(&line)) {
        replace_file(path, line.as_bytes())?;
        return Ok(Duration::ZERO);
    }

    // Treat an unknown modification time, or one in the future, as an age of zero. That is safe,
    // because it only delays raising the level.
    let since = path.metadata().and_then(|file| file.modified());
    let age = since.ok().and_then(|since| now.duration_since(since).ok());
    Ok(age.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_age_grows_until_the_supported_level_changes() {
        let folder = tempfile::tempdir().expect("a directory");
        let path = folder.path().join(FILE);
        let later = SystemTime::now() + Duration::from_mins(90);
        let hours_at_start = || read_at(&path, later).expect("an age").as_secs() / 3600;

        // The first start writes the file, and later starts report its age.
        assert_eq!([(); 3].map(|()| hours_at_start()), [0, 1, 1]);

        // Another level in the file, as after a downgrade, resets the age.
        std::fs::write(&path, "level 0\n").expect("written");
        assert_eq!([(); 2].map(|()| hours_at_start()), [0, 1]);

        assert!(read_at(&folder.path().join("none/file"), later).is_err());
    }
}
