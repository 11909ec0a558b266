//! Replaces a corrupted database with a new one, built from a Raft snapshot and the log mirror
//! (`storage::log::mirror`).
//!
//! A node does this by itself only if it provably loses nothing. With a vote or an acknowledged
//! entry missing, it could vote twice or help to elect a leader that lacks a committed change.
//! `kes cluster recover` accepts such a loss, and also uses what is still readable in the database.
//!
//! The rebuilt log ends at the first missing entry, even if later ones are intact. If the missing
//! entry created a key, for example, a later attempt to create the same name would now succeed, and
//! the name would refer to another key than the one that clients have used.
//!
//! The [witness file](crate::log::witness) shows whether anything is missing.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use crate::db::engine::{Engine, KeyValuePair};
use crate::db::{ReplacementDb, Tables, read_copy};
use crate::dir::DataDir;
use crate::dir::scratch_dir::ScratchDir;
use crate::error::{DbError, OpenError, catch_panic};
use crate::log::mirror::MirrorContent;
use crate::log::table::{PURGED, VOTE, encode, follows, parse_entry, put};
use crate::log::witness::{WitnessFile, WitnessRecord};
use crate::raft_snapshot::store;
use crate::repair::working_copy::replace_database;
use crate::state::applied::AppliedState;
use crate::types::{LogId, Vote, next_index};
use crate::{log, state};

/// The intact data of a node whose database is corrupted.
pub(crate) struct IntactData {
    vote: Option<Vote>,
    /// The newest state that is stored completely, or the empty state if there is none. The rebuilt
    /// log continues from it.
    base: AppliedState,
    /// Log entries by index, encoded as in the database.
    entries: BTreeMap<u64, (LogId, Vec<u8>)>,
    /// The latest vote and log ID that the node is known to have acknowledged.
    required: WitnessRecord,
    /// Why the node may have acknowledged more than `required`, or `None` if it certainly hasn't.
    doubt: Option<&'static str>,
}

impl IntactData {
    /// Collects the data that is stored outside the database. Blocks.
    pub(crate) fn collect(dir: &DataDir, witness: &WitnessFile, boot_id: Option<&str>) -> Self {
        let base = store::newest_intact_state(dir).unwrap_or_default();
        let mut mirror = MirrorContent::read(&dir.database(), boot_id);
        let entries = mirror.read_entries(next_index(base.last_applied));

        let mut data = Self {
            // The witness file is never ahead of the database, so its vote is one that the node has
            // cast.
            vote: latest_vote(mirror.vote, witness.record().vote),
            base,
            entries: BTreeMap::new(),
            required: witness.record(),
            doubt: mirror.describe_doubt(),
        };
        // In this file's comparisons of `Option`s, `None` is older than any vote or log ID.
        if mirror.vote < data.required.vote {
            data.doubt
                .get_or_insert("the second copy of the log is outdated");
        }

        for (index, encoded) in entries {
            data.add_entry(index, encoded);
        }
        data
    }

    /// Adds what is readable in the corrupted database. Blocks.
    pub(crate) fn add_from_database(&mut self, engine: &dyn Engine, dir: &DataDir) {
        // Ignore the error: a database that can't be opened adds nothing.
        let _ = read_copy(engine, dir, |tables| {
            self.add_from_tables(tables);
            Ok(())
        });
    }

    fn add_from_tables(&mut self, tables: &Tables) {
        let vote = try_read(|| log::table::get(&tables.meta, VOTE, "the vote"));
        self.vote = latest_vote(self.vote, vote.flatten());

        let state = try_read(|| state::table::read(tables)?.load());
        if let Some(state) = state
            && next_index(state.applied.last_applied) > next_index(self.base.last_applied)
        {
            self.base = state.applied;
        }

        let newest = try_read(|| log::table::newest_entry(&tables.log)).flatten();
        // The node may have acknowledged every entry that the database had.
        self.required.last = self.required.last.max(newest);

        // Read each entry separately, because a scan ends at the first unreadable page.
        for index in next_index(self.base.last_applied).. {
            match try_read(|| tables.log.get(&index.to_be_bytes())).flatten() {
                Some(encoded) => self.add_entry(index, encoded),
                // The mirror has supplied this entry.
                None if self.entries.contains_key(&index) => {}
                None => break,
            }
        }
    }

