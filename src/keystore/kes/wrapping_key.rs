//! Wraps (encrypts) this server's secrets with a key on another KES server. An example is a
//! cluster's [root key](keswick_crypto::at_rest::RootKey).

use http::Method;
use keswick_base::name::is_valid_name;
use keswick_base::secret::SecretBytes;
use keswick_crypto::at_rest::RootKeyId;
use keswick_wire::error::DECRYPT_FAILED;
use keswick_wire::{request, response};

use super::call::{json, parse_response};
use super::open::setting_error;
use super::{KesConfig, KesStore, STORE};
use crate::remote::IntoStoreError as _;
use crate::rest::RestOpenError;
use crate::wrapping::{RequiredRootKeys, WrappingKey};
use crate::{StoreError, StoreFuture};

/// A wrapping key on a KES server.
pub struct KesWrappingKey {
    server: KesStore,
    /// Name of the key on `server`.
    key: String,
    /// IDs of the root keys that the other server needs for its own start. They show whether that
    /// server in turn depends on this cluster.
    required: RequiredRootKeys,
}

impl KesWrappingKey {
    /// Creates a client for the named key on the configured KES server. Sends no request.
    ///
    /// # Errors
    ///
    /// [`RestOpenError`] if a setting is invalid. The error names the setting.
    pub fn new(config: &KesConfig, key: &str) -> Result<Self, RestOpenError> {
        if !is_valid_name(key) {
            return Err(setting_error(
                "key",
                format!("'{key}' is not the name of a key"),
            ));
        }

        Ok(Self {
            server: KesStore::new(config)?,
            key: key.to_owned(),
            required: RequiredRootKeys::default(),
        })
    }

    /// Decrypts `wrapped` like `KesStore::decrypt`, but also asks the server which root keys it
    /// needs, and records them in `required`.
    async fn decrypt(&self, wrapped: &[u8]) -> Result<SecretBytes, StoreError> {
        let request = json(
            Method::POST,
            "decrypt",
            &self.key,
            request::decrypt(wrapped, &[]),
        )?;
        let request = RequiredRootKeys::add_query_header(request.read_only())
            .map_err(|error| error.into_store(STORE))?;

        let response = self.server.send_expecting_ok(request, "decrypt").await?;
        self.required.record(&response);
        parse_response(&response, response::parse_plaintext)
    }

    /// Rewords a rejection or failure, so that it names the wrapping key. Keeps other errors.
    fn explain_error(&self, error: StoreError) -> StoreError {
        let problem = match error {
            StoreError::NotFound => "key does not exist".to_owned(),
            StoreError::Failed { source, .. } => source.to_string(),
            StoreError::RejectedByCentral { status, message } if message == DECRYPT_FAILED => {
                format!(
                    "HTTP {status}: {message}; the key was replaced, or the version that has \
                     wrapped the root key is disabled or removed: 'kes key info {}' at that server \
                     shows its versions",
                    self.key
                )
            }
            StoreError::RejectedByCentral { status, message } => {
                format!("HTTP {status}: {message}")
            }
            error => return error,
        };

        StoreError::Failed {
            store: STORE,
            source: format!("key '{}': {problem}", self.key).into(),
        }
    }
}

impl WrappingKey for KesWrappingKey {
    fn wrap<'a>(&'a self, secret: &'a [u8]) -> StoreFuture<'a, Vec<u8>> {
        Box::pin(async move {
            self.server
                .encrypt(&self.key, secret, &[])
                .await
                .map_err(|error| self.explain_error(error))
        })
    }

    fn unwrap<'a>(&'a self, wrapped: &'a [u8]) -> StoreFuture<'a, SecretBytes> {
        Box::pin(async move {
            self.decrypt(wrapped)
                .await
                .map_err(|error| self.explain_error(error))
        })
    }

    fn required_root_keys(&self) -> Vec<RootKeyId> {
        self.required.ids()
    }
}
