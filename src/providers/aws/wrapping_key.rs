//! Wraps this server's secrets with an AWS KMS key.

use keswick_base::secret::SecretBytes;
use keswick_base::text::base64;
use keswick_crypto::at_rest::RootKeyId;
use keswick_http_client::{SecretText, as_base64};
use keswick_keystore::remote::IntoStoreError as _;
use keswick_keystore::rest::RestOpenError;
use keswick_keystore::wrapping::{RequiredRootKeys, WrappingKey};
use keswick_keystore::{StoreError, StoreFuture};
use serde::{Deserialize, Serialize};

use super::AwsSettings;
use super::api::{Api, KMS, Operation, STORE, failed, request};
use super::open::{invalid_setting, public_endpoint};
use super::wire::explain;

/// A symmetric AWS KMS key.
pub struct AwsWrappingKey {
    api: Api,
    /// Key ID, ARN or alias.
    key: String,
    /// The KMS may itself be a Keswick cluster. These are the
    /// [root keys](keswick_crypto::at_rest::RootKey) that the cluster needs in order to start, as
    /// reported in its last response. A node uses them to detect that it depends on its own
    /// cluster.
    required_root_keys: RequiredRootKeys,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Encrypt<'a> {
    key_id: &'a str,
    #[serde(serialize_with = "as_base64")]
    plaintext: &'a [u8],
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Decrypt<'a> {
    #[serde(serialize_with = "as_base64")]
    ciphertext_blob: &'a [u8],
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct EncryptResponse {
    ciphertext_blob: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DecryptResponse {
    plaintext: SecretText,
}

impl AwsWrappingKey {
    /// Creates a client for the key `settings.kms_key`, using the region's public endpoint if none
    /// is set. Sends no request yet. Must be called on a Tokio runtime.
    ///
    /// # Errors
    ///
    /// [`RestOpenError`] with the name of the setting that is wrong.
    pub fn new(mut settings: AwsSettings) -> Result<Self, RestOpenError> {
        if settings.region.is_empty() {
            return Err(invalid_setting("region", "not specified"));
        }
        if settings.kms_key.is_empty() {
            return Err(invalid_setting("key", "not specified"));
        }

        if settings.endpoint.is_empty() {
            settings.endpoint = public_endpoint(KMS.name, &settings.region);
        }

        Ok(Self {
            api: Api::new(KMS, &settings)?,
            key: settings.kms_key,
            required_root_keys: RequiredRootKeys::default(),
        })
    }

    async fn call_kms<T: serde::de::DeserializeOwned>(
        &self,
        operation: Operation,
        body: &impl Serialize,
        action: &str,
    ) -> Result<T, StoreError> {
        let request = RequiredRootKeys::add_query_header(request(body)?)
            .map_err(|error| error.into_store(STORE))?;

        let response = self
            .api
            .call(operation, request)
            .await
            .map_err(|error| error.into_store(STORE))?;
        self.required_root_keys.record(&response);

        match response.status {
            200 => response.json().map_err(|error| error.into_store(STORE)),
            _ => Err(response.refused(action, explain).into_store(STORE)),
        }
    }
}

impl WrappingKey for AwsWrappingKey {
    fn wrap<'a>(&'a self, secret: &'a [u8]) -> StoreFuture<'a, Vec<u8>> {
        Box::pin(async move {
            let body = Encrypt {
                key_id: &self.key,
                plaintext: secret,
            };
            let action = format!("encrypt with the KMS key '{}'", self.key);
            let reply: EncryptResponse = self.call_kms(Operation::Encrypt, &body, &action).await?;

            base64::decode(reply.ciphertext_blob.as_bytes())
                .map_err(|_| failed("the response of KMS contains no ciphertext"))
        })
    }

    /// Decrypts `wrapped` with AWS KMS. No key ID is sent, because the ciphertext identifies its
    /// key.
    fn unwrap<'a>(&'a self, wrapped: &'a [u8]) -> StoreFuture<'a, SecretBytes> {
        Box::pin(async move {
            let body = Decrypt {
                ciphertext_blob: wrapped,
            };
            let action = format!("decrypt with the KMS key '{}'", self.key);
            let reply: DecryptResponse = self.call_kms(Operation::Decrypt, &body, &action).await?;

            let secret = base64::decode(reply.plaintext.0.expose().as_bytes())
                .map_err(|_| failed("the response of KMS contains no plaintext"))?;
            Ok(SecretBytes::new(secret))
        })
    }

    fn required_root_keys(&self) -> Vec<RootKeyId> {
        self.required_root_keys.ids()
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

    #[test]
    fn each_partition_has_its_own_domain() {
        for (region, expected) in [
            ("eu-west-1", "https://kms.eu-west-1.amazonaws.com"),
            ("cn-north-1", "https://kms.cn-north-1.amazonaws.com.cn"),
            ("eusc-de-east-1", "https://kms.eusc-de-east-1.amazonaws.eu"),
        ] {
            assert_eq!(public_endpoint(KMS.name, region), expected);
        }
    }
}
