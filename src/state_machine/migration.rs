//! Applies migrations of all keys between the cluster and an external keystore. A single log entry,
//! the [cut-over](crate::Migration), switches all nodes to the other keystore.
//!
//! A node changes a key in an external keystore only while it holds a [claim](crate::ClaimRecord)
//! on the key's name. A migration starts and ends only when no claim is held, so no change to a key
//! spans the switch. While the migration waits for that, new claims are rejected.
//!
//! The steps are `Starting`, `Copying`, `Complete` and `CuttingOver`. Any of them can be followed
//! by `RollingBack` instead, which leaves the keys where they were. A migration is identified by
//! the ID of the request that started it.

use keswick_base::clock::Timestamp;

use crate::apply::Batch;
use crate::command::{Op, RequestId};
use crate::keys::settings::KeySettings;
use crate::keys::uses::LastUse;
use crate::level::KEPT_AFTER_MIGRATION_LEVEL;
use crate::limits::CLUSTER_REMOVED_MAX;
use crate::op_properties::KeyEffect;
use crate::outcome::{Outcome, Rejection};
use crate::record::{Header, KeyLocation, KeyRecord, Migration, MigrationStep};
use crate::state::State;

/// Number of hours for which a key can be restored after it has been migrated out of the cluster.
/// All members must use the same value, so a change needs a new feature level.
pub const KEPT_AFTER_MIGRATION_HOURS: u32 = 30 * 24;

impl State {
    /// Returns whether a cut-over to the external keystore would keep all keys of the cluster as
    /// removed keys, which can be restored for a while. That needs the feature level, and enough
    /// space.
    pub fn can_keep_keys_after_migration(&self) -> bool {
        // Each claim may still create a key before the migration ends.
        let counts = self.counts();
        self.level() >= KEPT_AFTER_MIGRATION_LEVEL
            && counts.deleted + counts.keys + counts.claims <= CLUSTER_REMOVED_MAX
    }
}

