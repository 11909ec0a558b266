//! Implements openraft's state machine. Entries are applied in memory, where all readers find the
//! state. `storage::state::writer` persists it.
//!
//! A node *halts* at a committed entry that only a newer release can apply: it applies nothing more
//! until it is updated. Calls of `reached(Step::…)` do nothing in a server. They let tests stop
//! between two steps.

use std::io;
use std::sync::Arc;

use futures_util::{Stream, TryStreamExt as _};
use keswick_base::tasks::published::Published;
use keswick_base::version::VERSION;
use keswick_state_machine::{
    LoggedCommand, MinimumRelease, Op, PolicyChanges, Proposal, Reply, VersionChanges,
};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use tokio::sync::watch;
use tokio::task::coop::consume_budget;

use crate::disk::{Disk, FailureReason};
use crate::error::DbError;
use crate::hooks::Step;
use crate::log::traced::TracedProposals;
use crate::raft_snapshot::builder::SnapshotBuilder;
use crate::raft_snapshot::store::RaftSnapshotStore;
use crate::raft_snapshot_file::RaftSnapshotFile;
use crate::state::applied::{AppliedState, RecordChanges};
use crate::state::table::LoadedState;
use crate::state::writer::StateWriter;
use crate::type_config::{Entry, Snapshot, TypeConfig};
use crate::types::{LogId, SnapshotMeta, StoredMembership, next_index};

/// The release required to apply the next log entry, or `None` if no upgrade is needed.
pub(crate) type RequiredRelease = Option<MinimumRelease>;

/// Handle for waiting until entries are applied.
#[derive(Clone)]
pub(crate) struct AppliedWatch {
    /// Index of the next log entry to apply.
    next: watch::Receiver<u64>,
    halted: watch::Receiver<RequiredRelease>,
    failed: watch::Receiver<FailureReason>,
}

impl AppliedWatch {
    /// Waits until the state machine halts at a log entry that requires a newer release (see
    /// [`Self::required_update`]).
    pub(crate) async fn until_halted(&self) {
        let mut halted = self.halted.clone();
        if halted.wait_for(Option::is_some).await.is_err() {
            // Raft has stopped, so the state machine will never halt.
            std::future::pending::<()>().await;
        }
    }

    pub(crate) fn is_halted(&self) -> bool {
        self.halted.borrow().is_some()
    }

    /// Returns the release required to apply the next log entry, or `None` if no upgrade is needed.
    pub(crate) fn required_update(&self) -> RequiredRelease {
        self.halted.borrow().clone()
    }

    /// Waits until the log entry at `index` is applied and visible to readers. Fails if that can no
    /// longer happen, because the state machine has halted, the storage has failed, or Raft has
    /// stopped.
    pub(crate) async fn wait(&self, index: u64) -> Result<(), DbError> {
        let mut next = self.next.clone();
        let mut failed = self.failed.clone();
        let mut halted = self.halted.clone();

        // `biased` lets an entry that is already applied succeed even after a halt or a failure.
        tokio::select! {
            biased;
            applied = next.wait_for(|next| *next > index) => {
                applied.map(drop).map_err(|_| DbError::Closed)
            }
            required = halted.wait_for(Option::is_some) => match required.as_deref() {
                Ok(Some(required)) => Err(DbError::Outdated(required.clone())),
                _ => Err(DbError::Closed),
            },
            reason = failed.wait_for(Option::is_some) => match reason.as_deref() {
                Ok(Some(reason)) => Err(DbError::Failed(Arc::clone(reason))),
                _ => Err(DbError::Closed),
            },
        }
    }
}

/// Publishes the applied state and notifies its watchers.
#[derive(Clone)]
struct AppliedStatePublisher {
    published: Published<AppliedState>,
    next: Arc<watch::Sender<u64>>,
    halted: Arc<watch::Sender<RequiredRelease>>,
    policies: Arc<watch::Sender<u64>>,
}

impl AppliedStatePublisher {
    fn publish(&self, applied: &AppliedState) {
        self.published.publish(applied.clone());
        self.next.send_replace(next_index(applied.last_applied));

        // Notify only if policies changed. Most entries are about keys.
        self.policies.send_if_modified(|revision| {
            let old = std::mem::replace(revision, applied.policies.revision());
            old != applied.policies.revision()
        });
    }
}

