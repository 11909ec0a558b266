//! Keystore that stores keys in GCP Secret Manager, using the REST API (see `src/docs/adr`).
//!
//! The layout matches MinIO KES: each key is a secret with the key's name, and its value is the
//! payload of version 1. Other versions are never read.
//!
//! A create has two steps: it creates the secret, which only one client can do, and then adds the
//! version. A failure between the steps leaves a secret without a version. Such a key counts as not
//! found, and a later create completes it. Only the create that adds version 1 succeeds.

mod api;
mod login;
mod open;
#[cfg(test)]
mod test_service;
#[cfg(test)]
mod tests;
mod wire;
mod wrapping_key;

use std::collections::HashSet;
use std::path::PathBuf;
use std::time::Duration;

use http::Method;
use keswick_base::limits::REMOTE_LISTING_BYTES_MAX;
use keswick_base::name::KeyName;
use keswick_base::secret::{SecretBytes, SecretString};
use keswick_http_client::{HttpClient, RemoteError, RemoteResponse, Request, RetryPolicy};
use keswick_keystore::quota::RetryLater;
use keswick_keystore::remote::{
    IntoStoreError as _, RemoteStore, all_pages, resolve_uncertain_create,
};
use keswick_keystore::{KeystoreGuarantees, StoreDescription, StoreError};
use parking_lot::Mutex;
use tokio::time::sleep;

use api::{Api, STORE, error_from_response, failed};
use wire::{
    AccessedVersion, AddedVersion, NewPayload, SecretCreationTime, SecretList, Status, status,
};
pub use wrapping_key::GcpWrappingKey;

/// Assumed maximum delay until a change appears in listings. GCP usually takes minutes and
/// guarantees no limit.
const GCP_LISTING_LAG: Duration = Duration::from_secs(10 * 60);

/// Settings of the GCP keystore.
pub struct GcpSettings {
    /// ID of the GCP project.
    pub project_id: String,
    /// Address of the API. Empty selects the public endpoint.
    pub endpoint: String,
    /// Regions that store new secrets. Empty selects automatic replication.
    pub locations: Vec<String>,
    /// OAuth scopes. Empty selects the default scope.
    pub scopes: Vec<String>,
    /// Service account to log in as. If `None`, Application Default Credentials are used.
    pub service_account: Option<ServiceAccount>,
    /// Locations of the Application Default Credentials.
    pub ambient: AmbientCredentials,
}

/// Credentials of a GCP service account.
#[derive(Clone)]
pub struct ServiceAccount {
    /// Email address of the service account.
    pub client_email: String,
    /// Numeric ID of the service account.
    pub client_id: String,
    /// Identifier of the private key.
    pub private_key_id: String,
    /// PEM-encoded private key. A literal `\n` is treated as a newline.
    pub private_key: SecretString,
}

impl ServiceAccount {
    /// Returns whether all fields are empty.
    pub fn is_empty(&self) -> bool {
        let texts = [&self.client_email, &self.client_id, &self.private_key_id];
        texts.iter().all(|text| text.is_empty()) && self.private_key.expose().is_empty()
    }
}

/// Locations of Application Default Credentials, in search order.
#[derive(Clone, Default)]
pub struct AmbientCredentials {
    /// The file that `GOOGLE_APPLICATION_CREDENTIALS` names.
    pub file: Option<PathBuf>,
    /// The file that `gcloud` writes. Only used if it exists.
    pub user_file: Option<PathBuf>,
    /// Host of the metadata server. `None` selects the default host.
    pub metadata_host: Option<String>,
    /// How long startup waits for the metadata server, which may not be ready yet in a new pod.
    pub startup_timeout: Duration,
}

/// Keystore backed by the secrets of one GCP project.
pub struct GcpStore {
    /// How long one attempt to connect waits for the metadata server.
    startup_timeout: Duration,
    project: String,
    /// Regions that store new secrets. Empty selects automatic replication.
    locations: Vec<String>,
    api: Api,
    /// Names of secrets to which this process failed to add the version. A create completes them
    /// without waiting for [`ABANDONED_AFTER`].
    unfinished: Mutex<HashSet<String>>,
}

/// Age after which a secret with no version is assumed to be left over from a failed create. A
/// create that is still running would have timed out by then.
const ABANDONED_AFTER: Duration = Duration::from_secs(60);

/// Maximum number of names in `GcpStore::unfinished`.
const UNFINISHED_NAMES_MAX: usize = 10_000;

/// Number of times that a create looks for the version of a secret that another client has just
/// created.
const VERSION_READS_MAX: usize = 5;

/// Interval at which a create looks for the version of another client's new secret.
const VERSION_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Number of secrets per listing page. GCP allows more.
const PAGE_MAX: u32 = 1000;

/// Field mask for listings. It omits the annotations, which can take 16 KiB per secret.
const LIST_FIELD_MASK: &str = "secrets.name,nextPageToken";

