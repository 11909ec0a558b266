//! Forwards cryptographic operations and key metadata requests to the
//! [central server](crate::kes::KesStore).
//!
//! Cryptographic operations change no key, so their requests are marked as `read_only`, which
//! allows retries whatever the HTTP method is.

use http::Method;
use http::header::{CONTENT_TYPE, HeaderName};
use keswick_base::limits::KEY_DESCRIPTION_BYTES_MAX;
use keswick_base::secret::SecretBytes;
use keswick_crypto::hash::HashAlgorithm;
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_http_client::{RemoteError, RemoteResponse, Request};
use keswick_wire::go_json::to_go_json;
use keswick_wire::key::{self, DeletedKeyList, KeyDescription};
use keswick_wire::request;
use keswick_wire::response::{self, DataKey};
use keswick_wire::signing::{self, SignResponse, SignatureRequest};
use keswick_wire::transit::{HMAC_HASH_HEADER, HMAC_VERSION_HEADER, TransitQuery};
use zeroize::Zeroizing;

use super::denial::DenialEvidence;
use super::error_mapping::{self};
use super::{KesStore, STORE};
use crate::StoreError;
use crate::remote::IntoStoreError as _;

/// Length of an HMAC-SHA-256 in bytes.
const HMAC_BYTES: usize = 32;

impl KesStore {
    /// Returns a handle that adds `query` to each request, so that the central server applies the
    /// rules of the Vault transit API.
    pub fn for_transit(&self, query: TransitQuery) -> Self {
        Self {
            transit: Some(query),
            ..self.clone()
        }
    }

    /// Returns the metadata of the key `name`.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the request fails or is rejected.
    pub async fn describe_key(
        &self,
        name: &str,
        with_versions: bool,
    ) -> Result<KeyDescription, StoreError> {
        let mut path = path("describe", name);
        if with_versions {
            path.push_str(key::WITH_VERSIONS);
        }

        let request = Request::new(Method::GET, path).response_bytes_max(KEY_DESCRIPTION_BYTES_MAX);
        let response = self.send_expecting_ok(request, "describe a key").await?;
        parse_response(&response, key::parse_key_description)
    }

    /// Generates a data key that is bound to `context`.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the request fails or is rejected.
    pub async fn generate(&self, name: &str, context: &[u8]) -> Result<DataKey, StoreError> {
        let request = json(Method::POST, "generate", name, request::generate(context))?;
        let response = self
            .send_expecting_ok(request.read_only(), "generate a data key")
            .await?;

        let data_key = parse_response(&response, response::parse_data_key)?;
        if data_key.plaintext.expose().is_empty() || data_key.ciphertext.is_empty() {
            return Err(incomplete_response_error());
        }
        Ok(data_key)
    }

    /// Encrypts `plaintext` and binds the ciphertext to `context`.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the request fails or is rejected.
    pub async fn encrypt(
        &self,
        name: &str,
        plaintext: &[u8],
        context: &[u8],
    ) -> Result<Vec<u8>, StoreError> {
        let body = request::encrypt(plaintext, context);
        let request = json(Method::POST, "encrypt", name, body)?;
        let response = self
            .send_expecting_ok(request.read_only(), "encrypt")
            .await?;

        let ciphertext = parse_response(&response, response::parse_ciphertext)?;
        if ciphertext.is_empty() {
            return Err(incomplete_response_error());
        }
        Ok(ciphertext)
    }

    /// Decrypts a ciphertext that the central server produced for the same `context`.
    ///
    /// # Errors
    ///
    /// [`StoreError::RejectedByCentral`] if `ciphertext` is not authentic, or another
    /// [`StoreError`] if the request fails.
    pub async fn decrypt(
        &self,
        name: &str,
        ciphertext: &[u8],
        context: &[u8],
    ) -> Result<SecretBytes, StoreError> {
        let body = request::decrypt(ciphertext, context);
        let request = json(Method::POST, "decrypt", name, body)?;
        let response = self
            .send_expecting_ok(request.read_only(), "decrypt")
            .await?;
        parse_response(&response, response::parse_plaintext)
    }

