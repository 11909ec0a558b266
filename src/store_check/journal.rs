//! The file of `--resume`, from which an interrupted scan continues. A *scan* reads the objects of
//! an object store, to find those that are unreadable or not encrypted.
//!
//! The first line of the file describes the scan, and each further line has the results of one page
//! of a listing. A line that was cut off is dropped, so that a scan also continues after a crash.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, BufRead, BufReader, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};

use keswick_base::os::files::{FileError, failed};
use keswick_base::os::output_file::{self, PRIVATE};
use keswick_base::os::system;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::counts::Problem;
use crate::error::CheckError;
use crate::inspection::{ObjectState, PageMarker};

/// Maximum size of a line that is read. It suffices for a page with the longest names.
const LINE_BYTES_MAX: u64 = 64 << 20;

/// The first line of the file.
#[derive(Serialize, Deserialize)]
pub(crate) struct ScanHeader {
    /// URL of the store, with the bucket and the prefix.
    pub(crate) scanned: String,
    /// Whether the scan also reads the content of objects in remote tiers (`--read-tiers`).
    pub(crate) reads_tiers: bool,
    /// Start of the first run, in RFC 3339 format.
    pub(crate) began_at: String,
    /// For each key that the settings of the store name, the state of the key and of each version
    /// at the start of the first run. A key whose state could not be queried has no entry.
    pub(crate) keys: BTreeMap<String, BTreeSet<String>>,
}

/// The results of one page of a listing.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct PageRecord {
    pub(crate) bucket: String,
    /// Start of the next page, or `None` on the last page.
    pub(crate) next: Option<PageMarker>,
    /// Number of healthy objects in each state.
    pub(crate) sound: Vec<(ObjectState, u64)>,
    pub(crate) problems: Vec<Problem>,
}

/// The open file of `--resume`. No other scan can use it at the same time.
pub(crate) struct Journal {
    path: PathBuf,
    file: File,
}

impl Journal {
    /// Opens or creates the file, and changes nothing in it.
    pub(crate) fn open(path: &Path) -> Result<Self, CheckError> {
        let open = || {
            if output_file::exists(path)? {
                // Fail unless the path is a regular file.
                output_file::existing_start(path, 0)?;
            } else {
                system::create_new(path, PRIVATE)?;
            }
            OpenOptions::new().read(true).write(true).open(path)
        };
        let journal = Self {
            path: path.to_owned(),
            file: open().map_err(failed("open", path))?,
        };

        // Ignore the other errors: some file systems have no locks.
        if matches!(journal.file.try_lock(), Err(TryLockError::WouldBlock)) {
            return Err(journal.refusal("is in use by another scan"));
        }
        Ok(journal)
    }

    /// Passes each page of the earlier runs to `apply`, and returns when the first run began. Also
    /// truncates the file after its last valid line.
    ///
    /// Returns `None` for a new file, which gets the header `current`. Fails if the results in the
    /// file don't hold for the scan `current`.
    pub(crate) fn replay(
        &mut self,
        current: &ScanHeader,
        mut apply: impl FnMut(PageRecord) -> Result<(), FileError>,
    ) -> Result<Option<String>, CheckError> {
        let size = self
            .file
            .metadata()
            .map_err(failed("read", &self.path))?
            .len();
        if size == 0 {
            self.append(current)?;
            return Ok(None);
        }

        let mut reader = BufReader::new(&self.file);
        let (header, mut valid_bytes) = next_line::<ScanHeader>(&mut reader)
            .map_err(failed("read", &self.path))?
            .ok_or_else(|| self.refusal("is not the progress of a scan: name a new file"))?;
        if let Some(difference) = header.difference(current) {
            let problem = format!("{difference}. Delete the file to start again");
            return Err(self.refusal(&problem));
        }

        while let Some((page, bytes)) =
            next_line(&mut reader).map_err(failed("read", &self.path))?
        {
            apply(page)?;
            valid_bytes += bytes;
        }

        // Drop a line that was cut off, and append after the last complete line.
        self.file
            .set_len(valid_bytes)
            .and_then(|()| self.file.seek(SeekFrom::End(0)))
            .map_err(failed("write", &self.path))?;
        Ok(Some(header.began_at))
    }

    pub(crate) fn append(&mut self, record: &impl Serialize) -> Result<(), FileError> {
        serde_json::to_string(record)
            .map_err(io::Error::from)
            .and_then(|line| self.file.write_all(format!("{line}\n").as_bytes()))
            .map_err(failed("write", &self.path))
    }

