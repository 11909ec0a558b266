//! Keystore backed by a [central server](KesStore).
//!
//! The KES API doesn't export key material, so keys can't be read, cached or copied from this
//! keystore. Instead of reading values through [`KeyStore`], the edge server forwards encryption
//! and decryption through [`KesStore`] and relays the responses. The central server produces the
//! ciphertexts, so a client can use either server.
//!
//! Only the API's exact "key does not exist" response counts as *not found*. An unknown path also
//! yields 404, but says nothing about the key.
//!
//! A slow read also goes to the next server (`http_client::hedge`), but a change never does.
//! `server_checks` keeps the state of each server, from which `denial` decides whether a sidecar
//! passes a denial on.

mod aliases;
mod call;
mod change;
mod denial;
mod endpoints;
mod error_mapping;
mod list;
mod open;
mod server_checks;
#[cfg(test)]
mod tests;
mod wrapping_key;

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use keswick_base::identity::Identity;
use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_base::tasks::published::Published;
use keswick_crypto::api_key::ApiKey;
use keswick_http_client::{CircuitView, HttpClient};
use keswick_wire::transit::TransitQuery;
use tokio::time::Instant;

use crate::command::{ChangeOutcome, KeyCommand};
use crate::fs::AsyncDirectory;
use crate::{
    Extension, KeyStore, KeystoreGuarantees, Page, StoreDescription, StoreError, StoreFuture,
    listing,
};
pub use wrapping_key::KesWrappingKey;

/// Short name of this keystore in errors and logs. Uses the full config section name, because `kes`
/// alone would be confused with this program.
const STORE: &str = "keystore.kes";

/// Settings of the config section `keystore.kes`.
#[derive(Clone)]
pub struct KesConfig {
    /// Addresses of interchangeable central servers, as URLs or `host:port`. The first is
    /// preferred.
    pub endpoints: Vec<String>,
    /// Credentials for the central server.
    pub login: KesAuthMethod,
    /// File or directory with CA certificates, used instead of the system's.
    pub ca: Option<PathBuf>,
    /// Whether this server is a sidecar, and so has the identity of its application. That identity
    /// may call `/v1/status` but not `/v1/ready`. The central server may also deny it for a while,
    /// such as during a restore.
    pub is_sidecar: bool,
}

/// How this server authenticates to the central server.
#[derive(Clone)]
pub enum KesAuthMethod {
    /// A client certificate generated from this API key.
    ApiKey(ApiKey),
    /// A client certificate from files.
    Certificate {
        /// PEM file with the certificate chain.
        certificate: PathBuf,
        /// PEM file with the private key.
        key: PathBuf,
    },
}

/// Keystore that forwards key operations to a central server. Clones share their connections.
///
/// A *central server* is another Keswick or MinIO KES server that holds the keys. A server that
/// uses this keystore is an *edge server*. A *sidecar* is an edge server that runs beside one
/// application, and forwards its requests with that application's identity.
#[derive(Clone)]
pub struct KesStore {
    shared: Arc<KesStoreInner>,
    /// Query string that is added to all requests, if this handle forwards a request of the Vault
    /// transit API. `None` otherwise.
    transit: Option<TransitQuery>,
}

struct KesStoreInner {
    /// Name of the setting with the credentials, for error messages.
    credentials_setting: &'static str,
    /// The configured endpoints, for messages.
    location: String,
    client: HttpClient,
    /// Identity that this server presents to the central server.
    identity: Identity,
    /// Value of [`KesConfig::is_sidecar`].
    is_sidecar: bool,
    /// ID of the central cluster. `None` until a central server reports one.
    cluster_id: Published<Option<String>>,
    /// Result of the latest health check of each central server.
    checks: server_checks::ServerChecks,
    /// Time between two attempts to return to a preferred central server after a failover. A server
    /// is preferred if it is configured before the one in use.
    fail_back_interval: Duration,
    /// Aliases whose lookup the central server has denied, each with the time of the denial.
    denied_aliases: Published<HashMap<String, Instant>>,
}

impl KeyStore for KesStore {
    fn describe(&self) -> StoreDescription {
        StoreDescription::new(StoreDescription::CENTRAL, self.shared.location.clone())
    }

    fn properties(&self) -> KeystoreGuarantees {
        KeystoreGuarantees {
            // The central server doesn't report whether its keystore ignores case. Assume that it
            // does, so that another spelling of a name can't bypass a `deny` rule.
            ignores_case: true,
            ..KeystoreGuarantees::STRICT
        }
    }

    fn circuit(&self) -> Option<CircuitView> {
        Some(self.shared.client.circuit())
    }

    fn status(&self) -> StoreFuture<'_, Duration> {
        Box::pin(self.probe())
    }

    fn change<'a>(&'a self, command: &'a KeyCommand) -> StoreFuture<'a, ChangeOutcome> {
        Box::pin(self.execute(command))
    }

    /// Always fails, because the central server doesn't export key material.
    fn get<'a>(&'a self, _name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        Box::pin(async { Err(no_key_material_error("does not export key material")) })
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        start: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, Page> {
        Box::pin(async move {
            let names = self.fetch_names(prefix, usize::MAX).await?;
            Ok(listing::page(names, prefix, start, limit))
        })
    }

    fn sample(&self, limit: usize) -> StoreFuture<'_, Vec<String>> {
        Box::pin(async move {
            let names = self.fetch_names("", limit).await?;
            Ok(listing::page(names, "", None, limit).names)
        })
    }

    fn close(&self) -> StoreFuture<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    fn extension(&self) -> Extension<'_> {
        Extension::Central(self)
    }

    fn files(&self) -> Option<&AsyncDirectory> {
        None
    }

    fn get_newest<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        self.get(name)
    }
}

fn no_key_material_error(problem: &str) -> StoreError {
    StoreError::Failed {
        store: STORE,
        source: format!("the central server {problem}").into(),
    }
}
