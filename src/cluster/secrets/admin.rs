//! Lists, restores and purges secrets for the admin.
//!
//! Clients can remove a whole secret, or destroy one version. The admin can restore both until they
//! are purged. Unlike a *destroyed version*, a *deleted version* needs no admin: a client can
//! undelete it.
//!
//! Secrets are stored like keys, so the types have other words for these states:
//!
//! | state | type |
//! |---|---|
//! | removed secret | `Deleted::Key` |
//! | destroyed version | `Deleted::Version`, `VersionStage::Removed` |
//! | deleted version | `VersionStage::Disabled` |
//! | purged version | `VersionStage::Erased` |

use keswick_base::secret_path::SecretPath;
use keswick_base::stored_name::StoredName;
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_keystore::command::Deleted;
use keswick_raft::{ProposeError, request_id};
use keswick_state_machine::{
    Op, Rejection, RemovedKeyRecord, RemovedStage, RequestId, State, VersionChange, VersionStage,
    first_secret_id, removed_id, version_id,
};
use keswick_wire::kv::{ListedSecret, ListingKind, SecretList};

use super::read::metadata_of;
use super::{SecretError, SecretStore};
use crate::replica::Replica;

/// Number of records that one page of a listing examines.
const PAGE_RECORDS: usize = 1000;

/// A removed secret or a destroyed version that can still be restored. `key` is the secret's ID.
enum Restorable {
    Secret { key: RequestId },
    Version { key: RequestId, number: u32 },
}

/// A stored record that a listing examines.
struct ExaminedRecord<'a> {
    /// Stored name of the secret.
    name: &'a str,
    /// Value of `continue_at` for a page that starts with this record.
    position: String,
    /// What the listing shows, or `None` if it omits the record.
    entry: Option<ListedSecret>,
}

impl<R: Replica> SecretStore<R> {
    /// Returns a page of the secrets whose `MOUNT/PATH` starts with `prefix`. `continue_at` comes
    /// from the previous page, and is empty for the first one.
    ///
    /// # Errors
    ///
    /// [`SecretError`] if the cluster is unavailable.
    pub async fn list(
        &self,
        kind: ListingKind,
        prefix: &str,
        continue_at: &str,
    ) -> Result<SecretList, SecretError> {
        let prefix = &*StoredName::Secret(prefix).encode();
        // Each listing starts at the first record with `prefix`, or at `continue_at` on later
        // pages. Current secrets are stored under their names, such as `/m/a`. Removed secrets and
        // versions are stored under record names, which have the form `~/m/a~.SUFFIX`.
        let record_name_prefix = first_secret_id(prefix);
        let start = continue_at.max(&record_name_prefix);

        self.with_current_state(|state| {
            Ok(match kind {
                ListingKind::Current => {
                    let records = state.keys_from(continue_at.max(prefix)).map(|(name, _)| {
                        let highest = state.latest_version(name).unwrap_or(FIRST_VERSION);
                        ExaminedRecord {
                            name,
                            position: name.to_owned(),
                            entry: listed_version(state, name, highest),
                        }
                    });
                    page(prefix, records)
                }
                ListingKind::Removed => {
                    let records = state.removed_keys_from(start).map(|(name, id, record)| {
                        let entry = listed_removal(state, name, record);
                        ExaminedRecord {
                            name,
                            position: removed_id(name, id),
                            entry,
                        }
                    });
                    page(prefix, records)
                }
                ListingKind::Destroyed => {
                    let records = state.versions_from(start).map(|(name, number, _)| {
                        let entry = listed_version(state, name, number);
                        // Only a destroyed version that can still be restored has a purge time.
                        let entry = entry.filter(|entry| entry.purge_in_hours.is_some());
                        ExaminedRecord {
                            name,
                            position: version_id(name, number),
                            entry,
                        }
                    });
                    page(prefix, records)
                }
            })
        })
        .await
    }

    /// Restores a removed secret, or turns a destroyed version into a deleted one.
    ///
    /// After the loss of a [site](keswick_state_machine::Sites), the cluster waits for that site's
    /// data. It rejects other changes of secrets during that time, and clients get a retryable
    /// error instead of 404. A restore is allowed, so that the admin can bring a secret back before
    /// any client sees it as absent.
    ///
    /// # Errors
    ///
    /// [`SecretError`] if `target` can't be restored, or if the cluster is unavailable.
    pub async fn restore(&self, path: &SecretPath, target: Deleted) -> Result<(), SecretError> {
        let name = path.stored_name().to_owned();
        let op = match self.find_restorable(&name, target).await? {
            Restorable::Secret { key } => Op::RestoreKey { name, key },
            Restorable::Version { key, number } => Op::ChangeVersion {
                name,
                key,
                number,
                change: VersionChange::Restore,
            },
        };

        match self.0.raft.propose(request_id()?, op).await {
            Ok(_) => Ok(()),
            Err(ProposeError::Rejected(Rejection::Exists)) => Err(SecretError::Conflict(
                "another secret has this path now; see 'Two secrets with one path' in \
                 connect/kv.md"
                    .to_owned(),
            )),
            Err(error) => Err(error.into()),
        }
    }

