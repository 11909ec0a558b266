//! Notices that files have changed, so that renewed certificates are used without a signal.

use std::fmt;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use super::system::FileVersion;

/// Files and directories, and their versions at the last check. Symbolic links are followed.
#[derive(Clone)]
pub struct WatchedFiles {
    paths: Vec<PathBuf>,
    versions: Vec<Option<FileVersion>>,
}

impl WatchedFiles {
    /// Starts watching `paths`. Must be called before the files are read, or a change could be
    /// missed.
    pub fn new(paths: Vec<PathBuf>) -> Self {
        let versions = read_versions(&paths);
        Self { paths, versions }
    }

    /// Returns whether a file has changed, appeared or disappeared since the last call.
    pub fn take_change(&mut self) -> bool {
        let current = read_versions(&self.paths);
        let has_changed = current != self.versions;
        self.versions = current;
        has_changed
    }
}

/// Returns the versions of the files at `paths`, and of the files in those that are directories.
fn read_versions(paths: &[PathBuf]) -> Vec<Option<FileVersion>> {
    let version = |path: &Path| Some(FileVersion::of(&path.metadata().ok()?));

    let mut versions = Vec::new();
    for path in paths {
        versions.push(version(path));
        // Ignore the errors: a path that is no readable directory has no entries to watch.
        let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
        versions.extend(entries.map(|entry| version(&entry.path())));
    }
    versions
}

/// A value that is read from files, and read again when they have changed. The last valid value is
/// kept.
pub struct Reloaded<T> {
    state: Mutex<(WatchedFiles, T)>,
    read: Box<dyn Fn() -> Result<T, String> + Send + Sync>,
}

impl<T: Clone> Reloaded<T> {
    /// Gets the first value from `read`, which reads the files at `paths`.
    ///
    /// # Errors
    ///
    /// The error of `read`.
    pub fn new<E: ToString>(
        paths: Vec<PathBuf>,
        read: impl Fn() -> Result<T, E> + Send + Sync + 'static,
    ) -> Result<Self, E> {
        let files = WatchedFiles::new(paths);
        Ok(Self {
            state: Mutex::new((files, read()?)),
            read: Box::new(move || read().map_err(|error| error.to_string())),
        })
    }

    /// Returns the current value. Accesses the file system, so it is meant for rare events such as
    /// a new connection.
    pub fn current(&self) -> T {
        let (files, value) = &mut *self.state.lock();
        if files.take_change() {
            match (self.read)() {
                Ok(new_value) => *value = new_value,
                Err(error) => tracing::warn!(
                    "failed to use a changed file: {error}; its former content stays in use"
                ),
            }
        }
        value.clone()
    }
}

impl<T> fmt::Debug for Reloaded<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Leave out the value, which may be a private key.
        f.write_str("Reloaded")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_valid_content_is_used() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("number");
        std::fs::write(&path, "1").expect("written");
        for watched in [path.clone(), folder.path().to_owned()] {
            let file = path.clone();
            let read = move || {
                std::fs::read_to_string(&file)
                    .unwrap_or_default()
                    .parse::<u32>()
            };
            let number = Reloaded::new(vec![watched], read).expect("a number");
            for (content, expected) in [("22", 22), ("invalid", 22), ("333", 333)] {
                std::fs::write(&path, content).expect("written");
                assert_eq!(number.current(), expected);
            }
        }
    }
}