/// The state machine. There is one instance, which openraft owns.
pub struct StateStore {
    disk: Disk,
    snapshot_store: Arc<RaftSnapshotStore>,
    publisher: AppliedStatePublisher,
    writer: StateWriter,
    /// Whether to check that applied entries are consecutive.
    strict: bool,
    traced: TracedProposals,
}

impl StateStore {
    pub(crate) fn new(
        disk: Disk,
        snapshot_store: Arc<RaftSnapshotStore>,
        loaded: LoadedState,
        traced: TracedProposals,
    ) -> Self {
        let writer = StateWriter::new(disk.clone(), &loaded);
        let publisher = AppliedStatePublisher {
            next: Arc::new(watch::Sender::new(next_index(loaded.applied.last_applied))),
            halted: Arc::default(),
            policies: Arc::new(watch::Sender::new(loaded.applied.policies.revision())),
            published: Published::new(loaded.applied),
        };

        Self {
            disk,
            snapshot_store,
            publisher,
            writer,
            strict: true,
            traced,
        }
    }

    /// Disables the check for consecutive entries. openraft's test suite skips entries, which Raft
    /// itself never does.
    #[cfg(test)]
    pub(crate) fn lenient(self) -> Self {
        Self {
            strict: false,
            ..self
        }
    }

    /// Applies `entries` as openraft does, but without responders.
    ///
    /// # Errors
    ///
    /// Fails if the entries can't be applied or stored.
    #[cfg(any(test, feature = "test-util"))]
    pub async fn apply_all(&mut self, entries: impl IntoIterator<Item = Entry>) -> io::Result<()> {
        let entries: Vec<_> = entries.into_iter().map(|entry| Ok((entry, None))).collect();
        self.apply(futures_util::stream::iter(entries)).await
    }

    pub(crate) fn published(&self) -> Published<AppliedState> {
        self.publisher.published.clone()
    }

    pub(crate) fn watch(&self) -> AppliedWatch {
        AppliedWatch {
            next: self.publisher.next.subscribe(),
            halted: self.publisher.halted.subscribe(),
            failed: self.disk.watch_failure(),
        }
    }

    /// Returns the writer that persists the state.
    pub(crate) fn writer(&self) -> StateWriter {
        self.writer.clone()
    }

    pub(crate) fn watch_policies(&self) -> watch::Receiver<u64> {
        self.publisher.policies.subscribe()
    }

    /// Applies log entries. Never returns if an entry requires a newer release, because waiting for
    /// an upgrade is safer than skipping the entry or letting Raft fail.
    async fn apply_or_halt(&self, mut entries: Vec<Entry>) -> Result<Vec<Reply>, DbError> {
        let newer = entries.iter().enumerate().find_map(newer_command);
        let Some((position, required)) = newer else {
            return self.apply_entries(entries).await;
        };

        entries.truncate(position);
        self.apply_entries(entries).await?;

        tracing::error!(
            "the cluster has changes that this program, {VERSION}, cannot apply: {required} is \
             required; update this node. The node serves nothing until then, and its data is not \
             corrupted"
        );
        self.publisher.halted.send_replace(Some(required));
        std::future::pending().await
    }

    async fn apply_entries(&self, entries: Vec<Entry>) -> Result<Vec<Reply>, DbError> {
        if self.strict {
            check_consecutive(self.publisher.published.load().last_applied, &entries)?;
        }

        let _spans = self.traced.start_apply_spans(&entries);
        let mut applied = AppliedState::clone(&self.publisher.published.load());
        let mut replies = Vec::with_capacity(entries.len());

        for entry in entries {
            let (next_state, changes, reply) = self.apply_entry(applied, entry).await?;
            applied = next_state;
            replies.push(reply);

            // Queue the changes before publishing the state, so that a later `store` call persists
            // everything that readers can see.
            self.writer.add(changes, &applied).await?;
            // Let other tasks run during a long series of entries that are applied inline.
            consume_budget().await;
        }

        self.publisher.publish(&applied);
        Ok(replies)
    }

    /// Applies `entry` inline if it is cheap, and otherwise on a blocking thread.
    async fn apply_entry(
        &self,
        applied: AppliedState,
        entry: Entry,
    ) -> Result<(AppliedState, RecordChanges, Reply), DbError> {
        const ACTION: &str = "apply log entries";
        let is_cheap = is_cheap_to_apply(&entry);
        let disk = self.disk.clone();
        let apply = move || disk.run_or_fail_storage(ACTION, || applied.apply(entry));

        if is_cheap {
            apply()
        } else {
            self.disk.blocking().run(ACTION, apply).await
        }
    }

