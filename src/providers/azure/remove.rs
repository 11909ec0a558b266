//! Deletes a key permanently. Key Vault keeps a deleted secret until it is purged.
//!
//! A deletion has three steps: it tags the secret, deletes it, and purges it. Azure may take long
//! to finish the second step, so a purge that can't be done in time continues in the background.
//!
//! A deleted secret blocks its name, so a later create on any server may have to purge it. The tag
//! permits that. An untagged secret may have been deleted by mistake, and stays recoverable.

use std::time::Duration;

use http::Method;
use keswick_base::limits::DELETION_POLL_INTERVAL;
use keswick_base::name::{KeyName, is_metadata_entry};
use keswick_base::tasks::backoff::with_jitter;
use keswick_http_client::{RemoteResponse, Request};
use keswick_keystore::StoreError;
use keswick_keystore::command::ChangeOutcome;
use keswick_keystore::remote::IntoStoreError as _;
use tokio::time::{Instant, sleep};

use super::AzureStore;
use super::api::{Api, STORE, error_from_response, path};
use super::wire::KeyVaultError;
use super::write::is_deletion_conflict;

/// How long a deletion waits until it can purge the secret. In a cluster, the whole deletion must
/// fit into `CLAIM_LEASE`, the time for which a node may lock a key name.
const AZURE_PURGE_WAIT_MAX: Duration = Duration::from_millis(1500);

/// Outcome of one attempt to purge a secret.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PurgeOutcome {
    /// The secret was purged.
    Done,
    /// There was nothing to purge.
    Absent,
    /// The service is still deleting the secret.
    BeingDeleted,
}

/// Failure of the request that deletes a secret.
struct FailedDeletion {
    error: StoreError,
    /// Whether the secret may have been deleted anyway.
    may_have_deleted: bool,
}

impl AzureStore {
    /// Deletes the secret `name`. It is purged in the background if that takes long, or if this
    /// call is cancelled.
    pub(super) async fn delete_and_purge(
        &self,
        name: KeyName<'_>,
    ) -> Result<ChangeOutcome, StoreError> {
        // Only keys need the tag. A metadata entry, such as a migration marker, holds nothing
        // secret: any create may purge it, and it does no harm if it stays recoverable.
        let is_key = !is_metadata_entry(name.as_str());
        if is_key {
            match self.api.tag_for_deletion(name).await {
                Err(error) if error.is_transient() => return Err(error),
                // Ignore other errors, such as too many tags: this server purges the secret even
                // without the tag.
                _ => {}
            }
        }

        // Dropping this guard starts a background purge, unless `is_needed` has been cleared.
        let mut background_purge = self.purges.pending(&self.api, name);
        let existed = match self.delete_secret(name).await {
            Ok(existed) => existed,
            Err(failure) => {
                background_purge.is_needed = failure.may_have_deleted;
                return Err(failure.error);
            }
        };

        // Purge even if there was nothing to delete: an earlier deletion may be incomplete.
        let purge_result = self.purge_with_retries(name).await;
        background_purge.is_needed = match &purge_result {
            Ok(outcome) => *outcome == PurgeOutcome::BeingDeleted,
            Err(error) => error.is_transient(),
        };

        if !existed {
            return outcome_for_missing_secret(purge_result);
        }

        match purge_result {
            Err(error) if is_key && !error.is_transient() => {
                let warning = not_purged_message(name);
                tracing::warn!(store = STORE, %error, "{warning}");
                Ok(ChangeOutcome {
                    warning,
                    ..ChangeOutcome::default()
                })
            }
            // The key is inaccessible even before it is purged. Creating the key again also purges
            // it.
            _ => Ok(ChangeOutcome::default()),
        }
    }

    /// Deletes the secret `name` without purging it. Returns whether the secret existed.
    async fn delete_secret(&self, name: KeyName<'_>) -> Result<bool, FailedDeletion> {
        let request = Request::new(Method::DELETE, path(["secrets", name.as_str()]));
        let response = self
            .api
            .call(request)
            .await
            .map_err(|error| FailedDeletion {
                may_have_deleted: error.may_have_been_done(),
                error: error.into_store(STORE),
            })?;

        let earlier_attempt_may_have_deleted = response.may_have_been_done;
        match response.status {
            200 => Ok(true),
            // The secret is missing. Assume that it existed if this request may be the cause.
            404 if is_key_vault_error(&response) => Ok(earlier_attempt_may_have_deleted),
            409 if is_deletion_conflict(&response) => Ok(true),
            status => Err(FailedDeletion {
                may_have_deleted: status >= 500 || earlier_attempt_may_have_deleted,
                error: error_from_response(&response, "delete a key"),
            }),
        }
    }

    async fn purge_with_retries(&self, name: KeyName<'_>) -> Result<PurgeOutcome, StoreError> {
        let deadline = Instant::now() + self.deletion_timeout.min(AZURE_PURGE_WAIT_MAX);
        loop {
            let outcome = self.api.purge(name.as_str()).await?;
            if outcome != PurgeOutcome::BeingDeleted || Instant::now() > deadline {
                return Ok(outcome);
            }
            sleep(deletion_pause()).await;
        }
    }
}

impl Api {
    /// Sends one request to purge the deleted secret `name`.
    pub(super) async fn purge(&self, name: &str) -> Result<PurgeOutcome, StoreError> {
        let path = path(["deletedsecrets", name]);
        let response = self
            .call(Request::new(Method::DELETE, path))
            .await
            .map_err(|error| error.into_store(STORE))?;
        match response.status {
            200 | 204 => Ok(PurgeOutcome::Done),
            404 if is_key_vault_error(&response) => Ok(PurgeOutcome::Absent),
            409 if is_deletion_conflict(&response) => Ok(PurgeOutcome::BeingDeleted),
            _ => Err(error_from_response(&response, "purge a deleted key")),
        }
    }
}

/// Returns the result of a deletion that has found no secret to delete. It succeeds only if its
/// purge has found a secret that was deleted earlier.
fn outcome_for_missing_secret(
    purge_result: Result<PurgeOutcome, StoreError>,
) -> Result<ChangeOutcome, StoreError> {
    match purge_result {
        Ok(PurgeOutcome::Done | PurgeOutcome::BeingDeleted) => Ok(ChangeOutcome::default()),
        Ok(PurgeOutcome::Absent) => Err(StoreError::NotFound),
        // The permission to purge is optional. Without it, all that is known is that the key is
        // missing.
        Err(error) if error.is_access_denied() => Err(StoreError::NotFound),
        Err(error) => Err(error),
    }
}

/// Describes the deleted secret `name`, which Azure has refused to purge.
pub(super) fn not_purged_message(name: KeyName<'_>) -> String {
    format!(
        "the secret '{name}' is deleted but not purged (purge protection, or no permission): it \
         can be recovered in Azure, and its name stays reserved until it is purged"
    )
}

/// Returns whether the error response comes from Key Vault itself, not from an intermediary.
fn is_key_vault_error(response: &RemoteResponse) -> bool {
    KeyVaultError::of(response).is_some()
}

/// Returns the jittered delay between polls for a pending deletion.
pub(super) fn deletion_pause() -> Duration {
    with_jitter(DELETION_POLL_INTERVAL, 0.5)
}
