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
    pub(super) async fn announce_deletion(&self, name: KeyName<'_>) -> Result<(), StoreError> {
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
        let now = listing.at.unwrap_or_else(Timestamp::now);
        tags.insert(DELETION_TAG.to_owned(), now.seconds.to_string());

        let request = Request::new(Method::PATCH, path(["secrets", name.as_str(), ""]));
        let answer = async { self.call(request.json(&SecretUpdate { tags })?).await };
        let answer = answer.await.map_err(|error| error.into_store(STORE))?;
        match answer.status {
            200 => Ok(()),
            _ => Err(error_from_response(&answer, "tag a key for its deletion")),
        }
    }

    /// Returns which program has deleted the secret `name`. Returns `None` if the vault has no such
    /// deleted secret, or is still deleting it.
    pub(super) async fn deletion_origin(
        &self,
        name: KeyName<'_>,
    ) -> Result<Option<DeletionOrigin>, StoreError> {
        let request = Request::new(Method::GET, path(["deletedsecrets", name.as_str()]));
        let answer = self
            .call(request)
            .await
            .map_err(|error| error.into_store(STORE))?;
        match answer.status {
            200 => {}
            404 if is_secret_not_found(&answer) => return Ok(None),
            _ => return Err(error_from_response(&answer, "read a deleted key")),
        }

        let secret: DeletedSecret = answer.json().map_err(|error| error.into_store(STORE))?;
        let requested = secret
            .tags
            .and_then(|tags| tags.get(DELETION_TAG)?.parse().ok());
        let times = secret.deleted_at.zip(requested);
        Ok(Some(
            match times.map(|(deleted, requested)| deleted.saturating_sub(requested)) {
                Some(delay) if DELETION_DELAY.contains(&delay) => DeletionOrigin::Keswick,
                _ => DeletionOrigin::Unknown,
            },
        ))
    }
}

/// Returns the error for a secret whose deletion has an unknown origin.
pub(super) fn recoverable(name: KeyName<'_>) -> StoreError {
    deleted(format!(
        "the secret '{name}' is deleted, but can be recovered: to keep the key, run 'az keyvault \
         secret recover'. To destroy the key and free its name, run 'az keyvault secret purge'"
    ))
}

/// Returns the error for a deleted secret that occupies its name, with `advice` for the operator.
pub(super) fn deleted(advice: String) -> StoreError {
    StoreError::Deleted {
        store: STORE,
        source: advice.into(),
        frees_itself: false,
    }
}
