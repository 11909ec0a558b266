//! Creates and deletes keys in Vault.
//!
//! A create must never overwrite a key. K/V version 2 guarantees that with check-and-set. Version 1
//! has nothing similar, so the entry is read before and after the write. If a write fails but may
//! have taken effect, the entry is read back, and the stored value decides the result.
//!
//! A created key must be permanent. If Vault would delete the new entry automatically, the create
//! removes it and fails.
//!
//! Standbys may have stale data, so `call_newest` and `read_authoritative` require the state of the
//! active node. An entry is *pruned* if later versions have displaced version 1, which is the key.

use http::Method;
use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_http_client::{RemoteError, RemoteResponse, Request};
use keswick_keystore::StoreError;
use keswick_keystore::remote::{IntoStoreError as _, resolve_uncertain_create};

use super::api::{STORE, failed, refusal, refused};
use super::path::KvVersion;
use super::read::{EntryState, StoredText, pruned_error, soft_deleted_error};
use super::wire::{Entry, FirstVersion, Reply, Version, extract_error_message};
use super::{VaultStore, text_of};

impl VaultStore {
    pub(super) async fn create_entry(
        &self,
        name: KeyName<'_>,
        value: SecretBytes,
    ) -> Result<(), StoreError> {
        let text = match &self.transit {
            Some(transit) => transit.wrap(&self.api, value.expose()).await?,
            None => text_of(&value)?,
        };

        match self.layout.version {
            KvVersion::V2 => self.store_first_version(name, text.expose()).await,
            KvVersion::V1 => self.store_if_absent(name, text.expose()).await,
        }
    }

    /// Creates a key in K/V version 2, using check-and-set to avoid overwriting an existing entry.
    ///
    /// Still reads the entry first, because writing to an existing path needs the `update`
    /// capability. Policies written for MinIO KES don't grant it.
    async fn store_first_version(&self, name: KeyName<'_>, text: &str) -> Result<(), StoreError> {
        self.check_absent(name).await?;

        let entry = Entry {
            name: name.as_str(),
            value: text,
        };
        let request = Request::new(Method::PUT, self.layout.item(name))
            .json(&FirstVersion::new(entry))
            .map_err(|error| error.into_store(STORE))?;

        // After a failed write, the `resolve_` functions return `Ok` only if the entry holds this
        // request's value anyway. The response then has no deletion time, so the entry is read.
        let deletion_time = match self.api.call_newest(request).await {
            Ok(response) if matches!(response.status, 200 | 204) => {
                first_version(&response)?.scheduled_deletion()
            }
            Ok(response) if is_conflict(&response) => {
                self.resolve_conflict(&response, name, text).await?;
                self.scheduled_deletion_of(name).await?
            }
            Ok(response) => {
                self.resolve_error_response(&response, name, text).await?;
                self.scheduled_deletion_of(name).await?
            }
            Err(error) => {
                self.resolve_missing_response(error, name, text).await?;
                self.scheduled_deletion_of(name).await?
            }
        };

        match deletion_time {
            None => Ok(()),
            Some(deletion_time) => Err(self.roll_back_create(name, &deletion_time).await),
        }
    }

    /// Returns when Vault will automatically delete the new key, or `None` if no deletion is
    /// scheduled.
    async fn scheduled_deletion_of(&self, name: KeyName<'_>) -> Result<Option<String>, StoreError> {
        match self.read_authoritative(name).await? {
            EntryState::Key(StoredText { deletion_time, .. }) => Ok(deletion_time),
            EntryState::Absent | EntryState::Deleted | EntryState::Pruned { .. } => Ok(None),
        }
    }

    /// Deletes a newly created key that Vault would expire at `deletion_time`, and returns the
    /// error for the client. This is safe because the create has not been acknowledged yet.
    async fn roll_back_create(&self, name: KeyName<'_>, deletion_time: &str) -> StoreError {
        let problem = format!(
            "Vault would delete the new key '{name}' at {deletion_time}; set delete_version_after \
             of the engine to 0s (new secrets of other applications in this engine then stop \
             expiring too), undelete version 1 of each key that has a deletion_time"
        );

        match self.remove_entry(name).await {
            Ok(()) => failed(format!("{problem}, and create the key again")),
            Err(error) => failed(format!(
                "{problem}, and delete the metadata of the entry, which this server failed to \
                 remove: {error}"
            )),
        }
    }

    /// Resolves a write conflict: the entry was created either by another client or by an earlier
    /// attempt of this request. Succeeds only in the second case. `response` is a 400 for a failed
    /// check-and-set, or a 403, which may also mean that the token can't create entries at all.
    async fn resolve_conflict(
        &self,
        response: &RemoteResponse,
        name: KeyName<'_>,
        text: &str,
    ) -> Result<(), StoreError> {
        let earlier_attempt_may_have_applied = response.may_have_been_done;
        match self.read_authoritative(name).await {
            Ok(EntryState::Key(stored))
                if earlier_attempt_may_have_applied && stored.text.expose() == text =>
            {
                Ok(())
            }
            Ok(EntryState::Key(_)) => Err(StoreError::Exists),
            Ok(EntryState::Deleted) => Err(soft_deleted_error(name)),
            Ok(EntryState::Pruned { latest }) => Err(pruned_error(name, latest)),
            Ok(EntryState::Absent) => Err(conflict_with_absent_entry(response, name)),
            Err(read_error) => Err(conflict_with_unreadable_entry(response, read_error)),
        }
    }

    async fn check_absent(&self, name: KeyName<'_>) -> Result<(), StoreError> {
        match self.read_authoritative(name).await? {
            EntryState::Absent => Ok(()),
            EntryState::Key(_) => Err(StoreError::Exists),
            EntryState::Deleted => Err(soft_deleted_error(name)),
            EntryState::Pruned { latest } => Err(pruned_error(name, latest)),
        }
    }