    /// Erases a removed secret or a destroyed version. Returns the names of the nodes whose disks
    /// may still have it.
    ///
    /// # Errors
    ///
    /// [`SecretError`] if `target` is not restorable, or if the cluster is unavailable.
    pub async fn purge(
        &self,
        path: &SecretPath,
        target: Deleted,
    ) -> Result<Vec<String>, SecretError> {
        let _permit = self.0.begin_purge()?;
        let name = path.stored_name();
        let restorable = self.find_restorable(name, target).await?;
        self.with_state(|state| self.check_has_all_changes(state))?;

        // A purge can't be undone. So ask the members whether the cluster's history is in doubt,
        // for example because one of them has log entries that the leader lacks. Unlike the purge
        // of a key, this one doesn't need all members to respond, because a member that is cut off
        // serves no secrets.
        let objection = self.0.raft.check_objections().await;
        objection.map_err(|objection| SecretError::Conflict(objection.to_string()))?;

        // Make the nodes also wipe leftover data of the secret from their disks.
        let wipes = true;
        let op = match restorable {
            Restorable::Version { key, number } => {
                self.0.version_purge_op(name, key, number, wipes)?
            }
            Restorable::Secret { key } => Op::PurgeKey {
                name: name.to_owned(),
                key,
                wipes,
            },
        };
        self.0.propose_change(op).await?;
        Ok(self.0.raft.until_wiped().await)
    }

    /// Looks up `target` under the stored name `name`, and fails unless it can still be restored.
    async fn find_restorable(
        &self,
        name: &str,
        target: Deleted,
    ) -> Result<Restorable, SecretError> {
        self.with_current_state(|state| {
            let number = match target {
                Deleted::Key(id) if state.removed_record(name, id).is_some() => {
                    return Ok(Restorable::Secret { key: id });
                }
                Deleted::Version(number) => number,
                // No removed secret has this ID, or the target is a kind that only keys have.
                Deleted::Key(_) | Deleted::AddedVersion(..) => {
                    return Err(self.absence_error(state));
                }
            };

            let (secret, stage) = state
                .key(name)
                .zip(state.stage(name, number))
                .ok_or_else(|| self.absence_error(state))?;
            let problem = match stage {
                VersionStage::Removed { .. } => {
                    return Ok(Restorable::Version {
                        key: secret.request_id,
                        number,
                    });
                }
                VersionStage::Erased => "the version is already erased",
                VersionStage::Disabled => "the version is only deleted; a client can undelete it",
                VersionStage::Added | VersionStage::Used => "the version is not destroyed",
            };
            Err(SecretError::Conflict(problem.to_owned()))
        })
        .await
    }
}

/// Builds a page from the first `records` whose names start with `prefix`. The page's `continue_at`
/// is empty if it is the last one.
fn page<'a>(prefix: &str, records: impl Iterator<Item = ExaminedRecord<'a>>) -> SecretList {
    let mut records = records
        .take_while(|record| record.name.starts_with(prefix))
        .fuse();
    let secrets = records
        .by_ref()
        .take(PAGE_RECORDS)
        .filter_map(|record| record.entry)
        .collect();

    SecretList {
        secrets,
        continue_at: records
            .next()
            .map(|record| record.position)
            .unwrap_or_default(),
        // The API handler fills in the configured mounts.
        mounts: Vec::new(),
    }
}

/// Describes a version of a current secret. Returns `None` if `name` belongs to a key.
fn listed_version(state: &State, name: &str, number: u32) -> Option<ListedSecret> {
    let version = metadata_of(state, name, number).ok()?;
    Some(ListedSecret {
        path: StoredName::decode(name).secret_path()?.to_owned(),
        version: number,
        state: version.status.as_str().to_owned(),
        written_at: version.created_at.to_rfc3339(),
        id: None,
        purge_in_hours: match state.stage(name, number)? {
            VersionStage::Removed { until } => Some(until.saturating_sub(state.hours())),
            _ => None,
        },
    })
}

/// Describes a removed secret. Returns `None` if `name` belongs to a key.
fn listed_removal(state: &State, name: &str, record: &RemovedKeyRecord) -> Option<ListedSecret> {
    // The other stages are for keys that have become part of another key.
    let RemovedStage::Kept { until } = record.stage else {
        return None;
    };

    let id = record.key.request_id;
    // Show the highest version. The time of the first version is in the secret's own record.
    let (version, written_at) = match state.removed_versions_of(name, id).next_back() {
        Some((number, version)) if number > FIRST_VERSION => (number, version.created_at),
        _ => (FIRST_VERSION, record.key.created_at),
    };

    Some(ListedSecret {
        path: StoredName::decode(name).secret_path()?.to_owned(),
        version,
        state: "removed".to_owned(),
        written_at: written_at.to_rfc3339(),
        id: Some(format!("{id:032x}")),
        purge_in_hours: Some(until.saturating_sub(state.hours())),
    })
}
