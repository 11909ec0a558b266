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

/// Usual length of a key version's ID.
const VERSION_ID_BYTES: usize = 44;

/// Usual length of an identity: a SHA-256 digest in hex.
const IDENTITY_BYTES: usize = 64;

/// Memory for the record of a key version's last use.
const USE_BYTES: usize = entry_bytes::<LastUse>(VERSION_ID_BYTES);

/// Additional memory that each record needs in the index of the database, and in the lists of keys
/// for a snapshot.
const INDEX_BYTES: usize = 160;

/// Memory of the smallest node of a `BTreeMap` of two strings, which has space for 11 entries.
const TAG_NODE_BYTES: usize = 640;

/// Number of entries that is assumed for each node of a `BTreeMap`, which is about half full at
/// least.
const ENTRIES_PER_TAG_NODE: usize = 6;

impl State {
    /// Returns the most memory that a node needs for this state.
    ///
    /// The peak is reached while the node reads a snapshot, and so holds a second state. Records
    /// that are equal in both states share their memory. The estimate allows for two thirds of the
    /// records to differ.
    ///
    /// The estimate also includes the last-use records that don't exist yet. Using a key creates
    /// them, and is never refused for lack of memory.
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
        let record_bytes = maps.map(|(count, state_bytes)| {
            let snapshot_bytes = state_bytes / 3 * 2;
            state_bytes + snapshot_bytes + count * INDEX_BYTES
        });

        // Each key can have two records in `uses`: the last use of its first version, and the hour
        // at which the tracking of its uses began. Each later version can have one more. The map
        // `keys` also holds the KV secrets, which are subtracted here.
        let key_count = keys.size() - secret_usage.count;
        let possible_uses = 2 * key_count + versions.size();
        let use_bytes = uses.memory_bytes().max(possible_uses * USE_BYTES);

        // Requests are authorized with a copy of the policies and identities. After a Raft
        // snapshot, a second copy is made before the first one is freed.
        let authorizer_bytes = 2 * policies.memory_bytes() + identities.memory_bytes();

        // An edit copies all attributes of its key, while a snapshot may hold the former ones.
        let copied_bytes = attributes.memory_bytes();

        (record_bytes.iter().sum::<usize>() + use_bytes + authorizer_bytes + copied_bytes) as u64
    }

    /// Returns the total memory of the records of a snapshot that were replaced or removed in this
    /// process. Its increase is the most that an earlier copy of the state keeps from being freed.
    pub fn released_bytes(&self) -> u64 {
        let maps = [
            self.policies.released_bytes,
            self.identities.released_bytes,
            self.keys.released_bytes,
            self.versions.released_bytes,
            self.settings.released_bytes,
            self.deleted.released_bytes,
            self.removed_versions.released_bytes,
            self.attributes.released_bytes,
        ];
        maps.into_iter().fold(0, usize::wrapping_add) as u64
    }
}

impl HeapSize for Sealed {
    fn heap_bytes(&self) -> usize {
        // The ciphertext is in an `Arc`, whose allocation starts with two counters.
        let reference_counts = 2 * size_of::<usize>();
        allocated(reference_counts + self.len())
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
        // The index `State::assignees` has a second copy of the identity and the policy name.
        let index_bytes = entry_bytes::<String>(IDENTITY_BYTES) + self.policy.heap_bytes();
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
        let nodes = self.tags.len().div_ceil(ENTRIES_PER_TAG_NODE)
            + self.aliases.len().div_ceil(ENTRIES_PER_TAG_NODE);
        texts.map(String::heap_bytes).sum::<usize>() + nodes * TAG_NODE_BYTES
    }
}

// No heap memory is counted for these types: they own none, or a cluster has only a few of them.
impl HeapSize for AdminRecord {}
impl HeapSize for EssentialMark {}
impl HeapSize for KeySettings {}
impl HeapSize for LastUse {}
impl HeapSize for MemberRecord {}
impl HeapSize for Sites {}
impl HeapSize for StoredRequestOutcome {}