    /// Replaces the state with that of a Raft snapshot from the leader. Stores the snapshot file,
    /// then durably writes the new state, and only then removes the old state and the older
    /// snapshots.
    async fn install(&self, meta: SnapshotMeta, file: RaftSnapshotFile) -> Result<(), DbError> {
        self.disk.ensure_healthy()?;
        let current = self.publisher.published.load_full();
        if next_index(meta.last_log_id) < next_index(current.last_applied) {
            return Err(DbError::SnapshotRefused(
                "older than the applied state".to_owned(),
            ));
        }

        let snapshot_store = Arc::clone(&self.snapshot_store);
        let disk = self.disk.clone();
        let (applied, stored_snapshot) = self
            .disk
            .blocking()
            .run("read a snapshot", move || {
                let state = file.load(&meta, &current.state)?;
                // Make older releases reject the directory before it gets a state that they can't
                // read.
                if let Some(required) = MinimumRelease::of(state.level()) {
                    disk.raise_level_blocking(&required)?;
                }

                let stored_snapshot = snapshot_store.adopt(&file, &meta)?;
                let applied = AppliedState {
                    state,
                    last_applied: meta.last_log_id,
                    membership: meta.last_membership,
                    // A snapshot doesn't say which entries changed what, so everything counts as
                    // changed.
                    policies: PolicyChanges::unknown_until(next_index(meta.last_log_id)),
                    versions: VersionChanges::unknown_until(next_index(meta.last_log_id)),
                };
                Ok((applied, stored_snapshot))
            })
            .await?;

        let old_generation = self.writer.replace_all(&applied).await?;
        self.publisher.publish(&applied);

        let snapshot_store = Arc::clone(&self.snapshot_store);
        self.disk
            .write_on_state_thread("remove the old state", move |tables| {
                snapshot_store.replace_all(&stored_snapshot)?;
                tables.drop_state(old_generation)
            })
            .await?;
        self.disk.reached(Step::InstallOldDropped);
        Ok(())
    }
}

impl RaftStateMachine<TypeConfig> for StateStore {
    type SnapshotData = RaftSnapshotFile;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let applied = self.publisher.published.load_full();
        Ok((applied.last_applied, applied.membership.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let (entries, responders): (Vec<_>, Vec<_>) = entries.try_collect().await?;
        let replies = self
            .apply_or_halt(entries)
            .await
            .map_err(io::Error::other)?;

        // Respond only now that readers see the new state.
        for (responder, reply) in responders.into_iter().zip(replies) {
            if let Some(responder) = responder {
                responder.send(reply);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder {
            disk: self.disk.clone(),
            snapshot_store: Arc::clone(&self.snapshot_store),
            applied: self.publisher.published.load_full(),
            latest: self.published(),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: RaftSnapshotFile,
    ) -> io::Result<()> {
        self.install(meta.clone(), snapshot)
            .await
            .map_err(io::Error::other)
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.snapshot_store.current())
    }
}

/// Returns whether a log entry is cheap to apply regardless of the state's size. Creating or
/// deleting a key is cheap.
fn is_cheap_to_apply(entry: &Entry) -> bool {
    let is_cheap =
        |proposal: &Proposal| matches!(proposal.op, Op::CreateKey { .. } | Op::DeleteKey { .. });
    match &entry.payload {
        EntryPayload::Normal(LoggedCommand::Known(command)) => {
            command.proposals.iter().all(is_cheap)
        }
        EntryPayload::Normal(LoggedCommand::Newer(_)) => false,
        EntryPayload::Blank | EntryPayload::Membership(_) => true,
    }
}

/// Takes an entry and its position in a list. Returns the position and the release that the entry
/// requires, or `None` if this release can apply the entry.
fn newer_command((position, entry): (usize, &Entry)) -> Option<(usize, MinimumRelease)> {
    match &entry.payload {
        EntryPayload::Normal(LoggedCommand::Newer(newer)) => {
            Some((position, newer.requirement().clone()))
        }
        _ => None,
    }
}

/// Checks that `entries` are consecutive and directly follow `last`.
fn check_consecutive(last: Option<LogId>, entries: &[Entry]) -> Result<(), DbError> {
    for (next, entry) in (next_index(last)..).zip(entries) {
        if entry.log_id.index != next {
            return Err(DbError::Contradiction(format!(
                "cannot apply entry {}: the next index is {next}",
                entry.log_id
            )));
        }
    }
    Ok(())
}
