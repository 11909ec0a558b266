//! Keystore backed by AWS Secrets Manager.
//!
//! As in MinIO KES, each key is a secret with the same name, and the value is the secret's string.
//! A value that isn't UTF-8 is stored as binary, which MinIO KES can also read. Reads return the
//! current version.
//!
//! Deletion is permanent, without a recovery window. AWS deletes in the background, and the name
//! stays taken until it has finished.
//!
//! This module calls the service directly. It only uses the AWS SDK for credentials and signatures
//! (see `src/docs/adr`).

mod api;
mod chain;
mod credentials;
#[cfg(test)]
mod live_tests;
mod open;
pub mod s3;
mod sdk_http;
mod sign;
#[cfg(test)]
mod test_service;
#[cfg(test)]
mod tests;
mod wire;
mod wrapping_key;
pub mod xml;

use std::path::PathBuf;
use std::time::Duration;

use keswick_base::limits::{DELETION_POLL_INTERVAL, REMOTE_LISTING_BYTES_MAX};
use keswick_base::name::KeyName;
use keswick_base::secret::{SecretBytes, SecretString};
use keswick_base::tasks::backoff::with_jitter;
use keswick_http_client::{HttpClient, RemoteResponse, Request, RetryPolicy};
use keswick_keystore::remote::{
    IntoStoreError as _, RemoteStore, all_pages, resolve_uncertain_create,
};
use keswick_keystore::{KeystoreGuarantees, StoreDescription, StoreError};
use tokio::time::{Instant, sleep};

use api::{Api, Operation, STORE, error_from_response, failed};
pub use credentials::Credentials;
pub use open::url;
pub use s3::S3Bucket;
use wire::{
    AwsErrorCode, CreateSecret, DeleteSecret, GetSecretValue, ListSecrets, NewValue, SecretList,
    SecretValue, code, explain,
};
pub use wrapping_key::AwsWrappingKey;

/// How long a change may take to appear in listings.
const AWS_LISTING_LAG: Duration = Duration::from_secs(5 * 60);

/// Settings for connecting to an AWS service.
pub struct AwsSettings {
    /// Host or URL of the service.
    pub endpoint: String,
    /// AWS region.
    pub region: String,
    /// KMS key for new secrets; empty for the account's default.
    pub kms_key: String,
    /// Static credentials, or `None` to use the default AWS credentials provider chain.
    pub credentials: Option<StaticCredentials>,
    /// File with CA certificates to trust instead of the system roots.
    pub ca: Option<PathBuf>,
    /// How long startup waits for credential sources that don't respond.
    pub startup_timeout: Duration,
}

/// Credentials from the configuration file.
#[derive(Clone)]
pub struct StaticCredentials {
    /// Access key.
    pub access_key: SecretString,
    /// Secret key.
    pub secret_key: SecretString,
    /// Session token; empty for none.
    pub session_token: SecretString,
}

impl StaticCredentials {
    /// Returns whether all three fields are empty.
    pub fn is_empty(&self) -> bool {
        let parts = [&self.access_key, &self.secret_key, &self.session_token];
        parts.iter().all(|part| part.expose().is_empty())
    }
}

/// Keystore backed by the secrets of one AWS account and region.
pub struct AwsStore {
    /// How long one attempt to connect waits for the source of the credentials.
    startup_timeout: Duration,
    endpoint: String,
    kms_key: Option<String>,
    api: Api,
    /// How long creating a key waits for AWS to finish deleting a secret with the same name.
    deletion_timeout: Duration,
    /// Pause before a missing key is read again to confirm that it doesn't exist.
    reread_delay: Duration,
}

/// Outcome of one attempt to create a secret.
enum CreateOutcome {
    Done,
    /// The name belongs to a secret that is being deleted, now or at the end of its recovery
    /// window.
    BeingDeleted(RemoteResponse),
}

