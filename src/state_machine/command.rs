//! Replicated commands. Each command is one Raft log entry and carries a batch of proposals.
//!
//! Commands are persisted and sent with [`crate::codec`], so add new operations at the end of
//! [`Op`] and never remove one.
//!
//! The operations refer to [sealed data](crate::Sealed), [feature levels](crate::Level),
//! [key IDs](RequestId), [removed keys](crate::RemovedKeyRecord),
//! [added keys](crate::RemovedStage::Added), the [cluster clock](crate::State::hours),
//! [migrations](crate::Migration), [restores](RestoreId), [merges](crate::MergedKey) and
//! [essential keys](crate::EssentialMark). The *secrets of a key* are the key material of its
//! versions.

use keswick_base::clock::Timestamp;
use keswick_crypto::at_rest::{ClusterId, Epoch};
use serde::{Deserialize, Serialize};

use crate::admins::AdminRecord;
use crate::keys::attributes::{KeyAttributes, KeyEdit};
use crate::keys::essential::EssentialChange;
use crate::keys::merge::MergedKey;
use crate::keys::removed_keys::RemovedKeyRecord;
use crate::keys::settings::{KeySettings, SettingChange};
use crate::keys::uses::KeyUse;
use crate::keys::versions::VersionChange;
use crate::level::Level;
use crate::members::MemberRecord;
use crate::record::{
    AssignmentRecord, ClaimRecord, Digest32, KeyRecord, PolicyRecord, RootKeyInfo, Sealed,
    SealedVersion, StoredTimestamp, VersionRecord,
};
use crate::sites::SiteChange;

/// Random ID of a request. A retry reuses the ID.
///
/// A *key ID* is the ID of the request that created the key. It tells apart keys that have had the
/// same name.
pub type RequestId = u128;

/// Random ID of one *restore*, which loads a snapshot file into an empty cluster.
pub type RestoreId = u128;

/// A *command*: the batch of proposals in one Raft log entry. It is not a transaction: each
/// proposal has its own outcome.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Command {
    /// The proposals, in the order in which they are applied.
    pub proposals: Vec<Proposal>,
}

impl Command {
    /// Returns whether the command may change policies, their assignments or admins.
    pub fn changes_policies(&self) -> bool {
        self.proposals
            .iter()
            .any(|proposal| proposal.op.changes_policies())
    }
}

/// A *proposal*: a single requested change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Proposal {
    /// Identifies the request, to distinguish a retry from a new request with the same content.
    /// Retrying a request that has already changed the state returns the same outcome and has no
    /// further effect.
    pub request_id: RequestId,
    /// The operation to apply.
    pub op: Op,
}

impl Proposal {
    /// Estimates the encoded size in bytes, to decide when a batch is full.
    pub fn size_hint(&self) -> usize {
        self.op.size_hint()
    }
}

