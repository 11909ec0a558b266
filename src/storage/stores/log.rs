//! Implements openraft's storage of the log and the vote. `storage::log::table` defines the format.
//!
//! The disk thread (`storage::disk`) makes all changes in order. An entry or a vote is acknowledged
//! only after an fsync. The log never has a hole: appending is one atomic batch, truncating removes
//! the newest entries first, and purging writes the purged position and then removes the oldest
//! entries first.
//!
//! A leader sends new entries to its followers during its own fsync, so the followers alone can
//! commit them. Every node still applies an entry only once it is durable on its own disk, see
//! [`LogStore::save_committed`].
//!
//! Each change also updates the [witness file](crate::log::witness) and the
//! [log mirror](crate::log::mirror), which a start uses to detect and repair lost data.
//!
//! To *purge the log* is to drop the oldest entries, once the stored state includes them.
//! `next_index` returns the index after a log ID, or 0 for `None`. Calls of `reached(Step::…)` do
//! nothing in a server. They let tests stop between two steps.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use keswick_base::tasks::task;
use keswick_crypto::at_rest::Epoch;
use keswick_state_machine::MinimumRelease;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{EntryPayload, LogState, OptionalSend};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::clean_mark::DiskCleanupTracker;
use crate::db::Tables;
use crate::db::table::Batch;
use crate::disk::Disk;
use crate::error::DbError;
use crate::hooks::Step;
use crate::log::history::{LogHistory, fingerprint_of};
use crate::log::mirror::{LogMirror, MirrorRecords};
use crate::log::table::{
    LEADERS, LogPositions, PURGED, VOTE, check_consecutive, encode, encode_entry, put,
    remove_newest, remove_oldest,
};
use crate::log::traced::TracedProposals;
use crate::log::witness::WitnessFile;
use crate::log::write_delay::WriteDelay;
use crate::state::writer::StateWriter;
use crate::stores::log_reader::LogReader;
use crate::stores::recent_entries::RecentEntries;
use crate::stores::state::AppliedWatch;
use crate::type_config::{Entry, TypeConfig};
use crate::types::{LOWEST_LOG_ID, LogId, Vote, next_index};

/// Number of purged log entries that one disk job deletes. That takes about a millisecond, so other
/// writes barely wait.
const LOG_FREE_BATCH: usize = 16;

/// Pause between two batches that delete purged log entries.
const LOG_FREE_PAUSE: Duration = Duration::from_millis(5);

/// The Raft log. There is one instance, which openraft owns.
pub struct LogStore {
    disk: Disk,
    witness: Arc<WitnessFile>,
    positions: LogPositions,
    /// Cache of the newest entries, which readers use instead of the database.
    recent: RecentEntries,
    applied: AppliedWatch,
    state: StateWriter,
    /// Whether to check that changes obey the invariants of Raft.
    strict: bool,
    /// First log index that has not been purged (see [`LogPositions::purged`]). Shared with the
    /// readers.
    first_index: Arc<AtomicU64>,
    /// First index of the latest append, and a channel that closes when its fsync has ended.
    /// Earlier appends are durable, because the disk thread writes nothing during an fsync.
    latest_append: Option<(u64, oneshot::Receiver<()>)>,
    /// Task that deletes purged entries.
    removal: Option<JoinHandle<()>>,
    /// Trace contexts of proposals, so that their appends appear in their traces.
    traced: TracedProposals,
    /// Duration of recent durable writes, by which Raft's timeouts are extended.
    write_delay: WriteDelay,
    /// In-memory summary of the log, which reveals a leader whose log diverges from it.
    history: LogHistory,
    /// Remembers whether the disk was cleaned of data that is encrypted with old root keys.
    cleanup_tracker: DiskCleanupTracker,
}

