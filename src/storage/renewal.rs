//! Runs a [`Renewal`], whose new database has the same content as the old one. sled writes changes
//! to a new place in its file and keeps the old bytes until it needs the space, so only a new file
//! is free of old data. The old file also never shrinks.
//!
//! 1. [`StorageHandle::begin_renewal`] writes the state from memory into a new database in
//!    `<dir>/recovery`, while the node keeps working. Concurrent changes are recorded and copied
//!    later.
//! 2. Raft builds a snapshot and purges the applied part of the log.
//! 3. [`Renewal::finish`] takes exclusive access, copies the small remainder, closes both databases
//!    and swaps their directories.
//! 4. The old database is removed.
//!
//! A crash before the swap leaves the old database in place. A crash after it leaves the new one,
//! which has every acknowledged write. The next start removes the other database after reading the
//! current one.
//!
//! The [cleanup mark](crate::clean_mark::LastCleanupRecord) records that a renewal has erased the
//! [old records](crate::OldRecordLocation). The [log mirror](crate::log::mirror) is in the
//! database's directory.
//!
//! Calls of `reached(Step::…)` let tests stop between two steps. They do nothing in a server.

use std::io;
use std::path::{Path, PathBuf};

use keswick_base::disk_budget::DiskUse;
use keswick_state_machine::{RecordId, RootKeyInfo, State};
use tokio::time::Instant;

use crate::clean_mark::{LastCleanupRecord, OldRecordLocation, write as write_mark};
use crate::db::table::Batch;
use crate::db::{DurableDb, ReplacementDb, Tables};
use crate::dir::{COPY_DIR, QUARANTINE, sync_directory};
use crate::disk::change_recorder::{ChangeSubscription, Changes};
use crate::error::{DbError, catch_panic};
use crate::executor::JobKind;
use crate::handle::StorageHandle;
use crate::hooks::Step;
use crate::limits::DB_BATCH_BYTES;
use crate::log::table::{PURGED, VOTE, entries_after, get, parse_entry};
use crate::repair::working_copy::{REPLACED_DIR, check_exchange, remove_leftover};
use crate::state::applied::{AppliedState, EncodedChange};
use crate::state::checksum::StateChecksum;
use crate::state::table::{change_record, new_database_bytes, position, put_position};
use crate::state::writer::LastWrittenStateInfo;
use crate::stores::log::oldest_epoch;
use crate::types::{LogId, next_index};

/// Maximum log size to copy into the new database while writes are blocked. Copying this much takes
/// a fraction of a second.
const RENEWAL_LOG_BYTES_MAX: usize = 16 << 20;

/// How often the recorded changes are copied before the swap. Each round leaves fewer of them for
/// the time in which writes are blocked.
const CATCH_UP_ROUNDS: usize = 4;

/// An error from renewing (rewriting) the database. The old database is unchanged, except after a
/// storage failure.
#[derive(Debug, thiserror::Error)]
pub enum RenewalError {
    /// There is no space for a second copy of the database.
    #[error(
        "a new copy of the database needs {needed} bytes of free space on the disk, and there are \
         {free}"
    )]
    InsufficientSpace {
        /// Required free space in bytes.
        needed: u64,
        /// Actual free space in bytes.
        free: u64,
    },
    /// The space ran out while the copy was being written.
    #[error("the disk has filled up while a new copy of the database was written")]
    DiskFilledUp,
    /// A Raft snapshot is being installed, or a root key rotation is in progress.
    #[error("the state of the cluster is being replaced, or its root key rotated")]
    Busy,
    /// A read or write failed.
    #[error(transparent)]
    Db(#[from] DbError),
}

