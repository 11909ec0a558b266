//! Migrates keys from one external keystore to another while the server keeps serving them.
//!
//! The old keystore is authoritative until the [cut-over](keswick_state_machine::Migration) to the
//! new one. Until then, a background task runs *copy rounds*, each of which compares all keys and
//! copies the missing ones.
//!
//! The new keystore never has a key that the old one lacks: a key is created in the old keystore
//! first, and deleted from the new keystore first. An interrupted change thus leaves a key to copy,
//! never one to remove. Aborting the migration therefore loses nothing, and a killed process
//! resumes by comparing the keystores.
//!
//! This holds only for calls that finish in time. A keystore may still execute a call that was
//! abandoned, so the key name remains a [suspect](crate::migration::live::suspects::Suspects) and
//! is compared again once the call can no longer be in flight.
//!
//! Migration markers (see `markers`) keep a later configuration from serving the wrong keystore.
//! Until the cut-over, the new keystore is marked as incomplete. Afterwards, the old keystore is
//! marked as moved.

mod beginning;
mod copying;
mod ending;
mod fallback;
mod suspects;
mod uses;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use keswick_base::limits::LIVE_COPY_TIMEOUT;
use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_base::tasks::task;
use keswick_wire::migration::SkippedEntries;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, RwLock};
use tokio::time::timeout;

pub use self::beginning::{
    MigrationStartError, can_serve_alone, check_pair, ensure_distinct, ensure_pair,
};
pub use self::ending::CutOverError;
use keswick_http_client::CircuitView;

use self::suspects::{Fingerprint, Suspects};
use self::uses::KeyUseTracker;
use super::conflict::{Conflict, is_refusal};
use super::progress::CopyProgress;
use super::rounds::other_spellings;
use crate::Extension;
use crate::command::{ChangeOutcome, KeyCommand};
use crate::comparison::is_written_value;
use crate::fs::AsyncDirectory;
use crate::remote::NameLocks;
use crate::unavailable::cluster_unavailable;
use crate::{KeyStore, KeystoreGuarantees, Page, StoreDescription, StoreError, StoreFuture};

/// Progress of a migration between two keystores.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MigrationView {
    /// Kind and location of the new keystore.
    pub to: String,
    /// Whether the new keystore has all keys.
    pub is_complete: bool,
    /// Number of keys compared in the current or last round.
    pub seen: u64,
    /// Number of compared keys that had to be copied.
    pub copied: u64,
    /// Names of keys that can't be copied or didn't come from the old keystore. Truncated if there
    /// are many.
    pub conflicts: Vec<String>,
    /// Reason why the last copying round didn't finish, or why its result is in doubt. Empty
    /// otherwise.
    pub problem: String,
    /// Entries that the current or last round has left out.
    pub skipped: SkippedEntries,
}

/// Presents the old and the new keystore of a migration as one keystore.
pub struct LiveMigration {
    /// The old keystore.
    from: Arc<dyn KeyStore>,
    /// The new keystore.
    to: Arc<dyn KeyStore>,
    /// Locks on the names of keys that are being changed or copied.
    locks: NameLocks,
    /// Each key change holds a read lock. The cut-over takes the write lock to wait for all
    /// changes.
    change_gate: RwLock<()>,
    is_cut_over: AtomicBool,
    /// Keys with a change that is in progress or has an unknown outcome.
    suspects: Suspects,
    progress: CopyProgress,
    /// Whether the last full comparison found both keystores equal, and `mark_incomplete` has not
    /// been called since.
    last_round_matched: AtomicBool,
    /// Whether the current comparison round may have missed a key.
    may_have_missed_key: AtomicBool,
    /// Contents of the "incomplete" marker in the new keystore. `None` if the marker is not written
    /// yet or the keystore rejects it.
    incomplete_marker: Mutex<Option<SecretBytes>>,
    /// Whether no further attempt to write the "incomplete" marker is needed: it has been written,
    /// or the keystore has rejected it for good.
    is_marker_written: AtomicBool,
    /// Tracks keys that clients use, because a listing of the old keystore may omit them.
    uses: Arc<KeyUseTracker>,
    /// Whether a `FallbackKeyStore` still reads the old keystore after the cut-over, and is
    /// responsible for closing it.
    is_source_in_fallback: AtomicBool,
    /// Whether the process is shutting down, so that key changes are rejected.
    is_shutting_down: AtomicBool,
    /// Whether the background copying must stop.
    is_copying_stopped: AtomicBool,
}