impl Batch<'_> {
    /// Checks that the current key location (cluster or external keystore) allows `op`, which the
    /// request `id` has proposed. The keys may have been migrated since then.
    pub(crate) fn check_key_location(&self, id: RequestId, op: &Op) -> Result<(), Rejection> {
        let location = self.state.key_location();
        // Accept the retry of a creation that succeeded before the migration started.
        let is_retry_of_creation = op
            .key_created_by(id)
            .and_then(|name| self.state.key(name))
            .is_some_and(|key| key.request_id == id);
        if is_retry_of_creation {
            return Ok(());
        }

        match op.key_effect() {
            KeyEffect::Create | KeyEffect::Change if location != KeyLocation::InCluster => {
                Err(Rejection::OtherPlace)
            }
            // Without an external keystore, no new claim is allowed. If the name is already
            // claimed, let the operation pass: it only reports whether it holds that claim.
            KeyEffect::Claim { name, .. }
                if location == KeyLocation::InCluster
                    && self.state.claim_record(name).is_none() =>
            {
                Err(Rejection::OtherPlace)
            }
            KeyEffect::Copy { holder, name } => self.check_may_copy(name, holder),
            KeyEffect::Create
            | KeyEffect::Change
            | KeyEffect::Claim { .. }
            | KeyEffect::Independent => Ok(()),
        }
    }

    /// Checks that a migration is in progress, and that `holder` has the claim on `name`.
    fn check_may_copy(&self, name: &str, holder: RequestId) -> Result<(), Rejection> {
        if !matches!(self.state.key_location(), KeyLocation::Migrating(_)) {
            return Err(Rejection::OtherPlace);
        }

        match self.state.claim_record(name) {
            Some(claim) if claim.holder == holder => Ok(()),
            _ => Err(Rejection::Changed),
        }
    }

    /// Returns whether new claims are rejected because a migration is starting or ending.
    pub(crate) fn is_paused(&self) -> bool {
        match self.state.key_location() {
            KeyLocation::Migrating(migration) => migration.step.is_draining(),
            KeyLocation::InCluster | KeyLocation::Elsewhere => false,
        }
    }

    pub(crate) fn begin_migration(
        &mut self,
        id: RequestId,
        into_cluster: bool,
    ) -> Result<Outcome, Rejection> {
        let step = MigrationStep::Starting;
        let new_location = KeyLocation::Migrating(Migration {
            id,
            into_cluster,
            step,
        });

        match self.state.key_location() {
            KeyLocation::Elsewhere if into_cluster => {}
            KeyLocation::InCluster if !into_cluster => self.check_keys_can_leave()?,
            // The proposal was repeated.
            KeyLocation::Migrating(migration) if migration.id == id => return Ok(Outcome::Done),
            _ => return Err(Rejection::OtherPlace),
        }

        self.set_key_location(new_location);
        // The time is not used, because a migration that starts removes no keys.
        self.advance_migration_if_no_claims(Timestamp::ZERO);
        Ok(Outcome::Done)
    }

    /// Checks that all keys can move to an external keystore.
    fn check_keys_can_leave(&self) -> Result<(), Rejection> {
        // Nodes without a quorum encrypt with their own copy of an essential key, so the key must
        // stay in the cluster.
        if !self.state.essential.is_empty() {
            return Err(Rejection::Essential);
        }
        // An external keystore can store only a single value per name: a plain encryption key. A
        // key that needs more, such as a rotated, disabled or signing key, is rejected as
        // `Rotated`.
        if !self.state.multi_value_key_names().is_empty() {
            return Err(Rejection::Rotated);
        }
        Ok(())
    }

    /// Records that all keys have been copied. The keys stay where they are until the cut-over.
    pub(crate) fn complete_migration(&mut self, id: RequestId) -> Result<Outcome, Rejection> {
        let migration = self.migration(id)?;
        match migration.step {
            MigrationStep::Copying => self.set_step(migration, MigrationStep::Complete),
            MigrationStep::Complete => {}
            _ => return Err(Rejection::Changed),
        }
        Ok(Outcome::Done)
    }

    /// Switches to the new keystore like [`Self::end_migration`], but fails with `TooMany` if the
    /// keys that leave the cluster can't all be kept as removed keys. `at` is their time of
    /// removal.
    pub(crate) fn cut_over(&mut self, id: RequestId, at: Timestamp) -> Result<Outcome, Rejection> {
        if self.migration(id)?.into_cluster || self.state.can_keep_keys_after_migration() {
            self.end_migration(id, /* cut_over */ true, at)
        } else {
            Err(Rejection::TooMany)
        }
    }

    /// Switches to the new keystore if `cut_over` is set, and otherwise rolls the migration back.
    /// Either takes effect only once no claim is held.
    pub(crate) fn end_migration(
        &mut self,
        id: RequestId,
        cut_over: bool,
        now: Timestamp,
    ) -> Result<Outcome, Rejection> {
        let migration = self.migration(id)?;
        let next = match (migration.step, cut_over) {
            (MigrationStep::Complete | MigrationStep::CuttingOver, true) => {
                MigrationStep::CuttingOver
            }
            (_, true) => return Err(Rejection::Changed),
            (_, false) => MigrationStep::RollingBack,
        };

        self.set_step(migration, next);
        self.advance_migration_if_no_claims(now);
        Ok(Outcome::Done)
    }

    /// Advances a waiting migration once all claims have been released. `now` is recorded as the
    /// time of removal of the keys that leave the cluster.
    pub(crate) fn advance_migration_if_no_claims(&mut self, now: Timestamp) {
        let KeyLocation::Migrating(migration) = self.state.key_location() else {
            return;
        };
        if self.state.counts().claims > 0 {
            return;
        }

        match migration.step {
            MigrationStep::Starting => self.set_step(migration, MigrationStep::Copying),
            MigrationStep::Copying | MigrationStep::Complete => {}
            MigrationStep::CuttingOver if migration.into_cluster => {
                self.set_key_location(KeyLocation::InCluster);
            }
            MigrationStep::CuttingOver => {
                if self.state.level() >= KEPT_AFTER_MIGRATION_LEVEL {
                    self.keep_all_keys_as_removed(now, KEPT_AFTER_MIGRATION_HOURS);
                }
                self.switch_to_external_keystore();
            }
            // The cluster has only copies of the keys, which need not be kept.
            MigrationStep::RollingBack if migration.into_cluster => {
                self.switch_to_external_keystore();
            }
            MigrationStep::RollingBack => self.set_key_location(KeyLocation::InCluster),
        }
    }

    /// Drops the cluster's current keys, and records that the external keystore has the keys.
    fn switch_to_external_keystore(&mut self) {
        // There are no version records to drop, because a migrated key has only one version.
        self.clear::<KeyRecord>();
        self.clear::<KeySettings>();
        self.clear::<LastUse>();
        self.drop_all_orphaned_attributes();
        self.set_key_location(KeyLocation::Elsewhere);
    }

    /// Returns the migration in progress. Fails with `Changed` if there is none, or if the request
    /// `id` didn't start it.
    fn migration(&self, id: RequestId) -> Result<Migration, Rejection> {
        match self.state.key_location() {
            KeyLocation::Migrating(migration) if migration.id == id => Ok(migration),
            _ => Err(Rejection::Changed),
        }
    }

    fn set_step(&mut self, migration: Migration, step: MigrationStep) {
        self.set_key_location(KeyLocation::Migrating(Migration { step, ..migration }));
    }

    /// Sets where the keys are stored. Also increments the delete epoch, which makes nodes reload
    /// any keys that are cached or being loaded.
    fn set_key_location(&mut self, place: KeyLocation) {
        let header = Header::clone(&self.state.header);
        self.set_header(Header {
            place,
            delete_epoch: header.delete_epoch.saturating_add(1),
            ..header
        });
    }
}