    /// Deletes the file of a scan that has ended, so that no later scan reports its results.
    pub(crate) fn remove(self) -> Result<(), FileError> {
        drop(self.file);
        fs::remove_file(&self.path).map_err(failed("remove", &self.path))
    }

    fn refusal(&self, problem: &str) -> CheckError {
        CheckError::Refused(format!("--resume: {} {problem}", self.path.display()))
    }
}

impl ScanHeader {
    /// Returns why the results of this scan don't hold for the scan `current`, if they don't.
    fn difference(&self, current: &Self) -> Option<String> {
        if self.scanned != current.scanned {
            return Some(format!("belongs to a scan of {}", self.scanned));
        }
        if self.reads_tiers != current.reads_tiers {
            let kind = if self.reads_tiers { "with" } else { "without" };
            return Some(format!("belongs to a scan {kind} '--read-tiers'"));
        }

        // Find a key of which a recorded version has changed or disappeared. A rotation only adds a
        // version, and changes no result. A key without an entry in `current` can't be compared,
        // and counts as unchanged.
        let (name, _) = self.keys.iter().find(|(name, versions)| {
            let current_versions = current.keys.get(*name);
            current_versions.is_some_and(|current_versions| !versions.is_subset(current_versions))
        })?;
        Some(format!(
            "has results from before a change of the key {name}"
        ))
    }
}

/// Parses the next line, and returns it with its size. Returns `None` at the end of the file, and
/// for a line that is cut off or has other content.
fn next_line<T: DeserializeOwned>(reader: &mut impl BufRead) -> io::Result<Option<(T, u64)>> {
    let mut line = Vec::new();
    reader.take(LINE_BYTES_MAX).read_until(b'\n', &mut line)?;

    let record = line
        .strip_suffix(b"\n")
        .and_then(|json| serde_json::from_slice(json).ok());
    Ok(record.map(|record| (record, line.len() as u64)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the header for a scan of the store `scanned`, whose only key has these `versions`.
    fn header(scanned: &str, versions: &[&str]) -> ScanHeader {
        let versions = versions.iter().map(|&version| version.to_owned());
        ScanHeader {
            scanned: scanned.to_owned(),
            reads_tiers: false,
            began_at: "then".to_owned(),
            keys: BTreeMap::from([("key".to_owned(), versions.collect())]),
        }
    }

    /// Simulates a run of the command that reads one page. Returns the number of pages that it has
    /// taken over from earlier runs.
    fn run(path: &Path, header: &ScanHeader) -> Result<usize, String> {
        let mut pages = 0;
        let mut journal = Journal::open(path).map_err(|error| error.to_string())?;
        let count = |_| {
            pages += 1;
            Ok(())
        };
        journal
            .replay(header, count)
            .map_err(|error| error.to_string())?;
        journal.append(&PageRecord::default()).expect("written");
        Ok(pages)
    }

    #[test]
    fn a_scan_continues_after_a_line_that_was_cut_off() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("progress");
        let header = header("a", &[]);
        assert_eq!(run(&path, &header), Ok(0));
        assert_eq!(run(&path, &header), Ok(1));

        // Cut off the final newline, which makes the second page incomplete.
        let content = fs::read(&path).expect("read");
        fs::write(&path, &content[..content.len() - 1]).expect("written");

        assert_eq!(run(&path, &header), Ok(1));
        assert_eq!(run(&path, &header), Ok(2));
    }

    #[test]
    fn a_file_of_something_else_is_refused_and_kept() {
        let folder = tempfile::tempdir().expect("a folder");
        let [path, other] = ["progress", "other"].map(|name| folder.path().join(name));
        fs::write(&other, "notes").expect("written");
        assert_eq!(run(&path, &header("a", &["1"])), Ok(0));

        for (path, header, expected) in [
            (&other, header("a", &["1"]), "is not the progress of a scan"),
            (&path, header("b", &["1"]), "belongs to a scan of a"),
            (&path, header("a", &["1 disabled"]), "a change of the key"),
        ] {
            assert!(run(path, &header).is_err_and(|error| error.contains(expected)));
        }
        assert_eq!(fs::read(&other).expect("read"), b"notes");

        // A rotation of the key does not prevent the continuation.
        assert_eq!(run(&path, &header("a", &["1", "2"])), Ok(1));

        let _running = Journal::open(&path).expect("opened");
        assert!(run(&path, &header("a", &["1"])).is_err_and(|error| error.contains("in use")));
    }
}
