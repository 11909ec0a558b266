//! Deletes a key permanently. Key Vault keeps a deleted secret until it is purged.

use std::sync::Arc;
use std::time::Duration;

use http::Method;
use keswick_base::limits::DELETION_POLL_INTERVAL;
use keswick_base::name::KeyName;
use keswick_base::tasks::backoff::with_jitter;
use keswick_keystore::StoreError;
use keswick_keystore::remote::{RemoteError, RemoteResponse, Request};
use tokio::time::{Instant, sleep};

use super::AzureStore;
use super::api::{Api, STORE, error_from_response, path};
use super::wire::{KeyVaultError, explain};
use super::write::is_deletion_conflict;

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

impl AzureStore {
    pub(super) async fn delete_and_purge(&self, name: KeyName<'_>) -> Result<(), StoreError> {
        let request = Request::new(Method::DELETE, path(["secrets", name.as_str()]));
        let answer = self.api.call(request).await;
        let answer = answer.map_err(|error| error.into_store(STORE))?;
        let was_there = match answer.status {
            200 => true,
            404 if is_key_vault_error(&answer) => answer.may_have_been_done,
            409 if is_deletion_conflict(&answer) => true,
            _ => return Err(error_from_response(&answer, "delete a key")),
        };
        match self.purge_with_retries(name).await? {
            PurgeOutcome::Absent if !was_there => Err(StoreError::NotFound),
            PurgeOutcome::Done | PurgeOutcome::Absent => Ok(()),
            // The key is already inaccessible, so purge it in the background. Creating the key again also purges it.
            PurgeOutcome::BeingDeleted => {
                self.purges.add(Arc::clone(&self.api), name);
                Ok(())
            }
        }
    }

    async fn purge_with_retries(&self, name: KeyName<'_>) -> Result<PurgeOutcome, StoreError> {
        let deadline = Instant::now() + self.deletion_timeout;
        loop {
            let purged = self.api.purge(name.as_str()).await?;
            if purged != PurgeOutcome::BeingDeleted || Instant::now() > deadline {
                return Ok(purged);
            }
            sleep(deletion_pause()).await;
        }
    }
}

impl Api {
    /// Sends one request to purge the deleted secret `name`.
    pub(super) async fn purge(&self, name: &str) -> Result<PurgeOutcome, StoreError> {
        let path = path(["deletedsecrets", name]);
        let answer = self.call(Request::new(Method::DELETE, path)).await;
        let answer = answer.map_err(|error| error.into_store(STORE))?;
        match answer.status {
            200 | 204 => Ok(PurgeOutcome::Done),
            404 if is_key_vault_error(&answer) => Ok(PurgeOutcome::Absent),
            409 if is_deletion_conflict(&answer) => Ok(PurgeOutcome::BeingDeleted),
            403 => Err(forbidden(&answer)),
            _ => Err(error_from_response(&answer, "purge a deleted key")),
        }
    }
}

/// Returns the error for a purge that was denied by a missing permission or by purge protection.
fn forbidden(answer: &RemoteResponse) -> StoreError {
    let what = "key deleted but not purged (permission denied or purge protection enabled), so its \
                name stays reserved until the key is purged or recovered";
    let error: RemoteError = answer.refused(what, explain);
    error.into_store(STORE)
}

/// Returns whether the error response comes from Key Vault itself, not from an intermediary.
fn is_key_vault_error(answer: &RemoteResponse) -> bool {
    KeyVaultError::of(answer).is_some()
}

/// Returns the jittered delay between polls for a pending deletion.
pub(super) fn deletion_pause() -> Duration {
    with_jitter(DELETION_POLL_INTERVAL, 0.5)
}
