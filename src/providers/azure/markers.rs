//! Stores the migration markers (`keswick_keystore::migration::markers`), which must be written and
//! removed repeatedly even if the vault has purge protection.
//!
//! A marker is normally a secret like a key. If a deleted marker can't be purged, its name stays
//! reserved. The marker is then stored in a *spare* secret, which is never deleted: its newest
//! version is the marker's text, or [`REMOVED`].

use http::Method;
use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_http_client::Request;
use keswick_keystore::remote::IntoStoreError as _;
use keswick_keystore::{StoreError, rest};
use tokio::time::sleep;

use super::AzureStore;
use super::api::{STORE, error_from_response, failed, path};
use super::versions::version_in;
use super::wire::NewSecret;

/// Value of a spare secret whose migration marker was removed.
const REMOVED: &str = "removed";

/// Returns whether `name` is the name of a migration marker.
pub(super) fn is_marker(name: KeyName<'_>) -> bool {
    name == KeyName::INCOMPLETE || name == KeyName::MOVED
}

/// Returns the name of the spare secret of the migration marker `name`. Like the marker's name, it
/// ends in `-`, so that listings omit it and it can't collide with a key.
fn spare_name(name: KeyName<'_>) -> String {
    format!("{name}spare-")
}

/// The newest version of a spare secret.
struct SpareVersion {
    id: String,
    /// Age by the vault's clock, or 0 if the vault doesn't report its time.
    age_seconds: i64,
}

impl AzureStore {
    /// Reads the migration marker `name` from its own secret, or else from its spare secret.
    pub(super) async fn read_marker(&self, name: KeyName<'_>) -> Result<SecretBytes, StoreError> {
        match self.first_value(name).await {
            Err(StoreError::NotFound) => self.read_spare(name).await?.ok_or(StoreError::NotFound),
            result => result,
        }
    }

    /// Creates the migration marker `name`. Uses its spare secret if a deleted marker can't be
    /// purged.
    pub(super) async fn create_marker(
        &self,
        name: KeyName<'_>,
        value: SecretBytes,
    ) -> Result<(), StoreError> {
        if self.read_spare(name).await?.is_some() {
            return Err(StoreError::Exists);
        }

        match self.create_first(name, value.clone()).await {
            // Purge protection shows as a denied purge of the deleted migration marker.
            Err(error) if error.is_access_denied() => {
                self.write_spare(name, rest::text_of(STORE, &value)?).await
            }
            result => result,
        }
    }

    /// Removes the migration marker `name` from both of its secrets.
    pub(super) async fn remove_marker(&self, name: KeyName<'_>) -> Result<(), StoreError> {
        let was_in_spare = self.read_spare(name).await?.is_some();
        if was_in_spare {
            self.write_spare(name, REMOVED).await?;
        }

        match self.delete_and_purge(name).await {
            Err(StoreError::NotFound) if was_in_spare => Ok(()),
            result => result.map(drop),
        }
    }

    /// Returns the newest version of the spare secret of `name`, or `None` if there is no spare
    /// secret.
    async fn newest_spare_version(
        &self,
        name: KeyName<'_>,
    ) -> Result<Option<SpareVersion>, StoreError> {
        let versions = path(["secrets", &spare_name(name), "versions"]);
        let Some(listing) = self.api.listing(versions, usize::MAX).await? else {
            return Ok(None);
        };

        let mut newest: Option<(i64, &str)> = None;
        for item in &listing.items {
            let (Some(created), Some(id)) = (item.attributes.created, version_in(&item.id)) else {
                return Err(failed("unexpected item in the listing of versions"));
            };
            // Compare the creation times first. The IDs only break a tie.
            if newest.is_none_or(|newest| (created, id) > newest) {
                newest = Some((created, id));
            }
        }

        Ok(newest.map(|(created, id)| SpareVersion {
            id: id.to_owned(),
            age_seconds: listing
                .server_time
                .map_or(0, |now| now.seconds.saturating_sub(created)),
        }))
    }

    /// Reads the migration marker `name` from its spare secret. Returns `None` if the marker is not
    /// there.
    async fn read_spare(&self, name: KeyName<'_>) -> Result<Option<SecretBytes>, StoreError> {
        let Some(version) = self.newest_spare_version(name).await? else {
            return Ok(None);
        };
        let value = self.read(&spare_name(name), Some(&version.id)).await?;
        Ok(value.filter(|value| value.expose() != REMOVED.as_bytes()))
    }

    /// Adds a version to the spare secret of `name`.
    async fn write_spare(&self, name: KeyName<'_>, text: &str) -> Result<(), StoreError> {
        // Wait until the new version gets a later creation time than the last one, because the
        // times decide their order.
        if let Some(version) = self.newest_spare_version(name).await?
            && u64::try_from(version.age_seconds).unwrap_or(0) < self.settle_time.as_secs()
        {
            sleep(self.settle_time).await;
        }

        let request = Request::new(Method::PUT, path(["secrets", &spare_name(name)]))
            .json(&NewSecret { value: text })
            .map_err(|error| error.into_store(STORE))?;
        let response = self
            .api
            .call(request)
            .await
            .map_err(|error| error.into_store(STORE))?;

        match response.status {
            200 => Ok(()),
            _ => Err(error_from_response(&response, "write a marker")),
        }
    }
}
