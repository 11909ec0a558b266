//! The file `VERSION`, which states the releases that may use a data directory.
//!
//! The content of the file depends on the [feature level](keswick_state_machine::Level) that the
//! data needs:
//!
//! ```text
//! level 0       keswick data 1
//! from 1 on     keswick 0.2.0 or newer
//!               keswick data 1, level 1
//! ```
//!
//! Keswick's first release knows no levels. It rejects any other content than that of level 0, and
//! quotes the first line in its error message. That line therefore names the required release.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use keswick_base::os::system::{self, FileExt as _};
use keswick_state_machine::level::{Level, MinimumRelease, supported};
use parking_lot::Mutex;

use super::{DirError, replace_file, temporary_path};

/// Content of `VERSION` at feature level 0.
pub(super) const LEVEL_0_CONTENT: &str = "keswick data 1\n";

/// Text that precedes the feature level in `VERSION`.
const LEVEL_PREFIX: &str = "keswick data 1, level ";

/// The `VERSION` file of an open data directory.
///
/// The file is kept open, so that it can still be overwritten if no new file can be created, for
/// example because the inodes are used up or the directory has another owner. This matters because
/// all members write the file when they get the log entry that raises the level. If they shared
/// such a problem, they would all stop at once.
#[derive(Debug)]
pub(super) struct VersionFile {
    path: PathBuf,
    /// `None` if the file can't be opened for writing.
    file: Mutex<Option<File>>,
}

impl VersionFile {
    pub(super) fn open(path: PathBuf) -> Self {
        let file = Mutex::new(open_for_writing(&path));
        Self { path, file }
    }

    /// Durably records that the data needs the feature level `required`. The change is atomic,
    /// unless no file can be created.
    pub(super) fn write(&self, required: &MinimumRelease) -> Result<(), DirError> {
        let content = file_content(required);
        let mut file = self.file.lock();
        match (replace_file(&self.path, content.as_bytes()), &*file) {
            (Ok(()), _) => {
                // The open handle refers to the file that was just replaced.
                *file = open_for_writing(&self.path);
                Ok(())
            }
            // `replace_file` has left no temporary file, so presumably it couldn't create one.
            // Overwrite the open file in place. If that fails too, report the first error.
            (Err(error), Some(file)) if !temporary_path(&self.path).exists() => {
                overwrite(file, content.as_bytes()).map_err(|_| error)
            }
            (Err(error), _) => Err(error),
        }
    }
}

fn open_for_writing(path: &Path) -> Option<File> {
    OpenOptions::new().write(true).open(path).ok()
}

/// Durably overwrites the content of `file`. Fails if the file has been replaced or removed.
fn overwrite(file: &File, content: &[u8]) -> io::Result<()> {
    if system::is_deleted(&file.metadata()?) {
        return Err(io::ErrorKind::NotFound.into());
    }

    file.write_all_at(content, 0)?;
    file.set_len(content.len() as u64)?;
    file.sync_all()
}

/// Returns the content of `VERSION` for data that needs the feature level `required`.
fn file_content(required: &MinimumRelease) -> String {
    let MinimumRelease { level, release } = required;
    format!("keswick {release} or newer\n{LEVEL_PREFIX}{level}\n")
}

/// Parses the content of `VERSION` and returns the feature level.
///
/// # Errors
///
/// `VersionError` if the level is higher than this program supports, or the format is unknown.
pub(super) fn parse_level(text: &str) -> Result<Level, VersionError> {
    if text == LEVEL_0_CONTENT {
        return Ok(0);
    }

    let (first_line, rest) = text.split_once('\n').unwrap_or((text, ""));
    let level = rest
        .lines()
        .next()
        .and_then(|line| line.strip_prefix(LEVEL_PREFIX));

    // Limit the length, because error messages quote the line.
    let first_line = first_line.chars().take(40).collect();
    match level.and_then(|level| level.parse().ok()) {
        Some(level) if level <= supported() => Ok(level),
        Some(_) => Err(VersionError::Newer(first_line)),
        None => Err(VersionError::Unknown(first_line)),
    }
}

/// Why this program must not use a directory.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum VersionError {
    /// The directory needs a newer release. Contains the first line of `VERSION`, which names that
    /// release.
    Newer(String),
    /// The format of `VERSION` is unknown. Holds its first line.
    Unknown(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_names_the_release_and_fits_the_error_of_the_first_release() {
        let required = MinimumRelease {
            level: 12,
            release: "1234.5678.9999".to_owned(),
        };
        let text = file_content(&required);
        let first_line = text.lines().next().expect("a line");
        assert_eq!(first_line, "keswick 1234.5678.9999 or newer");
        assert!(first_line.len() <= 40);
        assert_eq!(
            parse_level(&text),
            Err(VersionError::Newer(first_line.to_owned()))
        );
    }

    #[test]
    fn a_version_file_written_by_this_program_is_accepted() {
        let required = MinimumRelease::of(supported()).expect("a level above 0");
        assert_eq!(parse_level(&file_content(&required)), Ok(supported()));
        assert_eq!(parse_level(LEVEL_0_CONTENT), Ok(0));
        for other in [
            "",
            "keswick data 2\n",
            "x\nkeswick data 1, level x\n",
            "x\n\n",
        ] {
            let result = parse_level(other);
            assert!(
                matches!(result, Err(VersionError::Unknown(_))),
                "{result:?}"
            );
        }
    }
}
