//! Reads keys from Vault.
//!
//! Any node can confirm that a key exists, but only the active node can confirm that it doesn't.
//! Before a key is reported as missing, the engine is also verified, because a recreated engine has
//! none of the original keys.
//!
//! A read starts with `read_once`, which any node may serve. If that finds no key, the caller
//! confirms the result with `read_authoritative`. In K/V version 2, the key is version 1 of its
//! entry, and later versions are never used.

use http::Method;
use keswick_base::name::KeyName;
use keswick_base::secret::SecretString;
use keswick_crypto::key_version::resembles_stored_key;
use keswick_http_client::{RemoteError, RemoteResponse, Request};
use keswick_keystore::remote::IntoStoreError as _;
use keswick_keystore::{ForeignEntry, StoreError};

use super::api::{STORE, failed, refused};
use super::path::KvVersion;
use super::progress::Freshness;
use super::transit::is_wrapped;
use super::wire::{Field, Fields, Reply, Version, VersionedEntry};
use super::{VaultStore, has_no_errors_or_warnings};

/// State of the Vault entry for a key name.
pub(super) enum EntryState {
    Key(StoredText),
    Absent,
    /// The first version was soft-deleted by hand, and the entry's history still exists.
    Deleted,
    /// The first version has been pruned from the history. `latest` is the highest version number.
    Pruned {
        latest: u64,
    },
}

/// The value field of an entry.
pub(super) struct StoredText {
    /// The stored text, which may be a transit ciphertext.
    pub(super) text: SecretString,
    /// When Vault will delete the entry. `None` if never.
    pub(super) deletion_time: Option<String>,
}

/// Result of reading one version of an entry.
enum VersionLookup {
    /// The value field and the metadata of the version.
    Text(SecretString, Version),
    /// Vault has no such version.
    Nothing,
    /// The version is soft-deleted: Vault has its metadata, but returns no data.
    Deleted,
}

impl VaultStore {
    /// Reads the key with one request. With [`Freshness::MayBeStale`], the response may come from a
    /// stale standby.
    pub(super) async fn read_once(
        &self,
        name: KeyName<'_>,
        freshness: Freshness,
    ) -> Result<EntryState, StoreError> {
        let path = match self.layout.version {
            KvVersion::V1 => self.layout.item(name),
            KvVersion::V2 => self.layout.first_version(name),
        };

        let cluster_before = self.api.progress.cluster();
        let request = Request::new(Method::GET, path);
        let response = match freshness {
            Freshness::MayBeStale => self.api.call(request).await,
            Freshness::Newest => self.api.call_newest(request).await,
        };
        let response = response.map_err(|error| error.into_store(STORE))?;

        let state = match self.parse_read_response(&response, name)? {
            VersionLookup::Text(text, version) => EntryState::key(text, version),
            VersionLookup::Nothing => EntryState::Absent,
            VersionLookup::Deleted => EntryState::Deleted,
        };

        if freshness == Freshness::Newest {
            self.check_cluster(cluster_before)?;
        }
        Ok(state)
    }

    /// Checks that responses still come from the expected Vault cluster. A different cluster would
    /// ignore the request's freshness requirement.
    fn check_cluster(&self, cluster: Option<String>) -> Result<(), StoreError> {
        if cluster.is_some() && self.api.progress.cluster() != cluster {
            return Err(StoreError::Unavailable {
                store: STORE,
                source: "the endpoint now leads to a different Vault".into(),
            });
        }
        Ok(())
    }

    /// Reads the authoritative state of the key: queries the active node, and verifies that the
    /// engine is unchanged.
    pub(super) async fn read_authoritative(
        &self,
        name: KeyName<'_>,
    ) -> Result<EntryState, StoreError> {
        let cluster_before = self.api.progress.cluster();
        let state = match self.layout.version {
            KvVersion::V1 => self.read_v1_entry(name).await,
            KvVersion::V2 => self.read_v2_entry(name).await,
        };

        // `Failed` means that Vault has responded with an error. A missing or replaced engine may
        // be the cause, so check the engine in that case too.
        let has_vault_responded = matches!(state, Ok(_) | Err(StoreError::Failed { .. }));
        if has_vault_responded {
            self.engine.check(&self.api).await?;
        }
        self.check_cluster(cluster_before)?;
        state
    }

    async fn read_v1_entry(&self, name: KeyName<'_>) -> Result<EntryState, StoreError> {
        match self
            .read_from_active_node(self.layout.item(name), name)
            .await?
        {
            VersionLookup::Text(text, version) => Ok(EntryState::key(text, version)),
            VersionLookup::Nothing | VersionLookup::Deleted => Ok(EntryState::Absent),
        }
    }

    /// Reads a key from K/V version 2, where it is stored as the entry's first version. If only
    /// later versions exist, reports the key as pruned rather than absent.
    async fn read_v2_entry(&self, name: KeyName<'_>) -> Result<EntryState, StoreError> {
        let Some(latest_entry) = self.latest_version(name).await? else {
            return Ok(EntryState::Absent);
        };
        let latest = latest_entry.metadata.version.unwrap_or(1);
        // An entry is foreign if it belongs to another program.
        let is_foreign = latest_entry
            .data
            .is_some_and(|fields| !may_hold_key(&fields, name));

        let path = self.layout.first_version(name);
        match self.read_from_active_node(path, name).await? {
            VersionLookup::Text(text, version) => Ok(EntryState::key(text, version)),
            VersionLookup::Deleted => Ok(EntryState::Deleted),
            // The entry had only version 1, and was deleted between the two reads.
            VersionLookup::Nothing if latest <= 1 => Ok(EntryState::Absent),
            VersionLookup::Nothing if is_foreign => Err(foreign_error(name)),
            VersionLookup::Nothing => Ok(EntryState::Pruned { latest }),
        }
    }

