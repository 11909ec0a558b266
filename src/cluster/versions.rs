//! Rotates keys in the cluster, and encrypts and decrypts their stored versions.
//!
//! A rotation has two steps. The new version is first added for decryption only. Once all reachable members have it, it
//! is used for encryption. Only a node that was unreachable can therefore receive a ciphertext with an unknown version,
//! and that node catches up before decrypting.

use super::error::{CLUSTER_STORE, failed, propose_error, unavailable};
use super::keystore::{KEY_KIND, RaftKeyStore, SEAL_ATTEMPTS_MAX};
use super::replica::Replica;
use super::seals::{RecordSealer, SealError};
use crate::base::clock::Timestamp;
use crate::base::limits::KEY_VERSIONS_MAX;
use crate::base::secret::SecretBytes;
use crate::crypto::key_version::KeyVersion;
use crate::crypto::version_mark::FIRST_VERSION;
use crate::keystore::StoreError;
use crate::keystore::command::PurgePrecondition;
use crate::keystore::versions::{
    self as stored, ScheduledRotation, StoredKey, StoredVersion, VersionState, too_many_versions,
    unsupported,
};
use crate::machine::level::KEY_VERSIONS_LEVEL;
use crate::machine::{
    KeySettings, LastUse, MinimumRelease, Op, Outcome, Rejection, RequestId, Sealed, State,
    VersionRecord, VersionStage, WholeKey, version_id,
};
use crate::raft::{ClusterError, ProposeError, request_id};

/// Record type label used when encrypting key versions other than the first. The version ID serves as the record name.
const VERSION_KIND: &str = "key version";

/// Returns the record type and name used as associated data when encrypting a key version.
fn binding(name: &str, number: u32) -> (&'static str, String) {
    match number {
        FIRST_VERSION => (KEY_KIND, name.to_owned()),
        _ => (VERSION_KIND, version_id(name, number)),
    }
}

/// Encrypts version `number` of the key `name` with the root key.
pub(super) fn seal_version(
    seals: &RecordSealer,
    state: &State,
    name: &str,
    number: u32,
    value: &SecretBytes,
) -> Result<Sealed, SealError> {
    let (kind, id) = binding(name, number);
    Ok(Sealed::from(seals.seal(
        state,
        kind,
        &id,
        value.expose(),
    )?))
}

/// Decrypts a key version that [`seal_version`] has encrypted.
pub(super) fn open_version(
    seals: &RecordSealer,
    state: &State,
    name: &str,
    number: u32,
    sealed: &Sealed,
) -> Result<SecretBytes, SealError> {
    let (kind, id) = binding(name, number);
    seals.open(state, kind, &id, sealed)
}

/// Key ID and number of a version that is about to be added.
struct NextVersion {
    key: RequestId,
    number: u32,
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
    pub(super) fn open_all_versions(
        &self,
        state: &State,
        name: &str,
    ) -> Result<Option<StoredKey>, SealError> {
        let Some(key) = state.whole_key(name) else {
            return Ok(None);
        };
        let mut added = Vec::new();
        for (id, deleted) in state.predecessors(name, key.id()) {
            let Some(mut removed) = state.removed_key(name, id) else {
                continue;
            };
            // Only the settings of the current key apply.
            removed.key.settings = KeySettings::default();
            let opened = self.open_key(state, name, removed.key)?;
            added.push((opened, deleted.provides_hmac_key()));
        }
        let opened = self.open_key(state, name, key)?;
        Ok(Some(StoredKey { added, ..opened }))
    }

    /// Decrypts a current or removed key.
    fn open_key(&self, state: &State, name: &str, key: WholeKey) -> Result<StoredKey, SealError> {
        let WholeKey {
            record,
            versions,
            settings,
            last_uses,
        } = key;
        let last_use_of = |number: u32| {
            let found = last_uses.binary_search_by_key(&number, |(used, _)| *used);
            Some(last_use(last_uses.get(found.ok()?)?.1))
        };
        let first = record.latest().ok_or(SealError::UnknownEpoch(None))?;
        let value = self.seals.open(state, KEY_KIND, name, &first.sealed)?;
        let mut opened = StoredKey {
            first_use: last_use_of(FIRST_VERSION),
            is_disabled: settings.is_disabled,
            schedule: settings.schedule.map(|schedule| ScheduledRotation {
                every: schedule.every,
                next: schedule.next.saturating_sub(state.hours()),
            }),
            ..StoredKey::from(value)
        };
        for (number, version) in versions {
            let stage = version_state(state, version.stage);
            if number == FIRST_VERSION {
                opened.first = stage;
                continue;
            }
            let sealed = Some(&version.sealed).filter(|sealed| !sealed.is_empty());
            let value = sealed.map(|sealed| open_version(&self.seals, state, name, number, sealed));
            opened.later.push(StoredVersion {
                number,
                value: value.transpose()?,
                state: stage,
                created_at: version.created_at,
                last_use: last_use_of(number),
            });
        }
        Ok(opened)
    }