    /// Adds an entry, unless it is undecodable, or the same entry or one of a later leader is known
    /// at that index. Also raises `required` to the entry, so that a hole before it counts as a
    /// loss.
    fn add_entry(&mut self, index: u64, encoded: Vec<u8>) {
        let Ok(entry) = parse_entry(&index.to_be_bytes(), &encoded) else {
            return;
        };

        let existing = self.entries.get(&index);
        if existing.is_none_or(|(log_id, _)| *log_id < entry.log_id) {
            self.required.last = self.required.last.max(Some(entry.log_id));
            self.entries.insert(index, (entry.log_id, encoded));
        }
    }

    /// Returns the entries that follow the base state without a hole.
    fn log(&self) -> impl Iterator<Item = &(LogId, Vec<u8>)> {
        let mut last = self.base.last_applied;
        (next_index(last)..).map_while(move |index| {
            let entry = self.entries.get(&index)?;
            let (log_id, _) = entry;
            if !follows(last, *log_id) {
                return None;
            }
            last = Some(*log_id);
            Some(entry)
        })
    }

    /// Returns the ID of the last usable log entry, or `None` if nothing is usable.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.log()
            .last()
            .map(|(log_id, _)| *log_id)
            .or(self.base.last_applied)
    }

    /// Describes what is or may be missing, or returns `None` if the data has everything that the
    /// node acknowledged.
    pub(crate) fn missing(&self) -> Option<String> {
        match (self.describe_gap(), self.doubt) {
            (Some(gap), Some(doubt)) => Some(format!("{gap}, and {doubt}")),
            (Some(gap), None) => Some(gap),
            (None, Some(doubt)) => Some(format!(
                "the latest vote and the latest changes may be missing, because {doubt}"
            )),
            (None, None) => None,
        }
    }

    /// Describes the acknowledged log entries that are missing, or returns `None` if there are
    /// none.
    fn describe_gap(&self) -> Option<String> {
        let last = self.last();
        let required = self.required.last?;
        if last.is_some_and(|last| last >= required) {
            return None;
        }

        // Log IDs compare by leader first, so `required` can be later and yet have a lower index.
        let first = next_index(last);
        let end = required.index.max(first);
        Some(format!("log entries {first} to {end} are missing"))
    }

    /// Writes a new database, and durably replaces the database of `dir` with it. Returns the new
    /// path of the corrupted database. A crash leaves one of the two in place. Blocks.
    pub(crate) fn rebuild(
        &self,
        engine: Arc<dyn Engine>,
        dir: &DataDir,
        witness: &mut WitnessFile,
    ) -> Result<PathBuf, OpenError> {
        let open_error = |error: DbError| OpenError::io(dir.path(), &error);
        let new_directory = ScratchDir::create(dir, "rebuilt")?;
        let db =
            ReplacementDb::open(engine, new_directory.path().to_owned()).map_err(open_error)?;
        self.write(db.tables()).map_err(open_error)?;
        db.close().map_err(open_error)?;

        let corrupted_path = replace_database(dir.path(), new_directory.path())?;
        // This only happens in a recovery that accepts a loss. The witness file must stop requiring
        // the lost entries, or the new database would be rejected too.
        if self.last() < witness.record().last {
            let vote = self.vote;
            let last = self.last();
            witness
                .accept_loss(WitnessRecord { vote, last })
                .map_err(open_error)?;
        }

        Ok(corrupted_path)
    }

    fn write(&self, tables: &Tables) -> Result<(), DbError> {
        if let Some(vote) = &self.vote {
            put(&tables.meta, VOTE, &encode("the vote", vote)?)?;
        }
        // The new log begins after the base state, so all earlier entries count as purged.
        if let Some(purged) = &self.base.last_applied {
            put(
                &tables.meta,
                PURGED,
                &encode("the purged position", purged)?,
            )?;
        }

        // State tables are numbered. A database that names no active table uses number 0.
        let first_generation = 0;
        state::table::store_all(tables, first_generation, &self.base)?;
        let to_table_row = |(log_id, encoded): &(LogId, Vec<u8>)| -> KeyValuePair {
            (log_id.index.to_be_bytes().to_vec(), encoded.clone())
        };
        tables.log.put_all(self.log().map(to_table_row))
    }
}

fn latest_vote(one: Option<Vote>, other: Option<Vote>) -> Option<Vote> {
    // Votes are only partially ordered, so `max` is not available.
    if one < other { other } else { one }
}

/// Returns the result of `read`, or `None` if the database is too corrupted for it.
fn try_read<T>(read: impl FnOnce() -> Result<T, DbError>) -> Option<T> {
    catch_panic("read a corrupted database", read).ok()
}
