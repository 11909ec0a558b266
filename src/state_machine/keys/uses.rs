//! Records when key versions were last used. The resolution is one hour, so one write covers many
//! uses.
//!
//! A missing record proves that a key is unused only for the time in which the cluster saw all of
//! its uses. Each key therefore has one more record, which says when that time began. It is stored
//! like a use of the pseudo version [`RECORDING_START`].
//!
//! A key without that record is never listed as unused.

use std::ops::Bound;

use keswick_base::clock::Timestamp;
use keswick_base::stored_name::StoredName;
use keswick_crypto::version_mark::FIRST_VERSION;
use serde::{Deserialize, Serialize};

use crate::apply::Batch;
use crate::keys::versions::{parse_version_id, version_id};
use crate::level::USE_RECORDING_LEVEL;
use crate::outcome::{Outcome, Rejection};
use crate::state::State;
use crate::{KeyLocation, Op};

/// Special version number in a [`KeyUse`], which no real version has. Such a record is not a use:
/// it marks the hour after which all uses of the key are recorded.
pub const RECORDING_START: u32 = u32::MAX;

/// The last use of a key version.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LastUse {
    /// Time of the use in hours since the Unix epoch, by the clock of the node that served the
    /// request.
    pub hour: u32,
    /// Bit mask of the operations performed during that hour. The proposer defines what the bits
    /// mean.
    pub operations: u8,
}

/// Report that a key version was used.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyUse {
    /// Name of the key.
    pub name: String,
    /// Version number.
    pub number: u32,
    /// When the version was used, and for which operations.
    pub last: LastUse,
}

impl LastUse {
    /// Returns the later of the two uses. If both are in the same hour, combines their operations.
    pub fn merged_with(self, other: Self) -> Self {
        match self.hour.cmp(&other.hour) {
            std::cmp::Ordering::Less => other,
            std::cmp::Ordering::Greater => self,
            std::cmp::Ordering::Equal => Self {
                operations: self.operations | other.operations,
                ..self
            },
        }
    }
}

impl State {
    /// Returns when a key version was last used, or `None` if no use is recorded.
    pub fn last_use(&self, name: &str, number: u32) -> Option<LastUse> {
        self.uses.get(&version_id(name, number)).copied()
    }

    /// Returns whether the key `name` lacks the record that says since when all of its uses are
    /// recorded ([`RECORDING_START`]), and can get that record now. KV secrets never get one.
    pub fn needs_recording_start(&self, name: &str) -> bool {
        // The cluster may miss uses while the keys are in an external keystore or are being
        // migrated, and while the keys of a lost site have yet to be merged after a takeover.
        let sees_all_uses = self.key_location() == KeyLocation::InCluster && !self.awaits_merge();
        self.level() >= USE_RECORDING_LEVEL
            && sees_all_uses
            && StoredName::decode(name).is_key()
            && self.key(name).is_some()
            && self.last_use(name, RECORDING_START).is_none()
    }

    /// Returns the creation time of the newest key that has a recorded use, and was created
    /// `before` a time. Returns `None` if there is no such key.
    pub fn newest_used_key(&self, before: Timestamp) -> Option<Timestamp> {
        self.uses
            .keys()
            .filter_map(|id| parse_version_id(id))
            .filter(|(_, number)| *number != RECORDING_START)
            .filter_map(|(name, _)| Some(self.key(name)?.created_at))
            .filter(|created_at| *created_at < before)
            .max()
    }

    /// Iterates over the last use of each version of a key, in ascending version order.
    pub(crate) fn uses_of(&self, name: &str) -> impl Iterator<Item = (u32, LastUse)> + use<'_> {
        let first = Bound::Included(version_id(name, FIRST_VERSION));
        let last = Bound::Excluded(version_id(name, RECORDING_START));
        self.uses
            .range::<String, _>((first, last))
            .filter_map(|(id, last)| Some((parse_version_id(id)?.1, *last)))
    }
}