    pub(super) async fn add_and_activate_version(
        &self,
        name: &str,
        value: &SecretBytes,
    ) -> Result<u32, StoreError> {
        let NextVersion { key, number } = self.add_decrypt_only_version(name, value).await?;
        self.raft.until_applied_by_all().await;
        let request_id = request_id().map_err(propose_error)?;
        let name = name.to_owned();
        let op = Op::UseVersion { name, key, number };
        match self.raft.propose(request_id, op).await {
            Ok(Outcome::Done) => Ok(number),
            Ok(other) => Err(propose_error(ProposeError::unexpected(&other))),
            // The key was deleted, and another key may now have its name.
            Err(ProposeError::Rejected(Rejection::Changed)) => Err(StoreError::NotFound),
            Err(error) => Err(propose_error(error)),
        }
    }

    /// Adds a key version that is initially used only for decryption.
    async fn add_decrypt_only_version(
        &self,
        name: &str,
        value: &SecretBytes,
    ) -> Result<NextVersion, StoreError> {
        let request_id = request_id().map_err(propose_error)?;
        for _ in 0..SEAL_ATTEMPTS_MAX {
            self.until_founded().await?;
            let next = self.load(|state| Ok(next(state, name)), |_| true).await?;
            let number = next.number;
            if number > KEY_VERSIONS_MAX {
                return Err(too_many_versions(CLUSTER_STORE));
            }
            let sealed = self.raft.with_state(|state| {
                check_level(state)?;
                let sealed = seal_version(&self.seals, state, name, number, value);
                sealed.map_err(failed)
            });
            let op = Op::AddVersion {
                name: name.to_owned(),
                key: next.key,
                number,
                record: VersionRecord {
                    request_id,
                    stage: VersionStage::Added,
                    sealed: sealed?,
                    created_at: Timestamp::now(),
                },
            };
            match self.raft.propose(request_id, op).await {
                Ok(Outcome::Done) => return Ok(next),
                Ok(other) => return Err(propose_error(ProposeError::unexpected(&other))),
                // Retry: the root key was rotated after encrypting, or the key was rotated or replaced concurrently.
                Err(ProposeError::Rejected(Rejection::WrongEpoch | Rejection::Changed)) => {}
                Err(error) => return Err(propose_error(error)),
            }
        }
        Err(unavailable(ClusterError::TimedOut))
    }
}

fn next(state: &State, name: &str) -> Option<NextVersion> {
    let key = state.key(name)?.request_id;
    let number = state.next_version(name)?;
    Some(NextVersion { key, number })
}

/// Checks that the feature level allows key versions. At a lower level, some members may be unable to read them.
pub(super) fn check_level(state: &State) -> Result<(), StoreError> {
    if state.level() >= KEY_VERSIONS_LEVEL {
        return Ok(());
    }
    let required = MinimumRelease::of(KEY_VERSIONS_LEVEL)
        .map_or_else(String::new, |needed| needed.to_string());
    let reason = format!(
        "this requires feature level {KEY_VERSIONS_LEVEL}, and the cluster has level {}. A new cluster raises it by itself \
         within seconds; otherwise update all members to {required}, then run 'kes cluster upgrade'",
        state.level()
    );
    Err(unsupported(CLUSTER_STORE, reason))
}

impl<R: Replica> RaftKeyStore<R> {
    /// Returns the ID of the current key with the given name. Changes refer to this ID, so that they can't affect a
    /// later key with the same name.
    pub(super) async fn current_key_id(&self, name: &str) -> Result<RequestId, StoreError> {
        self.raft.with_state(check_level)?;
        let id = |state: &State| Ok(state.key(name).map(|key| key.request_id));
        self.load(id, |_| true).await
    }

