//! Storage format of the applied state, and the checks made when it is read.
//! `storage::state::writer` decides which table is written, and when.
//!
//! A state table has the records of the state, and their [`Position`] in the log. The tables are
//! numbered by *table generation*, and one of them is active. A change normally goes to the active
//! table in one atomic batch. A change that is too large for that is stored by writing the whole
//! state to the next generation, which then becomes active.

use std::ops::RangeInclusive;
use std::sync::mpsc::{self, Receiver, SyncSender};

use keswick_state_machine::codec::CodecError;
use keswick_state_machine::{LoggedCommand, PolicyChanges, State, VersionChanges};
use openraft::EntryPayload;
use serde::{Deserialize, Serialize};

use crate::db::Tables;
use crate::db::table::{Batch, Table};
use crate::error::DbError;
use crate::executor::beside;
use crate::growth;
use crate::limits::DB_BATCH_BYTES;
use crate::log::table::{encode, entries_after, get, parse_entry, put};
use crate::state::applied::{AppliedState, EncodedChange};
use crate::state::checksum::StateChecksum;
use crate::type_config::{Entry, proposals_of};
use crate::types::{LogId, StoredMembership, next_index};

/// Key in the `meta` table that stores the generation number of the active state table.
pub(crate) const GENERATION: &[u8] = b"generation";

/// Table key under which the `Position` is stored. It can't collide with a record ID, which never
/// starts with a zero byte.
const POSITION: &[u8] = &[0];

/// Smallest and largest limit of an atomic batch, in bytes of old and new records. Between them,
/// the limit is an eighth of the state's estimated peak memory, because sled needs about eight
/// times the size of a batch. A small state is written again quickly instead.
const ATOMIC_CHANGE_BYTES: RangeInclusive<u64> = (3 << 19)..=(6 << 20);

/// A batch may exceed [`ATOMIC_CHANGE_BYTES`] by the state's estimated peak memory divided by this
/// number. The batch borrows that space from the memory that is reserved for reading a snapshot.
const PEAK_MEMORY_DIVISOR: u64 = 32;

/// Bytes that are counted for each changed record, in addition to its values.
const RECORD_OVERHEAD_BYTES: usize = 128;

/// Size of the groups of records that a start passes to the thread that decodes them.
const DECODING_GROUP_BYTES: usize = 128 << 10;

/// Number of such groups that can wait for that thread.
const DECODING_QUEUE_LENGTH: usize = 8;

/// Metadata stored with the state: last applied log ID, membership and checksum.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Position {
    pub(crate) last_applied: Option<LogId>,
    pub(crate) membership: StoredMembership,
    /// Checksum of the records, which detects lost or outdated ones.
    pub(crate) tally: StateChecksum,
}

/// The decoded state, and the generation number of the table it came from.
pub(crate) struct LoadedState {
    pub(crate) applied: AppliedState,
    pub(crate) generation: u64,
}

/// The state as read from disk, with its log position and table generation.
pub(crate) struct StoredState {
    position: Position,
    generation: u64,
    /// The decoded records. A failure is reported only by [`Self::load`], because a record of a
    /// newer release in a complete table is no corruption.
    state: Result<State, CodecError>,
}

/// Reads the active state table and checks that it is complete.
pub(crate) fn read(tables: &Tables) -> Result<StoredState, DbError> {
    // The number is not stored until the first switch to another table.
    let generation = get(&tables.meta, GENERATION, "the generation of the state")?.unwrap_or(0);
    let table = tables.state(generation)?;

    // Checking and decoding the records takes as long as reading them, so a second thread does it.
    let (sender, receiver) = mpsc::sync_channel(DECODING_QUEUE_LENGTH);
    let (position, (tally, state)) =
        beside(|| send_records(&table, sender), || decode_records(receiver))
            .map_err(DbError::io("decode the state"))?;
    let position = position?;

    let is_complete = tally == position.tally;
    let expected = position.tally;
    let stored = StoredState {
        position,
        generation,
        state,
    };
    if is_complete {
        return Ok(stored);
    }

    // An undecodable record gives a more specific error than the checksum.
    stored.load()?;
    Err(DbError::Damaged(format!(
        "the applied state is incomplete: found {tally:?}, expected {expected:?}"
    )))
}

