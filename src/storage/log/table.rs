//! Storage format of the Raft log and its metadata, and the consistency checks at startup.
//!
//! Table `log`: index (8 bytes, big endian) → entry. Table `meta`, each value encoded with
//! `state_machine::codec`:
//!
//! * `vote`
//! * `purged`: ID of the last entry that was dropped from the start of the log
//! * `leaders`: the first entry of each leader up to `purged`; missing if an older version wrote
//!   the table
//! * `committed`: written only by older versions; the witness file holds this log ID
//!
//! The witness file records outside the database which vote and which entry the database must have.
//! Positions are compared through [`next_index`], for which a missing log ID precedes all entries.

use keswick_state_machine::LoggedCommand;
use keswick_state_machine::codec::{self, CodecError};
use openraft::EntryPayload;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::db::Tables;
use crate::db::table::{Batch, Scan, Table};
use crate::error::DbError;
use crate::log::history::{LogHistory, fingerprint_of};
use crate::log::leaders::LeaderHistory;
use crate::log::witness::{WitnessFile, WitnessRecord};
use crate::type_config::Entry;
use crate::types::{LOWEST_LOG_ID, LogId, Vote, next_index};

/// Maximum number of log entries that one batch removes.
const LOG_REMOVE_BATCH: usize = 256;

/// Encoding version for log entries that need a feature level above 0, which means that they use
/// formats that the first release can't read. The exact level is stored in the entry's command.
const ENCODING_WITH_LEVEL: u8 = 2;

pub(crate) const VOTE: &[u8] = b"vote";
pub(crate) const COMMITTED: &[u8] = b"committed";
pub(crate) const PURGED: &[u8] = b"purged";
pub(crate) const LEADERS: &[u8] = b"leaders";

/// The vote, and the log IDs that mark the Raft log's progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct LogPositions {
    pub(crate) vote: Option<Vote>,
    pub(crate) committed: Option<LogId>,
    /// The last entry that was dropped from the start of the log, because the state includes it.
    pub(crate) purged: Option<LogId>,
    /// The last entry, or [`Self::purged`] if the log is empty.
    pub(crate) last: Option<LogId>,
}

impl LogPositions {
    /// Returns the vote and the last log ID, which the node must never lose.
    pub(crate) fn witness_record(&self) -> WitnessRecord {
        WitnessRecord {
            vote: self.vote,
            last: self.last,
        }
    }
}

/// Loads the vote and the log metadata, and fills `history` with the entries. Checks that the
/// metadata, the entries and the witness file are consistent. `applied` is the last log ID in the
/// stored state. Writes nothing: call [`finish_purge`] before using the log.
pub(crate) fn load(
    tables: &Tables,
    applied: Option<LogId>,
    witness: &WitnessFile,
    history: &LogHistory,
) -> Result<LogPositions, DbError> {
    let vote = get(&tables.meta, VOTE, "the vote")?;
    let highest_stored = newest_entry(&tables.log)?;
    let mut purged: Option<LogId> = get(&tables.meta, PURGED, "the purged position")?;
    witness.check(&WitnessRecord {
        vote,
        // An entry that is no longer in the log is not lost if the stored state includes it.
        last: highest_stored.max(purged).max(applied),
    })?;

    if next_index(purged) > next_index(applied) {
        return Err(DbError::Damaged(format!(
            "log entries up to {} were removed, but the applied state ends before",
            purged.unwrap_or(LOWEST_LOG_ID)
        )));
    }

    // The state is ahead of the whole log if the node crashed after installing a Raft snapshot, but
    // before purging the log that it replaces. Treat the log as purged. `finish_purge` stores that.
    if next_index(applied) > next_index(highest_stored).max(next_index(purged)) {
        purged = applied;
    }

    if let Some(purged) = purged {
        let leaders: Option<LeaderHistory> = get(&tables.meta, LEADERS, "the leaders of the log")?;
        history.set_purged_leaders(leaders.unwrap_or_default().up_to(purged));
    }

    let last_scanned = load_entries(tables, purged, applied, history)?;

    // In a corrupted file, sled may find the last entry of a table although a scan doesn't reach
    // it.
    if next_index(last_scanned) < next_index(highest_stored) {
        return Err(DbError::Damaged(format!(
            "log entries up to {} are missing, after {}",
            highest_stored.unwrap_or(LOWEST_LOG_ID),
            last_scanned.unwrap_or(LOWEST_LOG_ID)
        )));
    }

    let committed = load_committed(tables, last_scanned, applied, witness, history)?;

    if let Some(vote) = vote {
        history.record_vote(vote);
    }
    // Applied entries are committed too. The history keeps the later of the two log IDs.
    history.record_committed(committed);
    history.record_committed(applied);

    Ok(LogPositions {
        vote,
        committed,
        purged,
        last: last_scanned,
    })
}

