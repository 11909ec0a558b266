//! Records of the replicated state. Each is identified by a kind and a name.
//!
//! All records are persisted with [`crate::codec`]. Never move, remove or retype a field. A new
//! field needs a new codec version.

mod key_kind;

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use keswick_base::clock::Timestamp;
use keswick_base::limits::{KEY_VERSIONS_MAX, SIGNING_KEY_VERSIONS_MAX};
use keswick_base::name::{is_valid_key_name, is_valid_name};
use keswick_base::secret_path::is_valid_secret_name;
use keswick_crypto::at_rest::{self, ClusterId, Epoch};
use keswick_crypto::signing::SigningKeyType;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest, Sha256};

pub use self::key_kind::KeyKind;
use crate::codec::{self, CodecError};
use crate::command::{RequestId, RestoreId};
use crate::keys::id_stem::split_id;
use crate::keys::removed_keys::{parse_removed_id, parse_removed_version_id};
use crate::keys::versions::parse_version_id;
use crate::level::{IMPORTED_KEYS_LEVEL, Level, SECRETS_LEVEL, SIGNING_KEYS_LEVEL};
use crate::outcome::Outcome;

/// A SHA-256 digest.
pub type Digest32 = [u8; 32];

/// Data encrypted with a root key by [`keswick_crypto::at_rest`]. It is not secret, but doesn't
/// belong in logs, so `Debug` shows only the length. Clones share the bytes.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Sealed(Arc<[u8]>);

impl Sealed {
    /// Returns the SHA-256 digest of the ciphertext. [`crate::Op::Reseal`] uses it to identify the
    /// value to replace.
    pub fn digest(&self) -> Digest32 {
        Sha256::digest(&self.0).into()
    }

    /// Returns the epoch of the root key that encrypted this data, or `None` if the bytes are not a
    /// valid ciphertext.
    pub fn epoch(&self) -> Option<Epoch> {
        at_rest::epoch_of(&self.0)
    }
}

impl From<Vec<u8>> for Sealed {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes.into())
    }
}

impl Deref for Sealed {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Sealed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Sealed({} bytes)", self.0.len())
    }
}

impl Serialize for Sealed {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Sealed {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // Serde would read a plain `Vec<u8>` byte by byte. This is faster, and the encoding is the
        // same.
        deserializer.deserialize_bytes(BytesVisitor).map(Self)
    }
}

struct BytesVisitor;

impl serde::de::Visitor<'_> for BytesVisitor {
    type Value = Arc<[u8]>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("bytes")
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Arc<[u8]>, E> {
        Ok(bytes.into())
    }
}

/// Serde representation of [`Timestamp`], which doesn't implement the serde traits itself.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Timestamp")]
pub(crate) struct StoredTimestamp {
    seconds: i64,
    nanos: u32,
}

/// Record of a key. Only the fields needed to find, list and re-encrypt the key are unencrypted.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyRecord {
    /// ID of the request that created the key. It distinguishes a retry from a new request, and
    /// this key from later keys with the same name. The state machine sets it, ignoring the
    /// proposer's value.
    pub request_id: RequestId,
    /// Encrypted versions in ascending order, at least one.
    pub versions: Vec<SealedVersion>,
    /// Creation time, by the proposer's clock.
    #[serde(with = "StoredTimestamp")]
    pub created_at: Timestamp,
    /// Kind of the key.
    pub kind: KeyKind,
}

impl KeyRecord {
    /// Returns this record as that of a signing key.
    pub fn marked_as_signing(self, key_type: SigningKeyType) -> Self {
        Self {
            kind: KeyKind::Signing(key_type),
            ..self
        }
    }

    /// Returns the type of a signing key, or `None` for an encryption key. The mark is not
    /// encrypted, so signing and encrypting rely on the encrypted versions instead.
    pub fn signing_type(&self) -> Option<SigningKeyType> {
        match self.kind {
            KeyKind::Signing(key_type) => Some(key_type),
            _ => None,
        }
    }

    /// Returns the highest version number that a rotation may give the key.
    pub fn versions_max(&self) -> u32 {
        self.signing_type()
            .map_or(KEY_VERSIONS_MAX, |_| SIGNING_KEY_VERSIONS_MAX)
    }