/// Origin of the secret to which a create adds the first version.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SecretOrigin {
    /// This create has just created the secret, and deletes it again if the version is refused.
    JustCreated,
    /// An earlier attempt or another create has left the secret without a version.
    LeftOver,
}

impl GcpStore {
    async fn call(&self, request: Request) -> Result<RemoteResponse, StoreError> {
        self.api
            .call(request)
            .await
            .map_err(|error| error.into_store(STORE))
    }

    fn secrets_path(&self) -> String {
        Request::path_of(["v1", "projects", &self.project, "secrets"])
    }

    fn secret_path(&self, name: KeyName<'_>) -> String {
        Request::path_of(["v1", "projects", &self.project, "secrets", name.as_str()])
    }

    /// Returns whether a secret with no version is old enough to be left over from a failed create.
    /// The age is measured by GCP's clock.
    async fn is_abandoned(&self, name: KeyName<'_>) -> bool {
        let request = Request::new(Method::GET, self.secret_path(name));
        let Ok(response) = self.call(request).await else {
            return false;
        };

        let age = response
            .json::<SecretCreationTime>()
            .ok()
            .and_then(|secret| secret.age_at(&response));
        response.status == 200 && age.is_some_and(|age| age >= ABANDONED_AFTER)
    }

    /// Continues a create whose secret already exists. Reports an existing key only if the secret
    /// has a version. `is_own` is true if this process may have created the secret.
    async fn create_in_existing_secret(
        &self,
        name: KeyName<'_>,
        value: &SecretBytes,
        is_own: bool,
    ) -> Result<(), StoreError> {
        for attempt in 0..VERSION_READS_MAX {
            if attempt > 0 {
                sleep(VERSION_POLL_INTERVAL).await;
            }

            match self.value(name).await {
                // The secret has no version. If another client has created it recently, that client
                // may be about to add the version, so keep polling.
                Err(StoreError::NotFound) => {
                    let is_first_attempt = attempt == 0;
                    if is_own || (is_first_attempt && self.is_abandoned(name).await) {
                        return self
                            .complete_create(name, value, SecretOrigin::LeftOver)
                            .await;
                    }
                }
                // The secret may still lack its version, so don't report an existing key.
                Err(error) if is_own || error.is_transient() => return Err(error),
                // The secret has a version, or it belongs to another client and can't be read.
                Ok(_) | Err(_) => {
                    self.unfinished.lock().remove(name.as_str());
                    return Err(StoreError::Exists);
                }
            }
        }

        Err(StoreError::Unavailable {
            store: STORE,
            source: RetryLater(format!("the key '{name}' is being created")).into(),
        })
    }

    /// Runs [`Self::add_first_version`], and records whether the secret may still have no version.
    async fn complete_create(
        &self,
        name: KeyName<'_>,
        value: &SecretBytes,
        origin: SecretOrigin,
    ) -> Result<(), StoreError> {
        let result = self.add_first_version(name, value, origin).await;

        let mut unfinished = self.unfinished.lock();
        if result.as_ref().is_err_and(StoreError::is_transient) {
            // Bound the memory. A dropped name only makes its create wait for `ABANDONED_AFTER`.
            if unfinished.len() >= UNFINISHED_NAMES_MAX {
                unfinished.clear();
            }
            unfinished.insert(name.as_str().to_owned());
        } else {
            unfinished.remove(name.as_str());
        }

        result
    }

    /// Adds version 1 to an empty secret.
    async fn add_first_version(
        &self,
        name: KeyName<'_>,
        value: &SecretBytes,
        origin: SecretOrigin,
    ) -> Result<(), StoreError> {
        let path = format!("{}:addVersion", self.secret_path(name));
        // The request is safe to retry: a duplicate adds a second version, and only the first is
        // read.
        let request = Request::new(Method::POST, path)
            .retry_policy(RetryPolicy::Always)
            .json(&NewPayload::of(value.expose()))
            .map_err(|error| error.into_store(STORE))?;

        let response = match self.api.call(request).await {
            Ok(response) => response,
            Err(error) => return self.resolve_add_version(name, value, error).await,
        };

        if response.status == 200 {
            let added = response.json::<AddedVersion>();
            if added.is_ok_and(|added| added.is_first()) {
                return Ok(());
            }
            // Version 1 was added by another client, or by an earlier attempt of this request.
            return resolve_uncertain_create(value.expose(), StoreError::Exists, self.value(name))
                .await;
        }

        if response.status >= 500 || response.may_have_been_done {
            let error = response.refused("create a key", wire::extract_error_message);
            return self.resolve_add_version(name, value, error).await;
        }

        // GCP has refused the version. If the write quota is exhausted, keep the empty secret for a
        // retry, because its deletion would count against the same quota.
        let is_quota_exhausted = response.status == 429;
        if origin == SecretOrigin::JustCreated && !is_quota_exhausted {
            self.roll_back_create(name).await;
        }
        Err(error_from_response(&response, "create a key"))
    }

