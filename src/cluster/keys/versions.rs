//! Rotates keys in the cluster, and encrypts, decrypts and purges their stored versions. Also has
//! the checks of the feature level and the helpers with which other modules propose a change.
//!
//! A rotation has two steps. The new version is first stored for decryption only, in the stage
//! `VersionStage::Added`. Once all reachable members have it, it is used for encryption. Only a
//! node that was unreachable can therefore receive a ciphertext with an unknown version, and that
//! node catches up before decrypting.
//!
//! The first version of a key is stored in the key's own record, and each later version has a
//! record of its own.
//!
//! A *removed* key is deleted, but can be restored until it is *purged*. It can also be *added* to
//! the current key of the same name, which then decrypts its ciphertexts too. Such an *added key*
//! has nothing to do with `VersionStage::Added`.
//!
//! The *feature level* is a number in the replicated state that says which operations the cluster
//! may use. It is raised only when all members run a release that can read those operations.

use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt as _;
use keswick_base::clock::Timestamp;
use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_crypto::any_key::AnyVersion;
use keswick_crypto::key_version::KeyVersion;
use keswick_crypto::secret_value::SecretValue;
use keswick_crypto::signing::SigningKeyType;
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_keystore::command::PurgePrecondition;
use keswick_keystore::versions::{
    ScheduledRotation, StoredKey, StoredVersion, VersionState, too_many_versions, unsupported,
};
use keswick_keystore::{StoreError, versions as stored};
use keswick_raft::{ProposeError, request_id};
use keswick_state_machine::level::{KEY_VERSIONS_LEVEL, REMOVED_KEY_RULES_LEVEL};
use keswick_state_machine::{
    KeyRecord, KeySettings, LastUse, Level, MinimumRelease, Op, Outcome, RECORDING_START,
    Rejection, RequestId, Sealed, SealedVersion, State, VersionRecord, VersionStage, WholeKey,
    version_id,
};
use tokio::time::{Instant, timeout_at};

use crate::error::{CLUSTER_STORE, failed, propose_error, unavailable};
use crate::keys::keystore::{KEY_KIND, RaftKeyStore, SEAL_ATTEMPTS_MAX};
use crate::keys::memory::check_memory;
use crate::keys::signing::new_version;
use crate::replica::Replica;
use crate::root_key::seals::{RecordSealer, SealError};

/// Record type label used when encrypting key versions other than the first. The version ID serves
/// as the record name.
const VERSION_KIND: &str = "key version";

/// How long a rotation waits for other rotations of its key.
const ROTATION_WAIT_MAX: Duration = Duration::from_secs(5);

/// Minimum number of attempts to add a version, even past the deadline. An attempt also fails if
/// the root key changes concurrently, and that must not make the request fail.
const ROTATION_ATTEMPTS_MIN: usize = SEAL_ATTEMPTS_MAX;

/// Maximum number of attempts to add a version. An attempt fails if another node has added one
/// first.
const ROTATION_ATTEMPTS_MAX: usize = 200;

/// Returns the record type and name used as associated data when encrypting a key version.
fn binding(name: &str, number: u32) -> (&'static str, String) {
    match number {
        FIRST_VERSION => (KEY_KIND, name.to_owned()),
        _ => (VERSION_KIND, version_id(name, number)),
    }
}