    /// Returns this record as that of a key from Vault.
    pub fn marked_as_imported(self) -> Self {
        Self {
            kind: KeyKind::ImportedFromVault,
            ..self
        }
    }

    /// Returns whether this is an encryption key from Vault. Its first version then can't encrypt.
    pub fn is_imported(&self) -> bool {
        self.kind == KeyKind::ImportedFromVault
    }

    /// Returns the feature level that a node needs to use the first version.
    pub(crate) fn level(&self) -> Level {
        match self.kind {
            KeyKind::Encryption | KeyKind::Other(_) => 0,
            KeyKind::ImportedFromVault => IMPORTED_KEYS_LEVEL,
            KeyKind::Signing(_) => SIGNING_KEYS_LEVEL,
            KeyKind::Secret => SECRETS_LEVEL,
        }
    }

    /// Returns whether no external keystore can store a key of this kind.
    pub(crate) fn needs_cluster(&self) -> bool {
        matches!(self.kind, KeyKind::Signing(_) | KeyKind::Secret)
    }

    /// Returns the encrypted size of the versions in this record.
    pub(crate) fn sealed_bytes(&self) -> usize {
        self.versions
            .iter()
            .map(|version| version.sealed.len())
            .sum()
    }

    /// Returns the version with this number, if this record contains it.
    pub fn version(&self, version: u32) -> Option<&SealedVersion> {
        self.versions.iter().find(|known| known.version == version)
    }

    /// Returns the last version stored in this record. In practice this is the key's first version,
    /// because later versions are stored as separate [`VersionRecord`]s.
    pub fn latest(&self) -> Option<&SealedVersion> {
        self.versions.last()
    }
}

/// One encrypted version of a key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SealedVersion {
    /// Version number, starting at 1.
    pub version: u32,
    /// The key as encoded by [`keswick_crypto::key_version`], encrypted with a root key.
    pub sealed: Sealed,
}

/// A key version after the first. The first version is stored in the key record itself. Requires
/// feature level 2.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VersionRecord {
    /// Request ID of the proposal that added this version. Used like [`KeyRecord::request_id`].
    pub request_id: RequestId,
    /// Lifecycle stage of this version.
    pub stage: VersionStage,
    /// The key as encoded by [`keswick_crypto::key_version`], encrypted with a root key and bound
    /// to this record's name.
    pub sealed: Sealed,
    /// Creation time, by the proposer's clock.
    #[serde(with = "StoredTimestamp")]
    pub created_at: Timestamp,
}

impl VersionRecord {
    /// Returns this record without its secret.
    pub fn erased(&self) -> Self {
        Self {
            stage: VersionStage::Erased,
            sealed: Sealed::default(),
            ..*self
        }
    }
}

/// Lifecycle stage of a key version. New variants go at the end and need a new feature level.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum VersionStage {
    /// The version can decrypt but not yet encrypt, because some members may not have received it.
    Added,
    /// The version can decrypt. It also encrypts new data until a later version is activated.
    Used,
    /// Unusable until it is enabled again.
    Disabled,
    /// Unusable, and may be erased when the cluster clock reaches `until`.
    Removed {
        /// Earliest time at which the version may be erased, in hours on the cluster clock.
        until: u64,
    },
    /// The key material has been permanently erased.
    Erased,
}

/// A stored policy, with the fields that the API exposes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PolicyRecord {
    /// Patterns of allowed requests.
    pub allow: Vec<String>,
    /// Patterns of denied requests. They take precedence over `allow`.
    pub deny: Vec<String>,
    /// When the policy was written, by the proposer's clock.
    #[serde(with = "StoredTimestamp")]
    pub created_at: Timestamp,
    /// Identity that wrote the policy, possibly with a mark. Read it with [`Self::author`].
    pub created_by: String,
}

/// Mark before the author of a policy whose rules for KV secrets are active. No identity starts
/// with it, so a release without KV can't have stored it.
const GRANTS_SECRETS: &str = "kv:";

impl PolicyRecord {
    /// Returns this policy with active rules for KV secrets. Requires feature level 6.
    pub fn granting_secrets(self) -> Self {
        Self {
            created_by: format!("{GRANTS_SECRETS}{}", self.author()),
            ..self
        }
    }

