//! The replicated state. Its maps share structure between clones, so cloning is cheap and a reader
//! can keep an unchanging copy while commands are applied.
//!
//! A KV secret is stored like a key.

mod encoding;
mod record_types;
mod snapshot_content;

use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use keswick_base::clock::Timestamp;
use keswick_crypto::at_rest::ClusterId;
use rpds::RedBlackTreeSetSync;

pub(crate) use self::encoding::expect_encoded;
pub(crate) use self::record_types::Record;
use crate::admins::AdminRecord;
use crate::command::{RequestId, RestoreId};
use crate::keys::attributes::KeyAttributes;
use crate::keys::essential::EssentialMark;
use crate::keys::removed_keys::{RemovedKeyRecord, RemovedVersion};
use crate::keys::secrets::SecretUsage;
use crate::keys::settings::KeySettings;
use crate::keys::uses::LastUse;
use crate::level::Level;
use crate::members::MemberRecord;
use crate::record::{
    AssignmentRecord, ClaimRecord, Header, KeyLocation, KeyRecord, PolicyRecord, RecordId,
    RootKeyInfo, Sealed, StoredRequestOutcome, VersionRecord,
};
use crate::record_map::Map;
use crate::sites::Sites;

pub use self::snapshot_content::{RestoredDigest, RestoredRevision};

/// The replicated state of a cluster. Cheap to clone.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct State {
    pub(crate) header: Arc<Header>,
    pub(crate) policies: Map<PolicyRecord>,
    pub(crate) identities: Map<AssignmentRecord>,
    /// Index of `identities` as (policy, identity) pairs, to look up the identities assigned to a
    /// policy.
    pub(crate) assignees: RedBlackTreeSetSync<(String, String)>,
    pub(crate) keys: Map<KeyRecord>,
    /// Locks on key names in an external keystore.
    pub(crate) claims: Map<ClaimRecord>,
    /// Remembered outcomes of recent requests, by request ID.
    pub(crate) answers: Map<StoredRequestOutcome>,
    /// Versions of the current keys. The first version of a key is stored in `keys`.
    pub(crate) versions: Map<VersionRecord>,
    pub(crate) settings: Map<KeySettings>,
    /// When each key version was last used.
    pub(crate) uses: Map<LastUse>,
    /// [Removed keys](crate::RemovedKeyRecord), which can still be restored.
    pub(crate) deleted: Map<RemovedKeyRecord>,
    pub(crate) removed_versions: Map<RemovedVersion>,
    pub(crate) attributes: Map<KeyAttributes>,
    pub(crate) members: Map<MemberRecord>,
    /// Marks of the keys with which a node also encrypts while it has no quorum.
    pub(crate) essential: Map<EssentialMark>,
    pub(crate) sites: Map<Sites>,
    pub(crate) admins: Map<AdminRecord>,
    /// Index of `attributes`: the name of the record that contains each alias.
    pub(crate) aliases: Map<String>,
    /// Total size of `attributes`.
    pub(crate) attribute_bytes: usize,
    pub(crate) secret_usage: SecretUsage,
}

/// A write or deletion of one record, to be persisted after a command is applied.
#[derive(Clone, PartialEq, Eq)]
pub struct Change {
    /// ID of the changed record.
    pub id: RecordId,
    /// New encoded value, or `None` if the record is deleted.
    pub value: Option<Vec<u8>>,
}

impl fmt::Debug for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes = self.value.as_ref().map(Vec::len);
        write!(f, "Change({:?}, {bytes:?} bytes)", self.id)
    }
}

/// Number of records of each kind.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RecordCounts {
    /// Number of policies.
    pub policies: usize,
    /// Number of identities assigned to a policy.
    pub identities: usize,
    /// Number of keys and KV secrets.
    pub keys: usize,
    /// Number of [claims](crate::ClaimRecord).
    pub claims: usize,
    /// Number of key version records. A key's first version only has such a record if it is
    /// disabled, removed or erased.
    pub versions: usize,
    /// Number of removed keys, including those that have become part of another key.
    pub deleted: usize,
}

