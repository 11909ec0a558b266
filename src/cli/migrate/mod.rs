//! `kes migrate`: copies keys from one keystore to another in their stored form.
//!
//! The command accesses the keystores directly, and no server should write to the target while it
//! runs. Values are copied byte for byte, and each copy is read back. Entries that are not keys are
//! not copied.
//!
//! No key is ever lost. The source keystore is never written, and each value is read from it before
//! the target is changed. Keystores have no update operation, so `--force` has to delete a key
//! before creating it:
//!
//! * A target value that equals the source value is left alone. It is therefore safe to name the
//!   same keystore twice, or to start over after an interruption.
//! * A crash between delete and create leaves the name without a value at the target. The source
//!   still has the new value, and running the command again writes it.
//! * If the create fails, the old value is written back.
//! * After Ctrl-C or an error, copies in flight run to completion.
//!
//! A target that was empty is marked as incomplete until all keys are copied, so that no server
//! uses it after an interruption.
//!
//! The names are listed first, and then several keys are copied concurrently. The slower keystore
//! determines the total time. If a keystore's quota (its rate limit) is used up, the command waits.

pub(crate) mod args;
mod plan;
pub(crate) mod report;
pub(crate) mod store;

use std::cell::{Cell, RefCell};
use std::collections::HashSet;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use keswick_base::name::{KeyName, has_dots};
use keswick_base::os::signals::{Signal, SignalKind};
use keswick_base::secret::SecretBytes;
use keswick_config as config;
use keswick_crypto::key_version::KeyVersion;
use keswick_keystore::comparison::{KeyComparison, find_keys, is_written_value, read_key};
use keswick_keystore::migration::{check_usable, mark_complete, mark_incomplete};
use keswick_keystore::quota::QuotaWaiter;
use keswick_keystore::{KeyStore, StoreError};

use self::args::MigrateArgs;
use self::plan::Plan;
use self::report::{
    MigrationCounts, add_one, note_suspicious_configuration, progress, summary, summary_json,
};
use super::failure::Failure;
use super::glob::Glob;
use super::signals::listening_failed;
use super::terminal::output::Output;
use crate::failure::MigrateError;
use crate::terminal::output::print_note;

/// Time between two progress lines.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Number of keys that are copied concurrently.
const CONCURRENT_COPIES: usize = 16;

/// Maximum number of unreadable source entries that are skipped. More than this indicates a failure
/// of the keystore itself.
const UNREADABLE_MAX: usize = 100;

/// How to handle a key name that already exists at the target.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OnConflict {
    /// Abort the migration.
    Fail,
    /// Keep the target's key (`--merge`).
    Skip,
    /// Replace the target's key (`--force`).
    Replace,
}

/// Runs `kes migrate`.
pub(crate) async fn run(args: &MigrateArgs) -> Result<(), Failure> {
    let plan = Plan::check(args)?;
    let from_config = config::load(plan.from).map_err(MigrateError::from)?;
    let to_config = config::load(plan.to).map_err(MigrateError::from)?;
    let from = store::open_source(plan.from, from_config).await?;
    let to = store::open_target(plan.to, to_config).await?;

    let output = Output::detect();
    if !args.json {
        output.print("Starting key migration:\n\n")?;
    }

    let migration = Migration {
        from: from.as_ref(),
        to: to.as_ref(),
        glob: plan.glob,
        on_conflict: plan.on_conflict,
        dry_run: args.dry_run,
        waits: args.wait && !args.dry_run,
        counts: MigrationCounts::default(),
        colliding_names: RefCell::default(),
        stopping: Cell::new(false),
        waiter: QuotaWaiter::default(),
    };

    let result = migration
        .run_with_progress(&output, /* shows_progress */ !args.json)
        .await;
    // Close the keystores before a failure of the migration ends the command.
    from.close().await.map_err(MigrateError::Store)?;
    to.close().await.map_err(MigrateError::Store)?;
    result?;

    if args.json {
        output.print_json(&summary_json(&migration), /* may_indent */ true)?;
    } else {
        output.print(&summary(&migration))?;
    }
    note_suspicious_configuration(&migration);

    if migration.counts.has_unmigrated_keys(plan.on_conflict) {
        return Err(Failure::LeftOut);
    }
    Ok(())
}

