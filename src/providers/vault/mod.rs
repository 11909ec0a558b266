//! Keystore that stores keys in a K/V engine (version 1 or 2) of HashiCorp Vault or OpenBao.
//!
//! The layout matches MinIO KES: each key is an entry with the key's name under the configured
//! prefix. The entry has one field, also named after the key, that holds the value or its transit
//! ciphertext. In K/V version 2, only the entry's first version is used, and a delete removes its
//! whole history.
//!
//! K/V version 1 always overwrites, so `create` is not atomic there: it reads the entry before and
//! after the write. Creates of the same name within this process are serialized.
//!
//! Standbys may serve stale data, so only the active node can confirm that a key doesn't exist.
//! Creates, deletes and listings also verify that the engine is still the one that was opened.

mod active;
mod api;
mod config;
mod engine;
mod kv_source;
mod listing;
#[cfg(test)]
mod live_tests;
mod login;
mod open;
mod path;
mod progress;
mod read;
mod rights;
mod source;
#[cfg(test)]
mod test_service;
#[cfg(test)]
mod tests;
mod transit;
mod transit_source;
mod wire;
mod wrapping_key;
mod write;

use std::time::{Duration, Instant};

use http::Method;
use keswick_base::limits::REMOTE_LISTING_BYTES_MAX;
use keswick_base::name::KeyName;
use keswick_base::secret::{SecretBytes, SecretString};
use keswick_http_client::{HttpClient, RemoteResponse, Request};
use keswick_keystore::quota::QuotaWaiter;
use keswick_keystore::remote::{
    IntoStoreError as _, NameLocks, RecentlyDeletedNames, RemoteStore, WasDeleted,
};
use keswick_keystore::{KeystoreGuarantees, PermissionCheck, StoreDescription, StoreError};

pub use active::UnusableAddress;
use api::{Api, STORE, failed, refused};
pub use config::{KubernetesTokenSource, VaultAuthMethod, VaultConfig, VaultTransit};
use engine::Engine;
pub use kv_source::{KvMetadata, KvSettings, KvSource, KvVersionMetadata};
use listing::{FIRST_PAGE, LIMITED_LISTING, ONE_PAGE, all_entries};
use path::{KvVersion, Layout};
use progress::Freshness;
use read::{EntryState, StoredText, pruned_error, soft_deleted_error};
pub use source::SourceEngine;
use transit::{TransitKeyPaths, is_wrapped};
pub use transit_source::{TransitKeyInfo, TransitSource};
use wire::{Health, Names, Reply};
pub use wrapping_key::VaultWrappingKey;

/// Health check path. The query makes a standby, sealed or otherwise inactive Vault respond with
/// 299 instead of an error status. The response body has the details.
const HEALTH: &str = "/v1/sys/health?standbycode=299&drsecondarycode=299&\
                      performancestandbycode=299&sealedcode=299&uninitcode=299&removedcode=299&\
                      haunhealthycode=299";

/// Keystore in a Vault K/V engine.
pub struct VaultStore {
    /// Name of the configuration section with the credentials.
    auth_method: &'static str,
    location: String,
    api: Api,
    engine: Engine,
    layout: Layout,
    transit: Option<TransitKeyPaths>,
    locks: NameLocks,
    /// Keys that this server has recently deleted.
    deleted: RecentlyDeletedNames,
}

