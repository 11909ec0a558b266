//! Creates a key in the cluster: encrypts it with the root key, and proposes it with its settings.

use keswick_base::clock::Timestamp;
use keswick_base::secret::SecretBytes;
use keswick_crypto::aws_secret_record::{Salts, parse_name};
use keswick_crypto::key_version::KeyVersion;
use keswick_crypto::signing::SigningKeyVersion;
use keswick_keystore::StoreError;
use keswick_raft::{ClusterError, ProposeError, new_proposals, request_id};
use keswick_state_machine::{
    KeyEdit, KeyKind, KeyRecord, Op, Outcome, Proposal, Rejection, RequestId, Sealed,
    SealedVersion, SettingChange,
};

use crate::error::{failed, propose_error, unavailable};
use crate::keys::keystore::{RaftKeyStore, SEAL_ATTEMPTS_MAX};
use crate::replica::Replica;
use crate::root_key::records::KEY_KIND;

impl<R: Replica> RaftKeyStore<R> {
    /// Encrypts `value` and proposes the operation that `create` builds. The same log entry applies
    /// `edit` to the new key, which sets attributes such as its description and tags.
    pub(crate) async fn create_sealed(
        &self,
        name: &str,
        value: &SecretBytes,
        create: impl Fn(String, KeyRecord) -> Result<Op, StoreError>,
        edit: Option<&KeyEdit>,
    ) -> Result<(), StoreError> {
        let request_id = request_id().map_err(propose_error)?;
        // The interval is in hours, and 0 means that the key is not rotated automatically.
        let rotate_every = if self.rules.rotate_every > 0 && is_rotated_by_default(name, value) {
            self.rules.rotate_every
        } else {
            0
        };

        for _ in 0..SEAL_ATTEMPTS_MAX {
            self.until_bootstrapped().await?;
            self.raft
                .with_state(|state| self.check_key_location(state))?;

            let sealed = self
                .raft
                .with_state(|state| self.seals.seal(state, KEY_KIND, name, value.expose()));
            let record = KeyRecord {
                request_id,
                versions: vec![SealedVersion {
                    version: 1,
                    sealed: Sealed::from(sealed.map_err(failed)?),
                }],
                created_at: Timestamp::now(),
                // `create` changes the kind for a signing key or an imported key.
                kind: KeyKind::Encryption,
            };

            let op = create(name.to_owned(), record)?;
            match self
                .create_with_settings(request_id, op, rotate_every, edit)
                .await
            {
                // Which of the two outcomes reports success depends on the operation.
                Ok(Outcome::Created | Outcome::Done) => return Ok(()),
                // Retry, because the root key was rotated before the proposal was applied.
                Err(ProposeError::Rejected(Rejection::WrongEpoch)) => {}
                Ok(other) => return Err(propose_error(ProposeError::unexpected(&other))),
                Err(error) => return Err(self.change_error(error)),
            }
        }

        Err(unavailable(ClusterError::TimedOut))
    }

    /// Proposes the creation of a key. The same log entry schedules a rotation at an interval of
    /// `interval_hours`, unless that is 0, and applies `edit`.
    async fn create_with_settings(
        &self,
        request_id: RequestId,
        op: Op,
        interval_hours: u32,
        edit: Option<&KeyEdit>,
    ) -> Result<Outcome, ProposeError> {
        let has_schedule = interval_hours > 0;
        if !has_schedule && edit.is_none() {
            return self.raft.propose(request_id, op).await;
        }
        // Only a new key gets settings. A key that a migration copies into the cluster is not new.
        let Some(name) = op.key_created_by(request_id) else {
            return self.raft.propose(request_id, op).await;
        };

        // The ID of a key is the ID of the request that creates it.
        let schedule = has_schedule.then(|| Op::ChangeSetting {
            name: name.to_owned(),
            key: request_id,
            change: SettingChange::RotateEvery(interval_hours),
        });
        let edit = edit.map(|edit| Op::EditKey {
            name: name.to_owned(),
            key: request_id,
            edit: edit.clone(),
        });
        let mut proposals = vec![Proposal { request_id, op }];
        proposals.extend(new_proposals(schedule.into_iter().chain(edit))?);

        let outcomes = self.raft.propose_batch_with_ids(proposals).await?;
        // The cluster has limited space for attributes. If another request has used it up since the
        // caller checked, report that, although the key itself may have been created.
        if outcomes.contains(&Outcome::Rejected(Rejection::TooManyAttributes)) {
            return Err(ProposeError::Rejected(Rejection::TooManyAttributes));
        }

        // The first outcome is that of the creation itself.
        match outcomes.into_iter().next() {
            Some(Outcome::Rejected(rejection)) => Err(ProposeError::Rejected(rejection)),
            Some(outcome) => Ok(outcome),
            None => Err(ProposeError::InvalidResponse(
                "an outcome is missing".to_owned(),
            )),
        }
    }
}

/// Returns whether a new key gets the configured rotation schedule.
///
/// The record of an AWS secret doesn't, because it encrypts nothing. A signing key doesn't, because
/// a rotation changes its public key, and so must be requested explicitly.
fn is_rotated_by_default(name: &str, value: &SecretBytes) -> bool {
    !is_aws_secret_record(name, value) && SigningKeyVersion::decode(value.expose()).is_err()
}

/// Returns whether the key is really a record that notes a change to the secret access keys of AWS
/// KMS clients. Such a record is stored like a key, but encrypts nothing.
pub(super) fn is_aws_secret_record(name: &str, value: &SecretBytes) -> bool {
    parse_name(name).is_some()
        && KeyVersion::decode(value.expose())
            .is_ok_and(|key| Salts::parse(&key.created_by).is_some())
}