/// State of a running migration.
pub(crate) struct Migration<'a> {
    pub(crate) from: &'a dyn KeyStore,
    pub(crate) to: &'a dyn KeyStore,
    glob: Glob,
    pub(crate) on_conflict: OnConflict,
    /// Whether to only report what would be copied, without writing.
    pub(crate) dry_run: bool,
    /// Whether to wait for recently created keys to appear in the source keystore's listing, and
    /// then list it again (`--wait`).
    pub(crate) waits: bool,
    pub(crate) counts: MigrationCounts,
    /// Lowercased names of source keys that differ only in case. Empty if the target keystore is
    /// case-sensitive.
    colliding_names: RefCell<HashSet<String>>,
    /// Whether the migration has stopped starting new copies, after Ctrl-C or the first error.
    stopping: Cell<bool>,
    /// Repeats the keystore calls that have hit a rate limit.
    waiter: QuotaWaiter,
}

impl Migration<'_> {
    /// Runs the migration while printing progress and handling Ctrl-C.
    async fn run_with_progress(
        &self,
        output: &Output,
        shows_progress: bool,
    ) -> Result<(), Failure> {
        let mut copying = std::pin::pin!(self.run());
        let mut interrupts = Signal::listen(SignalKind::Interrupt).map_err(listening_failed)?;
        let mut ticks = tokio::time::interval(PROGRESS_INTERVAL);
        ticks.tick().await; // The first tick completes immediately.

        let mut has_printed_progress = false;
        let result = loop {
            tokio::select! {
                biased;
                result = &mut copying => break result,
                () = interrupts.recv() => self.stopping.set(true),
                _ = ticks.tick(), if shows_progress => {
                    output.print(&progress(output, &self.counts))?;
                    has_printed_progress = true;
                }
            }
        };

        if has_printed_progress && output.terminal {
            // Erase the progress bar.
            output.print("\r\x1b[2K")?;
        }
        result
    }

    /// Makes a keystore call, and repeats it while a quota is used up, unless the migration is
    /// stopping.
    async fn call<T, F>(&self, call: impl FnMut() -> F) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, StoreError>>,
    {
        self.waiter.run_while(|| !self.stopping.get(), call).await
    }

    /// Copies every key that the pattern selects. If it selects all keys, also marks an empty
    /// target as incomplete at the start, and removes that marker at the end.
    async fn run(&self) -> Result<(), Failure> {
        self.call(|| self.from.check_listing_is_whole())
            .await
            .map_err(MigrateError::Store)?;

        let copies_all_keys = !self.dry_run && self.glob.matches_everything();
        if copies_all_keys {
            self.call(|| mark_incomplete(self.to, self.from))
                .await
                .map_err(MigrateError::Store)?;
        }

        let names = self.names().await?;
        let first_listing: HashSet<String> = names.iter().cloned().collect();
        if self.to.properties().ignores_case {
            self.record_case_collisions(&names);
        }
        self.copy_all(names).await?;

        // Some keystores list a new key only after a delay. Copy the keys that appear by then.
        if self.waits && !self.from.properties().listing_lag.is_zero() {
            self.wait_for_listing().await;
            let mut names = self.names().await?;
            names.retain(|name| !first_listing.contains(name));
            self.copy_all(names).await?;
        }

        // Remove the mark only if every key could be read. Otherwise, a server that uses the target
        // would report an unread key as absent, and let clients create it again.
        let has_all_keys = copies_all_keys && self.counts.damaged.borrow().is_empty();
        if has_all_keys && self.may_target_be_marked().await {
            self.check_complete().await?;
            self.call(|| mark_complete(self.to))
                .await
                .map_err(MigrateError::RemoveMark)?;
        }

        Ok(())
    }

    /// Records the `names` that differ only in case, so that `--force` never replaces the copy of
    /// one source key with another source key.
    fn record_case_collisions(&self, names: &[String]) {
        let mut seen_names = HashSet::new();
        for name in names {
            let lowercase_name = name.to_ascii_lowercase();
            let is_first = seen_names.insert(lowercase_name.clone());
            if !is_first {
                self.colliding_names.borrow_mut().insert(lowercase_name);
            }
        }
    }

    /// Waits until the source keystore lists its recently created keys. Sleeps in short steps, so
    /// that Ctrl-C is noticed.
    async fn wait_for_listing(&self) {
        let mut remaining_time = self.from.properties().listing_lag;
        print_note(&format!(
            "waiting {remaining_time:?} for keys that the source does not list yet"
        ));
        while !remaining_time.is_zero() && !self.stopping.get() {
            let pause = remaining_time.min(PROGRESS_INTERVAL);
            tokio::time::sleep(pause).await;
            remaining_time -= pause;
        }
    }

    /// Returns whether the target has the marker of a migration, or its markers can't be read. A
    /// server refuses to use it in both cases.
    async fn may_target_be_marked(&self) -> bool {
        check_usable(self.to).await.is_err()
    }

    /// Checks that the target has every valid key that the source keystore has now.
    async fn check_complete(&self) -> Result<(), Failure> {
        // In a comparison, "old" is the source keystore. A value that is not a valid key is never
        // copied.
        let is_missing = |key: &KeyComparison| {
            matches!(
                key,
                KeyComparison::OnlyInOld(value) if KeyVersion::decode(value.expose()).is_ok()
            )
        };
        // One missing key is enough to fail, so limit the search to one result.
        let missing = find_keys(self.from, self.to, self.names().await?, is_missing, 1).await;
        match missing.map_err(MigrateError::Store)?.pop() {
            Some((name, _)) => Err(MigrateError::Missing(name).into()),
            None => Ok(()),
        }
    }

    /// Copies the named keys concurrently, starting them in order. On failure, waits for the copies
    /// in flight and returns the first error.
    async fn copy_all(&self, names: Vec<String>) -> Result<(), Failure> {
        // Add to the total, because `--wait` calls this function a second time.
        let total = self.counts.total.get().unwrap_or_default();
        self.counts.total.set(Some(total + names.len() as u64));

        let mut copies = stream::iter(names)
            .take_while(|_| std::future::ready(!self.stopping.get()))
            .map(|name| async move {
                let copy_result = match KeyName::parse(&name) {
                    Some(key) => self.copy(key).await,
                    // Not a valid key name, so no server can have used this entry.
                    None => {
                        self.counts.foreign.borrow_mut().push(name);
                        Ok(())
                    }
                };
                add_one(&self.counts.done);
                copy_result
            })
            .buffer_unordered(CONCURRENT_COPIES);

        let mut first_error = None;
        while let Some(result) = copies.next().await {
            match result {
                // This copy was waiting for a quota, and has given up because the migration is
                // stopping. Its error is only a consequence, so don't report it.
                Err(MigrateError::Key { source, .. })
                    if self.stopping.get() && source.is_throttled() => {}
                Err(error) => {
                    self.stopping.set(true);
                    first_error.get_or_insert(error);
                }
                Ok(()) => {}
            }
        }

        match first_error {
            Some(error) => Err(error.into()),
            None if self.stopping.get() => Err(Failure::Interrupted { context: None }),
            None => Ok(()),
        }
    }

    /// Lists the source names that match the pattern. Records the expired entries among them.
    async fn names(&self) -> Result<Vec<String>, Failure> {
        let prefix = self.glob.prefix();
        let listing = self
            .call(|| self.from.list(&prefix, None, usize::MAX))
            .await;
        if self.stopping.get() {
            return Err(Failure::Interrupted { context: None });
        }

        let mut page = listing.map_err(MigrateError::Store)?;
        for name in page.expired.iter().filter(|name| self.glob.matches(name)) {
            self.counts.skip(name, "the entry has expired");
        }

        page.names.retain(|name| self.glob.matches(name));
        Ok(page.names)
    }

    /// Reads a key from the source keystore. Returns `None` if the entry is missing, unreadable or
    /// not a valid key.
    ///
    /// Such entries are listed in the summary. They neither stop the migration nor replace a key at
    /// the target.
    async fn read(&self, name: KeyName<'_>) -> Result<Option<SecretBytes>, MigrateError> {
        let counts = &self.counts;
        match self.call(|| read_key(self.from, name)).await {
            Ok(value) => match KeyVersion::decode(value.expose()) {
                Ok(_) => return Ok(Some(value)),
                Err(error) => counts.add_damaged(name.as_str(), error),
            },
            // KES stores a key whose name has dots under a different entry name. If that lookup
            // finds nothing, the listed entry has the dots literally, and belongs to another
            // program.
            Err(StoreError::NotFound) if has_dots(name.as_str()) => {
                counts.foreign.borrow_mut().push(name.to_string());
            }
            // A keystore that deletes in the background still lists keys that it no longer has.
            Err(
                StoreError::NotFound
                | StoreError::Deleted {
                    frees_itself: true, ..
                },
            ) => counts.absent.borrow_mut().push(name.to_string()),
            // The key is soft-deleted in the source keystore, and a migration can't recover it.
            Err(error @ StoreError::Deleted { .. }) => counts.skip(name.as_str(), error),
            // KES has not written this entry.
            Err(error) if error.is_foreign_entry() => counts.skip(name.as_str(), error),
            Err(error @ (StoreError::Failed { .. } | StoreError::NotAuthentic { .. }))
                if counts.unreadable.get() < UNREADABLE_MAX =>
            {
                counts.unreadable.set(counts.unreadable.get() + 1);
                counts.add_damaged(name.as_str(), error);
            }
            Err(source) => return Err(key_error(name, source)),
        }
        Ok(None)
    }

    /// Copies one key, and resolves the conflict if the target already has the name.
    async fn copy(&self, name: KeyName<'_>) -> Result<(), MigrateError> {
        let Some(value) = self.read(name).await? else {
            return Ok(());
        };

        let read_target = || self.call(move || self.to.get_newest(name));
        if self.dry_run {
            return self.simulate_copy(name, value, read_target().await).await;
        }

        // With `--merge` or `--force`, the target may well have the key. Read it first, because
        // keystores allow far fewer writes than reads.
        if self.on_conflict != OnConflict::Fail {
            let target_value = read_target().await;
            let is_absent = matches!(
                target_value,
                Err(StoreError::NotFound | StoreError::Deleted { .. })
            );
            if !is_absent {
                return self.resolve(name, value, target_value).await;
            }
        }

        match self.create(name, &value, || !self.stopping.get()).await {
            Ok(()) => self.verify(name, &value).await?,
            Err(StoreError::Exists) if self.on_conflict == OnConflict::Fail => {
                return Err(MigrateError::Exists);
            }
            Err(StoreError::Exists) => {
                return self.resolve(name, value, read_target().await).await;
            }
            Err(source) => return Err(key_error(name, source)),
        }
        add_one(&self.counts.migrated);
        Ok(())
    }

    /// Counts what copying `value` would do, for a dry run. `target_value` is the result of reading
    /// the key at the target.
    async fn simulate_copy(
        &self,
        name: KeyName<'_>,
        value: SecretBytes,
        target_value: Result<SecretBytes, StoreError>,
    ) -> Result<(), MigrateError> {
        match target_value {
            // A soft-deleted key blocks its name, so a real run would fail to create the key.
            Err(
                error @ StoreError::Deleted {
                    frees_itself: false,
                    ..
                },
            ) => Err(key_error(name, error)),
            Err(StoreError::NotFound | StoreError::Deleted { .. }) => {
                add_one(&self.counts.migrated);
                Ok(())
            }
            // `resolve` also reports any other error of the read.
            value_or_error => self.resolve(name, value, value_or_error).await,
        }
    }

    /// Creates a key in the target keystore. Waits for a quota for as long as `may_wait` returns
    /// true.
    async fn create(
        &self,
        name: KeyName<'_>,
        value: &SecretBytes,
        may_wait: impl Fn() -> bool,
    ) -> Result<(), StoreError> {
        let mut attempts = 0;
        let create = || {
            attempts += 1;
            self.to.create(name, value.clone())
        };

        let result = self.waiter.run_while(may_wait, create).await;
        match result {
            // An earlier attempt may have stored the key before it reached the quota.
            Err(StoreError::Exists) if attempts > 1 => {
                if is_written_value(self.call(|| self.to.get_newest(name)).await, value)? {
                    Ok(())
                } else {
                    Err(StoreError::Exists)
                }
            }
            result => result,
        }
    }

    /// Handles a key that already exists in the target keystore, according to `on_conflict`.
    /// `target_value` is the result of reading it there.
    async fn resolve(
        &self,
        name: KeyName<'_>,
        value: SecretBytes,
        target_value: Result<SecretBytes, StoreError>,
    ) -> Result<(), MigrateError> {
        let comparison = KeyComparison::of(Ok(value.clone()), target_value)
            .map_err(|source| key_error(name, source))?;
        let is_same = !comparison.is_difference();
        if !is_same {
            self.counts.differing.borrow_mut().push(name.to_string());
        }

        match self.on_conflict {
            OnConflict::Replace if !is_same && self.has_case_collision(name) => {
                return Err(MigrateError::SameName(name.to_string()));
            }
            OnConflict::Replace => {
                if !self.dry_run && !is_same {
                    self.replace(name, value).await?;
                }
                add_one(&self.counts.migrated);
            }
            OnConflict::Fail | OnConflict::Skip if is_same => add_one(&self.counts.same),
            // The difference is recorded above. `Fail` only gets here in a dry run, which reports
            // all conflicts instead of stopping at the first.
            OnConflict::Fail | OnConflict::Skip => {}
        }
        Ok(())
    }

    /// Returns whether `name` collides with another source key because the target keystore is
    /// case-insensitive.
    fn has_case_collision(&self, name: KeyName<'_>) -> bool {
        let lower = name.as_str().to_ascii_lowercase();
        self.colliding_names.borrow().contains(&lower)
    }

    /// Replaces the target's value for `name`. Writes the old value back if creating the new one
    /// fails.
    async fn replace(&self, name: KeyName<'_>, value: SecretBytes) -> Result<(), MigrateError> {
        let previous = match self.call(|| self.to.get_newest(name)).await {
            Ok(previous) if previous == value => return Ok(()),
            Ok(previous) => Some(previous),
            // The old value is corrupted or was deleted in the meantime, so there is nothing to
            // write back.
            Err(
                StoreError::NotFound | StoreError::Deleted { .. } | StoreError::NotAuthentic { .. },
            ) => None,
            Err(source) => return Err(key_error(name, source)),
        };

        match self.call(|| self.to.delete(name)).await {
            Ok(()) | Err(StoreError::NotFound) => {}
            Err(source) => return Err(key_error(name, source)),
        }

        // Keep waiting for a quota even after Ctrl-C, because the name has no value now.
        let Err(source) = self.create(name, &value, || true).await else {
            return self.verify(name, &value).await;
        };

        if let Some(previous) = previous
            && let Err(restore) = self.create(name, &previous, || true).await
        {
            return Err(MigrateError::Restore {
                name: name.to_string(),
                source,
                restore,
            });
        }
        Err(key_error(name, source))
    }

    /// Reads the key back from the target keystore and checks that it equals `value`.
    async fn verify(&self, name: KeyName<'_>, value: &SecretBytes) -> Result<(), MigrateError> {
        match is_written_value(self.call(|| self.to.get_newest(name)).await, value) {
            Ok(true) => Ok(()),
            Ok(false) => Err(MigrateError::Verification(name.to_string())),
            Err(source) => Err(key_error(name, source)),
        }
    }
}

fn key_error(name: KeyName<'_>, source: StoreError) -> MigrateError {
    MigrateError::Key {
        name: name.to_string(),
        source,
    }
}

#[cfg(test)]
mod tests;