/// Returns the last entry that is known to be committed, from the database or the witness file.
/// `last` is the last entry of the log, and `history` must already have the log's entries.
fn load_committed(
    tables: &Tables,
    last: Option<LogId>,
    applied: Option<LogId>,
    witness: &WitnessFile,
    history: &LogHistory,
) -> Result<Option<LogId>, DbError> {
    let committed =
        get::<Option<LogId>>(&tables.meta, COMMITTED, "the committed position")?.flatten();
    if next_index(committed) > next_index(last).max(next_index(applied)) {
        return Err(DbError::Damaged(format!(
            "committed entry {} is missing from the log",
            committed.unwrap_or(LOWEST_LOG_ID)
        )));
    }

    // The witness file may have a later committed log ID. Use it only if the state or the log has
    // that entry, which may have been lost in a power failure.
    let witnessed = witness.committed().filter(|log_id| {
        let end = next_index(Some(*log_id));
        let is_later = end > next_index(committed);
        let is_applied = end <= next_index(applied);
        is_later && (is_applied || history.contains(*log_id))
    });
    Ok(witnessed.or(committed))
}

/// Adds the entries after `purged` to `history`, and checks that they have no hole and agree with
/// the last `applied` entry. Returns the ID of the last entry, or `purged` if there is none.
fn load_entries(
    tables: &Tables,
    purged: Option<LogId>,
    applied: Option<LogId>,
    history: &LogHistory,
) -> Result<Option<LogId>, DbError> {
    let mut last = purged;
    for stored in entries_after(tables, purged)? {
        let (key, value) = stored?;
        let entry = parse_entry(&key, &value)?;
        let fingerprint = fingerprint_of(&entry);
        let entry = entry.log_id;

        // `follows` accepts any first entry, but a log that was never purged starts at index 0.
        let lacks_start_of_log = last.is_none() && entry.index > 0;
        if lacks_start_of_log || !follows(last, entry) {
            return Err(DbError::Damaged(describe_gap(last, entry)));
        }
        if applied.is_some_and(|applied| applied.index == entry.index && applied != entry) {
            return Err(DbError::Damaged(format!(
                "the applied state has another entry in place of {entry}"
            )));
        }

        history.record_appended([(entry, fingerprint)]);
        history.sizes().record_appended(entry.index, value.len());
        last = Some(entry);
    }

    Ok(last)
}

/// Iterates over the keys and values of the entries that follow `last`.
pub(crate) fn entries_after(tables: &Tables, last: Option<LogId>) -> Result<Scan, DbError> {
    tables.log.scan(&next_index(last).to_be_bytes())
}

/// Returns the ID of the entry with the highest index, or `None` if the table is empty.
pub(crate) fn newest_entry(log: &Table) -> Result<Option<LogId>, DbError> {
    let Some(key) = log.last_key()? else {
        return Ok(None);
    };
    // A key without a value is corruption, which `parse_entry` reports for the empty value.
    let value = log.get(&key)?.unwrap_or_default();
    Ok(Some(parse_entry(&key, &value)?.log_id))
}

/// Checks that the purged start of the log table is readable, because [`finish_purge`] will scan
/// it. That part of the table can be corrupted even if all of its entries are deleted.
pub(crate) fn check_purged_part(tables: &Tables, positions: LogPositions) -> Result<(), DbError> {
    // The scan itself is the check: it fails at an unreadable page or key.
    for stored in tables.log.scan_all() {
        if parse_index(&stored?.0)? >= next_index(positions.purged) {
            break;
        }
    }
    Ok(())
}

/// Completes a purge that a crash has interrupted. `positions` is the result of [`load`].
pub(crate) fn finish_purge(
    tables: &Tables,
    positions: LogPositions,
    witness: &WitnessFile,
) -> Result<(), DbError> {
    let Some(purged) = positions.purged else {
        return Ok(());
    };

    // The stored position differs if `load` has found the state ahead of the whole log.
    if get(&tables.meta, PURGED, "the purged position")? != Some(purged) {
        // Rewind the witness file, so that it doesn't demand an entry that is about to be dropped.
        // Log IDs compare by leader first, so an uncommitted entry of a later leader compares
        // higher than the state's last log ID.
        witness.rewind(&positions.witness_record())?;
        put(
            &tables.meta,
            PURGED,
            &encode("the purged position", &purged)?,
        )?;
    }

    while remove_oldest(&tables.log, purged.index, LOG_REMOVE_BATCH)? {}
    Ok(())
}

