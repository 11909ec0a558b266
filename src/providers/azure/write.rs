//! Emulates an atomic create as far as possible. Key Vault itself can only add versions.
//!
//! A create checks that the secret has no version, and writes one. It then waits until no other
//! write can get the same creation time, and succeeds only if its version is the oldest. If a
//! deleted secret still occupies the name, the create tries to purge (permanently remove) it.

use http::Method;
use keswick_base::name::{KeyName, is_metadata_entry};
use keswick_base::secret::SecretBytes;
use keswick_http_client::{RemoteError, RemoteResponse, Request};
use keswick_keystore::quota::RetryLater;
use keswick_keystore::remote::{IntoStoreError as _, RemoteStore as _, resolve_uncertain_create};
use keswick_keystore::{StoreError, rest};
use tokio::time::{Instant, sleep};

use super::AzureStore;
use super::api::{STORE, failed, path};
use super::deleted::{DeletionOrigin, deleted_error, recoverable_error};
use super::remove::{deletion_pause, not_purged_message};
use super::versions::version_in;
use super::wire::{KeyVaultError, NewSecret, SetSecretResponse, explain};

/// A failed write, which may still have taken effect.
struct WriteFailure {
    error: StoreError,
    may_have_been_done: bool,
}

impl From<RemoteError> for WriteFailure {
    fn from(error: RemoteError) -> Self {
        let may_have_been_done = error.may_have_been_done();
        Self {
            error: error.into_store(STORE),
            may_have_been_done,
        }
    }
}

impl From<StoreError> for WriteFailure {
    fn from(error: StoreError) -> Self {
        Self {
            error,
            may_have_been_done: false,
        }
    }
}

impl AzureStore {
    /// Creates the secret `name`. Succeeds only if `value` becomes its first version.
    pub(super) async fn create_first(
        &self,
        name: KeyName<'_>,
        value: SecretBytes,
    ) -> Result<(), StoreError> {
        let text = rest::text_of(STORE, &value)?;
        let write_result = {
            let _lock = self.locks.lock(name).await;
            if self.find_first_version(name).await?.is_some() {
                return Err(StoreError::Exists);
            }
            self.write(name, text).await
        };

        match write_result {
            Ok(version) => {
                sleep(self.settle_time).await;
                self.ensure_first(name, text, &version).await
            }
            Err(failure) if failure.may_have_been_done => {
                sleep(self.settle_time).await;
                resolve_uncertain_create(value.expose(), failure.error, self.value(name)).await
            }
            Err(failure) => Err(failure.error),
        }
    }

    /// Checks that this create won any race with concurrent creates.
    ///
    /// It won if `version` is the secret's first version. It also won if the first version has the
    /// same value, because an earlier attempt of this request must have written it.
    async fn ensure_first(
        &self,
        name: KeyName<'_>,
        text: &str,
        version: &str,
    ) -> Result<(), StoreError> {
        let deleted_meanwhile_error =
            || failed(format!("the key '{name}' was deleted while being created"));
        let first = self
            .find_first_version(name)
            .await?
            .ok_or_else(deleted_meanwhile_error)?
            .first;
        if first.version.as_deref() == Some(version) {
            return Ok(());
        }

        match self.read(name.as_str(), first.version.as_deref()).await? {
            Some(stored) if stored.expose() == text.as_bytes() => Ok(()),
            Some(_) => {
                tracing::info!(
                    store = STORE,
                    key = name.as_str(),
                    "lost a concurrent create: another server's version of the key was stored first"
                );
                Err(StoreError::Exists)
            }
            None => Err(deleted_meanwhile_error()),
        }
    }

    /// Writes a secret version and returns its ID.
    async fn write(&self, name: KeyName<'_>, text: &str) -> Result<String, WriteFailure> {
        let mut may_have_written = false;
        self.write_with_retries(name, text, &mut may_have_written)
            .await
            .map_err(|failure| WriteFailure {
                may_have_been_done: failure.may_have_been_done || may_have_written,
                ..failure
            })
    }

    /// Writes a version, retrying while a deleted secret occupies the name. Sets
    /// `may_have_written` if a retried attempt may have taken effect.
    async fn write_with_retries(
        &self,
        name: KeyName<'_>,
        text: &str,
        may_have_written: &mut bool,
    ) -> Result<String, WriteFailure> {
        let deadline = Instant::now() + self.deletion_timeout;
        loop {
            let request = Request::new(Method::PUT, path(["secrets", name.as_str()]))
                .json(&NewSecret { value: text })?;
            let response = self.api.call(request).await?;
            *may_have_written |= response.may_have_been_done;

            match response.status {
                200 => return written_version(&response),
                409 if is_deletion_conflict(&response) => {}
                _ => return Err(response.refused("create a key", explain).into()),
            }

            if Instant::now() > deadline {
                return Err(being_deleted_error(name).into());
            }

            // Pause even after a successful purge, because the name only becomes free a moment
            // later.
            self.purge_if_requested(name).await?;
            sleep(deletion_pause()).await;
        }
    }

    /// Tries to purge the deleted secret `name`. Fails instead if an operator may want to recover
    /// that secret.
    async fn purge_if_requested(&self, name: KeyName<'_>) -> Result<(), StoreError> {
        // A metadata entry holds no key, so it is never worth recovering.
        if is_metadata_entry(name.as_str()) {
            return self.api.purge(name.as_str()).await.map(drop);
        }

        match self.api.deletion_origin(name).await? {
            // There is nothing to purge at the moment. The caller retries its write.
            None => Ok(()),
            Some(DeletionOrigin::Unknown) => Err(recoverable_error(name)),
            Some(DeletionOrigin::Keswick) => match self.api.purge(name.as_str()).await {
                Err(error) if error.is_access_denied() => {
                    Err(deleted_error(not_purged_message(name)))
                }
                result => result.map(drop),
            },
        }
    }
}

fn written_version(response: &RemoteResponse) -> Result<String, WriteFailure> {
    let stored: SetSecretResponse = response.json()?;
    let version = version_in(&stored.id).map(str::to_owned);
    let problem = "the response does not name the stored version";
    Ok(version.ok_or_else(|| RemoteError::Malformed(problem.to_owned()))?)
}

/// Returns whether the error says that the secret is being deleted, or is deleted but not purged.
pub(super) fn is_deletion_conflict(response: &RemoteResponse) -> bool {
    KeyVaultError::of(response).is_some_and(|problem| {
        matches!(
            problem.inner_code(),
            "ObjectIsDeletedButRecoverable" | "ObjectIsBeingDeleted"
        )
    })
}

fn being_deleted_error(name: KeyName<'_>) -> StoreError {
    StoreError::Unavailable {
        store: STORE,
        source: RetryLater(format!("a previous key '{name}' is still being deleted")).into(),
    }
}