    /// Determines whether a create took effect in spite of its error `response`. Reads the key back
    /// if the last attempt or an earlier one may have been applied.
    async fn resolve_error_response(
        &self,
        response: &RemoteResponse,
        name: KeyName<'_>,
        text: &str,
    ) -> Result<(), StoreError> {
        let error: RemoteError = refusal(response, "create a key");
        let earlier_attempt_may_have_applied = response.may_have_been_done;
        if !earlier_attempt_may_have_applied && !error.may_have_been_done() {
            return Err(error.into_store(STORE));
        }

        let error = error.into_store(STORE);
        resolve_uncertain_create(text.as_bytes(), error, self.stored_text(name)).await
    }

    /// Determines whether a create took effect although it ended with `error` instead of a
    /// response. Reads the key back if any attempt may have been applied.
    async fn resolve_missing_response(
        &self,
        error: RemoteError,
        name: KeyName<'_>,
        text: &str,
    ) -> Result<(), StoreError> {
        if !error.may_have_been_done() {
            return Err(error.into_store(STORE));
        }

        let error = error.into_store(STORE);
        resolve_uncertain_create(text.as_bytes(), error, self.stored_text(name)).await
    }

    /// Creates a key in K/V version 1. Reads the entry first, because the write would overwrite it.
    async fn store_if_absent(&self, name: KeyName<'_>, text: &str) -> Result<(), StoreError> {
        let _lock = self.locks.lock(name).await;
        self.check_absent(name).await?;

        let entry = Entry {
            name: name.as_str(),
            value: text,
        };
        let request = Request::new(Method::PUT, self.layout.item(name))
            .json(&entry)
            .map_err(|error| error.into_store(STORE))?;

        match self.api.call_newest(request).await {
            Ok(response) if matches!(response.status, 200 | 204) => {
                // Read the entry back: another process may have written concurrently, and the last
                // write wins.
                match self.read_authoritative(name).await {
                    Ok(EntryState::Key(stored)) if stored.text.expose() != text => {
                        Err(StoreError::Exists)
                    }
                    _ => Ok(()),
                }
            }
            // Without the `update` capability, Vault responds with 403 if another process has
            // created the entry in the meantime.
            Ok(response) if response.status == 403 => {
                self.resolve_conflict(&response, name, text).await
            }
            Ok(response) => self.resolve_error_response(&response, name, text).await,
            Err(error) => self.resolve_missing_response(error, name, text).await,
        }
    }

    async fn stored_text(&self, name: KeyName<'_>) -> Result<SecretBytes, StoreError> {
        match self.read_authoritative(name).await? {
            EntryState::Key(StoredText { text, .. }) => {
                Ok(SecretBytes::new(text.expose().as_bytes().to_vec()))
            }
            EntryState::Absent | EntryState::Deleted | EntryState::Pruned { .. } => {
                Err(StoreError::NotFound)
            }
        }
    }

    /// Deletes the entry with its whole history. Refuses if the first version was pruned, because a
    /// later version may be the only way to recover the key.
    pub(super) async fn delete_entry(&self, name: KeyName<'_>) -> Result<(), StoreError> {
        match self.read_authoritative(name).await? {
            EntryState::Pruned { latest } => Err(pruned_error(name, latest)),
            EntryState::Key(_) | EntryState::Absent | EntryState::Deleted => {
                self.remove_entry(name).await
            }
        }
    }

    async fn remove_entry(&self, name: KeyName<'_>) -> Result<(), StoreError> {
        let request = Request::new(Method::DELETE, self.layout.history(name));
        let response = self
            .api
            .call_newest(request)
            .await
            .map_err(|error| error.into_store(STORE))?;

        match response.status {
            200 | 204 => {
                self.deleted.add(name.as_str());
                Ok(())
            }
            _ => Err(refused(&response, "delete a key")),
        }
    }
}

/// Returns the error for a create that got the conflict `response`, if the entry is then absent.
fn conflict_with_absent_entry(response: &RemoteResponse, name: KeyName<'_>) -> StoreError {
    match response.status {
        // The check-and-set failed: the entry existed a moment ago, or a stale standby has it.
        400 => StoreError::Unavailable {
            store: STORE,
            source: format!("the key '{name}' was deleted while being created").into(),
        },
        _ => refused(response, "create a key"),
    }
}

/// Returns the error for a create that got the conflict `response`, if the entry can't be read.
fn conflict_with_unreadable_entry(response: &RemoteResponse, read_error: StoreError) -> StoreError {
    if response.status == 400 {
        // The failed check-and-set proves that an entry exists.
        StoreError::Exists
    } else if matches!(read_error, StoreError::Unavailable { .. }) {
        // Report the outage, such as a missing active node, instead of the 403.
        read_error
    } else {
        refused(response, "create a key")
    }
}

/// Returns the metadata from a write response, and checks that the write created version 1. Only
/// K/V version 2 engines return this metadata.
fn first_version(response: &RemoteResponse) -> Result<Version, StoreError> {
    let reply = response.json::<Reply<Version>>().ok();
    let version = reply.and_then(|reply| reply.data);
    version
        .filter(|version| version.version == Some(1))
        .ok_or_else(|| {
            failed(
                "the response to the creation of a key names no version 1: the engine is not \
                 version 2, although keystore.vault.version is v2",
            )
        })
}

/// Returns whether `response` may mean that the entry already exists: the check-and-set failed, or
/// the token may not update existing entries.
fn is_conflict(response: &RemoteResponse) -> bool {
    match response.status {
        400 => {
            extract_error_message(response).is_some_and(|message| message.contains("check-and-set"))
        }
        403 => true,
        _ => false,
    }
}