impl State {
    /// Returns the cluster ID, or `None` until the cluster is bootstrapped.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.header.cluster_id
    }

    /// Returns the root keys in use, oldest first. The last one encrypts new records. Empty until
    /// the cluster is bootstrapped.
    pub fn roots(&self) -> &[RootKeyInfo] {
        &self.header.roots
    }

    /// Returns the root key that encrypts new records, or `None` until the cluster is bootstrapped.
    pub fn current_root(&self) -> Option<&RootKeyInfo> {
        self.header.roots.last()
    }

    /// Returns the *delete epoch*: a counter that increases with every key deletion and every
    /// restore. While the counter is unchanged, every key name still refers to the same key.
    pub fn delete_epoch(&self) -> u64 {
        self.header.delete_epoch
    }

    /// Returns the ID of the restore in progress, if any. During a restore, the records are
    /// incomplete and must not be served.
    pub fn restore_in_progress(&self) -> Option<RestoreId> {
        self.header.restoring
    }

    /// Returns where the keys are stored.
    pub fn key_location(&self) -> KeyLocation {
        self.header.place
    }

    /// Returns whether the keys are in an external keystore, or are being migrated to or from one.
    pub fn keys_elsewhere(&self) -> bool {
        self.header.place != KeyLocation::InCluster
    }

    /// Returns the [feature level](crate::Level) of the cluster.
    pub fn level(&self) -> Level {
        self.header.level
    }

    /// Returns how many times the cluster was asked to erase deleted data from all disks.
    pub fn purge_count(&self) -> u64 {
        self.header.purges
    }

    /// Returns whether `node` is permanently excluded from the cluster.
    pub fn excludes(&self, node: u64) -> bool {
        self.header.excluded.contains(&node)
    }

    /// Returns the number of excluded nodes. It increases whenever the cluster continues without
    /// lost members after a disaster.
    pub fn excluded_count(&self) -> usize {
        self.header.excluded.len()
    }

    /// Returns whether any node is permanently excluded from the cluster.
    pub fn excludes_any(&self) -> bool {
        !self.header.excluded.is_empty()
    }

    /// Returns the text set by [`Op::Note`](crate::Op::Note).
    #[cfg(debug_assertions)]
    pub fn note(&self) -> &str {
        &self.header.note
    }

    /// Returns the key called `name`, if it exists.
    pub fn key(&self, name: &str) -> Option<&KeyRecord> {
        self.keys.get(name)
    }

    /// Iterates over the keys in bytewise order of their names, from `start` (inclusive).
    pub fn keys_from<'a>(
        &'a self,
        start: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a KeyRecord)> {
        let range = (Bound::Included(start), Bound::Unbounded);
        self.keys
            .range::<str, _>(range)
            .map(|(name, record)| (name.as_str(), record))
    }

    /// Iterates over the names of the keys in bytewise order, from `start` (inclusive).
    pub fn key_names_from(&self, start: String) -> impl Iterator<Item = &str> {
        self.keys
            .range::<String, _>(start..)
            .map(|(name, _)| name.as_str())
    }

    /// Returns whether the key `id` is stored under `name`, as the current key or as a removed key.
    pub fn has_key(&self, name: &str, id: RequestId) -> bool {
        self.key(name).is_some_and(|key| key.request_id == id)
            || self.removed_record(name, id).is_some()
    }

    /// Returns whether a key was deleted, given the ID of the request that created it. Only recent
    /// deletions are remembered.
    pub fn has_deleted(&self, creation_request: RequestId) -> bool {
        // A successful creation has a stored outcome only after its key was deleted. Until then
        // none is needed, because the key's own record identifies a retry.
        let name = StoredRequestOutcome::name(creation_request);
        self.answers.contains_key(&name) && !self.has_rejected(creation_request)
    }

    /// Returns whether the request `id` was rejected, so that a repetition of it is rejected too.
    /// Only recent rejections are remembered.
    pub fn has_rejected(&self, id: RequestId) -> bool {
        self.answers
            .get(&StoredRequestOutcome::name(id))
            .is_some_and(StoredRequestOutcome::is_rejection)
    }

    /// Returns the newest timestamp on any key, version, removed key, policy or assignment, or
    /// `None` if there are none. Timestamps come from the proposing node's clock.
    pub fn latest_timestamp(&self) -> Option<Timestamp> {
        let versions = self.versions.values().map(|version| version.created_at);
        let deleted = self.deleted.values().map(|deleted| deleted.deleted_at);
        let keys = self
            .keys
            .values()
            .map(|key| key.created_at)
            .chain(versions)
            .chain(deleted);

        let policies = self.policies.values().map(|policy| policy.created_at);
        let identities = self
            .identities
            .values()
            .map(|assignment| assignment.created_at);
        keys.chain(policies).chain(identities).max()
    }

    /// Returns the policy called `name`, if it exists.
    pub fn policy(&self, name: &str) -> Option<&PolicyRecord> {
        self.policies.get(name)
    }

    /// Iterates over all policies in bytewise order of their names.
    pub fn policies(&self) -> impl Iterator<Item = (&str, &PolicyRecord)> {
        iter_by_name(&self.policies)
    }

    /// Returns the policy assignment of `identity`, if it has one.
    pub fn identity(&self, identity: &str) -> Option<&AssignmentRecord> {
        self.identities.get(identity)
    }

    /// Iterates over all identities that are assigned to a policy, in bytewise order.
    pub fn identities(&self) -> impl Iterator<Item = (&str, &AssignmentRecord)> {
        iter_by_name(&self.identities)
    }

    /// Iterates over the identities assigned to `policy`, in bytewise order.
    pub fn assignees<'a>(&'a self, policy: &'a str) -> impl Iterator<Item = &'a str> {
        // The empty string sorts before every identity, so the range starts at the policy's first
        // pair.
        let first = (policy.to_owned(), String::new());
        self.assignees
            .range::<(String, String), _>(first..)
            .take_while(move |(assigned, _)| assigned == policy)
            .map(|(_, identity)| identity.as_str())
    }

    /// Returns the claim on the key `name` in the external keystore, if there is one.
    pub fn claim_record(&self, name: &str) -> Option<&ClaimRecord> {
        self.claims.get(name)
    }

    /// Iterates over all claims in bytewise order of the names.
    pub fn claims(&self) -> impl Iterator<Item = (&str, &ClaimRecord)> {
        iter_by_name(&self.claims)
    }

    /// Returns the number of records of each kind.
    pub fn counts(&self) -> RecordCounts {
        RecordCounts {
            policies: self.policies.size(),
            identities: self.identities.size(),
            keys: self.keys.size(),
            claims: self.claims.size(),
            versions: self.versions.size(),
            deleted: self.deleted.size(),
        }
    }

    /// Returns whether any record requires the feature level that introduced key versions. Key
    /// settings and removed keys came with the same level.
    pub fn needs_versions(&self) -> bool {
        self.versions.size() + self.settings.size() + self.deleted.size() > 0
    }

    /// Returns the feature level that a node needs for the kinds of all current and removed keys
    /// (such as signing keys and KV secrets), and for all policies. Reads all keys.
    pub(crate) fn level_of_key_types(&self) -> Level {
        let removed = self.deleted.values().map(|deleted| &deleted.key);
        self.keys
            .values()
            .chain(removed)
            .map(KeyRecord::level)
            .chain(self.policies.values().map(PolicyRecord::level))
            .max()
            .unwrap_or_default()
    }

    /// Iterates over all values that are encrypted with a root key.
    pub(crate) fn sealed(&self) -> impl Iterator<Item = &Sealed> {
        let removed_keys = self.deleted.values().map(|deleted| &deleted.key);
        // The list in a key's record holds only its first version. Later versions have separate
        // records.
        let first_versions = self
            .keys
            .values()
            .chain(removed_keys)
            .flat_map(|key| &key.versions);
        let claim_values = self.claims.values().filter_map(ClaimRecord::sealed);

        let removed_versions = self.removed_versions.values().map(|version| &version.0);
        // An erased version has no ciphertext.
        let later_versions = self
            .versions
            .values()
            .chain(removed_versions)
            .map(|version| &version.sealed)
            .filter(|sealed| !sealed.is_empty());

        first_versions
            .map(|version| &version.sealed)
            .chain(claim_values)
            .chain(later_versions)
    }
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("State")
            .field("header", &self.header)
            .field("counts", &self.counts())
            .finish_non_exhaustive()
    }
}

fn iter_by_name<T>(map: &Map<T>) -> impl Iterator<Item = (&str, &T)> {
    map.iter().map(|(name, record)| (name.as_str(), record))
}

#[cfg(test)]
mod tests;
