//! Applies commands to the state machine. Never fails or panics: an invalid operation is rejected
//! and changes nothing, except that the rejection may be remembered.

mod remembered;

use std::collections::BTreeMap;
use std::sync::Arc;

use keswick_base::clock::Timestamp;
use keswick_crypto::at_rest::{ClusterId, Epoch, FIRST_EPOCH};

use crate::codec;
use crate::command::{Command, Op, Proposal, RequestId, RestoreId};
use crate::keys::attributes::KeyAttributes;
use crate::keys::removed_keys::{RemovedKeyRecord, RemovedVersion};
use crate::keys::secrets::check_separation;
use crate::keys::settings::{KeySettings, SettingChange};
use crate::keys::uses::LastUse;
use crate::level::{ERASURE_LEVEL, Level};
use crate::limits::RECORD_BYTES_MAX;
use crate::outcome::{Outcome, Rejection};
use crate::record::{
    AssignmentRecord, Digest32, Header, KeyLocation, KeyRecord, PolicyRecord, RecordId, RecordKind,
    RootKeyInfo, Sealed, SealedVersion, StoredRequestOutcome, VersionRecord,
};
use crate::record_map::Map;
use crate::state::{self, Change, Record, State};

/// Maximum number of root keys that a cluster uses at the same time.
const CLUSTER_ROOTS_MAX: usize = 8;

/// Maximum number of nodes that can be permanently excluded over the lifetime of a cluster.
const CLUSTER_EXCLUDED_MAX: usize = 1024;

impl State {
    /// Applies a command. Returns the outcome of each proposal, in order, and the record changes to
    /// persist.
    ///
    /// There is at most one change per record. If the command creates and then removes a record,
    /// only the removal is returned, even though the record was never persisted.
    pub fn apply(&mut self, command: &Command) -> (Vec<Outcome>, Vec<Change>) {
        let mut batch = Batch {
            state: self,
            changes: BTreeMap::new(),
        };
        let outcomes = command
            .proposals
            .iter()
            .map(|proposal| batch.apply(proposal).unwrap_or_else(Outcome::Rejected))
            .collect();

        let changes = batch
            .changes
            .into_iter()
            .map(|(id, value)| Change { id, value })
            .collect();
        (outcomes, changes)
    }
}

/// Holds the state machine and collects its changes while a command is applied.
pub(crate) struct Batch<'a> {
    pub(crate) state: &'a mut State,
    changes: BTreeMap<RecordId, Option<Vec<u8>>>,
}