/// A *renewal* in progress, which replaces the database of a running node with a rewritten one. The
/// new database has the applied state, but still lacks the log and the latest changes.
pub struct Renewal {
    storage: StorageHandle,
    /// Root key that encrypts all records in the copied state.
    root: RootKeyInfo,
    /// Content for a new cleanup mark. `None` keeps the existing mark: the database has no old
    /// records, and is only renewed to shrink it.
    new_mark: Option<NewMark>,
    /// Last applied log entry when copying began. Raft snapshots and log entries up to this one may
    /// contain old records.
    applied_at_start: Option<LogId>,
    copy: StateCopy,
    /// Collects the state changes that are written to the old database after copying began.
    changes: ChangeSubscription,
}

/// What a new cleanup mark records about the state at the start of the renewal.
#[derive(Clone, Copy)]
struct NewMark {
    /// Number of times that the cluster had been asked to erase deleted keys from its disks.
    erasure_count: u64,
}

/// The state that a renewal copies, and a subscription to all changes that follow it.
struct StartingPoint {
    written: LastWrittenStateInfo,
    changes: ChangeSubscription,
}

/// Copy of the state in a new database.
struct StateCopy {
    db: ReplacementDb,
    /// Number of the state table, which is the same as in the old database.
    generation: u64,
    /// Checksum of the records that were written so far.
    tally: StateChecksum,
}

/// Data to write to the new database just before the swap.
struct RemainingData {
    /// Keys and values of the `log` table.
    log: Vec<(Vec<u8>, Vec<u8>)>,
    meta: Vec<(Vec<u8>, Vec<u8>)>,
    changes: Changes,
    applied: AppliedState,
    /// The new cleanup mark, or `None` to keep the one in `meta`.
    mark: Option<LastCleanupRecord>,
}

/// Result of [`Renewal::prepare_swap`].
enum Preparation {
    /// The swap can be tried.
    Ready(Renewal),
    /// The newest Raft snapshot is older than the renewal, so it may have old records.
    SnapshotTooOld(Renewal),
}

/// Result of an attempt to swap the databases.
enum SwapOutcome {
    /// The new database is in use.
    Swapped,
    /// The log still has old records, or is too large. The renewal can try again later.
    TooEarly(Box<Renewal>),
    /// The renewal has failed, and the old database stays in use.
    Failed(RenewalError),
}

impl StorageHandle {
    /// Copies the state into a new database, without blocking other writes. After each batch,
    /// sleeps as long as the batch took. Only one renewal may run at a time.
    ///
    /// # Errors
    ///
    /// [`RenewalError`] if the copy can't be made. The current database is unchanged.
    pub async fn begin_renewal(&self) -> Result<Renewal, RenewalError> {
        // The change that triggered the renewal may not be stored yet.
        self.state_writer.store().await?;

        let writer = self.state_writer.clone();
        let change_recorder = self.disk.change_recorder().clone();
        let start_job = self
            .disk
            .read_on_state_thread("copy the state", move |tables| {
                // Two generations mean that a Raft snapshot is being installed.
                if tables.state_generations().len() != 1 {
                    return Ok(None);
                }
                // No state write runs concurrently on this thread, so the subscription gets exactly
                // the changes that follow the written state.
                Ok(Some(StartingPoint {
                    written: writer.last_written(),
                    changes: change_recorder.subscribe(),
                }))
            });
        let StartingPoint { written, changes } = start_job.await?.ok_or(RenewalError::Busy)?;

        let LastWrittenStateInfo {
            generation,
            applied,
        } = written;
        // The state has several root keys during a rotation.
        let [root] = applied.state.roots() else {
            return Err(RenewalError::Busy);
        };

        let has_old_records = self.old_records(&applied.state) == OldRecordLocation::InDatabase;
        let storage = self.clone();
        let root = root.clone();
        let jobs = self.blocking();
        let kind = JobKind::LongDatabaseAccess;
        let copy_job = jobs.run_as(kind, "copy the state", move || {
            let copy = StateCopy::create(&storage, generation, &applied);
            // The job can only fail with a `DbError`, so a `RenewalError` is returned inside `Ok`.
            Ok(copy.map(|copy| Renewal {
                applied_at_start: applied.last_applied,
                new_mark: has_old_records.then(|| NewMark {
                    erasure_count: applied.state.purge_count(),
                }),
                storage,
                root,
                copy,
                changes,
            }))
        });
        copy_job.await?
    }

