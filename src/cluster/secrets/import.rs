//! Imports a secret from Vault with all its versions in one log entry. If the cluster already has
//! the secret, compares the two instead.
//!
//! An [`ImportedVersion`] is a creation time and a JSON value. A destroyed version has no value.

use keswick_base::clock::Timestamp;
use keswick_base::limits::ENCODED_BYTES_MAX;
use keswick_base::secret_path::SecretPath;
use keswick_crypto::secret_value::SecretValue;
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_raft::{ClusterError, ProposeError, request_id};
use keswick_state_machine::{
    KeySettings, MergedKey, MergedRecord, Op, Rejection, RequestId, Sealed, State, VersionRecord,
    VersionStage,
};
use keswick_wire::kv::ImportedVersion;
use keswick_wire::transit::kv::VersionStatus;

use super::read::metadata_of;
use super::write::secret_record;
use super::{SecretError, SecretStore, check_limits};
use crate::keys::keystore::SEAL_ATTEMPTS_MAX;
use crate::keys::memory::check_local_memory;
use crate::replica::Replica;
use crate::root_key::records::seal_version;

/// Maximum estimated size of the operation. The rest of a log entry is left for its own fields.
const IMPORT_BYTES_MAX: usize = ENCODED_BYTES_MAX - (16 << 10);

impl<R: Replica> SecretStore<R> {
    /// Creates a secret with `versions`, which start at version 1. Returns `true` if the secret
    /// already exists with the same versions. A dry run makes the checks and creates nothing.
    ///
    /// # Errors
    ///
    /// [`SecretError`] if another secret has the path, if a limit is exceeded, or if the cluster is
    /// unavailable.
    pub async fn import(
        &self,
        path: &SecretPath,
        versions: &[ImportedVersion<'_>],
        is_dry_run: bool,
    ) -> Result<bool, SecretError> {
        let name = path.stored_name();
        for _ in 0..SEAL_ATTEMPTS_MAX {
            let id = request_id()?;
            let op = self
                .with_current_state(|state| {
                    self.check_has_all_changes(state)?;
                    if state.key(name).is_some() {
                        self.check_same_versions(state, name, versions)?;
                        return Ok(None);
                    }
                    self.import_op(state, id, name, versions).map(Some)
                })
                .await?;

            // Without an operation, the secret exists with the same versions.
            let Some(op) = op else {
                return Ok(true);
            };
            if is_dry_run {
                return Ok(false);
            }
            check_local_memory(&self.0.raft)?;

            match self.0.raft.propose(id, op).await {
                Ok(_) => return Ok(false),
                // Retry: another request has created the secret, or the root key was rotated.
                Err(ProposeError::Rejected(Rejection::Exists | Rejection::WrongEpoch)) => {}
                Err(error) => return Err(error.into()),
            }
        }

        Err(ClusterError::TimedOut.into())
    }

    /// Builds the operation that creates the secret `name` with all its `versions`.
    ///
    /// The secret's own record holds the first value. Each later version gets a version record, and
    /// so does the first one if it is destroyed.
    fn import_op(
        &self,
        state: &State,
        id: RequestId,
        name: &str,
        versions: &[ImportedVersion<'_>],
    ) -> Result<Op, SecretError> {
        let seal = |number, (time, json): ImportedVersion<'_>| {
            let value = SecretValue {
                origin: origin_of(time),
                json: json.unwrap_or_default(),
            };
            seal_version(&self.0.seals, state, name, number, &value.encode())
        };

        let mut records = Vec::new();
        for (number, &(created_at, json)) in (FIRST_VERSION..).zip(versions) {
            check_limits(number, json.unwrap_or_default())?;
            let (stage, sealed) = match json {
                None => (VersionStage::Erased, Sealed::default()),
                // A readable first version has no version record.
                Some(_) if number == FIRST_VERSION => continue,
                Some(_) => (VersionStage::Used, seal(number, (created_at, json))?),
            };

            let record = VersionRecord {
                request_id: RequestId::from_be_bytes(origin_of(created_at)),
                stage,
                sealed,
                created_at,
            };
            records.push((number, record));
        }

        let (created_at, json) = versions
            .first()
            .copied()
            .ok_or_else(|| SecretError::Limit("a secret needs a version".into()))?;
        // A destroyed first version is stored with an empty value, because the record needs one.
        let record = secret_record(id, seal(FIRST_VERSION, (created_at, json))?, created_at);
        // `MergeKeys`, which a snapshot merge also uses, stores a record and its versions at once.
        let op = Op::MergeKeys {
            name: name.to_owned(),
            keys: vec![MergedKey {
                record: MergedRecord::Current(record, KeySettings::default()),
                versions: records,
            }],
        };

        if op.size_hint() > IMPORT_BYTES_MAX {
            return Err(SecretError::Limit(
                "all versions together exceed the 1 MB of one import".to_owned(),
            ));
        }
        Ok(op)
    }

    /// Checks that each version of the secret `name` has the same value as at the `source`, or is
    /// unreadable on both sides.
    fn check_same_versions(
        &self,
        state: &State,
        name: &str,
        source: &[ImportedVersion<'_>],
    ) -> Result<(), SecretError> {
        let conflict = |text| Err(SecretError::Conflict(text));
        let highest = state.latest_version(name).unwrap_or(0);

        for (number, (_, json)) in (FIRST_VERSION..=highest).zip(source) {
            let status = metadata_of(state, name, number)?.status;
            let is_readable = status == VersionStatus::Readable;

            let is_readable_at_source = json.is_some();
            if is_readable != is_readable_at_source {
                let status = status.as_str();
                return conflict(format!(
                    "version {number} is {status}, unlike at the source"
                ));
            }

            if let Some(json) = json
                && self.open(state, name, number)?.expose() != *json
            {
                return conflict(format!("version {number} has another value"));
            }
        }

        // Check this last: a version that only the cluster can still read matters more.
        let count = source.len();
        if count != highest as usize {
            return conflict(format!(
                "the highest version is {highest}, but {count} at the source"
            ));
        }

        Ok(())
    }
}

/// Derives the *origin* of an imported version from its creation time. The origin identifies the
/// write that created a version, and is otherwise a request ID. Two imports of one secret thus get
/// the same origins, and a snapshot merge recognizes them as equal.
fn origin_of(time: Timestamp) -> [u8; 16] {
    ((i128::from(time.seconds) << 32) | i128::from(time.nanos)).to_be_bytes()
}