impl VaultStore {
    /// Reads the key `name`, and decrypts it if the transit engine has wrapped it. `freshness` says
    /// whether a stale standby may serve the first read.
    async fn read_value(
        &self,
        name: KeyName<'_>,
        freshness: Freshness,
    ) -> Result<SecretBytes, StoreError> {
        let mut state = self.read_once(name, freshness).await?;
        if !matches!(state, EntryState::Key(_)) {
            // The node that responded may be stale, so confirm with the active node.
            state = self.read_authoritative(name).await?;
        }

        let StoredText {
            text,
            deletion_time,
        } = match state {
            EntryState::Key(stored) => stored,
            EntryState::Absent => return Err(StoreError::NotFound),
            EntryState::Deleted => return Err(soft_deleted_error(name)),
            // Later versions of the entry have displaced version 1, which is the key.
            EntryState::Pruned { latest } => return Err(pruned_error(name, latest)),
        };

        if let Some(deletion_time) = deletion_time {
            tracing::warn!(
                store = STORE,
                key = %name,
                "Vault will delete this key at {deletion_time}: delete_version_after was set when \
                 the key was created; set it to 0s (new secrets of other applications in this \
                 engine then stop expiring too), and undelete version 1 of this key and of every \
                 other key that has a deletion_time"
            );
        }

        match (&self.transit, is_wrapped(text.expose())) {
            (_, false) => Ok(SecretBytes::new(text.expose().as_bytes().to_vec())),
            (Some(transit), true) => {
                let required_root_keys = None;
                transit
                    .unwrap(&self.api, text.expose(), required_root_keys)
                    .await
            }
            (None, true) => Err(failed(format!(
                "the key '{name}' is wrapped by a transit engine, but keystore.vault.transit is \
                 not configured"
            ))),
        }
    }

    /// Like [`Self::page`], but waits and retries if a page after the first hits Vault's rate
    /// limit. A caller that restarts a long listing would only hit the limit again.
    async fn page_with_retries(
        &self,
        query: String,
        waiter: &QuotaWaiter,
    ) -> Result<Vec<String>, StoreError> {
        let may_retry = || query != FIRST_PAGE;
        waiter.run_while(may_retry, || self.page(&query)).await
    }

    async fn request_page(&self, query: &str) -> Result<RemoteResponse, StoreError> {
        let request = Request::new(Method::GET, self.layout.folder() + query)
            .response_bytes_max(REMOTE_LISTING_BYTES_MAX);
        self.api
            .call_newest(request)
            .await
            .map_err(|error| error.into_store(STORE))
    }

    /// Returns the entries on the page of the listing that `query` selects.
    async fn page(&self, query: &str) -> Result<Vec<String>, StoreError> {
        let response = self.request_page(query).await?;
        if !matches!(response.status, 200 | 404) {
            return Err(refused(&response, "list keys"));
        }

        // `process_names` runs the parser on a blocking thread if there are many names. Estimate
        // their number at 32 bytes per name. The closure hands the response back for error reports.
        let count = response.body.len() / 32;
        let parse = move || (response.json::<Reply<Names>>(), response);
        let (reply, response) = keswick_keystore::remote::process_names(count, parse).await;

        let reply = reply.map_err(|error| error.into_store(STORE))?;
        match reply.data {
            Some(Names { keys }) => Ok(keys),
            None if response.status == 404 && has_no_errors_or_warnings(&reply) => Ok(Vec::new()),
            None => Err(refused(&response, "list keys")),
        }
    }
}

/// Why a health check has failed.
enum HealthProblem {
    /// Vault reports that it can't serve requests, for this reason.
    NotServing(&'static str),
    /// The response has an error status, or is not a health report.
    UnexpectedResponse,
}

fn check_health_response(response: &RemoteResponse) -> Result<(), HealthProblem> {
    let Ok(health) = response.json::<Health>() else {
        return Err(HealthProblem::UnexpectedResponse);
    };

    if !health.initialized {
        Err(HealthProblem::NotServing("the server is not initialized"))
    } else if health.sealed {
        Err(HealthProblem::NotServing("the server is sealed"))
    } else if matches!(response.status, 200..=299) {
        Ok(())
    } else {
        Err(HealthProblem::UnexpectedResponse)
    }
}

/// Returns whether `reply` has neither errors nor warnings. Vault sends one of them if the engine
/// is missing or has the wrong version.
fn has_no_errors_or_warnings<D>(reply: &Reply<D>) -> bool {
    let is_empty = |messages: &Option<Vec<String>>| messages.as_ref().is_none_or(Vec::is_empty);
    is_empty(&reply.errors) && is_empty(&reply.warnings)
}

/// Converts `value` to a string, because Vault can only store text.
fn text_of(value: &SecretBytes) -> Result<SecretString, StoreError> {
    match std::str::from_utf8(value.expose()) {
        Ok(text) => Ok(SecretString::new(text.to_owned())),
        Err(_) => Err(failed("value is not UTF-8 text; Vault can store text only")),
    }
}

impl RemoteStore for VaultStore {
    const NAME: &'static str = STORE;