    /// Returns whether the policy has active rules for KV secrets.
    pub fn grants_secrets(&self) -> bool {
        self.created_by.starts_with(GRANTS_SECRETS)
    }

    /// Returns the identity that wrote the policy.
    pub fn author(&self) -> &str {
        self.created_by.trim_start_matches(GRANTS_SECRETS)
    }

    /// Returns the feature level that a node needs in order to protect the policy.
    pub(crate) fn level(&self) -> Level {
        if self.grants_secrets() {
            SECRETS_LEVEL
        } else {
            0
        }
    }
}

/// Assignment of a policy to an identity.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AssignmentRecord {
    /// Name of the assigned policy. The policy is guaranteed to exist.
    pub policy: String,
    /// When the policy was assigned, by the proposer's clock.
    #[serde(with = "StoredTimestamp")]
    pub created_at: Timestamp,
    /// Identity that made the assignment.
    pub created_by: String,
}

/// Public information about one root key of the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RootKeyInfo {
    /// Sequence number of the root key, starting at 1.
    pub epoch: Epoch,
    /// ID of the root key. See [`keswick_crypto::at_rest::RootKeyId`].
    pub key_id: [u8; 8],
    /// Check value that only a holder of the root key can compute. See
    /// [`keswick_crypto::at_rest::Sealer::check_value`].
    pub check: [u8; 32],
}

/// A claim: an exclusive lock on a key name in the external keystore. Only its holder may change
/// that key. Another node can take the claim over and release it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClaimRecord {
    /// ID of the request that first acquired this lock.
    pub request_id: RequestId,
    /// Current lock holder, identified by the request ID that acquired or last took over the lock.
    /// Only the node that sent that request may use the lock.
    pub holder: RequestId,
    /// The change that the lock holder intends to make.
    pub change: PendingKeyChange,
    /// When the lock was acquired, according to the proposer's clock.
    #[serde(with = "StoredTimestamp")]
    pub created_at: Timestamp,
}

/// The pending change for which a [`ClaimRecord`] locks a key name.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PendingKeyChange {
    /// Store this encrypted value, unless the key exists.
    Create(Sealed),
    /// Delete the key.
    Delete,
    /// Copy the key to the destination keystore of a migration.
    Copy,
}

impl ClaimRecord {
    /// Returns the encrypted value of the key being created, or `None` for any other change.
    pub fn sealed(&self) -> Option<&Sealed> {
        match &self.change {
            PendingKeyChange::Create(sealed) => Some(sealed),
            PendingKeyChange::Delete | PendingKeyChange::Copy => None,
        }
    }
}

/// Where the cluster's keys are stored. Older data has a `bool` here, so the first two variants are
/// encoded like `false` and `true`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum KeyLocation {
    /// In the cluster.
    #[default]
    InCluster,
    /// In an external keystore.
    Elsewhere,
    /// Being migrated between the cluster and an external keystore.
    Migrating(Migration),
}

/// A migration of all keys. Until it ends, the source keystore has all keys and is authoritative.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Migration {
    /// Request ID of the proposal that started the migration.
    pub id: RequestId,
    /// Whether keys move into the cluster, rather than out to the external keystore.
    pub into_cluster: bool,
    /// Current phase of the migration.
    pub step: MigrationStep,
}

/// Phase of a migration.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MigrationStep {
    /// Waiting for earlier claims (locks on key names) to be released. New claims are rejected.
    Starting,
    /// Keys are being copied. Creations and deletions apply to both keystores.
    Copying,
    /// Both keystores have the same keys, except for names that are currently claimed (locked).
    Complete,
    /// Waiting for all claims (locks on key names) to be released before switching to the new
    /// keystore. New claims are rejected.
    CuttingOver,
    /// Waiting for all claims (locks on key names) to be released before abandoning the new
    /// keystore. New claims are rejected.
    RollingBack,
}

impl MigrationStep {
    /// Returns whether new claims (locks on key names) are rejected in this phase.
    pub fn is_draining(self) -> bool {
        matches!(self, Self::Starting | Self::CuttingOver | Self::RollingBack)
    }
}

