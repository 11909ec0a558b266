//! Reads the secrets of a KV engine, version 2, for `kes kv import-vault`.

use std::collections::BTreeMap;

use http::Method;
use keswick_base::secret::SecretString;
use keswick_http_client::{RemoteError, RemoteResponse, Request};
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

use super::source::{SourceEngine, data};

/// A KV engine from which secrets are copied.
pub struct KvSource(pub SourceEngine);

/// The metadata of a secret.
#[derive(Deserialize)]
pub struct KvMetadata {
    /// Creation time of the secret, in RFC 3339 format.
    pub created_time: String,
    /// Number of the highest version, or 0 if the secret has only metadata.
    pub current_version: u32,
    /// The versions that the engine has not dropped, by number.
    pub versions: BTreeMap<u32, KvVersionMetadata>,
    /// The settings of the secret.
    #[serde(flatten)]
    pub settings: KvSettings,
}

/// The metadata of a version.
#[derive(Deserialize)]
pub struct KvVersionMetadata {
    /// Creation time in RFC 3339 format.
    pub created_time: String,
    /// Time of a past or scheduled deletion, or an empty text.
    pub deletion_time: String,
    /// Whether the value is destroyed.
    pub destroyed: bool,
}

/// The settings of an engine or a secret.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct KvSettings {
    max_versions: u64,
    cas_required: bool,
    delete_version_after: String,
    custom_metadata: Option<BTreeMap<String, String>>,
}

impl KvSettings {
    /// Returns the names of the settings that don't have their default values.
    pub fn changed(&self) -> Vec<&'static str> {
        let expires = !matches!(&*self.delete_version_after, "" | "0s");
        let has_metadata = self.custom_metadata.iter().any(|map| !map.is_empty());
        let names = [
            (self.max_versions > 0).then_some("max_versions"),
            self.cas_required.then_some("cas_required"),
            expires.then_some("delete_version_after"),
            has_metadata.then_some("custom_metadata"),
        ];
        names.into_iter().flatten().collect()
    }
}

impl KvSource {
    /// Checks that the engine is a KV engine of version 2, and not a folder in one.
    pub async fn check_version(&self) -> Result<(), RemoteError> {
        let mount = self.0.mount();
        let request = Request::new(Method::GET, format!("/v1/sys/internal/ui/mounts/{mount}"));
        let engine: Value = data(&self.0.send(request, "look up the mount").await?)?;

        let problem = if engine["options"]["version"] != "2" {
            "is not a KV engine of version 2"
        } else if engine["path"] != format!("{mount}/") {
            "is not the mount itself; give a folder as the prefix, and a namespace in \
             VAULT_NAMESPACE"
        } else {
            return Ok(());
        };
        Err(RemoteError::Unusable(format!("'{mount}' {problem}")))
    }

    /// Returns the settings of the engine.
    pub async fn settings(&self) -> Result<KvSettings, RemoteError> {
        let request = self.0.request(Method::GET, &["config"]);
        data(&self.0.send(request, "read the settings").await?)
    }

    /// Returns the secrets and subfolders in `folder`, which is empty or ends with a slash.
    pub async fn list(&self, folder: &str) -> Result<Vec<String>, RemoteError> {
        let path = self.url_path("metadata", folder);
        self.0.list(&path, "list the folder").await
    }

    /// Returns the metadata of the secret at `path`.
    pub async fn metadata(&self, path: &str) -> Result<KvMetadata, RemoteError> {
        data(&self.get("metadata", path, "", "read the metadata").await?)
    }

    /// Returns the JSON of a version. Fails with the status 404 if the version is deleted.
    pub async fn read(&self, path: &str, number: u32) -> Result<SecretString, RemoteError> {
        #[derive(Deserialize)]
        struct Wrapper<T> {
            data: T,
        }

        let query = format!("?version={number}");
        let operation = format!("read version {number}");
        let response = self.get("data", path, &query, &operation).await?;

        // The secret is at `data.data` in the response. Drop the parser's message, because it may
        // quote the value.
        let json = serde_json::from_slice::<Wrapper<Wrapper<&RawValue>>>(&response.body)
            .ok()
            .map(|outer| outer.data.data.get());
        json.filter(|json| json.starts_with('{'))
            .map(|json| SecretString::new(json.to_owned()))
            .ok_or_else(|| RemoteError::Malformed(format!("version {number} has no JSON object")))
    }

    async fn get(
        &self,
        segment: &str,
        path: &str,
        query: &str,
        operation: &str,
    ) -> Result<RemoteResponse, RemoteError> {
        let target = self.url_path(segment, path) + query;
        self.0
            .send(Request::new(Method::GET, target), operation)
            .await
    }

    fn url_path(&self, segment: &str, path: &str) -> String {
        let path = Request::path_of(path.split('/'));
        format!("/v1/{}/{segment}{path}", self.0.mount())
    }
}