    /// Removes `<dir>/recovery`, which has the new database of an unfinished renewal, or the old
    /// database after a swap. Blocks.
    ///
    /// # Errors
    ///
    /// [`DbError`] if the files can't be removed. The node retries on its next start.
    pub fn remove_unfinished_renewal(&self) -> Result<(), DbError> {
        let action = "remove the old copy of the database";
        self.disk.with_db(action, |db| {
            remove_leftover(db.dir())
                .and_then(|()| sync_directory(db.dir().path()))
                .map_err(|error| DbError::io(action)(io::Error::other(error)))
        })
    }

    /// Checks that a renewal may write `bytes` more.
    fn check_free_space(&self, bytes: u64) -> Result<(), RenewalError> {
        let stats = self.read_disk_stats()?;
        if stats.allows(DiskUse::Compaction, bytes) {
            return Ok(());
        }
        Err(RenewalError::InsufficientSpace {
            needed: stats.budget.reserve_for(DiskUse::Compaction) + bytes,
            free: stats.free_bytes,
        })
    }
}

impl Renewal {
    /// Replaces the old database with the new one and removes the old one. Other disk operations
    /// wait during the swap.
    ///
    /// Returns `None` when the renewal is complete. Returns `Some(self)` if it is too early,
    /// because the log or the newest Raft snapshot still has old records, or the log is too large
    /// to copy. Call this again after Raft has purged the log.
    ///
    /// # Errors
    ///
    /// [`RenewalError`] if the new database can't be completed or swapped in.
    pub async fn finish(self) -> Result<Option<Self>, RenewalError> {
        let action = "renew the database";
        let storage = self.storage.clone();
        let jobs = storage.blocking().clone();

        // The outer error is that of the job, and the inner one that of the preparation.
        let preparation = jobs.run(action, move || Ok(self.prepare_swap())).await??;
        let renewal = match preparation {
            Preparation::Ready(renewal) => renewal,
            Preparation::SnapshotTooOld(renewal) => return Ok(Some(renewal)),
        };

        // Swap on the state thread. Otherwise the swap could wait for a long state write, such as
        // installing a Raft snapshot, and block the log and the vote in the meantime.
        let disk = storage.disk.clone();
        let swap_job = storage.disk.run_on_state_thread(move || {
            let started = Instant::now();
            let outcome = disk.replace_db(action, move |db| renewal.swap_in(db))?;
            if matches!(outcome, SwapOutcome::Swapped) {
                tracing::info!(
                    "a new database has replaced the old one, and writes waited for {} ms",
                    started.elapsed().as_millis()
                );
            }
            Ok(outcome)
        });
        match swap_job.await? {
            SwapOutcome::Swapped => {}
            SwapOutcome::TooEarly(renewal) => return Ok(Some(*renewal)),
            SwapOutcome::Failed(error) => return Err(error),
        }

        let cleanup_job = jobs.run(action, move || {
            storage.remove_unfinished_renewal()?;
            storage.disk.reached(Step::RenewalOldRemoved);
            storage.cleanup_tracker.prune_leftover_paths();
            // Ignore the error: the measurement is repeated later.
            let _ = storage.measure_free_space();
            Ok(())
        });
        cleanup_job.await?;
        Ok(None)
    }