/// Singleton record with the cluster-wide metadata.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) cluster_id: Option<ClusterId>,
    /// Root keys in use, with consecutive ascending epochs. The last one is current.
    pub(crate) roots: Vec<RootKeyInfo>,
    /// Counts the events that invalidate cached keys: deletions (including those in an external
    /// keystore), restores and migration steps.
    pub(crate) delete_epoch: u64,
    /// Number of request outcomes stored so far for detecting duplicate requests, including those
    /// since dropped.
    pub(crate) answers: u64,
    /// ID of the restore in progress.
    pub(crate) restoring: Option<RestoreId>,
    /// ID of the last successful restore.
    pub(crate) restored: Option<RestoreId>,
    /// Location of the keys.
    pub(crate) place: KeyLocation,
    /// The feature level of the cluster.
    #[serde(skip)]
    pub(crate) level: Level,
    /// IDs of the nodes that are permanently excluded from the cluster.
    #[serde(skip)]
    pub(crate) excluded: Vec<u64>,
    /// The cluster clock: hours that the cluster has been running.
    #[serde(skip)]
    pub(crate) hours: u64,
    /// Number of purges that asked all nodes to wipe a key or version from their disks.
    #[serde(skip)]
    pub(crate) purges: u64,
    /// Hours until `purges` increases because of deleted keys, or 0 if there are none to erase.
    #[serde(skip)]
    pub(crate) hours_until_erasure: u8,
    /// Text stored by [`Op::Note`](crate::Op::Note).
    #[cfg(debug_assertions)]
    #[serde(skip)]
    pub(crate) note: String,
}

/// Header encoding version that appends the feature level and the excluded nodes.
const LEVEL_VERSION: u8 = 2;

/// Header encoding version that also appends the cluster clock and the purge counter.
const HOURS_VERSION: u8 = 3;

/// Header encoding version that also appends the hours until the scheduled erasure.
const ERASURE_VERSION: u8 = 4;

/// Header encoding version that also appends the test-only note.
#[cfg(debug_assertions)]
const NOTE_VERSION: u8 = 5;

/// Fields that [`HOURS_VERSION`] appends: feature level, excluded nodes, cluster clock and purge
/// counter.
type HeaderExtension = (Level, Vec<u64>, u64, u64);

impl Header {
    /// Encodes the header in the oldest format that can represent it.
    pub(crate) fn encode(&self) -> Result<Vec<u8>, CodecError> {
        let later = || (self.level, &self.excluded, self.hours, self.purges);
        let erasure = self.hours_until_erasure;
        #[cfg(debug_assertions)]
        if !self.note.is_empty() {
            return codec::encode_as(NOTE_VERSION, &(self, later(), erasure, &self.note));
        }
        if erasure > 0 {
            return codec::encode_as(ERASURE_VERSION, &(self, later(), erasure));
        }

        match (self.level, self.hours, self.purges) {
            (0, 0, 0) => codec::encode(self),
            (level, 0, 0) => codec::encode_as(LEVEL_VERSION, &(self, level, &self.excluded)),
            _ => codec::encode_as(HOURS_VERSION, &(self, later())),
        }
    }

    /// Decodes the output of [`Self::encode`].
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        match codec::version(bytes)? {
            LEVEL_VERSION => {
                let (header, level, excluded): (Self, _, _) =
                    codec::decode_as(LEVEL_VERSION, bytes)?;
                Ok(header.with_extension((level, excluded, 0, 0)))
            }
            HOURS_VERSION => {
                let (header, later): (Self, HeaderExtension) =
                    codec::decode_as(HOURS_VERSION, bytes)?;
                Ok(header.with_extension(later))
            }
            ERASURE_VERSION => {
                let (header, later, hours_until_erasure): (Self, HeaderExtension, _) =
                    codec::decode_as(ERASURE_VERSION, bytes)?;
                Ok(Self {
                    hours_until_erasure,
                    ..header.with_extension(later)
                })
            }
            #[cfg(debug_assertions)]
            NOTE_VERSION => {
                let (header, later, hours_until_erasure, note): (Self, HeaderExtension, _, _) =
                    codec::decode_as(NOTE_VERSION, bytes)?;
                Ok(Self {
                    hours_until_erasure,
                    note,
                    ..header.with_extension(later)
                })
            }
            _ => codec::decode(bytes),
        }
    }

    fn with_extension(self, (level, excluded, hours, purges): HeaderExtension) -> Self {
        Self {
            level,
            excluded,
            hours,
            purges,
            ..self
        }
    }
}