    /// Re-encrypts `ciphertext` with the latest version of the key.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if `ciphertext` is not authentic, the central server doesn't support
    /// rewrapping, or the request fails.
    pub async fn rewrap(
        &self,
        name: &str,
        ciphertext: &[u8],
        context: &[u8],
    ) -> Result<Vec<u8>, StoreError> {
        // A rewrap request has the same body as a decrypt request.
        let body = request::decrypt(ciphertext, context);
        let request = json(Method::POST, "rewrap", name, body)?;
        let response = self
            .send_if_supported(request.read_only(), "rewrap")
            .await?;

        let ciphertext = parse_response(&response, response::parse_ciphertext)?;
        if ciphertext.is_empty() {
            return Err(incomplete_response_error());
        }
        Ok(ciphertext)
    }

    /// Signs with the key `name`.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the request fails or is rejected.
    pub async fn sign(
        &self,
        name: &str,
        body: &SignatureRequest,
    ) -> Result<SignResponse, StoreError> {
        let request = json(Method::PUT, "sign", name, to_go_json(body))?;
        parse_response(
            &self.send_if_supported(request.read_only(), "sign").await?,
            signing::parse_sign_response,
        )
    }

    /// Returns whether the signature in `body` is valid for the key `name`.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the request fails or is rejected.
    pub async fn verify(&self, name: &str, body: &SignatureRequest) -> Result<bool, StoreError> {
        let request = json(Method::PUT, "verify", name, to_go_json(body))?;
        let response = self
            .send_if_supported(request.read_only(), "verify a signature")
            .await?;
        Ok(parse_response(&response, signing::parse_verify_response)?.valid)
    }

    /// Fetches one page of removed keys from the given API path.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the request fails or is rejected.
    pub async fn deleted_keys(&self, path: &str) -> Result<DeletedKeyList, StoreError> {
        let request = Request::new(Method::GET, path.to_owned());
        let response = self.send_if_supported(request, "list deleted keys").await?;
        parse_response(&response, key::parse_deleted_keys)
    }

    /// Computes the HMAC-SHA-256 of `message`.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the request fails or is rejected.
    pub async fn hmac(&self, name: &str, message: &[u8]) -> Result<[u8; HMAC_BYTES], StoreError> {
        let (_, hmac) = self.hmac_by(name, HashAlgorithm::Sha256, message).await?;
        hmac.try_into().map_err(|_| incomplete_response_error())
    }

    /// Computes the HMAC of `message` with the function `hash`, and returns `(key_version, hmac)`.
    ///
    /// A handle from [`Self::for_transit`] can request a version. If that version can't compute
    /// HMACs, `key_version` is 0, and `hmac` is a filler that the caller must ignore.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the request fails or is rejected, or if the central server lacks `hash`.
    pub async fn hmac_by(
        &self,
        name: &str,
        hash: HashAlgorithm,
        message: &[u8],
    ) -> Result<(u32, Vec<u8>), StoreError> {
        let is_default = hash == HashAlgorithm::Sha256;
        let mut request = json(Method::PUT, "hmac", name, request::hmac(message))?;
        if !is_default {
            request = request
                .header(HeaderName::from_static(HMAC_HASH_HEADER), hash.as_str())
                .map_err(|error| error.into_store(STORE))?;
        }

        let response = self
            .send_expecting_ok(request.read_only(), "compute an HMAC")
            .await?;
        if !is_default && !response.headers.contains_key(HMAC_HASH_HEADER) {
            return Err(StoreError::RejectedByCentral {
                status: 400,
                message: "the central server computes HMACs only with sha2-256".to_owned(),
            });
        }

        let hmac = parse_response(&response, response::parse_hmac)?;
        if hmac.len() != hash.digest_bytes() {
            return Err(incomplete_response_error());
        }

        // Only the response to a transit request names the version, and MinIO KES and older central
        // servers never do.
        let version = match response.headers.get(HMAC_VERSION_HEADER) {
            Some(value) => value.to_str().ok().and_then(|text| text.parse().ok()),
            None => Some(FIRST_VERSION),
        };
        let version = version.ok_or_else(incomplete_response_error)?;
        Ok((version, hmac))
    }

