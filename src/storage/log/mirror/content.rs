//! Reads the log mirror, and compares the database's log with it.
//!
//! The [log mirror](crate::log::mirror) consists of numbered files of records. It is only synced
//! when the storage is closed. It is therefore known to be complete only if it was closed, or if
//! the machine hasn't been restarted since it was written.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead as _, BufReader, Seek as _, SeekFrom};
use std::path::Path;
use std::rc::Rc;

use super::record::{self, Record};
use crate::db::table::Scan;
use crate::dir::mirror_files::{file_numbers, file_path};
use crate::error::DbError;
use crate::log::table::{parse_entry, parse_index};
use crate::types::{LogId, Vote};

/// Why a mirror may lack the node's latest changes.
#[derive(Clone, Copy)]
enum Doubt {
    NoMirror,
    Corrupted,
    /// The mirror wasn't closed before a reboot, so its unsynced end may be lost.
    Rebooted,
}

/// The log and the vote of a mirror, up to its first unreadable record. Records are in the order of
/// the changes, so even an incomplete mirror has a log that the node once had.
#[derive(Default)]
pub(crate) struct MirrorContent {
    pub(crate) vote: Option<Vote>,
    /// The file and the offset of each log entry, by index. The entries themselves can be larger
    /// than the state, so they stay on the disk.
    entries: BTreeMap<u64, (Rc<File>, u64)>,
    /// Why the mirror may lack the node's latest changes, or `None` if it has all of them.
    doubt: Option<Doubt>,
}

/// What the last record of a file says about the rest of the mirror.
#[derive(PartialEq, Eq)]
enum FileEnd {
    /// The file was still being written.
    Open,
    /// The next file follows.
    Continued,
    /// The mirror was synced and closed.
    Closed,
}

impl MirrorContent {
    /// Reads the mirror of the database in `directory`. `boot_id` identifies the machine's current
    /// boot. Blocks.
    pub(crate) fn read(directory: &Path, boot_id: Option<&str>) -> Self {
        let mut content = Self::default();
        content.doubt = content.read_files(directory, boot_id).err();
        content
    }

    /// Describes why the mirror may lack the node's latest changes. Returns `None` if it has all of
    /// them.
    pub(crate) fn describe_doubt(&self) -> Option<&'static str> {
        self.doubt.map(|doubt| match doubt {
            Doubt::NoMirror => "there is no second copy of the log",
            Doubt::Corrupted => "the second copy of the log is incomplete or corrupted",
            Doubt::Rebooted => "the machine was restarted without an orderly stop of this node",
        })
    }

    /// Reads records until one is unreadable. The error is the reason for [`Self::doubt`].
    fn read_files(&mut self, directory: &Path, boot_id: Option<&str>) -> Result<(), Doubt> {
        // A directory that can't be listed counts as one without a mirror.
        let numbers = file_numbers(directory).unwrap_or_default();
        let (Some(first), Some(last)) = (numbers.first(), numbers.last()) else {
            return Err(Doubt::NoMirror);
        };

        // Start with `Continued`, because no file has to announce the first one.
        let mut end = FileEnd::Continued;
        let mut is_same_boot = false;
        for number in *first..=*last {
            // The previous file must have announced this one.
            if end != FileEnd::Continued {
                return Err(Doubt::Corrupted);
            }
            let file = File::open(file_path(directory, number)).map_err(|_| Doubt::Corrupted)?;
            let file = Rc::new(file);

            let mut input = BufReader::new(&*file);
            let mut buffer = Vec::new();
            let mut offset = 0;
            end = FileEnd::Open;
            while !input.fill_buf().map_err(|_| Doubt::Corrupted)?.is_empty() {
                match record::read(&mut input, &mut buffer).ok_or(Doubt::Corrupted)? {
                    Record::Entry(index, _) => {
                        // An entry replaces all entries from its index on.
                        self.entries.split_off(&index);
                        self.entries.insert(index, (Rc::clone(&file), offset));
                    }
                    Record::Truncation(start) => drop(self.entries.split_off(&start)),
                    Record::Vote(vote) => self.vote = Some(vote),
                    Record::Boot(id) => is_same_boot = boot_id.map(str::as_bytes) == Some(id),
                    Record::Continued => end = FileEnd::Continued,
                    Record::Closed => end = FileEnd::Closed,
                }
                // `record::read` has left the whole encoded record in `buffer`.
                offset += buffer.len() as u64;
            }
        }

        match end {
            // The last file announces another one, which is missing.
            FileEnd::Continued => Err(Doubt::Corrupted),
            FileEnd::Open if !is_same_boot => Err(Doubt::Rebooted),
            FileEnd::Open | FileEnd::Closed => Ok(()),
        }
    }

    /// Reads the log entries from the index `start` on, encoded as in the database. An entry that
    /// can no longer be read is left out, and sets [`Self::doubt`]. Blocks.
    pub(crate) fn read_entries(&mut self, start: u64) -> Vec<(u64, Vec<u8>)> {
        let indexes = self.entries.range(start..).map(|(index, _)| *index);
        let entries = indexes
            .clone()
            .filter_map(|index| Some((index, self.read_entry(index)?)))
            .collect::<Vec<_>>();

        if entries.len() < indexes.count() {
            self.doubt = Some(Doubt::Corrupted);
        }
        entries
    }

    /// Reads the log entry at `index`. Returns `None` if it is missing or unreadable. Blocks.
    fn read_entry(&self, index: u64) -> Option<Vec<u8>> {
        let (file, offset) = self.entries.get(&index)?;
        let mut input: &File = file;
        input.seek(SeekFrom::Start(*offset)).ok()?;

        match record::read(&mut input, &mut Vec::new())? {
            Record::Entry(found_index, encoded) if found_index == index => Some(encoded.to_vec()),
            _ => None,
        }
    }

    /// Checks that the entries that both the database's `log` and the mirror have are equal.
    ///
    /// An entry may differ if it has another log ID: a later leader has then replaced it, and the
    /// mirror is outdated. In that case, all later entries must have been replaced too.
    pub(crate) fn check(&self, log: Scan) -> Result<(), DbError> {
        let mut first_replaced = None;
        for stored in log {
            let (key, value) = stored?;
            // The mirror may be incomplete, so a missing entry is not an error.
            let Some(mirrored) = self.read_entry(parse_index(&key)?) else {
                continue;
            };

            if mirrored == value {
                // An equal entry can't follow a replaced one, so the earlier entry was not replaced
                // but corrupted.
                if let Some(earlier) = first_replaced {
                    return Err(mismatch_error(earlier));
                }
                continue;
            }

            let log_id = parse_entry(&key, &value)?.log_id;
            if parse_entry(&key, &mirrored)?.log_id == log_id {
                return Err(mismatch_error(log_id));
            }
            first_replaced.get_or_insert(log_id);
        }

        Ok(())
    }
}

fn mismatch_error(entry: LogId) -> DbError {
    DbError::Damaged(format!(
        "log entry {} differs from its second copy",
        entry.index
    ))
}
