//! Keystore backed by Azure Key Vault secrets.
//!
//! As in MinIO KES, each key is the first version of a secret with the same name. Later versions
//! are ignored.
//!
//! Key Vault has no atomic create: writing to an existing secret adds a version. A create therefore
//! checks that the secret doesn't exist, and writes it. It then waits until no other write can get
//! the same creation time, which has a resolution of one second. The create succeeds only if its
//! version is the oldest. Readers of a new key wait in the same way, so they never get a version
//! that later loses the race. Within this process, creates of the same name are serialized.
//!
//! A deleted secret can be recovered until Key Vault purges it. This keystore purges the secrets
//! that it deletes. If another program has deleted one, reads and creates leave it for an operator
//! to recover, but a deletion of that key purges it.
//!
//! Migration markers (`keswick_keystore::migration::markers`) are secrets too, but take their own
//! code path (see `markers`).
//!
//! Two risks remain. Key Vault's internal clocks may differ by more than a second, and a MinIO KES
//! server that shares the vault doesn't check its writes.

mod api;
mod challenge;
mod config;
mod credential;
mod deleted;
mod login;
mod markers;
mod open;
mod purges;
mod remove;
#[cfg(test)]
mod test_service;
#[cfg(test)]
mod tests;
mod versions;
mod wire;
mod wrapping_key;
mod write;

use std::sync::Arc;
use std::time::Duration;

use http::Method;
use keswick_base::clock::Timestamp;
use keswick_base::name::{KeyName, is_metadata_entry};
use keswick_base::secret::SecretBytes;
use keswick_http_client::{HttpClient, Request};
use keswick_keystore::command::ChangeOutcome;
use keswick_keystore::remote::{IntoStoreError as _, NameLocks, RemoteStore};
use keswick_keystore::{KeystoreGuarantees, StoreDescription, StoreError};
use tokio::time::sleep;

use api::{Api, STORE, error_from_response, failed, is_secret_not_found, path, versions_path};
pub use config::{AzureAuthMethod, AzureConfig, AzureEnvironment};
use deleted::{DeletionOrigin, recoverable_error};
use markers::is_marker;
use purges::Purges;
use versions::{FirstVersion, is_within_race_window, name_in, oldest_version, unusable_reason};
use wire::Secret;
pub use wrapping_key::AzureWrappingKey;

/// Prefix of the error for an invalid key name. Explains which characters Key Vault allows.
const INVALID_NAME_PREFIX: &str =
    "azure: Key Vault allows letters, digits and '-' in names, and no '_'";
/// Maximum number of attempts to read the first version of a secret. A read retries if the key is
/// only seconds old, or is deleted and recreated during the read.
const READ_ATTEMPTS_MAX: usize = 6;

/// Keystore backed by an Azure Key Vault.
pub struct AzureStore {
    location: String,
    api: Arc<Api>,
    locks: NameLocks,
    /// Wait after a write, so that no later write can get the same creation time.
    settle_time: Duration,
    /// How long to wait for the service to finish a deletion.
    deletion_timeout: Duration,
    purges: Purges,
}

/// The version that is currently the oldest one of a secret.
struct FirstVersionLookup {
    first: FirstVersion,
    /// Whether the version is so recent that a concurrent write could still take its place.
    is_young: bool,
}

impl AzureStore {
    /// Looks up the oldest version of the secret `name`, or returns `None` if it has no versions.
    async fn find_first_version(
        &self,
        name: KeyName<'_>,
    ) -> Result<Option<FirstVersionLookup>, StoreError> {
        let listing = self.api.listing(versions_path(name), usize::MAX).await?;
        Ok(listing.and_then(|listing| {
            let first = oldest_version(&listing)?;
            let is_young =
                is_within_race_window(&first, listing.server_time, self.settle_time.as_secs());
            Some(FirstVersionLookup { first, is_young })
        }))
    }

    /// Reads the first version of the secret `name`, once no concurrent write can take its place.
    async fn first_value(&self, name: KeyName<'_>) -> Result<SecretBytes, StoreError> {
        for _ in 0..READ_ATTEMPTS_MAX {
            let Some(FirstVersionLookup { first, is_young }) =
                self.find_first_version(name).await?
            else {
                return Err(self.absence_error(name).await);
            };
            if is_young {
                // Wait briefly, and check again. If the service's clocks differ, a version can look
                // young for a long time, so the attempts bound the total wait.
                sleep(Duration::from_secs(1).min(self.settle_time)).await;
                continue;
            }

            // If the version was deleted between the two requests, list the versions again.
            if let Some(value) = self.read(name.as_str(), first.version.as_deref()).await? {
                return Ok(value);
            }
        }

        Err(StoreError::Unavailable {
            store: STORE,
            source: format!("the key '{name}' is being created or deleted").into(),
        })
    }

