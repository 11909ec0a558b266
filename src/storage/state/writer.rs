//! Persists the applied state, so that a start doesn't have to replay the whole log.
//!
//! Each generation of the state has a table `state-<n>`: record ID → record (both defined in
//! `state_machine`), and the position under key 0. `meta/generation` names the active generation.
//! Each batch holds the changes of some entries together with the position after them, so the table
//! is always consistent.
//!
//! The table may lag behind, because the log has the later entries: they are purged only after
//! [`StateWriter::store`] and an fsync. Requests therefore don't wait for this table, and all
//! small changes within [`STATE_WRITE_PAUSE`] are written as one batch.
//!
//! A Raft snapshot, or an entry that is too large for one batch, goes to a new generation, which a
//! single write then makes active. A crash leaves either the old or the new state, never a
//! mixture.
//!
//! Calls of `reached(Step::…)` do nothing in a server. They let tests stop between two steps. In
//! the names of the steps, "tree" stands for a table, and the *flip* is the switch to the new
//! generation.

use std::sync::Arc;
use std::time::Duration;

use keswick_base::tasks::task;
use parking_lot::{Mutex, MutexGuard};

use crate::db::Tables;
use crate::disk::Disk;
use crate::error::DbError;
use crate::hooks::Step;
use crate::log::table::{encode, put};
use crate::state::applied::{AppliedState, RecordChanges};
use crate::state::table::{GENERATION, LoadedState, store_all, store_changes};
use crate::types::next_index;

/// Maximum delay between applying a Raft log entry and writing the state machine to disk. After a
/// crash, the unwritten entries are applied again.
const STATE_WRITE_PAUSE: Duration = Duration::from_millis(100);

/// Writes the applied state to the database. Clones share the writer.
///
/// The writes run on the *state thread*, which is separate from the thread that writes the log, and
/// is the only one that writes the state table.
#[derive(Clone)]
pub(crate) struct StateWriter(Arc<Shared>);

struct Shared {
    disk: Disk,
    /// Changes that are not stored yet, and the state that results from them.
    pending: Mutex<Option<(RecordChanges, AppliedState)>>,
    stored: Mutex<LastWrittenStateInfo>,
}

/// How many changes are waiting to be written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum QueueFill {
    Empty,
    Partial,
    FullBatch,
}

impl QueueFill {
    fn of(changes: &RecordChanges) -> Self {
        if changes.is_full_batch() {
            Self::FullBatch
        } else {
            Self::Partial
        }
    }
}

/// Describes the state that was last written to the database.
#[derive(Clone)]
pub(crate) struct LastWrittenStateInfo {
    pub(crate) generation: u64,
    pub(crate) applied: AppliedState,
}

impl StateWriter {
    pub(crate) fn new(disk: Disk, loaded: &LoadedState) -> Self {
        let stored = LastWrittenStateInfo {
            generation: loaded.generation,
            applied: loaded.applied.clone(),
        };
        Self(Arc::new(Shared {
            disk,
            pending: Mutex::default(),
            stored: Mutex::new(stored),
        }))
    }

    /// Returns the state last written to the database. All writes run on the state thread, so the
    /// result can't go stale for a caller on that thread.
    pub(crate) fn last_written(&self) -> LastWrittenStateInfo {
        self.0.stored().clone()
    }

    /// Queues the changes of one entry for a background write. `applied` is the state after that
    /// entry.
    ///
    /// If the changes don't fit into one batch with those already queued, first waits until the
    /// earlier ones are written. It never waits for the new changes, because that would let one
    /// large entry delay the reads that wait for it to be applied.
    pub(crate) async fn add(
        &self,
        changes: RecordChanges,
        applied: &AppliedState,
    ) -> Result<(), DbError> {
        if self.0.must_store_before(&changes) {
            self.store().await?;
        }

        let (before, after) = self.0.add(changes, applied);
        // Schedule a write for the first pending change, and an immediate one when the batch fills
        // up.
        if before != after {
            // Use a weak reference, so that this task doesn't keep the storage open.
            let shared = Arc::downgrade(&self.0);
            task::spawn(async move {
                if after != QueueFill::FullBatch {
                    tokio::time::sleep(STATE_WRITE_PAUSE).await;
                }
                if let Some(shared) = shared.upgrade() {
                    // Ignore the error: the storage has already logged it and marked itself as
                    // failed.
                    let _ = Self(shared).store().await;
                }
            });
        }

        Ok(())
    }

