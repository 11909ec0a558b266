//! Stores the markers of migrations, which must be written and removed repeatedly even if the vault
//! has purge protection.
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

/// Value of a spare secret whose marker was removed.
const REMOVED: &str = "removed";

/// Returns whether `name` is the name of a migration marker.
pub(super) fn is_marker(name: KeyName<'_>) -> bool {
    name == KeyName::INCOMPLETE || name == KeyName::MOVED
}

/// Returns the name of the spare secret of the marker `name`. Listings omit it, like the marker.
fn spare_name(name: KeyName<'_>) -> String {
    format!("{name}spare-")
}

impl AzureStore {
    /// Reads the marker `name` from its own secret, or else from its spare secret.
    pub(super) async fn read_marker(&self, name: KeyName<'_>) -> Result<SecretBytes, StoreError> {
        match self.first_value(name).await {
            Err(StoreError::NotFound) => self.read_spare(name).await?.ok_or(StoreError::NotFound),
            read => read,
        }
    }

    /// Creates the marker `name`. Uses its spare secret if a deleted marker can't be purged.
    pub(super) async fn create_marker(
        &self,
        name: KeyName<'_>,
        value: SecretBytes,
    ) -> Result<(), StoreError> {
        if self.read_spare(name).await?.is_some() {
            return Err(StoreError::Exists);
        }

        match self.create_first(name, value.clone()).await {
            Err(error) if error.is_access_denied() => {
                self.write_spare(name, rest::text_of(STORE, &value)?).await
            }
            created => created,
        }
    }

    /// Removes the marker `name` from both of its secrets.
    pub(super) async fn remove_marker(&self, name: KeyName<'_>) -> Result<(), StoreError> {
        let was_in_spare = self.read_spare(name).await?.is_some();
        if was_in_spare {
            self.write_spare(name, REMOVED).await?;
        }

        match self.delete_and_purge(name).await {
            Err(StoreError::NotFound) if was_in_spare => Ok(()),
            deleted => deleted.map(drop),
        }
    }

    /// Returns the creation time and the ID of the newest version of the spare secret of `name`,
    /// and the vault's current time. Times are in seconds since 1970. Returns `None` if there is no
    /// spare secret.
    async fn newest_spare_version(
        &self,
        name: KeyName<'_>,
    ) -> Result<Option<(i64, String, Option<i64>)>, StoreError> {
        let versions = path(["secrets", &spare_name(name), "versions"]);
        let Some(listing) = self.api.listing(versions, usize::MAX).await? else {
            return Ok(None);
        };

        let mut newest = None;
        for item in &listing.items {
            let version = item.attributes.created.zip(version_in(&item.id));
            newest =
                newest.max(Some(version.ok_or_else(|| {
                    failed("unexpected item in the listing of versions")
                })?));
        }

        let now = listing.at.map(|at| at.seconds);
        Ok(newest.map(|(created, id)| (created, id.to_owned(), now)))
    }

    /// Reads the marker `name` from its spare secret. Returns `None` if the marker is not there.
    async fn read_spare(&self, name: KeyName<'_>) -> Result<Option<SecretBytes>, StoreError> {
        let Some((_, version, _)) = self.newest_spare_version(name).await? else {
            return Ok(None);
        };
        let value = self.read(&spare_name(name), Some(&version)).await?;
        Ok(value.filter(|value| value.expose() != REMOVED.as_bytes()))
    }

    /// Adds a version to the spare secret of `name`.
    async fn write_spare(&self, name: KeyName<'_>, text: &str) -> Result<(), StoreError> {
        // Wait until the new version gets a later creation time than the last one, because the
        // times decide their order.
        if let Some((created, _, now)) = self.newest_spare_version(name).await? {
            let age = now.map_or(0, |now| now.saturating_sub(created));
            if u64::try_from(age).unwrap_or(0) < self.settles.as_secs() {
                sleep(self.settles).await;
            }
        }

        let request = Request::new(Method::PUT, path(["secrets", &spare_name(name)]));
        let answer = async {
            let request = request.json(&NewSecret { value: text })?;
            self.api.call(request).await
        };
        let answer = answer.await.map_err(|error| error.into_store(STORE))?;

        match answer.status {
            200 => Ok(()),
            _ => Err(error_from_response(&answer, "write a marker")),
        }
    }
}
