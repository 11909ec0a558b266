//! Asks the central server which key an alias refers to.

use std::collections::HashMap;
use std::time::Duration;

use http::Method;
use keswick_http_client::Request;
use keswick_wire::key::{ALIAS_QUERY, AliasResolution, CONFIRMED_ALIAS_QUERY};
use tokio::time::Instant;

use super::KesStore;
use super::call::{parse_response, path};
use crate::{Freshness, StoreError};

/// How long an alias is not looked up after a denial. Each denial is logged and counted by the
/// central server.
const DENIAL_BACKOFF: Duration = Duration::from_secs(15 * 60);

/// Maximum number of denied aliases that are remembered.
const DENIALS_MAX: usize = 1024;

impl KesStore {
    /// Returns the name of the key that `alias` refers to. That is `alias` itself if the central
    /// server is too old to resolve aliases, or doesn't allow this server to describe the name.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the alias refers to no key, or if the request fails.
    pub async fn resolve_alias(
        &self,
        alias: &str,
        freshness: Freshness,
    ) -> Result<String, StoreError> {
        let denied_at = self.shared.denied_aliases.load().get(alias).copied();
        if denied_at.is_some_and(|at| at.elapsed() < DENIAL_BACKOFF) {
            return Ok(alias.to_owned());
        }

        let query = match freshness {
            Freshness::Local => ALIAS_QUERY,
            Freshness::Confirmed => CONFIRMED_ALIAS_QUERY,
        };
        let request = Request::new(Method::GET, format!("{}?{query}", path("describe", alias)));

        // `None` means that the central server has not resolved the alias.
        let target = match self.send_if_supported(request, "resolve an alias").await {
            Ok(response) => {
                parse_response::<AliasResolution>(&response, |body| serde_json::from_slice(body))?
                    .alias_of
            }
            Err(error) if error.is_access_denied() => {
                self.record_denial(alias, &error);
                None
            }
            Err(StoreError::NotFound | StoreError::RejectedByCentral { .. }) => None,
            Err(error) => return Err(error),
        };

        match target {
            // The central server reports an empty name for an alias that refers to no key.
            Some(name) if name.is_empty() => Err(StoreError::NotFound),
            Some(name) => Ok(name),
            None => Ok(alias.to_owned()),
        }
    }

    /// Remembers that the lookup of `alias` was denied, so that it is not repeated for a while.
    fn record_denial(&self, alias: &str, error: &StoreError) {
        let mut denied = HashMap::clone(&self.shared.denied_aliases.load());
        denied.retain(|_, at| at.elapsed() < DENIAL_BACKOFF);
        if denied.len() < DENIALS_MAX {
            tracing::warn!(%error, "'alias/{alias}' is taken as the name of a key");
            denied.insert(alias.to_owned(), Instant::now());
            self.shared.denied_aliases.publish(denied);
        }
    }
}
