//! The rules for KV secrets. A secret has the records of a key, under a name that no key can have
//! ([`StoredName`]). Secrets require feature level 6.
//!
//! Each value that is written to a secret becomes a version. Like a key, a secret is either current
//! or removed.

use keswick_base::limits::{CLUSTER_SECRET_BYTES_MAX, MANY_SECRET_VERSIONS};
use keswick_base::stored_name::StoredName;
use rpds::RedBlackTreeSetSync;

use crate::apply::Batch;
use crate::command::{Op, RequestId};
use crate::keys::id_stem::{is_id_of_secret, secret_path_of_id};
use crate::keys::merge::MergedRecord;
use crate::keys::removed_keys::removed_version_id;
use crate::keys::versions::{VersionChange, parse_version_id};
use crate::outcome::Rejection;
use crate::record::{KeyKind, KeyRecord, RecordKind, VersionStage};
use crate::state::{Record, State};

/// How much of their limits the secrets use. Derived from the records.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct SecretUsage {
    /// Number of current secrets.
    pub count: usize,
    /// Encrypted size of all versions of the current and the removed secrets.
    pub bytes: usize,
    /// Names of the current secrets that have at least [`MANY_SECRET_VERSIONS`] versions, and so
    /// are close to their limit.
    pub with_many_versions: RedBlackTreeSetSync<String>,
}

impl State {
    /// Returns how much of their limits the secrets use.
    pub fn secret_usage(&self) -> &SecretUsage {
        &self.secret_usage
    }

    /// Iterates over the records that count towards [`SecretUsage::bytes`], each as the
    /// `MOUNT/PATH` of its secret and its encrypted size. Reads the records of all keys.
    pub fn secret_sizes(&self) -> impl Iterator<Item = (&str, usize)> {
        let keys = self.keys.iter().map(|(id, key)| (id, key.sealed_bytes()));
        let versions = self
            .versions
            .iter()
            .map(|(id, version)| (id, version.sealed.len()));
        let removed_keys = self
            .deleted
            .iter()
            .map(|(id, removed)| (id, removed.key.sealed_bytes()));
        let removed_versions = self
            .removed_versions
            .iter()
            .map(|(id, version)| (id, version.0.sealed.len()));

        keys.chain(versions)
            .chain(removed_keys)
            .chain(removed_versions)
            .filter_map(|(id, bytes)| Some((secret_path_of_id(id)?, bytes)))
    }

    /// Returns whether the request `id` has added the version `number` to a secret that is removed
    /// now. `key` is the ID of the request that created the secret.
    pub(crate) fn has_removed_secret_version(
        &self,
        id: RequestId,
        name: &str,
        key: RequestId,
        number: u32,
    ) -> bool {
        let version = self
            .removed_versions
            .get(&removed_version_id(name, key, number));
        StoredName::decode(name).is_secret()
            && version.is_some_and(|version| version.0.request_id == id)
    }
}

/// Updates the [`SecretUsage`] before the record `id` is set to `new`, or removed if that is
/// `None`. `size` returns the encrypted size of a record.
pub(crate) fn update_usage<T: Record>(
    state: &mut State,
    id: &str,
    new: Option<&T>,
    size: fn(&T) -> usize,
) {
    if !is_id_of_secret(id) {
        return;
    }

    let old_bytes = T::map(state).get(id).map(size);
    let usage = &mut state.secret_usage;
    usage.bytes = usage.bytes - old_bytes.unwrap_or(0) + new.map_or(0, size);

    if T::KIND == RecordKind::Key {
        usage.count = usage.count - usize::from(old_bytes.is_some()) + usize::from(new.is_some());
    }

    // Instead of counting a secret's versions, watch the one version whose number is
    // `MANY_SECRET_VERSIONS`. The secret has many versions while that record exists.
    if T::KIND == RecordKind::Version
        && let Some((name, number)) = parse_version_id(id)
        && number == MANY_SECRET_VERSIONS
    {
        usage.with_many_versions = match new {
            Some(_) => usage.with_many_versions.insert(name.to_owned()),
            None => usage.with_many_versions.remove(name),
        };
    }
}