/// Arguments of [`LogStore::new`].
pub(crate) struct LogStoreParts {
    pub(crate) write_delay: WriteDelay,
    pub(crate) disk: Disk,
    pub(crate) witness: WitnessFile,
    pub(crate) positions: LogPositions,
    pub(crate) history: LogHistory,
    pub(crate) applied: AppliedWatch,
    pub(crate) state: StateWriter,
    pub(crate) traced: TracedProposals,
    pub(crate) cleanup_tracker: DiskCleanupTracker,
}

/// Log entries in the forms in which they are stored.
struct EncodedEntries {
    /// Index and encoding of each entry, for the database.
    rows: Vec<(u64, Vec<u8>)>,
    /// Size of each encoding in bytes.
    sizes: Vec<usize>,
    /// The same entries, for the mirror.
    mirrored: MirrorRecords,
}

impl EncodedEntries {
    fn new(entries: &[Entry]) -> Result<Self, DbError> {
        let mut rows = Vec::with_capacity(entries.len());
        let mut sizes = Vec::with_capacity(entries.len());
        let mut mirrored = MirrorRecords::default();
        for entry in entries {
            let encoded = encode_entry(entry)?;
            mirrored.push_entry(entry.log_id.index, &encoded);
            sizes.push(encoded.len());
            rows.push((entry.log_id.index, encoded));
        }
        Ok(Self {
            rows,
            sizes,
            mirrored,
        })
    }
}

impl LogStore {
    pub(crate) fn new(parts: LogStoreParts) -> Self {
        let LogStoreParts {
            write_delay,
            disk,
            witness,
            positions,
            history,
            applied,
            state,
            traced,
            cleanup_tracker,
        } = parts;

        Self {
            disk,
            witness: Arc::new(witness),
            positions,
            recent: RecentEntries::default(),
            applied,
            state,
            strict: true,
            first_index: Arc::new(AtomicU64::new(next_index(positions.purged))),
            latest_append: None,
            removal: None,
            traced,
            write_delay,
            history,
            cleanup_tracker,
        }
    }

    /// Disables the invariant checks for openraft's test suite, which purges unapplied entries and
    /// appends out of order. Raft itself never does that.
    #[cfg(test)]
    pub(crate) fn lenient(self) -> Self {
        Self {
            strict: false,
            ..self
        }
    }

    /// Returns a reader of this log.
    pub fn reader(&self) -> LogReader {
        LogReader {
            disk: self.disk.clone(),
            first_index: Arc::clone(&self.first_index),
            recent: self.recent.clone(),
            history: self.history.clone(),
        }
    }

