//! Estimates the memory that a node needs for the state. The estimate is the same on all nodes
//! that run one release, but it is not replicated, and never decides the outcome of a command.

use crate::admins::AdminRecord;
use crate::keys::attributes::KeyAttributes;
use crate::keys::essential::EssentialMark;
use crate::keys::removed_keys::{RemovedKeyRecord, RemovedVersion};
use crate::keys::settings::KeySettings;
use crate::keys::uses::LastUse;
use crate::members::MemberRecord;
use crate::record::{
    AssignmentRecord, ClaimRecord, KeyRecord, PolicyRecord, Sealed, SealedVersion,
    StoredRequestOutcome, VersionRecord,
};
use crate::record_map::{HeapSize, allocated, entry_bytes};
use crate::sites::Sites;
use crate::state::State;

/// Memory for the record of a key version's last use, with a name of the usual length.
const USE_BYTES: usize = entry_bytes::<LastUse>(44);

/// Memory for each record outside the state: the index of the database, and the lists of keys that
/// a snapshot needs.
const INDEX_BYTES: usize = 160;

/// Memory of the smallest node of a `BTreeMap` of two strings, which has space for 11 entries.
const TAG_NODE_BYTES: usize = 640;

impl State {
    /// Returns the most memory that a node needs for this state.
    ///
    /// A snapshot that a node reads shares its records with the state. The estimate allows for two
    /// thirds of them to differ. It also includes the records of future key uses, because reads
    /// create them and are never refused.
    pub fn peak_memory_bytes(&self) -> u64 {
        let Self {
            header: _,
            policies,
            identities,
            assignees: _,
            keys,
            claims,
            answers: _,
            versions,
            settings,
            uses,
            deleted,
            removed_versions,
            attributes,
            members: _,
            essential: _,
            sites: _,
            admins: _,
            aliases,
            attribute_bytes: _,
            secret_usage,
        } = self;

        let maps = [
            (policies.size(), policies.memory_bytes()),
            (identities.size(), identities.memory_bytes()),
            (keys.size(), keys.memory_bytes()),
            (claims.size(), claims.memory_bytes()),
            (versions.size(), versions.memory_bytes()),
            (settings.size(), settings.memory_bytes()),
            (deleted.size(), deleted.memory_bytes()),
            (removed_versions.size(), removed_versions.memory_bytes()),
            (attributes.size(), attributes.memory_bytes()),
            (aliases.size(), aliases.memory_bytes()),
        ];
        let record_bytes = maps.map(|(count, bytes)| bytes + bytes / 3 * 2 + count * INDEX_BYTES);

        // A key has a record for each used version, and one for the start of the recording.
        let possible_uses = 2 * (keys.size() - secret_usage.count) + versions.size();
        let use_bytes = uses.memory_bytes().max(possible_uses * USE_BYTES);

        (record_bytes.iter().sum::<usize>() + use_bytes) as u64
    }
}

impl HeapSize for Sealed {
    fn heap_bytes(&self) -> usize {
        allocated(2 * size_of::<usize>() + self.len())
    }
}

impl HeapSize for SealedVersion {
    fn heap_bytes(&self) -> usize {
        self.sealed.heap_bytes()
    }
}

impl HeapSize for KeyRecord {
    fn heap_bytes(&self) -> usize {
        self.versions.heap_bytes()
    }
}

impl HeapSize for VersionRecord {
    fn heap_bytes(&self) -> usize {
        self.sealed.heap_bytes()
    }
}

impl HeapSize for RemovedKeyRecord {
    fn heap_bytes(&self) -> usize {
        self.key.heap_bytes()
    }
}

impl HeapSize for RemovedVersion {
    fn heap_bytes(&self) -> usize {
        self.0.heap_bytes()
    }
}

impl HeapSize for ClaimRecord {
    fn heap_bytes(&self) -> usize {
        self.sealed().map_or(0, Sealed::heap_bytes)
    }
}

impl HeapSize for PolicyRecord {
    fn heap_bytes(&self) -> usize {
        self.allow.heap_bytes() + self.deny.heap_bytes() + self.created_by.heap_bytes()
    }
}

impl HeapSize for AssignmentRecord {
    fn heap_bytes(&self) -> usize {
        let index_bytes = entry_bytes::<String>(64) + self.policy.heap_bytes();
        self.policy.heap_bytes() + self.created_by.heap_bytes() + index_bytes
    }
}

impl HeapSize for KeyAttributes {
    fn heap_bytes(&self) -> usize {
        let texts = self
            .tags
            .iter()
            .flat_map(|(name, value)| [name, value])
            .chain(&self.aliases)
            .chain([&self.description]);
        // A node of a `BTreeMap` is at least half full.
        let nodes = self.tags.len().div_ceil(6) + self.aliases.len().div_ceil(6);
        texts.map(String::heap_bytes).sum::<usize>() + nodes * TAG_NODE_BYTES
    }
}

impl HeapSize for AdminRecord {}
impl HeapSize for EssentialMark {}
impl HeapSize for KeySettings {}
impl HeapSize for LastUse {}
impl HeapSize for MemberRecord {}
impl HeapSize for Sites {}
impl HeapSize for StoredRequestOutcome {}