/// Records in one buffer, because the allocator is slow to free many values of another thread.
#[derive(Default)]
struct RecordGroup {
    /// The ID and the value of each record.
    bytes: Vec<u8>,
    lengths: Vec<(usize, usize)>,
}

/// Sends the records of `table` in groups, and returns the stored position.
fn send_records(table: &Table, sender: SyncSender<RecordGroup>) -> Result<Position, DbError> {
    let mut position = Position::default();
    let mut group = RecordGroup::default();
    // Ignore the error: the receiver has panicked, which the caller repeats.
    let send = |group| _ = sender.send(group);

    for stored in table.scan_all() {
        let (id, value) = stored?;
        if id == POSITION {
            position = keswick_state_machine::codec::decode(&value)
                .map_err(DbError::codec("the position of the state"))?;
            continue;
        }

        if group.bytes.len() + id.len() + value.len() > DECODING_GROUP_BYTES {
            send(std::mem::take(&mut group));
            group.bytes.reserve(DECODING_GROUP_BYTES);
        }
        group.bytes.extend_from_slice(&id);
        group.bytes.extend_from_slice(&value);
        group.lengths.push((id.len(), value.len()));
    }

    send(group);
    Ok(position)
}

/// Returns the checksum of all records, and their state or the first error in decoding them.
fn decode_records(groups: Receiver<RecordGroup>) -> (StateChecksum, Result<State, CodecError>) {
    let mut tally = StateChecksum::default();
    let mut state = State::default();
    let mut result = Ok(());
    for group in groups {
        let mut rest = group.bytes.as_slice();
        for (id_length, value_length) in group.lengths {
            let (id, value);
            (id, rest) = rest.split_at(id_length);
            (value, rest) = rest.split_at(value_length);

            tally.add(id, value);
            result = result.and_then(|()| state.load(id, value).map(drop));
        }
    }
    (tally, result.map(|()| state))
}

impl StoredState {
    /// Returns the ID of the last log entry applied to the stored state.
    pub(crate) fn last_applied(&self) -> Option<LogId> {
        self.position.last_applied
    }

    /// Returns whether the active state table of `tables` has the same log position and checksum as
    /// this state.
    pub(crate) fn is_position_of(&self, tables: &Tables) -> Result<bool, DbError> {
        Ok(position(&tables.state(self.generation)?)? == self.position)
    }

    /// Removes the inactive state tables that a crash has left while the whole state was being
    /// written, as during the installation of a Raft snapshot.
    pub(crate) fn remove_other_tables(&self, tables: &Tables) -> Result<(), DbError> {
        let mut others = tables.state_generations();
        others.retain(|other| *other != self.generation);
        others
            .into_iter()
            .try_for_each(|other| tables.drop_state(other))
    }

    /// Replays the log up to `committed`, and writes the resulting
    /// changes to the database.
    ///
    /// The stored state can lag behind the log after a crash. Replaying ensures that it is current
    /// even before Raft starts.
    pub(crate) fn load_up_to(
        self,
        committed: Option<LogId>,
        tables: &Tables,
    ) -> Result<LoadedState, DbError> {
        let mut loaded = self.load()?;

        for stored in entries_after(tables, loaded.applied.last_applied)? {
            let (key, value) = stored?;
            let entry = parse_entry(&key, &value)?;
            // Stop at an entry that needs a newer release. The node reports that when Raft applies
            // the entry.
            let is_newer = matches!(entry.payload, EntryPayload::Normal(LoggedCommand::Newer(_)));
            if is_newer || entry.log_id.index >= next_index(committed) {
                break;
            }

            let (applied, changes, _) = loaded.applied.apply(entry)?;
            let records = changes.into_records();
            loaded.generation =
                store_changes(tables, loaded.generation, records.as_deref(), &applied)?;
            loaded.applied = applied;
        }

        Ok(loaded)
    }

