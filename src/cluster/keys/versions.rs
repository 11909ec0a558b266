//! Decrypts the stored versions of keys, and converts them to what clients see.
//!
//! The first version of a key is stored in the key's own record, and each later version has a
//! record of its own.
//!
//! An [added key](keswick_state_machine::RemovedStage::Added) has nothing to do with
//! `VersionStage::Added`, the stage of a new version that only decrypts.

use keswick_base::clock::Timestamp;
use keswick_crypto::any_key::AnyVersion;
use keswick_crypto::key_version::KeyVersion;
use keswick_crypto::secret_value::SecretValue;
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_keystore::versions::{
    self as stored, ScheduledRotation, StoredKey, StoredVersion, VersionState,
};
use keswick_state_machine::{
    KeyRecord, KeySettings, LastUse, RECORDING_START, Sealed, SealedVersion, State, VersionStage,
    WholeKey,
};

use crate::keys::keystore::RaftKeyStore;
use crate::replica::Replica;
use crate::root_key::records::{KEY_KIND, open_version, seal_version};
use crate::root_key::seals::{RecordSealer, SealError};

/// Returns the encrypted first version of a key, which is the only version in the key's `record`. A
/// record without one is damaged, and fails like a ciphertext that names no root key.
pub(super) fn first_version(record: &KeyRecord) -> Result<&SealedVersion, SealError> {
    record.latest().ok_or(SealError::UnknownEpoch(None))
}

/// Returns the time since which all uses of the key `name` have been recorded, if that is known.
fn uses_recorded_since(state: &State, name: &str) -> Option<Timestamp> {
    // `RECORDING_START` is no real version. Its "last use" is the hour in which recording began.
    let first_hour = state.last_use(name, RECORDING_START)?.hour;
    let first_full_hour = i64::from(first_hour) + 1;
    Some(Timestamp::from_seconds(first_full_hour * 3600))
}

/// Converts a key's last-use time from hours since the Unix epoch to a timestamp.
fn last_use(last: LastUse) -> stored::LastUse {
    stored::LastUse {
        at: Timestamp {
            seconds: i64::from(last.hour) * 3600,
            nanos: 0,
        },
        operations: last.operations,
    }
}

/// Converts a stored stage to the state that clients see. The expiry of a removed version becomes
/// the number of hours that are left.
fn version_state(state: &State, stage: VersionStage) -> VersionState {
    match stage {
        VersionStage::Added => VersionState::Added,
        VersionStage::Used => VersionState::Enabled,
        VersionStage::Disabled => VersionState::Disabled,
        VersionStage::Removed { until } => VersionState::Removed {
            hours: until.saturating_sub(state.hours()),
        },
        VersionStage::Erased => VersionState::Erased,
    }
}

impl<R: Replica> RaftKeyStore<R> {
    /// Decrypts the key `name` with all its versions, and the
    /// [removed keys](keswick_state_machine::RemovedKeyRecord) that were added to it. Returns
    /// `None` if there is no such key.
    pub(crate) fn open_all_versions(
        &self,
        state: &State,
        name: &str,
    ) -> Result<Option<StoredKey>, SealError> {
        let Some(key) = state.whole_key(name) else {
            return Ok(None);
        };

        let mut added = Vec::new();
        for (id, record) in state.added_keys(name, key.id()) {
            let Some(mut added_key) = state.removed_key(name, id) else {
                continue;
            };
            // Only the settings of the current key apply.
            added_key.key.settings = KeySettings::default();
            let opened = self.open_key(state, name, added_key.key)?;
            let provides_hmac_key = record.provides_hmac_key();
            added.push((opened, provides_hmac_key));
        }

        let mut opened = self.open_key(state, name, key)?;
        opened.uses_recorded_since = uses_recorded_since(state, name);
        Ok(Some(StoredKey { added, ..opened }))
    }

    /// Decrypts a current or removed key.
    fn open_key(&self, state: &State, name: &str, key: WholeKey) -> Result<StoredKey, SealError> {
        let WholeKey {
            record,
            versions,
            settings,
            last_uses,
            attributes,
        } = key;

        let last_use_of = |number: u32| {
            let index = last_uses
                .binary_search_by_key(&number, |(used, _)| *used)
                .ok()?;
            Some(last_use(last_uses.get(index)?.1))
        };

        let sealed = &first_version(&record)?.sealed;
        let value = self.seals.open(state, KEY_KIND, name, sealed)?;
        let mut opened = StoredKey {
            first_use: last_use_of(FIRST_VERSION),
            is_disabled: settings.is_disabled,
            attributes: attributes.unwrap_or_default(),
            schedule: settings.schedule.map(|schedule| ScheduledRotation {
                every: schedule.every,
                next: schedule.next.saturating_sub(state.hours()),
            }),
            ..StoredKey::from(value)
        };

        for (number, version) in versions {
            let visible_state = version_state(state, version.stage);
            // A version record of the first version holds only its stage. Its value was read above.
            if number == FIRST_VERSION {
                opened.first = visible_state;
                continue;
            }

            // An erased version has no ciphertext.
            let value = if version.sealed.is_empty() {
                None
            } else {
                Some(open_version(
                    &self.seals,
                    state,
                    name,
                    number,
                    &version.sealed,
                )?)
            };
            opened.later.push(StoredVersion {
                number,
                value,
                state: visible_state,
                created_at: version.created_at,
                last_use: last_use_of(number),
            });
        }

        Ok(opened)
    }
}

/// Decrypts the first version of the key `name`. Returns `None` if its value is not a valid
/// encryption key.
pub(crate) fn decode_first_version(
    seals: &RecordSealer,
    state: &State,
    name: &str,
    record: &KeyRecord,
) -> Result<Option<KeyVersion>, SealError> {
    let first = first_version(record)?;
    let value = open_version(seals, state, name, FIRST_VERSION, &first.sealed)?;
    Ok(KeyVersion::decode(value.expose()).ok())
}

/// Builds the encrypted placeholder for the erased first version of `record`. The placeholder lacks
/// the original secret key, but keeps the HMAC key, the creation time and the owner, which always
/// come from the first version.
pub(crate) fn erased_first_version(
    seals: &RecordSealer,
    state: &State,
    name: &str,
    record: &KeyRecord,
) -> Result<Sealed, SealError> {
    let first = first_version(record)?;
    let value = open_version(seals, state, name, FIRST_VERSION, &first.sealed)?;

    // A KV secret is stored like a key, but has its own encoding.
    if let Some(secret) = SecretValue::decode(value.expose()) {
        return seal_version(seals, state, name, FIRST_VERSION, &secret.erased().encode());
    }

    let invalid = |error: &dyn std::error::Error| SealError::InvalidKey(error.to_string());
    let version = AnyVersion::decode(value.expose()).map_err(|error| invalid(&error))?;
    let erased = version
        .encode_without_key()
        .map_err(|error| invalid(&error))?;

    seal_version(seals, state, name, FIRST_VERSION, &erased)
}
