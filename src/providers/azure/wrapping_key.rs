//! Wraps this server's secrets with an RSA key in Azure Key Vault.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::Method;
use keswick_base::secret::SecretBytes;
use keswick_http_client::{RemoteResponse, Request, RetryPolicy, SecretText};
use keswick_keystore::remote::IntoStoreError as _;
use keswick_keystore::rest::RestOpenError;
use keswick_keystore::wrapping::WrappingKey;
use keswick_keystore::{StoreError, StoreFuture};
use serde::{Deserialize, Serialize, Serializer};
use zeroize::Zeroizing;

use super::api::{Api, STORE, error_from_response, failed, path};
use super::config::{AzureConfig, AzureEnvironment, AzureInternalSettings};
use super::open::{credential, invalid_setting};

/// RSA with OAEP and SHA-256.
const ALGORITHM: &str = "RSA-OAEP-256";

/// Separates the key version from the ciphertext in a wrapped secret.
const SEPARATOR: u8 = b'/';

/// An RSA key in Azure Key Vault.
pub struct AzureWrappingKey {
    api: Api,
    key: String,
}

#[derive(Serialize)]
struct KeyOperationRequest<'a> {
    alg: &'static str,
    #[serde(serialize_with = "as_base64url")]
    value: &'a [u8],
}

#[derive(Deserialize)]
struct KeyOperationResponse {
    value: SecretText,
}

#[derive(Deserialize)]
struct Key {
    key: KeyId,
}

#[derive(Deserialize)]
struct KeyId {
    kid: String,
}

impl AzureWrappingKey {
    /// Creates a client for `key` in the vault of `config`. Sends no request yet. Must be called on
    /// a Tokio runtime.
    ///
    /// # Errors
    ///
    /// [`RestOpenError`] with the name of the setting that is wrong.
    pub fn new(
        config: AzureConfig,
        key: &str,
        environment: AzureEnvironment,
    ) -> Result<Self, RestOpenError> {
        Self::with_settings(config, key, &AzureInternalSettings::new(environment))
    }

    fn with_settings(
        config: AzureConfig,
        key: &str,
        internal_settings: &AzureInternalSettings,
    ) -> Result<Self, RestOpenError> {
        let is_allowed = |char: char| char.is_ascii_alphanumeric() || char == '-';
        if key.is_empty() || !key.chars().all(is_allowed) {
            return Err(invalid_setting(
                "key",
                format!("'{key}' is not the name of a key"),
            ));
        }

        let credential = credential(config.login, internal_settings)?;
        Ok(Self {
            api: Api::new(&config.endpoint, credential, internal_settings)?,
            key: key.to_owned(),
        })
    }

    async fn call(&self, request: Request, operation: &str) -> Result<RemoteResponse, StoreError> {
        let response = self
            .api
            .call(request)
            .await
            .map_err(|error| error.into_store(STORE))?;
        match response.status {
            200 => Ok(response),
            _ => Err(error_from_response(
                &response,
                &format!("{operation} the key '{}'", self.key),
            )),
        }
    }

    /// Fetches the current version of the key.
    async fn current_version(&self) -> Result<String, StoreError> {
        // The empty last segment selects the current version.
        let request = Request::new(Method::GET, path(["keys", &self.key, ""]));
        let response = self.call(request, "read").await?;
        let key_info: Key = response.json().map_err(|error| error.into_store(STORE))?;

        // The key ID has the form `https://VAULT/keys/NAME/VERSION`, with a hexadecimal version. If
        // the version is missing, the last segment is the name.
        let version = key_info.key.kid.rsplit('/').next().unwrap_or_default();
        let is_version = !version.is_empty()
            && version != self.key
            && version.bytes().all(|byte| byte.is_ascii_hexdigit());
        if !is_version {
            return Err(failed(
                "the response of the vault names no version of the key",
            ));
        }
        Ok(version.to_owned())
    }