impl LiveMigration {
    /// Starts a migration and returns a keystore that serves the keys in `from`. A background task
    /// on `runtime` copies them to `to` until the returned keystore is closed or dropped.
    pub fn open(from: Arc<dyn KeyStore>, to: Arc<dyn KeyStore>, runtime: &Handle) -> Arc<Self> {
        let uses = Arc::new(KeyUseTracker::of(&*from, &*to));
        let lag = from.properties().listing_lag;
        let migration = Arc::new(Self {
            from,
            to,
            locks: NameLocks::new(),
            change_gate: RwLock::new(()),
            is_cut_over: AtomicBool::new(false),
            suspects: Suspects::default(),
            progress: CopyProgress::default(),
            last_round_matched: AtomicBool::new(false),
            may_have_missed_key: AtomicBool::new(false),
            incomplete_marker: Mutex::new(None),
            is_marker_written: AtomicBool::new(false),
            uses,
            is_source_in_fallback: AtomicBool::new(false),
            is_shutting_down: AtomicBool::new(false),
            is_copying_stopped: AtomicBool::new(false),
        });

        drop(task::spawn_on(
            runtime,
            copying::copy_keys(Arc::downgrade(&migration), lag),
        ));
        migration
    }

    /// Returns the progress of the migration, or `None` after the cut-over.
    pub fn view(&self) -> Option<MigrationView> {
        if self.is_cut_over() {
            return None;
        }

        let mut state = self.progress.get().unwrap_or_default();
        // If only a suspect keeps the migration from being complete, no round has recorded a
        // problem, so explain the delay here.
        if state.problem.is_empty()
            && self.last_round_matched.load(Ordering::SeqCst)
            && self.suspects.has_abandoned_calls()
        {
            "the change of a key has an unknown outcome; the key will be compared again"
                .clone_into(&mut state.problem);
        }

        Some(MigrationView {
            to: self.to.describe().to_string(),
            is_complete: self.is_complete(),
            seen: state.seen,
            copied: state.copied,
            conflicts: state.conflicts,
            problem: state.problem,
            skipped: state.skipped,
        })
    }

    /// Returns whether the new keystore has become authoritative.
    pub fn is_cut_over(&self) -> bool {
        self.is_cut_over.load(Ordering::Acquire)
    }

    /// Stops the background copying. Key changes are still made in both keystores.
    pub fn stop_copying(&self) {
        self.is_copying_stopped.store(true, Ordering::Release);
    }

    /// Returns whether the keystores are known to match: the last round found them equal, and no
    /// abandoned call may have changed that.
    fn is_complete(&self) -> bool {
        self.last_round_matched.load(Ordering::SeqCst) && !self.suspects.has_abandoned_calls()
    }

    /// Marks the migration as incomplete because the keystores may differ, so that all keys are
    /// compared again.
    fn mark_incomplete(&self) {
        self.may_have_missed_key.store(true, Ordering::SeqCst);
        self.last_round_matched.store(false, Ordering::SeqCst);
    }

    /// Returns the authoritative keystore: the old one before the cut-over, the new one after it.
    fn authoritative(&self) -> &dyn KeyStore {
        if self.is_cut_over() {
            &*self.to
        } else {
            &*self.from
        }
    }

    /// Reads from the authoritative keystore. Repeats the read if the cut-over happened in the
    /// meantime.
    async fn read<'a, T>(
        &'a self,
        read: impl Fn(&'a dyn KeyStore) -> StoreFuture<'a, T>,
    ) -> Result<T, StoreError> {
        let was_cut_over = self.is_cut_over();
        let result = read(self.authoritative()).await;
        if was_cut_over == self.is_cut_over() {
            result
        } else {
            read(self.authoritative()).await
        }
    }

