//! Keys in AWS Secrets Manager.
//!
//! Stored as by the original: a secret that is named like the key, with the value as its text. What is
//! no text is stored as binary, which the original reads as well. The current version is read.
//! Deleting is for good, without the time in which AWS can restore a secret. It happens in the background: until it
//! is done the name is taken.
//!
//! The service is spoken to directly; its SDK gives the credentials and the signatures
//! (`src/docs/adr`).

mod api;
mod credentials;
#[cfg(test)]
mod fake;
#[cfg(test)]
mod live;
mod open;
mod sdk_http;
mod sign;
#[cfg(test)]
mod tests;
mod wire;
mod wrapping_key;

use std::path::PathBuf;
use std::time::Duration;

use tokio::time::{Instant, sleep};

pub use wrapping_key::AwsWrappingKey;

use super::remote::{CircuitView, RemoteAnswer, Repeat, Request, all_pages, settle_create, spread};
use super::{KeyStore, Page, StoreDescription, StoreError, StoreFuture, listing, rest};
use crate::base::limits::{AWS_LISTING_LAG, DELETION_PAUSE, REMOTE_LISTING_BYTES_MAX};
use crate::base::name::KeyName;
use crate::base::secret::{SecretBytes, SecretString};
use api::{Api, Operation, STORE, failed, refused};
use wire::{Code, CreateSecret, DeleteSecret, GetSecretValue, ListSecrets, NewValue, SecretList};
use wire::{SecretValue, code, explain};

/// What there is to set.
pub struct AwsSettings {
    /// Host of the service, or its URL.
    pub endpoint: String,
    /// Region.
    pub region: String,
    /// KMS key for new secrets; empty for the account's default.
    pub kms_key: String,
    /// Without them the environment is searched, as AWS's own programs do.
    pub credentials: Option<StaticCredentials>,
    /// File with CA certificates, in place of the system's.
    pub ca: Option<PathBuf>,
    /// How long a start waits for sources of credentials that do not answer.
    pub patience: Duration,
}

/// Credentials of the configuration.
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
    /// Whether nothing is configured.
    pub fn is_empty(&self) -> bool {
        let parts = [&self.access_key, &self.secret_key, &self.session_token];
        parts.iter().all(|part| part.expose().is_empty())
    }
}

/// Secrets of one account and region.
pub struct AwsStore {
    endpoint: String,
    kms_key: Option<String>,
    api: Api,
    /// How long a create waits until the last secret of that name is deleted.
    deletion_takes: Duration,
    /// How long a key must be absent to be so for certain.
    absence_pause: Duration,
}

/// How a `create` ended.
enum Created {
    Done,
    /// The name belongs to a secret that is to be deleted, now or at the end of its recovery window.
    BeingDeleted(RemoteAnswer),
}

impl AwsStore {
    async fn call(
        &self,
        operation: Operation,
        request: Request,
    ) -> Result<RemoteAnswer, StoreError> {
        let answer = self.api.call(operation, request).await;
        answer.map_err(|error| error.into_store(STORE))
    }

    async fn value(&self, name: KeyName<'_>) -> Result<SecretBytes, StoreError> {
        match self.look(name).await {
            // What another node has just created, or created again, may not show yet.
            Err(StoreError::NotFound | StoreError::Deleted { .. }) => {
                sleep(self.absence_pause).await;
                self.look(name).await
            }
            answer => answer,
        }
    }