    /// Sends `request` to the central cluster, and returns a response with any status. May also
    /// start a background check of whether a preferred central server has recovered.
    ///
    /// A [sidecar](crate::kes::KesStore) turns a denial (403) into an error for its application,
    /// but only if [`DenialEvidence`] shows it to be genuine: an endpoint may also lead to a server
    /// of another cluster, which denies every identity that it doesn't know.
    pub(super) async fn send(&self, request: &Request) -> Result<RemoteResponse, StoreError> {
        self.start_fail_back_if_due();

        let mut request = self.for_cluster(request.clone())?;
        if let Some(query) = self.transit {
            request.path = format!("{}?{query}", request.path);
        }
        // Ask the central server to treat key names with dots like all other names.
        let request = request
            .header(HeaderName::from_static(key::DOTTED_NAMES_HEADER), "true")
            .map_err(|error| error.into_store(STORE))?;

        // The client may try several central servers. It calls `record` with the failed responses,
        // each with the index of the server that sent it.
        let mut denial = DenialEvidence::default();
        let mut record = |index, response: &RemoteResponse| {
            denial.record(self.readiness_of_member(index), response);
        };
        let response = self
            .shared
            .client
            .send_observed(&request, &mut record)
            .await
            .map_err(|error| error.into_store(STORE))?;

        match denial.proven_message(&request, &response) {
            Some(message) if self.is_sidecar() => Err(StoreError::RejectedByCentral {
                status: 403,
                message: message.to_owned(),
            }),
            _ => Ok(response),
        }
    }

    /// Converts an error response into a `StoreError`, for requests that contain no client input.
    pub(super) fn store_error(&self, operation: &str, response: &RemoteResponse) -> StoreError {
        error_mapping::store_error(operation, response, &self.shared.identity)
    }

    /// Sends `request` and expects status 200.
    pub(super) async fn send_expecting_ok(
        &self,
        request: Request,
        operation: &str,
    ) -> Result<RemoteResponse, StoreError> {
        let response = self.send(&request).await?;
        match response.status {
            200 => Ok(response),
            _ => Err(error_mapping::refusal(
                operation,
                &response,
                &self.shared.identity,
            )),
        }
    }

    /// Sends a request that MinIO KES and older central servers don't support. Any status other
    /// than 200 is an error.
    pub(super) async fn send_if_supported(
        &self,
        request: Request,
        operation: &str,
    ) -> Result<RemoteResponse, StoreError> {
        let response = self.send(&request).await?;
        match response.status {
            200 => Ok(response),
            _ => Err(error_mapping::refusal_or_unsupported(
                operation,
                &response,
                &self.shared.identity,
            )),
        }
    }
}

pub(super) fn path(operation: &str, name: &str) -> String {
    Request::path_of(["v1", "key", operation, name])
}

/// Builds the request for `operation` on the key `name`, with a JSON `body`.
pub(super) fn json(
    method: Method,
    operation: &str,
    name: &str,
    body: Vec<u8>,
) -> Result<Request, StoreError> {
    Request::new(method, path(operation, name))
        .body(Zeroizing::new(body))
        .header(CONTENT_TYPE, "application/json")
        .map_err(|error| error.into_store(STORE))
}

pub(super) fn parse_response<T>(
    response: &RemoteResponse,
    parse: fn(&[u8]) -> Result<T, serde_json::Error>,
) -> Result<T, StoreError> {
    // Discard the parse error, because it could quote secrets from the response.
    parse(&response.body).map_err(|_| incomplete_response_error())
}

fn incomplete_response_error() -> StoreError {
    let problem = "invalid response from the central server".to_owned();
    RemoteError::Malformed(problem).into_store(STORE)
}