    /// Returns the entry's latest version, even if that version is soft-deleted.
    /// Returns `None` if the entry doesn't exist.
    async fn latest_version(
        &self,
        name: KeyName<'_>,
    ) -> Result<Option<VersionedEntry>, StoreError> {
        let request = Request::new(Method::GET, self.layout.item(name));
        let response = self
            .api
            .call_newest(request)
            .await
            .map_err(|error| error.into_store(STORE))?;

        let reply = match response.status {
            200 | 404 => response.json::<Reply<VersionedEntry>>(),
            _ => return Err(refused(&response, "read a key")),
        };
        let reply = reply.map_err(|error| error.into_store(STORE))?;

        match reply.data {
            Some(latest) => Ok(Some(latest)),
            None if response.status == 404 && has_no_errors_or_warnings(&reply) => Ok(None),
            None => Err(refused(&response, "read a key")),
        }
    }

    /// Reads the version at `path` from the active node.
    async fn read_from_active_node(
        &self,
        path: String,
        name: KeyName<'_>,
    ) -> Result<VersionLookup, StoreError> {
        let response = self
            .api
            .call_newest(Request::new(Method::GET, path))
            .await
            .map_err(|error| error.into_store(STORE))?;
        self.parse_read_response(&response, name)
    }

    /// Interprets the response to a read. Only a 404 without data, errors or warnings means that
    /// the entry doesn't exist.
    fn parse_read_response(
        &self,
        response: &RemoteResponse,
        name: KeyName<'_>,
    ) -> Result<VersionLookup, StoreError> {
        if !matches!(response.status, 200 | 404) {
            return Err(refused(response, "read a key"));
        }

        let parse_error = |error: RemoteError| error.into_store(STORE);
        let is_not_found = response.status == 404;
        let found = |mut fields: Fields, metadata: Version| match fields.remove(name.as_str()) {
            Some(Field::Text(text)) => Ok(VersionLookup::Text(text, metadata)),
            _ => Err(foreign_error(name)),
        };

        match self.layout.version {
            KvVersion::V1 => {
                let reply: Reply<Fields> = response.json().map_err(parse_error)?;
                let is_absent = is_not_found && has_no_errors_or_warnings(&reply);
                match reply.data {
                    Some(fields) if !is_not_found => found(fields, Version::default()),
                    None if is_absent => Ok(VersionLookup::Nothing),
                    _ => Err(refused(response, "read a key")),
                }
            }
            KvVersion::V2 => {
                let reply: Reply<VersionedEntry> = response.json().map_err(parse_error)?;
                let is_absent = is_not_found && has_no_errors_or_warnings(&reply);
                match reply.data {
                    Some(VersionedEntry { data: None, .. }) => Ok(VersionLookup::Deleted),
                    Some(VersionedEntry {
                        data: Some(fields),
                        metadata,
                    }) if !is_not_found => found(fields, metadata),
                    None if is_absent => Ok(VersionLookup::Nothing),
                    _ => Err(refused(response, "read a key")),
                }
            }
        }
    }
}

impl EntryState {
    fn key(text: SecretString, version: Version) -> Self {
        let deletion_time = version.scheduled_deletion();
        Self::Key(StoredText {
            text,
            deletion_time,
        })
    }
}

/// Returns whether `fields` has the field `name`, with a text that may be a key.
fn may_hold_key(fields: &Fields, name: KeyName<'_>) -> bool {
    let Some(Field::Text(text)) = fields.get(name.as_str()) else {
        return false;
    };
    is_wrapped(text.expose()) || resembles_stored_key(text.expose().as_bytes())
}

/// Builds the error for an entry of another program.
fn foreign_error(name: KeyName<'_>) -> StoreError {
    let message =
        format!("entry for key '{name}' has no string field '{name}': not written by KES");
    StoreError::Failed {
        store: STORE,
        source: ForeignEntry(message).into(),
    }
}

/// Builds the error for a soft-deleted entry, which still occupies the name and can be undeleted.
pub(super) fn soft_deleted_error(name: KeyName<'_>) -> StoreError {
    StoreError::Deleted {
        store: STORE,
        source: format!(
            "the key '{name}' was deleted in Vault by hand, but its history still exists; undelete \
             its version 1. Deleting its metadata frees the name, but destroys the key"
        )
        .into(),
        frees_itself: false,
    }
}

/// Builds the error for an entry whose first version was pruned. A later version may still hold the
/// key, but servers never read it.
pub(super) fn pruned_error(name: KeyName<'_>, latest: u64) -> StoreError {
    failed(format!(
        "version 1 of the entry of the key '{name}', which is the key, is no longer in Vault's \
         history: later versions were written by hand and displaced it (max_versions); if version \
         {latest} has the same value, copy it to another path, delete the metadata of the entry, \
         and write it again as version 1"
    ))
}