    /// Reads a key and records its use, because the old keystore's listing may omit the key.
    async fn use_key(&self, name: KeyName<'_>) -> Result<SecretBytes, StoreError> {
        let value = self.read(|store| store.get(name)).await?;
        if !self.is_cut_over() {
            let needs_comparison = self.uses.record_use(name);
            // The finished round has missed this key, so another round is needed.
            if needs_comparison && self.is_complete() {
                self.mark_incomplete();
            }
        }
        Ok(value)
    }

    fn ensure_running(&self) -> Result<(), StoreError> {
        if self.is_shutting_down.load(Ordering::Acquire) {
            Err(cluster_unavailable("server is shutting down"))
        } else {
            Ok(())
        }
    }

    /// Creates a key in the old keystore, and then tries to copy it to the new one. After the
    /// cut-over, creates it only in the new keystore.
    async fn create_in_both(
        &self,
        name: KeyName<'_>,
        value: SecretBytes,
    ) -> Result<(), StoreError> {
        let _gate = self.change_gate.read().await;
        if self.is_cut_over() {
            return self.to.create(name, value).await;
        }
        self.ensure_running()?;

        let _name_lock = self.locks.lock(name).await;
        let guard = self.begin_change(name, &value);
        if let Err(error) = self.from.create(name, value.clone()).await {
            // These errors prove that nothing was written. Otherwise the key stays a suspect.
            if is_refusal(&error) || matches!(error, StoreError::Exists) {
                guard.end();
            }
            return Err(error);
        }

        // The key now exists, even if writing to the new keystore fails. In that case, the
        // background task copies it later.
        match timeout(LIVE_COPY_TIMEOUT, self.write_copy(name, &value)).await {
            Ok(Ok(())) => {
                self.uses.record_compared(name);
                guard.end();
            }
            Ok(Err(problem)) => {
                tracing::warn!(
                    key = %name,
                    %problem,
                    "failed to copy a new key to the target keystore; will retry"
                );
            }
            Err(_elapsed) => tracing::warn!(
                key = %name,
                "failed to copy a new key to the target keystore; will retry"
            ),
        }

        Ok(())
    }

    /// Writes `value` to the new keystore, and verifies it by reading it back.
    async fn write_copy(&self, name: KeyName<'_>, value: &SecretBytes) -> Result<(), StoreError> {
        self.ensure_marked_incomplete().await?;

        match self.to.create(name, value.clone()).await {
            // An existing key may be an earlier copy. The read below compares its value.
            Ok(()) | Err(StoreError::Exists) => {}
            Err(error) => return Err(error),
        }

        if is_written_value(self.to.get_newest(name).await, value)? {
            Ok(())
        } else {
            Err(Conflict::Differs.error())
        }
    }

    /// Deletes a key's copies from the new keystore, and then the key from the old one. After the
    /// cut-over, deletes it only from the new keystore.
    async fn delete_in_both(&self, name: KeyName<'_>) -> Result<(), StoreError> {
        let _gate = self.change_gate.read().await;
        if self.is_cut_over() {
            return self.to.delete(name).await;
        }
        self.ensure_running()?;

        let _name_lock = self.locks.lock(name).await;
        // Read the value first, so that only a true copy is deleted from the new keystore.
        let value = match self.from.get_newest(name).await {
            Ok(value) => value,
            // The old value is unreadable, so there is no way to tell whether a key in the new
            // keystore is its copy. The next comparison round reports such a key.
            Err(StoreError::NotAuthentic { .. }) => {
                self.mark_incomplete();
                return self.from.delete(name).await;
            }
            Err(error) => return Err(error),
        };

        let guard = self.begin_change(name, &value);
        // If only the old keystore ignores case, the new one may have a copy for each spelling.
        for copy in other_spellings(&*self.from, &*self.to, name).await? {
            if let Some(copy) = KeyName::parse(&copy) {
                self.remove_copy(copy, |copy_value| *copy_value == value)
                    .await?;
            }
        }
        self.remove_copy(name, |copy_value| *copy_value == value)
            .await?;

        self.from.delete(name).await?;
        guard.end();
        Ok(())
    }

