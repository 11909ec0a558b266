//! Properties that every operation must define: its effect on keys, its feature level, its
//! ciphertexts and its size.
//!
//! The matches have no wildcards, so a new operation doesn't compile until it is listed here.
//!
//! The `Load…` operations restore a snapshot file into an empty cluster, and the `Merge…`
//! operations add keys to a running cluster.

use crate::PendingKeyChange;
use crate::command::{Op, RequestId};
use crate::keys::merge::MergedKey;
use crate::keys::settings::SettingChange;
use crate::keys::versions::VersionChange;
#[cfg(debug_assertions)]
use crate::level::TEST_ONLY_LEVEL;
use crate::level::{
    ERASURE_LEVEL, ESSENTIAL_KEYS_LEVEL, KEPT_AFTER_MIGRATION_LEVEL, KEY_ATTRIBUTES_LEVEL,
    KEY_MERGES_LEVEL, KEY_VERSIONS_LEVEL, Level, MEMBER_RECORDS_LEVEL, NAMED_ADMINS_LEVEL,
    REMOVED_KEY_RULES_LEVEL, level_of_name,
};
use crate::record::{Sealed, SealedVersion};

/// What an operation does to keys. This determines where the keys must be stored when it is
/// applied.
pub(crate) enum KeyEffect<'a> {
    /// Adds a key or a version to the cluster.
    Create,
    /// Changes a key that the cluster stores.
    Change,
    /// Locks a name in an external keystore. `creates` is set if a key is about to be created
    /// there.
    Claim { name: &'a str, creates: bool },
    /// Changes the cluster's copy of a key during a migration, under the lock of `holder`.
    Copy { holder: RequestId, name: &'a str },
    /// Applies wherever the keys are stored.
    Independent,
}

impl Op {
    /// Returns whether this operation creates a key or a version, in the cluster or in an external
    /// keystore.
    pub fn creates_key_or_version(&self) -> bool {
        matches!(
            self.key_effect(),
            KeyEffect::Create | KeyEffect::Claim { creates: true, .. }
        )
    }

    /// Returns whether this operation only takes access away, and is small. It may use the space
    /// that a nearly full disk denies to other changes.
    pub fn is_revocation(&self) -> bool {
        matches!(
            self,
            Self::DeletePolicy { .. }
                | Self::DeleteIdentity { .. }
                | Self::RemoveAdmin { .. }
                | Self::ChangeSetting {
                    change: SettingChange::Disable,
                    ..
                }
                | Self::ChangeVersion {
                    change: VersionChange::Disable,
                    ..
                }
        )
    }

    /// Returns the name of the key that this operation creates for the client's request `id`, or
    /// `None` if it creates none.
    pub fn key_created_by(&self, id: RequestId) -> Option<&str> {
        // `MergeKeys` has two uses, and only the second is a creation:
        //
        // - It adds existing keys from a snapshot file. They keep their original request IDs.
        // - It creates a key that is imported from Vault, or that only the cluster can store, such
        //   as a signing key. That key has the ID of this request.
        let is_created_by_request = |key: &MergedKey| {
            let key = key.key();
            (key.is_imported() || key.needs_cluster()) && key.request_id == id
        };

        match self {
            Self::CreateKey { name, .. } => Some(name),
            Self::MergeKeys { name, keys } if keys.iter().any(is_created_by_request) => Some(name),
            Self::Bootstrap { .. }
            | Self::DeleteKey { .. }
            | Self::PutPolicy { .. }
            | Self::DeletePolicy { .. }
            | Self::AssignIdentity { .. }
            | Self::DeleteIdentity { .. }
            | Self::BeginRootRotation { .. }
            | Self::Reseal { .. }
            | Self::EndRootRotation { .. }
            | Self::AcquireClaim { .. }
            | Self::ReleaseClaim { .. }
            | Self::BeginRestore { .. }
            | Self::LoadKey { .. }
            | Self::LoadPolicy { .. }
            | Self::LoadIdentity { .. }
            | Self::EndRestore { .. }
            | Self::TakeOverClaim { .. }
            | Self::ResealClaim { .. }
            | Self::BeginMigration { .. }
            | Self::CompleteMigration { .. }
            | Self::EndMigration { .. }
            | Self::CreateCopy { .. }
            | Self::DeleteCopy { .. }
            | Self::RaiseLevel { .. }
            | Self::Exclude { .. }
            | Self::AddVersion { .. }
            | Self::UseVersion { .. }
            | Self::LoadVersion { .. }
            | Self::LoadSettings { .. }
            | Self::LoadRemovedKey { .. }
            | Self::LoadRemovedVersion { .. }
            | Self::LoadHours { .. }
            | Self::RemoveKey { .. }
            | Self::RestoreKey { .. }
            | Self::RestoreKeyAs { .. }
            | Self::AddRemovedKey { .. }
            | Self::PurgeKey { .. }
            | Self::ResealRemoved { .. }
            | Self::ChangeSetting { .. }
            | Self::ChangeVersion { .. }
            | Self::PurgeVersion { .. }
            | Self::NoteUses { .. }
            | Self::PassHour { .. }
            | Self::MergeKeys { .. }
            | Self::MergeVersion { .. }
            | Self::RemoveKeyRestorably { .. }
            | Self::RestoreKeyGroupAs { .. }
            | Self::RestoreAddedVersion { .. }
            | Self::PurgeAddedVersion { .. }
            | Self::CutOver { .. }
            | Self::RemoveCopy { .. }
            | Self::EditKey { .. }
            | Self::ChangeAlias { .. }
            | Self::LoadAttributes { .. }
            | Self::MergeAttributes { .. }
            | Self::RestoreKeyDisabled { .. }
            | Self::PutMember { .. }
            | Self::ConfirmMemberStopped { .. }
            | Self::CompleteDeletion { .. }
            | Self::ExpireMember { .. }
            | Self::ChangeEssentialKey { .. }
            | Self::ChangeSites { .. }
            | Self::AddAdmin { .. }
            | Self::RemoveAdmin { .. }
            | Self::EraseDeletedKeys => None,
            #[cfg(debug_assertions)]
            Self::Note { .. } => None,
        }
    }

    /// Returns whether this operation may change policies, their assignments or admins.
    pub(crate) fn changes_policies(&self) -> bool {
        match self {
            Self::PutPolicy { .. }
            | Self::DeletePolicy { .. }
            | Self::AssignIdentity { .. }
            | Self::DeleteIdentity { .. }
            | Self::AddAdmin { .. }
            | Self::RemoveAdmin { .. }
            | Self::BeginRestore { .. }
            | Self::LoadPolicy { .. }
            | Self::LoadIdentity { .. } => true,
            Self::Bootstrap { .. }
            | Self::CreateKey { .. }
            | Self::DeleteKey { .. }
            | Self::BeginRootRotation { .. }
            | Self::Reseal { .. }
            | Self::EndRootRotation { .. }
            | Self::AcquireClaim { .. }
            | Self::ReleaseClaim { .. }
            | Self::LoadKey { .. }
            | Self::EndRestore { .. }
            | Self::TakeOverClaim { .. }
            | Self::ResealClaim { .. }
            | Self::BeginMigration { .. }
            | Self::CompleteMigration { .. }
            | Self::EndMigration { .. }
            | Self::CreateCopy { .. }
            | Self::DeleteCopy { .. }
            | Self::RaiseLevel { .. }
            | Self::Exclude { .. }
            | Self::AddVersion { .. }
            | Self::UseVersion { .. }
            | Self::LoadVersion { .. }
            | Self::LoadSettings { .. }
            | Self::LoadRemovedKey { .. }
            | Self::LoadRemovedVersion { .. }
            | Self::LoadHours { .. }
            | Self::RemoveKey { .. }
            | Self::RestoreKey { .. }
            | Self::RestoreKeyAs { .. }
            | Self::AddRemovedKey { .. }
            | Self::PurgeKey { .. }
            | Self::ResealRemoved { .. }
            | Self::ChangeSetting { .. }
            | Self::ChangeVersion { .. }
            | Self::PurgeVersion { .. }
            | Self::NoteUses { .. }
            | Self::PassHour { .. }
            | Self::MergeKeys { .. }
            | Self::MergeVersion { .. }
            | Self::RemoveKeyRestorably { .. }
            | Self::RestoreKeyGroupAs { .. }
            | Self::RestoreAddedVersion { .. }
            | Self::PurgeAddedVersion { .. }
            | Self::CutOver { .. }
            | Self::RemoveCopy { .. }
            | Self::EditKey { .. }
            | Self::ChangeAlias { .. }
            | Self::LoadAttributes { .. }
            | Self::MergeAttributes { .. }
            | Self::RestoreKeyDisabled { .. }
            | Self::PutMember { .. }
            | Self::ConfirmMemberStopped { .. }
            | Self::CompleteDeletion { .. }
            | Self::ExpireMember { .. }
            | Self::ChangeEssentialKey { .. }
            | Self::ChangeSites { .. }
            | Self::EraseDeletedKeys => false,
            #[cfg(debug_assertions)]
            Self::Note { .. } => false,
        }
    }

    /// Returns what this operation does to keys. Purging or re-encrypting a removed (deleted, but
    /// restorable) key is `Independent`, because removed keys stay in the cluster when the other
    /// keys migrate to an external keystore.
    pub(crate) fn key_effect(&self) -> KeyEffect<'_> {
        match self {
            Self::CreateKey { .. }
            | Self::AddVersion { .. }
            | Self::MergeKeys { .. }
            | Self::MergeVersion { .. } => KeyEffect::Create,
            Self::DeleteKey { .. }
            | Self::UseVersion { .. }
            | Self::RemoveKey { .. }
            | Self::RestoreKey { .. }
            | Self::RestoreKeyAs { .. }
            | Self::AddRemovedKey { .. }
            | Self::ChangeSetting { .. }
            | Self::ChangeVersion { .. }
            | Self::PurgeVersion { .. }
            | Self::RemoveKeyRestorably { .. }
            | Self::RestoreKeyGroupAs { .. }
            | Self::RestoreAddedVersion { .. }
            | Self::PurgeAddedVersion { .. }
            | Self::MergeAttributes { .. }
            | Self::RestoreKeyDisabled { .. }
            | Self::EditKey { .. }
            | Self::ChangeEssentialKey { .. }
            | Self::ChangeAlias { .. } => KeyEffect::Change,
            Self::AcquireClaim { name, claim_record } => KeyEffect::Claim {
                name,
                creates: matches!(claim_record.change, PendingKeyChange::Create(_)),
            },
            Self::CreateCopy { holder, name, .. }
            | Self::DeleteCopy { holder, name }
            | Self::RemoveCopy { holder, name, .. } => KeyEffect::Copy {
                holder: *holder,
                name,
            },
            Self::Bootstrap { .. }
            | Self::PutPolicy { .. }
            | Self::DeletePolicy { .. }
            | Self::AssignIdentity { .. }
            | Self::DeleteIdentity { .. }
            | Self::BeginRootRotation { .. }
            | Self::Reseal { .. }
            | Self::EndRootRotation { .. }
            | Self::ReleaseClaim { .. }
            | Self::BeginRestore { .. }
            | Self::LoadKey { .. }
            | Self::LoadPolicy { .. }
            | Self::LoadIdentity { .. }
            | Self::EndRestore { .. }
            | Self::TakeOverClaim { .. }
            | Self::ResealClaim { .. }
            | Self::BeginMigration { .. }
            | Self::CompleteMigration { .. }
            | Self::EndMigration { .. }
            | Self::CutOver { .. }
            | Self::RaiseLevel { .. }
            | Self::Exclude { .. }
            | Self::LoadVersion { .. }
            | Self::LoadSettings { .. }
            | Self::LoadRemovedKey { .. }
            | Self::LoadRemovedVersion { .. }
            | Self::LoadHours { .. }
            | Self::LoadAttributes { .. }
            | Self::PurgeKey { .. }
            | Self::ResealRemoved { .. }
            | Self::NoteUses { .. }
            | Self::PutMember { .. }
            | Self::ConfirmMemberStopped { .. }
            | Self::CompleteDeletion { .. }
            | Self::ExpireMember { .. }
            | Self::ChangeSites { .. }
            | Self::AddAdmin { .. }
            | Self::RemoveAdmin { .. }
            | Self::EraseDeletedKeys
            | Self::PassHour { .. } => KeyEffect::Independent,
            #[cfg(debug_assertions)]
            Self::Note { .. } => KeyEffect::Independent,
        }
    }

    /// Returns the feature level that a node must support to apply this operation.
    pub fn level(&self) -> Level {
        match self {
            Self::RaiseLevel { level } => *level,
            // Level 1, which introduced the levels themselves, has no named constant.
            Self::Exclude { .. } => 1,
            Self::ExpireMember { .. } | Self::ChangeEssentialKey { .. } => ESSENTIAL_KEYS_LEVEL,
            Self::ChangeSites { change } => change.level(),
            Self::AddAdmin { .. } | Self::RemoveAdmin { .. } => NAMED_ADMINS_LEVEL,
            Self::EraseDeletedKeys => ERASURE_LEVEL,
            Self::PutMember { .. }
            | Self::ConfirmMemberStopped { .. }
            | Self::CompleteDeletion { .. } => MEMBER_RECORDS_LEVEL,
            Self::CreateKey { name, record }
            | Self::CreateCopy { name, record, .. }
            | Self::LoadKey { name, record, .. } => level_of_name(name).max(record.level()),
            Self::AcquireClaim { name, .. } => level_of_name(name),
            Self::LoadRemovedKey { name, deleted, .. } => deleted
                .stage
                .level()
                .max(level_of_name(name))
                .max(deleted.key.level()),
            Self::RestoreKeyAs { to, .. } => KEY_VERSIONS_LEVEL.max(level_of_name(to)),
            Self::AddVersion { .. }
            | Self::UseVersion { .. }
            | Self::LoadVersion { .. }
            | Self::LoadSettings { .. }
            | Self::LoadRemovedVersion { .. }
            | Self::LoadHours { .. }
            | Self::RemoveKey { .. }
            | Self::RestoreKey { .. }
            | Self::AddRemovedKey { .. }
            | Self::PurgeKey { .. }
            | Self::ResealRemoved { .. }
            | Self::ChangeSetting { .. }
            | Self::ChangeVersion { .. }
            | Self::PurgeVersion { .. }
            | Self::NoteUses { .. }
            | Self::PassHour { .. } => KEY_VERSIONS_LEVEL,
            Self::MergeKeys { keys, .. } => keys
                .iter()
                .map(|key| key.key().level())
                .fold(KEY_MERGES_LEVEL, Level::max),
            Self::MergeVersion { .. } => KEY_MERGES_LEVEL,
            Self::RemoveKeyRestorably { .. }
            | Self::RestoreKeyGroupAs { .. }
            | Self::RestoreAddedVersion { .. }
            | Self::RestoreKeyDisabled { .. }
            | Self::PurgeAddedVersion { .. } => REMOVED_KEY_RULES_LEVEL,
            Self::EditKey { .. }
            | Self::ChangeAlias { .. }
            | Self::LoadAttributes { .. }
            | Self::MergeAttributes { .. } => KEY_ATTRIBUTES_LEVEL,
            Self::CutOver { .. } | Self::RemoveCopy { .. } => KEPT_AFTER_MIGRATION_LEVEL,
            #[cfg(debug_assertions)]
            Self::Note { .. } => TEST_ONLY_LEVEL,
            Self::PutPolicy { policy, .. } | Self::LoadPolicy { policy, .. } => policy.level(),
            Self::Bootstrap { .. }
            | Self::DeleteKey { .. }
            | Self::DeletePolicy { .. }
            | Self::AssignIdentity { .. }
            | Self::DeleteIdentity { .. }
            | Self::BeginRootRotation { .. }
            | Self::Reseal { .. }
            | Self::EndRootRotation { .. }
            | Self::ReleaseClaim { .. }
            | Self::BeginRestore { .. }
            | Self::LoadIdentity { .. }
            | Self::EndRestore { .. }
            | Self::TakeOverClaim { .. }
            | Self::ResealClaim { .. }
            | Self::BeginMigration { .. }
            | Self::CompleteMigration { .. }
            | Self::EndMigration { .. }
            | Self::DeleteCopy { .. } => 0,
        }
    }

    /// Returns all ciphertexts in this operation that are encrypted with a root key.
    pub(crate) fn sealed(&self) -> impl Iterator<Item = &Sealed> {
        // Operations hold their ciphertexts in four shapes. Each operation sets at most one of
        // these variables, and the others stay empty.
        let mut single: Option<&Sealed> = None;
        let mut versions: &[SealedVersion] = &[];
        let mut versions_by_key: &[(RequestId, Vec<SealedVersion>)] = &[];
        let mut merged: &[MergedKey] = &[];

        match self {
            Self::Reseal { sealed, .. }
            | Self::ResealClaim { sealed, .. }
            | Self::ResealRemoved { sealed, .. } => single = Some(sealed),
            Self::PurgeVersion { first, .. } | Self::PurgeAddedVersion { first, .. } => {
                single = first.as_ref();
            }
            Self::AcquireClaim { claim_record, .. } => single = claim_record.sealed(),
            Self::AddVersion { record, .. }
            | Self::MergeVersion { record, .. }
            | Self::LoadVersion { record, .. }
            | Self::LoadRemovedVersion { record, .. } => single = Some(&record.sealed),
            Self::CreateKey { record, .. }
            | Self::CreateCopy { record, .. }
            | Self::LoadKey { record, .. } => versions = &record.versions,
            Self::RestoreKeyAs { sealed, .. } => versions = sealed,
            Self::LoadRemovedKey { deleted, .. } => versions = &deleted.key.versions,
            Self::RestoreKeyGroupAs { sealed, .. } => versions_by_key = sealed,
            Self::MergeKeys { keys, .. } => merged = keys,
            Self::Bootstrap { .. }
            | Self::DeleteKey { .. }
            | Self::PutPolicy { .. }
            | Self::DeletePolicy { .. }
            | Self::AssignIdentity { .. }
            | Self::DeleteIdentity { .. }
            | Self::BeginRootRotation { .. }
            | Self::EndRootRotation { .. }
            | Self::ReleaseClaim { .. }
            | Self::BeginRestore { .. }
            | Self::LoadPolicy { .. }
            | Self::LoadIdentity { .. }
            | Self::EndRestore { .. }
            | Self::TakeOverClaim { .. }
            | Self::BeginMigration { .. }
            | Self::CompleteMigration { .. }
            | Self::EndMigration { .. }
            | Self::DeleteCopy { .. }
            | Self::RaiseLevel { .. }
            | Self::Exclude { .. }
            | Self::UseVersion { .. }
            | Self::LoadSettings { .. }
            | Self::LoadHours { .. }
            | Self::RemoveKey { .. }
            | Self::RestoreKey { .. }
            | Self::AddRemovedKey { .. }
            | Self::PurgeKey { .. }
            | Self::ChangeSetting { .. }
            | Self::ChangeVersion { .. }
            | Self::NoteUses { .. }
            | Self::RemoveKeyRestorably { .. }
            | Self::RestoreAddedVersion { .. }
            | Self::CutOver { .. }
            | Self::RemoveCopy { .. }
            | Self::RestoreKeyDisabled { .. }
            | Self::EditKey { .. }
            | Self::ChangeAlias { .. }
            | Self::LoadAttributes { .. }
            | Self::MergeAttributes { .. }
            | Self::PutMember { .. }
            | Self::ConfirmMemberStopped { .. }
            | Self::CompleteDeletion { .. }
            | Self::ExpireMember { .. }
            | Self::ChangeEssentialKey { .. }
            | Self::ChangeSites { .. }
            | Self::AddAdmin { .. }
            | Self::RemoveAdmin { .. }
            | Self::EraseDeletedKeys
            | Self::PassHour { .. } => {}
            #[cfg(debug_assertions)]
            Self::Note { .. } => {}
        }

        versions
            .iter()
            .chain(versions_by_key.iter().flat_map(|(_, versions)| versions))
            .map(|version| &version.sealed)
            .chain(single)
            .chain(merged.iter().flat_map(MergedKey::sealed))
            // Skip erased versions, whose ciphertext is empty.
            .filter(|sealed| !sealed.is_empty())
    }

    /// Estimates the encoded size in bytes of a proposal with this operation.
    pub fn size_hint(&self) -> usize {
        // Allowance for names, IDs and other small fields that are not measured. Every proposal
        // gets it once, and the arms below add it again for parts that they leave out.
        const FIXED: usize = 128;
        // Allowance for the encoding of one root key.
        const ROOT_KEY_BYTES: usize = 48;

        // The numbers 4 and 8 allow for the length prefix and the integers of one list item.
        let content_bytes: usize = match self {
            Self::CreateKey { name, record }
            | Self::CreateCopy { name, record, .. }
            | Self::LoadKey { name, record, .. } => {
                name.len() + record.kind.to_string().len() + record.sealed_bytes()
            }
            Self::PutPolicy { name, policy } | Self::LoadPolicy { name, policy, .. } => {
                let patterns = policy.allow.iter().chain(&policy.deny);
                name.len() + patterns.map(|pattern| pattern.len() + 4).sum::<usize>()
            }
            Self::Reseal { name, sealed, .. }
            | Self::ResealClaim { name, sealed, .. }
            | Self::ResealRemoved { name, sealed, .. } => name.len() + sealed.len(),
            Self::LoadRemovedKey { deleted, .. } => FIXED + deleted.key.sealed_bytes(),
            Self::RestoreKeyAs { sealed, .. } => {
                let sealed = sealed.iter().map(|version| version.sealed.len() + 4);
                FIXED + sealed.sum::<usize>()
            }
            Self::PurgeVersion { first, .. } | Self::PurgeAddedVersion { first, .. } => {
                FIXED + first.as_ref().map_or(0, |sealed| sealed.len())
            }
            Self::NoteUses { uses } => uses.iter().map(|key_use| key_use.name.len() + 8).sum(),
            Self::AcquireClaim { name, claim_record } => {
                name.len() + claim_record.sealed().map_or(0, |sealed| sealed.len())
            }
            Self::AddVersion { name, record, .. }
            | Self::MergeVersion { name, record, .. }
            | Self::LoadVersion { name, record, .. }
            | Self::LoadRemovedVersion { name, record, .. } => name.len() + record.sealed.len(),
            Self::MergeKeys { keys, .. } => {
                // Don't use `self.sealed()`: it skips erased versions, whose other fields still
                // take space.
                keys.iter()
                    .flat_map(MergedKey::sealed)
                    .map(|sealed| FIXED + sealed.len())
                    .sum()
            }
            Self::RestoreKeyGroupAs { .. } => {
                self.sealed().map(|sealed| FIXED + sealed.len()).sum()
            }
            Self::BeginRestore { roots, .. } => roots.len() * ROOT_KEY_BYTES,
            Self::Bootstrap { .. }
            | Self::DeleteKey { .. }
            | Self::DeletePolicy { .. }
            | Self::AssignIdentity { .. }
            | Self::LoadIdentity { .. }
            | Self::DeleteIdentity { .. }
            | Self::BeginRootRotation { .. }
            | Self::EndRootRotation { .. }
            | Self::ReleaseClaim { .. }
            | Self::TakeOverClaim { .. }
            | Self::BeginMigration { .. }
            | Self::CompleteMigration { .. }
            | Self::EndMigration { .. }
            | Self::DeleteCopy { .. }
            | Self::RaiseLevel { .. }
            | Self::Exclude { .. }
            | Self::UseVersion { .. }
            | Self::LoadSettings { .. }
            | Self::LoadHours { .. }
            | Self::RemoveKey { .. }
            | Self::RestoreKey { .. }
            | Self::AddRemovedKey { .. }
            | Self::PurgeKey { .. }
            | Self::ChangeSetting { .. }
            | Self::ChangeVersion { .. }
            | Self::PassHour { .. }
            | Self::RemoveKeyRestorably { .. }
            | Self::RestoreAddedVersion { .. }
            | Self::CutOver { .. }
            | Self::RemoveCopy { .. }
            | Self::RestoreKeyDisabled { .. }
            | Self::ConfirmMemberStopped { .. }
            | Self::CompleteDeletion { .. }
            | Self::ExpireMember { .. }
            | Self::ChangeEssentialKey { .. }
            | Self::ChangeSites { .. }
            | Self::AddAdmin { .. }
            | Self::RemoveAdmin { .. }
            | Self::EraseDeletedKeys
            | Self::EndRestore { .. } => FIXED,
            Self::PutMember { record } => record.name.len() + record.address.len(),
            Self::EditKey { edit, .. } => FIXED + edit.bytes(),
            Self::ChangeAlias { alias, .. } => FIXED + alias.len(),
            Self::LoadAttributes { attributes, .. } | Self::MergeAttributes { attributes, .. } => {
                FIXED + attributes.bytes()
            }
            #[cfg(debug_assertions)]
            Self::Note { text } => FIXED + text.len(),
        };
        FIXED + content_bytes
    }
}
