//! Wraps values with a key of Vault's transit engine.

use http::Method;
use keswick_base::secret::{SecretBytes, SecretString};
use keswick_base::text::base64;
use keswick_http_client::{RemoteError, RemoteResponse, Request, RetryPolicy};
use keswick_keystore::StoreError;
use keswick_keystore::remote::IntoStoreError as _;
use keswick_keystore::wrapping::RequiredRootKeys;
use serde::Serialize;
use zeroize::Zeroizing;

use super::api::{Api, STORE, failed, refused};
use super::config::VaultTransit;
use super::path::engine_path;
use super::wire::{DecryptResponse, EncryptResponse, ExposedSecret, Reply};

/// API paths for encrypting and decrypting with one transit key.
pub(super) struct TransitKeyPaths {
    encrypt: String,
    decrypt: String,
}

#[derive(Serialize)]
struct EncryptBody<'a> {
    plaintext: ExposedSecret<'a>,
}

#[derive(Serialize)]
struct DecryptBody<'a> {
    ciphertext: ExposedSecret<'a>,
}

impl TransitKeyPaths {
    /// Builds the API paths. Returns `None` if the engine's mount path contains `..`.
    pub(super) fn new(config: &VaultTransit) -> Option<Self> {
        Some(Self {
            encrypt: engine_path(&[], &config.engine, &["encrypt", &config.key])?,
            decrypt: engine_path(&[], &config.engine, &["decrypt", &config.key])?,
        })
    }

    /// Encrypts `value` with the newest version of the transit key, and returns the text to store.
    /// MinIO KES can only read ciphertexts of key version 1.
    pub(super) async fn wrap(&self, api: &Api, value: &[u8]) -> Result<SecretString, StoreError> {
        let plaintext = Zeroizing::new(base64::encode(value));
        let body = EncryptBody {
            plaintext: ExposedSecret(&plaintext),
        };
        let response = send(
            api,
            transit_request(&self.encrypt, &body),
            "wrap a key with transit",
        )
        .await?;

        let reply: Reply<EncryptResponse> =
            response.json().map_err(|error| error.into_store(STORE))?;
        match reply.data {
            Some(data) if is_wrapped(data.ciphertext.0.expose()) => Ok(data.ciphertext.0),
            _ => Err(failed(
                "the response of the transit engine contains no ciphertext",
            )),
        }
    }

    /// Decrypts a ciphertext from [`Self::wrap`]. Works for any version of the transit key.
    ///
    /// The transit service may itself be a Keswick cluster. If `required` is given, a request
    /// header asks that cluster for the IDs of the [root keys](keswick_crypto::at_rest::RootKey)
    /// that it needs in order to start, and `required` records them. Vault ignores the header.
    pub(super) async fn unwrap(
        &self,
        api: &Api,
        text: &str,
        required: Option<&RequiredRootKeys>,
    ) -> Result<SecretBytes, StoreError> {
        let body = DecryptBody {
            ciphertext: ExposedSecret(text),
        };
        let mut request = transit_request(&self.decrypt, &body);
        if required.is_some() {
            request = request.and_then(RequiredRootKeys::add_query_header);
        }

        let response = send(api, request, "unwrap a key with transit").await?;
        if let Some(required) = required {
            required.record(&response);
        }

        let reply: Reply<DecryptResponse> =
            response.json().map_err(|error| error.into_store(STORE))?;
        reply
            .data
            .map(|data| data.plaintext.0)
            .and_then(|text| base64::decode(text.expose().as_bytes()).ok())
            .map(SecretBytes::new)
            .ok_or_else(|| failed("the response of the transit engine contains no plaintext"))
    }
}

fn transit_request(path: &str, body: &impl Serialize) -> Result<Request, RemoteError> {
    // Encrypting and decrypting have no side effects, so the request is safe to retry.
    Request::new(Method::POST, path)
        .retry_policy(RetryPolicy::Always)
        .json(body)
}

async fn send(
    api: &Api,
    request: Result<Request, RemoteError>,
    operation: &str,
) -> Result<RemoteResponse, StoreError> {
    let request = request.map_err(|error| error.into_store(STORE))?;
    let response = api
        .call(request)
        .await
        .map_err(|error| error.into_store(STORE))?;
    match response.status {
        200 => Ok(response),
        _ => Err(refused(&response, operation)),
    }
}

/// Returns whether `text` is a transit ciphertext, which starts with `vault:v<version>:`.
pub(super) fn is_wrapped(text: &str) -> bool {
    let version = text
        .strip_prefix("vault:v")
        .and_then(|rest| rest.split_once(':'));
    version.is_some_and(|(version, _)| {
        !version.is_empty() && version.bytes().all(|byte| byte.is_ascii_digit())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ciphertexts_of_every_transit_key_version_are_recognized() {
        for text in ["vault:v1:abc", "vault:v2:", "vault:v123:x:y"] {
            assert!(is_wrapped(text), "{text}");
        }
        for text in [
            "",
            "vault:v1",
            "vault:v:abc",
            "vault:vx:abc",
            "CiQKIA==",
            "Vault:v1:a",
        ] {
            assert!(!is_wrapped(text), "{text}");
        }
    }
}