/// Checks that `op` neither turns a key into a secret or the reverse, nor gives a secret what only
/// keys have.
pub(crate) fn check_separation(op: &Op) -> Result<(), Rejection> {
    let matches_name = |name, key: &KeyRecord| match StoredName::decode(name) {
        StoredName::Key(_) => key.kind != KeyKind::Secret,
        StoredName::Secret(_) => key.kind == KeyKind::Secret,
    };
    let is_key = |name| StoredName::decode(name).is_key();

    let is_valid = match op {
        Op::CreateKey { name, record } | Op::LoadKey { name, record, .. } => {
            matches_name(name, record)
        }
        Op::LoadRemovedKey { name, deleted, .. } => matches_name(name, &deleted.key),
        Op::MergeKeys { name, keys } => keys.iter().all(|key| {
            let is_added_key = matches!(
                &key.record,
                MergedRecord::Removed(removed) if removed.stage.added_to().is_some()
            );
            // Only a key can become part of another key.
            let is_added_secret = is_added_key && !is_key(name);
            matches_name(name, key.key()) && !is_added_secret
        }),
        Op::RestoreKeyAs { name, to, .. } | Op::RestoreKeyGroupAs { name, to, .. } => {
            is_key(name) && is_key(to)
        }
        // These operations exist only for keys.
        Op::AddRemovedKey { name, .. }
        | Op::RestoreKeyDisabled { name, .. }
        | Op::EditKey { name, .. }
        | Op::LoadAttributes { name, .. }
        | Op::MergeAttributes { name, .. }
        | Op::ChangeAlias {
            to: Some((name, _)),
            ..
        } => is_key(name),
        Op::Bootstrap { .. }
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
        | Op::Exclude { .. }
        | Op::AddVersion { .. }
        | Op::UseVersion { .. }
        | Op::LoadVersion { .. }
        | Op::LoadSettings { .. }
        | Op::LoadRemovedVersion { .. }
        | Op::LoadHours { .. }
        | Op::RemoveKey { .. }
        | Op::RestoreKey { .. }
        | Op::PurgeKey { .. }
        | Op::ResealRemoved { .. }
        | Op::ChangeSetting { .. }
        | Op::ChangeVersion { .. }
        | Op::PurgeVersion { .. }
        | Op::NoteUses { .. }
        | Op::PassHour { .. }
        | Op::MergeVersion { .. }
        | Op::RemoveKeyRestorably { .. }
        | Op::RestoreAddedVersion { .. }
        | Op::PurgeAddedVersion { .. }
        | Op::CutOver { .. }
        | Op::RemoveCopy { .. }
        | Op::ChangeAlias { to: None, .. }
        | Op::PutMember { .. }
        | Op::ConfirmMemberStopped { .. }
        | Op::CompleteDeletion { .. }
        | Op::ExpireMember { .. }
        | Op::ChangeEssentialKey { .. }
        | Op::ChangeSites { .. }
        | Op::AddAdmin { .. }
        | Op::RemoveAdmin { .. }
        | Op::EraseDeletedKeys => true,
        #[cfg(debug_assertions)]
        Op::Note { .. } => true,
    };
    if is_valid {
        Ok(())
    } else {
        Err(Rejection::InvalidName)
    }
}

impl VersionChange {
    /// Returns the stage of a secret's version after this change, or `None` if it keeps its
    /// `stage`. Unlike with keys, the highest version can be disabled, and a version can be removed
    /// without being disabled first.
    pub fn stage_of_secret(self, state: &State, stage: VersionStage) -> Option<VersionStage> {
        use VersionStage::{Added, Disabled, Removed, Used};

        match (self, stage) {
            (Self::Disable, Added | Used) | (Self::Restore, Removed { .. }) => Some(Disabled),
            (Self::Enable, Disabled) => Some(Used),
            (Self::Remove(hours), Added | Used | Disabled) => Some(Removed {
                until: state.hour_after(hours),
            }),
            _ => None,
        }
    }
}

impl Batch<'_> {
    /// Checks that the secrets can grow by `bytes`, if `name` belongs to a secret.
    pub(crate) fn check_secret_capacity(&self, name: &str, bytes: usize) -> Result<(), Rejection> {
        let total = self.state.secret_usage.bytes + bytes;
        if StoredName::decode(name).is_secret() && total > CLUSTER_SECRET_BYTES_MAX {
            Err(Rejection::TooMany)
        } else {
            Ok(())
        }
    }
}