    /// Does the work that needs no exclusive access, so that the swap blocks writes for less time.
    fn prepare_swap(mut self) -> Result<Preparation, RenewalError> {
        // Remove the older Raft snapshots, which may have old records. This does nothing
        // unless the newest snapshot includes `applied_at_start`.
        let snapshots = &self.storage.snapshot_store;
        let is_snapshot_new_enough = snapshots.remove_replaced(self.applied_at_start)?;
        if !is_snapshot_new_enough {
            return Ok(Preparation::SnapshotTooOld(self));
        }

        // Copy the changes that were recorded so far, and then those that have arrived meanwhile.
        for _ in 0..CATCH_UP_ROUNDS {
            let changes = self.changes.take();
            let state = self.storage.state_writer.last_written().applied.state;
            self.copy = self.copy.write(current_values(changes, &state))?;
        }
        Ok(Preparation::Ready(self))
    }

    /// Completes the new database and swaps it with `db`. Returns the database to use from now on.
    ///
    /// A failure that leaves the old database in use is returned as [`SwapOutcome::Failed`]. An
    /// `Err` is fatal: it means that neither database is usable.
    fn swap_in(self, db: DurableDb) -> Result<(DurableDb, SwapOutcome), DbError> {
        let remaining = match self.collect_remaining_data(&db) {
            Ok(Some(remaining)) => remaining,
            Ok(None) => return Ok((db, SwapOutcome::TooEarly(Box::new(self)))),
            Err(error) => return Ok((db, SwapOutcome::Failed(error))),
        };

        let storage = self.storage;
        let copy = self.copy;
        let mark = remaining.mark.clone();
        let generation = copy.generation;
        let expected_applied = remaining.applied.last_applied;
        let expected_last_key = remaining.log.last().map(|(index, _)| index.clone());

        // A panic of sled in the new database doesn't affect the old one.
        let path = match catch_panic("write a new database", || copy.complete(remaining)) {
            Ok(path) => path,
            Err(error) => return Ok((db, SwapOutcome::Failed(error.into()))),
        };
        storage.disk.reached(Step::RenewalCopyClosed);

        let (db, swap_result) = db.swap_with(&path, || {
            storage.disk.reached(Step::RenewalExchanged);
        })?;
        if let Err(error) = swap_result {
            // The directories were not swapped, and `db` is the old database again.
            return Ok((db, SwapOutcome::Failed(error.into())));
        }

        verify_reopened(db.tables(), generation, expected_applied, expected_last_key)?;
        if let Some(mark) = mark {
            storage.cleanup_tracker.set(mark);
        }

        // Write the log mirror again, because it was in the directory of the old database.
        let vote = get(&db.tables().meta, VOTE, "the vote")?;
        let log = db.tables().log.scan_all();
        storage.disk.mirror().rewrite(vote, log);

        Ok((db, SwapOutcome::Swapped))
    }

    /// Reads the data that the new database still lacks, and takes the recorded state changes. The
    /// caller must have exclusive access to `db`.
    ///
    /// Returns `None` if the log still contains old records, or is too large to copy while
    /// writes are blocked. The recorded changes are then left for the next attempt.
    fn collect_remaining_data(
        &self,
        db: &DurableDb,
    ) -> Result<Option<RemainingData>, RenewalError> {
        let tables = db.tables();
        // The whole state was written to another table, for example from a Raft snapshot. Such a
        // write is not recorded, so the copy can't be brought up to date.
        if tables.state_generations() != [self.copy.generation] {
            return Err(RenewalError::Busy);
        }

        let purged: Option<LogId> = get(&tables.meta, PURGED, "the purged position")?;
        // The entries that were applied before the renewal began may have old records, so they must
        // be purged from the log first.
        //
        // One exception is the last of them, which the node keeps to detect a leader whose log
        // diverges. The loop below checks that this entry uses no replaced root key.
        let unpurged_old_entries =
            next_index(self.applied_at_start).saturating_sub(next_index(purged));
        if unpurged_old_entries > 1 {
            return Ok(None);
        }

        let mut log = Vec::new();
        let mut log_bytes = 0;
        // Skip purged entries, which may not have been deleted yet.
        for stored in entries_after(tables, purged)? {
            let (key, value) = stored?;
            let has_replaced_root_key = oldest_epoch(&parse_entry(&key, &value)?)
                .is_some_and(|epoch| epoch < self.root.epoch);
            log_bytes += value.len();
            if has_replaced_root_key || log_bytes > RENEWAL_LOG_BYTES_MAX {
                return Ok(None);
            }
            log.push((key, value));
        }

        let meta: Result<Vec<_>, DbError> = tables.meta.scan_all().collect();
        // The mark lists the places outside the new database that may still have old records.
        let mut leftover_paths = copies_kept_by_repairs(db.dir().path())?;
        // After the swap, this directory has the old database.
        leftover_paths.insert(0, COPY_DIR.to_owned());

        Ok(Some(RemainingData {
            log,
            meta: meta?,
            changes: self.changes.take(),
            applied: self.storage.state_writer.last_written().applied,
            mark: self.new_mark.map(|new_mark| LastCleanupRecord {
                epoch: self.root.epoch,
                key_id: self.root.key_id,
                purges: new_mark.erasure_count,
                left: leftover_paths,
            }),
        }))
    }
}

