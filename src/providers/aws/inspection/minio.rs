//! MinIO's own routes: the state of its key server and of a key, and its log.

use std::collections::BTreeMap;
use std::time::Duration;

use http::Method;
use http::header::SERVER;
use keswick_http_client::{RemoteError, Request};
use serde::Deserialize;

use super::{InspectedStore, StoreError};
use crate::aws::s3::{encode, header};

/// How long the log is read. MinIO sends its stored entries at once, and then waits for new ones.
const LOG_READ_TIME: Duration = Duration::from_millis(1500);

/// Maximum size of the log that is read. MinIO keeps 10,000 entries.
const LOG_BYTES_MAX: usize = 16 << 20;

/// Starts of the messages that MinIO logs if it can't decrypt its configuration, or its users.
const START_FAILURES: [&str; 2] = ["Unable to initialize config", "Unable to initialize IAM"];

/// What a store reports about its key server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum KmsStatus {
    /// The store is not MinIO.
    OtherStore,
    /// MinIO has no key server.
    NotConfigured,
    /// MinIO has a key server.
    Configured {
        /// Name of the default key.
        default_key: String,
        /// Each address of the key server, and whether MinIO reaches it.
        endpoints: BTreeMap<String, bool>,
    },
    /// MinIO has failed to query its key server, with this error.
    Failing(RemoteError),
}

#[derive(Deserialize)]
struct StatusResponse {
    #[serde(rename = "default-key-id")]
    default_key: String,
    endpoints: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct KeyStatusResponse {
    #[serde(rename = "key-id")]
    _key: String,
    encryption_error: Option<String>,
    decryption_error: Option<String>,
}

impl InspectedStore {
    /// Returns the state of the store's key server.
    ///
    /// # Errors
    ///
    /// [`RemoteError`] if the store doesn't respond, or may be a MinIO that refuses the request.
    pub async fn kms_status(&self) -> Result<KmsStatus, RemoteError> {
        let response = self.get("/minio/kms/v1/status".to_owned()).await?;
        if let (200, Ok(status)) = (response.status, response.json::<StatusResponse>()) {
            let endpoints = status.endpoints.unwrap_or_default().into_iter();
            return Ok(KmsStatus::Configured {
                default_key: status.default_key,
                endpoints: endpoints
                    .map(|(url, state)| (url, state == "online"))
                    .collect(),
            });
        }

        // Another store takes the path for an object, and responds with XML.
        let has_minio_error = response.json::<StoreError>().is_ok();
        let is_other_store = !StoreError::of(&response).code.is_empty()
            && header(&response, &SERVER).is_none_or(|server| !server.starts_with("MinIO"));
        let refusal = StoreError::refusal(&response, "query the key server");
        match response.status {
            501 if has_minio_error => Ok(KmsStatus::NotConfigured),
            500.. if has_minio_error => Ok(KmsStatus::Failing(refusal)),
            400..=501 if !has_minio_error && is_other_store => Ok(KmsStatus::OtherStore),
            _ => Err(refusal),
        }
    }

    /// Lets MinIO encrypt and decrypt with the key `name`. Returns why that has failed, or `None`
    /// if it works.
    ///
    /// # Errors
    ///
    /// [`RemoteError`] if MinIO has not tried the key.
    pub async fn key_problem(&self, name: &str) -> Result<Option<String>, RemoteError> {
        let path = format!("/minio/kms/v1/key/status?key-id={}", encode(name));
        let response = self.get(path).await?;
        if response.status != 200 {
            return Err(StoreError::refusal(&response, "try the key"));
        }

        let status: KeyStatusResponse = response.json()?;
        let mut errors = [status.encryption_error, status.decryption_error]
            .into_iter()
            .flatten();
        Ok(errors.find(|error| !error.is_empty()))
    }

    /// Returns the message with which MinIO has logged a start without its configuration or its
    /// users. `None` proves nothing, because MinIO keeps only its latest entries.
    ///
    /// # Errors
    ///
    /// [`RemoteError`] if the log can't be read.
    pub async fn logged_start_failure(&self) -> Result<Option<&'static str>, RemoteError> {
        let path = "/minio/admin/v3/log?limit=10000&logType=ALL&node=";
        let request = Request::new(Method::GET, path)
            .response_bytes_max(LOG_BYTES_MAX)
            .with_partial_read(LOG_READ_TIME);

        let response = self.send(&Method::GET, request).await?;
        if response.status != 200 {
            return Err(StoreError::refusal(&response, "read the log"));
        }

        let log = String::from_utf8_lossy(&response.body);
        let is_logged = |start: &&str| log.contains(&format!("\"message\":\"{start}"));
        Ok(START_FAILURES.into_iter().find(is_logged))
    }
}
