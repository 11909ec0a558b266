//! Keystore backed by Entrust KeyControl. Keys are stored as secrets in a single box (secret
//! container).
//!
//! The layout matches MinIO KES: each secret is named after its key, and holds the encoded key in
//! base64. KeyControl refuses to create a name that already exists.
//!
//! A box can give its secrets an expiry time, after which they can't be read. A create therefore
//! deletes its secret again if that has an expiry time, and a read warns about such a secret.

mod login;
mod open;
#[cfg(test)]
mod test_service;
#[cfg(test)]
mod tests;
mod wire;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::Method;
use http::header::HeaderName;
use keswick_base::limits::REMOTE_LISTING_BYTES_MAX;
use keswick_base::name::KeyName;
use keswick_base::secret::{SecretBytes, SecretString};
use keswick_base::text::base64;
use keswick_http_client::{
    HttpClient, RemoteError, RemoteResponse, Request, RetryPolicy, Session, Token,
};
use keswick_keystore::remote::{IntoStoreError as _, RemoteStore, all_pages};
use keswick_keystore::rest::{self, CreateOutcome};
use keswick_keystore::{KeystoreGuarantees, StoreDescription, StoreError};
use serde::Serialize;
use tokio::sync::Mutex;
use zeroize::Zeroizing;

use login::EntrustAuthenticator;
use wire::{BoxBody, ListBody, NewSecret, Secret, SecretBody, Secrets, extract_error_message};

/// Short name of this keystore in errors and logs.
const STORE: &str = "entrust";
/// Number of secrets per listing page.
const PAGE_SIZE: u32 = 256;
const TOKEN: HeaderName = HeaderName::from_static("x-vault-auth");
/// Exact error message that KeyControl returns if the name already exists.
const EXISTS: &str = "Secret already exists";
/// Exact error message that KeyControl returns if the name doesn't exist.
const ABSENT: &str = "Secret not found";

/// Settings of the config section `keystore.entrust.keycontrol`.
pub struct EntrustConfig {
    /// URL of the server.
    pub endpoint: String,
    /// ID of the vault.
    pub vault_id: String,
    /// Name or ID of the box in the vault.
    pub box_id: String,
    /// User to log in as.
    pub username: String,
    /// The user's password.
    pub password: SecretString,
    /// File or directory with CA certificates, in addition to the system's.
    pub ca: Option<PathBuf>,
}

/// Keystore backed by one box (secret container) in a KeyControl vault.
pub struct EntrustStore {
    location: String,
    box_id: String,
    client: Arc<HttpClient>,
    session: Session<EntrustAuthenticator>,
}

impl EntrustStore {
    /// Calls `operation` with the session token. Retries are safe, because every operation is
    /// either read-only or rejected by KeyControl when repeated.
    async fn call(
        &self,
        operation: &str,
        body: &impl Serialize,
    ) -> Result<RemoteResponse, RemoteError> {
        let request = Request::new(Method::POST, operation_path(&[operation])).json(body)?;
        let request = match operation {
            "CreateSecret" | "DeleteSecret" => request.retry_policy(RetryPolicy::Always),
            _ => request.read_only(),
        };
        let request = request.response_bytes_max(REMOTE_LISTING_BYTES_MAX);

        let send = |token: Arc<Token>| {
            let request = request.clone();
            async move {
                let request = request.secret_header(TOKEN, token.expose())?;
                self.client.send(&request).await
            }
        };

        self.session.call(send).await
    }

    /// Calls a KeyControl API operation. Returns a `StoreError` if no response arrives.
    async fn call_or_store_error(
        &self,
        operation: &str,
        body: &impl Serialize,
    ) -> Result<RemoteResponse, StoreError> {
        self.call(operation, body)
            .await
            .map_err(|error| error.into_store(STORE))
    }

    /// Checks that the box exists and that this user may access it.
    async fn check_box(&self) -> Result<(), RemoteError> {
        let box_id = self.box_id.as_str();
        let response = self.call("GetBox", &BoxBody { box_id }).await?;
        match response.status {
            200 => Ok(()),
            _ => Err(response.refused("look up the box", extract_error_message)),
        }
    }

    /// Reads the secret that holds the key `name`.
    async fn check_out(&self, name: KeyName<'_>) -> Result<Secret, StoreError> {
        let response = self
            .call_or_store_error("CheckoutSecret", &self.secret(name))
            .await?;
        match response.status {
            200 => response.json().map_err(|error| error.into_store(STORE)),
            _ if is_error_response(&response, 404, ABSENT) => Err(StoreError::NotFound),
            _ => Err(response
                .refused("read a key", extract_error_message)
                .into_store(STORE)),
        }
    }

    /// Deletes a newly created key that KeyControl would expire at `time`, and returns the
    /// error for the client. This is safe because the create is not acknowledged yet.
    async fn roll_back_create(&self, name: KeyName<'_>, time: &str) -> StoreError {
        let problem = format!(
            "the new key '{name}' would expire at {time}; set the expiration of secrets in the box \
             '{}' to none",
            self.box_id
        );

        let source = match self.remove(name).await {
            Ok(()) => format!("{problem}, and create the key again"),
            Err(error) => {
                format!(
                    "{problem}, and delete the secret, which this server failed to remove: {error}"
                )
            }
        };
        StoreError::Failed {
            store: STORE,
            source: source.into(),
        }
    }

    fn secret<'a>(&'a self, name: KeyName<'a>) -> SecretBody<'a> {
        SecretBody {
            box_id: &self.box_id,
            secret_id: name.as_str(),
        }
    }