    /// Returns a callback for the outcome of a database write. If the write is durable, the
    /// callback calls `update_mirror`, and records the vote and the last log ID of `positions` in
    /// the witness file. If the witness file can't be written, it marks the storage as failed.
    fn durable_write_callback(
        &self,
        positions: LogPositions,
        step: Step,
        update_mirror: impl FnOnce(&LogMirror) + Send + 'static,
    ) -> impl FnOnce(Result<(), DbError>) -> Result<(), DbError> + Send + 'static {
        let disk = self.disk.clone();
        let witness = Arc::clone(&self.witness);
        move |outcome| {
            outcome?;
            disk.reached(step);

            // Update the mirror first, so that it has everything that the witness file demands.
            update_mirror(disk.mirror());
            witness
                .advance(&positions.witness_record())
                .inspect_err(|error| disk.fail(error))
        }
    }

    /// Appends `entries`, and normally returns as soon as they can be read, after which a leader
    /// sends them. `callback` tells Raft when they are durable.
    async fn append_entries(
        &mut self,
        entries: Vec<Entry>,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), DbError> {
        let Some((first, last)) = entries.first().zip(entries.last()) else {
            callback.io_completed(Ok(()));
            return Ok(());
        };

        self.disk.ensure_healthy()?;
        if self.strict {
            check_consecutive(self.positions.last, &entries)?;
        }

        // Make older releases reject the directory before it gets an entry that they can't read.
        let required = entries.iter().filter_map(requirement_of);
        if let Some(required) = required.max_by_key(|required| required.level) {
            self.disk.raise_level(required).await?;
        }

        let positions = LogPositions {
            last: self.positions.last.max(Some(last.log_id)),
            ..self.positions
        };
        let fingerprints: Vec<_> = entries
            .iter()
            .map(|entry| (entry.log_id, fingerprint_of(entry)))
            .collect();

        let EncodedEntries {
            rows,
            sizes,
            mirrored,
        } = EncodedEntries::new(&entries)?;

        let has_membership = entries
            .iter()
            .any(|entry| matches!(entry.payload, EntryPayload::Membership(_)));
        let oldest_root_epoch = entries.iter().filter_map(oldest_epoch).min();
        let cleanup_tracker = self.cleanup_tracker.clone();
        let disk = self.disk.clone();
        let write = move |tables: &Tables| {
            // If an entry is encrypted with an old root key, the disk no longer counts as cleaned
            // of such data. Store that before the entry.
            cleanup_tracker.reset_if_older_epoch(tables, oldest_root_epoch)?;
            write_rows(tables, rows)?;
            disk.reached(Step::EntriesWritten);
            Ok(())
        };

        let update_mirror = move |mirror: &LogMirror| mirror.append(&mirrored);
        let on_durable = self.durable_write_callback(positions, Step::EntriesSynced, update_mirror);
        let append_spans = self.traced.start_append_spans(&entries);
        let write_delay = self.write_delay.clone();
        let (syncing, synced) = oneshot::channel();
        let started = Instant::now();
        let acknowledge = move |outcome: Result<(), DbError>| {
            let outcome = on_durable(outcome);
            append_spans.finish();
            write_delay.record(started.elapsed());
            drop(syncing);
            callback.io_completed(outcome.map_err(io::Error::other));
        };

        // Wait until the entries can be read. A truncation could otherwise share their fsync, after
        // which `acknowledge` would put the removed entries into the mirror and the witness file.
        self.disk.write_then(write, acknowledge).await?;

        self.latest_append = Some((first.log_id.index, synced));
        self.positions = positions;
        self.history.record_appended(fingerprints);
        self.cache_appended(entries, sizes);

        // Keep a membership from leaving before its fsync. If a power cut took a demotion from the
        // leader alone, that node would need the vote of the demoted one, whose log is longer, and
        // which no longer campaigns.
        if has_membership {
            self.until_durable(next_index(positions.last)).await;
        }
        Ok(())
    }

    /// Waits until the fsync of all entries before the index `end` has ended. If it has failed, the
    /// storage is marked as failed.
    async fn until_durable(&mut self, end: u64) {
        if let Some((_, synced)) = self.latest_append.take_if(|(first, _)| *first < end) {
            // Ignore the error, which is how the channel closes.
            let _ = synced.await;
        }
    }

    /// Keeps the appended `entries` and their encoded `sizes` in memory.
    fn cache_appended(&self, entries: Vec<Entry>, sizes: Vec<usize>) {
        for (entry, bytes) in entries.iter().zip(&sizes) {
            self.history
                .sizes()
                .record_appended(entry.log_id.index, *bytes);
        }
        self.recent.record_appended(entries.into_iter().zip(sizes));
    }

    async fn store_vote(&mut self, vote: Vote) -> Result<(), DbError> {
        let positions = LogPositions {
            vote: Some(vote),
            ..self.positions
        };

        let encoded = encode("the vote", &vote)?;
        let disk = self.disk.clone();
        let work = move |tables: &Tables| {
            put(&tables.meta, VOTE, &encoded)?;
            disk.reached(Step::VoteWritten);
            Ok(())
        };

        let update_mirror = move |mirror: &LogMirror| mirror.record_vote(vote);
        let on_durable = self.durable_write_callback(positions, Step::VoteSynced, update_mirror);

        self.history.record_vote(vote);
        self.disk.write_durably_then(work, on_durable).await?;
        self.positions = positions;
        Ok(())
    }

    /// Removes the entries after `last`, or all entries if it is `None`.
    async fn remove_after(&mut self, last: Option<LogId>) -> Result<(), DbError> {
        let start = next_index(last);
        let Some(newest) = self.positions.last.filter(|last| last.index >= start) else {
            return Ok(());
        };
        self.disk.ensure_healthy()?;

        let committed = self.history.last_committed();
        if self.strict && start < next_index(committed) {
            return Err(DbError::Contradiction(format!(
                "cannot remove entry {start}: {} is committed",
                committed.unwrap_or(LOWEST_LOG_ID)
            )));
        }

        let positions = LogPositions {
            last: last.max(self.positions.purged),
            ..self.positions
        };

        self.recent.truncate_from(start);
        let disk = self.disk.clone();
        let witness = Arc::clone(&self.witness);
        self.disk
            .write_durably(move |tables| {
                // Lower the witness file's last log ID first. Otherwise a start after a crash would
                // take the removed entries for lost data.
                witness.rewind(&positions.witness_record())?;
                disk.mirror().truncate_from(start);
                remove_newest(&tables.log, start, newest.index)
            })
            .await?;

        self.positions = positions;
        self.history.truncate_from(start);
        self.disk.reached(Step::Truncated);
        Ok(())
    }

    /// Purges the entries up to `end`, after making sure that the durable state includes them.
    async fn remove_up_to(&mut self, end: LogId) -> Result<(), DbError> {
        if next_index(self.positions.purged) > end.index {
            return Ok(());
        }

        // Raft requests the purge as soon as it starts installing a snapshot. Wait for the
        // installation, or a crash could lose the entries from both the log and the state.
        if self.strict {
            self.applied.wait(end.index).await?;
        }

        self.state.store_up_to(end.index).await?;
        self.disk.barrier().await?;
        self.disk.reached(Step::PurgeSynced);

        let oldest = self.first_index.load(Ordering::Acquire);
        self.mark_purged(end).await?;
        self.disk.reached(Step::PurgeMarked);

        // Delete the purged entries in the background, after those of earlier purges: Raft sends no
        // heartbeats while it waits for this function.
        let disk = self.disk.clone();
        let previous_removal = self.removal.take();
        let removal = async move {
            if let Some(previous_removal) = previous_removal {
                // Ignore the error: the task is only aborted when the runtime shuts down.
                let _ = previous_removal.await;
            }
            delete_purged_entries(disk, oldest, end.index).await;
        };
        self.removal = Some(task::spawn(removal));
        Ok(())
    }

    /// Waits until the purged entries have been deleted.
    #[cfg(test)]
    pub(crate) async fn wait_for_purged_deletion(&mut self) {
        if let Some(removal) = self.removal.take() {
            // Ignore the error: the task is only aborted when the runtime shuts down.
            let _ = removal.await;
        }
    }

    /// Stores `end` as the purged position, which hides the entries up to it. Doesn't delete them.
    async fn mark_purged(&mut self, end: LogId) -> Result<(), DbError> {
        let mut positions = LogPositions {
            purged: Some(end),
            ..self.positions
        };
        let empties_log = next_index(positions.last) <= next_index(positions.purged);
        if empties_log {
            positions.last = positions.purged;
            // The snapshot may come from the leader, and be built from other entries than those
            // that this log had. `history` must then forget the old entries.
            self.history.reset_to_snapshot(end);
        }

        let leaders = encode("the leaders of the log", &self.history.leaders_up_to(end))?;
        let encoded = encode("the purged position", &end)?;
        let disk = self.disk.clone();
        let witness = Arc::clone(&self.witness);
        self.disk
            .write(move |tables| {
                disk.mirror().purge_up_to(end.index);
                // Log IDs compare by leader first. If the old last entry was an uncommitted one of
                // a later leader, the last log ID decreases, and the witness file must allow that.
                if empties_log {
                    witness.rewind(&positions.witness_record())?;
                }

                let mut batch = Batch::default();
                batch.put(&tables.meta, LEADERS, &leaders)?;
                batch.put(&tables.meta, PURGED, &encoded)?;
                tables.meta.apply(batch)
            })
            .await?;

        self.first_index
            .store(next_index(positions.purged), Ordering::Release);
        // A Raft snapshot has only committed entries, even if Raft hasn't reported them as such.
        self.history.record_committed(positions.purged);
        self.history.sizes().purge_up_to(end.index);
        self.positions = positions;
        Ok(())
    }
}