    async fn look(&self, name: KeyName<'_>) -> Result<SecretBytes, StoreError> {
        let body = GetSecretValue {
            secret_id: name.as_str(),
        };
        let request = api::request(&body)?;
        let answer = self.call(Operation::GetSecretValue, request).await?;
        match (answer.status, code(&answer)) {
            (200, _) => {}
            (_, Some(Code::NotFound)) => return Err(StoreError::NotFound),
            (_, Some(Code::InvalidRequest)) if wire::is_being_deleted(&answer) => {
                return Err(deleted(name, &answer));
            }
            _ => return Err(refused(&answer, "read a key")),
        }
        let value: SecretValue = answer.json().map_err(|error| error.into_store(STORE))?;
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

    async fn store(&self, name: KeyName<'_>, value: SecretBytes) -> Result<(), StoreError> {
        let deadline = Instant::now() + self.deletion_takes;
        loop {
            match self.store_once(name, &value).await? {
                Created::Done => return Ok(()),
                Created::BeingDeleted(_) if Instant::now() < deadline => {
                    sleep(spread(DELETION_PAUSE, 0.5)).await;
                }
                Created::BeingDeleted(answer) => return Err(deleted(name, &answer)),
            }
        }
    }

    async fn store_once(
        &self,
        name: KeyName<'_>,
        value: &SecretBytes,
    ) -> Result<Created, StoreError> {
        let token = api::request_token()?;
        let body = CreateSecret {
            name: name.as_str(),
            value: NewValue::of(value.expose()),
            kms_key_id: self.kms_key.as_deref(),
            client_request_token: &token,
        };
        // The service refuses what exists, and takes a repetition for what it is.
        let request = api::request(&body)?.repeat(Repeat::Always);
        let answer = match self.api.call(Operation::CreateSecret, request).await {
            Ok(answer) => answer,
            Err(error) => {
                let looks = error.may_have_been_done();
                return self
                    .settle(name, value, error.into_store(STORE), looks)
                    .await;
            }
        };
        match (answer.status, code(&answer)) {
            (200, _) => Ok(Created::Done),
            (_, Some(Code::Exists)) => {
                let looks = answer.may_have_been_done;
                self.settle(name, value, StoreError::Exists, looks).await
            }
            (_, Some(Code::InvalidRequest)) if wire::is_being_deleted(&answer) => {
                Ok(Created::BeingDeleted(answer))
            }
            (status, _) => {
                let looks = status >= 500 || answer.may_have_been_done;
                let outcome = refused(&answer, "create a key");
                self.settle(name, value, outcome, looks).await
            }
        }
    }

    /// The end of a create that met `outcome`. If it `looks`, what is stored decides whose it was.
    async fn settle(
        &self,
        name: KeyName<'_>,
        value: &SecretBytes,
        outcome: StoreError,
        looks: bool,
    ) -> Result<Created, StoreError> {
        match looks {
            false => Err(outcome),
            true => settle_create(value.expose(), outcome, self.value(name))
                .await
                .map(|()| Created::Done),
        }
    }

    async fn remove(&self, name: KeyName<'_>) -> Result<(), StoreError> {
        let body = DeleteSecret {
            secret_id: name.as_str(),
            force_delete_without_recovery: true,
        };
        let request = api::request(&body)?.repeat(Repeat::Always);
        let answer = self.call(Operation::DeleteSecret, request).await?;
        match (answer.status, code(&answer)) {
            (200, _) => Ok(()),
            // The first attempt has deleted it.
            (_, Some(Code::NotFound)) if answer.may_have_been_done => Ok(()),
            (_, Some(Code::NotFound)) => Err(StoreError::NotFound),
            (_, Some(Code::InvalidRequest)) if wire::is_being_deleted(&answer) => {
                match answer.may_have_been_done {
                    true => Ok(()),
                    false => Err(deleted(name, &answer)),
                }
            }
            _ => Err(refused(&answer, "delete a key")),
        }
    }

    async fn names(&self) -> Result<Vec<String>, StoreError> {
        all_pages(STORE, |mark: Option<String>| async move {
            let request = api::request(&ListSecrets {
                next_token: mark.as_deref(),
                max_results: wire::PAGE_MAX,
            })?;
            // Each has a description, and up to 50 tags.
            let request = request.answer_bytes_max(REMOTE_LISTING_BYTES_MAX);
            let answer = self.call(Operation::ListSecrets, request).await?;
            if answer.status != 200 {
                return Err(refused(&answer, "list keys"));
            }
            let page: SecretList = answer.json().map_err(|error| error.into_store(STORE))?;
            Ok(page.into_names())
        })
        .await
    }
}

/// The secret was deleted a moment ago, or by somebody who left it a recovery window: the service does not tell which.
fn deleted(name: KeyName<'_>, answer: &RemoteAnswer) -> StoreError {
    StoreError::Deleted {
        store: STORE,
        source: format!(
            "the secret '{name}' is being deleted: AWS frees the name within minutes, or at the \
             end of the recovery window; to keep the secret, restore it ({})",
            explain(answer).unwrap_or_default()
        )
        .into(),
        frees_itself: true,
    }
}

impl KeyStore for AwsStore {
    fn describe(&self) -> StoreDescription {
        StoreDescription {
            kind: "AWS SecretsManager",
            location: self.endpoint.clone(),
        }
    }

    fn has_atomic_create(&self) -> bool {
        true
    }

    fn ignores_case(&self) -> bool {
        false
    }

    fn listing_lag(&self) -> Duration {
        AWS_LISTING_LAG
    }

    fn status(&self) -> StoreFuture<'_, Duration> {
        Box::pin(rest::reach(STORE, &self.api.client))
    }

    fn circuit(&self) -> Option<CircuitView> {
        Some(self.api.client.circuit())
    }

    fn create<'a>(&'a self, name: KeyName<'a>, value: SecretBytes) -> StoreFuture<'a, ()> {
        Box::pin(self.store(name, value))
    }

    fn get<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        Box::pin(self.value(name))
    }

    fn delete<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, ()> {
        Box::pin(self.remove(name))
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        start: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, Page> {
        Box::pin(async move { Ok(listing::page(self.names().await?, prefix, start, limit)) })
    }

    fn close(&self) -> StoreFuture<'_, ()> {
        Box::pin(async {
            self.api.session.close().await;
            Ok(())
        })
    }
}
