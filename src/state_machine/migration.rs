//! Applies migrations of all keys between the cluster and an external keystore. A single log entry
//! switches all nodes to the other keystore.
//!
//! A migration starts and ends only when no claim (lock on a key name) is held, so no change to a
//! key spans the switch. While the migration waits for that, new claims are rejected.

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
const KEPT_AFTER_MIGRATION_HOURS: u32 = 30 * 24;

impl State {
    /// Returns whether a cut-over to the external keystore would keep all keys of the cluster as
    /// removed keys.
    pub fn can_keep_keys_after_migration(&self) -> bool {
        // Each claim (lock on a key name) may still create a key before the migration ends.
        let counts = self.counts();
        self.level() >= KEPT_AFTER_MIGRATION_LEVEL
            && counts.deleted + counts.keys + counts.claims <= CLUSTER_REMOVED_MAX
    }
}

impl Batch<'_> {
    /// Checks that the current key location (cluster or external keystore) allows `op`. The keys
    /// may have been migrated since the operation was proposed.
    pub(crate) fn check_key_location(&self, id: RequestId, op: &Op) -> Result<(), Rejection> {
        let location = self.state.key_location();
        // This is a retry of a creation that succeeded before the migration started.
        if op
            .key_created_by(id)
            .is_some_and(|name| self.check_key(name, id).is_ok())
        {
            return Ok(());
        }

        let is_allowed = match op.key_effect() {
            KeyEffect::Create | KeyEffect::Change => location == KeyLocation::InCluster,
            KeyEffect::Claim { name, .. } => {
                location != KeyLocation::InCluster || self.state.claim_record(name).is_some()
            }
            KeyEffect::Copy { holder, name } => {
                let is_migrating = matches!(location, KeyLocation::Migrating(_));
                let claim = self.state.claim_record(name);
                if is_migrating && claim.is_none_or(|claim| claim.holder != holder) {
                    return Err(Rejection::Changed);
                }
                is_migrating
            }
            KeyEffect::Independent => true,
        };

        if is_allowed {
            Ok(())
        } else {
            Err(Rejection::OtherPlace)
        }
    }

    /// Returns whether new claims (locks on key names) are rejected because a migration is starting
    /// or ending.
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

        match (self.state.key_location(), into_cluster) {
            (KeyLocation::InCluster, false) if !self.state.essential.is_empty() => {
                return Err(Rejection::Essential);
            }
            // An external keystore can only hold one version of each key.
            (KeyLocation::InCluster, false) if !self.state.multi_value_key_names().is_empty() => {
                return Err(Rejection::Rotated);
            }
            (KeyLocation::Elsewhere, true) | (KeyLocation::InCluster, false) => {}
            (KeyLocation::Migrating(migration), _) if migration.id == id => {
                return Ok(Outcome::Done);
            }
            _ => return Err(Rejection::OtherPlace),
        }

        self.set_key_location(new_location);
        self.advance_migration_if_no_claims(Timestamp::ZERO);
        Ok(Outcome::Done)
    }

    pub(crate) fn complete_migration(&mut self, id: RequestId) -> Result<Outcome, Rejection> {
        let migration = self.migration(id)?;
        match migration.step {
            MigrationStep::Copying => self.set_step(migration, MigrationStep::Complete),
            MigrationStep::Complete => {}
            _ => return Err(Rejection::Changed),
        }
        Ok(Outcome::Done)
    }

    pub(crate) fn cut_over(&mut self, id: RequestId, at: Timestamp) -> Result<Outcome, Rejection> {
        if self.migration(id)?.into_cluster || self.state.can_keep_keys_after_migration() {
            self.end_migration(id, true, at)
        } else {
            Err(Rejection::TooMany)
        }
    }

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

    /// Advances a waiting migration once all claims (locks on key names) have been released. `now`
    /// is recorded as the time of removal of the keys that leave the cluster.
    pub(crate) fn advance_migration_if_no_claims(&mut self, now: Timestamp) {
        let KeyLocation::Migrating(migration) = self.state.key_location() else {
            return;
        };
        if self.state.counts().claims > 0 {
            return;
        }

        let into_cluster = match migration.step {
            MigrationStep::Starting => {
                return self.set_step(migration, MigrationStep::Copying);
            }
            MigrationStep::Copying | MigrationStep::Complete => return,
            MigrationStep::CuttingOver => migration.into_cluster,
            MigrationStep::RollingBack => !migration.into_cluster,
        };

        if into_cluster {
            self.set_key_location(KeyLocation::InCluster);
        } else {
            // A migration into the cluster that is rolled back leaves only copies, which need not
            // be kept.
            if !migration.into_cluster && self.state.level() >= KEPT_AFTER_MIGRATION_LEVEL {
                self.keep_all_keys_as_removed(now, KEPT_AFTER_MIGRATION_HOURS);
            }

            self.clear::<KeyRecord>();
            self.clear::<KeySettings>();
            self.clear::<LastUse>();
            self.drop_all_orphaned_attributes();
            self.set_key_location(KeyLocation::Elsewhere);
        }
    }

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
