//! The *log mirror*: a second copy of the Raft log and the vote, in files that don't depend on the
//! database engine.
//!
//! One corrupted byte can make sled drop hundreds of log entries, or return wrong ones. At startup,
//! the database's log is therefore compared with the mirror, and `storage::repair::rebuild`
//! replaces a corrupted database from a Raft snapshot and the mirror.
//!
//! A change is added to the mirror after it is durable in the database, and before it is
//! acknowledged. The mirror is only synced when the storage is closed, so a power cut can remove
//! its end. Each start writes a new mirror.
//!
//! The files are `<dir>/db/mirror-<number>`, in the database's directory. To erase deleted keys
//! from the disk, a node replaces that whole directory. The mirror's copies of those keys then go
//! too, even under an older release that doesn't know the mirror.
//!
//! A file is a sequence of records. The checksum is the start of the SHA-256 of the record's other
//! fields:
//!
//! ```text
//! kind (1) ‖ length of the content (4, big endian) ‖ content ‖ checksum (16)
//! ```

mod content;
mod record;

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::PathBuf;

use keswick_base::os::system;
use parking_lot::Mutex;

use crate::db::engine::KeyValuePair;
use crate::dir::mirror_files::{file_numbers, file_path};
use crate::dir::sync_directory;
use crate::error::DbError;
use crate::limits::DB_BATCH_BYTES;
use crate::log::table::parse_index;
use crate::types::Vote;
pub(crate) use content::MirrorContent;
pub(crate) use record::MirrorRecords;

/// Writes the mirror. A failed write doesn't stop the node: the mirror is then removed until the
/// next start.
pub(crate) struct LogMirror {
    /// Directory of the database.
    directory: PathBuf,
    /// ID of the machine's current boot, or `None` if the system has none. Each file records it. A
    /// start that finds the same ID knows that no unsynced write was lost.
    boot_id: Option<String>,
    /// The open files, or `None` if the mirror isn't being written.
    files: Mutex<Option<MirrorFiles>>,
}

struct MirrorFiles {
    /// The earlier files, oldest first.
    earlier: VecDeque<MirrorFile>,
    current: MirrorFile,
    /// The latest vote, which each new file repeats.
    vote: Option<Vote>,
}

struct MirrorFile {
    number: u64,
    file: File,
    /// One more than the highest log index in the file.
    next_index: u64,
}

impl LogMirror {
    /// Creates a mirror for the database in `directory`. It writes nothing until [`Self::rewrite`]
    /// is called.
    pub(crate) fn new(directory: PathBuf, boot_id: Option<String>) -> Self {
        Self {
            directory,
            boot_id,
            files: Mutex::new(None),
        }
    }

    /// Replaces the mirror with `vote` and the entries of `log`, which are keys and values of the
    /// log table. Blocks.
    pub(crate) fn rewrite(
        &self,
        vote: Option<Vote>,
        log: impl Iterator<Item = Result<KeyValuePair, DbError>>,
    ) {
        let mut files = self.files.lock();
        *files = None;
        // The old files are closed now. `write_first_file` removes them.
        match self.write_first_file(vote, log) {
            Ok(current) => {
                *files = Some(MirrorFiles {
                    earlier: VecDeque::new(),
                    current,
                    vote,
                });
            }
            Err(error) => self.discard(&error),
        }
    }

    fn write_first_file(
        &self,
        vote: Option<Vote>,
        log: impl Iterator<Item = Result<KeyValuePair, DbError>>,
    ) -> io::Result<MirrorFile> {
        self.remove_files()?;
        let mut file = self.create_file(0)?;

        let mut records = MirrorRecords::default();
        for stored in log {
            let (key, value) = stored.map_err(io::Error::other)?;
            records.push_entry(parse_index(&key).map_err(io::Error::other)?, &value);
            if records.bytes().len() >= DB_BATCH_BYTES {
                file.append(&std::mem::take(&mut records))?;
            }
        }

        self.push_vote_and_boot(&mut records, vote)?;
        file.append(&records)?;
        Ok(file)
    }

    /// Adds log entries that are durable in the database. Blocks.
    pub(crate) fn append(&self, entries: &MirrorRecords) {
        self.change(|files| files.current.append(entries));
    }