    /// Looks up the current key's ID, builds an operation for it with `op`, and proposes that operation.
    pub(super) async fn change_key(
        &self,
        name: &str,
        op: impl FnOnce(String, RequestId) -> Op,
    ) -> Result<(), StoreError> {
        let key = self.current_key_id(name).await?;
        self.propose_change(op(name.to_owned(), key)).await?;
        // Wait for the other members, because clients don't retry if a lagging member reports the key as disabled.
        self.raft.until_applied_by_all().await;
        Ok(())
    }

    /// Proposes `op` and converts a rejection to a keystore error.
    pub(super) async fn propose_change(&self, op: Op) -> Result<(), StoreError> {
        let request_id = request_id().map_err(propose_error)?;
        self.raft
            .propose(request_id, op)
            .await
            .map(drop)
            .map_err(refusal)
    }

    /// Checks that every member has applied a key's removal before the key is purged. Otherwise a member could still
    /// encrypt with it. The same applies to key versions.
    ///
    /// # Errors
    ///
    /// [`StoreError::Refused`] if a member has not confirmed the removal, or objects to the purge.
    pub(super) async fn check_members(&self, check: PurgePrecondition) -> Result<(), StoreError> {
        if check == PurgePrecondition::Skipped {
            return Ok(());
        }
        // Catch up with the leader first, because this node may not know of a member that has just joined.
        self.raft.read_barrier().await.map_err(unavailable)?;
        let (objection, behind) =
            tokio::join!(self.raft.check_objections(), self.raft.members_behind());
        objection.map_err(|objection| StoreError::Refused(objection.to_string()))?;
        if behind.is_empty() {
            return Ok(());
        }
        Err(StoreError::Refused(format!(
            "no confirmation of the removal from {}. Clients of such a member may still encrypt with the key, and a purge \
             would lose their data. Start the member, or stop it for good and run 'kes cluster remove NAME'. To purge \
             anyway, use --skip-member-check",
            behind.join(", ")
        )))
    }

    pub(super) async fn erase_version(
        &self,
        name: &str,
        number: u32,
        check: PurgePrecondition,
    ) -> Result<Vec<String>, StoreError> {
        let key = self.current_key_id(name).await?;
        self.check_members(check).await?;
        let first = match number {
            FIRST_VERSION => Some(self.erased_first_version(name)?),
            _ => None,
        };
        self.propose_change(Op::EraseVersion {
            name: name.to_owned(),
            key,
            number,
            first,
            wipes: true,
        })
        .await?;
        Ok(self.raft.until_wiped().await)
    }

    /// Builds the encrypted placeholder for a key's erased first version. The placeholder doesn't contain the original
    /// secret key.
    pub(super) fn erased_first_version(&self, name: &str) -> Result<Sealed, StoreError> {
        self.raft.with_state(|state| {
            let value = self.open_first_version(state, name).map_err(failed)?;
            let value = value.ok_or(StoreError::NotFound)?;
            let version = KeyVersion::decode(value.expose());
            let version = version.map_err(failed)?;
            let erased = version.encode_without_key();
            let erased = erased.map_err(failed)?;
            let sealed = self.seals.seal(state, KEY_KIND, name, erased.expose());
            Ok(Sealed::from(sealed.map_err(failed)?))
        })
    }
}

/// Converts a proposal error to a keystore error. If the key's current state forbids the change, the result is
/// `Refused` with a reason for the client.
pub(super) fn refusal(error: ProposeError) -> StoreError {
    match error {
        ProposeError::Rejected(
            rejection @ (Rejection::Encrypts
            | Rejection::NotDisabled
            | Rejection::NotRemoved
            | Rejection::HasPredecessors),
        ) => StoreError::Refused(rejection.to_string()),
        ProposeError::Rejected(Rejection::TooMany) => StoreError::Refused(
            "the limit of keys, of their versions, or of keys added to one key is reached"
                .to_owned(),
        ),
        // The key was deleted, and another key may now have its name.
        ProposeError::Rejected(Rejection::Changed) => StoreError::NotFound,
        error => propose_error(error),
    }
}
