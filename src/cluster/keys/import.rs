//! Stores a key from Vault with all its versions and settings, in one log entry.

use keswick_base::clock::Timestamp;
use keswick_base::limits::CLUSTER_KEYS_MAX;
use keswick_base::secret::SecretBytes;
use keswick_crypto::signing::SigningKeyVersion;
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_keystore::StoreError;
use keswick_keystore::versions::{StoredVersion, VersionState, import_unsupported};
use keswick_raft::{ProposeError, request_id};
use keswick_state_machine::{
    KeyEdit, KeyKind, KeyRecord, KeySettings, MergedKey, MergedRecord, Op, Rejection, Sealed,
    State, VersionRecord, VersionStage,
};

use crate::error::{CLUSTER_STORE, failed, propose_error};
use crate::keys::keystore::RaftKeyStore;
use crate::keys::memory::check_memory;
use crate::replica::Replica;
use crate::root_key::records::{open_version, seal_version};
use crate::root_key::seals::{RecordSealer, SealError};

/// Checks that the cluster's condition allows an import of the key `name`. It doesn't while the
/// keys are in an external keystore, or during a migration, a restore or a takeover.
pub(crate) fn check_may_import(state: &State, name: &str) -> Result<(), StoreError> {
    let id = request_id().map_err(propose_error)?;
    let creation = Op::CreateKey {
        name: name.to_owned(),
        record: KeyRecord {
            request_id: id,
            versions: Vec::new(),
            created_at: Timestamp::ZERO,
            kind: KeyKind::Encryption,
        },
    };

    state
        .check_preconditions(id, &creation)
        .map_err(|rejection| match rejection {
            Rejection::OtherPlace => import_unsupported(CLUSTER_STORE),
            rejection => propose_error(ProposeError::Rejected(rejection)),
        })
}

/// Returns the number and the value of each version of the removed keys with the name `name`.
pub(crate) fn removed_versions(
    state: &State,
    seals: &RecordSealer,
    name: &str,
) -> Result<Vec<(u32, SecretBytes)>, SealError> {
    let mut versions = Vec::new();
    for mut removed in state.named_keys(name).removed {
        for (number, sealed) in removed.key.material_mut() {
            versions.push((number, open_version(seals, state, name, number, sealed)?));
        }
    }
    Ok(versions)
}

/// Checks that the cluster would store a new key now, so that an import can find that out before it
/// makes a key exportable at the source server.
pub(crate) async fn check_accepts_keys(replica: &impl Replica) -> Result<(), StoreError> {
    check_memory(replica).await?;
    if replica.with_state(|state| state.counts().keys) >= CLUSTER_KEYS_MAX {
        return Err(propose_error(ProposeError::Rejected(Rejection::TooMany)));
    }

    // Only a committed log entry shows that enough disks have space. So propose an operation that
    // changes nothing: the release of a lock on the empty key name, which never exists. The state
    // machine rejects it, but only after the entry has been committed.
    let op = Op::ReleaseClaim {
        name: String::new(),
        holder: 0,
    };
    let id = request_id().map_err(propose_error)?;
    match replica.propose(id, op).await {
        Ok(_) | Err(ProposeError::Rejected(_)) => Ok(()),
        Err(error) => Err(propose_error(error)),
    }
}

impl<R: Replica> RaftKeyStore<R> {
    /// Creates the key `name` with `versions`, and applies `edit` to it.
    pub(crate) async fn import(
        &self,
        name: &str,
        versions: &[StoredVersion],
        edit: &KeyEdit,
    ) -> Result<(), StoreError> {
        let first = versions
            .first()
            .and_then(|first| first.value.as_ref())
            .ok_or_else(|| StoreError::Refused("the key has no first version".to_owned()))?;
        let signing_type = SigningKeyVersion::decode(first.expose())
            .ok()
            .map(|first| first.public_key.key_type);

        self.catch_up().await?;
        self.check_new_attributes(name, edit)?;

        // `create_sealed` encrypts the first version, and passes the key's record to this closure.
        // The import reuses `MergeKeys`, because that operation stores a key with all its versions.
        let create = |name: String, record: KeyRecord| {
            let record = match signing_type {
                Some(key_type) => record.marked_as_signing(key_type),
                None => record.marked_as_imported(),
            };

            // An enabled first version has no version record.
            let versions_with_record = versions.iter().filter(|version| {
                (version.number, version.state) != (FIRST_VERSION, VersionState::Enabled)
            });
            let records = versions_with_record
                .map(|version| Ok((version.number, self.version_record(&name, version)?)));

            let key = MergedKey {
                record: MergedRecord::Current(record, KeySettings::default()),
                versions: records.collect::<Result<_, StoreError>>()?,
            };
            Ok(Op::MergeKeys {
                name,
                keys: vec![key],
            })
        };

        self.create_sealed(name, first, create, Some(edit)).await
    }

    fn version_record(
        &self,
        name: &str,
        version: &StoredVersion,
    ) -> Result<VersionRecord, StoreError> {
        // The sealed value stays empty for an erased version, which has no value, and for the first
        // version, whose value is in the key's own record.
        let sealed = match &version.value {
            Some(value) if version.number != FIRST_VERSION => self
                .raft
                .with_state(|state| seal_version(&self.seals, state, name, version.number, value))
                .map_err(failed)?,
            _ => Sealed::default(),
        };

        Ok(VersionRecord {
            request_id: request_id().map_err(propose_error)?,
            stage: match version.state {
                VersionState::Added => VersionStage::Added,
                VersionState::Enabled => VersionStage::Used,
                VersionState::Disabled | VersionState::Removed { .. } => VersionStage::Disabled,
                VersionState::Erased => VersionStage::Erased,
            },
            sealed,
            created_at: version.created_at,
        })
    }
}
