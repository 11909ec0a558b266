//! Verifies that the K/V engine exists, has the right type and version, and has not been replaced
//! since the keystore was opened.

use std::sync::OnceLock;

use http::Method;
use keswick_http_client::{RemoteResponse, Request, Token};
use keswick_keystore::StoreError;
use keswick_keystore::remote::IntoStoreError as _;
use keswick_keystore::rest::RestOpenError;

use super::api::{Api, STORE, failed, in_namespace, refused, with_token};
use super::open::setting_error;
use super::path::{KvVersion, Layout};
use super::progress::Freshness;
use super::wire::{Mount, Reply, extract_error_message};

/// The K/V engine that holds the keys.
pub(super) struct Engine {
    /// Mount path as configured.
    name: String,
    /// API path that looks up the mount.
    path: String,
    version: KvVersion,
    /// Unique ID that the engine had when the keystore was opened. Recreating the engine at the
    /// same path changes its ID. Empty or unset if Vault doesn't report one.
    original_id: OnceLock<String>,
}

/// Result of looking up the engine's mount.
#[derive(Debug)]
enum MountLookup {
    /// The engine is as configured. `id` is empty if Vault reports no ID.
    Found { id: String },
    /// Vault returned no information about the engine. Any misconfiguration will surface in later
    /// requests.
    Unknown,
    /// The engine is inaccessible or doesn't match the `setting` of `keystore.vault`.
    Wrong {
        setting: &'static str,
        problem: String,
    },
}

impl Engine {
    pub(super) fn new(name: &str, layout: &Layout) -> Self {
        Self {
            name: name.to_owned(),
            path: layout.mount(),
            version: layout.version,
            original_id: OnceLock::new(),
        }
    }

    /// Checks that the engine exists with the right type and version, and remembers its ID.
    pub(super) async fn open(&self, api: &Api, token: &Token) -> Result<(), RestOpenError> {
        let request = in_namespace(self.mount_request(), &api.namespace)
            .and_then(|request| with_token(request, token.expose()))
            .and_then(|request| {
                api.progress
                    .require_freshness(Freshness::MayBeStale, request)
            })
            .map_err(|error| setting_error("namespace", error.to_string()))?;

        // Don't use `api.call`, which logs in again after a 403. That wouldn't help here.
        let mut response = api.client.send(&request).await.map_err(|error| {
            setting_error("endpoint", error.to_string()).transient_if(error.may_end_by_itself())
        })?;
        api.progress.record_index(&response.headers);

        // A 403 may come from a lagging standby that doesn't know the token yet. A replication
        // index rules that out. Without one, repeat the lookup on the active node.
        let reports_index = api.progress.cluster().is_some();
        if response.status == 403
            && !reports_index
            && let Ok(newest) = api.call_newest(self.mount_request()).await
        {
            response = newest;
        }

        if response.status == 503 {
            let problem = response
                .refused("look up the secrets engine", extract_error_message)
                .to_string();
            return Err(setting_error("endpoint", problem).transient_if(true));
        }

        match self.parse_mount_response(&response) {
            MountLookup::Found { id } => {
                // Ignore the error: an earlier attempt to connect has already set the ID.
                let _ = self.original_id.set(id);
                Ok(())
            }
            MountLookup::Unknown => Ok(()),
            MountLookup::Wrong { setting, problem } => Err(setting_error(setting, problem)),
        }
    }

    /// Fails if the engine is missing or was replaced since it was opened, because a new engine
    /// would report the original keys as not found.
    pub(super) async fn check(&self, api: &Api) -> Result<(), StoreError> {
        let response = api
            .call(self.mount_request())
            .await
            .map_err(|error| error.into_store(STORE))?;
        if response.status >= 500 || response.status == 429 {
            return Err(refused(&response, "look up the secrets engine"));
        }

        let original_id = self.original_id.get().map_or("", String::as_str);
        let is_replacement =
            |id: &str| !id.is_empty() && !original_id.is_empty() && id != original_id;
        match self.parse_mount_response(&response) {
            MountLookup::Wrong {
                setting: "version",
                problem,
            } => Err(failed(format!(
                "{problem} as when it was opened: if the engine was disabled and enabled again, \
                 its keys were deleted; restore them from a backup of Vault"
            ))),
            MountLookup::Wrong { problem, .. } => Err(failed(problem)),
            MountLookup::Found { id } if is_replacement(&id) => Err(failed(format!(
                "the engine '{}' is not the one that was opened: it was disabled and enabled \
                     again, which deleted its keys; restore them from a backup of Vault, or \
                     restart the server with `allow_missing_keys` to use the new engine without \
                     them",
                self.name
            ))),
            MountLookup::Found { id } => {
                // Ignore the error: the ID is already set, unless the lookup failed when the
                // keystore was opened.
                let _ = self.original_id.set(id);
                Ok(())
            }
            MountLookup::Unknown => Ok(()),
        }
    }

    /// Builds the mount lookup request. Vault allows it for any token with some permission in the
    /// engine.
    fn mount_request(&self) -> Request {
        Request::new(Method::GET, self.path.clone())
    }

    fn parse_mount_response(&self, response: &RemoteResponse) -> MountLookup {
        let name = &self.name;
        if response.status == 403 {
            let message = extract_error_message(response).unwrap_or_default();
            let problem = "secrets engine not found, or access denied by the token's policies";
            return MountLookup::Wrong {
                setting: "engine",
                problem: format!("'{name}': {problem} ({message})"),
            };
        }

        if response.status != 200 {
            return MountLookup::Unknown;
        }
        let reply = response.json::<Reply<Mount>>().ok();
        let Some(mount) = reply.and_then(|reply| reply.data) else {
            return MountLookup::Unknown;
        };

        if !matches!(mount.kind.as_str(), "kv" | "generic") {
            return MountLookup::Wrong {
                setting: "engine",
                problem: format!("'{name}' is an engine of type '{}', not kv", mount.kind),
            };
        }

        let options = mount.options.as_ref();
        let version = match options.and_then(|options| options.version.as_deref()) {
            Some("2") => KvVersion::V2,
            _ => KvVersion::V1,
        };
        if version != self.version {
            let version = version.as_str();
            let expected = self.version.as_str();
            return MountLookup::Wrong {
                setting: "version",
                problem: format!("the engine '{name}' has version {version}, not {expected}"),
            };
        }

        let id = mount.uuid.or(mount.accessor).unwrap_or_default();
        MountLookup::Found { id }
    }
}
