//! The ID of a record, and the bytes under which the record is stored.
//!
//! A KV secret is stored in the same kinds of records as a key, under a name that no key can have.
//!
//! Three functions build the names of records that belong to a key. `KEY_ID` is the
//! [key ID](crate::RequestId).
//!
//! ```text
//! version_id            STEM.VERSION           (the version in 8 hex digits)
//! removed_id            STEM.KEY_ID            (the ID in 32 hex digits)
//! removed_version_id    STEM.KEY_ID.VERSION
//! ```
//!
//! `STEM` is the key's name, enclosed in tildes if it has dots or belongs to a KV secret.

use keswick_base::name::{is_valid_key_name, is_valid_name};
use keswick_base::secret_path::is_valid_secret_name;

use crate::keys::id_stem::split_id;
use crate::keys::removed_keys::{parse_removed_id, parse_removed_version_id};
use crate::keys::versions::parse_version_id;

/// Kind of a record.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum RecordKind {
    /// The cluster-wide metadata. Its record name is empty.
    Header,
    /// A [`PolicyRecord`](crate::PolicyRecord), stored by policy name.
    Policy,
    /// An [`AssignmentRecord`](crate::AssignmentRecord), stored by identity.
    Identity,
    /// A [`KeyRecord`](crate::KeyRecord), stored by key name.
    Key,
    /// A [`ClaimRecord`](crate::ClaimRecord), which locks a key name in an external keystore. It is
    /// stored by key name.
    ClaimRecord,
    /// The outcome of a past request, which a retry of that request gets again. It is stored by
    /// hex-encoded request ID.
    Answer,
    /// A [`VersionRecord`](crate::VersionRecord), stored by [`version_id`](crate::version_id).
    Version,
    /// [`KeySettings`](crate::KeySettings), stored by key name.
    Settings,
    /// The [`LastUse`](crate::LastUse) of a key version, stored by
    /// [`version_id`](crate::version_id).
    Use,
    /// A [`RemovedKeyRecord`](crate::RemovedKeyRecord), stored by
    /// [`removed_id`](crate::removed_id).
    Deleted,
    /// A version of a removed key, stored by `removed_version_id`.
    RemovedVersion,
    /// [`KeyAttributes`](crate::KeyAttributes) of a key. They are stored by `removed_id` even while
    /// the key is current, so that they can stay in place when it is removed.
    Attributes,
    /// A [`MemberRecord`](crate::MemberRecord), stored by hex-encoded node ID.
    Member,
    /// An [`EssentialMark`](crate::EssentialMark). It is stored by key name.
    Essential,
    /// The single [`Sites`](crate::Sites) record, which groups the members by location.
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
            // KV secrets have no records of these kinds.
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

        // The first byte is the tag of the kind, see `RecordKind::tag`.
        let invalid_ids: [(&str, &[u8]); 14] = [
            ("no tag", b""),
            ("unknown tag", b"\x00a"),
            ("attributes without a request ID", b"\x0ca"),
            ("version without a number", b"\x07a"),
            ("version 0", b"\x07a.00000000"),
            ("removed key with a short request ID", b"\x0aa.00000001"),
            (
                "removed version without a number",
                b"\x0ba.00000000000000000000000000000001",
            ),
            ("version in upper case", b"\x07a.0000000A"),
            ("version without a key name", b"\x07.00000002"),
            ("header with a name", b"\x01a"),
            ("key without a name", b"\x04"),
            ("key named with a hyphen only", b"\x04-"),
            ("key name with a space", b"\x04a b"),
            ("key name that is not UTF-8", b"\x04\xff"),
        ];
        for (case, bytes) in invalid_ids {
            assert_eq!(RecordId::parse(bytes), None, "{case}");
        }
        // A key whose name is invalid and too long.
        assert_eq!(RecordId::parse(&[4; 300]), None);

        let version = RecordId::parse(b"\x07my-key.0000000a");
        assert_eq!(
            version,
            Some(RecordId::new(RecordKind::Version, "my-key.0000000a"))
        );
    }

    proptest! {
        /// Each input is an index into `RecordKind::ALL`, a name, and a number that serves as the
        /// version number and the request ID.
        #[test]
        fn ids_sort_as_their_bytes(
            a in (0..RecordKind::ALL.len(), "[a-b]{1,3}", 1..4_u32),
            b in (0..RecordKind::ALL.len(), "[a-b]{1,3}", 1..4_u32),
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