    /// Deletes the key `name` from the new keystore if the predicate `is_ours` returns true for its
    /// value.
    async fn remove_copy(
        &self,
        name: KeyName<'_>,
        is_ours: impl FnOnce(&SecretBytes) -> bool,
    ) -> Result<(), StoreError> {
        match self.to.get_newest(name).await {
            Ok(found) if is_ours(&found) => match self.to.delete(name).await {
                Err(StoreError::NotFound) => Ok(()),
                result => result,
            },
            // The new keystore has no copy: the name is free, or holds something else.
            Ok(_)
            | Err(
                StoreError::NotFound | StoreError::Deleted { .. } | StoreError::NotAuthentic { .. },
            ) => Ok(()),
            Err(error) if error.is_foreign_entry() => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Starts tracking a change to the key `name`. The keystores are assumed to possibly differ
    /// until `end` is called on the returned guard. `value` is what an interrupted call could leave
    /// in the new keystore.
    fn begin_change(&self, name: KeyName<'_>, value: &SecretBytes) -> suspects::ChangeGuard<'_> {
        let guard = self.suspects.begin_change(name, Fingerprint::of(value));
        // There are too many suspects to remember this name, so compare all keys again instead.
        if !guard.is_tracked() {
            self.mark_incomplete();
        }
        guard
    }
}

impl KeyStore for LiveMigration {
    fn describe(&self) -> StoreDescription {
        self.authoritative().describe()
    }

    fn properties(&self) -> KeystoreGuarantees {
        KeystoreGuarantees {
            // Consider both keystores, because a request may be checked before the cut-over and
            // served after it.
            ignores_case: self.from.properties().ignores_case || self.to.properties().ignores_case,
            ..self.authoritative().properties()
        }
    }

    fn files(&self) -> Option<&AsyncDirectory> {
        // After the cut-over, the server uses a newly opened handle to the new keystore instead of
        // this one, and watches the key files through that handle.
        if self.is_cut_over() {
            None
        } else {
            self.from.files()
        }
    }

    fn status(&self) -> StoreFuture<'_, Duration> {
        self.authoritative().status()
    }

    fn circuit(&self) -> Option<CircuitView> {
        self.authoritative().circuit()
    }

    fn change<'a>(&'a self, command: &'a KeyCommand) -> StoreFuture<'a, ChangeOutcome> {
        let create = |name, value| self.create_in_both(name, value);
        command.create_or_delete(self, create, |name| self.delete_in_both(name))
    }

    fn get<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        Box::pin(self.use_key(name))
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        start: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, Page> {
        Box::pin(self.read(move |store| store.list(prefix, start, limit)))
    }

    fn sample(&self, limit: usize) -> StoreFuture<'_, Vec<String>> {
        Box::pin(self.read(move |store| store.sample(limit)))
    }

    fn close(&self) -> StoreFuture<'_, ()> {
        self.is_copying_stopped.store(true, Ordering::Release);
        Box::pin(async {
            // The fallback still reads the old keystore, and closes it later.
            if self.is_source_in_fallback.load(Ordering::Acquire) {
                return self.to.close().await;
            }

            let (from, to) = tokio::join!(self.from.close(), self.to.close());
            from.and(to)
        })
    }

    fn extension(&self) -> Extension<'_> {
        Extension::Migration(self)
    }

    fn get_newest<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        // `get_newest` normally bypasses replicas that may be stale. This one doesn't: client
        // requests only need `get`, and the migration itself calls `get_newest` directly on the old
        // and the new keystore.
        self.get(name)
    }
}

#[cfg(test)]
mod tests;