    fn permission_check(&self) -> Option<&dyn PermissionCheck> {
        Some(self)
    }

    fn description(&self) -> StoreDescription {
        StoreDescription {
            kind: "Hashicorp Vault",
            location: self.location.clone(),
            folder: self.layout.describe(),
        }
    }

    fn guarantees(&self) -> KeystoreGuarantees {
        KeystoreGuarantees {
            has_atomic_create: self.layout.version == KvVersion::V2,
            may_block_after_quota: true,
            ..KeystoreGuarantees::STRICT
        }
    }

    fn client(&self) -> &HttpClient {
        &self.api.client
    }

    /// Lists the key names. May stop early once it has `enough` of them.
    async fn names(&self, enough: usize) -> Result<Vec<String>, StoreError> {
        let waiter = &QuotaWaiter::default();
        let fetch = move |query: String| self.page_with_retries(query, waiter);
        let listing = all_entries(enough, |error| error.into_store(STORE), fetch).await;

        // Callers treat unlisted keys as nonexistent, so check that the engine was not replaced by
        // an empty one. Skip that if the listing has failed because of an outage or a denial.
        let is_inconclusive = listing
            .as_ref()
            .is_err_and(|error| error.is_transient() || error.is_access_denied());
        if !is_inconclusive {
            self.engine.check(&self.api).await?;
        }

        // Names that end in a slash are folders.
        let mut names = listing?;
        names.retain(|name| !name.ends_with('/'));
        Ok(names)
    }

    async fn check_listing_limit(&self) -> Result<(), StoreError> {
        // Only the status matters, so skip the names of keys, which all sort before `~`.
        let response = self.request_page(&format!("{ONE_PAGE}&after=~")).await?;
        match response.status {
            200 | 404 => Ok(()),
            403 => {
                // This fails too if the token may not list the keys at all.
                self.page(FIRST_PAGE).await?;
                Err(StoreError::Refused(format!("{STORE}: {LIMITED_LISTING}")))
            }
            _ => Err(refused(&response, "list keys")),
        }
    }

    /// Checks each server until it finds an unsealed one.
    async fn health(&self) -> Result<Duration, StoreError> {
        let unreachable = |source: String| StoreError::Unreachable {
            store: STORE,
            source: source.into(),
        };

        let began = Instant::now();
        let request = api::health_request().map_err(|error| error.into_store(STORE))?;
        let response = self
            .api
            .client
            .probe_addresses(&request, |response| check_health_response(response).is_ok())
            .await
            .map_err(|error| error.into_store(STORE))?;

        check_health_response(&response).map_err(|problem| match problem {
            HealthProblem::NotServing(reason) => unreachable(reason.to_owned()),
            HealthProblem::UnexpectedResponse => refused(&response, "health check"),
        })?;
        Ok(began.elapsed())
    }

    async fn store(&self, name: KeyName<'_>, value: SecretBytes) -> Result<(), StoreError> {
        self.create_entry(name, value).await
    }

    async fn value(&self, name: KeyName<'_>) -> Result<SecretBytes, StoreError> {
        // A standby may still have a key that this server has deleted.
        let freshness = match self.deleted.find(name.as_str()) {
            WasDeleted::No => Freshness::MayBeStale,
            WasDeleted::Yes | WasDeleted::Perhaps => Freshness::Newest,
        };
        self.read_value(name, freshness).await
    }

    async fn newest_value(&self, name: KeyName<'_>) -> Result<SecretBytes, StoreError> {
        self.read_value(name, Freshness::Newest).await
    }

    async fn remove(&self, name: KeyName<'_>) -> Result<(), StoreError> {
        self.delete_entry(name).await
    }

    async fn log_out(&self) {
        self.api.session.close().await;
    }
}
