//! The part of the state that a snapshot file saves, and the digests that compare states.
//!
//! A *snapshot file* is a backup, which can be restored into another cluster. Unlike a Raft
//! snapshot, it leaves out records such as those of the members.

use std::fmt;
use std::sync::Arc;

use sha2::{Digest, Sha256};

use super::State;
use crate::image;
use crate::record::{Digest32, Header, KeyLocation, KeyRecord};
use crate::record_map::Map;

/// Identifies everything that a restore loads, and the location of the keys. A *current snapshot
/// file* is one that has the digest of the cluster's state.
///
/// The digests of the records are added up, so that a file can be read in parts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RestoredDigest {
    /// Sum for the records that belong to a key name.
    keys: u128,
    /// Sum for the other records, which every part has.
    shared: u128,
    /// Whether the keys are in an external keystore, and so not in the file.
    pub keys_elsewhere: bool,
}

impl RestoredDigest {
    /// Adds the digest of another [part](crate::image::Selection::Part) of the same file.
    pub fn add_part(&mut self, part: Self) {
        let keys = self.keys.wrapping_add(part.keys);
        *self = Self { keys, ..part };
    }
}

impl fmt::Display for RestoredDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.keys.wrapping_add(self.shared))
    }
}

/// Changes whenever the [`RestoredDigest`] may have changed. It is valid only in this process.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RestoredRevision {
    header: Arc<Header>,
    maps: [u64; 8],
}

impl State {
    /// Returns the SHA-256 digest of all records, which is equal on all nodes that have applied the
    /// same commands. Reads the whole state.
    ///
    /// Each record is hashed in the encoding of a snapshot image, see [`crate::image`].
    pub fn digest(&self) -> Digest32 {
        let mut hash = Sha256::new();
        for (id, value) in self.records() {
            hash.update(image::prefix(&id, &value));
            hash.update(&value);
        }
        hash.finalize().into()
    }

    /// Returns the SHA-256 digest of the data that is restored from a snapshot file: cluster ID,
    /// root keys, policies, identities, and keys with their versions.
    ///
    /// Claims and remembered request outcomes are not included. Reads the whole state.
    pub fn content_digest(&self) -> Digest32 {
        let header = Header {
            cluster_id: self.header.cluster_id,
            roots: self.header.roots.clone(),
            ..Header::default()
        };
        self.content(header).digest()
    }

    /// Returns the digest that says whether a snapshot file is current. Reads the whole state.
    pub fn restored_digest(&self) -> RestoredDigest {
        let mut digest = RestoredDigest {
            keys_elsewhere: self.keys_elsewhere(),
            ..RestoredDigest::default()
        };
        for (id, value) in self.restored().records() {
            let hash = Sha256::new_with_prefix(image::prefix(&id, &value)).chain_update(&value);
            let hash: Digest32 = hash.finalize().into();
            let summand = u128::from_le_bytes(std::array::from_fn(|index| hash[index]));

            let sum = match id.key_name() {
                Some(_) => &mut digest.keys,
                None => &mut digest.shared,
            };
            *sum = sum.wrapping_add(summand);
        }
        digest
    }

    /// Returns the value by which [`Self::restored_digest`] can be cached. Reads no record.
    pub fn restored_revision(&self) -> RestoredRevision {
        let restored = self.restored();
        RestoredRevision {
            maps: [
                restored.policies.revision,
                restored.identities.revision,
                restored.keys.revision,
                restored.versions.revision,
                restored.settings.revision,
                restored.deleted.revision,
                restored.removed_versions.revision,
                restored.attributes.revision,
            ],
            header: restored.header,
        }
    }

    /// Returns what a restore would load from a snapshot of this state, with the location of the
    /// keys and without the cluster clock.
    fn restored(&self) -> Self {
        let header = Header {
            cluster_id: self.header.cluster_id,
            roots: self.header.roots.clone(),
            place: self.header.place,
            ..Header::default()
        };
        Self {
            keys: self.saved_keys(),
            ..self.content(header)
        }
    }

    /// Returns the keys that a snapshot file saves. It omits them during a migration into the
    /// cluster, because they are only a copy of the external keystore and may be incomplete.
    fn saved_keys(&self) -> Map<KeyRecord> {
        match self.key_location() {
            KeyLocation::Migrating(migration) if migration.into_cluster => Map::default(),
            _ => self.keys.clone(),
        }
    }

    /// Returns a copy of the state with the given header, keeping only the records that are
    /// restored from a snapshot file.
    fn content(&self, header: Header) -> Self {
        Self {
            header: Arc::new(header),
            policies: self.policies.clone(),
            identities: self.identities.clone(),
            assignees: self.assignees.clone(),
            keys: self.keys.clone(),
            versions: self.versions.clone(),
            settings: self.settings.clone(),
            deleted: self.deleted.clone(),
            removed_versions: self.removed_versions.clone(),
            attributes: self.attributes.clone(),
            aliases: self.aliases.clone(),
            attribute_bytes: self.attribute_bytes,
            secret_usage: self.secret_usage.clone(),
            claims: Map::default(),
            answers: Map::default(),
            uses: Map::default(),
            members: Map::default(),
            essential: Map::default(),
            sites: Map::default(),
            admins: Map::default(),
        }
    }

    /// Returns the state to save in a snapshot file: the records that a restore loads, and also the
    /// claims and the remembered outcomes of successful requests.
    pub fn for_snapshot(&self) -> Self {
        // Key versions, settings and removed keys have deadlines on the cluster clock, so it must
        // be saved with such records. Otherwise it is reset like the fields below.
        let has_records_with_deadlines = self.needs_versions();
        let cluster_clock_hours = if has_records_with_deadlines {
            self.hours()
        } else {
            0
        };

        // Reset the header fields that older releases don't know, so that they can read the
        // snapshot file.
        let header = Header {
            level: 0,
            excluded: Vec::new(),
            hours: cluster_clock_hours,
            purges: 0,
            hours_until_erasure: 0,
            #[cfg(debug_assertions)]
            note: String::new(),
            ..Header::clone(&self.header)
        };

        // `answers` maps request IDs to remembered outcomes. Leave out the rejections, because the
        // first release can't decode all of them.
        let mut successes = self.answers.clone();
        let rejections = self
            .answers
            .iter()
            .filter(|(_, outcome)| outcome.is_rejection());
        for (request_id, _) in rejections {
            successes.remove_mut(request_id);
        }

        Self {
            keys: self.saved_keys(),
            claims: self.claims.clone(),
            answers: successes,
            ..self.content(header)
        }
    }
}

#[cfg(test)]
mod tests;