/// The stored outcome of a request. It keeps a late duplicate from being applied again.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct StoredRequestOutcome {
    /// Sequence number. Outcomes with lower numbers are dropped first.
    pub(crate) sequence: u64,
    pub(crate) outcome: Outcome,
}

impl StoredRequestOutcome {
    pub(crate) fn is_rejection(&self) -> bool {
        matches!(self.outcome, Outcome::Rejected(_))
    }

    /// Returns the record name under which a request's outcome is stored.
    pub(crate) fn name(request_id: RequestId) -> String {
        format!("{request_id:032x}")
    }
}

/// Kind of a record.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum RecordKind {
    /// The cluster-wide metadata. Its record name is empty.
    Header,
    /// A [`PolicyRecord`], stored by policy name.
    Policy,
    /// An [`AssignmentRecord`], stored by identity.
    Identity,
    /// A [`KeyRecord`], stored by key name.
    Key,
    /// A [`ClaimRecord`], stored by key name.
    ClaimRecord,
    /// The outcome of a past request, stored by hex-encoded request ID.
    Answer,
    /// A [`VersionRecord`], stored by [`version_id`](crate::version_id).
    Version,
    /// [`KeySettings`](crate::KeySettings), stored by key name.
    Settings,
    /// The [`LastUse`](crate::LastUse) of a key version, stored by
    /// [`version_id`](crate::version_id).
    Use,
    /// A [`RemovedKeyRecord`](crate::RemovedKeyRecord), stored by
    /// [`removed_id`](crate::removed_id).
    Deleted,
    /// A version of a removed key, stored by `removed_id` and version number.
    RemovedVersion,
    /// [`KeyAttributes`](crate::KeyAttributes) of a current or removed key, stored by `removed_id`.
    Attributes,
    /// A [`MemberRecord`](crate::MemberRecord), stored by hex-encoded node ID.
    Member,
    /// An [`EssentialMark`](crate::EssentialMark), stored by key name.
    Essential,
    /// The only [`Sites`](crate::Sites) record.
    Sites,
    /// An [`AdminRecord`](crate::AdminRecord), stored by identity.
    Admin,
}

impl RecordKind {
    /// All kinds, in sort order.
    pub const ALL: [Self; 16] = [
        Self::Header,
        Self::Policy,
        Self::Identity,
        Self::Key,
        Self::ClaimRecord,
        Self::Answer,
        Self::Version,
        Self::Settings,
        Self::Use,
        Self::Deleted,
        Self::RemovedVersion,
        Self::Attributes,
        Self::Member,
        Self::Essential,
        Self::Sites,
        Self::Admin,
    ];

    /// Returns whether `name` is valid for a record of this kind.
    pub(crate) fn is_name(self, name: &str) -> bool {
        match self {
            Self::Header => name.is_empty(),
            Self::Policy
            | Self::Identity
            | Self::Member
            | Self::Answer
            | Self::Sites
            | Self::Admin => is_valid_name(name),
            Self::Key => is_valid_key_name(name) || is_valid_secret_name(name),
            Self::ClaimRecord | Self::Settings | Self::Essential => is_valid_key_name(name),
            Self::Version | Self::Use => parse_version_id(name).is_some(),
            Self::Deleted | Self::Attributes => parse_removed_id(name).is_some(),
            Self::RemovedVersion => parse_removed_version_id(name).is_some(),
        }
    }

    /// Returns the first byte of the encoded ID for records of this kind.
    fn tag(self) -> u8 {
        match self {
            Self::Header => 1,
            Self::Policy => 2,
            Self::Identity => 3,
            Self::Key => 4,
            Self::ClaimRecord => 5,
            Self::Answer => 6,
            Self::Version => 7,
            Self::Settings => 8,
            Self::Use => 9,
            Self::Deleted => 10,
            Self::RemovedVersion => 11,
            Self::Attributes => 12,
            Self::Member => 13,
            Self::Essential => 14,
            Self::Sites => 15,
            Self::Admin => 16,
        }
    }
}

