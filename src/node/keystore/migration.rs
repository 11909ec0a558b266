//! Tracks a migration between two external keystores across reloads (configuration section
//! `migrate`).
//!
//! The old keystore stays authoritative until the [cut-over](keswick_state_machine::Migration),
//! which compares all keys. A reload starts the cut-over by naming the target as the keystore to
//! serve.

use std::sync::Arc;
use std::time::Duration;

use keswick_base::tasks::published::Published;
use keswick_config::{Config, YamlSubtreeFingerprint};
use keswick_keystore::KeyStore;
use keswick_keystore::migration::{CutOverError, LiveMigration, ensure_distinct, ensure_pair};
use tokio::runtime::Handle;

use crate::error::NodeError;

/// Time limit at shutdown for a migration to write its migration markers, which tell the next start
/// that both keystores match. That needs three changes, and Azure takes two seconds for each.
const LIVE_STOP_TIMEOUT: Duration = Duration::from_secs(8);

/// Fingerprints of the keystores' configuration sections, used to recognize the keystores after a
/// reload. A fingerprint is `None` if its section is missing or too large.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct StoreFingerprints {
    /// Fingerprint of the authoritative keystore.
    authoritative: Option<YamlSubtreeFingerprint>,
    /// Fingerprint of the migration's target keystore. Equal to `authoritative` if there is no
    /// migration.
    target: Option<YamlSubtreeFingerprint>,
    /// Whether the configuration has the section `cluster`.
    has_cluster: bool,
}

impl StoreFingerprints {
    /// Returns the fingerprints of the keystores in `config`.
    pub(crate) fn from_config(config: &Config) -> Self {
        Self {
            authoritative: match &config.migrate {
                Some(migrate) => migrate.from_fingerprint,
                None => config.keystore_fingerprint,
            },
            target: config.keystore_fingerprint,
            has_cluster: config.cluster.is_some(),
        }
    }

    /// Returns whether `other` is known to have the same authoritative keystore.
    pub(crate) fn has_same_authoritative_store(&self, other: &Self) -> bool {
        self.authoritative.is_some() && self.authoritative == other.authoritative
    }

    /// Returns whether `other` is known to have the same authoritative keystore and the same
    /// target.
    fn is_same(&self, other: &Self) -> bool {
        self.has_same_authoritative_store(other)
            && self.target.is_some()
            && self.target == other.target
    }
}

/// The currently configured migration, if any.
pub(crate) struct CurrentMigration(Published<Option<RunningMigration>>);

struct RunningMigration {
    store: Arc<LiveMigration>,
    fingerprints: StoreFingerprints,
}

impl CurrentMigration {
    /// Returns the initial state, without a migration.
    pub(crate) fn none() -> Self {
        Self(Published::new(None))
    }

    /// Returns whether there is a migration that has not been cut over yet.
    pub(crate) fn is_in_progress(&self) -> bool {
        let running = self.0.load_full();
        (*running)
            .as_ref()
            .is_some_and(|running| !running.store.is_cut_over())
    }

    /// Starts a migration between two keystores, or reuses the running one if the keystore
    /// fingerprints match.
    ///
    /// `allows_missing_keys` skips the checks that `from` is complete: that it has every key of
    /// `to`, and that no earlier migration has marked it as unusable.
    ///
    /// # Errors
    ///
    /// [`NodeError`] if keys can't migrate between these keystores.
    pub(crate) async fn resume_or_start(
        &self,
        from: Arc<dyn KeyStore>,
        to: Arc<dyn KeyStore>,
        fingerprints: &StoreFingerprints,
        allows_missing_keys: bool,
    ) -> Result<Arc<LiveMigration>, NodeError> {
        if let Some(running) = self.matching_migration(fingerprints) {
            // Keep the running migration with its locks and progress, and close the newly opened
            // keystores.
            let (from, to) = tokio::join!(from.close(), to.close());
            from.and(to)?;
            return Ok(running);
        }

        // An earlier migration may still be running, and must end first. Its target is normally the
        // source of the new migration, so the earlier migration cuts over to `from`.
        let from = self.cut_over_to(from, fingerprints).await?;

        // Check that these are two different keystores, and that `from` is safe to serve.
        ensure_distinct(&*from, &to).await?;
        ensure_pair(&*from, &*to, allows_missing_keys).await?;
        Ok(LiveMigration::open(from, to, &Handle::current()))
    }

    /// Ends the running migration by cutting over to the keystore `next`, and returns the keystore
    /// to serve. No cut-over happens if `next` is the migration's old keystore.
    ///
    /// # Errors
    ///
    /// [`NodeError::NotCutOver`] if keys would be missing.
    pub(crate) async fn cut_over_to(
        &self,
        next: Arc<dyn KeyStore>,
        fingerprints: &StoreFingerprints,
    ) -> Result<Arc<dyn KeyStore>, NodeError> {
        let running = self.0.load_full();
        let Some(running) = &*running else {
            return Ok(next);
        };

        let is_old_keystore = fingerprints.has_same_authoritative_store(&running.fingerprints);
        let is_cut_over = running.store.is_cut_over();
        if is_old_keystore {
            // Going back to the old keystore aborts the migration, which is safe only before the
            // cut-over.
            return if is_cut_over {
                Err(CutOverError::Done.into())
            } else {
                Ok(next)
            };
        }

        if !is_cut_over {
            running.store.cut_over(&*next).await?;
        }
        Ok(running.store.store_after_cut_over(next))
    }

    /// Returns a warning about the entries that the cut-over has left out, or `None` if there are
    /// none or there was no cut-over.
    pub(crate) fn cut_over_warning(&self) -> Option<String> {
        let running = self.0.load_full();
        let store = &running.as_ref().as_ref()?.store;
        let skipped = store.skipped();
        (store.is_cut_over() && !skipped.is_empty()).then(|| format!("migrate: {skipped}"))
    }

    /// Returns the running migration if its keystore fingerprints match `fingerprints` and it has
    /// not been cut over yet.
    fn matching_migration(&self, fingerprints: &StoreFingerprints) -> Option<Arc<LiveMigration>> {
        let running = self.0.load_full();
        let running = (*running).as_ref()?;
        let is_same = running.fingerprints.is_same(fingerprints) && !running.store.is_cut_over();
        is_same.then(|| Arc::clone(&running.store))
    }

    /// Makes `migration` the current one. If it replaces another migration, that one stops copying.
    pub(crate) fn set_current(
        &self,
        migration: Option<Arc<LiveMigration>>,
        fingerprints: StoreFingerprints,
    ) {
        if let Some(previous) = &*self.0.load_full() {
            let continues = migration
                .as_ref()
                .is_some_and(|next| Arc::ptr_eq(next, &previous.store));
            if !continues {
                previous.store.stop_copying();
            }
        }

        let running = migration.map(|store| RunningMigration {
            store,
            fingerprints,
        });
        self.0.publish(running);
    }

    /// Stops the running migration at shutdown.
    pub(crate) async fn stop(&self) {
        if let Some(running) = &*self.0.load_full() {
            // Ignore a timeout: the shutdown continues, and the migration markers may then be
            // missing.
            let _ = tokio::time::timeout(LIVE_STOP_TIMEOUT, running.store.stop()).await;
        }
    }
}
