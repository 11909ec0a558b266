//! MinIO's own routes for the state of its key server, and of a key.
//!
//! The *examined store* is the object store under diagnosis, which may or may not be a MinIO.

use std::collections::BTreeMap;

use keswick_providers::aws::s3::encode;
use serde::Deserialize;

use super::{InspectedStore, Obstacle, SkippedCheck, StoreError};

/// Key server names that MinIO reports if it only has the static key in `MINIO_KMS_SECRET_KEY`.
/// The name depends on the release.
const STATIC_KEY_SERVERS: [&str; 2] = ["MinIO builtin", "SecretKey"];

/// What a store reports about its key server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum KmsStatus {
    /// The store doesn't have MinIO's routes.
    OtherStore,
    /// MinIO has no key server.
    NotConfigured,
    /// MinIO has a key server.
    Configured(KeyServer),
    /// MinIO has failed to query its key server, for this reason.
    Failing(String),
}

/// The key server of a MinIO.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct KeyServer {
    /// Name of the default key.
    pub(crate) default_key: String,
    /// Each address of the key server, and whether MinIO gets its status there.
    pub(crate) endpoints: BTreeMap<String, bool>,
    /// Whether MinIO has a single key in its environment instead of a real key server.
    pub(crate) is_static: bool,
}

#[derive(Deserialize)]
struct StatusResponse {
    #[serde(default)]
    name: String,
    #[serde(rename = "default-key-id")]
    default_key: String,
    endpoints: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct KeyStatusResponse {
    key_id: String,
    encryption_error: Option<String>,
    decryption_error: Option<String>,
}

impl KeyStatusResponse {
    fn problem(&self) -> Option<&String> {
        let errors = [&self.encryption_error, &self.decryption_error];
        errors.into_iter().flatten().find(|error| !error.is_empty())
    }
}

impl InspectedStore {
    /// Returns the state of the store's key server.
    ///
    /// # Errors
    ///
    /// [`SkippedCheck`] in these cases:
    ///
    /// * The store doesn't respond.
    /// * MinIO refuses the request.
    /// * The response doesn't show whether the store is a MinIO, such as the error of a proxy.
    pub(crate) async fn kms_status(&self) -> Result<KmsStatus, SkippedCheck> {
        let response = self.get("/minio/kms/v1/status".to_owned()).await?;
        if let (200, Ok(status)) = (response.status, response.json::<StatusResponse>()) {
            let endpoints = status.endpoints.unwrap_or_default().into_iter();
            return Ok(KmsStatus::Configured(KeyServer {
                default_key: status.default_key,
                endpoints: endpoints
                    .map(|(url, state)| (url, state == "online"))
                    .collect(),
                is_static: STATIC_KEY_SERVERS.contains(&&*status.name),
            }));
        }

        let gap: SkippedCheck = StoreError::refusal(&response, "query the key server");

        // MinIO's own routes report errors as JSON.
        let has_minio_error = response.json::<StoreError>().is_ok();
        if has_minio_error {
            return match response.status {
                501 => Ok(KmsStatus::NotConfigured),
                500.. => Ok(self.status_from_default_key(gap.cause).await),
                _ => Err(gap),
            };
        }

        // Any other store treats the path as the name of an object. It responds with an XML error
        // that rejects this object, or with 501 (not implemented).
        let has_xml_error = !StoreError::of(&response).code.is_empty();
        let rejects_object = response.status >= 400
            && matches!(
                gap.obstacle,
                Obstacle::NotFound | Obstacle::Denied | Obstacle::Unexpected
            );
        if has_xml_error && (rejects_object || response.status == 501) {
            Ok(KmsStatus::OtherStore)
        } else {
            Err(gap)
        }
    }

    /// Tests the default key after MinIO has failed to get the key server's status because of
    /// `cause`. MinIO's policy at the key server may deny only the status request.
    async fn status_from_default_key(&self, cause: String) -> KmsStatus {
        match self.key_status("").await {
            Ok(status) if status.problem().is_none() => KmsStatus::Configured(KeyServer {
                default_key: status.key_id,
                endpoints: BTreeMap::new(),
                is_static: false,
            }),
            _ => KmsStatus::Failing(cause),
        }
    }

    /// Lets MinIO encrypt and decrypt with the key `name`. Returns why that has failed, or `None`
    /// if it works.
    ///
    /// # Errors
    ///
    /// [`SkippedCheck`] if MinIO has not tried the key.
    pub(crate) async fn key_problem(&self, name: &str) -> Result<Option<String>, SkippedCheck> {
        Ok(self.key_status(name).await?.problem().cloned())
    }

    /// Lets MinIO try the key `name`, or its default key if `name` is empty.
    async fn key_status(&self, name: &str) -> Result<KeyStatusResponse, SkippedCheck> {
        let path = format!("/minio/kms/v1/key/status?key-id={}", encode(name));
        let response = self.get(path).await?;
        if response.status != 200 {
            return Err(StoreError::refusal(&response, "try the key"));
        }
        Ok(response.json()?)
    }
}