/// Checks that `entries` are consecutive and directly follow `last`. An empty log may start at any
/// index.
pub(crate) fn check_consecutive(last: Option<LogId>, entries: &[Entry]) -> Result<(), DbError> {
    let mut last = last;
    for entry in entries {
        let next = entry.log_id;
        if !follows(last, next) {
            return Err(DbError::Contradiction(describe_gap(last, next)));
        }
        last = Some(next);
    }
    Ok(())
}

/// Returns whether `next` may directly follow `last` in a log: its index is the next one, and its
/// leader is not an earlier one. Any entry may follow `None`.
pub(crate) fn follows(last: Option<LogId>, next: LogId) -> bool {
    last.is_none_or(|last| {
        last.index.checked_add(1) == Some(next.index) && last.leader_id <= next.leader_id
    })
}

fn describe_gap(last: Option<LogId>, next: LogId) -> String {
    let last = last.map_or("the start of the log".to_owned(), |last| last.to_string());
    format!("entry {next} does not follow {last}")
}

/// Removes up to `count_max` of the oldest entries, but none after `end`. Returns whether it
/// removed any.
pub(crate) fn remove_oldest(log: &Table, end: u64, count_max: usize) -> Result<bool, DbError> {
    let mut batch = Batch::default();
    let mut has_removed_any = false;
    for stored in log.scan_all().take(count_max) {
        let (key, _) = stored?;
        if parse_index(&key)? > end {
            break;
        }
        batch.remove(log, &key)?;
        has_removed_any = true;
    }

    log.apply(batch)?;
    Ok(has_removed_any)
}

/// Removes the entries from `start` to `newest`, the newest first.
pub(crate) fn remove_newest(log: &Table, start: u64, newest: u64) -> Result<(), DbError> {
    let mut batch = Batch::default();
    let mut batch_count = 0;
    for index in (start..=newest).rev() {
        batch.remove(log, &index.to_be_bytes())?;
        batch_count += 1;
        if batch_count == LOG_REMOVE_BATCH {
            log.apply(std::mem::take(&mut batch))?;
            batch_count = 0;
        }
    }

    log.apply(batch)
}

pub(crate) fn parse_index(key: &[u8]) -> Result<u64, DbError> {
    key.try_into()
        .map(u64::from_be_bytes)
        .map_err(|_| DbError::Damaged("an entry of the log has no index".to_owned()))
}

/// Encodes a log entry for the database. Entries that only need feature level 0 stay readable by
/// releases that predate feature levels.
pub(crate) fn encode_entry(entry: &Entry) -> Result<Vec<u8>, DbError> {
    let encoded = match &entry.payload {
        EntryPayload::Normal(command) if command.level() > 0 => command
            .encode()
            .and_then(|command| codec::encode_as(ENCODING_WITH_LEVEL, &(entry.log_id, command))),
        _ => codec::encode(entry),
    };
    encoded.map_err(DbError::codec("a log entry"))
}

fn decode_entry(value: &[u8]) -> Result<Entry, CodecError> {
    if codec::version(value)? != ENCODING_WITH_LEVEL {
        return codec::decode(value);
    }

    let (log_id, command): (LogId, Vec<u8>) = codec::decode_as(ENCODING_WITH_LEVEL, value)?;
    let payload = EntryPayload::Normal(LoggedCommand::decode(&command)?);
    Ok(Entry { log_id, payload })
}

pub(crate) fn parse_entry(key: &[u8], value: &[u8]) -> Result<Entry, DbError> {
    let entry = decode_entry(value).map_err(DbError::codec("a log entry"))?;
    if entry.log_id.index != parse_index(key)? {
        return Err(DbError::Damaged(format!(
            "entry {} is stored under another index",
            entry.log_id
        )));
    }
    Ok(entry)
}

pub(crate) fn encode<T: Serialize>(what: &'static str, value: &T) -> Result<Vec<u8>, DbError> {
    codec::encode(value).map_err(DbError::codec(what))
}

/// Reads and decodes the value of `key`, or returns `None` if there is none. `what` describes the
/// value in error messages.
pub(crate) fn get<T: DeserializeOwned>(
    table: &Table,
    key: &[u8],
    what: &'static str,
) -> Result<Option<T>, DbError> {
    table
        .get(key)?
        .map(|value| codec::decode(&value))
        .transpose()
        .map_err(DbError::codec(what))
}

pub(crate) fn put(table: &Table, key: &[u8], value: &[u8]) -> Result<(), DbError> {
    let mut batch = Batch::default();
    batch.put(table, key, value)?;
    table.apply(batch)
}