    /// Returns the error for the secret `name`, which has no versions. That is `NotFound`, unless
    /// another program has deleted a key that an operator can still recover.
    async fn absence_error(&self, name: KeyName<'_>) -> StoreError {
        // A metadata entry, such as a migration marker, holds no key that would be worth
        // recovering.
        if is_metadata_entry(name.as_str()) {
            return StoreError::NotFound;
        }

        match self.api.deletion_origin(name).await {
            // The secret is deleted but not purged, and no Keswick server has requested that.
            Ok(Some(DeletionOrigin::Unknown)) => recoverable_error(name),
            // Ignore an error: the key is certainly absent, and a create repeats this lookup.
            _ => StoreError::NotFound,
        }
    }

    /// Reads the value of a version, by default the latest. Returns `None` if the version no longer
    /// exists.
    async fn read(
        &self,
        name: &str,
        version: Option<&str>,
    ) -> Result<Option<SecretBytes>, StoreError> {
        let path = path(["secrets", name, version.unwrap_or_default()]);
        let response = self
            .api
            .call(Request::new(Method::GET, path))
            .await
            .map_err(|error| error.into_store(STORE))?;
        match response.status {
            200 => {}
            404 if is_secret_not_found(&response) => return Ok(None),
            _ => return Err(error_from_response(&response, "read a key")),
        }

        let secret: Secret = response.json().map_err(|error| error.into_store(STORE))?;
        if let Some(seconds) = secret.attributes.expires {
            let end = Timestamp { seconds, nanos: 0 };
            tracing::warn!(
                store = STORE,
                key = %name,
                "this key expires at {end}, and all data encrypted with it will be lost then; \
                 remove the expiration date of the secret"
            );
        }

        match unusable_reason(&secret.attributes, Timestamp::now()) {
            Some(reason) => Err(failed(format!(
                "the secret of the key '{name}' cannot be used: {reason}"
            ))),
            None => Ok(Some(secret.value.into_bytes())),
        }
    }
}

/// Rejects key names that Key Vault doesn't allow.
fn check_name(name: KeyName<'_>) -> Result<(), StoreError> {
    if name.as_str().contains('_') {
        return Err(StoreError::InvalidName {
            store: INVALID_NAME_PREFIX,
        });
    }
    Ok(())
}

impl RemoteStore for AzureStore {
    const NAME: &'static str = STORE;

    fn description(&self) -> StoreDescription {
        StoreDescription::new("Azure KeyVault", self.location.clone())
    }

    fn guarantees(&self) -> KeystoreGuarantees {
        KeystoreGuarantees {
            has_atomic_create: false,
            ignores_case: true,
            ..KeystoreGuarantees::STRICT
        }
    }

    fn client(&self) -> &HttpClient {
        &self.api.client
    }

    async fn value(&self, name: KeyName<'_>) -> Result<SecretBytes, StoreError> {
        check_name(name)?;
        if is_marker(name) {
            self.read_marker(name).await
        } else {
            self.first_value(name).await
        }
    }

    async fn names(&self, enough: usize) -> Result<Vec<String>, StoreError> {
        let listing = self
            .api
            .listing(path(["secrets"]), enough)
            .await?
            .ok_or_else(|| failed("secret listing not found"))?;
        listing
            .items
            .iter()
            .map(|item| match name_in(&item.id) {
                Some(name) => Ok(name.to_owned()),
                None => Err(failed("unexpected item in the secret listing")),
            })
            .collect()
    }

    async fn store(&self, name: KeyName<'_>, value: SecretBytes) -> Result<(), StoreError> {
        check_name(name)?;
        if is_marker(name) {
            self.create_marker(name, value).await
        } else {
            self.create_first(name, value).await
        }
    }

    async fn remove(&self, name: KeyName<'_>) -> Result<(), StoreError> {
        self.remove_with_outcome(name).await.map(drop)
    }

    async fn remove_with_outcome(&self, name: KeyName<'_>) -> Result<ChangeOutcome, StoreError> {
        check_name(name)?;
        if is_marker(name) {
            self.remove_marker(name).await.map(Into::into)
        } else {
            self.delete_and_purge(name).await
        }
    }

    async fn log_out(&self) {
        self.purges.abort_remaining();
        self.api.session.close().await;
    }
}