    /// Returns the state, or why a record can't be decoded.
    pub(crate) fn load(self) -> Result<LoadedState, DbError> {
        let state = self
            .state
            .map_err(DbError::codec("a record of the state"))?;
        let applied = AppliedState {
            state,
            last_applied: self.position.last_applied,
            membership: self.position.membership,
            // It is not stored which entries changed what, so everything counts as changed.
            policies: PolicyChanges::unknown_until(next_index(self.position.last_applied)),
            versions: VersionChanges::unknown_until(next_index(self.position.last_applied)),
        };
        Ok(LoadedState {
            applied,
            generation: self.generation,
        })
    }
}

/// Reads the last applied log ID, membership and checksum from a state table. A table that was
/// never written has the default position.
pub(crate) fn position(table: &Table) -> Result<Position, DbError> {
    let stored = get(table, POSITION, "the position of the state")?;
    Ok(stored.unwrap_or_default())
}

/// Adds the change of one record to `batch`: sets the record to `value`, or removes it if `value`
/// is `None`. Updates the checksum `tally`. Returns the size of the old value, or 0 if there was
/// none.
pub(crate) fn change_record(
    batch: &mut Batch,
    table: &Table,
    tally: &mut StateChecksum,
    id: &[u8],
    value: Option<&[u8]>,
) -> Result<usize, DbError> {
    // The table splits each value into parts, so a record exists if it has any. Counting them is
    // much cheaper than trying to read a record that doesn't exist.
    let old_part_count = table.stored_part_count(id)?;
    let old = if old_part_count > 0 {
        table.get(id)?
    } else {
        None
    };
    if let Some(old) = &old {
        tally.subtract(id, old);
    }

    match value {
        Some(value) => {
            tally.add(id, value);
            batch.put_without_lookup(old_part_count, id, value)?;
        }
        None => batch.remove(table, id)?,
    }
    Ok(old.map_or(0, |old| old.len()))
}

/// Writes the whole applied state to the table `generation`, which must not be active. The log
/// position is written last.
///
/// The writes are not atomic, because sled keeps several KiB for each record of an atomic batch,
/// however small the record is. The syncs keep sled from queuing writes faster than the disk takes
/// them.
pub(crate) fn store_all(
    tables: &Tables,
    generation: u64,
    applied: &AppliedState,
) -> Result<(), DbError> {
    // Remove leftovers of an interrupted attempt.
    tables.drop_state(generation)?;
    let table = tables.state(generation)?;

    let mut batch = Batch::default();
    let mut tally = StateChecksum::default();
    for (id, value) in applied.state.records() {
        let id = id.to_bytes();
        // The table is empty, so there is no old value with parts to remove.
        batch.put_without_lookup(/* old parts */ 0, &id, &value)?;
        tally.add(&id, &value);
        if batch.bytes() >= DB_BATCH_BYTES {
            table.apply_non_atomically(std::mem::take(&mut batch))?;
            tables.sync()?;
        }
    }

    put_position(&mut batch, &table, applied, tally)?;
    table.apply_non_atomically(batch)
}

