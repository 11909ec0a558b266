//! Keystore that stores keys as secrets in Thales CipherTrust Manager, formerly Gemalto KeySecure.
//!
//! The layout matches MinIO KES: each key is a secret of type `seed` with the key's name, whose
//! material is the encoded key. CipherTrust Manager refuses to create a name that already exists.

mod login;
#[cfg(test)]
mod test_service;
#[cfg(test)]
mod tests;
mod wire;

use std::path::PathBuf;
use std::sync::Arc;

use http::Method;
use http::header::AUTHORIZATION;
use keswick_base::limits::{REMOTE_LISTING_BYTES_MAX, REMOTE_PAGES_MAX};
use keswick_base::name::KeyName;
use keswick_base::secret::{SecretBytes, SecretString};
use keswick_http_client::{
    HttpClient, RemoteError, RemoteResponse, Request, RetryPolicy, Roots, Session, Token,
};
use keswick_keystore::remote::{IntoStoreError as _, RemoteStore, has_enough_names};
use keswick_keystore::rest::{self, CreateOutcome, RestOpenError};
use keswick_keystore::{KeystoreGuarantees, StoreDescription, StoreError};
use zeroize::Zeroizing;

use login::KeySecureAuthenticator;
use wire::{NewSecret, Secret, Secrets, extract_error_message, is_service_error};

/// Short name of this keystore in errors and logs.
const STORE: &str = "keysecure";
const SECTION: &str = "keystore.gemalto.keysecure";
/// Number of secrets per listing page.
const PAGE_SIZE: usize = 200;
/// Maximum number of attempts to list the secrets. A concurrent deletion restarts the listing.
const LIST_ATTEMPTS_MAX: usize = 4;

/// Settings of the config section `keystore.gemalto.keysecure`.
pub struct KeySecureConfig {
    /// URL of the server.
    pub endpoint: String,
    /// Refresh token.
    pub token: SecretString,
    /// Domain to log in to. Empty selects the root domain.
    pub domain: String,
    /// File or directory with CA certificates, used instead of the system's.
    pub ca: Option<PathBuf>,
}

/// Keystore backed by the secrets of one CipherTrust Manager domain.
pub struct KeySecureStore {
    location: String,
    client: Arc<HttpClient>,
    session: Session<KeySecureAuthenticator>,
}

impl KeySecureStore {
    /// Creates the keystore without contacting the service. Must be called on a Tokio runtime,
    /// which then runs the connections and background tasks.
    ///
    /// # Errors
    ///
    /// [`RestOpenError`] if a setting is invalid. The error names the setting.
    pub fn new(config: KeySecureConfig) -> Result<Self, RestOpenError> {
        let roots = config.ca.map_or(Roots::System, Roots::Only);
        let client = rest::client(STORE, SECTION, &config.endpoint, roots)?;
        let client = Arc::new(client);

        let authenticator =
            KeySecureAuthenticator::new(Arc::clone(&client), config.token, config.domain);
        let session = Session::new(STORE, authenticator);
        Ok(Self {
            location: config.endpoint,
            client,
            session,
        })
    }

    /// Logs in. Must succeed before the keystore is used.
    ///
    /// # Errors
    ///
    /// [`RestOpenError`] if the service is unavailable or a setting is wrong. The error names the
    /// setting.
    pub async fn connect(&self) -> Result<(), RestOpenError> {
        self.session
            .token()
            .await
            .map(drop)
            .map_err(|error| RestOpenError::login_failed(SECTION, "credentials", &error))
    }

    /// Creates the keystore and connects to its service.
    #[cfg(test)]
    pub async fn open(config: KeySecureConfig) -> Result<Self, RestOpenError> {
        let store = Self::new(config)?;
        store.connect().await.map(|()| store)
    }

    async fn call(&self, request: Request) -> Result<RemoteResponse, RemoteError> {
        let send = |token: Arc<Token>| {
            let request = request.clone();
            async move {
                let bearer = Zeroizing::new(format!("Bearer {}", token.expose()));
                let request = request.secret_header(AUTHORIZATION, &bearer)?;
                self.client.send(&request).await
            }
        };

        self.session.call(send).await
    }

    /// Fetches the page of secrets that starts at offset `skip`. `filter` is empty, or the rest of
    /// the query string.
    async fn page(&self, skip: usize, filter: &str) -> Result<Secrets, StoreError> {
        let path = format!("/api/v1/vault/secrets?limit={PAGE_SIZE}&skip={skip}{filter}");
        let request = Request::new(Method::GET, path).response_bytes_max(REMOTE_LISTING_BYTES_MAX);
        let response = self
            .call(request)
            .await
            .map_err(|error| error.into_store(STORE))?;
        if response.status != 200 {
            return Err(response
                .refused("list keys", extract_error_message)
                .into_store(STORE));
        }

        let page: Secrets = response.json().map_err(|error| error.into_store(STORE))?;
        if page.skip != skip {
            return Err(failed(
                "a page of the listing starts at an unexpected offset",
            ));
        }
        Ok(page)
    }