    async fn run_key_operation(
        &self,
        version: &str,
        action: &str,
        value: &[u8],
    ) -> Result<SecretBytes, StoreError> {
        let body = KeyOperationRequest {
            alg: ALGORITHM,
            value,
        };
        let request = Request::new(Method::POST, path(["keys", &self.key, version, action]))
            .retry_policy(RetryPolicy::Always)
            .json(&body)
            .map_err(|error| error.into_store(STORE))?;

        let response = self.call(request, &format!("{action} with")).await?;
        let outcome: KeyOperationResponse =
            response.json().map_err(|error| error.into_store(STORE))?;

        let value = URL_SAFE_NO_PAD
            .decode(outcome.value.0.expose())
            .map_err(|_| failed("the response of the vault contains no value"))?;
        Ok(SecretBytes::new(value))
    }
}

/// Serializes `bytes` as base64url without leaving an unwiped copy in memory.
fn as_base64url<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    let mut text = Zeroizing::new(String::with_capacity(bytes.len().div_ceil(3) * 4));
    URL_SAFE_NO_PAD.encode_string(bytes, &mut text);
    serializer.serialize_str(&text)
}

impl WrappingKey for AzureWrappingKey {
    fn wrap<'a>(&'a self, secret: &'a [u8]) -> StoreFuture<'a, Vec<u8>> {
        Box::pin(async move {
            // Store the key version with the ciphertext, because only that version can unwrap it.
            let version = self.current_version().await?;
            let wrapped = self.run_key_operation(&version, "wrapkey", secret).await?;

            let mut version_and_ciphertext = version.into_bytes();
            version_and_ciphertext.push(SEPARATOR);
            version_and_ciphertext.extend_from_slice(wrapped.expose());
            Ok(version_and_ciphertext)
        })
    }

    fn unwrap<'a>(&'a self, wrapped: &'a [u8]) -> StoreFuture<'a, SecretBytes> {
        Box::pin(async move {
            let not_wrapped_error = || failed("Key Vault has not wrapped this");
            let separator = wrapped
                .iter()
                .position(|byte| *byte == SEPARATOR)
                .ok_or_else(not_wrapped_error)?;
            let (version, wrapped) = wrapped.split_at(separator);
            let version = std::str::from_utf8(version).map_err(|_| not_wrapped_error())?;

            self.run_key_operation(version, "unwrapkey", &wrapped[1..])
                .await
        })
    }

    fn close(&self) -> StoreFuture<'_, ()> {
        Box::pin(async {
            self.api.session.close().await;
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::azure::test_service::{FakeVault, KEY_VERSION};

    fn key(vault: &FakeVault, name: &str) -> AzureWrappingKey {
        AzureWrappingKey::with_settings(vault.config(), name, &vault.internal_settings())
            .unwrap_or_else(|error| panic!("{error}"))
    }

    #[tokio::test]
    async fn only_the_wrapping_key_can_unwrap_a_secret() {
        let vault = FakeVault::start();
        let wrapped = key(&vault, "a").wrap(b"secret").await.expect("wrapped");
        assert!(wrapped.starts_with(format!("{KEY_VERSION}/").as_bytes()));
        let unwrapped = key(&vault, "a").unwrap(&wrapped).await.expect("unwrapped");
        assert_eq!(unwrapped.expose(), b"secret");
        let refused = key(&vault, "b")
            .unwrap(&wrapped)
            .await
            .map(|_| ())
            .expect_err("another key")
            .to_string();
        assert!(refused.contains("unwrapkey with the key 'b'"), "{refused}");
        assert!(key(&vault, "a").unwrap(b"else").await.is_err());
    }

    #[tokio::test]
    async fn unsupported_key_names_are_rejected() {
        let vault = FakeVault::start();
        for name in ["", "a_b", "a/b"] {
            let refused =
                AzureWrappingKey::with_settings(vault.config(), name, &vault.internal_settings())
                    .err()
                    .expect("refused")
                    .message_for_section("unseal.x.azure");
            assert!(refused.starts_with("unseal.x.azure.key: "), "{refused}");
        }
    }
}