    /// Waits until all changes added so far can be read from the database.
    pub(crate) async fn store(&self) -> Result<(), DbError> {
        let disk = &self.0.disk;
        if self.0.lock_pending().is_none() {
            // Wait for a write that may be in progress on the state thread.
            return disk.run_on_state_thread(|| Ok(())).await;
        }

        let shared = Arc::clone(&self.0);
        let store = move |tables: &Tables| shared.store(tables);
        disk.write_on_state_thread("store the state", store).await
    }

    /// Waits until all changes up to log entry `index` are in the database. They must already be
    /// queued.
    ///
    /// Raft blocks on this call, so it avoids waiting behind other disk work where possible.
    pub(crate) async fn store_up_to(&self, index: u64) -> Result<(), DbError> {
        let is_stored = next_index(self.0.stored().applied.last_applied) > index;
        if is_stored {
            Ok(())
        } else {
            self.store().await
        }
    }

    /// Durably writes the whole state to a new table and makes that table active. Returns the old
    /// table's generation number.
    pub(crate) async fn replace_all(&self, applied: &AppliedState) -> Result<u64, DbError> {
        let disk = &self.0.disk;
        // Flush pending changes to the old table, which stays active until the switch.
        self.store().await?;

        let old = self.0.stored().generation;
        let generation = old + 1;
        let stored = applied.clone();
        disk.write_on_state_thread("install a snapshot", move |tables| {
            store_all(tables, generation, &stored)
        })
        .await?;
        disk.reached(Step::InstallTreeWritten);

        // The new table must be durable before it becomes the active one. `barrier` waits for an
        // fsync of all earlier writes.
        disk.barrier().await?;
        disk.reached(Step::InstallTreeSynced);

        // Switch to the new table.
        let encoded = encode("the generation of the state", &generation)?;
        let job_disk = disk.clone();
        disk.write_durably(move |tables| {
            put(&tables.meta, GENERATION, &encoded)?;
            job_disk.reached(Step::InstallFlipped);
            Ok(())
        })
        .await?;
        disk.reached(Step::InstallFlipSynced);

        *self.0.stored() = LastWrittenStateInfo {
            generation,
            applied: applied.clone(),
        };
        Ok(old)
    }
}

impl Shared {
    fn must_store_before(&self, changes: &RecordChanges) -> bool {
        self.lock_pending()
            .as_ref()
            .is_some_and(|(earlier, _)| earlier.is_too_large_with(changes))
    }

    /// Queues state changes. Returns how full the queue was before, and how full it is now.
    fn add(&self, changes: RecordChanges, applied: &AppliedState) -> (QueueFill, QueueFill) {
        let mut pending = self.lock_pending();
        let earlier = pending.take();
        let before = earlier
            .as_ref()
            .map_or(QueueFill::Empty, |(changes, _)| QueueFill::of(changes));

        let mut merged = earlier.map_or_else(RecordChanges::default, |(earlier, _)| earlier);
        merged.extend(changes);
        let after = QueueFill::of(&merged);

        *pending = Some((merged, applied.clone()));
        (before, after)
    }

    /// Writes the pending changes, if there are any. Runs on the state thread.
    fn store(&self, tables: &Tables) -> Result<(), DbError> {
        let Some((changes, applied)) = self.lock_pending().take() else {
            return Ok(());
        };

        let old_generation = self.stored().generation;
        // `None` means that the changes are too large for one batch.
        let records = changes.into_records();
        let generation = store_changes(tables, old_generation, records.as_deref(), &applied)?;

        *self.stored() = LastWrittenStateInfo {
            generation,
            applied,
        };

        // Tell a renewal only now, because it takes the new values from the stored state. After a
        // large change, it notices the new generation and starts again.
        for (id, _) in records.iter().flatten() {
            self.disk.change_recorder().record_change(id);
        }
        self.disk.reached(Step::Applied);
        Ok(())
    }

    fn lock_pending(&self) -> MutexGuard<'_, Option<(RecordChanges, AppliedState)>> {
        self.pending.lock()
    }

    fn stored(&self) -> MutexGuard<'_, LastWrittenStateInfo> {
        self.stored.lock()
    }
}