    /// Reads the key back to determine whether a failed `addVersion` call took effect anyway.
    async fn resolve_add_version(
        &self,
        name: KeyName<'_>,
        value: &SecretBytes,
        error: RemoteError,
    ) -> Result<(), StoreError> {
        let outcome = error.into_store(STORE);
        resolve_uncertain_create(value.expose(), outcome, self.value(name)).await
    }

    /// Deletes the newly created secret if it still has no version. If the deletion fails, a later
    /// create adds the missing version.
    async fn roll_back_create(&self, name: KeyName<'_>) {
        if matches!(self.value(name).await, Err(StoreError::NotFound)) {
            let result = self.remove(name).await;
            if let Err(error) = result {
                tracing::warn!(
                    store = STORE,
                    key = %name,
                    %error,
                    "left behind a secret without a version"
                );
            }
        }
    }
}

impl RemoteStore for GcpStore {
    const NAME: &'static str = STORE;

    fn description(&self) -> StoreDescription {
        StoreDescription::new("GCP SecretManager", format!("Project={}", self.project))
    }

    fn guarantees(&self) -> KeystoreGuarantees {
        KeystoreGuarantees {
            listing_lag: GCP_LISTING_LAG,
            ..KeystoreGuarantees::STRICT
        }
    }

    fn client(&self) -> &HttpClient {
        &self.api.client
    }

    async fn store(&self, name: KeyName<'_>, value: SecretBytes) -> Result<(), StoreError> {
        let path = format!("{}?secretId={name}", self.secrets_path());
        let request = Request::new(Method::POST, path)
            .retry_policy(RetryPolicy::Always)
            .json(&wire::new_secret(&self.locations))
            .map_err(|error| error.into_store(STORE))?;
        let response = self.call(request).await?;

        match (response.status, status(&response)) {
            (200, _) => {
                self.complete_create(name, &value, SecretOrigin::JustCreated)
                    .await
            }
            (_, Some(Status::AlreadyExists)) => {
                // An earlier attempt of this request may have created the secret and lost the
                // response.
                let is_own =
                    response.may_have_been_done || self.unfinished.lock().contains(name.as_str());
                self.create_in_existing_secret(name, &value, is_own).await
            }
            _ if String::from_utf8_lossy(&response.body).contains("gcp.resourceLocations") => {
                Err(error_from_response(
                    &response,
                    "create a key (set `locations` to regions that the organization allows)",
                ))
            }
            _ => Err(error_from_response(&response, "create a key")),
        }
    }

    async fn value(&self, name: KeyName<'_>) -> Result<SecretBytes, StoreError> {
        let path = format!("{}/versions/1:access", self.secret_path(name));
        let response = self.call(Request::new(Method::GET, path)).await?;
        match (response.status, status(&response)) {
            (200, _) => {}
            (_, Some(Status::NotFound)) => return Err(StoreError::NotFound),
            _ => return Err(error_from_response(&response, "read a key")),
        }

        let version: AccessedVersion = response.json().map_err(|error| error.into_store(STORE))?;
        if !version
            .name
            .ends_with(&format!("/secrets/{name}/versions/1"))
        {
            return Err(failed(format!(
                "requested version 1 of the secret '{name}', but the service returned '{}'",
                version.name.escape_default()
            )));
        }

        version.into_bytes().ok_or_else(|| {
            failed(format!(
                "the secret '{name}' is not a key: no content found"
            ))
        })
    }

    async fn remove(&self, name: KeyName<'_>) -> Result<(), StoreError> {
        let request = Request::new(Method::DELETE, self.secret_path(name));
        let response = self.call(request).await?;
        match (response.status, status(&response)) {
            (200, _) => Ok(()),
            // An earlier attempt of this request deleted the secret.
            (_, Some(Status::NotFound)) if response.may_have_been_done => Ok(()),
            (_, Some(Status::NotFound)) => Err(StoreError::NotFound),
            _ => Err(error_from_response(&response, "delete a key")),
        }
    }

    async fn names(&self, enough: usize) -> Result<Vec<String>, StoreError> {
        all_pages(STORE, enough, |page_token: Option<String>| async move {
            let page_token = page_token.as_deref().unwrap_or_default();
            let page_token = percent_encoding::utf8_percent_encode(
                page_token,
                percent_encoding::NON_ALPHANUMERIC,
            );
            let query =
                format!("pageSize={PAGE_MAX}&pageToken={page_token}&fields={LIST_FIELD_MASK}");
            let request = Request::new(Method::GET, format!("{}?{query}", self.secrets_path()))
                .response_bytes_max(REMOTE_LISTING_BYTES_MAX);

            let response = self.call(request).await?;
            if response.status != 200 {
                return Err(error_from_response(&response, "list keys"));
            }

            let page: SecretList = response.json().map_err(|error| error.into_store(STORE))?;
            page.into_names()
                .ok_or_else(|| failed("the listing contains a secret without a name"))
        })
        .await
    }

    async fn log_out(&self) {
        self.api.session.close().await;
    }
}