/// Atomically writes the changed records and the new log position to the active state table, which
/// has the number `generation`. Returns the number of the table that is active afterwards.
///
/// A change that is too large for one batch, such as the removal of a key with many versions, is
/// stored by writing the whole state to a new table. `records` is `None` if the caller already
/// knows that the change is too large.
pub(crate) fn store_changes(
    tables: &Tables,
    generation: u64,
    records: Option<&[EncodedChange]>,
    applied: &AppliedState,
) -> Result<u64, DbError> {
    let Some(records) = records else {
        return store_in_next_table(tables, generation, applied);
    };

    let table = tables.state(generation)?;
    let bytes_max = atomic_bytes_max(&applied.state);

    let mut batch = Batch::default();
    let mut replaced_bytes = 0;
    // Read the checksum from the table instead of caching it: the database may have been rewritten
    // into a new copy since the last write.
    let mut tally = position(&table)?.tally;
    for (id, value) in records {
        let old_bytes = change_record(&mut batch, &table, &mut tally, id, value.as_deref())?;
        replaced_bytes += old_bytes + RECORD_OVERHEAD_BYTES;
        if (batch.bytes() + replaced_bytes) as u64 > bytes_max {
            // Free the unused batch and the handle of the old table before that table is replaced.
            drop((batch, table));
            return store_in_next_table(tables, generation, applied);
        }
    }

    put_position(&mut batch, &table, applied, tally)?;
    table.apply(batch)?;
    Ok(generation)
}

/// Returns the most bytes of old and new records that one atomic batch may have.
pub(super) fn atomic_bytes_max(state: &State) -> u64 {
    let peak = state.peak_memory_bytes();
    (peak / 8).clamp(*ATOMIC_CHANGE_BYTES.start(), *ATOMIC_CHANGE_BYTES.end())
        + peak / PEAK_MEMORY_DIVISOR
}

/// Returns whether [`store_changes`] may write the whole `state` again to store `entry`.
pub(crate) fn may_copy_state(state: &State, entry: &Entry) -> bool {
    exceeds_batch(state, bytes_moved_by(state, entry))
}

/// Returns the size of the key versions in `state` that `entry` moves or deletes. Removing a key,
/// or restoring a removed one, moves all its versions to other records, so a small entry can change
/// many megabytes.
pub(super) fn bytes_moved_by(state: &State, entry: &Entry) -> usize {
    proposals_of(entry)
        .iter()
        .map(|proposal| state.bytes_moved_by(&proposal.op))
        .sum()
}

/// Returns the most bytes by which a single operation can enlarge a database with `state`. That is
/// the size of a second copy if an operation could force a rewrite of the whole state, and
/// otherwise 0. Reads all key versions.
pub fn largest_copy_bytes(state: &State) -> u64 {
    if exceeds_batch(state, state.largest_key_bytes()) {
        new_database_bytes(state)
    } else {
        0
    }
}

fn exceeds_batch(state: &State, moved_bytes: usize) -> bool {
    // A batch counts the old and the new records.
    2 * moved_bytes as u64 > atomic_bytes_max(state)
}

/// Estimates the size of a new database or table with `state`.
pub(crate) fn new_database_bytes(state: &State) -> u64 {
    let size = state.stored_size();
    growth::new_database_bytes(size.records, size.bytes)
}

/// Writes the whole state to a new table, makes that table active, and removes the table `old`.
/// Returns the new generation number.
///
/// The engine keeps the order of writes in a crash, so the active table is always complete. A start
/// removes the other one.
fn store_in_next_table(tables: &Tables, old: u64, applied: &AppliedState) -> Result<u64, DbError> {
    let generation = old + 1;
    store_all(tables, generation, applied)?;

    let encoded = encode("the generation of the state", &generation)?;
    put(&tables.meta, GENERATION, &encoded)?;

    tables.drop_state(old)?;
    Ok(generation)
}

/// Adds the state's metadata to `batch`: last applied log ID, membership and checksum.
pub(crate) fn put_position(
    batch: &mut Batch,
    table: &Table,
    applied: &AppliedState,
    tally: StateChecksum,
) -> Result<(), DbError> {
    let position = Position {
        last_applied: applied.last_applied,
        membership: applied.membership.clone(),
        tally,
    };

    let encoded = encode("the position of the state", &position)?;
    batch.put(table, POSITION, &encoded)?;
    Ok(())
}
