//! Connects each type of record to its kind, its limit, its map in the state, and its indexes.
//!
//! A KV secret is stored in the same records as a key. The types that hold encrypted values
//! therefore call `update_usage`, which tracks the number and the total size of the KV secrets.

use keswick_base::limits::{CLUSTER_KEYS_MAX, CLUSTER_RESPONSES_MAX, CLUSTER_VERSIONS_MAX};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::State;
use crate::keys::removed_keys::{RemovedKeyRecord, RemovedVersion};
use crate::keys::secrets::update_usage;
use crate::keys::settings::KeySettings;
use crate::keys::uses::LastUse;
use crate::limits::{
    CLUSTER_CLAIMS_MAX, CLUSTER_IDENTITIES_MAX, CLUSTER_POLICIES_MAX, CLUSTER_REMOVED_MAX,
};
use crate::record::{
    AssignmentRecord, ClaimRecord, KeyRecord, PolicyRecord, RecordKind, StoredRequestOutcome,
    VersionRecord,
};
use crate::record_map::{HeapSize, Map};

/// A record type that the state stores in a map by name.
pub(crate) trait Record: Serialize + DeserializeOwned + Clone + HeapSize {
    const KIND: RecordKind;

    /// Maximum number of records of this type.
    const COUNT_MAX: usize;

    /// Returns the map in which `state` holds the records of this type.
    fn map(state: &mut State) -> &mut Map<Self>;

    /// Updates secondary indexes. Called before the record `name` is set to `new`, or removed if
    /// `new` is `None`.
    fn index(_state: &mut State, _name: &str, _new: Option<&Self>) {}
}

impl Record for PolicyRecord {
    const KIND: RecordKind = RecordKind::Policy;
    const COUNT_MAX: usize = CLUSTER_POLICIES_MAX;

    fn map(state: &mut State) -> &mut Map<Self> {
        &mut state.policies
    }
}

impl Record for AssignmentRecord {
    const KIND: RecordKind = RecordKind::Identity;
    const COUNT_MAX: usize = CLUSTER_IDENTITIES_MAX;

    fn map(state: &mut State) -> &mut Map<Self> {
        &mut state.identities
    }

    fn index(state: &mut State, identity: &str, new: Option<&Self>) {
        if let Some(old) = state.identities.get(identity) {
            let assigned = (old.policy.clone(), identity.to_owned());
            state.assignees.remove_mut(&assigned);
        }

        if let Some(new) = new {
            let assigned = (new.policy.clone(), identity.to_owned());
            state.assignees.insert_mut(assigned);
        }
    }
}

impl Record for KeyRecord {
    const KIND: RecordKind = RecordKind::Key;
    const COUNT_MAX: usize = CLUSTER_KEYS_MAX;

    fn map(state: &mut State) -> &mut Map<Self> {
        &mut state.keys
    }

    fn index(state: &mut State, id: &str, new: Option<&Self>) {
        update_usage(state, id, new, Self::sealed_bytes);
    }
}

impl Record for ClaimRecord {
    const KIND: RecordKind = RecordKind::ClaimRecord;
    const COUNT_MAX: usize = CLUSTER_CLAIMS_MAX;

    fn map(state: &mut State) -> &mut Map<Self> {
        &mut state.claims
    }
}

impl Record for StoredRequestOutcome {
    const KIND: RecordKind = RecordKind::Answer;
    const COUNT_MAX: usize = CLUSTER_RESPONSES_MAX;

    fn map(state: &mut State) -> &mut Map<Self> {
        &mut state.answers
    }
}

impl Record for VersionRecord {
    const KIND: RecordKind = RecordKind::Version;
    const COUNT_MAX: usize = CLUSTER_VERSIONS_MAX;

    fn map(state: &mut State) -> &mut Map<Self> {
        &mut state.versions
    }

    fn index(state: &mut State, id: &str, new: Option<&Self>) {
        update_usage(state, id, new, |version| version.sealed.len());
    }
}

impl Record for KeySettings {
    const KIND: RecordKind = RecordKind::Settings;
    const COUNT_MAX: usize = CLUSTER_KEYS_MAX;

    fn map(state: &mut State) -> &mut Map<Self> {
        &mut state.settings
    }
}

impl Record for LastUse {
    const KIND: RecordKind = RecordKind::Use;
    // Each key can have one record for its first version, and one that stores the hour after which
    // all of its uses are recorded. Each later version can have one more.
    const COUNT_MAX: usize = 2 * CLUSTER_KEYS_MAX + CLUSTER_VERSIONS_MAX;

    fn map(state: &mut State) -> &mut Map<Self> {
        &mut state.uses
    }
}

impl Record for RemovedKeyRecord {
    const KIND: RecordKind = RecordKind::Deleted;
    const COUNT_MAX: usize = CLUSTER_REMOVED_MAX;

    fn map(state: &mut State) -> &mut Map<Self> {
        &mut state.deleted
    }

    fn index(state: &mut State, id: &str, new: Option<&Self>) {
        update_usage(state, id, new, |removed| removed.key.sealed_bytes());
    }
}

impl Record for RemovedVersion {
    const KIND: RecordKind = RecordKind::RemovedVersion;
    const COUNT_MAX: usize = CLUSTER_VERSIONS_MAX;

    fn map(state: &mut State) -> &mut Map<Self> {
        &mut state.removed_versions
    }

    fn index(state: &mut State, id: &str, new: Option<&Self>) {
        update_usage(state, id, new, |version| version.0.sealed.len());
    }
}