/// Encrypts version `number` of the key `name` with the root key.
pub(crate) fn seal_version(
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
pub(crate) fn open_version(
    seals: &RecordSealer,
    state: &State,
    name: &str,
    number: u32,
    sealed: &Sealed,
) -> Result<SecretBytes, SealError> {
    let (kind, id) = binding(name, number);
    seals.open(state, kind, &id, sealed)
}

/// Returns the encrypted first version of a key, which is the only version in the key's `record`. A
/// record without one is damaged, and fails like a ciphertext that names no root key.
pub(super) fn first_version(record: &KeyRecord) -> Result<&SealedVersion, SealError> {
    record.latest().ok_or(SealError::UnknownEpoch(None))
}

/// Key ID and number of a version that is about to be added.
struct NextVersion {
    key: RequestId,
    number: u32,
    number_max: u32,
    signing_type: Option<SigningKeyType>,
}

/// The key material for a new version.
struct NewMaterial {
    value: SecretBytes,
    /// Type of the key pair in `value`, or `None` if `value` is an encryption key.
    signing_type: Option<SigningKeyType>,
}

impl NewMaterial {
    /// Replaces the material unless it suits a key of `signing_type`. A signing key gets a new key
    /// pair, and an encryption key gets `encryption_key`.
    async fn adapt_to(
        &mut self,
        signing_type: Option<SigningKeyType>,
        encryption_key: &SecretBytes,
    ) -> Result<(), StoreError> {
        if signing_type != self.signing_type {
            self.value = new_version(signing_type, encryption_key).await?;
            self.signing_type = signing_type;
        }
        Ok(())
    }
}

/// Waits for `lock` and returns its guard, or `None` if `deadline` passes first.
async fn lock_before<G>(deadline: Instant, lock: impl Future<Output = G>) -> Option<G> {
    let mut lock = pin!(lock);
    match lock.as_mut().now_or_never() {
        // The lock was free, so no timer is needed.
        Some(guard) => Some(guard),
        None => timeout_at(deadline, lock).await.ok(),
    }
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
    /// Decrypts the key `name` with all its versions, and the removed keys that were added to it.
    /// Returns `None` if there is no such key.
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

    /// Rotates the key `name` to the new version `value`, and returns the number of that version.
    pub(crate) async fn add_and_activate_version(
        &self,
        name: &str,
        value: &SecretBytes,
    ) -> Result<u32, StoreError> {
        let NextVersion { key, number, .. } = self.add_decrypt_only_version(name, value).await?;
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
        let lock = self
            .name_locks
            .lock(KeyName::parse(name).ok_or(StoreError::NotFound)?);
        let deadline = Instant::now() + ROTATION_WAIT_MAX;
        // Wait for this node's other rotations of the key. After the deadline, continue without the
        // lock: they may hang because the cluster is unavailable, and this one should then report
        // that error.
        let _guard = lock_before(deadline, lock).await;

        let request_id = request_id().map_err(propose_error)?;
        let mut material = NewMaterial {
            value: value.clone(),
            signing_type: None,
        };
        for attempt in 0..ROTATION_ATTEMPTS_MAX {
            if attempt >= ROTATION_ATTEMPTS_MIN && Instant::now() > deadline {
                break;
            }

            self.until_bootstrapped().await?;
            let next = self
                .load_or_not_found(|state| Ok(next_version(state, name)))
                .await?;
            let number = next.number;
            if number > next.number_max {
                return Err(too_many_versions(CLUSTER_STORE, next.number_max));
            }
            check_memory(&self.raft).await?;

            // Check the type in every attempt, because another key may have taken the name.
            material.adapt_to(next.signing_type, value).await?;

            let sealed = self.raft.with_state(|state| {
                require_level(state, KEY_VERSIONS_LEVEL)?;
                seal_version(&self.seals, state, name, number, &material.value).map_err(failed)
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
                // Retry: the root key was rotated after encrypting, or the key was rotated or
                // replaced concurrently.
                Err(ProposeError::Rejected(Rejection::WrongEpoch | Rejection::Changed)) => {}
                Err(error) => return Err(propose_error(error)),
            }
        }

        Err(StoreError::Overloaded {
            store: CLUSTER_STORE,
        })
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

fn next_version(state: &State, name: &str) -> Option<NextVersion> {
    let key = state.key(name)?;
    let number = state.next_version(name)?;
    Some(NextVersion {
        key: key.request_id,
        number,
        number_max: key.versions_max(),
        signing_type: key.signing_type(),
    })
}

/// Catches up with the leader, and checks that the cluster's feature level is at least `level`. If
/// the cluster has just been created, first waits until it has set its level.
pub(crate) async fn catch_up_to_level(
    replica: &impl Replica,
    level: Level,
) -> Result<(), StoreError> {
    replica.until_first_level().await.map_err(unavailable)?;
    replica.read_barrier().await.map_err(unavailable)?;
    replica.with_state(|state| require_level(state, level))
}

/// Checks that the cluster has at least the feature level `level`. Some members may be unable to
/// read a change that needs a higher level than the cluster has.
pub(crate) fn require_level(state: &State, level: Level) -> Result<(), StoreError> {
    if state.level() >= level {
        return Ok(());
    }

    let required = MinimumRelease::of(level).map_or_else(String::new, |needed| needed.to_string());
    let reason = format!(
        "this requires feature level {level}, and the cluster has level {}; update all members to \
         {required}, then run 'kes cluster upgrade'",
        state.level()
    );
    Err(unsupported(CLUSTER_STORE, reason))
}

impl<R: Replica> RaftKeyStore<R> {
    /// Catches up with the leader, and checks that the cluster has at least the feature level
    /// `level`.
    ///
    /// Call this before building a change from the state. The state machine could reject a change
    /// that is built from an outdated state, and the client would take that rejection as final.
    pub(crate) async fn catch_up_to_level(&self, level: Level) -> Result<(), StoreError> {
        catch_up_to_level(&self.raft, level).await
    }

    /// Returns the ID of the current key with the given name. Changes refer to this ID, so that
    /// they can't affect a later key with the same name.
    pub(crate) async fn current_key_id(&self, name: &str) -> Result<RequestId, StoreError> {
        self.catch_up_to_level(KEY_VERSIONS_LEVEL).await?;
        let find_id = |state: &State| Ok(state.key(name).map(|key| key.request_id));
        self.load_or_not_found(find_id).await
    }

    /// Looks up the current key's ID, builds an operation for it with `op`, and proposes that
    /// operation.
    pub(crate) async fn change_key(
        &self,
        name: &str,
        op: impl FnOnce(String, RequestId) -> Op,
    ) -> Result<(), StoreError> {
        let key = self.current_key_id(name).await?;
        self.propose_change(op(name.to_owned(), key)).await?;
        // Wait for the other members, because clients don't retry if a lagging member reports the
        // key as disabled.
        self.raft.until_applied_by_all().await;
        Ok(())
    }

    /// Proposes `op` and converts a rejection to a keystore error.
    pub(crate) async fn propose_change(&self, op: Op) -> Result<(), StoreError> {
        let request_id = request_id().map_err(propose_error)?;
        self.raft
            .propose(request_id, op)
            .await
            .map(drop)
            .map_err(refusal)
    }

    /// Checks that no member can still encrypt with a removed key or version of `name`, before it
    /// is purged. Each member must have applied the removal, or must have stopped serving keys.
    ///
    /// # Errors
    ///
    /// [`StoreError::Refused`] if a member has not confirmed the removal, or objects to the purge.
    pub(crate) async fn check_members(
        &self,
        name: &str,
        check: PurgePrecondition,
    ) -> Result<(), StoreError> {
        if check == PurgePrecondition::Skipped {
            return Ok(());
        }

        // Catch up with the leader first, because this node may not know of a member that has just
        // joined.
        self.raft.read_barrier().await.map_err(unavailable)?;
        // A member objects if the cluster's history is in doubt, for example because the member has
        // log entries that the leader lacks.
        let (objection, unconfirmed) = tokio::join!(
            self.raft.check_objections(),
            self.raft.members_that_may_use(name)
        );
        objection.map_err(|objection| StoreError::Refused(objection.to_string()))?;
        if unconfirmed.is_empty() {
            return Ok(());
        }

        Err(StoreError::Refused(format!(
            "no confirmation of the removal from {}. Clients of such a member may still encrypt \
             with the key, and a purge would lose their data. Wait for its `stale_reads`, or start \
             it if it is still a member. If it has certainly stopped, use --skip-member-check",
            unconfirmed.join(", ")
        )))
    }

    /// Erases version `number` of the key `name`, or of the removed key `added` that is part of it.
    /// Returns the names of the nodes whose disks may still hold the version.
    pub(crate) async fn purge_version(
        &self,
        name: &str,
        added: Option<RequestId>,
        number: u32,
        check: PurgePrecondition,
    ) -> Result<Vec<String>, StoreError> {
        let key = match added {
            Some(id) => {
                self.catch_up_to_level(REMOVED_KEY_RULES_LEVEL).await?;
                id
            }
            None => self.current_key_id(name).await?,
        };
        self.check_members(name, check).await?;

        let wipes = true;
        self.propose_change(self.version_purge_op(name, key, number, wipes)?)
            .await?;
        Ok(self.raft.until_wiped().await)
    }

    /// Builds the operation that erases a version of `key`, which is the ID of the current key
    /// `name` or of a removed key that was added to it. With `wipes`, the nodes also wipe leftover
    /// data of the version from their disks.
    pub(crate) fn version_purge_op(
        &self,
        name: &str,
        key: RequestId,
        number: u32,
        wipes: bool,
    ) -> Result<Op, StoreError> {
        self.raft.with_state(|state| {
            let added = state.removed_record(name, key).map(|deleted| &deleted.key);
            let current = state.key(name).filter(|current| current.request_id == key);
            let record = added.or(current).ok_or(StoreError::NotFound)?;

            // The key's own record holds the first version, so a placeholder must replace it.
            let first = if number == FIRST_VERSION {
                Some(erased_first_version(&self.seals, state, name, record).map_err(failed)?)
            } else {
                None
            };
            let name = name.to_owned();

            Ok(match added {
                Some(_) => Op::PurgeAddedVersion {
                    name,
                    key,
                    number,
                    first,
                    wipes,
                },
                None => Op::PurgeVersion {
                    name,
                    key,
                    number,
                    first,
                    wipes,
                },
            })
        })
    }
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

/// Converts a proposal error to a keystore error. If the key's current state forbids the change,
/// the result is `Refused` with a reason for the client.
pub(crate) fn refusal(error: ProposeError) -> StoreError {
    match error {
        ProposeError::Rejected(
            rejection @ (Rejection::Encrypts
            | Rejection::NotDisabled
            | Rejection::NotRemoved
            | Rejection::HasAddedKeys),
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