/// Writes encoded entries, each with its index, to the log table in one atomic batch.
fn write_rows(tables: &Tables, rows: Vec<(u64, Vec<u8>)>) -> Result<(), DbError> {
    let mut batch = Batch::default();
    for (index, entry) in rows {
        batch.put(&tables.log, &index.to_be_bytes(), &entry)?;
    }
    tables.log.apply(batch)
}

/// Deletes the purged entries from `oldest` to `end` in small batches, so that other writes aren't
/// delayed. On failure, the disk thread logs the error, and the next start deletes the rest.
async fn delete_purged_entries(disk: Disk, oldest: u64, end: u64) {
    let batch_size = u64::try_from(LOG_FREE_BATCH).unwrap_or(u64::MAX);
    let last_batch = end.saturating_sub(oldest) / batch_size;
    for _ in 0..=last_batch {
        let job_disk = disk.clone();
        let removal = disk.write(move |tables| {
            if remove_oldest(&tables.log, end, LOG_FREE_BATCH)? {
                job_disk.reached(Step::PurgeHalfRemoved);
            }
            Ok(())
        });
        if removal.await.is_err() {
            return;
        }

        tokio::time::sleep(LOG_FREE_PAUSE).await;
    }

    disk.reached(Step::PurgeRemoved);
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        Ok(LogState {
            last_purged_log_id: self.positions.purged,
            last_log_id: self.positions.last,
        })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        self.reader()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let started = Instant::now();
        let result = self.store_vote(*vote).await;
        self.write_delay.record(started.elapsed());
        result.map_err(io::Error::other)
    }

    /// Waits until the committed entries are durable on this node, because openraft applies them
    /// next. A node that had reported a deletion could otherwise lose it in a power cut, and use
    /// the key again while it has no quorum. The wait also stops the heartbeats of a leader whose
    /// disk hangs, so that it is replaced.
    ///
    /// Then writes the committed log ID to the witness file, without an fsync. The write survives a
    /// killed process. A power loss may undo it, and the next start then falls back to the last
    /// applied log ID, which is committed too.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.until_durable(next_index(committed)).await;

        let record_committed = || {
            // Count this as a write in progress, so that a hanging disk is noticed.
            let _pending = self.disk.pending_writes().begin();
            match &committed {
                Some(log_id) => self.witness.record_committed(log_id),
                None => Ok(()),
            }
        };
        self.disk
            .run_or_fail_storage("note what is committed", record_committed)
            .map_err(io::Error::other)?;

        self.positions.committed = committed;
        self.history.record_committed(committed);
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.positions.committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries = entries.into_iter().collect();
        self.append_entries(entries, callback)
            .await
            .map_err(io::Error::other)
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.remove_after(last).await.map_err(io::Error::other)
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        self.remove_up_to(log_id).await.map_err(io::Error::other)
    }
}

/// Returns the feature level and release needed to read `entry`, or `None` if every release can
/// read it.
fn requirement_of(entry: &Entry) -> Option<MinimumRelease> {
    match &entry.payload {
        EntryPayload::Normal(command) => command.requirement(),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    }
}

/// Returns the [epoch](keswick_crypto::at_rest::Epoch) of the oldest root key that encrypts a
/// record in `entry`, or `None` if it has no encrypted records.
pub(crate) fn oldest_epoch(entry: &Entry) -> Option<Epoch> {
    match &entry.payload {
        EntryPayload::Normal(command) => command.oldest_epoch(),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    }
}