    /// Lists all names, or `enough` of them. Returns `None` if secrets were deleted during the
    /// listing: that shifts the offsets of later secrets, so some names may have been skipped.
    async fn all_names(&self, enough: usize) -> Result<Option<Vec<String>>, StoreError> {
        let mut names = Vec::new();
        let mut previous_total = None;
        let mut skip = 0;

        for _ in 0..REMOTE_PAGES_MAX {
            let page = self.page(skip, "").await?;
            let has_shrunk = previous_total.is_some_and(|previous| page.total < previous);
            if has_shrunk {
                return Ok(None);
            }
            previous_total = Some(page.total);

            let secrets = match page.resources {
                Some(secrets) => secrets,
                // The service may send `null` instead of an empty page.
                None if skip >= page.total => Vec::new(),
                None => return Err(failed("a page of the listing has no secrets")),
            };
            skip += secrets.len();
            let is_last = secrets.is_empty() || skip >= page.total;
            names.extend(secrets.into_iter().map(|secret| secret.name));
            if is_last || has_enough_names(&names, enough) {
                return Ok(Some(names));
            }
        }

        Err(failed("the listing does not end"))
    }
}

fn secret_path(name: KeyName<'_>, action: &[&str]) -> String {
    let path = ["api", "v1", "vault", "secrets", name.as_str()];
    Request::path_of(path.into_iter().chain(action.iter().copied()))
}

fn failed(problem: &str) -> StoreError {
    StoreError::Failed {
        store: STORE,
        source: problem.into(),
    }
}

impl RemoteStore for KeySecureStore {
    const NAME: &'static str = STORE;

    fn description(&self) -> StoreDescription {
        StoreDescription::new("Gemalto KeySecure", self.location.clone())
    }

    fn guarantees(&self) -> KeystoreGuarantees {
        KeystoreGuarantees::STRICT
    }

    fn client(&self) -> &HttpClient {
        &self.client
    }

    async fn store(&self, name: KeyName<'_>, value: SecretBytes) -> Result<(), StoreError> {
        let text = rest::text_of(STORE, &value)?;
        let request = Request::new(Method::POST, "/api/v1/vault/secrets")
            .json(&NewSecret::new(name.as_str(), text))
            .map_err(|error| error.into_store(STORE))?;

        // The request is safe to retry, because the service refuses a duplicate create.
        let result = self.call(request.retry_policy(RetryPolicy::Always)).await;
        let is_conflict = |response: &RemoteResponse| response.status == 409;
        let outcome = CreateOutcome::from_response(result, 201, is_conflict, extract_error_message);
        let read_back = self.value(name);
        outcome
            .into_final_result(STORE, value.expose(), read_back)
            .await
    }

    async fn value(&self, name: KeyName<'_>) -> Result<SecretBytes, StoreError> {
        let path = format!("{}?type=name", secret_path(name, &["export"]));
        let request = Request::new(Method::POST, path).read_only();
        let response = self
            .call(request)
            .await
            .map_err(|error| error.into_store(STORE))?;

        match response.status {
            200 => {
                let secret = response
                    .json::<Secret>()
                    .map_err(|error| error.into_store(STORE))?;
                Ok(secret.material.into_bytes())
            }
            404 if is_service_error(&response) => Err(StoreError::NotFound),
            _ => Err(response
                .refused("read a key", extract_error_message)
                .into_store(STORE)),
        }
    }

    async fn newest_value(&self, name: KeyName<'_>) -> Result<SecretBytes, StoreError> {
        match self.value(name).await {
            Err(StoreError::NotFound) => {}
            result => return result,
        }

        // The service also returns 404 if the export is not permitted, but it lists such a secret.
        let page = self.page(0, &format!("&name={name}")).await?;
        let secrets = page.resources.unwrap_or_default();
        if !secrets.iter().any(|secret| secret.name == name.as_str()) {
            return Err(StoreError::NotFound);
        }

        // Read again, because the secret may have been created in the meantime.
        match self.value(name).await {
            Err(StoreError::NotFound) => Err(failed(&format!(
                "the secret '{name}' exists, but this user may not export it"
            ))),
            result => result,
        }
    }

    async fn remove(&self, name: KeyName<'_>) -> Result<(), StoreError> {
        let path = format!("{}?type=name", secret_path(name, &[]));
        let response = self
            .call(Request::new(Method::DELETE, path))
            .await
            .map_err(|error| error.into_store(STORE))?;

        match response.status {
            204 => Ok(()),
            // The service also returns 404 if the deletion is not permitted, so check whether the
            // key still exists.
            404 if is_service_error(&response) => match self.value(name).await {
                Err(StoreError::NotFound) if response.may_have_been_done => Ok(()),
                Err(error) => Err(error),
                Ok(_) => Err(response
                    .refused("delete an existing key", extract_error_message)
                    .into_store(STORE)),
            },
            _ => Err(response
                .refused("delete a key", extract_error_message)
                .into_store(STORE)),
        }
    }

    async fn names(&self, enough: usize) -> Result<Vec<String>, StoreError> {
        for _ in 0..LIST_ATTEMPTS_MAX {
            if let Some(names) = self.all_names(enough).await? {
                return Ok(names);
            }
        }

        Err(StoreError::Unavailable {
            store: STORE,
            source: "secrets are being deleted: the listing would be incomplete".into(),
        })
    }

    async fn log_out(&self) {
        self.session.close().await;
    }
}