    /// Adds a vote that is durable in the database. Blocks.
    pub(crate) fn record_vote(&self, vote: Vote) {
        self.change(|files| {
            files.vote = Some(vote);
            let mut records = MirrorRecords::default();
            records.push_vote(vote)?;
            files.current.append(&records)
        });
    }

    /// Records that the entries from index `start` on are about to be removed. Blocks.
    pub(crate) fn truncate_from(&self, start: u64) {
        let mut records = MirrorRecords::default();
        records.push_truncation(start);
        self.append(&records);
    }

    /// Frees space after Raft has purged the log up to and including the index `last_purged`.
    /// Begins a new file. Of the files that have only purged entries, removes all but the newest.
    /// Blocks.
    ///
    /// The kept file has the entries after the previous Raft snapshot. A rebuild needs them if it
    /// must start from that snapshot: the newer snapshot may be corrupted, or missing in a copy of
    /// the data directory that was made at this moment.
    pub(crate) fn purge_up_to(&self, last_purged: u64) {
        self.change(|files| {
            let mut next = self.create_file(files.current.number + 1)?;
            let mut records = MirrorRecords::default();
            self.push_vote_and_boot(&mut records, files.vote)?;
            next.append(&records)?;

            // Announce the next file, so that a reader notices if that file is missing.
            files.current.append(&MirrorRecords::continued())?;
            let finished = std::mem::replace(&mut files.current, next);
            files.earlier.push_back(finished);

            let first_unpurged = last_purged.saturating_add(1);
            let is_purged = |file: &&MirrorFile| file.next_index <= first_unpurged;
            let purged_count = files.earlier.iter().take_while(is_purged).count();
            // Keep the newest purged file.
            let removable_count = purged_count.saturating_sub(1);
            for oldest in files.earlier.drain(..removable_count) {
                std::fs::remove_file(file_path(&self.directory, oldest.number))?;
            }
            Ok(())
        });
    }

    /// Makes the mirror durable, and marks it as complete even after a reboot. Later changes are
    /// ignored. Blocks.
    pub(crate) fn close(&self) {
        self.change(|files| {
            for earlier in &files.earlier {
                earlier.file.sync_data()?;
            }
            // Sync the directory too if `purge_up_to` has created or removed files.
            if files.current.number > 0 {
                sync_directory(&self.directory).map_err(io::Error::other)?;
            }

            // This record claims that the mirror is durable, so the earlier files were synced
            // first.
            files.current.append(&MirrorRecords::closed())?;
            files.current.file.sync_data()
        });

        *self.files.lock() = None;
    }

    /// Runs `work` on the open files, if there are any. If it fails, discards the mirror.
    fn change(&self, work: impl FnOnce(&mut MirrorFiles) -> io::Result<()>) {
        let mut files = self.files.lock();
        if let Some(Err(error)) = files.as_mut().map(work) {
            *files = None;
            self.discard(&error);
        }
    }

    /// Removes the files after a failure, so that a later start doesn't take them for complete.
    fn discard(&self, error: &io::Error) {
        tracing::warn!(
            %error,
            "failed to write the second copy of the log; until this node is restarted, it can't \
             rebuild a corrupted database"
        );

        // Ignore the error: if files remain, the next start still sees that they are outdated,
        // because the witness file (`storage::log::witness`) has a later vote or entry.
        let _ = self.remove_files();
    }

    fn push_vote_and_boot(
        &self,
        records: &mut MirrorRecords,
        vote: Option<Vote>,
    ) -> io::Result<()> {
        if let Some(vote) = vote {
            records.push_vote(vote)?;
        }
        if let Some(boot_id) = &self.boot_id {
            records.push_boot(boot_id);
        }
        Ok(())
    }

    fn create_file(&self, number: u64) -> io::Result<MirrorFile> {
        let file = system::create_new(&file_path(&self.directory, number), 0o600)?;
        Ok(MirrorFile {
            number,
            file,
            next_index: 0,
        })
    }

    fn remove_files(&self) -> io::Result<()> {
        file_numbers(&self.directory)?
            .into_iter()
            .try_for_each(|number| std::fs::remove_file(file_path(&self.directory, number)))
    }
}

impl MirrorFile {
    fn append(&mut self, records: &MirrorRecords) -> io::Result<()> {
        self.next_index = self.next_index.max(records.end());
        self.file.write_all(records.bytes())
    }
}