impl Batch<'_> {
    /// Merges the reported `uses` into the stored records. A report with the number
    /// [`RECORDING_START`] stores the hour after which all uses of its key are recorded.
    pub(crate) fn record_uses(&mut self, uses: &[KeyUse]) -> Result<Outcome, Rejection> {
        for key_use in uses {
            let is_recordable = match key_use.number {
                FIRST_VERSION => self.state.key(&key_use.name).is_some(),
                RECORDING_START => self.state.needs_recording_start(&key_use.name),
                number => self.state.version(&key_use.name, number).is_some(),
            };
            let recorded = self.state.last_use(&key_use.name, key_use.number);
            let last = recorded.map_or(key_use.last, |recorded| recorded.merged_with(key_use.last));

            // Skip a version that was deleted after its use, a `RECORDING_START` that the key
            // already has or can't get, and a report that changes nothing.
            if is_recordable && recorded != Some(last) {
                self.put(&version_id(&key_use.name, key_use.number), last)?;
            }
        }

        Ok(Outcome::Done)
    }

    /// Deletes the last-use records of the key `name`.
    pub(crate) fn remove_uses(&mut self, name: &str) -> Result<(), Rejection> {
        let ids = self
            .state
            .uses_of(name)
            .map(|(number, _)| version_id(name, number));
        for id in ids.collect::<Vec<_>>() {
            self.remove::<LastUse>(&id)?;
        }

        self.remove_recording_start(name);
        Ok(())
    }

    /// Called after `op` has succeeded. Removes the [`RECORDING_START`] of each key that may have
    /// had uses that this cluster didn't record, so that its recording starts again.
    pub(crate) fn restart_use_recording(&mut self, op: &Op) {
        match op {
            // The cluster continues without the excluded nodes, which may have served any key
            // without reporting it.
            Op::Exclude { .. } => {
                for name in self.state.keys.clone().keys() {
                    self.remove_recording_start(name);
                }
            }
            // The key gets material that comes without records of its uses.
            Op::MergeKeys { name, .. }
            | Op::MergeVersion { name, .. }
            | Op::AddRemovedKey { name, .. } => self.remove_recording_start(name),
            Op::Bootstrap { .. }
            | Op::CreateKey { .. }
            | Op::DeleteKey { .. }
            | Op::PutPolicy { .. }
            | Op::DeletePolicy { .. }
            | Op::AssignIdentity { .. }
            | Op::DeleteIdentity { .. }
            | Op::BeginRootRotation { .. }
            | Op::Reseal { .. }
            | Op::EndRootRotation { .. }
            | Op::AcquireClaim { .. }
            | Op::ReleaseClaim { .. }
            | Op::BeginRestore { .. }
            | Op::LoadKey { .. }
            | Op::LoadPolicy { .. }
            | Op::LoadIdentity { .. }
            | Op::EndRestore { .. }
            | Op::TakeOverClaim { .. }
            | Op::ResealClaim { .. }
            | Op::BeginMigration { .. }
            | Op::CompleteMigration { .. }
            | Op::EndMigration { .. }
            | Op::CreateCopy { .. }
            | Op::DeleteCopy { .. }
            | Op::RaiseLevel { .. }
            | Op::AddVersion { .. }
            | Op::UseVersion { .. }
            | Op::LoadVersion { .. }
            | Op::LoadSettings { .. }
            | Op::LoadRemovedKey { .. }
            | Op::LoadRemovedVersion { .. }
            | Op::LoadHours { .. }
            | Op::RemoveKey { .. }
            | Op::RestoreKey { .. }
            | Op::RestoreKeyAs { .. }
            | Op::PurgeKey { .. }
            | Op::ResealRemoved { .. }
            | Op::ChangeSetting { .. }
            | Op::ChangeVersion { .. }
            | Op::PurgeVersion { .. }
            | Op::NoteUses { .. }
            | Op::PassHour { .. }
            | Op::RemoveKeyRestorably { .. }
            | Op::RestoreKeyGroupAs { .. }
            | Op::RestoreAddedVersion { .. }
            | Op::PurgeAddedVersion { .. }
            | Op::CutOver { .. }
            | Op::RemoveCopy { .. }
            | Op::EditKey { .. }
            | Op::ChangeAlias { .. }
            | Op::LoadAttributes { .. }
            | Op::MergeAttributes { .. }
            | Op::RestoreKeyDisabled { .. }
            | Op::PutMember { .. }
            | Op::ConfirmMemberStopped { .. }
            | Op::CompleteDeletion { .. }
            | Op::ExpireMember { .. }
            | Op::ChangeEssentialKey { .. }
            | Op::ChangeSites { .. }
            | Op::AddAdmin { .. }
            | Op::RemoveAdmin { .. }
            | Op::EraseDeletedKeys => {}
            #[cfg(debug_assertions)]
            Op::Note { .. } => {}
        }
    }

    fn remove_recording_start(&mut self, name: &str) {
        // Ignore the error: the key may have no such record.
        let _ = self.remove::<LastUse>(&version_id(name, RECORDING_START));
    }
}