    /// Returns the names on the page `page_token`, and the token of the next page. Adds the names
    /// of expired secrets to `expired` instead, because they can't be read.
    async fn page(
        &self,
        page_token: Option<String>,
        expired: &Mutex<Vec<String>>,
    ) -> Result<(Vec<String>, Option<String>), StoreError> {
        let body = ListBody {
            box_id: &self.box_id,
            max_items: PAGE_SIZE,
            next_token: page_token.as_deref(),
        };

        let is_empty_404 =
            |response: &RemoteResponse| response.status == 404 && response.body.is_empty();
        let mut response = self.call_or_store_error("ListSecretIds", &body).await?;
        if is_empty_404(&response) && page_token.is_none() {
            // KeyControl sends a bodyless 404 for an empty box, but a proxy may send one too. Check
            // that the box exists, then request the listing again.
            self.check_box()
                .await
                .map_err(|error| error.into_store(STORE))?;
            response = self.call_or_store_error("ListSecretIds", &body).await?;
            if is_empty_404(&response) {
                return Ok((Vec::new(), None));
            }
        }

        if response.status != 200 {
            return Err(response
                .refused("list keys", extract_error_message)
                .into_store(STORE));
        }

        let page: Secrets = response.json().map_err(|error| error.into_store(STORE))?;
        let mut expired = expired.lock().await;
        let mut names = Vec::new();
        for secret in page.secrets {
            if secret.expired {
                expired.push(secret.name);
            } else {
                names.push(secret.name);
            }
        }
        Ok((names, page.next_token.filter(|token| !token.is_empty())))
    }
}

/// Returns the URL path of an operation, with a trailing slash.
fn operation_path(operation: &[&str]) -> String {
    let path = ["vault", "1.0"]
        .into_iter()
        .chain(operation.iter().copied());
    format!("{}/", Request::path_of(path))
}

/// Returns whether the response has `status` and exactly this error message.
fn is_error_response(response: &RemoteResponse, status: u16, error: &str) -> bool {
    response.status == status && extract_error_message(response).is_some_and(|text| text == error)
}

impl RemoteStore for EntrustStore {
    const NAME: &'static str = STORE;

    fn description(&self) -> StoreDescription {
        StoreDescription::new("Entrust KeyControl", self.location.clone())
    }

    fn guarantees(&self) -> KeystoreGuarantees {
        KeystoreGuarantees::STRICT
    }

    fn client(&self) -> &HttpClient {
        &self.client
    }

    async fn store(&self, name: KeyName<'_>, value: SecretBytes) -> Result<(), StoreError> {
        let text = Zeroizing::new(base64::encode(value.expose()));
        let secret = NewSecret {
            box_id: &self.box_id,
            name: name.as_str(),
            secret_data: &text,
            expires_at: (),
        };
        let result = self.call("CreateSecret", &secret).await;

        // The secret may have an expiry time although the request asks for none.
        let mut expiry = result
            .as_ref()
            .ok()
            .filter(|response| response.status == 200)
            .and_then(|response| response.json::<wire::CreateSecretResponse>().ok())
            .and_then(|body| body.expires_at.time());

        let is_conflict = |response: &RemoteResponse| is_error_response(response, 409, EXISTS);
        let outcome = CreateOutcome::from_response(result, 200, is_conflict, extract_error_message);
        // `into_final_result` awaits this future only if the outcome is uncertain, for example
        // after a lost response. The expiry time then comes from the stored secret.
        let read_back = async {
            let secret = self.check_out(name).await?;
            expiry = secret.expires_at.time();
            rest::decode_base64_value(STORE, &secret.secret_data)
        };
        outcome
            .into_final_result(STORE, value.expose(), read_back)
            .await?;

        match expiry {
            Some(time) => Err(self.roll_back_create(name, &time).await),
            None => Ok(()),
        }
    }

    async fn value(&self, name: KeyName<'_>) -> Result<SecretBytes, StoreError> {
        let secret = self.check_out(name).await?;
        if let Some(time) = secret.expires_at.time() {
            tracing::warn!(
                store = STORE,
                key = %name,
                "this key expires at {time}, and all data encrypted with it will be lost then; \
                 remove the expiration of the secret"
            );
        }

        rest::decode_base64_value(STORE, &secret.secret_data)
    }

    async fn remove(&self, name: KeyName<'_>) -> Result<(), StoreError> {
        let response = self
            .call_or_store_error("DeleteSecret", &self.secret(name))
            .await?;
        match response.status {
            200 => Ok(()),
            // An earlier attempt of this request deleted the key.
            404 if is_error_response(&response, 404, ABSENT) && response.may_have_been_done => {
                Ok(())
            }
            404 if is_error_response(&response, 404, ABSENT) => Err(StoreError::NotFound),
            _ => Err(response
                .refused("delete a key", extract_error_message)
                .into_store(STORE)),
        }
    }

    async fn names(&self, enough: usize) -> Result<Vec<String>, StoreError> {
        let expired = Mutex::default();
        all_pages(STORE, enough, |page_token| self.page(page_token, &expired)).await
    }

    async fn names_and_expired(&self) -> Result<(Vec<String>, Vec<String>), StoreError> {
        let expired = Mutex::default();
        let names = all_pages(STORE, usize::MAX, |page_token| {
            self.page(page_token, &expired)
        })
        .await?;
        Ok((names, expired.into_inner()))
    }

    async fn health(&self) -> Result<Duration, StoreError> {
        let began = Instant::now();
        self.check_box()
            .await
            .map_err(|error| error.into_store(STORE))?;
        Ok(began.elapsed())
    }

    async fn log_out(&self) {
        self.session.close().await;
    }
}