/// ID of a record: its kind and name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct RecordId {
    /// Kind of the record.
    pub kind: RecordKind,
    /// Name of the record, unique within its kind.
    pub name: String,
}

impl RecordId {
    /// Creates the ID of the record with this `kind` and `name`.
    pub fn new(kind: RecordKind, name: &str) -> Self {
        Self {
            kind,
            name: name.to_owned(),
        }
    }

    /// Returns the name of the key that the record belongs to, or `None` if it belongs to no key.
    pub(crate) fn key_name(&self) -> Option<&str> {
        match self.kind {
            RecordKind::Header
            | RecordKind::Policy
            | RecordKind::Identity
            | RecordKind::Answer
            | RecordKind::Sites
            | RecordKind::Admin
            | RecordKind::Member => None,
            RecordKind::Key
            | RecordKind::ClaimRecord
            | RecordKind::Settings
            | RecordKind::Essential => Some(&self.name),
            RecordKind::Version
            | RecordKind::Use
            | RecordKind::Deleted
            | RecordKind::RemovedVersion
            | RecordKind::Attributes => Some(split_id(&self.name)?.0),
        }
    }

    /// Encodes the ID as one byte for the kind (1 to 16), followed by the name. The encoding
    /// preserves the sort order. The storage layer may use other first bytes for its own data.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(1 + self.name.len());
        bytes.push(self.kind.tag());
        bytes.extend_from_slice(self.name.as_bytes());
        bytes
    }

    /// Parses the output of [`Self::to_bytes`]. Returns `None` if `bytes` is not a valid ID.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let (tag, name) = bytes.split_first()?;
        let kind = RecordKind::ALL
            .into_iter()
            .find(|kind| kind.tag() == *tag)?;
        let name = str::from_utf8(name).ok()?;
        kind.is_name(name).then(|| Self::new(kind, name))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::keys::removed_keys::{removed_id, removed_version_id};
    use crate::keys::versions::version_id;

    #[test]
    fn ids_are_a_kind_and_a_name() {
        let id = RecordId::new(RecordKind::Key, "my-key");
        assert_eq!(id.to_bytes(), b"\x04my-key");
        assert_eq!(RecordId::new(RecordKind::Header, "").to_bytes(), [1]);
        for bytes in [
            b"".as_slice(),
            b"\x00a",
            b"\x0ca",
            b"\x07a",
            b"\x07a.00000000",
            b"\x0aa.00000001",
            b"\x0ba.00000000000000000000000000000001",
            b"\x07a.0000000A",
            b"\x07.00000002",
            b"\x01a",
            b"\x04",
            b"\x04-",
            b"\x04a b",
            b"\x04\xff",
        ] {
            assert_eq!(RecordId::parse(bytes), None, "{bytes:?}");
        }
        assert_eq!(RecordId::parse(&[4; 300]), None);
        let version = RecordId::parse(b"\x07my-key.0000000a");
        assert_eq!(
            version,
            Some(RecordId::new(RecordKind::Version, "my-key.0000000a"))
        );
    }

    proptest! {
        #[test]
        fn ids_sort_as_their_bytes(
            a in (0..12_usize, "[a-b]{1,3}", 1..4_u32),
            b in (0..12_usize, "[a-b]{1,3}", 1..4_u32),
        ) {
            let id = |(kind, name, number): (usize, String, u32)| match RecordKind::ALL[kind] {
                RecordKind::Header => RecordId::new(RecordKind::Header, ""),
                kind @ (RecordKind::Version | RecordKind::Use) => {
                    RecordId::new(kind, &version_id(&name, number))
                }
                kind @ (RecordKind::Deleted | RecordKind::Attributes) => {
                    RecordId::new(kind, &removed_id(&name, number.into()))
                }
                kind @ RecordKind::RemovedVersion => {
                    RecordId::new(kind, &removed_version_id(&name, number.into(), number))
                }
                kind => RecordId::new(kind, &name),
            };
            let (a, b) = (id(a), id(b));
            prop_assert_eq!(a.cmp(&b), a.to_bytes().cmp(&b.to_bytes()));
            prop_assert_eq!(RecordId::parse(&a.to_bytes()), Some(a));
        }
    }
}