/// An operation on the replicated state.
///
/// Each variant lists its specific rejections. Any operation can also be rejected for an invalid or
/// oversized name or record, for exceeding a limit, with
/// [`RestoreInProgress`](crate::Rejection::RestoreInProgress) during a restore, or with
/// [`NotBootstrapped`](crate::Rejection::NotBootstrapped) before the cluster is bootstrapped.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Op {
    /// Bootstraps the cluster. A retry yields `Bootstrapped` again. A bootstrap with different
    /// parameters is rejected with `AlreadyBootstrapped`.
    Bootstrap {
        /// Random ID, chosen by the node that bootstraps the cluster.
        cluster_id: ClusterId,
        /// The first [root key](keswick_crypto::at_rest::RootKey).
        root: RootKeyInfo,
        /// Whether keys are stored in an external keystore instead of the cluster.
        keys_elsewhere: bool,
    },
    /// Creates a key.
    ///
    /// Rejections: `Exists` if another request created a key with this name, `WrongEpoch` if the
    /// key is encrypted with a root key that is not in use, `OtherPlace` if keys are in an external
    /// keystore or being migrated.
    CreateKey {
        /// Name of the key.
        name: String,
        /// The key to store.
        record: KeyRecord,
    },
    /// Permanently deletes a key.
    ///
    /// Rejections: `NotFound` if the key doesn't exist, `Protected` if its deletion is not allowed,
    /// `OtherPlace` if keys are in an external keystore or being migrated.
    DeleteKey {
        /// Name of the key.
        name: String,
    },
    /// Creates or replaces a policy.
    PutPolicy {
        /// Name of the policy.
        name: String,
        /// The policy to store.
        policy: PolicyRecord,
    },
    /// Deletes a policy and all its assignments. Rejected with `NotFound` if the policy doesn't
    /// exist.
    DeletePolicy {
        /// Name of the policy.
        name: String,
    },
    /// Assigns a policy to an identity, replacing any earlier assignment. Rejected with
    /// `PolicyNotFound` if the policy doesn't exist.
    AssignIdentity {
        /// The identity.
        identity: String,
        /// The assignment to store.
        assignment: AssignmentRecord,
    },
    /// Deletes the policy assignment of an identity. Rejected with `NotFound` if it has none.
    DeleteIdentity {
        /// The identity.
        identity: String,
    },
    /// Makes a new root key the current one. Its [epoch](keswick_crypto::at_rest::Epoch) must be
    /// the current epoch plus one, or the operation is rejected with `WrongEpoch`. A retry yields
    /// `Done`.
    BeginRootRotation {
        /// The new root key.
        root: RootKeyInfo,
    },
    /// Replaces the ciphertext of one key version during a root key rotation.
    ///
    /// Rejections: `NotFound` if the key or version doesn't exist, `Changed` if the stored
    /// ciphertext is neither the expected nor the new one, `WrongEpoch` if the new one is not
    /// encrypted with the current root key.
    Reseal {
        /// Name of the key.
        name: String,
        /// Version number.
        version: u32,
        /// SHA-256 of the ciphertext to replace.
        expected: Digest32,
        /// The new ciphertext.
        sealed: Sealed,
    },
    /// Retires all root keys except the current one.
    ///
    /// Rejections: `WrongEpoch` if `epoch` is not the current epoch, `RecordsOfOlderEpoch` if any
    /// record is still encrypted with an older root key.
    EndRootRotation {
        /// Epoch of the current root key.
        epoch: Epoch,
    },
    /// Acquires the [claim](crate::ClaimRecord) on a key name in the external keystore. The first
    /// proposal wins.
    ///
    /// Rejections: `WrongEpoch` if the value is encrypted with a root key that is not in use,
    /// `Changed` if this proposal's claim has already been released, `Paused` while a migration
    /// starts or ends.
    AcquireClaim {
        /// Name of the key.
        name: String,
        /// The change to make while the name is locked. Its `request_id` and `holder` are
        /// overwritten with the proposal's request ID.
        claim_record: ClaimRecord,
    },
    /// Releases a [claim](crate::ClaimRecord). Releasing a claim for a deletion also invalidates
    /// cached keys, by incrementing the [delete epoch](crate::State::delete_epoch).
    ///
    /// Rejections: `NotFound` if there is no claim, `Changed` if it has another holder.
    ReleaseClaim {
        /// Name of the key.
        name: String,
        /// Current lock holder, identified by the request ID that acquired or last took over the
        /// lock.
        holder: RequestId,
    },
    /// Starts restoring a snapshot file into an empty cluster. The cluster adopts the cluster ID
    /// and root keys from the file. Any other unfinished restore is discarded. A retry yields
    /// `Done` and discards nothing.
    ///
    /// Rejections: `NotEmpty` if the cluster has other data, `WrongEpoch` if the root key epochs
    /// are not consecutive.
    BeginRestore {
        /// Random ID of this restore.
        restore_id: RestoreId,
        /// ID of the cluster that the snapshot file was taken from.
        cluster_id: ClusterId,
        /// Root keys of the cluster that the snapshot file was taken from.
        roots: Vec<RootKeyInfo>,
    },
    /// Writes a key from the snapshot file. Like every restore step, it is rejected with
    /// `NotRestoring` if no restore with this ID is in progress.
    LoadKey {
        /// ID of the restore, from [`Self::BeginRestore`].
        restore_id: RestoreId,
        /// Name of the key.
        name: String,
        /// The key, with its original request ID.
        record: KeyRecord,
    },
    /// Writes a policy from the snapshot file.
    LoadPolicy {
        /// ID of the restore, from [`Self::BeginRestore`].
        restore_id: RestoreId,
        /// Name of the policy.
        name: String,
        /// The policy to store.
        policy: PolicyRecord,
    },
    /// Writes a policy assignment from the snapshot file. The policy must be written first.
    LoadIdentity {
        /// ID of the restore, from [`Self::BeginRestore`].
        restore_id: RestoreId,
        /// The identity.
        identity: String,
        /// The assignment to store.
        assignment: AssignmentRecord,
    },
    /// Completes a restore, so that the restored data can be served. Rejected with `DigestMismatch`
    /// if the data differs from the snapshot file. A retry yields `Done`.
    EndRestore {
        /// ID of the restore, from [`Self::BeginRestore`].
        restore_id: RestoreId,
        /// The [`content_digest`](crate::State::content_digest) of the snapshot file.
        digest: Digest32,
    },
    /// Takes over a claim from its current holder.
    ///
    /// Rejections: `NotFound` if there is no claim, `Changed` if it now has another holder.
    TakeOverClaim {
        /// Name of the key.
        name: String,
        /// Current lock holder, identified by the request ID that acquired or last took over the
        /// lock.
        holder: RequestId,
    },
    /// Replaces the ciphertext stored in a claim during a root key rotation. See [`Self::Reseal`].
    ResealClaim {
        /// Name of the key.
        name: String,
        /// SHA-256 of the ciphertext to replace.
        expected: Digest32,
        /// The new ciphertext.
        sealed: Sealed,
    },
    /// Starts migrating all keys between the cluster and the external keystore. Rejected with
    /// `OtherPlace` if the keys are already at the destination or being migrated. A retry yields
    /// `Done`.
    BeginMigration {
        /// Whether keys move into the cluster, rather than out to the external keystore.
        into_cluster: bool,
    },
    /// Records that a migration has copied all keys, so that both keystores match. Rejected with
    /// `Changed` if the migration is not in its copying phase. A retry yields `Done`.
    CompleteMigration {
        /// Request ID of the proposal that started the migration.
        id: RequestId,
    },
    /// Ends a migration as soon as all claims are released. Rejected with `Changed` if there is no
    /// such migration, or if `cut_over` is set and the migration is not complete.
    EndMigration {
        /// Request ID of the proposal that started the migration.
        id: RequestId,
        /// Whether to switch to the new keystore, rather than roll back to the old one.
        cut_over: bool,
    },
    /// Creates a key in the cluster during a migration. The proposer must hold the claim on the key
    /// name. Otherwise behaves like [`Self::CreateKey`].
    ///
    /// Rejections: `OtherPlace` if no migration is in progress, `Changed` if `holder` doesn't hold
    /// the claim.
    CreateCopy {
        /// Current lock holder, identified by the request ID that acquired or last took over the
        /// lock.
        holder: RequestId,
        /// Name of the key.
        name: String,
        /// The key to store.
        record: KeyRecord,
    },
    /// Deletes a key from the cluster during a migration. The proposer must hold the claim on the
    /// key name. Otherwise behaves like [`Self::DeleteKey`].
    ///
    /// Rejections: `OtherPlace` if no migration is in progress, `Changed` if `holder` doesn't hold
    /// the claim.
    DeleteCopy {
        /// Current lock holder, identified by the request ID that acquired or last took over the
        /// lock.
        holder: RequestId,
        /// Name of the key.
        name: String,
    },
    /// Raises the cluster's feature level. Yields `Done` even if the cluster is already at or above
    /// that level. Added in level 1.
    RaiseLevel {
        /// The new feature level.
        level: Level,
    },
    /// Permanently excludes nodes from the cluster. The cluster continues without them, and may
    /// lack data that only they have. Rejected with `TooMany` if too many nodes would be excluded.
    /// Requires level 1.
    Exclude {
        /// IDs of the nodes. A node's ID is generated together with its data directory.
        nodes: Vec<u64>,
    },
    /// Adds a version to a key. Requires level 2.
    ///
    /// Rejections: `NotFound` if the key doesn't exist; `Changed` if the name now belongs to
    /// another key, or the key already has this or a later version; `TooMany` if the key has too
    /// many versions; `WrongEpoch` and `OtherPlace` as for [`Self::CreateKey`].
    AddVersion {
        /// Name of the key.
        name: String,
        /// Request ID of the proposal that created the key.
        key: RequestId,
        /// Version number.
        number: u32,
        /// The version to store.
        record: VersionRecord,
    },
    /// Activates a key version for encryption, unless a later version is already active. Requires
    /// level 2.
    ///
    /// Rejections: `NotFound` if the version doesn't exist, `Changed` if the name now belongs to
    /// another key, `OtherPlace` if keys are in an external keystore or being migrated.
    UseVersion {
        /// Name of the key.
        name: String,
        /// Request ID of the proposal that created the key.
        key: RequestId,
        /// Version number.
        number: u32,
    },
    /// Writes a key version from the snapshot file. The key must be written first. Requires
    /// level 2.
    LoadVersion {
        /// ID of the restore, from [`Self::BeginRestore`].
        restore_id: RestoreId,
        /// Name of the key.
        name: String,
        /// Version number.
        number: u32,
        /// The version, with its original request ID.
        record: VersionRecord,
    },
    /// Writes a key's settings from the snapshot file. The key must be written first. Requires
    /// level 2.
    LoadSettings {
        /// ID of the restore, from [`Self::BeginRestore`].
        restore_id: RestoreId,
        /// Name of the key.
        name: String,
        /// The settings to store.
        settings: KeySettings,
    },
    /// Writes a removed key from the snapshot file. Requires level 2.
    LoadRemovedKey {
        /// ID of the restore, from [`Self::BeginRestore`].
        restore_id: RestoreId,
        /// Name of the key.
        name: String,
        /// The removed key.
        deleted: RemovedKeyRecord,
    },
    /// Writes a version of a removed key from the snapshot file. The removed key must be written
    /// first. Requires level 2.
    LoadRemovedVersion {
        /// ID of the restore, from [`Self::BeginRestore`].
        restore_id: RestoreId,
        /// Name of the key.
        name: String,
        /// Request ID of the proposal that created the key.
        key: RequestId,
        /// Version number.
        number: u32,
        /// The version to store.
        record: VersionRecord,
    },
    /// Sets the cluster clock to its value in the snapshot file. Requires level 2.
    LoadHours {
        /// ID of the restore, from [`Self::BeginRestore`].
        restore_id: RestoreId,
        /// Value of the cluster clock, in hours.
        hours: u64,
    },
    /// Removes a key but keeps it restorable. If there is no space for another removed key, the key
    /// is deleted permanently. Rejections are the same as for [`Self::DeleteKey`]. Requires
    /// level 2.
    RemoveKey {
        /// Name of the key.
        name: String,
        /// When the removal was requested.
        #[serde(with = "StoredTimestamp")]
        deleted_at: Timestamp,
        /// Number of hours to keep the removed key.
        hours: u32,
    },
    /// Restores a removed key under its original name. Requires level 2.
    ///
    /// Rejections: `NotFound` if there is no such removed key, `Exists` if another key has the
    /// name, `Changed` if the removed key has become part of another key.
    RestoreKey {
        /// Name of the key.
        name: String,
        /// Request ID of the proposal that created the removed key.
        key: RequestId,
    },
    /// Restores a removed key under a new name. Requires level 2.
    ///
    /// Rejections: those of [`Self::RestoreKey`], `HasAddedKeys` if other removed keys have been
    /// added to this key, `InvalidRecord` if `sealed` lacks one of its secrets.
    RestoreKeyAs {
        /// Name of the removed key.
        name: String,
        /// Request ID of the proposal that created the removed key.
        key: RequestId,
        /// The new name.
        to: String,
        /// All secrets of the key, re-encrypted for the new name, in ascending version order.
        sealed: Vec<SealedVersion>,
    },
    /// Adds a removed key to the current key of the same name, which can then decrypt the removed
    /// key's ciphertexts. Requires level 2.
    ///
    /// Rejections: `NotFound` if either key doesn't exist, `Changed` if the name now belongs to
    /// another key, `TooMany` if the current key would have too many added keys.
    AddRemovedKey {
        /// Name shared by the removed key and the current key.
        name: String,
        /// Request ID of the proposal that created the removed key.
        key: RequestId,
        /// Request ID of the proposal that created the current key.
        to: RequestId,
        /// Whether the current key switches to the removed key's HMAC key.
        gives_hmac: bool,
    },
    /// Permanently deletes a removed key. Requires level 2.
    ///
    /// Rejections: `NotFound` if there is no such removed key; `Changed` if it has been added to
    /// another key, or if its retention period has not ended and `wipes` is false.
    PurgeKey {
        /// Name of the key.
        name: String,
        /// Request ID of the proposal that created the removed key.
        key: RequestId,
        /// Whether all nodes must also wipe leftover data of the key from their disks.
        wipes: bool,
    },
    /// Replaces the ciphertext of one version of a removed key, as [`Self::Reseal`] does for a
    /// current key. Requires level 2.
    ResealRemoved {
        /// Name of the key.
        name: String,
        /// Request ID of the proposal that created the removed key.
        key: RequestId,
        /// Version number.
        version: u32,
        /// SHA-256 of the ciphertext to replace.
        expected: Digest32,
        /// The new ciphertext.
        sealed: Sealed,
    },
    /// Changes a setting of a key. Requires level 2.
    ///
    /// Rejections: `NotFound` if the key doesn't exist, `Changed` if the name now belongs to
    /// another key.
    ChangeSetting {
        /// Name of the key.
        name: String,
        /// Request ID of the proposal that created the key.
        key: RequestId,
        /// The change to the settings.
        change: SettingChange,
    },
    /// Disables, enables, removes or restores a key version. Requires level 2.
    ///
    /// Rejections: those of [`Self::ChangeSetting`], `Encrypts` when disabling the version that
    /// encrypts new data, `NotDisabled` or `NotRemoved` if the version must be disabled or removed
    /// first.
    ChangeVersion {
        /// Name of the key.
        name: String,
        /// Request ID of the proposal that created the key.
        key: RequestId,
        /// Version number.
        number: u32,
        /// The lifecycle change to apply to the version.
        change: VersionChange,
    },
    /// Permanently erases the key material of a removed version. Requires level 2.
    ///
    /// Rejections: those of [`Self::ChangeSetting`], `NotRemoved` if the version is not removed,
    /// `Changed` if its retention period has not ended and `wipes` is false, `InvalidRecord` if it
    /// is the first version and `first` is missing.
    PurgeVersion {
        /// Name of the key.
        name: String,
        /// Request ID of the proposal that created the key.
        key: RequestId,
        /// Version number.
        number: u32,
        /// Encrypted HMAC key, creation time and owner, which outlive the key's first version. Only
        /// set when erasing that version.
        first: Option<Sealed>,
        /// Whether all nodes must also wipe leftover data of the version from their disks.
        wipes: bool,
    },
    /// Records when key versions were last used. Ignores keys and versions that no longer exist.
    /// Requires level 2.
    NoteUses {
        /// The key version uses to record.
        uses: Vec<KeyUse>,
    },
    /// Advances the cluster clock by one hour, provided that its current value is `hour`. Requires
    /// level 2.
    PassHour {
        /// Expected current value of the cluster clock.
        hour: u64,
    },
    /// Atomically imports keys from a snapshot file. Keys that the cluster already has stay
    /// unchanged. Requires level 3.
    ///
    /// Rejections: `Changed` if the cluster has purged one of the keys, or lacks the key that one
    /// of them was added to; `Exists` if another key has the name.
    MergeKeys {
        /// Name that all the keys share.
        name: String,
        /// The keys to import. A key must be listed before any removed keys that are part of it.
        keys: Vec<MergedKey>,
    },
    /// Adds a version from a snapshot file to a current or removed key. The version number need not
    /// be the highest. Requires level 3.
    ///
    /// Rejections: `NotFound` if the key doesn't exist, `Changed` if it has a different version
    /// with this number.
    MergeVersion {
        /// Name of the key.
        name: String,
        /// Request ID of the proposal that created the key.
        key: RequestId,
        /// Version number.
        number: u32,
        /// The version to store.
        record: VersionRecord,
    },
    /// Removes a key like [`Self::RemoveKey`], but only if it stays restorable and no other removed
    /// key has to be purged for it. Requires level 3.
    ///
    /// Rejections: those of [`Self::DeleteKey`], `TooMany` if there is no space for another removed
    /// key, `InvalidRecord` if `hours` is 0.
    RemoveKeyRestorably {
        /// Name of the key.
        name: String,
        /// When the removal was requested, by the proposer's clock.
        #[serde(with = "StoredTimestamp")]
        deleted_at: Timestamp,
        /// Retention period in hours.
        hours: u32,
    },
    /// Restores a removed key under a new name, together with the removed keys that are part of it.
    /// Requires level 3.
    ///
    /// Rejections: those of [`Self::RestoreKey`], `InvalidRecord` if `sealed` lacks one of the
    /// secrets.
    RestoreKeyGroupAs {
        /// Name of the removed key.
        name: String,
        /// Request ID of the proposal that created the removed key.
        key: RequestId,
        /// The new name.
        to: String,
        /// The ID and all secrets of the key and of each of its parts, re-encrypted for the new
        /// name.
        sealed: Vec<(RequestId, Vec<SealedVersion>)>,
    },
    /// Lets a disabled or removed version decrypt again, in a removed key that is part of another
    /// key. Requires level 3.
    ///
    /// Rejected with `NotFound` if there is no such key or version, or if the version is erased.
    RestoreAddedVersion {
        /// Name of the key.
        name: String,
        /// Request ID of the proposal that created the removed key.
        key: RequestId,
        /// Version number.
        number: u32,
    },
    /// Purges a removed version like [`Self::PurgeVersion`], in a removed key that is part of
    /// another key. Requires level 3.
    PurgeAddedVersion {
        /// Name of the key.
        name: String,
        /// Request ID of the proposal that created the removed key.
        key: RequestId,
        /// Version number.
        number: u32,
        /// Encrypted HMAC key, creation time and owner. Only set when erasing the first version.
        first: Option<Sealed>,
        /// Whether all nodes must also wipe leftover data of the version from their disks.
        wipes: bool,
    },
    /// Cuts a migration over like [`Self::EndMigration`]. The keys that leave the cluster become
    /// removed keys. Requires level 3.
    ///
    /// Rejections: those of [`Self::EndMigration`], `TooMany` if there is no space for that many
    /// removed keys.
    CutOver {
        /// Request ID of the proposal that started the migration.
        id: RequestId,
        /// When the cut-over was requested, by the proposer's clock.
        #[serde(with = "StoredTimestamp")]
        at: Timestamp,
    },
    /// Removes a key like [`Self::RemoveKey`], during a migration. The proposer must hold the claim
    /// on the key name. Requires level 3.
    ///
    /// Rejections: those of [`Self::DeleteCopy`].
    RemoveCopy {
        /// Current lock holder, identified by the request ID that acquired or last took over the
        /// lock.
        holder: RequestId,
        /// Name of the key.
        name: String,
        /// When the removal was requested, by the proposer's clock.
        #[serde(with = "StoredTimestamp")]
        deleted_at: Timestamp,
        /// Retention period in hours.
        hours: u32,
    },
    /// Changes the attributes and the rotation schedule of a key. Requires level 3.
    ///
    /// Rejections: those of [`Self::ChangeSetting`], `TooManyAttributes`.
    EditKey {
        /// Name of the key.
        name: String,
        /// Request ID of the proposal that created the key.
        key: RequestId,
        /// The changes to make.
        edit: KeyEdit,
    },
    /// Creates, moves or deletes an alias. Requires level 3.
    ///
    /// Rejections: those of [`Self::EditKey`], `Exists` if a new alias is taken, `NotFound` if the
    /// alias to move or delete doesn't exist, `Changed` if it doesn't belong to `from`.
    ChangeAlias {
        /// The alias, without the prefix `alias/`.
        alias: String,
        /// Name of the current or removed key that has the alias, or `None` for a new alias.
        from: Option<String>,
        /// Name and ID of the current key that gets the alias, or `None` to delete the alias.
        to: Option<(String, RequestId)>,
    },
    /// Writes the attributes of a current or removed key from the snapshot file. The key must be
    /// written first. Requires level 3.
    LoadAttributes {
        /// ID of the restore, from [`Self::BeginRestore`].
        restore_id: RestoreId,
        /// Name of the key.
        name: String,
        /// Request ID of the proposal that created the key.
        key: RequestId,
        /// The attributes to store.
        attributes: KeyAttributes,
    },
    /// Adds attributes from a snapshot file to a current or removed key that never had any.
    /// Requires level 3.
    ///
    /// Rejections: `NotFound` if the key doesn't exist, `Exists` if an alias is taken,
    /// `TooManyAttributes`.
    MergeAttributes {
        /// Name of the key.
        name: String,
        /// Request ID of the proposal that created the key.
        key: RequestId,
        /// The attributes to store.
        attributes: KeyAttributes,
    },
    /// Restores a removed key like [`Self::RestoreKey`], and disables it. Requires level 3.
    RestoreKeyDisabled {
        /// Name of the key.
        name: String,
        /// Request ID of the proposal that created the key.
        key: RequestId,
    },
    /// Stores the record of a member, which states for how long the member may serve keys while it
    /// is cut off from the cluster. The record outlives the member's removal. Requires level 4.
    PutMember {
        /// The new record.
        record: MemberRecord,
    },
    /// Records that a former member has stopped serving keys, which ends its record. If the member
    /// was excluded, its address is kept. Requires level 4.
    ConfirmMemberStopped {
        /// ID of the former member.
        node: u64,
    },
    /// Purges a key that was removed without a retention period, without waiting for the next hour
    /// of the cluster clock. Requires level 4.
    ///
    /// Rejections: `NotFound` if there is no such removed key, `Changed` if it must be kept for
    /// longer.
    CompleteDeletion {
        /// Name of the key.
        name: String,
        /// Request ID of the proposal that created the key.
        key: RequestId,
    },
    /// Ends the record of a former member like [`Self::ConfirmMemberStopped`], because the time for
    /// which it may serve keys without a quorum (`cluster.stale_reads`) has passed. The member has
    /// not confirmed that it stopped serving, and may still use the essential keys. Requires level
    /// 4.
    ExpireMember {
        /// ID of the former member.
        node: u64,
    },
    /// Makes a key essential, or ends that. Requires level 4.
    ///
    /// Rejections: those of [`Self::ChangeSetting`], `TooMany`, `Essential` if the essential mark
    /// is to be deleted, but the key has been marked again.
    ChangeEssentialKey {
        /// Name of the key.
        name: String,
        /// The change to the key's essential mark.
        change: EssentialChange,
    },
    /// Changes what the cluster knows about its [sites](crate::Sites). Requires level 4.
    ChangeSites {
        /// The change to make.
        change: SiteChange,
    },
    /// Makes an identity a named admin, which has its rights without a policy. Requires level 6.
    ///
    /// Rejections: `Exists` if the name or the identity has other rights, `TooMany`.
    AddAdmin {
        /// Identity of the admin.
        identity: String,
        /// Name and origin of the admin.
        admin: AdminRecord,
    },
    /// Ends all rights of a named admin. Requires level 6.
    ///
    /// Rejections: `NotFound`.
    RemoveAdmin {
        /// Identity of the admin.
        identity: String,
    },
    /// Makes all nodes erase deleted keys from their disks now. Requires level 6.
    EraseDeletedKeys,
    /// Stores a dummy text. Only available at the test-only feature level.
    #[cfg(debug_assertions)]
    Note {
        /// The text.
        text: String,
    },
}
