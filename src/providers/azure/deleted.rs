//! Distinguishes the secrets that were deleted through this program from those that were deleted in
//! Azure, perhaps by mistake.
//!
//! Before it deletes a secret, a server tags it with the current time. Any server may purge a
//! secret that was deleted right after that time. If the secret is recovered and later deleted by
//! another program, the old tag has no effect.

use std::ops::RangeInclusive;

use http::Method;
use keswick_base::clock::Timestamp;
use keswick_base::name::KeyName;
use keswick_http_client::Request;
use keswick_keystore::StoreError;
use keswick_keystore::remote::IntoStoreError as _;

use super::api::{Api, STORE, error_from_response, is_secret_not_found, path, versions_path};
use super::wire::{DeletedSecret, SecretUpdate};

/// Name of the tag with the Unix time, on the vault's clock, at which a deletion was requested.
const DELETION_TAG: &str = "kes-deletion-requested";

/// Seconds from the time in the tag to the deletion that it announces. The range allows for
/// retries, and for differences between the vault's clocks.
const DELETION_DELAY: RangeInclusive<i64> = -5..=30;

/// Which program has deleted a secret.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum DeletionOrigin {
    /// A deletion through this program has asked for the secret to be purged.
    Keswick,
    /// An operator may want to recover the secret.
    Unknown,
}

impl Api {
    /// Adds the deletion tag to the latest version of the secret `name`, if the secret exists.
    pub(super) async fn tag_for_deletion(&self, name: KeyName<'_>) -> Result<(), StoreError> {
        let Some(listing) = self.listing(versions_path(name), usize::MAX).await? else {
            return Ok(());
        };
        let latest = listing
            .items
            .into_iter()
            .max_by_key(|item| item.attributes.created);
        let Some(latest) = latest else {
            return Ok(());
        };

        // An update replaces all tags.
        let mut tags = latest.tags.unwrap_or_default();
        let now = listing.server_time.unwrap_or_else(Timestamp::now);
        tags.insert(DELETION_TAG.to_owned(), now.seconds.to_string());

        // The empty last segment selects the latest version.
        let request = Request::new(Method::PATCH, path(["secrets", name.as_str(), ""]))
            .json(&SecretUpdate { tags })
            .map_err(|error| error.into_store(STORE))?;
        let response = self
            .call(request)
            .await
            .map_err(|error| error.into_store(STORE))?;
        match response.status {
            200 => Ok(()),
            _ => Err(error_from_response(&response, "tag a key for its deletion")),
        }
    }

    /// Returns which program has deleted the secret `name`. Returns `None` if the vault has no such
    /// deleted secret, or is still deleting it.
    pub(super) async fn deletion_origin(
        &self,
        name: KeyName<'_>,
    ) -> Result<Option<DeletionOrigin>, StoreError> {
        let request = Request::new(Method::GET, path(["deletedsecrets", name.as_str()]));
        let response = self
            .call(request)
            .await
            .map_err(|error| error.into_store(STORE))?;
        match response.status {
            200 => {}
            404 if is_secret_not_found(&response) => return Ok(None),
            _ => return Err(error_from_response(&response, "read a deleted key")),
        }

        let secret: DeletedSecret = response.json().map_err(|error| error.into_store(STORE))?;
        let requested_at = secret
            .tags
            .and_then(|tags| tags.get(DELETION_TAG)?.parse::<i64>().ok());
        if let (Some(deleted_at), Some(requested_at)) = (secret.deleted_at, requested_at)
            && DELETION_DELAY.contains(&deleted_at.saturating_sub(requested_at))
        {
            return Ok(Some(DeletionOrigin::Keswick));
        }
        Ok(Some(DeletionOrigin::Unknown))
    }
}

/// Returns the error for a secret whose deletion has an unknown origin.
pub(super) fn recoverable_error(name: KeyName<'_>) -> StoreError {
    deleted_error(format!(
        "the secret '{name}' is deleted, but can be recovered: to keep the key, run 'az keyvault \
         secret recover'. To destroy the key and free its name, run 'az keyvault secret purge'"
    ))
}

/// Returns the error for a deleted secret that occupies its name, with `advice` for the operator.
pub(super) fn deleted_error(advice: String) -> StoreError {
    StoreError::Deleted {
        store: STORE,
        source: advice.into(),
        frees_itself: false,
    }
}