impl AwsStore {
    async fn call(
        &self,
        operation: Operation,
        request: Request,
    ) -> Result<RemoteResponse, StoreError> {
        self.api
            .call(operation, request)
            .await
            .map_err(|error| error.into_store(STORE))
    }

    async fn read_secret(&self, name: KeyName<'_>) -> Result<SecretBytes, StoreError> {
        let body = GetSecretValue {
            secret_id: name.as_str(),
        };
        let request = api::request(&body)?.read_only();
        let response = self.call(Operation::GetSecretValue, request).await?;
        match (response.status, code(&response)) {
            (200, _) => {}
            (_, Some(AwsErrorCode::NotFound)) => return Err(StoreError::NotFound),
            (_, Some(AwsErrorCode::InvalidRequest)) if wire::is_being_deleted(&response) => {
                return Err(being_deleted_error(name, &response));
            }
            _ => return Err(error_from_response(&response, "read a key")),
        }

        let value: SecretValue = response.json().map_err(|error| error.into_store(STORE))?;
        if value.name != name.as_str() {
            return Err(failed(format!(
                "requested the secret '{name}', but the service returned '{}'",
                value.name.escape_default()
            )));
        }

        value.into_bytes().ok_or_else(|| {
            failed(format!(
                "the secret '{name}' is not a key: neither text nor binary content found"
            ))
        })
    }

    async fn try_create(
        &self,
        name: KeyName<'_>,
        value: &SecretBytes,
    ) -> Result<CreateOutcome, StoreError> {
        let token = api::request_token()?;
        let body = CreateSecret {
            name: name.as_str(),
            value: NewValue::of(value.expose()),
            kms_key_id: self.kms_key.as_deref(),
            client_request_token: &token,
        };
        // Retrying is safe: the service rejects an existing name and recognizes a retry by its
        // token.
        let request = api::request(&body)?.retry_policy(RetryPolicy::Always);

        let response = match self.api.call(Operation::CreateSecret, request).await {
            Ok(response) => response,
            Err(error) => {
                let may_have_been_done = error.may_have_been_done();
                return self
                    .resolve_failed_create(name, value, error.into_store(STORE), may_have_been_done)
                    .await;
            }
        };

        match (response.status, code(&response)) {
            (200, _) => Ok(CreateOutcome::Done),
            (_, Some(AwsErrorCode::Exists)) => {
                let may_have_been_done = response.may_have_been_done;
                self.resolve_failed_create(name, value, StoreError::Exists, may_have_been_done)
                    .await
            }
            (_, Some(AwsErrorCode::InvalidRequest)) if wire::is_being_deleted(&response) => {
                Ok(CreateOutcome::BeingDeleted(response))
            }
            (status, _) => {
                let may_have_been_done = status >= 500 || response.may_have_been_done;
                let error = error_from_response(&response, "create a key");
                self.resolve_failed_create(name, value, error, may_have_been_done)
                    .await
            }
        }
    }

    /// Checks whether a failed create request has taken effect anyway, by comparing the stored
    /// secret with `value`. Without `may_have_been_done`, skips the check and returns `error`.
    async fn resolve_failed_create(
        &self,
        name: KeyName<'_>,
        value: &SecretBytes,
        error: StoreError,
        may_have_been_done: bool,
    ) -> Result<CreateOutcome, StoreError> {
        if !may_have_been_done {
            return Err(error);
        }
        resolve_uncertain_create(value.expose(), error, self.value(name))
            .await
            .map(|()| CreateOutcome::Done)
    }
}

/// Returns the error for a secret that is being deleted. AWS doesn't reveal whether the deletion is
/// immediate or has a recovery window.
fn being_deleted_error(name: KeyName<'_>, response: &RemoteResponse) -> StoreError {
    StoreError::Deleted {
        store: STORE,
        source: format!(
            "the secret '{name}' is being deleted: AWS frees the name within minutes, or at the \
             end of the recovery window; to keep the secret, restore it ({})",
            explain(response).unwrap_or_default()
        )
        .into(),
        frees_itself: true,
    }
}

