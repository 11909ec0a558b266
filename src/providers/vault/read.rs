//! Reads keys from Vault.
//!
//! Any node can confirm that a key exists, but only the active node can confirm that it doesn't.
//! Before a key is reported as missing, the engine is also verified, because a recreated engine has
//! none of the original keys.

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
    /// The first version has been pruned from the history. `latest` is the newest version number.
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
    Text(SecretString, Version),
    Nothing,
    Deleted,
}

impl VaultStore {
    /// Reads the key with one request. With [`Freshness::AsBefore`], the response may come from a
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

        let cluster = self.api.progress.cluster();
        let request = Request::new(Method::GET, path);
        let response = match freshness {
            Freshness::AsBefore => self.api.call(request).await,
            Freshness::Newest => self.api.call_newest(request).await,
        };
        let response = response.map_err(|error| error.into_store(STORE))?;

        let state = match self.parse_read_response(&response, name)? {
            VersionLookup::Text(text, version) => EntryState::key(text, version),
            VersionLookup::Nothing => EntryState::Absent,
            VersionLookup::Deleted => EntryState::Deleted,
        };

        match freshness {
            Freshness::AsBefore => Ok(state),
            Freshness::Newest => self.check_cluster(cluster).map(|()| state),
        }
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
        let cluster = self.api.progress.cluster();
        let state = match self.layout.version {
            KvVersion::V1 => self.read_v1_entry(name).await,
            KvVersion::V2 => self.read_v2_entry(name).await,
        };

        // Verify the engine only if Vault responded.
        if let Ok(_) | Err(StoreError::Failed { .. }) = &state {
            self.engine.check(&self.api).await?;
        }
        self.check_cluster(cluster)?;
        state
    }

    async fn read_v1_entry(&self, name: KeyName<'_>) -> Result<EntryState, StoreError> {
        Ok(
            match self.read_newest(self.layout.item(name), name).await? {
                VersionLookup::Text(text, version) => EntryState::key(text, version),
                VersionLookup::Nothing | VersionLookup::Deleted => EntryState::Absent,
            },
        )
    }

    /// Reads a key from K/V version 2, where it is stored as the entry's first version. If only
    /// later versions exist, reports the key as pruned rather than absent.
    async fn read_v2_entry(&self, name: KeyName<'_>) -> Result<EntryState, StoreError> {
        let Some(newest) = self.latest_version(name).await? else {
            return Ok(EntryState::Absent);
        };
        let latest = newest.metadata.version.unwrap_or(1);
        let is_foreign = newest
            .data
            .is_some_and(|fields| !may_hold_key(&fields, name));

        Ok(
            match self
                .read_newest(self.layout.first_version(name), name)
                .await?
            {
                VersionLookup::Text(text, version) => EntryState::key(text, version),
                VersionLookup::Deleted => EntryState::Deleted,
                VersionLookup::Nothing if latest > 1 && is_foreign => {
                    return Err(foreign_error(name));
                }
                VersionLookup::Nothing if latest > 1 => EntryState::Pruned { latest },
                // The entry was deleted between the two reads.
                VersionLookup::Nothing => EntryState::Absent,
            },
        )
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

    async fn read_newest(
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
        let (fields, metadata, has_no_messages) = match self.layout.version {
            KvVersion::V1 => {
                let reply: Reply<Fields> = response.json().map_err(parse_error)?;
                let has_no_messages = has_no_errors_or_warnings(&reply);
                (reply.data, Version::default(), has_no_messages)
            }
            KvVersion::V2 => {
                let reply: Reply<VersionedEntry> = response.json().map_err(parse_error)?;
                let has_no_messages = has_no_errors_or_warnings(&reply);
                match reply.data {
                    Some(VersionedEntry { data: None, .. }) => return Ok(VersionLookup::Deleted),
                    Some(VersionedEntry { data, metadata }) => (data, metadata, has_no_messages),
                    None => (None, Version::default(), has_no_messages),
                }
            }
        };

        match fields {
            Some(mut fields) if response.status == 200 => match fields.remove(name.as_str()) {
                Some(Field::Text(text)) => Ok(VersionLookup::Text(text, metadata)),
                _ => Err(foreign_error(name)),
            },
            None if response.status == 404 && has_no_messages => Ok(VersionLookup::Nothing),
            _ => Err(refused(response, "read a key")),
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
