//! Applies commands to the state machine. Never fails or panics: an invalid operation is rejected
//! and changes nothing, except that the rejection may be remembered.
//!
//! `Batch::perform` passes each operation to the file of its topic, such as `policies.rs`.
//!
//! The state consists of *state records*, such as keys and policies, and of one [`Header`] with the
//! cluster-wide values.

mod remembered;

use std::collections::BTreeMap;
use std::sync::Arc;

use keswick_base::clock::Timestamp;
use keswick_crypto::at_rest::{ClusterId, FIRST_EPOCH};

use crate::codec;
use crate::command::{Command, Op, Proposal, RequestId};
use crate::keys::secrets::check_separation;
use crate::keys::settings::SettingChange;
use crate::level::{ERASURE_LEVEL, Level};
use crate::limits::RECORD_BYTES_MAX;
use crate::outcome::{Outcome, Rejection};
use crate::record::{Header, KeyLocation, RecordId, RecordKind, RootKeyInfo, StoredRequestOutcome};
use crate::record_map::Map;
use crate::state::{self, Change, Record, State};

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

    /// Checks that the cluster's condition allows `op` of the request `id`, without applying it.
    ///
    /// # Errors
    ///
    /// The [`Rejection`] that `op` would get because of the [feature level](crate::Level), a
    /// restore, the location of the keys, or a takeover.
    pub fn check_preconditions(&self, id: RequestId, op: &Op) -> Result<(), Rejection> {
        let batch = Batch {
            state: &mut self.clone(),
            changes: BTreeMap::new(),
        };
        batch.check_preconditions(id, op)
    }
}

/// Holds the state machine and collects its changes while a command is applied.
pub(crate) struct Batch<'a> {
    pub(crate) state: &'a mut State,
    /// The new encoded value of each changed record, or `None` if the record was removed.
    changes: BTreeMap<RecordId, Option<Vec<u8>>>,
}

impl Batch<'_> {
    /// Applies one proposal. If its request ID has a remembered outcome, the proposal is a
    /// repetition, and gets that outcome without being applied again.
    fn apply(&mut self, proposal: &Proposal) -> Result<Outcome, Rejection> {
        let id = proposal.request_id;
        if let Some(remembered) = self.state.answers.get(&StoredRequestOutcome::name(id)) {
            return Ok(remembered.outcome.clone());
        }

        self.check_preconditions(id, &proposal.op)?;
        // KV secrets are stored like keys. Reject an operation that treats one as the other.
        check_separation(&proposal.op)?;
        // `with_erasure` schedules an erasure if the operation deletes a key.
        let result = self.with_erasure(|batch| batch.perform(id, &proposal.op));
        self.remember_if_needed(proposal, &result);
        result
    }

    /// Carries out `op` for the request `id`. The preconditions have been checked.
    fn perform(&mut self, id: RequestId, op: &Op) -> Result<Outcome, Rejection> {
        let outcome = match op {
            Op::Bootstrap {
                cluster_id,
                root,
                keys_elsewhere,
            } => self.bootstrap_cluster(*cluster_id, root, *keys_elsewhere),
            // A `Copy` operation is the variant for a migration between keystores. It only differs
            // in its preconditions.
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
                // Unlike `CutOver`, this operation carries no timestamp for the removal of the keys
                // that leave the cluster.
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

        // The cluster tracks for how long each key has been unused. Restart that time if `op` shows
        // that uses may have been missed, for example because it excludes a lost node.
        self.restart_use_recording(op);
        Ok(outcome)
    }

    /// Runs `change`, and discards all of its changes if it fails.
    pub(crate) fn atomically(
        &mut self,
        change: impl FnOnce(&mut Batch<'_>) -> Result<(), Rejection>,
    ) -> Result<(), Rejection> {
        // The clone is cheap, because it shares the records with the original.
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

    /// Checks the cluster-wide preconditions for `op`, in this order:
    ///
    /// 1. The cluster must be bootstrapped.
    /// 2. Its feature level must allow the operation.
    /// 3. A `Load…` operation needs its restore to be running. Other operations are refused during
    ///    a restore.
    /// 4. The operation must suit the location of the keys (cluster or external keystore).
    /// 5. After a [takeover](crate::Sites), the cluster may lack the newest keys. The operation
    ///    must not conflict with those keys.
    ///
    /// An arm that returns `Ok` exempts its operations from all later checks.
    fn check_preconditions(&self, id: RequestId, op: &Op) -> Result<(), Rejection> {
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

        if let Some(existing_id) = header.cluster_id {
            let is_retry = existing_id == cluster_id
                && header.roots.first() == Some(root)
                && header.place == place;
            return if is_retry {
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

    fn raise_level(&mut self, level: Level) -> Outcome {
        let header = Header::clone(&self.state.header);
        let lacked_erasure = header.level < ERASURE_LEVEL;
        // Every deletion raises `delete_epoch`, as do restores and migration steps.
        let may_have_deleted = header.delete_epoch > 0;
        // A key version can only have expired if the cluster has counted at least one hour.
        let may_have_expired = header.hours > 0;

        if level > header.level {
            self.set_header(Header { level, ..header });
        }
        // Catch up on the erasure that the old level didn't schedule. This does nothing if the new
        // level is still too low.
        if lacked_erasure && (may_have_deleted || may_have_expired) {
            self.schedule_erasure();
        }
        Outcome::Done
    }

    /// Excludes `nodes` from the cluster for good, as a disaster recovery does with the lost
    /// members.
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

    /// Adds or replaces the record `name`. Fails if the name is invalid, or a limit is exceeded.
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
        // Update the data that the state derives from records of this type.
        T::index(self.state, name, Some(&record));
        T::map(self.state).insert_mut(name.to_owned(), record);
        Ok(())
    }

    /// Removes the record `name`. Fails with `NotFound` if it doesn't exist.
    pub(crate) fn remove<T: Record>(&mut self, name: &str) -> Result<(), Rejection> {
        T::index(self.state, name, None);
        if !T::map(self.state).remove_mut(name) {
            return Err(Rejection::NotFound);
        }

        self.changes.insert(RecordId::new(T::KIND, name), None);
        Ok(())
    }

    /// Removes all records of type `T`.
    pub(crate) fn clear<T: Record>(&mut self) {
        for name in T::map(self.state).clone().keys() {
            T::index(self.state, name, None);
            self.changes.insert(RecordId::new(T::KIND, name), None);
        }
        *T::map(self.state) = Map::default();
    }

    /// Increments the delete epoch, which makes the nodes reload their cached keys.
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

#[cfg(test)]
mod tests;