impl RemoteStore for AwsStore {
    const NAME: &'static str = STORE;

    fn description(&self) -> StoreDescription {
        StoreDescription::new("AWS SecretsManager", self.endpoint.clone())
    }

    fn guarantees(&self) -> KeystoreGuarantees {
        KeystoreGuarantees {
            listing_lag: AWS_LISTING_LAG,
            ..KeystoreGuarantees::STRICT
        }
    }

    fn client(&self) -> &HttpClient {
        &self.api.client
    }

    async fn store(&self, name: KeyName<'_>, value: SecretBytes) -> Result<(), StoreError> {
        let deadline = Instant::now() + self.deletion_timeout;
        loop {
            match self.try_create(name, &value).await? {
                CreateOutcome::Done => return Ok(()),
                CreateOutcome::BeingDeleted(_) if Instant::now() < deadline => {
                    sleep(with_jitter(DELETION_POLL_INTERVAL, 0.5)).await;
                }
                CreateOutcome::BeingDeleted(response) => {
                    return Err(being_deleted_error(name, &response));
                }
            }
        }
    }

    async fn value(&self, name: KeyName<'_>) -> Result<SecretBytes, StoreError> {
        match self.read_secret(name).await {
            // Read again, because a key that another node has just created or recreated may not be
            // visible yet.
            Err(StoreError::NotFound | StoreError::Deleted { .. }) => {
                sleep(self.reread_delay).await;
                self.read_secret(name).await
            }
            result => result,
        }
    }

    async fn remove(&self, name: KeyName<'_>) -> Result<(), StoreError> {
        // A forced deletion also succeeds for a secret that doesn't exist, so only a read shows
        // whether to report `NotFound`. Send the deletion even if the read finds nothing or is
        // denied: a read may miss a new secret, and a deletion needs no permission to read.
        let is_absent = match self.value(name).await {
            Err(error) if error.is_transient() => return Err(error),
            Err(StoreError::NotFound) => true,
            Ok(_) | Err(_) => false,
        };

        let body = DeleteSecret {
            secret_id: name.as_str(),
            force_delete_without_recovery: true,
        };
        let request = api::request(&body)?.retry_policy(RetryPolicy::Always);
        let response = self.call(Operation::DeleteSecret, request).await?;

        match (response.status, code(&response)) {
            (200, _) if is_absent => Err(StoreError::NotFound),
            (200, _) => Ok(()),
            // An earlier attempt of this request deleted the secret.
            (_, Some(AwsErrorCode::NotFound)) if response.may_have_been_done => Ok(()),
            (_, Some(AwsErrorCode::NotFound)) => Err(StoreError::NotFound),
            (_, Some(AwsErrorCode::InvalidRequest)) if wire::is_being_deleted(&response) => {
                if response.may_have_been_done {
                    Ok(())
                } else {
                    Err(being_deleted_error(name, &response))
                }
            }
            _ => Err(error_from_response(&response, "delete a key")),
        }
    }

    async fn names(&self, enough: usize) -> Result<Vec<String>, StoreError> {
        all_pages(STORE, enough, |page_token: Option<String>| async move {
            let request = api::request(&ListSecrets {
                next_token: page_token.as_deref(),
                max_results: wire::PAGE_MAX,
            })?
            .read_only();
            // Allow a large response, because each secret has a description and up to 50 tags.
            let request = request.response_bytes_max(REMOTE_LISTING_BYTES_MAX);

            let response = self.call(Operation::ListSecrets, request).await?;
            if response.status != 200 {
                return Err(error_from_response(&response, "list keys"));
            }

            let page: SecretList = response.json().map_err(|error| error.into_store(STORE))?;
            Ok(page.into_names())
        })
        .await
    }

    async fn log_out(&self) {
        self.api.session.close().await;
    }
}