impl Batch<'_> {
    fn apply(&mut self, proposal: &Proposal) -> Result<Outcome, Rejection> {
        let id = proposal.request_id;
        if let Some(answer) = self.state.answers.get(&StoredRequestOutcome::name(id)) {
            return Ok(answer.outcome.clone());
        }

        self.admit(id, &proposal.op)?;
        check_separation(&proposal.op)?;
        let performed = self.with_erasure(|batch| batch.perform(id, &proposal.op));
        self.remember_if_needed(proposal, &performed);
        performed
    }

    fn perform(&mut self, id: RequestId, op: &Op) -> Result<Outcome, Rejection> {
        let outcome = match op {
            Op::Bootstrap {
                cluster_id,
                root,
                keys_elsewhere,
            } => self.bootstrap_cluster(*cluster_id, root, *keys_elsewhere),
            Op::CreateKey { name, record } | Op::CreateCopy { name, record, .. } => {
                self.create_key(id, name, record)
            }
            Op::DeleteKey { name } | Op::DeleteCopy { name, .. } => self.delete_key(name),
            Op::PutPolicy { name, policy } => self.put_policy(name, policy),
            Op::DeletePolicy { name } => self.delete_policy(name),
            Op::AssignIdentity {
                identity,
                assignment,
            } => self.assign(identity, assignment),
            Op::DeleteIdentity { identity } => self.delete_identity(identity),
            Op::AddAdmin { identity, admin } => self.add_admin(identity, admin),
            Op::RemoveAdmin { identity } => self.remove_admin(identity),
            Op::EraseDeletedKeys => {
                self.erase_now();
                Ok(Outcome::Done)
            }
            Op::BeginRootRotation { root } => self.begin_rotation(root),
            Op::Reseal {
                name,
                version,
                expected,
                sealed,
            } => self.reseal(name, *version, expected, sealed),
            Op::EndRootRotation { epoch } => self.end_rotation(*epoch),
            Op::AcquireClaim { name, claim_record } => self.acquire_claim(id, name, claim_record),
            Op::ReleaseClaim { name, holder } => self.release(name, *holder),
            Op::TakeOverClaim { name, holder } => self.take_over(id, name, *holder),
            Op::ResealClaim {
                name,
                expected,
                sealed,
            } => self.reseal_claim(name, expected, sealed),
            Op::BeginRestore {
                restore_id,
                cluster_id,
                roots,
            } => self.begin_restore(*restore_id, *cluster_id, roots),
            Op::LoadKey { name, record, .. } => self.load_key(name, record),
            Op::LoadPolicy { name, policy, .. } => self.put_policy(name, policy),
            Op::LoadIdentity {
                identity,
                assignment,
                ..
            } => self.assign(identity, assignment),
            Op::EndRestore { restore_id, digest } => self.end_restore(*restore_id, digest),
            Op::BeginMigration { into_cluster } => self.begin_migration(id, *into_cluster),
            Op::CompleteMigration { id } => self.complete_migration(*id),
            Op::EndMigration { id, cut_over } => {
                self.end_migration(*id, *cut_over, Timestamp::ZERO)
            }
            Op::CutOver { id, at } => self.cut_over(*id, *at),
            Op::RaiseLevel { level } => Ok(self.raise_level(*level)),
            Op::Exclude { nodes } => self.exclude(nodes),
            Op::PutMember { record } => self.put_member(record),
            Op::ConfirmMemberStopped { node } => self.confirm_member_stopped(*node),
            Op::ExpireMember { node } => self.expire_member(*node),
            Op::ChangeEssentialKey { name, change } => self.change_essential(id, name, *change),
            Op::ChangeSites { change } => self.change_sites(change),
            Op::CompleteDeletion { name, key } => self.complete_deletion(name, *key),
            Op::AddVersion {
                name,
                key,
                number,
                record,
            } => self.add_version(id, name, *key, *number, record),
            Op::UseVersion { name, key, number } => self.use_version(name, *key, *number),
            Op::LoadVersion {
                name,
                number,
                record,
                ..
            } => self.load_version(name, *number, record),
            Op::LoadSettings { name, settings, .. } => {
                self.state.key(name).ok_or(Rejection::NotFound)?;
                self.put_settings(name, *settings)?;
                Ok(Outcome::Done)
            }
            Op::LoadHours { hours, .. } => {
                let header = Header::clone(&self.state.header);
                let hours = *hours;
                self.set_header(Header { hours, ..header });
                Ok(Outcome::Done)
            }
            Op::NoteUses { uses } => self.record_uses(uses),
            Op::PassHour { hour } => Ok(self.advance_cluster_clock(*hour)),
            Op::ChangeSetting { name, key, change } => self.change_setting(name, *key, *change),
            Op::ChangeVersion {
                name,
                key,
                number,
                change,
            } => self.change_version(name, *key, *number, *change),
            Op::PurgeVersion {
                name,
                key,
                number,
                first,
                wipes,
            } => self.purge_version(name, *key, *number, first.as_ref(), *wipes),
            Op::LoadRemovedKey { name, deleted, .. } => self.load_removed_key(name, deleted),
            Op::LoadRemovedVersion {
                name,
                key,
                number,
                record,
                ..
            } => self.load_removed_version(name, *key, *number, record),
            Op::RemoveKey {
                name,
                deleted_at,
                hours,
            }
            | Op::RemoveCopy {
                name,
                deleted_at,
                hours,
                ..
            } => self.remove_key(name, *deleted_at, *hours),
            Op::RemoveKeyRestorably {
                name,
                deleted_at,
                hours,
            } => self.remove_key_restorably(name, *deleted_at, *hours),
            Op::RestoreKeyGroupAs {
                name,
                key,
                to,
                sealed,
            } => self.restore_key_group_as(id, name, *key, to, sealed),
            Op::RestoreAddedVersion { name, key, number } => {
                self.restore_added_version(name, *key, *number)
            }
            Op::PurgeAddedVersion {
                name,
                key,
                number,
                first,
                wipes,
            } => self.purge_added_version(name, *key, *number, first.as_ref(), *wipes),
            Op::RestoreKey { name, key } => self.restore_key(name, *key),
            Op::RestoreKeyDisabled { name, key } => {
                self.restore_key(name, *key)?;
                self.change_setting(name, *key, SettingChange::Disable)
            }
            Op::RestoreKeyAs {
                name,
                key,
                to,
                sealed,
            } => self.restore_key_as(id, name, *key, to, sealed),
            Op::AddRemovedKey {
                name,
                key,
                to,
                gives_hmac,
            } => self.add_removed_key(name, *key, *to, *gives_hmac),
            Op::PurgeKey { name, key, wipes } => self.purge_key(name, *key, *wipes),
            Op::ResealRemoved {
                name,
                key,
                version,
                expected,
                sealed,
            } => self.reseal_removed(name, *key, *version, expected, sealed),
            Op::EditKey { name, key, edit } => self.edit_key(name, *key, edit),
            Op::ChangeAlias { alias, from, to } => {
                self.change_alias(alias, from.as_deref(), to.as_ref())
            }
            Op::LoadAttributes {
                name,
                key,
                attributes,
                ..
            }
            | Op::MergeAttributes {
                name,
                key,
                attributes,
            } => self.import_attributes(name, *key, attributes),
            Op::MergeKeys { name, keys } => self.merge_keys(name, keys),
            Op::MergeVersion {
                name,
                key,
                number,
                record,
            } => self.merge_version(name, *key, *number, record),
            #[cfg(debug_assertions)]
            Op::Note { text } => {
                let header = Header::clone(&self.state.header);
                let note = text.clone();
                self.set_header(Header { note, ..header });
                Ok(Outcome::Done)
            }
        }?;

        self.restart_use_recording(op);
        Ok(outcome)
    }

    /// Runs `change`, and discards all of its changes if it fails.
    pub(crate) fn atomically(
        &mut self,
        change: impl FnOnce(&mut Batch<'_>) -> Result<(), Rejection>,
    ) -> Result<(), Rejection> {
        let mut state = self.state.clone();
        let mut trial = Batch {
            state: &mut state,
            changes: BTreeMap::new(),
        };
        change(&mut trial)?;

        self.changes.extend(trial.changes);
        *self.state = state;
        Ok(())
    }

    /// Checks the cluster-wide preconditions for `op`. These cover bootstrap, the feature level, a
    /// restore in progress, where keys are stored, and a takeover.
    fn admit(&self, id: RequestId, op: &Op) -> Result<(), Rejection> {
        let header = &self.state.header;
        match op {
            Op::Bootstrap { .. } => Ok(()),
            _ if header.cluster_id.is_none() => Err(Rejection::NotBootstrapped),
            Op::RaiseLevel { .. } => Ok(()),
            // Some member might be unable to read the format that this operation writes.
            op if op.level() > header.level => Err(Rejection::LevelTooLow),
            Op::PutMember { .. }
            | Op::ConfirmMemberStopped { .. }
            | Op::ExpireMember { .. }
            | Op::ChangeSites { .. }
            | Op::BeginRestore { .. }
            | Op::EndRestore { .. } => Ok(()),
            Op::LoadKey { restore_id, .. }
            | Op::LoadVersion { restore_id, .. }
            | Op::LoadSettings { restore_id, .. }
            | Op::LoadRemovedKey { restore_id, .. }
            | Op::LoadRemovedVersion { restore_id, .. }
            | Op::LoadHours { restore_id, .. }
            | Op::LoadAttributes { restore_id, .. }
            | Op::LoadPolicy { restore_id, .. }
            | Op::LoadIdentity { restore_id, .. } => match header.restoring {
                Some(in_progress) if in_progress == *restore_id => Ok(()),
                _ => Err(Rejection::NotRestoring),
            },
            _ if header.restoring.is_some() => Err(Rejection::RestoreInProgress),
            _ => {
                self.check_key_location(id, op)?;
                self.check_takeover(id, op)
            }
        }
    }

    fn bootstrap_cluster(
        &mut self,
        cluster_id: ClusterId,
        root: &RootKeyInfo,
        keys_elsewhere: bool,
    ) -> Result<Outcome, Rejection> {
        let header = &self.state.header;
        let place = if keys_elsewhere {
            KeyLocation::Elsewhere
        } else {
            KeyLocation::InCluster
        };

        if let Some(known) = header.cluster_id {
            let same =
                known == cluster_id && header.roots.first() == Some(root) && header.place == place;
            return if same {
                Ok(Outcome::Bootstrapped)
            } else {
                Err(Rejection::AlreadyBootstrapped)
            };
        }
        if root.epoch != FIRST_EPOCH {
            return Err(Rejection::WrongEpoch);
        }

        self.set_header(Header {
            cluster_id: Some(cluster_id),
            roots: vec![root.clone()],
            place,
            ..Header::default()
        });
        Ok(Outcome::Bootstrapped)
    }

    fn create_key(
        &mut self,
        request_id: RequestId,
        name: &str,
        record: &KeyRecord,
    ) -> Result<Outcome, Rejection> {
        if let Some(known) = self.state.key(name) {
            return if known.request_id == request_id {
                Ok(Outcome::Created)
            } else {
                Err(Rejection::Exists)
            };
        }
        self.check_versions(&record.versions)?;
        self.check_secret_capacity(name, record.sealed_bytes())?;

        let record = KeyRecord {
            request_id,
            ..record.clone()
        };
        self.put(name, record)?;
        Ok(Outcome::Created)
    }

    pub(crate) fn delete_key(&mut self, name: &str) -> Result<Outcome, Rejection> {
        let creation_request = self.state.key(name).ok_or(Rejection::NotFound)?.request_id;
        self.check_deletion_allowed(name)?;
        self.drop_added_keys(name, creation_request)?;
        self.drop_key(name)
    }

    /// Deletes the key `name` with its versions, settings and usage times. Removed (restorable)
    /// keys with the same name are not affected.
    pub(crate) fn drop_key(&mut self, name: &str) -> Result<Outcome, Rejection> {
        let creation_request = self.state.key(name).ok_or(Rejection::NotFound)?.request_id;

        self.remove_uses(name)?;
        self.put_settings(name, KeySettings::default())?;
        self.remove::<KeyRecord>(name)?;
        self.remove_versions(name)?;
        self.drop_orphaned_attributes(name, creation_request);

        self.remember_outcome(creation_request, Outcome::Created);
        self.count_deletion();
        Ok(Outcome::Deleted)
    }

    fn put_policy(&mut self, name: &str, policy: &PolicyRecord) -> Result<Outcome, Rejection> {
        self.put(name, policy.clone())?;
        Ok(Outcome::Done)
    }

    fn delete_policy(&mut self, name: &str) -> Result<Outcome, Rejection> {
        self.remove::<PolicyRecord>(name)?;

        let assignees = self.state.assignees(name).map(str::to_owned);
        for identity in assignees.collect::<Vec<_>>() {
            self.remove::<AssignmentRecord>(&identity)?;
        }
        Ok(Outcome::Deleted)
    }

    fn assign(
        &mut self,
        identity: &str,
        assignment: &AssignmentRecord,
    ) -> Result<Outcome, Rejection> {
        if self.state.policy(&assignment.policy).is_none() {
            return Err(Rejection::PolicyNotFound);
        }
        self.put(identity, assignment.clone())?;
        Ok(Outcome::Done)
    }

    fn delete_identity(&mut self, identity: &str) -> Result<Outcome, Rejection> {
        self.remove::<AssignmentRecord>(identity)?;
        Ok(Outcome::Deleted)
    }

    fn begin_rotation(&mut self, root: &RootKeyInfo) -> Result<Outcome, Rejection> {
        let mut header = Header::clone(&self.state.header);
        let current = header.roots.last();
        if current == Some(root) {
            return Ok(Outcome::Done);
        }
        if current.and_then(|current| current.epoch.checked_add(1)) != Some(root.epoch) {
            return Err(Rejection::WrongEpoch);
        }
        if header.roots.len() >= CLUSTER_ROOTS_MAX {
            return Err(Rejection::TooMany);
        }

        header.roots.push(root.clone());
        self.set_header(header);
        Ok(Outcome::Done)
    }

    fn reseal(
        &mut self,
        name: &str,
        version: u32,
        expected: &Digest32,
        sealed: &Sealed,
    ) -> Result<Outcome, Rejection> {
        let mut record = self.state.key(name).ok_or(Rejection::NotFound)?.clone();
        let in_key_record = record
            .versions
            .iter_mut()
            .find(|known| known.version == version);
        let Some(resealed) = in_key_record else {
            return self.reseal_version(name, version, expected, sealed);
        };

        if self.check_resealed(&resealed.sealed, expected, sealed)? {
            resealed.sealed = sealed.clone();
            self.put(name, record)?;
        }
        Ok(Outcome::Done)
    }

    /// Validates a record's re-encryption. Returns true if the new ciphertext `sealed` must replace
    /// `old`, and false if it already has.
    pub(crate) fn check_resealed(
        &self,
        old: &Sealed,
        expected: &Digest32,
        sealed: &Sealed,
    ) -> Result<bool, Rejection> {
        if old == sealed {
            return Ok(false);
        }
        if old.digest() != *expected {
            return Err(Rejection::Changed);
        }

        if sealed.epoch() == self.current_epoch() {
            Ok(true)
        } else {
            Err(Rejection::WrongEpoch)
        }
    }

    fn end_rotation(&mut self, epoch: Epoch) -> Result<Outcome, Rejection> {
        let mut header = Header::clone(&self.state.header);
        if self.current_epoch() != Some(epoch) {
            return Err(Rejection::WrongEpoch);
        }
        if header.roots.len() > 1
            && self
                .state
                .sealed()
                .any(|sealed| sealed.epoch() != Some(epoch))
        {
            return Err(Rejection::RecordsOfOlderEpoch);
        }

        header.roots.retain(|root| root.epoch == epoch);
        self.set_header(header);
        Ok(Outcome::Done)
    }

    fn begin_restore(
        &mut self,
        restore_id: RestoreId,
        cluster_id: ClusterId,
        roots: &[RootKeyInfo],
    ) -> Result<Outcome, Rejection> {
        let mut header = Header::clone(&self.state.header);
        if header.restoring == Some(restore_id) || header.restored == Some(restore_id) {
            return Ok(Outcome::Done);
        }

        let is_migrating = matches!(header.place, KeyLocation::Migrating(_));
        let is_empty = self.state.counts() == Default::default() && !is_migrating;
        if header.restoring.is_none() && !is_empty {
            return Err(Rejection::NotEmpty);
        }
        check_roots(roots)?;

        header.cluster_id = Some(cluster_id);
        header.roots = roots.to_vec();
        header.delete_epoch = header.delete_epoch.saturating_add(1);
        header.restoring = Some(restore_id);
        self.set_header(header);

        self.clear::<PolicyRecord>();
        self.clear::<AssignmentRecord>();
        self.clear::<KeyRecord>();
        self.clear::<VersionRecord>();
        self.clear::<KeySettings>();
        self.clear::<LastUse>();
        self.clear::<RemovedKeyRecord>();
        self.clear::<RemovedVersion>();
        self.clear::<KeyAttributes>();
        Ok(Outcome::Done)
    }

    fn load_key(&mut self, name: &str, record: &KeyRecord) -> Result<Outcome, Rejection> {
        self.check_versions(&record.versions)?;
        self.put(name, record.clone())?;
        Ok(Outcome::Done)
    }

    fn end_restore(
        &mut self,
        restore_id: RestoreId,
        digest: &Digest32,
    ) -> Result<Outcome, Rejection> {
        let mut header = Header::clone(&self.state.header);
        match header.restoring {
            None if header.restored == Some(restore_id) => return Ok(Outcome::Done),
            Some(in_progress) if in_progress == restore_id => {}
            _ => return Err(Rejection::NotRestoring),
        }
        if self.state.content_digest() != *digest {
            return Err(Rejection::DigestMismatch);
        }

        header.delete_epoch = header.delete_epoch.saturating_add(1);
        header.restoring = None;
        header.restored = Some(restore_id);
        self.set_header(header);
        Ok(Outcome::Done)
    }

    fn raise_level(&mut self, level: Level) -> Outcome {
        let header = Header::clone(&self.state.header);
        // Lower levels don't record whether keys were deleted, or versions have expired.
        let may_have_deleted_keys =
            header.level < ERASURE_LEVEL && (header.delete_epoch > 0 || header.hours > 0);

        if level > header.level {
            self.set_header(Header { level, ..header });
        }
        if may_have_deleted_keys {
            self.schedule_erasure();
        }
        Outcome::Done
    }

    fn exclude(&mut self, nodes: &[u64]) -> Result<Outcome, Rejection> {
        let mut header = Header::clone(&self.state.header);
        let new: Vec<u64> = nodes
            .iter()
            .filter(|node| !header.excluded.contains(node))
            .copied()
            .collect();
        header.excluded.extend(new);
        if header.excluded.len() > CLUSTER_EXCLUDED_MAX {
            return Err(Rejection::TooMany);
        }

        self.set_header(header);
        Ok(Outcome::Done)
    }

    pub(crate) fn current_epoch(&self) -> Option<Epoch> {
        self.state.current_root().map(|root| root.epoch)
    }

    /// Checks that `sealed` is encrypted with a root key that is still in use. Otherwise the record
    /// could never be decrypted.
    pub(crate) fn check_sealed(&self, sealed: &Sealed) -> Result<(), Rejection> {
        let epoch = sealed.epoch().ok_or(Rejection::InvalidRecord)?;
        if self.state.roots().iter().any(|root| root.epoch == epoch) {
            Ok(())
        } else {
            Err(Rejection::WrongEpoch)
        }
    }

    pub(crate) fn check_versions(&self, versions: &[SealedVersion]) -> Result<(), Rejection> {
        let first_is_one = versions.first().is_some_and(|first| first.version > 0);
        let mut pairs = versions.windows(2);
        if !first_is_one || !pairs.all(|pair| pair[0].version < pair[1].version) {
            return Err(Rejection::InvalidRecord);
        }

        for version in versions {
            self.check_sealed(&version.sealed)?;
        }
        Ok(())
    }

    pub(crate) fn put<T: Record>(&mut self, name: &str, record: T) -> Result<(), Rejection> {
        if !T::KIND.is_name(name) {
            return Err(Rejection::InvalidName);
        }
        let map = T::map(self.state);
        if map.size() >= T::COUNT_MAX && !map.contains_key(name) {
            return Err(Rejection::TooMany);
        }

        let value = codec::encode(&record).map_err(|_| Rejection::TooLarge)?;
        if value.len() > RECORD_BYTES_MAX {
            return Err(Rejection::TooLarge);
        }

        let id = RecordId::new(T::KIND, name);
        self.changes.insert(id, Some(value));
        T::index(self.state, name, Some(&record));
        T::map(self.state).insert_mut(name.to_owned(), record);
        Ok(())
    }

    pub(crate) fn remove<T: Record>(&mut self, name: &str) -> Result<(), Rejection> {
        T::index(self.state, name, None);
        if !T::map(self.state).remove_mut(name) {
            return Err(Rejection::NotFound);
        }

        self.changes.insert(RecordId::new(T::KIND, name), None);
        Ok(())
    }

    pub(crate) fn clear<T: Record>(&mut self) {
        for name in T::map(self.state).clone().keys() {
            T::index(self.state, name, None);
            self.changes.insert(RecordId::new(T::KIND, name), None);
        }
        *T::map(self.state) = Map::default();
    }

    pub(crate) fn count_deletion(&mut self) {
        let mut header = Header::clone(&self.state.header);
        header.delete_epoch = header.delete_epoch.saturating_add(1);
        self.set_header(header);
    }

    pub(crate) fn set_header(&mut self, header: Header) {
        let id = RecordId::new(RecordKind::Header, "");
        self.changes
            .insert(id, Some(state::expect_encoded(header.encode())));
        self.state.header = Arc::new(header);
    }
}

/// Checks that the root keys have consecutive epochs, and that there aren't too many of them.
fn check_roots(roots: &[RootKeyInfo]) -> Result<(), Rejection> {
    if roots.len() > CLUSTER_ROOTS_MAX {
        return Err(Rejection::TooMany);
    }

    let first_is_valid = roots.first().is_some_and(|root| root.epoch >= FIRST_EPOCH);
    let mut pairs = roots.windows(2);
    if first_is_valid && pairs.all(|pair| pair[0].epoch.checked_add(1) == Some(pair[1].epoch)) {
        Ok(())
    } else {
        Err(Rejection::WrongEpoch)
    }
}

#[cfg(test)]
mod tests;