impl StateCopy {
    /// Writes the applied state to a new database. Verifies the result, because it will soon be the
    /// only copy.
    fn create(
        storage: &StorageHandle,
        generation: u64,
        applied: &AppliedState,
    ) -> Result<Self, RenewalError> {
        storage.remove_unfinished_renewal()?;
        storage.disk.ensure_writable()?;

        // The Raft snapshot that follows the copy must fit too.
        let snapshot_bytes = applied.state.stored_size().bytes;
        storage.check_free_space(new_database_bytes(&applied.state) + snapshot_bytes)?;

        let action = "create a new database";
        let (engine, path) = storage.disk.with_db(action, |db| {
            check_exchange(db.dir())
                .map_err(|error| DbError::io(action)(io::Error::other(error)))?;
            Ok((db.engine(), db.dir().path().join(COPY_DIR)))
        })?;
        let mut copy = Self {
            db: ReplacementDb::open(engine, path)?,
            generation,
            tally: StateChecksum::default(),
        };

        let mut records = Vec::new();
        let mut bytes = 0;
        for (id, value) in applied.state.records() {
            bytes += value.len();
            records.push((id.to_bytes(), Some(value)));
            if bytes >= DB_BATCH_BYTES {
                let started = Instant::now();
                copy = copy.write(std::mem::take(&mut records))?;
                bytes = 0;

                // Sleep as long as the batch took, so that the copy uses the disk at most half of
                // the time.
                std::thread::sleep(started.elapsed());
                storage.disk.ensure_writable()?;
                // Check the space again: the size of the copy was only an estimate, and the log and
                // other programs write to the disk too.
                storage
                    .check_free_space(snapshot_bytes)
                    .map_err(|_| RenewalError::DiskFilledUp)?;
            }
        }

        let copy = copy.write(records)?.verify_records()?;
        storage.disk.reached(Step::RenewalStateCopied);
        Ok(copy)
    }

    /// Writes `records` in batches, and syncs each. One large fsync at the end would stall the Raft
    /// log's fsyncs, and until then sled would queue its writes in memory.
    ///
    /// The write is not atomic, because that would block all other writes. An incomplete copy is
    /// discarded anyway.
    fn write(mut self, records: impl IntoIterator<Item = EncodedChange>) -> Result<Self, DbError> {
        let table = self.db.tables().state(self.generation)?;
        let mut batch = Batch::default();
        for (id, value) in records {
            change_record(&mut batch, &table, &mut self.tally, &id, value.as_deref())?;
            if batch.bytes() >= DB_BATCH_BYTES {
                table.apply_non_atomically(std::mem::take(&mut batch))?;
                self.db.barrier()?;
            }
        }
        table.apply_non_atomically(batch)?;

        self.db.barrier()?;
        Ok(self)
    }

