//! Tracks how long this node has supported its feature level, across restarts.
//!
//! Each release supports the features up to a numbered *feature level*. Once the cluster has raised
//! its level, older releases can't be used anymore. The cluster therefore raises it only after a
//! minimum time, in which an upgrade can still be rolled back, see `raft::levels`.

use std::path::Path;
use std::time::{Duration, SystemTime};

use keswick_state_machine::level::supported;
use keswick_storage::{DirError, StorageHandle, replace_file};

/// File that stores the supported feature level. Its modification time shows when this node first
/// ran a release that supports the level.
const FILE: &str = "supports";

/// Second line of [`FILE`] while no release with another feature level has used the data directory.
const SINCE_CREATION: &str = "since this directory was created\n";

/// Facts about the data directory at the start of the node.
#[derive(Clone, Copy, Default)]
struct DirectoryState {
    /// Whether the node has not applied any log entry yet.
    is_empty: bool,
    /// Whether an older release may have used the directory since the last start of this release.
    /// Also true at the very first start, because the storage can't tell the two cases apart.
    was_downgraded: bool,
    /// Whether the node took part in founding the cluster, and the members have not changed since.
    is_initial_member: bool,
}

/// Returns how long this node has supported its feature level. Performs blocking I/O.
///
/// Returns zero if the file that tracks this is missing or can't be written, or if the node was
/// downgraded since its last start. Returns [`Duration::MAX`] if the node bootstrapped the cluster
/// with this feature level, because it then has no upgrade that could be rolled back.
pub(crate) fn read(storage: &StorageHandle) -> Duration {
    let path = storage.directory().join(FILE);
    let directory = DirectoryState {
        is_empty: storage.applied().load().last_applied.is_none(),
        was_downgraded: storage.was_used_by_older_release(),
        is_initial_member: storage.is_initial_member(),
    };

    read_at(&path, SystemTime::now(), directory).unwrap_or_else(|error| {
        tracing::warn!(%error, "failed to record when this node first supported its feature level: \
                                {}", path.display());
        Duration::ZERO
    })
}

/// Returns the age that the file at `path` shows at the time `now`. Rewrites the file, which resets
/// the age, if it names another level or the node was downgraded.
fn read_at(path: &Path, now: SystemTime, directory: DirectoryState) -> Result<Duration, DirError> {
    let level = format!("level {}\n", supported());
    let level_since_creation = format!("{level}{SINCE_CREATION}");
    let stored = std::fs::read_to_string(path).ok();
    let is_since_creation = stored.as_ref() == Some(&level_since_creation);
    let has_current_level = is_since_creation || stored.as_ref() == Some(&level);

    if has_current_level && !directory.was_downgraded {
        // The node has founded the cluster with this level, so there is no upgrade to roll back.
        if is_since_creation && directory.is_initial_member {
            return Ok(Duration::MAX);
        }

        // Treat an unknown modification time, or one in the future, as an age of zero. That is
        // safe, because it only delays raising the level.
        let since = path.metadata().and_then(|file| file.modified());
        let age = since.ok().and_then(|since| now.duration_since(since).ok());
        return Ok(age.unwrap_or_default());
    }

    // The file must be rewritten. Mark it with `SINCE_CREATION` only in a new directory. An empty
    // database alone doesn't prove that, because it may have been rebuilt after an upgrade, so the
    // file must also show no earlier use.
    let is_new_directory = directory.is_empty && (stored.is_none() || is_since_creation);
    let text = if is_new_directory {
        level_since_creation
    } else {
        level
    };
    replace_file(path, text.as_bytes())?;
    Ok(Duration::ZERO)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    /// The very first start, at which the storage also reports `was_downgraded`.
    const NEW: DirectoryState = DirectoryState {
        is_empty: true,
        was_downgraded: true,
        is_initial_member: false,
    };
    const FOUNDER: DirectoryState = DirectoryState {
        is_empty: false,
        was_downgraded: false,
        is_initial_member: true,
    };
    const DOWNGRADED_FOUNDER: DirectoryState = DirectoryState {
        was_downgraded: true,
        ..FOUNDER
    };

    /// Starts a node in each of the states in turn, and returns the age in hours that the last
    /// start reports a little more than an hour later. `None` stands for [`Duration::MAX`].
    fn hours_after(path: &Path, starts: &[DirectoryState]) -> Option<u64> {
        let later = SystemTime::now() + HOUR * 3 / 2;
        let ages: Vec<_> = starts
            .iter()
            .map(|state| read_at(path, later, *state))
            .map(|age| age.expect("an age"))
            .collect();
        let age = ages.last().filter(|age| **age != Duration::MAX)?;
        Some(age.as_secs() / HOUR.as_secs())
    }

    #[test]
    fn the_age_grows_until_the_supported_level_changes() {
        let folder = tempfile::tempdir().expect("a directory");
        let path = folder.path().join(FILE);
        // This founder was upgraded: it never starts as `NEW`, so its file lacks `SINCE_CREATION`,
        // and it gets an ordinary age.
        let restart = || hours_after(&path, &[FOUNDER]);

        // The first start writes the file, and later starts report its age.
        assert_eq!([restart(), restart(), restart()], [0, 1, 1].map(Some));

        // Another level in the file resets the age, and so does a downgrade.
        std::fs::write(&path, "level 0\n").expect("written");
        assert_eq!([restart(), restart()], [0, 1].map(Some));
        assert_eq!(hours_after(&path, &[DOWNGRADED_FOUNDER]), Some(0));

        let unwritable = folder.path().join("none/file");
        assert!(read_at(&unwritable, SystemTime::now(), FOUNDER).is_err());
    }

    #[test]
    fn only_a_founder_that_never_ran_another_level_has_nothing_to_wait_for() {
        let joined = DirectoryState::default();
        // Each case has the content of the file before the first start, the states at successive
        // starts, and the expected result of `hours_after`.
        for (stored, starts, expected) in [
            // A founder has nothing to wait for, even if it restarts before and after founding.
            (None, &[NEW, FOUNDER][..], None),
            (None, &[NEW, NEW, FOUNDER, FOUNDER], None),
            // A node that has joined later waits, and so does a founder that was downgraded.
            (None, &[NEW, joined], Some(1)),
            (None, &[NEW, DOWNGRADED_FOUNDER, FOUNDER], Some(1)),
            // A database that was rebuilt after an upgrade is empty until the log is applied again.
            (
                Some(format!("level {}\n", supported())),
                &[NEW, FOUNDER],
                Some(1),
            ),
            // The cluster was founded with an older release.
            (
                Some(format!("level 0\n{SINCE_CREATION}")),
                &[FOUNDER, FOUNDER],
                Some(1),
            ),
        ] {
            let folder = tempfile::tempdir().expect("a directory");
            let path = folder.path().join(FILE);
            if let Some(stored) = &stored {
                std::fs::write(&path, stored).expect("written");
            }

            assert_eq!(hours_after(&path, starts), expected, "{stored:?}");
        }
    }
}
