//! Wraps this server's secrets with a key in GCP Cloud KMS.

use http::Method;
use keswick_base::secret::SecretBytes;
use keswick_base::text::base64;
use keswick_http_client::{Request, RetryPolicy, SecretText, as_base64};
use keswick_keystore::remote::IntoStoreError as _;
use keswick_keystore::rest::RestOpenError;
use keswick_keystore::wrapping::WrappingKey;
use keswick_keystore::{StoreError, StoreFuture};
use serde::{Deserialize, Serialize};

use super::GcpSettings;
use super::api::{Api, STORE, failed};
use super::open::setting_error;
use super::wire::extract_error_message;

/// Public endpoint of Cloud KMS.
const PUBLIC_ENDPOINT: &str = "https://cloudkms.googleapis.com";

/// Fixed segments of a key's resource name. An ID follows each of them.
const KEY_NAME_SEGMENTS: [&str; 4] = ["projects", "locations", "keyRings", "cryptoKeys"];

/// A symmetric key in Cloud KMS.
pub struct GcpWrappingKey {
    api: Api,
    /// Resource name: `projects/…/locations/…/keyRings/…/cryptoKeys/…`.
    key: String,
}

#[derive(Serialize)]
struct EncryptRequest<'a> {
    #[serde(serialize_with = "as_base64")]
    plaintext: &'a [u8],
}

#[derive(Serialize)]
struct DecryptRequest<'a> {
    #[serde(serialize_with = "as_base64")]
    ciphertext: &'a [u8],
}

#[derive(Deserialize)]
struct EncryptResponse {
    ciphertext: String,
}

#[derive(Deserialize)]
struct DecryptResponse {
    plaintext: SecretText,
}

impl GcpWrappingKey {
    /// Creates a client for the Cloud KMS key `key`, with the credentials in `settings`. Sends no
    /// request. Must be called on a Tokio runtime.
    ///
    /// # Errors
    ///
    /// [`RestOpenError`] if a setting is invalid. The error names the setting.
    pub fn new(settings: &GcpSettings, key: &str) -> Result<Self, RestOpenError> {
        let parts: Vec<&str> = key.split('/').collect();
        let is_valid_segment = |part: &str| {
            let is_allowed = |char: char| char.is_ascii_alphanumeric() || "-_.:".contains(char);
            !part.is_empty() && part.chars().all(is_allowed) && part != ".."
        };
        let is_key = parts.len() == 2 * KEY_NAME_SEGMENTS.len()
            && parts.iter().copied().all(is_valid_segment)
            && parts.iter().step_by(2).copied().eq(KEY_NAME_SEGMENTS);
        if !is_key {
            let form = KEY_NAME_SEGMENTS.map(|part| format!("{part}/…")).join("/");
            return Err(setting_error(
                "key",
                format!("'{key}' is not of the form {form}"),
            ));
        }

        let (api, _startup_timeout) = Api::new(PUBLIC_ENDPOINT, settings)?;
        Ok(Self {
            api,
            key: key.to_owned(),
        })
    }

    async fn call_kms<T: serde::de::DeserializeOwned>(
        &self,
        action: &str,
        body: &impl Serialize,
    ) -> Result<T, StoreError> {
        let path = format!("/v1/{}:{action}", self.key);
        let request = Request::new(Method::POST, path)
            .retry_policy(RetryPolicy::Always)
            .json(body)
            .map_err(|error| error.into_store(STORE))?;

        let response = self
            .api
            .call(request)
            .await
            .map_err(|error| error.into_store(STORE))?;
        let operation = || format!("{action} with the key '{}'", self.key);
        match response.status {
            200 => response.json().map_err(|error| error.into_store(STORE)),
            _ => Err(response
                .refused(&operation(), extract_error_message)
                .into_store(STORE)),
        }
    }
}

impl WrappingKey for GcpWrappingKey {
    fn wrap<'a>(&'a self, secret: &'a [u8]) -> StoreFuture<'a, Vec<u8>> {
        Box::pin(async move {
            let body = EncryptRequest { plaintext: secret };
            let reply: EncryptResponse = self.call_kms("encrypt", &body).await?;
            base64::decode(reply.ciphertext.as_bytes())
                .map_err(|_| failed("the response of Cloud KMS contains no ciphertext"))
        })
    }

    fn unwrap<'a>(&'a self, wrapped: &'a [u8]) -> StoreFuture<'a, SecretBytes> {
        Box::pin(async move {
            let body = DecryptRequest {
                ciphertext: wrapped,
            };
            let reply: DecryptResponse = self.call_kms("decrypt", &body).await?;

            let secret = base64::decode(reply.plaintext.0.expose().as_bytes())
                .map_err(|_| failed("the response of Cloud KMS contains no plaintext"))?;
            Ok(SecretBytes::new(secret))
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
    use crate::gcp::test_service::FakeGcp;

    const KEY: &str = "projects/p/locations/global/keyRings/r/cryptoKeys/k";

    #[tokio::test]
    async fn only_the_wrapping_key_can_unwrap_a_secret() {
        let gcp = FakeGcp::start();
        let settings = gcp.settings();
        let key = |name: &str| {
            GcpWrappingKey::new(&settings, name).unwrap_or_else(|error| panic!("{error}"))
        };

        let wrapped = key(KEY).wrap(b"secret").await.expect("wrapped");
        let unwrapped = key(KEY).unwrap(&wrapped).await.expect("unwrapped");
        assert_eq!(unwrapped.expose(), b"secret");

        let other = KEY.replace("cryptoKeys/k", "cryptoKeys/other");
        let refused = key(&other)
            .unwrap(&wrapped)
            .await
            .map(|_| ())
            .expect_err("another key")
            .to_string();
        assert!(
            refused.contains("INVALID_ARGUMENT: Decryption failed"),
            "{refused}"
        );

        for name in ["", "k", "projects/p/locations/l/keyRings/../cryptoKeys/k"] {
            let refused = GcpWrappingKey::new(&settings, name)
                .err()
                .expect("refused")
                .message_for_section("unseal.x.gcp");
            assert!(refused.starts_with("unseal.x.gcp.key: "), "{refused}");
        }
    }
}
