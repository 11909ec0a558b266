//! Tracks how long this node has supported its feature level, across restarts. The cluster raises its level only after
//! a minimum time, see `raft::levels`.

use std::io;
use std::path::Path;
use std::time::{Duration, SystemTime};

use crate::machine::level::supported;

/// File that stores the supported feature level. Its modification time shows when this node first ran a release that
/// supports the level.
const FILE: &str = "supports";

/// Returns how long this node has supported its feature level. Returns zero if the file that tracks this is missing or
/// can't be written, or if the node was downgraded since its last start. Performs blocking I/O.
pub(super) fn read(data: &Path, was_downgraded: bool) -> Duration {
    let path = data.join(FILE);
    read_at(&path, SystemTime::now(), was_downgraded).unwrap_or_else(|error| {
        tracing::warn!(%error, "failed to record when this node first supported its feature level: {}", path.display());
        Duration::ZERO
    })
}

fn read_at(path: &Path, now: SystemTime, was_downgraded: bool) -> io::Result<Duration> {
    let own = format!("level {}\n", supported());
    if let Ok(known) = std::fs::read_to_string(path)
        && known == own
        && !was_downgraded
    {
        let since = path.metadata()?.modified()?;
        // A modification time in the future only delays raising the level.
        return Ok(now.duration_since(since).unwrap_or_default());
    }
    std::fs::write(path, own)?;
    Ok(Duration::ZERO)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_age_grows_until_the_supported_level_changes() {
        let folder = tempfile::tempdir().expect("a directory");
        let path = folder.path().join(FILE);
        let later = SystemTime::now() + Duration::from_secs(3600);
        let age = |path: &Path| read_at(path, later, false).expect("an age").as_secs();
        assert_eq!(age(&path), 0);
        assert!(age(&path) >= 3599);
        assert!(age(&path) >= 3599);
        std::fs::write(&path, "level 0\n").expect("written");
        assert_eq!(age(&path), 0);
        assert!(age(&path) >= 3599);
        assert_eq!(read(folder.path(), false).as_secs(), 0);
        assert_eq!(read_at(&path, later, true).expect("an age"), Duration::ZERO);
        assert!(read_at(&folder.path().join("none/file"), later, false).is_err());
    }
}