    /// Checks that all records can be read from the disk.
    fn verify_records(self) -> Result<Self, DbError> {
        // Reopening empties sled's cache.
        let db = self.db.reopen()?;
        let mut checksum = StateChecksum::default();
        for stored in db.tables().state(self.generation)?.scan_all() {
            let (id, value) = stored?;
            checksum.add(&id, &value);
        }

        if checksum == self.tally {
            Ok(Self { db, ..self })
        } else {
            Err(incomplete_copy_error())
        }
    }

    /// Writes the remaining data, closes the database and returns its directory.
    fn complete(self, remaining: RemainingData) -> Result<PathBuf, DbError> {
        let copy = self.write(current_values(remaining.changes, &remaining.applied.state))?;
        let generation = copy.generation;
        let tally = copy.tally;
        let last = remaining.log.last().map(|(index, _)| index.clone());

        copy.db.tables().log.put_all(&remaining.log)?;
        copy.db.tables().meta.put_all(&remaining.meta)?;
        if let Some(mark) = &remaining.mark {
            write_mark(copy.db.tables(), mark)?;
        }
        write_position(copy.db.tables(), generation, &remaining.applied, tally)?;

        // This is the last check before the new database replaces the old one.
        let db = copy.db.reopen()?;
        let is_complete = position(&db.tables().state(generation)?)?.tally == tally
            && db.tables().log.last_key()? == last;
        if is_complete {
            db.close()
        } else {
            Err(incomplete_copy_error())
        }
    }
}

/// Returns the changed records with the values that they have in `state`, one at a time.
fn current_values(changes: Changes, state: &State) -> impl Iterator<Item = EncodedChange> {
    changes.into_iter().map(|id| {
        let value = RecordId::parse(&id).and_then(|id| state.record(&id));
        (id, value)
    })
}

/// Checks the last applied log ID and the last log key of the new database after the swap, because
/// sled can silently lose its latest writes on open. If the check fails, the old database still
/// exists on the disk.
fn verify_reopened(
    tables: &Tables,
    generation: u64,
    expected_applied: Option<LogId>,
    expected_last_key: Option<Vec<u8>>,
) -> Result<(), DbError> {
    let applied = position(&tables.state(generation)?)?.last_applied;
    let last_key = tables.log.last_key()?;
    if applied != expected_applied || last_key != expected_last_key {
        return Err(incomplete_copy_error());
    }
    Ok(())
}

fn incomplete_copy_error() -> DbError {
    DbError::Damaged("the new copy of the database is incomplete".to_owned())
}

fn write_position(
    tables: &Tables,
    generation: u64,
    applied: &AppliedState,
    tally: StateChecksum,
) -> Result<(), DbError> {
    let table = tables.state(generation)?;
    let mut batch = Batch::default();
    put_position(&mut batch, &table, applied, tally)?;
    table.apply(batch)
}

/// Lists the databases that recoveries have replaced, and quarantined Raft snapshots. The paths are
/// relative to the data `directory`. Blocks.
///
/// # Errors
///
/// [`DbError`] if a directory can't be listed.
pub fn copies_kept_by_repairs(directory: &Path) -> Result<Vec<String>, DbError> {
    let list_error = || DbError::io("list the data directory");
    let mut paths = names_in(directory).map_err(list_error())?;
    paths.retain(|name| name.starts_with(REPLACED_DIR));

    let mut quarantined = names_in(&directory.join(QUARANTINE)).map_err(list_error())?;
    // Use `contains`, because the quarantine appends a number to a name that is already taken.
    quarantined.retain(|name| name.contains(".snap"));
    paths.extend(
        quarantined
            .iter()
            .map(|name| format!("{QUARANTINE}/{name}")),
    );
    Ok(paths)
}

/// Returns the file names in `directory`. A missing directory counts as empty.
fn names_in(directory: &Path) -> io::Result<Vec<String>> {
    let entries = match std::fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };

    entries
        .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
        .collect()
}
